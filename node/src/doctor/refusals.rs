//! Checks whether a limit refuses most requests of a route, or most new connections of this node.
//!
//! The analysis of traffic in `routes` misses these cases. It ignores the refusals of a single
//! client address, and refusals that don't reduce the number of successful requests.
//!
//! Traffic is counted in intervals of a few seconds, called slices.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    ops::Range,
};

use base::clock::Timestamp;
use gateway_proxy::{ConnectionCounts, Gateway};
use model::{
    Config, Kind, Name,
    api::{FoundProblem, ProblemKind, ProblemSubject},
};
use traffic::{Client, Failure, Responses, SLICE};
use verdict::{is_ban, percent};

use super::{CheckContext, Doctor, list_names};
use crate::node::Node;

/// The time in which a limit must have refused more than half of the attempts, in seconds.
const WINDOW_S: u64 = 60;
/// The limit must also have refused in this many seconds before the window, and at its end. So a
/// single burst is no problem.
const EDGE_S: u64 = 30;
/// The minimum number of refusals on this node in the window.
const REFUSED_MIN: u64 = 20;
/// The reasons with which rate limits, quotas and concurrency limits refuse, whatever the status.
const LIMIT_REASONS: [&str; 2] = ["rate_limited", "too_many_in_flight"];

/// Counts the requests or the new connections of a time range.
#[derive(Debug, Clone, Copy, Default)]
struct Attempts {
    all: u64,
    /// The attempts that one limit has refused.
    refused: u64,
}

/// The recent data that the history of the routes does not provide.
#[derive(Debug, Default)]
pub(super) struct RecentClients {
    /// The counters at the end of the last slice.
    totals: ConnectionCounts,
    /// The new connections of each slice, with its start in seconds since the Unix epoch.
    connections: VecDeque<(u64, Attempts)>,
    /// The client address with the most requests in the last slice that had any.
    busiest_address: Option<IpAddr>,
}

/// A route on which one policy refuses most requests.
#[derive(Debug)]
struct LimitedRoute {
    route: Name,
    policy: String,
    /// The share of refused requests, from 0 to 1.
    share: f64,
    /// The address that has sent nearly all refused requests, if one has.
    only_address: Option<IpAddr>,
}

/// Records the connections and the busiest address of the slice that has just ended.
pub(super) fn track(doctor: &Doctor, node: &Node) {
    let Ok(totals) = node.with_gateway(Gateway::connection_counts) else {
        return;
    };
    let busiest_address = node.traffic.busiest_address();

    let mut clients = doctor.recent_clients.lock();
    clients.add_slice(totals, Timestamp::now().as_secs());
    clients.busiest_address = busiest_address.or(clients.busiest_address);
}

/// Reports each policy that refuses most requests of a route on this node.
pub(super) fn check_routes(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let now_s = context.now_ms / 1_000;
    let traffic = &context.node.traffic;
    let busiest_address = context.doctor.recent_clients.lock().busiest_address;
    let from_s = now_s.saturating_sub(EDGE_S);
    let routes: Vec<Name> = traffic
        .history()
        .routes(Timestamp::from_secs(from_s))
        .filter_map(|name| Name::new(name).ok())
        .collect();

    let config = context.cluster.consensus.past().config;
    let mut by_policy = BTreeMap::<String, Vec<LimitedRoute>>::new();
    for route in routes {
        let Some(series) = traffic.history().series(route.as_str()) else {
            continue;
        };
        let series = without_working_bans(series, &config, now_s);
        if let Some(limited) = LimitedRoute::find(route, &series, busiest_address, now_s) {
            by_policy
                .entry(limited.policy.clone())
                .or_default()
                .push(limited);
        }
    }

    by_policy
        .into_values()
        .filter_map(describe_policy)
        .collect()
}

/// Removes the refusals of bans, if the route has served any request in the last minute.
fn without_working_bans(series: Responses, config: &Config, now_s: u64) -> Responses {
    let from = Timestamp::from_secs(now_s.saturating_sub(WINDOW_S));
    if series.since(from).serves_any() {
        series.without_failures(|failure| is_ban(config, failure))
    } else {
        series
    }
}

/// Reports that `connections_max` refuses most new connections of this node.
pub(super) fn check_connections(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let now_s = context.now_ms / 1_000;
    let share = context.doctor.recent_clients.lock().refused_share(now_s);
    let Some(share) = share else {
        return Vec::new();
    };

    let wanted = context.node.settings.limits.connections_max;
    let connections_max = context.node.descriptors.clamp_connections_max(wanted);
    let next = if connections_max < wanted {
        "raise the limit of open files (ulimit -n, or LimitNOFILE of systemd), or add nodes"
    } else {
        "raise the setting connections_max if the node has enough memory, or add nodes"
    };
    let what = format!(
        "the node has reached connections_max ({connections_max}), and refuses most new connections"
    );
    let clients = format!(
        "{} of the new connections of the last minute were closed at once",
        percent(share)
    );
    vec![FoundProblem::new(
        ProblemKind::LimitRefuses,
        ProblemSubject::None,
        what,
        clients,
        next,
    )]
}

