//! Checks whether all targets are healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::PoisonError,
};

use base::clock;
use gateway::Catalog;
use model::{
    Config, Kind, Name, PolicyCatalog, Revision, Route, Upstream,
    api::{FoundProblem, ProblemKind, TargetHealth},
};
use raft::Past;

use super::CheckContext;

/// The maximum number of upstreams that are reported.
const UPSTREAMS_MAX: usize = 20;
/// An older change is unlikely to be the reason why a target fails now, so the doctor does not
/// suggest a revert.
const RECENT_MS: u64 = 24 * 3_600_000;

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let gateway = visit.node.gateway.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(gateway) = gateway.as_ref() else { return Vec::new() };
    let mut out: BTreeMap<Name, Vec<TargetHealth>> = BTreeMap::new();
    let is_failing = |target: &TargetHealth| !matches!(target.state.as_str(), "in_use" | "drained");
    for target in gateway.targets(None).items.into_iter().filter(is_failing) {
        out.entry(target.upstream.clone()).or_default().push(target);
    }
    if out.is_empty() {
        return Vec::new();
    }
    let past = visit.member.consensus.past();
    let found = out.into_iter().take(UPSTREAMS_MAX).map(|(upstream, out)| {
        let total = gateway.targets(Some(&upstream)).targets;
        describe(&visit.node.catalog, &past, &upstream, &out, total)
    });
    found.collect()
}

fn describe(
    catalog: &Catalog,
    past: &Past,
    upstream: &Name,
    out: &[TargetHealth],
    total: usize,
) -> FoundProblem {
    let is_one = out.len() == 1;
    let reasons: BTreeSet<&str> = out.iter().filter_map(|target| target.why.as_deref()).collect();
    let reasons = reasons.into_iter().collect::<Vec<_>>().join(", ");
    let reasons = if reasons.is_empty() { String::new() } else { format!(" ({reasons})") };
    let clients = match (is_needed_by_clients(catalog, &past.config, upstream), out.len() < total) {
        (false, _) => "not affected; no route uses this upstream",
        (true, true) => "not affected; the other targets take the requests",
        (true, false) => "requests may fail, because no target is left",
    };
    let mut next = format!("gwctl targets --upstream {upstream}");
    let addresses: Vec<&str> = out.iter().map(|target| target.target.as_str()).collect();
    let is_recent = |revision: &Revision| {
        let event = past.history.event_of(*revision);
        event.is_some_and(|event| clock::unix_ms().saturating_sub(event.at_ms) < RECENT_MS)
    };
    if let Some(revision) = added_by(past, upstream, &addresses).filter(is_recent) {
        let targets = if is_one { "this target" } else { "these targets" };
        next.push_str(&format!(". Revision {revision} added {targets}: gwctl revert {revision}"));
    } else if out.len() >= total
        && let Some((revision, route)) =
            find_route_move(past, upstream).filter(|(revision, _)| is_recent(revision))
    {
        next.push_str(&format!(". Revision {revision} moved route {route} there: gwctl revert {revision}"));
    }
    let which = match total {
        1 => "the only target".to_owned(),
        _ => format!("{} of {total} targets", out.len()),
    };
    let verb = if is_one { "is" } else { "are" };
    let what = format!("{which} of upstream {upstream} {verb} unavailable{reasons}");
    FoundProblem::new(ProblemKind::TargetsOut, upstream, what, clients, next)
}

fn calls(route: &Route, upstream: &Name) -> bool {
    route.calls().any(|(_, called)| called == upstream)
}

/// False if only sinks use the upstream, or nothing does.
fn is_needed_by_clients(catalog: &Catalog, config: &Config, upstream: &Name) -> bool {
    let mut named = config.policies.values().filter_map(|policy| catalog.references(&policy.spec)).flatten();
    let mut of_tcp_routes = config.tcp_routes.values().flat_map(|route| route.spec.weighted_upstreams());
    config.routes.values().any(|route| calls(&route.spec, upstream))
        || of_tcp_routes.any(|(name, _)| name == upstream)
        || named.any(|named| named.kind == Kind::Upstream && named.name == *upstream)
}

/// Returns the newest change of a route of the upstream, if the route had another destination
/// before.
fn find_route_move<'a>(past: &'a Past, upstream: &Name) -> Option<(Revision, &'a Name)> {
    let routes = past.config.routes.iter().filter(|(_, route)| calls(&route.spec, upstream));
    let (revision, name) = routes.map(|(name, route)| (route.changed, name)).max()?;
    let changes = past.changes_of(revision).ok()?;
    let change = changes.iter().find(|change| change.kind == Kind::Route && change.name == *name)?;
    let before: Route = serde_json::from_slice(&change.before.as_ref()?.doc).ok()?;
    (!calls(&before, upstream)).then_some((revision, name))
}

/// Returns the last revision that changed the upstream, if that revision added all these targets.
fn added_by(past: &Past, upstream: &Name, addresses: &[&str]) -> Option<Revision> {
    let revision = past.config.upstreams.get(upstream)?.changed;
    let changes = past.changes_of(revision).ok()?;
    let change = changes.iter().find(|change| change.kind == Kind::Upstream && change.name == *upstream)?;
    let before: Option<Upstream> =
        change.before.as_ref().and_then(|before| serde_json::from_slice(&before.doc).ok());
    let had = |address: &str| {
        before.iter().flat_map(|before| &before.targets).any(|target| target.address == address)
    };
    // A new upstream has no previous version to revert to.
    (before.is_some() && !addresses.iter().any(|address| had(address))).then_some(revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_without_a_history_has_no_suggestion_to_revert() {
        let name = Name::new("orders").unwrap();
        let target = serde_json::json!({
            "upstream": "orders", "target": "10.0.1.13:8080", "state": "ejected", "why": "connection refused",
            "failures": 5, "checked": false,
        });
        let out: [TargetHealth; 1] = [serde_json::from_value(target).unwrap()];
        let past = Past { config: Config::default(), history: raft::History::default() };
        let found = describe(&policies::standard(), &past, &name, &out, 3);
        assert_eq!(found.what, "1 of 3 targets of upstream orders is unavailable (connection refused)");
        assert_eq!(found.next, "gwctl targets --upstream orders");
        let alone = describe(&policies::standard(), &past, &name, &out, 1);
        assert!(alone.what.starts_with("the only target") && alone.clients.contains("no route uses"));
    }
}
