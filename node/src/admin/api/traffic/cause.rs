//! Finds the change that most likely caused a route to degrade.

use std::collections::BTreeMap;

use gateway::Catalog;
use model::{Kind, Name, PolicyCatalog, Revision};
use raft::Past;
use traffic::{Start, Trace};

/// Returns when the route degraded, and which installed revision is the likely cause.
///
/// The last revision before that time is often the wrong one: it may affect another route, or be
/// the revert that ended the errors in the same minute. So this prefers changes to the route and
/// its dependencies, and among these, revisions that are not reverts or rollbacks.
pub(super) fn find(
    catalog: &Catalog,
    trace: &Trace,
    installs: &BTreeMap<u64, u64>,
    past: &Past,
) -> Option<Start> {
    let objects = objects_of(catalog, past, &trace.route);
    let mut related = installs.clone();
    related.retain(|revision, _| {
        objects.iter().any(|(kind, name)| past.history.has_changed(Revision(*revision), *kind, name))
    });
    let mut forward = related.clone();
    forward.retain(|revision, _| !is_undo(past, Revision(*revision)));
    let mut starts = [&forward, &related].into_iter().filter_map(|installs| trace.start(installs));
    starts.find(|start| start.cause.is_some()).or_else(|| trace.start(installs))
}

/// Returns the route, its upstreams, requirements and policies, and the objects that these policies
/// reference.
pub(in crate::admin::api) fn objects_of(catalog: &Catalog, past: &Past, route: &str) -> Vec<(Kind, Name)> {
    let Ok(name) = Name::new(route) else { return Vec::new() };
    let mut objects = Vec::new();
    if let Some(route) = past.config.routes.get(&name) {
        objects.extend(route.spec.calls().map(|(_, upstream)| (Kind::Upstream, upstream.clone())));
        let policies = past.config.policies_of(&route.spec);
        objects.extend(policies.requirements.iter().map(|one| (Kind::Requirement, one.name.clone())));
        for policy in policies.names() {
            objects.push((Kind::Policy, policy.clone()));
            let named = past.config.policies.get(policy).and_then(|policy| catalog.references(&policy.spec));
            objects.extend(named.into_iter().flatten().map(|named| (named.kind, named.name)));
        }
    }
    objects.push((Kind::Route, name));
    objects
}

fn is_undo(past: &Past, revision: Revision) -> bool {
    let request = past.history.event_of(revision).map(|event| event.action.request.as_str());
    matches!(request, Some("POST /v1/revert" | "POST /v1/rollback"))
}
