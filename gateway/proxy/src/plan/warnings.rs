//! Warns about changes that expose an operation at a second, less protected address, about
//! routes and requirements that miss their requests, and about hosts that lose their certificate.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use base::clock::Timestamp;
use gateway_core::{
    message::{
        matcher::{Arrival, Head},
        pattern::Address,
    },
    support::violations::Violations,
};
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};
use model::{Config, Kind, Name, Op, Requirement, Route};
use policy::{Operations, Stage};

use crate::plan::{
    Matched, Plan, affected::Affected, cancelled_fields, combinations, idle_caches, idle_policies,
    needs, outranked, required::bypasses, route::PolicyKinds, shared_keys, shared_limits,
};

/// At most this many routes are examined for each policy.
const ROUTES_MAX: usize = 100;
/// The operations of a route are examined on at most this many hosts.
const HOSTS_MAX: usize = 32;

impl Plan {
    /// Returns warning messages for a valid change. `after` is the config with the change applied.
    pub fn warnings(&self, after: &Config, ops: &[Op]) -> Vec<String> {
        let changed: BTreeSet<(Kind, &Name)> = ops.iter().map(Op::target).collect();
        let mut warnings =
            BTreeSet::from_iter(shared_keys::warnings(&self.catalog, after, &changed));
        warnings.extend(
            self.catalog
                .review(after, ops)
                .warnings
                .iter()
                .map(ToString::to_string),
        );

        let affected = Affected::new(
            PolicyKinds {
                catalog: &self.catalog,
                config: after,
            },
            ops,
            Some(self),
        );
        warnings.extend(
            combinations::closed_routes(&affected, &changed)
                .into_iter()
                .take(ROUTES_MAX),
        );
        warnings.extend(
            idle_caches::warnings(&affected)
                .into_iter()
                .take(ROUTES_MAX),
        );
        warnings.extend(
            needs::missing_facts(&affected, self)
                .into_iter()
                .take(ROUTES_MAX),
        );
        warnings.extend(
            needs::missing_http2(&affected, ops)
                .into_iter()
                .take(ROUTES_MAX),
        );
        warnings.extend(
            shared_limits::warnings(&affected, &changed)
                .into_iter()
                .take(ROUTES_MAX),
        );
        warnings.extend(
            super::certificates::wider_routes(&affected)
                .into_iter()
                .take(ROUTES_MAX),
        );

        let routed = LazyCell::new(|| self.with_routes_of(after));
        warnings.extend(
            idle_policies::warnings(&affected, || &*routed)
                .into_iter()
                .take(ROUTES_MAX),
        );

        // Only a policy that changes messages can offer operations.
        let transforms = |name: &&Name| {
            affected
                .kinds
                .get(name)
                .is_some_and(|kind| kind.stage == Stage::Transform)
        };
        for name in after
            .policies
            .keys()
            .take_while(|_| !affected.routes.is_empty())
            .filter(transforms)
        {
            let Some(policy) = affected.policy(name) else {
                continue;
            };
            if let Some(operations) = policy.for_groups(&[]).inner().operations() {
                warnings.extend(routed.find_exposed_operations(name, operations, &affected));
            }
        }

        let mut warnings = Vec::from_iter(warnings);
        if !affected.routes.is_empty() {
            let selected = affected.routes.iter().map(|(name, _)| *name).collect();
            let lost = outranked::find(&routed, &affected, &selected);
            warnings.splice(
                ..0,
                lost.iter()
                    .take(ROUTES_MAX)
                    .map(outranked::LostRequests::warning),
            );
        }

        // Only TCP routes get around a requirement for all requests.
        let has_gaps = |one: &Requirement| {
            one.listed_shares().next().is_some() || !after.tcp_routes.is_empty()
        };
        if after
            .requirements
            .values()
            .any(|entry| has_gaps(&entry.spec))
        {
            // A deleted route or requirement may have closed any way.
            let is_all_new = ops.iter().any(|op| {
                matches!(
                    op,
                    Op::Delete {
                        kind: Kind::Route | Kind::Requirement,
                        ..
                    }
                )
            });
            let is_new = |kind: Kind, name: &Name| is_all_new || changed.contains(&(kind, name));
            // These come first, because callers show only the first warnings.
            warnings = [bypasses::warnings(&routed, &is_new), warnings].concat();
        }

        if changed.iter().any(|(kind, _)| *kind == Kind::Certificate) {
            let mut changed_plan = self.clone();
            changed_plan.install_certificates(after, &mut Violations::default());
            warnings.extend(
                changed_plan
                    .lost_hosts(Timestamp::EPOCH)
                    .take(HOSTS_MAX)
                    .map(|host| host.message),
            );
        }

        for (_, name) in changed.iter().filter(|(kind, _)| *kind == Kind::Route) {
            let Some(entry) = after.routes.get(*name) else {
                continue;
            };
            let found = model::check::foreign_syntax::value_warnings(&entry.spec);
            warnings.extend(
                found
                    .iter()
                    .map(|sentence| format!("route {name}: {sentence}")),
            );
        }

        // These matter least.
        let cancelled = cancelled_fields::warnings(&affected, &changed, self.limits.body_bytes_max);
        warnings.extend(cancelled.into_iter().take(ROUTES_MAX));
        for (name, entry) in &after.requirements {
            if changed.contains(&(Kind::Requirement, name)) {
                let unused = entry.spec.unused_shares(&after.routes);
                warnings.extend(
                    unused
                        .iter()
                        .map(|sentence| format!("requirement {name}: {sentence}")),
                );
            }
        }
        warnings
    }

