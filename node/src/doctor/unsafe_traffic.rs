//! Checks whether routes refuse traffic because it would be unsafe to serve, and whether the
//! clients of an unlisted proxy share a ban.
//!
//! The config does not show these faults. The analysis of traffic in `routes` misses them if they
//! harm few requests, or if the route has never worked on this node.

use std::net::IpAddr;

use base::clock::Timestamp;
use gateway_proxy::Reason;
use model::{
    Config, Name,
    api::{Advice, AdviceSlot, FoundProblem, ProblemKind, ProblemSubject},
};
use traffic::History;

use super::{CheckContext, list_names};

/// How long a refusal is reported, in seconds. The history of a busy route forgets it sooner.
const WINDOW_S: u64 = 300;
/// The reasons for which a single refusal is a problem.
const REASONS: [Reason; 3] = [
    Reason::ProxyUnlisted,
    Reason::CredentialUnencrypted,
    Reason::ResponseNotJson,
];

/// Reports each of the [`REASONS`] that this node has given recently.
pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let from = Timestamp::from_secs((context.now_ms / 1_000).saturating_sub(WINDOW_S));
    let traffic = &context.node.traffic;
    let routes: Vec<Name> = traffic
        .history()
        .routes(from)
        .filter_map(|name| Name::new(name).ok())
        .collect();

    // The history is locked for one route at a time.
    let config = context.cluster.consensus.past().config;
    let now = Timestamp::from_millis(context.now_ms);
    let mut refusals = Vec::new();
    let mut shared_address = None;
    for route in routes {
        let proxy = traffic.history().unlisted_proxy(route.as_str(), now);
        if proxy.is_some() && has_ban(&config, &route) {
            shared_address = proxy;
            refusals.push((Reason::ProxyUnlisted, route.clone()));
        }
        let reasons = find_reasons(&traffic.history(), &route, from);
        refusals.extend(reasons.into_iter().map(|reason| (reason, route.clone())));
    }
    REASONS
        .into_iter()
        .filter_map(|reason| {
            let problem = describe(reason, &refusals)?;
            Some(match shared_address {
                Some(proxy) if reason == Reason::ProxyUnlisted => add_shared_ban(problem, proxy),
                _ => problem,
            })
        })
        .collect()
}

/// True if the route has a ban of addresses that is not in shadow mode.
fn has_ban(config: &Config, name: &Name) -> bool {
    let Some(route) = config.routes.get(name) else {
        return false;
    };
    let policies = config.policies_of(name, &route.spec).names();
    policies.into_iter().any(|policy| {
        let entry = config.policies.get(policy);
        config.bans_addresses(policy.as_str()) && entry.is_some_and(|entry| !entry.spec.is_shadow())
    })
}

/// Turns the problem of an unlisted proxy into that of a ban which all its clients share.
fn add_shared_ban(problem: FoundProblem, proxy: IpAddr) -> FoundProblem {
    FoundProblem {
        what: format!(
            "peers such as {proxy} report many clients, but are not in trusted_proxies: if these \
             are your proxies, their clients share bans"
        ),
        clients: "the failures of one client can get all of them banned".to_owned(),
        ..problem.critical()
    }
}

/// Returns those of the [`REASONS`] that a route has given since this time.
fn find_reasons(history: &History, route: &Name, from: Timestamp) -> Vec<Reason> {
    let Some(series) = history.series(route.as_str()) else {
        return Vec::new();
    };
    let recent = series.since(from);
    REASONS
        .into_iter()
        .filter(|reason| {
            let mut failures = recent.failures();
            failures.any(|(failure, _)| failure.reason.as_deref() == Some(reason.as_str()))
        })
        .collect()
}

