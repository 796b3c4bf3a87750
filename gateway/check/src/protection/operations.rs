//! Finds policies that offer an operation at a second, less protected address: at another
//! path, or both as a gRPC call and as a JSON request.
//!
//! An operation is a gRPC method that a policy exposes, and an [`Address`] is an HTTP method and a
//! path pattern at which clients can call it. Of two requests for one operation, the *guarded* one
//! gets a policy that the *open* one avoids.

use std::{collections::BTreeSet, sync::Arc};

use gateway_core::message::pattern::Address;
use gateway_routes::{CompiledConfig, Matched};
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};
use model::{
    Kind, Name,
    api::{LossCause, LossKind, Unprotected},
};
use policy::{Operations, Stage};

use super::losses::{Selection, View};
use crate::{
    affected::{HOSTS_MAX, ROUTES_MAX, hosts_to_examine},
    errors::bypassed_rules::transforming_policy,
};

/// Returns the less protected addresses that involve a selected route.
pub(crate) fn find(view: &View<'_>, selection: &Selection<'_>) -> Vec<Unprotected> {
    let mut losses = Vec::new();
    if !selection.iter().any(|(kind, _)| *kind == Kind::Route) {
        return losses;
    }
    let config = &view.compiled.config;
    let types = view.compiled.catalog.iter();
    let transforming = types.filter(|kind| kind.stage == Stage::Transform);
    for name in transforming.flat_map(|kind| config.policies_of_type(kind.name)) {
        if let Some(policy) = transforming_policy(&view.affected, name)
            && let Some(operations) = policy.for_groups(&[]).inner().operations()
        {
            let search = Search {
                compiled: view.compiled,
                view,
                selection,
                policy: name,
                operations,
            };
            losses.extend(search.run());
        }
    }
    losses.sort_by(|a, b| a.message.cmp(&b.message));
    losses.dedup_by(|a, b| a.message == b.message);
    losses
}

/// Finds the ways in which clients can use the operations of one policy to avoid other policies.
struct Search<'s> {
    compiled: &'s CompiledConfig,
    view: &'s View<'s>,
    selection: &'s Selection<'s>,
    /// The policy that offers the operations.
    policy: &'s Name,
    operations: &'s dyn Operations,
}

/// An invented request for an operation, with its route.
struct Probe<'p> {
    /// The kind of request, for messages: `gRPC calls` or `JSON requests`.
    label: &'static str,
    matched: Matched<'p>,
    method: Method,
    host: &'p str,
    path: &'p str,
}

impl Probe<'_> {
    /// Describes that this request avoids a policy of `guarded`.
    fn loss(&self, guarded: &Self, policy: Name, message: String, advice: &str) -> Unprotected {
        let Self {
            method, host, path, ..
        } = self;
        let loss = Unprotected {
            policies: vec![policy],
            examples: vec![format!("{method} {host}{path}").replace('*', "1")],
            ..Unprotected::new(
                &guarded.matched.route.name,
                &self.matched.route.name,
                LossKind::Policy,
            )
        };
        loss.explained(LossCause::Bypass, message, advice)
    }
}

