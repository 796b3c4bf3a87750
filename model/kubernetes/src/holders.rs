//! Finds out whether the namespace of a listener already *holds* its hostname and protocol.
//!
//! Two records decide: the listeners of the last translation, and the namespaces of the listeners
//! in the served routes. Only the controller writes them. Why not the status of the Gateway: a
//! tenant may be allowed to write it, and a restore of Kubernetes can lose it.
//!
//! A new translator has no record of a listener without routes, nor of any listener below feature
//! level 4. It then looks for a served certificate or route that uses the listener. That is
//! ambiguous, because a route can name two Gateways, and two Gateways can name one Secret. So it
//! never counts against a listener that is permitted. Because that listener may have been deleted,
//! the status of the Gateway must also report the foreign listener as accepted. The status alone
//! never suffices, and has no effect where a record exists.
//!
//! The routes get their record with the first change at feature level 4. Below that level, a kind
//! of route that can't be listed can stop all changes, if a listener stays by such routes.
//!
//! The status must be of the current generation. So a listener without a record is refused after a
//! restore without statuses, or if its Gateway is edited while the leader changes. When such a
//! listener is deleted, a namespace that supplied its route or Secret can take the hostname with a
//! forged status.

use std::collections::{BTreeSet, HashMap};

use model::{HostPattern, controller::KubernetesOrigin, route::Listener as NodeListener};

use crate::{
    certificate,
    context::Context,
    key::{GATEWAY_GROUP, ObjectKey, ResourceKind},
    listener::Listener,
    objects::Body,
};

/// The port and hostname of a listener. Only one listener is served for each.
type Claim = (NodeListener, String);

/// The namespace of a Gateway that has a claim.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    namespace: String,
    is_passthrough: bool,
}

impl Holder {
    fn from_listener(listener: &Listener) -> Self {
        Self {
            namespace: listener.gateway.namespace.clone(),
            is_passthrough: listener.spec.protocol == "TLS",
        }
    }
}

/// The holders of the hostnames that are served.
#[derive(Default)]
pub(crate) struct Holders {
    recorded: HashMap<Claim, BTreeSet<Holder>>,
    /// The kinds and namespaces of the served routes that don't record the holder of a claim.
    route_scopes: HashMap<Claim, BTreeSet<ObjectKey>>,
}

impl Holders {
    /// Reads the served routes, and the listeners of the last translation.
    pub(crate) fn new(context: &Context<'_>, previous: &[Listener]) -> Self {
        let mut holders = Self::default();
        for listener in previous {
            if let Some(claim) = find_claim(listener) {
                let holder = Holder::from_listener(listener);
                holders.recorded.entry(claim).or_default().insert(holder);
            }
        }

        let served = &context.gaps.served;
        let routes = served.routes.iter();
        let routes = routes.map(|(name, entry)| (name, entry.spec.kubernetes.as_deref()));
        let tcp_routes = served.tcp_routes.iter();
        let tcp_routes = tcp_routes.map(|(name, entry)| (name, entry.spec.kubernetes.as_deref()));
        for (name, origin) in routes.chain(tcp_routes) {
            if name.controller() == Some(context.registry.as_str())
                && let Some(origin) = origin
            {
                holders.add_route(origin);
            }
        }
        holders
    }

    fn add_route(&mut self, origin: &KubernetesOrigin) {
        let Some(route) = ObjectKey::from_origin(origin) else {
            return;
        };
        for entry in origin.listeners.iter().filter(|entry| entry.attached) {
            let claim = (entry.listener, entry.hostname.clone().unwrap_or_default());
            if let Some(namespace) = &entry.namespace {
                let holder = Holder {
                    namespace: namespace.clone(),
                    is_passthrough: route.kind == ResourceKind::TlsRoute,
                };
                self.recorded.entry(claim).or_default().insert(holder);
            } else {
                let scope = ObjectKey::from_parts(route.kind, &route.namespace, "");
                self.route_scopes.entry(claim).or_default().insert(scope);
            }
        }
    }

    /// True if the namespace of a listener holds its hostname and protocol. `permitted` has the
    /// listeners that are not foreign.
    pub(crate) fn includes(
        &self,
        context: &mut Context<'_>,
        listener: &Listener,
        permitted: &[&Listener],
    ) -> bool {
        let Some(claim) = find_claim(listener) else {
            return false;
        };
        let holder = Holder::from_listener(listener);
        if let Some(recorded) = self.recorded.get(&claim) {
            return recorded.contains(&holder);
        }

        let has_rival = permitted
            .iter()
            .any(|rival| find_claim(rival).as_ref() == Some(&claim));
        if has_rival || !is_reported_as_accepted(context, listener) {
            return false;
        }
        if serves_certificate(context, listener, permitted) {
            return true;
        }

        for scope in self.route_scopes.get(&claim).into_iter().flatten() {
            let fits_protocol = (scope.kind == ResourceKind::TlsRoute) == holder.is_passthrough;
            if fits_protocol && has_route_for(context, scope, listener) {
                return true;
            }
        }
        false
    }
}

/// Returns `None` if the listener has no claim to its hostname.
fn find_claim(listener: &Listener) -> Option<Claim> {
    Some((listener.node_listener?, listener.spec.hostname.clone()))
}

/// True if the status of the listener's Gateway reports the listener as accepted.
fn is_reported_as_accepted(context: &mut Context<'_>, listener: &Listener) -> bool {
    let body = context.get(&listener.gateway).map(|object| &object.body);
    let Some(Body::Gateway(gateway)) = body else {
        return false;
    };
    gateway.accepted_listeners.contains(&listener.spec.name)
}

/// True if a Secret of the listener is served for its hostname, and no `permitted` listener can be
/// the cause. A Secret of another namespace does not count, because any Gateway can name it.
fn serves_certificate(context: &Context<'_>, listener: &Listener, permitted: &[&Listener]) -> bool {
    let hostname = &listener.spec.hostname;
    for secret in named_secrets(listener) {
        let is_shared = permitted.iter().any(|other| {
            HostPattern::new(&other.spec.hostname).contains(hostname)
                && named_secrets(other).contains(&secret)
        });
        if secret.namespace == listener.gateway.namespace
            && !is_shared
            && certificate::is_served(context, &secret, hostname)
        {
            return true;
        }
    }
    false
}

/// Returns the Secrets that an HTTPS listener names. Other listeners have none.
fn named_secrets(listener: &Listener) -> Vec<ObjectKey> {
    if listener.spec.protocol != "HTTPS" {
        return Vec::new();
    }
    let references = listener.spec.tls.certificate_refs.iter();
    references
        .map(|reference| reference.key(ResourceKind::Secret, &listener.gateway))
        .collect()
}

/// True if a route of this kind and namespace names the listener in its `parentRefs`. Any such
/// route counts, so that a route can be renamed.
fn has_route_for(context: &mut Context<'_>, scope: &ObjectKey, listener: &Listener) -> bool {
    for (route, object) in context.list(scope.kind, &scope.namespace) {
        let Body::Route(spec) = &object.body else {
            continue;
        };
        for parent in &spec.parent_refs {
            if parent.is_to(GATEWAY_GROUP, "Gateway")
                && parent.key(ResourceKind::Gateway, route) == listener.gateway
                && parent.selects_listener(&listener.spec.name, listener.spec.port)
            {
                return true;
            }
        }
    }
    false
}