    /// Describes how clients can use the operations of the policy `name` to avoid other policies.
    fn find_exposed_operations(
        &self,
        name: &Name,
        operations: &dyn Operations,
        affected: &Affected<'_>,
    ) -> Vec<String> {
        let config = &self.config;
        let changed: BTreeSet<&Name> = affected.routes.iter().map(|(route, _)| *route).collect();
        let is_new = |route: &Name| changed.contains(route);
        let shares = config
            .requirements
            .values()
            .flat_map(|entry| entry.spec.listed_shares());
        let required_hosts: BTreeSet<&str> =
            shares.map(|share| share.host).take(HOSTS_MAX).collect();
        let mut warnings = Vec::new();
        let routes = config
            .routes
            .iter()
            .filter(|(_, route)| config.policies_of(&route.spec).contains(name));
        for (route, entry) in routes.take(ROUTES_MAX) {
            for other in config
                .policies_of(&entry.spec)
                .names()
                .into_iter()
                .filter(|_| is_new(route))
            {
                let found = affected
                    .policy(other)
                    .and_then(|own| operations.describe_bypass(other, own.declaration()));
                warnings.extend(found.map(|sentence| format!("route {route}: {sentence}")));
            }
            for host in hosts_to_examine(config, &entry.spec)
                .into_iter()
                .take(HOSTS_MAX)
            {
                let mut pairs = [&host]
                    .into_iter()
                    .chain(&required_hosts)
                    .map(|called| [host, *called]);
                warnings.extend(pairs.find_map(|hosts| {
                    self.find_guarded_grpc_call(name, operations, hosts, route, &is_new)
                }));
                for (operation, addresses) in operations
                    .addresses()
                    .iter()
                    .filter(|(_, all)| all.len() > 1)
                {
                    let found = self.find_less_protected_address(name, host, addresses, &is_new);
                    warnings.extend(found.map(|sentence| format!("{operation} {sentence}")));
                }
            }
        }
        warnings
    }

