//! Warns about policies that offer an operation at a second, less protected address: at another
//! path, or both as a gRPC call and as a JSON request.
//!
//! An operation is a gRPC method that a policy exposes, and an [`Address`] is an HTTP method and a
//! path pattern at which clients can call it. Of two requests for one operation, the *guarded* one
//! gets a policy that the *open* one avoids.

use std::{collections::BTreeSet, sync::Arc};

use gateway_core::message::pattern::Address;
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};
use model::{Name, Route};
use policy::{Operations, Stage};

use super::{HOSTS_MAX, ROUTES_MAX, hosts_to_examine, runs};
use crate::{
    check::affected::Affected,
    plan::{Matched, Plan},
};

/// Returns the warnings for all policies with operations. `new_plan` returns the Plan with the new
/// routes, which is built only if it is needed.
pub(super) fn warnings<'p>(
    affected: &Affected<'_>,
    new_plan: impl Fn() -> &'p Plan,
) -> Vec<String> {
    if affected.routes.is_empty() {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    for name in affected.kinds.config.policies.keys() {
        // Only a policy that changes messages can offer operations.
        let stage = affected.kinds.get(name).map(|kind| kind.stage);
        if stage == Some(Stage::Transform)
            && let Some(policy) = affected.policy(name)
            && let Some(operations) = policy.for_groups(&[]).inner().operations()
        {
            let search = Search {
                plan: new_plan(),
                affected,
                changed: affected.routes.iter().map(|(name, _)| *name).collect(),
                policy: name,
                operations,
            };
            warnings.extend(search.run());
        }
    }
    warnings
}

/// Finds the ways in which clients can use the operations of one policy to avoid other policies.
struct Search<'s, 'c> {
    plan: &'s Plan,
    affected: &'s Affected<'c>,
    /// The routes that are worth a warning.
    changed: BTreeSet<&'s Name>,
    /// The policy that offers the operations.
    policy: &'s Name,
    operations: &'s dyn Operations,
}

/// An invented request for an operation, with its route.
struct Probe<'p> {
    /// The kind of request, for messages: `gRPC calls` or `JSON requests`.
    label: &'static str,
    matched: Matched<'p>,
    host: &'p str,
    path: &'p str,
}

impl Search<'_, '_> {
    fn run(&self) -> Vec<String> {
        let config = &self.plan.config;
        let required_hosts: BTreeSet<&str> = config
            .requirements
            .values()
            .flat_map(|entry| entry.spec.listed_shares())
            .map(|share| share.host)
            .take(HOSTS_MAX)
            .collect();
        let routes = config
            .routes
            .iter()
            .filter(|(name, entry)| config.policies_of(name, &entry.spec).contains(self.policy));

        let mut warnings = Vec::new();
        for (route_name, entry) in routes.take(ROUTES_MAX) {
            if self.changed.contains(route_name) {
                warnings.extend(self.find_bypassed_policies(route_name, &entry.spec));
            }

            let hosts = hosts_to_examine(config, route_name, &entry.spec);
            for host in hosts.into_iter().take(HOSTS_MAX) {
                warnings.extend(self.examine_host(route_name, host, &required_hosts));
            }
        }
        warnings
    }

    /// Returns the warnings for the JSON requests to one host of a route.
    fn examine_host(
        &self,
        route_name: &Name,
        host: &str,
        required_hosts: &BTreeSet<&str>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        // The gRPC call may use the same host, or any host that a requirement names.
        let gap = [&host]
            .into_iter()
            .chain(required_hosts)
            .find_map(|grpc_host| self.find_protocol_gap(route_name, host, grpc_host));
        warnings.extend(gap);

        for (operation, addresses) in self.operations.addresses() {
            if let Some(description) = self.find_less_protected_address(host, addresses) {
                warnings.push(format!("{operation} {description}"));
            }
        }
        warnings
    }

    /// Describes the policies of a route that the operations get around.
    fn find_bypassed_policies(&self, route_name: &Name, spec: &Route) -> Vec<String> {
        let mut warnings = Vec::new();
        for policy_name in self.plan.config.policies_of(route_name, spec).names() {
            if let Some(policy) = self.affected.policy(policy_name)
                && let Some(description) = self
                    .operations
                    .describe_bypass(policy_name, policy.declaration())
            {
                warnings.push(format!("route {route_name}: {description}"));
            }
        }
        warnings
    }

    /// Describes an address of an operation whose route lacks a policy that guards another address.
    fn find_less_protected_address(&self, host: &str, addresses: &[Address]) -> Option<String> {
        if addresses.len() < 2 {
            return None;
        }

        let routes = self.distinct_routes(host, addresses);
        for &(open_address, open) in &routes {
            if !runs(open, self.policy) {
                continue;
            }
            for &(guarded_address, guarded) in &routes {
                if self.is_either_changed(&open.route.name, &guarded.route.name)
                    && let Some(missing) = guarded.policies().find(|name| !runs(open, name))
                {
                    return Some(format!(
                        "has policy {missing} at {} (route {}), but not at {} (route {}): clients \
                         can choose the path. Give both paths the policy",
                        guarded_address.paths,
                        guarded.route.name,
                        open_address.paths,
                        open.route.name
                    ));
                }
            }
        }
        None
    }

