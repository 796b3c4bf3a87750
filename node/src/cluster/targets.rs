//! Combines the state of targets on all nodes into one list.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Name, NodeId, Visibility,
    api::{LISTED_TARGETS_MAX, TargetCheckResult, TargetHealth, TargetHealthReport, TargetOnNode},
};
use serde::{Deserialize, Serialize};

use super::{handle::ClusterHandle, queries::PeerQuery};

/// The state of a target that gets requests.
const IN_USE: &str = "in_use";
/// The states of a target, the worst first. If nodes differ, the worst state is reported.
const STATES: [&str; 7] = [
    "unhealthy",
    "ejected",
    "unresolved",
    "drained",
    "not_ready",
    "terminating",
    IN_USE,
];
/// The maximum number of nodes that a summary names for one state.
const NAMES_MAX: usize = 2;

/// Asks for the state of targets on a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindTargets {
    pub(crate) upstream: Option<Name>,
    /// An address or a DNS name.
    pub(crate) target: Option<String>,
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub(crate) visibility: Visibility,
}

impl PeerQuery for FindTargets {
    const NAME: &'static str = "find_targets";
    type Answer = TargetHealthReport;
}

impl FindTargets {
    /// Selects one target of an upstream.
    pub(crate) fn one(upstream: &Name, target: &str) -> Self {
        Self {
            upstream: Some(upstream.clone()),
            target: Some(target.to_owned()),
            visibility: Visibility::ALL,
        }
    }

    /// Returns the state of the selected targets in the cluster.
    pub(crate) async fn ask_all(&self, cluster: &ClusterHandle) -> TargetHealthReport {
        let replies = cluster.ask(self).await;
        let cluster_state = cluster.consensus.cluster().borrow().clone();
        let name_of = |id: NodeId| cluster_state.name_of(id);
        let silent = replies
            .silent
            .into_iter()
            .filter(|id| !cluster_state.is_stopped(*id))
            .collect();
        TargetHealthReport {
            silent,
            ..merge(replies.answers, &name_of)
        }
    }
}

/// Merges the reports of the nodes into one row for each target.
fn merge(
    reports: BTreeMap<NodeId, TargetHealthReport>,
    name_of: &dyn Fn(NodeId) -> String,
) -> TargetHealthReport {
    let node_count = reports.len();
    let mut target_count = 0;
    let mut unavailable_count = 0;
    let mut rows: BTreeMap<(Name, String), Vec<(NodeId, TargetHealth)>> = BTreeMap::new();
    let mut empty = BTreeSet::new();
    for (id, report) in reports {
        empty.extend(report.empty);
        // A node may have more targets than it lists.
        target_count = target_count.max(report.targets);
        unavailable_count = unavailable_count.max(report.out);
        for item in report.items {
            rows.entry((item.upstream.clone(), item.target.clone()))
                .or_default()
                .push((id, item));
        }
    }

    let mut items: Vec<TargetHealth> = rows
        .values()
        .filter_map(|views| merge_target(views))
        .collect();
    // Targets with problems come first, so that they survive the truncation. The sort is stable.
    items.sort_by_key(|item| item.state == IN_USE);
    target_count = target_count.max(items.len());
    let listed_unavailable = items.iter().filter(|item| item.state != IN_USE).count();
    unavailable_count = unavailable_count.max(listed_unavailable);
    items.truncate(LISTED_TARGETS_MAX);
    for item in &mut items {
        item.summary = summarize(&item.nodes, node_count, name_of);
    }

    let empty = empty.into_iter().take(LISTED_TARGETS_MAX).collect();
    TargetHealthReport {
        targets: target_count,
        out: unavailable_count,
        items,
        empty,
        silent: Vec::new(),
    }
}