impl Search<'_> {
    fn run(&self) -> Vec<Unprotected> {
        let config = &self.compiled.config;
        let required_hosts: BTreeSet<&str> = config
            .requirements
            .values()
            .flat_map(|entry| entry.spec.listed_host_prefixes())
            .map(|host_prefix| host_prefix.host)
            .take(HOSTS_MAX)
            .collect();
        let routes = config
            .routes_with_policies(&BTreeSet::from([self.policy]))
            .into_iter()
            .filter(|(name, entry)| config.policies_of(name, &entry.spec).contains(self.policy));

        let mut losses = Vec::new();
        for (route_name, entry) in routes.take(ROUTES_MAX) {
            let hosts = hosts_to_examine(config, route_name, &entry.spec);
            for host in hosts.into_iter().take(HOSTS_MAX) {
                // The gRPC call may use the same host, or any host that a requirement names.
                let mut grpc_hosts = [&host].into_iter().chain(&required_hosts);
                losses.extend(
                    grpc_hosts
                        .find_map(|grpc_host| self.find_protocol_gap(route_name, host, grpc_host)),
                );
                for (operation, addresses) in self.operations.addresses() {
                    losses.extend(self.find_less_protected_address(operation, host, addresses));
                }
            }
        }
        losses
    }

    /// Finds an address of an operation whose route lacks a policy that guards another address.
    fn find_less_protected_address(
        &self,
        operation: &str,
        host: &str,
        addresses: &[Address],
    ) -> Option<Unprotected> {
        if addresses.len() < 2 {
            return None;
        }

        let probes = self.distinct_probes(host, addresses);
        for open in probes
            .iter()
            .filter(|probe| probe.matched.runs(self.policy))
        {
            for guarded in &probes {
                let [from, to] = [guarded, open].map(|probe| &probe.matched.route.name);
                if self.is_either_changed(from, to)
                    && let Some(missing) = self.extra_guards(guarded, open).into_iter().next()
                {
                    let message = format!(
                        "{operation} has policy {missing} at {} (route {from}), but not at {} \
                         (route {to}), and clients can choose the path",
                        guarded.path, open.path
                    );
                    return Some(open.loss(
                        guarded,
                        missing,
                        message,
                        "give both paths the policy",
                    ));
                }
            }
        }
        None
    }

    /// Routes the addresses, and keeps one for each distinct route and set of exemptions.
    fn distinct_probes<'p>(&'p self, host: &'p str, addresses: &'p [Address]) -> Vec<Probe<'p>> {
        let mut probes: Vec<Probe<'p>> = Vec::new();
        for probe in addresses
            .iter()
            .filter_map(|address| self.json_probe(host, address))
        {
            let is_listed = probes.iter().any(|Probe { matched, .. }| {
                Arc::ptr_eq(matched.route, probe.matched.route)
                    && matched.exempt == probe.matched.exempt
            });
            if !is_listed {
                probes.push(probe);
            }
        }
        probes
    }

    /// Describes an operation whose gRPC calls and whose JSON requests on `route_name` reach the
    /// same upstream with different protections.
    fn find_protocol_gap(
        &self,
        route_name: &Name,
        json_host: &str,
        grpc_host: &str,
    ) -> Option<Unprotected> {
        let content_type = HeaderValue::from_static("application/grpc");
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, content_type)]);
        let compiled = self.compiled;

        for (operation, addresses) in self.operations.addresses() {
            let Some(matched) = compiled.route_for(grpc_host, &Method::POST, operation, &headers)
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
                method: Method::POST,
                host: grpc_host,
                path: operation,
            };
            for address in addresses {
                if let Some(json) = self.json_probe(json_host, address)
                    && json.matched.route.name == *route_name
                    && json.matched.runs(self.policy)
                    && let Some(loss) = self.describe_unequal_guards(&grpc, &json)
                {
                    return Some(loss);
                }
            }
        }
        None
    }

    fn json_probe<'p>(&'p self, host: &'p str, address: &'p Address) -> Option<Probe<'p>> {
        // An address without a method accepts any, so POST serves as the example.
        let method = address.method.clone().unwrap_or(Method::POST);
        let path = &address.paths;
        Some(Probe {
            label: "JSON requests",
            matched: self
                .compiled
                .route_for(host, &method, path, &HeaderMap::new())?,
            method,
            host,
            path,
        })
    }

    /// Describes a policy that guards only the gRPC call, or a required policy that guards only the
    /// JSON request.
    fn describe_unequal_guards(&self, grpc: &Probe<'_>, json: &Probe<'_>) -> Option<Unprotected> {
        // If the policy with the operations also runs for the gRPC path, that path has matched a
        // catch-all route for JSON requests. Its policies may guard the method only by accident,
        // so warn only if a requirement is aimed at the method.
        let is_catch_all = grpc.matched.runs(self.policy);
        for missing in self.extra_guards(grpc, json) {
            let requirement = self.required_by(grpc, &missing, grpc.path);
            // A requirement that also covers `/` is not aimed at this method.
            let is_for_method =
                requirement.is_some() && self.required_by(grpc, &missing, "/").is_none();
            if !is_catch_all || is_for_method {
                return Some(describe_gap(grpc.path, missing, grpc, json, requirement));
            }
        }

        // Now the reverse: policies that only the JSON request gets. A catch-all needs no warning.
        // The route for JSON requests itself refuses calls that would avoid a requirement.
        if is_catch_all {
            return None;
        }
        for missing in self.extra_guards(json, grpc) {
            if let Some(requirement) = self.required_by(json, &missing, json.path) {
                return Some(describe_gap(
                    grpc.path,
                    missing,
                    json,
                    grpc,
                    Some(requirement),
                ));
            }
        }
        None
    }

    /// Returns the policies that protect `guarded`, but not `open`.
    fn extra_guards(&self, guarded: &Probe<'_>, open: &Probe<'_>) -> Vec<Name> {
        let [guarded, open] =
            [guarded, open].map(|probe| self.view.routed(probe.host, probe.matched));
        guarded.loss(open).map_or(Vec::new(), |loss| loss.policies)
    }

    fn required_by(&self, probe: &Probe<'_>, policy: &Name, path: &str) -> Option<Name> {
        self.compiled
            .required_by(probe.matched, policy, probe.host, path)
    }

    fn is_either_changed(&self, first: &Name, second: &Name) -> bool {
        [first, second]
            .into_iter()
            .any(|name| self.selection.contains(&(Kind::Route, name)))
    }

    /// True if two routes of the config call the same upstream.
    fn share_upstream(&self, first: &Name, second: &Name) -> bool {
        let routes = &self.compiled.config.routes;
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

fn describe_gap(
    operation: &str,
    missing: Name,
    guarded: &Probe<'_>,
    open: &Probe<'_>,
    requirement: Option<Name>,
) -> Unprotected {
    let path = open.path;
    let cause = match requirement {
        Some(name) => format!(", because requirement {name} does not cover {path}"),
        None => String::new(),
    };
    let message = format!(
        "{operation} has policy {missing} for {} (route {}), but not for {} (route {}){cause}, and \
         clients can choose the protocol",
        guarded.label, guarded.matched.route.name, open.label, open.matched.route.name
    );
    open.loss(
        guarded,
        missing,
        message,
        &format!("require the policy for {path} on all hosts"),
    )
}