/// Describes the routes that have given this reason, if there are any.
fn describe(reason: Reason, refusals: &[(Reason, Name)]) -> Option<FoundProblem> {
    let mut routes: Vec<Name> = refusals
        .iter()
        .filter(|(given, _)| *given == reason)
        .map(|(_, route)| route.clone())
        .collect();
    routes.sort_unstable();
    routes.dedup();
    let example = routes.first()?;

    let names: Vec<String> = routes.iter().map(ToString::to_string).collect();
    let noun = if names.len() == 1 { "route" } else { "routes" };
    let help = reason.help();
    let what = format!(
        "requests to {noun} {} are refused ({})",
        list_names(&names),
        help.reason
    );
    let clients = format!("they get an error. {}", help.meaning.trim_end_matches('.'));
    let mut next = Advice::from(format!("gwctl requests --route {example}. "));
    let remedy = AdviceSlot::Remedy {
        reason: help.reason.clone(),
    };
    next.push_slot(remedy, &help.next);

    let about = ProblemSubject::Reason { name: help.reason };
    let problem = FoundProblem::new(ProblemKind::UnsafeTraffic, about, what, clients, next);
    Some(FoundProblem { routes, ..problem })
}

#[cfg(test)]
mod tests {
    use traffic::{Fault, Record, Recorder};

    use super::*;

    /// Returns the reported reasons of a route that has refused one request at second 3,000.
    fn reasons_after(reason: &'static str, from_s: u64) -> Vec<Reason> {
        let mut recorder = Recorder::new(&[reason]);
        let refusal = Record {
            route: recorder.route_id("shop"),
            status: 403,
            code: 1,
            fault: Some(Fault::Client),
            ..Record::default()
        };
        recorder.record(recorder.epoch(), refusal);
        let mut history = History::default();
        history.add(Timestamp::from_secs(3_000), Some(&recorder.take()));
        history.flush();

        let route = Name::new("shop").unwrap();
        find_reasons(&history, &route, Timestamp::from_secs(from_s))
    }

    #[test]
    fn one_recent_refusal_is_enough() {
        for reason in REASONS {
            assert_eq!(reasons_after(reason.as_str(), 2_990), [reason]);
            assert_eq!(reasons_after(reason.as_str(), 3_010), []);
        }
        assert_eq!(reasons_after("address_denied", 2_990), []);
        assert_eq!(reasons_after("https_required", 2_990), []);
    }

    #[test]
    fn a_withheld_page_is_reported_with_its_remedy() {
        let reasons = reasons_after("response_not_json", 2_990);
        assert_eq!(reasons, [Reason::ResponseNotJson]);
        assert_eq!(reasons_after("transform_failed", 2_990), []);

        let refusals = [(reasons[0], Name::new("shop").unwrap())];
        let problem = describe(reasons[0], &refusals).unwrap();
        assert!(problem.next.contains("response.other: pass"), "{problem:?}");
    }

    #[test]
    fn the_problem_names_the_routes_and_the_remedy() {
        let reason = Reason::ProxyUnlisted;
        let refusals = ["shop", "admin"].map(|route| (reason, Name::new(route).unwrap()));
        let problem = describe(reason, &refusals).unwrap();
        assert_eq!(
            problem.what,
            "requests to routes admin, shop are refused (proxy_unlisted)"
        );
        assert!(problem.next.contains("trusted_proxies"), "{problem:?}");
        assert_eq!(describe(reason, &[]), None);
    }

    #[test]
    fn a_shared_ban_is_reported_without_trusting_the_peer() {
        let reason = Reason::ProxyUnlisted;
        let problem = describe(reason, &[(reason, Name::new("shop").unwrap())]).unwrap();
        let what = add_shared_ban(problem, IpAddr::from([198, 51, 100, 1])).what;
        assert!(what.contains("198.51.100.1"), "{what}");
        assert!(what.contains("if these are your proxies"), "{what}");
    }

    #[test]
    fn only_an_enforced_ban_of_addresses_is_shared_behind_a_proxy() {
        for (fields, expected) in [
            ("by: address, failures: [401]", true),
            ("by: [route, {network: {v4: 24}}], failures: [401]", true),
            ("by: address, failures: [401], shadow: true", false),
            ("by: consumer, failures: [401]", false),
            ("by: address", false),
        ] {
            let text = format!(
                "version: 1
policies:
  ban: {{type: rate-limit, {fields}}}
routes:
  shop: {{policies: [ban], respond: {{status: 200}}}}"
            );
            let mut config = Config::default();
            let document = model::document::Document::read(&text).unwrap();
            config.apply(&document.change(&config));
            let route = Name::new("shop").unwrap();
            assert_eq!(has_ban(&config, &route), expected, "{fields}");
        }
    }
}