/// Combines what the nodes report about one target.
fn merge_target(views: &[(NodeId, TargetHealth)]) -> Option<TargetHealth> {
    let reports = || views.iter().map(|(_, view)| view);
    // Prefer a report with a reason: a target that is in use may have failed on only some nodes.
    let with_state = |state: &str| {
        reports()
            .filter(|view| view.state == state)
            .min_by_key(|view| view.why.is_none())
    };
    let worst = STATES.into_iter().find_map(with_state)?;

    let nodes = views.iter().map(|(id, view)| TargetOnNode {
        node_id: *id,
        state: view.state.clone(),
        has_drain: view.drain.is_some(),
        open_requests: view.open_requests,
    });
    Some(TargetHealth {
        drain: reports().find_map(|view| view.drain.clone()),
        open_requests: reports()
            .map(|view| view.open_requests)
            .fold(0, usize::saturating_add),
        found: merge_check_results(views),
        nodes: nodes.collect(),
        ..worst.clone()
    })
}

/// Returns the newest result of each node that has checked the target.
fn merge_check_results(views: &[(NodeId, TargetHealth)]) -> Vec<TargetCheckResult> {
    let mut results = Vec::new();
    for (id, view) in views {
        for mut result in view.found.iter().cloned() {
            // The id 0 stands for the reporting node itself.
            if result.node_id == NodeId(0) {
                result.node_id = *id;
            }
            results.push(result);
        }
    }

    // Nodes share their results. The newest copy counts.
    results.sort_by_key(|result| (result.node_id, result.age_ms));
    results.dedup_by_key(|result| result.node_id);
    results
}

/// Describes the states of a target, such as `ejected on node1, in use on 4 nodes`. If all
/// `node_count` nodes that have answered agree, the result is only the state.
fn summarize(
    nodes: &[TargetOnNode],
    node_count: usize,
    name_of: &dyn Fn(NodeId) -> String,
) -> String {
    let parts = STATES.into_iter().filter_map(|state| {
        let names: Vec<String> = nodes
            .iter()
            .filter(|node| node.state == state)
            .map(|node| name_of(node.node_id))
            .collect();
        let words = state.replace('_', " ");
        let names_max = if state == IN_USE { 1 } else { NAMES_MAX };
        match names.len() {
            0 => None,
            count if count == node_count => Some(words),
            count if count <= names_max => Some(format!("{words} on {}", names.join(" and "))),
            count => Some(format!("{words} on {count} nodes")),
        }
    });
    parts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_target_has_the_worst_state_of_any_node_and_names_that_node() {
        for (states, state, summary) in [
            (["in_use", "in_use", "in_use"], "in_use", "in use"),
            (
                ["in_use", "in_use", "ejected"],
                "ejected",
                "ejected on gw-3, in use on 2 nodes",
            ),
            (
                ["drained", "in_use", "drained"],
                "drained",
                "drained on gw-1 and gw-3, in use on gw-2",
            ),
        ] {
            let reports = (1..).map(NodeId).zip(states).map(|(id, state)| {
                let item = json!({
                    "upstream": "u",
                    "target": "a:1",
                    "state": state,
                    "open_requests": 2,
                    "failures": 0,
                    "checked": true,
                    "found": [{"node_id": 0, "healthy": true, "age_ms": 1}],
                    "why": (id == NodeId(3)).then_some("refused"),
                });
                let empty = json!([{"upstream": "u", "target": "registered", "why": "no lease"}]);
                let report = json!({"targets": 1, "out": 0, "items": [item], "empty": empty});
                (id, serde_json::from_value(report).unwrap())
            });
            let report = merge(reports.collect(), &|id| format!("gw-{id}"));
            assert_eq!(report.empty.len(), 1);

            let item = &report.items[0];
            assert_eq!((&*item.state, &*item.summary), (state, summary));
            assert_eq!(item.why.as_deref(), Some("refused"));
            assert_eq!((item.open_requests, item.found.len()), (6, 3));
            assert_eq!(
                (report.targets, report.out),
                (1, usize::from(state != "in_use"))
            );
        }
    }
}
