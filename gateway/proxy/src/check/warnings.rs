//! Collects the warnings about a valid change. Other modules find most of them.

mod operations;

use std::{cell::LazyCell, collections::BTreeSet};

use base::clock::Timestamp;
use gateway_core::{
    message::matcher::{Arrival, Head},
    support::violations::Violations,
};
use http::{HeaderMap, Method};
use model::{Config, Kind, Name, Op, Route, check::foreign_syntax};

use crate::{
    check::{
        affected::Affected,
        bypasses, cancelled_fields, certificates, combinations, expressions, idle_caches,
        idle_policies, needs,
        outranked::{self, LostRequests},
        shared_keys, shared_limits, undone_policies,
    },
    plan::{Matched, Plan, route::PolicyKinds},
};

/// The maximum number of routes that one check examines or reports.
const ROUTES_MAX: usize = 100;
/// The operations of a route are examined on at most this many hosts.
const HOSTS_MAX: usize = 32;

/// The objects that a change puts or deletes.
type Changed<'c> = BTreeSet<(Kind, &'c Name)>;

impl Plan {
    /// Returns warning messages for a valid change. `after` is the config with the change applied.
    /// The most important warnings come first, because callers show only the first few.
    ///
    /// For the change of a team, only its part of the config is examined.
    pub fn warnings(&self, after: &Config, ops: &[Op]) -> Vec<String> {
        let Some(team) = after.team_of_change(ops) else {
            return self.find_warnings(after, ops);
        };
        let part = after.part_for_team(&team, &self.catalog);
        self.part_for_team(&team).find_warnings(&part, ops)
    }

    fn find_warnings(&self, after: &Config, ops: &[Op]) -> Vec<String> {
        let changed: Changed<'_> = ops.iter().map(Op::target).collect();
        let affected = Affected::new(PolicyKinds::new(&self.catalog, after), ops, Some(self));
        let new_plan = LazyCell::new(|| self.with_routes_of(after));
        let mut warnings = Vec::new();

        if has_avoidable_requirement(after) {
            // Deleting a route or requirement can open a bypass anywhere, so everything is
            // examined.
            let is_all_new = ops.iter().any(deletes_route_or_requirement);
            let is_new = |kind: Kind, name: &Name| is_all_new || changed.contains(&(kind, name));
            warnings.extend(bypasses::warnings(&new_plan, &is_new));
        }
        if !affected.routes.is_empty() {
            let selected = affected.routes.iter().map(|(name, _)| *name).collect();
            let lost = outranked::find(&new_plan, &affected, &selected);
            // Not capped: before an upgrade, `gwnode check` must name every lost protection.
            warnings.extend(lost.iter().map(LostRequests::warning));
        }

        warnings.extend(self.policy_warnings(&affected, ops, &changed, || &*new_plan));
        if changed.iter().any(|(kind, _)| *kind == Kind::Certificate) {
            warnings.extend(self.lost_host_warnings(after));
        }
        warnings.extend(foreign_syntax_warnings(after, &changed));

        let cancelled = cancelled_fields::warnings(&affected, &changed, self.limits.body_bytes_max);
        warnings.extend(capped(cancelled));
        warnings.extend(unused_share_warnings(after, &changed));
        warnings
    }

    /// Returns the warnings about policies and their routes. `new_plan` returns the Plan with the
    /// new routes, which is built only if it is needed.
    fn policy_warnings<'p>(
        &self,
        affected: &Affected<'_>,
        ops: &[Op],
        changed: &Changed<'_>,
        new_plan: impl Fn() -> &'p Plan,
    ) -> BTreeSet<String> {
        let after = affected.kinds.config;
        let mut warnings = BTreeSet::new();
        warnings.extend(shared_keys::warnings(&self.catalog, after, changed));
        let review = self.catalog.review(after, ops);
        warnings.extend(review.warnings.iter().map(ToString::to_string));
        warnings.extend(expressions::warnings(&self.catalog, after, ops));

        warnings.extend(capped(combinations::closed_routes(affected, changed)));
        warnings.extend(capped(undone_policies::warnings(affected, ops)));
        warnings.extend(capped(idle_caches::warnings(affected)));
        warnings.extend(capped(needs::missing_facts(affected, self)));
        warnings.extend(capped(needs::missing_http2(affected, ops)));
        warnings.extend(capped(shared_limits::warnings(affected, changed)));
        warnings.extend(capped(certificates::wider_routes(affected)));
        warnings.extend(capped(idle_policies::warnings(affected, &new_plan)));
        warnings.extend(operations::warnings(affected, &new_plan));
        warnings
    }

    /// Returns a warning for each host that would lose its certificate.
    fn lost_host_warnings(&self, after: &Config) -> Vec<String> {
        let mut next = self.clone();
        next.install_certificates(after, &mut Violations::default());
        // With the epoch, hosts are reported even if no client has asked for them.
        next.lost_hosts(Timestamp::EPOCH)
            .take(HOSTS_MAX)
            .map(|host| host.message)
            .collect()
    }

    /// Returns the route for a request without a query and without TLS.
    pub(super) fn route_for(
        &self,
        host: &str,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<Matched<'_>> {
        let head = Head {
            method,
            host,
            path,
            query: None,
            headers,
            arrival: Arrival::PLAIN,
        };
        self.route(&head)?.with_exemptions(host, path).ok()
    }
}

/// Limits the results of one check to [`ROUTES_MAX`].
fn capped<T>(results: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    results.into_iter().take(ROUTES_MAX)
}

/// True if a route could get around a requirement. Only TCP routes get around a requirement that
/// holds for all requests.
fn has_avoidable_requirement(config: &Config) -> bool {
    let has_tcp_routes = !config.tcp_routes.is_empty();
    config
        .requirements
        .values()
        .any(|entry| has_tcp_routes || entry.spec.listed_shares().next().is_some())
}

fn deletes_route_or_requirement(op: &Op) -> bool {
    matches!(op, Op::Delete { .. }) && matches!(op.kind(), Kind::Route | Kind::Requirement)
}

/// Warns about values of changed routes that look like the syntax of another gateway.
fn foreign_syntax_warnings(after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, name) in changed.iter().filter(|(kind, _)| *kind == Kind::Route) {
        let Some(entry) = after.routes.get(*name) else {
            continue;
        };
        for sentence in foreign_syntax::value_warnings(&entry.spec) {
            warnings.push(format!("route {name}: {sentence}"));
        }
    }
    warnings
}

/// Warns about the hosts and paths of changed requirements that no route serves.
fn unused_share_warnings(after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, entry) in &after.requirements {
        if changed.contains(&(Kind::Requirement, name)) {
            for sentence in entry.spec.unused_shares(&after.routes) {
                warnings.push(format!("requirement {name}: {sentence}"));
            }
        }
    }
    warnings
}

/// Returns the hosts on which the requests of a route may get different policies. A wildcard
/// matches itself, and the empty name stands for all other hosts.
pub(super) fn hosts_to_examine<'c>(
    config: &'c Config,
    name: &Name,
    route: &'c Route,
) -> BTreeSet<&'c str> {
    let mut hosts: BTreeSet<&str> = route.hosts.iter().map(String::as_str).collect();
    if hosts.is_empty() {
        hosts.insert("");
    }
    for required in config.policies_of(name, route).requirements {
        if required.is_partial {
            hosts.extend(required.spec.listed_shares().map(|share| share.host));
        }
    }
    hosts
}

/// True if the policy runs for the request.
pub(super) fn runs(matched: Matched<'_>, policy: &Name) -> bool {
    matched.policies().any(|name| name == policy)
}