    /// Describes an address of an operation whose route lacks a policy that guards another address.
    /// `is_new` selects the routes that are worth a warning.
    fn find_less_protected_address(
        &self,
        policy: &Name,
        host: &str,
        addresses: &[Address],
        is_new: &dyn Fn(&Name) -> bool,
    ) -> Option<String> {
        let headers = HeaderMap::new();
        let mut routes: Vec<(&Address, Matched<'_>)> = Vec::new();
        for address in addresses {
            let method = address.method.as_ref().unwrap_or(&Method::POST);
            if let Some(new) = self.route_for(host, method, &address.paths, &headers)
                && routes
                    .iter()
                    .all(|(_, old)| !Arc::ptr_eq(old.route, new.route) || old.exempt != new.exempt)
            {
                routes.push((address, new));
            }
        }

        let offering = routes.iter().filter(|(_, matched)| runs(*matched, policy));
        let mut pairs = offering.flat_map(|weak| routes.iter().map(move |strong| (weak, strong)));
        pairs.find_map(|((weak_at, weak), (strong_at, strong))| {
            let missing = strong.policies().find(|name| !runs(*weak, name))?;
            let weak = weak.route;
            let strong = strong.route;
            (is_new(&weak.name) || is_new(&strong.name)).then(|| {
                format!(
                    "has policy {missing} at {} (route {}), but not at {} (route {}): clients \
                     can choose the path. Give both paths the policy",
                    strong_at.paths, strong.name, weak_at.paths, weak.name
                )
            })
        })
    }

    /// Describes a method whose gRPC calls have access control that its JSON requests on the route
    /// `name` lack, although both reach the same upstream, or the reverse if a requirement is the
    /// cause. The hosts are those of the JSON request and of the call. `is_new` selects the routes
    /// that are worth a warning.
    fn find_guarded_grpc_call(
        &self,
        policy: &Name,
        operations: &dyn Operations,
        [host, called_host]: [&str; 2],
        name: &Name,
        is_new: &dyn Fn(&Name) -> bool,
    ) -> Option<String> {
        let json = &self.config.routes.get(name)?.spec;
        let kinds = PolicyKinds {
            catalog: &self.catalog,
            config: &self.config,
        };
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))]);
        operations
            .addresses()
            .iter()
            .find_map(|(operation, addresses)| {
                let called = self.route_for(called_host, &Method::POST, operation, &headers)?;
                let other = &called.route.name;
                let grpc = &self.config.routes.get(other)?.spec;
                let has_same_upstream =
                    grpc.calls().any(|call| json.calls().any(|own| own == call));
                if !(has_same_upstream && (is_new(name) || is_new(other))) {
                    return None;
                }

                let required_at =
                    |own: &Name, path: &str| self.required_by(called, own, called_host, path);
                // A catch-all route for JSON requests also gets the gRPC path. Then only a
                // requirement for that path shows that the operator wants to protect the method.
                let is_meant = |own: &Name| {
                    !runs(called, policy)
                        || (required_at(own, operation).is_some()
                            && required_at(own, "/").is_none())
                };
                let is_guard = |own: &&Name| {
                    kinds
                        .enforcing_stage(own)
                        .is_some_and(Stage::controls_access)
                };
                let calls = format!("gRPC calls (route {other})");
                let requests = format!("JSON requests (route {name})");
                let describe = |missing: &Name,
                                [guarded, open]: [&String; 2],
                                by: Option<Name>,
                                path: &str| {
                    let cause =
                        by.map(|by| format!(", because requirement {by} does not cover {path}"));
                    format!(
                        "{operation} has policy {missing} for {guarded}, but not for {open}{}: \
                         clients can choose the protocol. Require the policy for {path} on all \
                         hosts",
                        cause.unwrap_or_default()
                    )
                };
                addresses.iter().find_map(|Address { method, paths }| {
                    let asked = self.route_for(
                        host,
                        method.as_ref().unwrap_or(&Method::POST),
                        paths,
                        &HeaderMap::new(),
                    );
                    let asked =
                        asked.filter(|asked| asked.route.name == *name && runs(*asked, policy))?;
                    if let Some(own) = called
                        .policies()
                        .filter(is_guard)
                        .find(|own| !runs(asked, own) && is_meant(own))
                    {
                        return Some(describe(
                            own,
                            [&calls, &requests],
                            required_at(own, operation),
                            paths,
                        ));
                    }

                    // The route for JSON requests itself refuses calls that would avoid a
                    // requirement.
                    let mut missing = asked
                        .policies()
                        .filter(|own| !runs(called, policy) && !runs(called, own));
                    missing.find_map(|own| {
                        let requirement = self
                            .required_by(asked, own, host, paths)
                            .filter(|_| is_guard(&own))?;
                        Some(describe(
                            own,
                            [&requests, &calls],
                            Some(requirement),
                            operation,
                        ))
                    })
                })
            })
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

/// Returns the hosts on which the requests of a route may get different policies. A wildcard
/// matches itself, and the empty name stands for all other hosts.
pub(super) fn hosts_to_examine<'c>(config: &'c Config, route: &'c Route) -> BTreeSet<&'c str> {
    let own = route
        .hosts
        .iter()
        .map(String::as_str)
        .chain(route.hosts.is_empty().then_some(""));
    let partial = config
        .policies_of(route)
        .requirements
        .into_iter()
        .filter(|one| one.is_partial);
    own.chain(
        partial
            .flat_map(|one| one.spec.listed_shares())
            .map(|share| share.host),
    )
    .collect()
}

/// True if the policy runs for the request.
pub(super) fn runs(matched: Matched<'_>, policy: &Name) -> bool {
    matched.policies().any(|name| name == policy)
}
