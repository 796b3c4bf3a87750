//! Chooses the change that has most likely made a route worse.

use std::collections::BTreeMap;

use gateway::Catalog;
use model::{Kind, Name, PolicyCatalog, Revision};
use raft::Past;
use traffic::{Start, Trace};

/// Returns when the route became worse, and after which of the installed revisions.
///
/// The last revision before that time is often the wrong one: it may be about another route, or be
/// the revert that has ended the errors in the same minute. So changes of the route and of the
/// objects that it uses are preferred, and among them revisions that undo nothing.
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

/// The route, its upstreams, its policies and the objects that these policies name.
fn objects_of(catalog: &Catalog, past: &Past, route: &str) -> Vec<(Kind, Name)> {
    let Ok(name) = Name::new(route) else { return Vec::new() };
    let mut objects = Vec::new();
    if let Some(route) = past.config.routes.get(&name) {
        objects.extend(route.spec.calls().map(|(_, upstream)| (Kind::Upstream, upstream.clone())));
        for policy in &route.spec.policies {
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
