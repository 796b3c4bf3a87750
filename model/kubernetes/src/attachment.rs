//! Attaches a route to the listeners of its parents.

use std::collections::BTreeSet;

use model::controller::GatewayListener;
use serde_json::{Value, json};

use crate::{
    context::Context,
    gateway::Gateways,
    hostname,
    key::{GATEWAY_GROUP, ObjectKey, ResourceKind},
    listener::Listener,
    spec::{Reference, RouteSpec},
    status::Fault,
};

/// The maximum number of `hosts` of a route.
const HOSTS_MAX: usize = 64;

/// An entry of `parentRefs` that names a Gateway of the controller.
pub(crate) struct Parent {
    /// The `parentRef` for the status.
    pub(crate) reference: Value,
    /// The indexes of the listeners to which the route is attached, or why there are none.
    pub(crate) listeners: Result<Vec<usize>, Fault>,
}

pub(crate) fn parents(
    context: &mut Context<'_>,
    gateways: &Gateways,
    route: &ObjectKey,
    spec: &RouteSpec,
) -> Vec<Parent> {
    let mut parents = Vec::new();
    for reference in spec
        .parent_refs
        .iter()
        .filter(|reference| reference.is_to(GATEWAY_GROUP, "Gateway"))
    {
        let Some(gateway) = gateways
            .by_key
            .get(&reference.key(ResourceKind::Gateway, route))
        else {
            continue;
        };

        let mut candidates: Vec<usize> = gateway.listeners.clone().collect();
        let mut keep =
            |reason: &'static str, message: &str, fits: &mut dyn FnMut(&Listener) -> bool| {
                candidates.retain(|at| fits(&gateways.listeners[*at]));
                if candidates.is_empty() {
                    Err(Fault::new(reason, message))
                } else {
                    Ok(())
                }
            };
        let result = keep(
            "NoMatchingParent",
            "no listener has this sectionName and port",
            &mut |listener| reference.selects_listener(&listener.spec.name, listener.spec.port),
        )
        .and_then(|()| {
            let message = "no listener allows routes of this kind from this namespace";
            keep("NotAllowedByListeners", message, &mut |listener| {
                listener.allows(context, route)
            })
        })
        .and_then(|()| {
            keep(
                "NoMatchingListenerHostname",
                "no listener has a hostname of the route",
                &mut |listener| {
                    hostname::route_hosts(&spec.hostnames, &[&listener.spec.hostname]).is_some()
                },
            )
        });
        parents.push(Parent {
            reference: status_reference(reference),
            listeners: result.map(|()| candidates),
        });
    }
    parents
}

/// Returns a reference to a Gateway as the API server stores it, which is with its defaults.
pub(crate) fn status_reference(reference: &Reference) -> Value {
    let Reference {
        namespace,
        name,
        section_name,
        port,
        ..
    } = reference;
    let fields = [
        ("namespace", json!(namespace)),
        ("sectionName", json!(section_name)),
        ("port", json!(port)),
    ];
    let mut value = json!({"group": GATEWAY_GROUP, "kind": "Gateway", "name": name});
    for (field, content) in fields.into_iter().filter(|(_, content)| !content.is_null()) {
        value[field] = content;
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
        all: &[Listener],
        attached: &BTreeSet<usize>,
        hostnames: &[String],
    ) -> Option<Self> {
        let serving: Vec<&Listener> = attached
            .iter()
            .map(|at| &all[*at])
            .filter(|own| own.outage().is_none())
            .collect();
        let of_listeners: Vec<&str> = serving
            .iter()
            .map(|own| own.spec.hostname.as_str())
            .collect();
        let mut hosts = hostname::route_hosts(hostnames, &of_listeners)?;
        if hosts.len() > HOSTS_MAX {
            // The listeners still restrict the route.
            hosts = hostname::route_hosts(hostnames, &[""])?;
        }

        let mut listeners = Vec::new();
        for other in all {
            let (Some(listener), name) = (other.owns, other.spec.hostname.as_str()) else {
                continue;
            };
            let same_port = || serving.iter().filter(|own| own.owns == other.owns);
            if same_port().any(|own| hostname::covers(&own.spec.hostname, name))
                && (hosts.is_empty()
                    || hosts
                        .iter()
                        .any(|host| hostname::intersect(host, name).is_some()))
            {
                let attached = same_port().any(|own| own.spec.hostname == name);
                let hostname = (!name.is_empty()).then(|| name.to_owned());
                listeners.push(GatewayListener {
                    listener,
                    hostname,
                    attached,
                });
            }
        }
        Some(Self { hosts, listeners })
    }
}