    /// Routes the addresses, and keeps one for each distinct route and set of exemptions.
    fn distinct_routes<'a>(
        &self,
        host: &str,
        addresses: &'a [Address],
    ) -> Vec<(&'a Address, Matched<'_>)> {
        let mut routes: Vec<(&Address, Matched<'_>)> = Vec::new();
        for address in addresses {
            let Some(matched) = self.route_address(host, address) else {
                continue;
            };
            let is_listed = routes.iter().any(|(_, listed)| {
                Arc::ptr_eq(listed.route, matched.route) && listed.exempt == matched.exempt
            });
            if !is_listed {
                routes.push((address, matched));
            }
        }
        routes
    }

    /// Describes an operation whose gRPC calls and whose JSON requests on `route_name` reach the
    /// same upstream with different access control.
    fn find_protocol_gap(
        &self,
        route_name: &Name,
        json_host: &str,
        grpc_host: &str,
    ) -> Option<String> {
        let content_type = HeaderValue::from_static("application/grpc");
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, content_type)]);
        let plan = self.plan;

        for (operation, addresses) in self.operations.addresses() {
            let Some(matched) = plan.route_for(grpc_host, &Method::POST, operation, &headers)
            else {
                continue;
            };
            let grpc_route = &matched.route.name;
            let is_relevant = self.is_either_changed(route_name, grpc_route)
                && self.share_upstream(route_name, grpc_route);
            if !is_relevant {
                continue;
            }

            let grpc = Probe {
                label: "gRPC calls",
                matched,
                host: grpc_host,
                path: operation,
            };
            for address in addresses {
                if let Some(json) = self.json_probe(route_name, json_host, address)
                    && let Some(description) = self.describe_unequal_guards(&grpc, &json)
                {
                    return Some(format!("{operation} {description}"));
                }
            }
        }
        None
    }

    /// Returns the JSON request for an address, if `route_name` gets it and runs the policy.
    fn json_probe<'p>(
        &'p self,
        route_name: &Name,
        host: &'p str,
        address: &'p Address,
    ) -> Option<Probe<'p>> {
        let matched = self.route_address(host, address)?;
        if matched.route.name != *route_name || !runs(matched, self.policy) {
            return None;
        }
        Some(Probe {
            label: "JSON requests",
            matched,
            host,
            path: &address.paths,
        })
    }

    /// Describes a policy that guards only the gRPC call, or a required policy that guards only the
    /// JSON request.
    fn describe_unequal_guards(&self, grpc: &Probe<'_>, json: &Probe<'_>) -> Option<String> {
        // If the policy with the operations also runs for the gRPC path, that path has matched a
        // catch-all route for JSON requests. Its policies may guard the method only by accident,
        // so warn only if a requirement is aimed at the method.
        let is_catch_all = runs(grpc.matched, self.policy);
        for missing in self.extra_guards(grpc, json) {
            let requirement = self.required_by(grpc, missing, grpc.path);
            // A requirement that also covers `/` is not aimed at this method.
            let is_for_method =
                requirement.is_some() && self.required_by(grpc, missing, "/").is_none();
            if !is_catch_all || is_for_method {
                return Some(describe_gap(missing, grpc, json, requirement));
            }
        }

        // Now the reverse: policies that only the JSON request gets. A catch-all needs no warning.
        // The route for JSON requests itself refuses calls that would avoid a requirement.
        if is_catch_all {
            return None;
        }
        for missing in self.extra_guards(json, grpc) {
            if let Some(requirement) = self.required_by(json, missing, json.path) {
                return Some(describe_gap(missing, json, grpc, Some(requirement)));
            }
        }
        None
    }

    /// Returns the access policies that run for `guarded`, but not for `open`.
    fn extra_guards<'p>(&self, guarded: &Probe<'p>, open: &Probe<'_>) -> Vec<&'p Name> {
        let is_extra = |name: &&Name| {
            let stage = self.affected.kinds.enforcing_stage(name);
            stage.is_some_and(Stage::controls_access) && !runs(open.matched, name)
        };
        guarded.matched.policies().filter(is_extra).collect()
    }

    fn required_by(&self, probe: &Probe<'_>, policy: &Name, path: &str) -> Option<Name> {
        self.plan
            .required_by(probe.matched, policy, probe.host, path)
    }

    fn route_address(&self, host: &str, address: &Address) -> Option<Matched<'_>> {
        // An address without a method accepts any, so POST serves as the example.
        let method = address.method.as_ref().unwrap_or(&Method::POST);
        self.plan
            .route_for(host, method, &address.paths, &HeaderMap::new())
    }

    fn is_either_changed(&self, first: &Name, second: &Name) -> bool {
        self.changed.contains(first) || self.changed.contains(second)
    }

    /// True if two routes of the config call the same upstream.
    fn share_upstream(&self, first: &Name, second: &Name) -> bool {
        let routes = &self.plan.config.routes;
        let Some(first) = routes.get(first) else {
            return false;
        };
        let Some(second) = routes.get(second) else {
            return false;
        };
        first
            .spec
            .calls()
            .any(|call| second.spec.calls().any(|other| other == call))
    }
}

/// Returns the text of a warning that follows the name of the operation.
fn describe_gap(
    missing: &Name,
    guarded: &Probe<'_>,
    open: &Probe<'_>,
    requirement: Option<Name>,
) -> String {
    let path = open.path;
    let cause = match requirement {
        Some(name) => format!(", because requirement {name} does not cover {path}"),
        None => String::new(),
    };
    format!(
        "has policy {missing} for {} (route {}), but not for {} (route {}){cause}: clients can \
         choose the protocol. Require the policy for {path} on all hosts",
        guarded.label, guarded.matched.route.name, open.label, open.matched.route.name
    )
}
