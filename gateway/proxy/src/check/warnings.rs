//! Collects the warnings about a valid change. Other modules find most of them.

use std::collections::BTreeSet;

use base::clock::Timestamp;
use gateway_core::{
    message::matcher::{Arrival, Head},
    support::violations::Violations,
};
use http::{HeaderMap, Method};
use model::{Config, Kind, Name, Op, Route, Visibility, api::Unprotected, check::foreign_syntax};

use crate::{
    check::{
        cancelled_fields, combinations, expressions, idle_caches, idle_policies,
        losses::{self, Selection, View},
        needs, operations, removed_headers, shared_keys, shared_limits, target_hosts,
        undone_policies, unreachable,
    },
    compiled::{CompiledConfig, Matched},
};

/// The maximum number of routes that one check examines or reports.
pub(super) const ROUTES_MAX: usize = 100;
/// The operations of a route are examined on at most this many hosts.
pub(super) const HOSTS_MAX: usize = 32;

/// The objects that a change puts or deletes.
type Changed<'c> = BTreeSet<(Kind, &'c Name)>;

impl CompiledConfig {
    /// Returns warning messages for a valid change. `after` is the config with the change applied.
    /// The most important warnings come first, because callers show only the first few.
    pub fn warnings(&self, after: &Config, ops: &[Op]) -> Vec<String> {
        let compiled = self.with_routes_of(after);
        let view = View::new(&compiled, ops);
        let gaps = view.find_gaps(&select(&view, ops));
        self.all_warnings(&view, ops, gaps, Vec::new(), &Visibility::ALL)
    }

    /// Returns the warnings about `gaps`, and all others, without the names of hidden objects.
    /// `restarts` are the warnings about quotas that start again, which need the old config.
    pub(super) fn all_warnings(
        &self,
        view: &View<'_>,
        ops: &[Op],
        gaps: Vec<Unprotected>,
        restarts: Vec<String>,
        visibility: &Visibility,
    ) -> Vec<String> {
        let after = &view.compiled.config;
        let changed: Changed<'_> = ops.iter().map(Op::target).collect();

        // Not capped: before an upgrade, `gwnode check` must name every lost protection.
        let mut lost = unreachable::find(view, &select(view, ops), visibility);
        let reported: BTreeSet<&Name> = gaps.iter().map(|gap| &gap.from).collect();
        lost.retain(|(route, _)| !reported.contains(route));
        let visible = gaps
            .into_iter()
            .filter_map(|gap| losses::visible(gap, visibility));
        let mut warnings: Vec<String> = visible.map(|gap| gap.warning()).collect();
        warnings.extend(lost.into_iter().map(|(_, warning)| warning));
        warnings.extend(capped(restarts));

        warnings.extend(self.policy_warnings(view, ops, &changed));
        if changed.iter().any(|(kind, _)| *kind == Kind::Certificate) {
            warnings.extend(self.lost_host_warnings(after));
        }
        warnings.extend(foreign_syntax_warnings(after, &changed));

        let cancelled = cancelled_fields::warnings(
            &view.affected,
            &changed,
            visibility,
            self.limits.body_bytes_max,
        );
        warnings.extend(capped(cancelled));
        warnings.extend(capped(target_hosts::warnings(after, &changed, visibility)));
        warnings.extend(unused_host_prefix_warnings(after, &changed));
        warnings
    }

    /// Returns the warnings about policies and their routes.
    fn policy_warnings(
        &self,
        view: &View<'_>,
        ops: &[Op],
        changed: &Changed<'_>,
    ) -> BTreeSet<String> {
        let affected = &view.affected;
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
        warnings.extend(capped(removed_headers::warnings(affected, view.compiled)));
        warnings.extend(capped(idle_policies::warnings(affected)));
        warnings.extend(capped(operations::bypassed_policies(affected)));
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

/// Returns the objects that `ops` change, and the routes that they affect.
pub(super) fn select<'n>(view: &View<'n>, ops: &'n [Op]) -> Selection<'n> {
    let routes = view
        .affected
        .routes
        .iter()
        .map(|(name, _)| (Kind::Route, *name));
    routes.chain(ops.iter().map(Op::target)).collect()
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
fn unused_host_prefix_warnings(after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, entry) in &after.requirements {
        if changed.contains(&(Kind::Requirement, name)) {
            for sentence in entry.spec.unused_host_prefixes(&after.routes) {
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
            hosts.extend(
                required
                    .spec
                    .listed_host_prefixes()
                    .map(|host_prefix| host_prefix.host),
            );
        }
    }
    hosts
}
