//! Compares the traffic before and after a revision.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use gateway_proxy::MatchedNames;
use model::{
    Kind, NodeId, Revision, Visibility,
    api::{CompareTraffic, ComparedRoute, ComparedSide, TrafficComparison, Worse},
};
use raft::Past;
use traffic::{Counts, Harm, NONE, Parts, Symptom};
use verdict::{Change, Moves};

use super::{committed_at_s, earliest_recorded_s, windows::Windows};
use crate::{
    admin::{
        api::history,
        server::{Answer, ApiError, Call, reply},
    },
    blame::{Sides, change_of},
    cluster::{handle::ClusterHandle, queries::Answers},
    node::{Node, queries::GetRecentRequests},
    traffic::{SummaryRange, TrafficQuery, add_up, ask, installed_at},
};

/// The maximum number of revisions on each side that are examined for the same effects.
const NEIGHBOURS_MAX: usize = 32;
/// The indexes of the two windows among the ranges that the nodes are asked to sum up.
const BEFORE_RANGE: usize = 0;
const AFTER_RANGE: usize = 1;
/// Time limit for the nodes to send their recent requests.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of looking up when a revision was installed.
struct InstallTime {
    /// In seconds since the Unix epoch.
    installed_s: u64,
    /// The nodes that did not answer. They are not queried again.
    unresponsive: Vec<NodeId>,
}

pub(super) async fn compare(
    node: Arc<Node>,
    call: Call<CompareTraffic>,
) -> Answer<TrafficComparison> {
    let Revision(revision) = call.parameters.revision;
    let cluster = &*node.cluster()?;
    let config_history = cluster.consensus.past();
    let visibility = &call.caller.visibility;
    history::check_visible(&config_history, visibility, Revision(revision))?;
    let newest = config_history.config.revision;
    if Revision(revision) > newest {
        return Err(ApiError::not_found(format!(
            "there is no revision {revision}: the config is at {newest}"
        )));
    }

    let InstallTime {
        installed_s,
        unresponsive,
    } = match committed_at_s(&config_history, revision) {
        Some(committed_s) => InstallTime {
            installed_s: committed_s,
            unresponsive: Vec::new(),
        },
        None => ask_install_time(&node, cluster, revision).await?,
    };

    let comparer = Comparer {
        node: &node,
        cluster,
        past: &config_history,
        visibility,
        change: analyze(
            &node,
            cluster,
            &config_history,
            Revision(revision),
            &unresponsive,
        )
        .await,
    };
    let mut windows = Windows::around(installed_s);
    let mut outcome = comparer.compare(&windows, &unresponsive).await;

    let rivals = comparer.find_rivals(&windows, &outcome).await;
    for (rival, at_s) in &rivals {
        windows.exclude(*rival, *at_s);
    }
    if rivals.len() > windows.together_with.len() {
        outcome = comparer.compare(&windows, &outcome.silent).await;
    }

    let comparison = TrafficComparison {
        revision: Revision(revision),
        installed_s,
        routes: comparer.list_routes(&outcome),
        together_with: windows.together_with,
        silent: outcome.silent,
    };
    reply::json(&comparison)
}

/// Compares the traffic of a revision, as far as a caller can see it.
struct Comparer<'a> {
    node: &'a Arc<Node>,
    cluster: &'a ClusterHandle,
    past: &'a Past,
    visibility: &'a Visibility,
    /// `None` if the history no longer has the revision.
    change: Option<Change>,
}

/// The traffic in two windows.
struct Outcome {
    before: Counts,
    after: Counts,
    /// The harm of each route that the revision can have caused.
    harms: BTreeMap<String, Harm>,
    /// The nodes that did not answer.
    silent: Vec<NodeId>,
}

