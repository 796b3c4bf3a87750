//! Warns about changes that expose an operation at a second, less protected address.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use gateway_core::message::{
    matcher::{Arrival, Head},
    pattern::Address,
};
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};
use model::{Config, Kind, Name, Op, PolicyCatalog};
use policy::{BuildContext, Policy};

use crate::plan::{Matched, Plan, route::PolicyKinds, shared_keys};

/// At most this many routes are examined for each policy.
const ROUTES_MAX: usize = 100;

impl Plan {
    /// Returns warning messages for a valid change. `after` is the config with the change applied.
    pub fn warnings(&self, after: &Config, ops: &[Op]) -> Vec<String> {
        let put = ops.iter().filter(|op| matches!(op, Op::Put { .. })).map(Op::target);
        let put: BTreeSet<(Kind, &Name)> = put
            .filter(|(kind, _)| matches!(kind, Kind::Route | Kind::Policy | Kind::Schema | Kind::Requirement))
            .collect();
        let has_new_requirement = put.iter().any(|(kind, _)| *kind == Kind::Requirement);
        let mut warnings = BTreeSet::from_iter(shared_keys::warnings(&self.catalog, after, &put));
        let routed = LazyCell::new(|| self.with_routes_of(after));
        let policies = after.policies.iter().take_while(|_| !put.is_empty());
        for (name, entry) in policies.filter(|(_, entry)| {
            self.catalog.get(&entry.spec.kind).is_some_and(|kind| kind.offers_operations)
        }) {
            let references = self.catalog.references(&entry.spec).unwrap_or_default();
            let is_changed = put.contains(&(Kind::Policy, name))
                || references.iter().any(|named| put.contains(&(named.kind, &named.name)));
            let compiled = (!is_changed).then_some(&self.policies);
            let context = BuildContext { compiled, ..BuildContext::check(&self.catalog, after) };
            let Some(policy) = context.policy(name) else { continue };
            let is_new =
                |route: &Name| is_changed || has_new_requirement || put.contains(&(Kind::Route, route));
            let routes =
                after.routes.iter().filter(|(_, route)| after.policies_of(&route.spec).contains(name));
            for (route, entry) in routes.take(ROUTES_MAX) {
                let others = after.policies_of(&entry.spec).names().into_iter();
                for other in others.filter(|other| is_new(route) || put.contains(&(Kind::Policy, *other))) {
                    let found = after.policies.get(other).and_then(|own| {
                        let kind = self.catalog.get(&own.spec.kind)?;
                        policy.bypasses(other, (kind.request_use)(&own.spec.body))
                    });
                    warnings.extend(found.map(|sentence| format!("route {route}: {sentence}")));
                }
                // A wildcard matches itself.
                let host = entry.spec.hosts.first().map_or("", String::as_str);
                warnings.extend(routed.find_guarded_grpc_route(&*policy, host, route, &is_new));
                for (operation, addresses) in policy.operations().filter(|(_, all)| all.len() > 1) {
                    let found = routed.find_less_protected_address(&*policy, host, addresses, &is_new);
                    warnings.extend(found.map(|sentence| format!("{operation} {sentence}")));
                }
            }
        }
        warnings.into_iter().collect()
    }

    /// Describes an address of an operation whose route lacks a policy that guards another address.
    /// `is_new` selects the routes that are worth a warning.
    fn find_less_protected_address(
        &self,
        policy: &dyn Policy,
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
        let offering = routes.iter().filter(|(_, matched)| runs(*matched, policy.name()));
        let mut pairs = offering.flat_map(|weak| routes.iter().map(move |strong| (weak, strong)));
        pairs.find_map(|((weak_at, weak), (strong_at, strong))| {
            let missing = strong.policies().find(|name| !runs(*weak, name))?;
            let (weak, strong) = (weak.route, strong.route);
            (is_new(&weak.name) || is_new(&strong.name)).then(|| {
                format!(
                    "has policy {missing} at {} (route {}), but not at {} (route {}): clients can choose the path",
                    strong_at.paths, strong.name, weak_at.paths, weak.name
                )
            })
        })
    }

    /// Describes a gRPC route that has access control which the JSON route `name` lacks, although
    /// both call the same method of the same upstream. `is_new` selects the routes that are worth a
    /// warning.
    fn find_guarded_grpc_route(
        &self,
        policy: &dyn Policy,
        host: &str,
        name: &Name,
        is_new: &dyn Fn(&Name) -> bool,
    ) -> Option<String> {
        let json = &self.config.routes.get(name)?.spec;
        let of_json = self.config.policies_of(json);
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))]);
        let is_offered = |address: &Address| {
            let method = address.method.as_ref().unwrap_or(&Method::POST);
            self.route_for(host, method, &address.paths, &HeaderMap::new())
                .is_some_and(|matched| matched.route.name == *name)
        };
        policy.operations().find_map(|(operation, addresses)| {
            let called = self.route_for(host, &Method::POST, operation, &headers)?;
            let other = &called.route.name;
            let grpc = &self.config.routes.get(other)?.spec;
            let kinds = PolicyKinds { catalog: &self.catalog, config: &self.config };
            let mut missing = called.policies().filter(|own| !of_json.always_runs(own));
            let missing =
                missing.find(|own| kinds.get(own).is_some_and(|kind| kind.stage.controls_access()))?;
            let is_bypassed = !runs(called, policy.name())
                && grpc.calls().any(|call| json.calls().any(|own| own == call))
                && addresses.iter().any(is_offered);
            (is_bypassed && (is_new(name) || is_new(other))).then(|| {
                format!(
                    "{operation} has policy {missing} for gRPC calls (route {other}), but not for JSON \
                     requests (route {name}): clients can choose the protocol"
                )
            })
        })
    }

    /// Returns the route for a request without a query and without TLS.
    fn route_for(&self, host: &str, method: &Method, path: &str, headers: &HeaderMap) -> Option<Matched<'_>> {
        let head = Head { method, host, path, query: None, headers, arrival: Arrival::PLAIN };
        self.route(&head)?.with_exemptions(host, path).ok()
    }
}

/// True if the policy runs for the request.
fn runs(matched: Matched<'_>, policy: &Name) -> bool {
    matched.policies().any(|name| name == policy)
}
