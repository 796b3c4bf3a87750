//! Attaches a route to the listeners of its parents.

use std::collections::BTreeSet;

use model::{HostPattern, controller::GatewayListener};
use serde_json::{Value, json};

use crate::{
    context::Context,
    gateway::Gateways,
    hostname,
    key::{GATEWAY_GROUP, ObjectKey, ResourceKind},
    listener::Listener,
    spec::{Reference, RouteSpec},
    status::ConditionError,
};

/// The maximum number of `hosts` of a route.
const HOSTS_MAX: usize = 64;

/// An entry of `parentRefs` that names a Gateway of the controller.
pub(crate) struct Parent {
    /// The `parentRef` for the status.
    pub(crate) reference: Value,
    /// The indexes of the listeners to which the route is attached, or why there are none.
    pub(crate) listeners: Result<Vec<usize>, ConditionError>,
}

/// Attaches a route to each Gateway in its `parentRefs`. Ignores other controllers' parents.
pub(crate) fn parents(
    context: &mut Context<'_>,
    gateways: &Gateways,
    route: &ObjectKey,
    spec: &RouteSpec,
) -> Vec<Parent> {
    let mut parents = Vec::new();
    for reference in &spec.parent_refs {
        if !reference.is_to(GATEWAY_GROUP, "Gateway") {
            continue;
        }
        let key = reference.key(ResourceKind::Gateway, route);
        let Some(gateway) = gateways.by_key.get(&key) else {
            continue;
        };

        let selected = gateway
            .listeners
            .clone()
            .filter(|&index| {
                let listener = &gateways.listeners[index].spec;
                reference.selects_listener(&listener.name, listener.port)
            })
            .collect();
        parents.push(Parent {
            reference: status_reference(reference),
            listeners: attach(context, &gateways.listeners, selected, route, spec),
        });
    }
    parents
}

/// Returns the indexes of the `selected` listeners that accept a route.
fn attach(
    context: &mut Context<'_>,
    listeners: &[Listener],
    selected: Vec<usize>,
    route: &ObjectKey,
    spec: &RouteSpec,
) -> Result<Vec<usize>, ConditionError> {
    if selected.is_empty() {
        let message = "no listener has this sectionName and port";
        return Err(ConditionError::new("NoMatchingParent", message));
    }

    let mut accepting = Vec::new();
    for index in selected {
        if listeners[index].allows(context, route) {
            accepting.push(index);
        }
    }
    if accepting.is_empty() {
        let message = "no listener allows routes of this kind from this namespace";
        return Err(ConditionError::new("NotAllowedByListeners", message));
    }

    accepting.retain(|&index| {
        hostname::route_hosts(&spec.hostnames, &[&listeners[index].spec.hostname]).is_some()
    });
    if accepting.is_empty() {
        let message = "no listener has a hostname of the route";
        return Err(ConditionError::new("NoMatchingListenerHostname", message));
    }
    Ok(accepting)
}

/// Returns a reference to a Gateway as the API server stores it: with the defaults filled in.
pub(crate) fn status_reference(reference: &Reference) -> Value {
    let mut value = json!({"group": GATEWAY_GROUP, "kind": "Gateway", "name": reference.name});
    if let Some(namespace) = &reference.namespace {
        value["namespace"] = json!(namespace);
    }
    if let Some(section_name) = &reference.section_name {
        value["sectionName"] = json!(section_name);
    }
    if let Some(port) = reference.port {
        value["port"] = json!(port);
    }
    value
}

/// The hosts and listeners for which a route serves requests.
pub(crate) struct Placement {
    /// Empty for all hosts.
    pub(crate) hosts: Vec<String>,
    /// The route's listeners, and the more specific listeners that take some of its hosts away.
    pub(crate) listeners: Vec<GatewayListener>,
}

impl Placement {
    /// Returns `None` if none of the `attached` listeners serves routes.
    pub(crate) fn new(
        all_listeners: &[Listener],
        attached: &BTreeSet<usize>,
        hostnames: &[String],
        feature_level: u32,
    ) -> Option<Self> {
        let serving: Vec<&Listener> = attached
            .iter()
            .map(|index| &all_listeners[*index])
            .filter(|listener| listener.outage().is_none())
            .collect();
        let listener_hostnames: Vec<&str> = serving
            .iter()
            .map(|listener| listener.spec.hostname.as_str())
            .collect();
        let mut hosts = hostname::route_hosts(hostnames, &listener_hostnames)?;
        if hosts.len() > HOSTS_MAX {
            // Fall back to the route's own hostnames. That is safe, because `listeners` below still
            // restricts the route.
            hosts = hostname::route_hosts(hostnames, &[hostname::ANY])?;
        }

        // A request belongs to its most specific listener. So a route on `*.example` must also know
        // about a listener for `a.example`, whose requests it must not take.
        let mut listeners = Vec::new();
        for candidate in all_listeners {
            let Some(node_listener) = candidate.node_listener else {
                continue;
            };
            let name = candidate.spec.hostname.as_str();
            let same_port = || {
                serving
                    .iter()
                    .filter(|listener| listener.node_listener == candidate.node_listener)
            };
            let is_covered = same_port()
                .any(|listener| HostPattern::new(&listener.spec.hostname).contains(name));
            let shares_host = hosts.is_empty()
                || hosts
                    .iter()
                    .any(|host| HostPattern::new(host).overlaps(name));
            if is_covered && shares_host {
                let attached = same_port().any(|listener| listener.spec.hostname == name);
                let hostname = (!name.is_empty()).then(|| name.to_owned());
                let namespace = (attached && feature_level >= GatewayListener::NAMESPACE_LEVEL)
                    .then(|| candidate.gateway.namespace.clone());
                listeners.push(GatewayListener {
                    listener: node_listener,
                    hostname,
                    attached,
                    namespace,
                });
            }
        }
        Some(Self { hosts, listeners })
    }
}