impl Comparer<'_> {
    /// Asks each node for its totals in both windows, and judges their sums.
    async fn compare(&self, windows: &Windows, unresponsive: &[NodeId]) -> Outcome {
        let Windows {
            before_s, after_s, ..
        } = windows;
        let parts = Parts {
            consumers: true,
            ..Parts::ROUTES
        };
        let sums = [before_s, after_s].map(|range| {
            SummaryRange::new(range.clone(), parts).within(self.visibility, self.cluster)
        });
        let query = TrafficQuery {
            sums: sums.into(),
            steps: None,
        };
        let Answers { answers, silent } =
            ask(&self.node.traffic, self.cluster, query, unresponsive).await;
        let before = add_up(&answers, BEFORE_RANGE);
        let after = add_up(&answers, AFTER_RANGE);

        // Either window can be shorter than planned: the cluster may be too young, or the change
        // too recent.
        let before_start_s = earliest_recorded_s(&answers).unwrap_or(before_s.end);
        let before_length = Duration::from_secs(before_s.end.saturating_sub(before_start_s));
        let after_end = Timestamp::from_secs(after_s.end).min(Timestamp::now());
        let after_length = after_end.since(Timestamp::from_secs(after_s.start));

        // The sums have only the caller's routes, so a pool shows nothing of other owners.
        let change = self.change.as_ref();
        let pools = change.map_or_default(|change| change.moves.connected());
        let mut harms =
            traffic::compare_stored((&before, before_length), (&after, after_length), &pools);
        if let Some(change) = change
            && change.revision > self.past.history.since()
        {
            harms.retain(|route, harm| self.can_cause(change, route, harm));
        }
        Outcome {
            before,
            after,
            harms,
            silent,
        }
    }

    fn can_cause(&self, change: &Change, route: &str, harm: &Harm) -> bool {
        change.can_cause(&self.past.config, &self.node.catalog, route, harm)
    }

    /// Returns the revisions in the windows that can have caused any harm, or have changed the
    /// same objects. Each has its time in seconds since the Unix epoch.
    async fn find_rivals(
        &self,
        windows: &Windows,
        Outcome { harms, silent, .. }: &Outcome,
    ) -> Vec<(Revision, u64)> {
        let Some(change) = &self.change else {
            return Vec::new();
        };
        let mut earlier = Vec::new();
        let mut later = Vec::new();
        for event in self.past.history.events() {
            let at_s = event.at_ms / 1_000;
            // A new key changes no response, and an import creates thousands.
            let only_adds_keys = event.objects.iter().all(|subject| {
                subject.kind == Kind::Key.singular()
                    && self.past.config.keys.get(&subject.name).is_some()
            });
            match event
                .revision
                .filter(|_| windows.spans(at_s) && !only_adds_keys)
            {
                Some(revision) if revision < change.revision => earlier.push((revision, at_s)),
                Some(revision) if revision > change.revision => later.push((revision, at_s)),
                _ => {}
            }
        }
        earlier.sort_unstable_by_key(|neighbour| Reverse(*neighbour));
        later.sort_unstable();
        earlier.truncate(NEIGHBOURS_MAX);
        later.truncate(NEIGHBOURS_MAX);

        let mut rivals = Vec::new();
        for (revision, at_s) in earlier.into_iter().chain(later) {
            // Moves only matter for a harm, and finding them asks all nodes.
            let other = if harms.is_empty() {
                change_of(self.past, revision)
            } else {
                analyze(self.node, self.cluster, self.past, revision, silent).await
            };
            let Some(other) = other else { continue };
            let mut harmed = harms.iter();
            if other.overlaps(change)
                || harmed.any(|(route, harm)| self.can_cause(&other, route, harm))
            {
                rivals.push((revision, at_s));
            }
        }
        rivals.sort_unstable();
        rivals
    }

    /// Lists the routes that got worse first, and then the busiest ones.
    fn list_routes(&self, outcome: &Outcome) -> Vec<ComparedRoute> {
        let Outcome { before, after, .. } = outcome;
        let no_moves = Moves::default();
        let moves = self
            .change
            .as_ref()
            .map_or(&no_moves, |change| &change.moves);

        let mut routes = Vec::new();
        for route in BTreeSet::from_iter(before.routes().chain(after.routes())) {
            // The harm of moved requests is also listed for the routes from which they come.
            let receivers = Vec::from_iter(moves.receivers_of(route).filter(|_| route != NONE));
            let mut affected = iter::once(route).chain(receivers.iter().copied());
            let harm = affected.find_map(|route| outcome.harms.get(route));

            let mut compared = compare_route(route, before, after, harm);
            compared.has_lost_requests = receivers
                .iter()
                .any(|receiver| !self.visibility.includes(receiver));
            routes.push(compared);
        }
        routes.sort_by_key(|route| {
            let requests = route.before.requests.saturating_add(route.after.requests);
            (route.worse.is_none(), Reverse(requests))
        });
        routes
    }
}