/// Returns the refused share of the last minute, if it is more than half, and the refusals have
/// lasted that long. `count` returns the attempts in a range of Unix seconds.
fn find_lasting_share(count: impl Fn(Range<u64>) -> Attempts, now_s: u64) -> Option<f64> {
    let from_s = now_s.saturating_sub(WINDOW_S);
    let window = count(from_s..now_s);
    if window.refused < REFUSED_MIN || window.refused <= window.all / 2 {
        return None;
    }

    let before = count(from_s.saturating_sub(EDGE_S)..from_s);
    let latest = count(now_s.saturating_sub(EDGE_S)..now_s);
    if before.refused == 0 || latest.refused == 0 {
        return None;
    }
    Some(window.refused as f64 / window.all as f64)
}

impl RecentClients {
    /// Adds the slice that ends at `now_s` with these counters, and forgets old slices.
    fn add_slice(&mut self, totals: ConnectionCounts, now_s: u64) {
        let all = totals.accepted.saturating_sub(self.totals.accepted);
        let refused = totals.refused.saturating_sub(self.totals.refused);
        self.totals = totals;
        self.connections.push_back((
            now_s.saturating_sub(SLICE.as_secs()),
            Attempts { all, refused },
        ));

        let retention_s = now_s.saturating_sub(WINDOW_S + EDGE_S)..now_s;
        self.connections
            .retain(|(start_s, _)| retention_s.contains(start_s));
    }

    /// Returns the share of refused connections, if it is a problem.
    fn refused_share(&self, now_s: u64) -> Option<f64> {
        find_lasting_share(|times_s| self.count_connections(&times_s), now_s)
    }

    fn count_connections(&self, times_s: &Range<u64>) -> Attempts {
        let mut sum = Attempts::default();
        for (start_s, slice) in &self.connections {
            if times_s.contains(start_s) {
                sum.all += slice.all;
                sum.refused += slice.refused;
            }
        }
        sum
    }
}

impl LimitedRoute {
    /// Returns `None` unless one policy has refused most of the route's requests for a minute.
    fn find(
        route: Name,
        series: &Responses,
        busiest_address: Option<IpAddr>,
        now_s: u64,
    ) -> Option<Self> {
        let times = Timestamp::range_from_secs(now_s.saturating_sub(WINDOW_S)..now_s);
        let window = series.during(times);
        let policy = find_strictest_limit(&window)?;
        let share = find_lasting_share(
            |times_s| count_requests(&series.during(Timestamp::range_from_secs(times_s)), policy),
            now_s,
        )?;
        let only_address =
            busiest_address.filter(|address| has_nearly_all_refusals(*address, &window, policy));
        Some(Self {
            route,
            policy: policy.to_owned(),
            share,
            only_address,
        })
    }
}

/// Returns the name of the policy, if the failure is a refusal by a limit. A policy in shadow mode
/// causes no failures.
fn refusing_limit(failure: &Failure) -> Option<&str> {
    let reason = failure.reason.as_deref()?;
    if LIMIT_REASONS.contains(&reason) {
        failure.policy.as_deref()
    } else {
        None
    }
}

/// Returns the name of the limit with the most refusals.
fn find_strictest_limit(responses: &Responses) -> Option<&str> {
    let mut refusals = BTreeMap::<&str, u64>::new();
    for (failure, count) in responses.failures() {
        if let Some(policy) = refusing_limit(failure) {
            *refusals.entry(policy).or_default() += u64::from(count);
        }
    }
    let (policy, _) = refusals.into_iter().max_by_key(|(_, count)| *count)?;
    Some(policy)
}

fn count_requests(responses: &Responses, policy: &str) -> Attempts {
    let refusals = responses
        .failures()
        .filter(|(failure, _)| refusing_limit(failure) == Some(policy));
    let refused: u64 = refusals.map(|(_, count)| u64::from(count)).sum();
    Attempts {
        all: responses.sum().requests(),
        refused,
    }
}

/// True if the address has sent at least 90 % of the requests that the policy has refused.
fn has_nearly_all_refusals(address: IpAddr, responses: &Responses, policy: &str) -> bool {
    let all_clients = count_requests(responses, policy);
    let other_clients = count_requests(&responses.without(&Client::Address(address)), policy);
    other_clients.refused * 10 <= all_clients.refused
}

/// Describes the routes of one policy. The route with the highest share is the example for all.
fn describe_policy(mut limited: Vec<LimitedRoute>) -> Option<FoundProblem> {
    limited.sort_by(|left, right| {
        let by_share = right.share.total_cmp(&left.share);
        by_share.then_with(|| left.route.cmp(&right.route))
    });
    let LimitedRoute {
        route,
        policy,
        share,
        only_address,
    } = limited.first()?;
    let routes: Vec<Name> = limited.iter().map(|entry| entry.route.clone()).collect();
    let names: Vec<String> = routes.iter().map(ToString::to_string).collect();

    let noun = if names.len() == 1 { "route" } else { "routes" };
    let what = format!(
        "policy {policy} refuses most requests of {noun} {}",
        list_names(&names)
    );
    let clients = format!(
        "{} of the requests to {route} were refused in the last minute",
        percent(*share)
    );
    let mut next = format!(
        "gwctl requests --route {route}. If the limit is too low, raise it: gwctl policy edit \
         {policy}"
    );
    if let Some(address) = only_address {
        next += &format!(
            ". Nearly all refused requests come from {address}. If that is a load balancer or a \
             proxy, an admin of the nodes must add it to the setting trusted_proxies"
        );
    }

    let about = ProblemSubject::object(Kind::Policy, policy);
    let problem = FoundProblem::new(ProblemKind::LimitRefuses, about, what, clients, next);
    Some(FoundProblem { routes, ..problem })
}