/// Returns what a revision has changed, with its moves.
async fn analyze(
    node: &Arc<Node>,
    cluster: &ClusterHandle,
    past: &Past,
    revision: Revision,
    silent: &[NodeId],
) -> Option<Change> {
    let mut change = change_of(past, revision)?;
    if change.affects_routing() {
        let moves = find_moves(node, cluster, past, revision, silent).await;
        change.moves = moves.unwrap_or_default();
    }
    Some(change)
}

/// Returns the moves of a revision, among the requests that all nodes have had since then.
async fn find_moves(
    node: &Arc<Node>,
    cluster: &ClusterHandle,
    past: &Past,
    revision: Revision,
    silent: &[NodeId],
) -> Option<Moves> {
    let sides = Sides::new(past, revision)?;
    let query = GetRecentRequests(MatchedNames::new(&[&sides.before, &sides.after]));
    let answers = cluster
        .ask_except(&query, ANSWER_TIMEOUT, silent)
        .await
        .answers;
    let requests = answers.into_values().flatten().collect();

    let node = node.clone();
    let finding = panics::spawn_blocking(move || sides.find_moves(&node, requests));
    finding.await.ok()
}

/// Asks all nodes when a revision was installed.
async fn ask_install_time(
    node: &Node,
    cluster: &ClusterHandle,
    revision: u64,
) -> Result<InstallTime, ApiError> {
    let (installs, unresponsive) =
        installed_at(&node.traffic, cluster, Timestamp::now().as_secs()).await;
    if let Some(installed_s) = installs.get(&revision) {
        return Ok(InstallTime {
            installed_s: *installed_s,
            unresponsive,
        });
    }

    let hint = match installs.keys().next() {
        Some(first) => format!(": the traffic is known for the revisions from {first} on"),
        None => String::new(),
    };
    Err(ApiError::not_found(format!(
        "no node knows when revision {revision} was installed{hint}"
    )))
}

fn summarize_side(route: &str, counts: &Counts) -> ComparedSide {
    let stats = counts.route(route);
    let tally = stats.map(|stats| stats.tally).unwrap_or_default();
    let p99_us = stats.and_then(|stats| stats.durations.percentile(99));
    ComparedSide {
        requests: tally.requests,
        client_errors: tally.client_errors,
        errors: tally.errors,
        p99_ms: p99_us.map(|us| us / 1e3),
    }
}

fn compare_route(
    route: &str,
    before: &Counts,
    after: &Counts,
    harm: Option<&Harm>,
) -> ComparedRoute {
    let before = summarize_side(route, before);
    let after = summarize_side(route, after);
    let worse = harm.map(|harm| {
        let from = harm.usual;
        let to = harm.share;
        match harm.symptom {
            Symptom::Errors => Worse::Errors { from, to },
            Symptom::ClientErrors => Worse::ClientErrors { from, to },
            Symptom::Redirects => Worse::Redirects { from, to },
            Symptom::Slow => Worse::Slower {
                from_ms: before.p99_ms.unwrap_or_default(),
                to_ms: after.p99_ms.unwrap_or_default(),
            },
        }
    });
    ComparedRoute {
        route: route.to_owned(),
        before,
        after,
        worse,
        has_lost_requests: false,
    }
}
