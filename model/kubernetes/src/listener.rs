//! A listener of a Gateway: its validation, the routes that it allows, and its status.

use model::{registry::GatewayPorts, route::Listener as NodeListener};
use serde_json::{Value, json};

use crate::{
    context::Context,
    hostname,
    key::{GATEWAY_GROUP, ObjectKey, ResourceKind},
    objects::Body,
    spec::{GatewaySpec, ListenerSpec, Reference, has_entries},
    status::{ConditionError, condition},
};

/// A listener of a Gateway. It opens no port: its requests arrive at a [`NodeListener`], which all
/// Gateways share.
#[derive(PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) gateway: ObjectKey,
    pub(crate) spec: ListenerSpec,
    /// The kinds of routes that may attach.
    kinds: Vec<ResourceKind>,
    /// The listener of the nodes that receives this listener's requests. `None` if this listener
    /// has no claim to its hostname, for example after a conflict.
    pub(crate) node_listener: Option<NodeListener>,
    /// Why the listener is not accepted.
    pub(crate) refusal: Option<ConditionError>,
    /// The message of the condition `Accepted` if there is no refusal. Usually empty.
    pub(crate) warning: String,
    /// Set if `allowedRoutes` names a kind that the listener does not support.
    pub(crate) kinds_error: Option<ConditionError>,
    /// Why one of the listener's certificates can't be used.
    pub(crate) certificate_error: Option<ConditionError>,
    /// True if at least one of the listener's certificates can be used.
    pub(crate) has_certificate: bool,
}

impl Listener {
    /// Validates a listener alone. It owns its hostname unless a later step refuses it.
    pub(crate) fn new(
        key: &ObjectKey,
        gateway: &GatewaySpec,
        spec: &ListenerSpec,
        ports: GatewayPorts,
    ) -> Self {
        let supported = supported_kinds(spec);
        let requested = &spec.allowed_routes.kinds;
        let kinds = supported
            .iter()
            .copied()
            .filter(|kind| spec.allowed_routes.admits_kind(kind.kind()));
        let served_by = node_listener(spec, ports);

        Self {
            gateway: key.clone(),
            spec: spec.clone(),
            kinds: kinds.collect(),
            node_listener: served_by.as_ref().ok().copied(),
            refusal: served_by.err().or_else(|| unsupported_tls(gateway, spec)),
            warning: String::new(),
            kinds_error: find_unsupported_kind(requested, supported),
            certificate_error: None,
            has_certificate: false,
        }
    }

    /// Returns why the listener serves no routes, or `None` if it serves them.
    pub(crate) fn outage(&self) -> Option<ConditionError> {
        let error = match &self.refusal {
            Some(refusal) => refusal,
            None if self.has_certificate => return None,
            None => self.certificate_error.as_ref()?,
        };
        Some(ConditionError::new(
            "Invalid",
            format!("listener {}: {}", self.spec.name, error.message),
        ))
    }

    /// True if `allowedRoutes` admits the kind and the namespace of a route.
    pub(crate) fn allows(&self, context: &mut Context<'_>, route: &ObjectKey) -> bool {
        if !self.kinds.contains(&route.kind) {
            return false;
        }

        let allowed = &self.spec.allowed_routes;
        let mut labels = None;
        if allowed.needs_labels() {
            let key = ObjectKey::from_parts(ResourceKind::Namespace, "", &route.namespace);
            if let Some(Body::Labels(found)) = context.get(&key).map(|object| &object.body) {
                labels = Some(found);
            }
        }
        allowed.admits_namespace(&self.gateway.namespace, &route.namespace, labels)
    }

    /// Returns the listener's entry in the status of its Gateway.
    pub(crate) fn status(&self, attached_routes: usize) -> Value {
        let accepted = match &self.refusal {
            Some(refusal) => refusal.condition("Accepted", false),
            None => ConditionError::new("Accepted", &self.warning).condition("Accepted", true),
        };
        // Unlike the other conditions, `Conflicted` is true for a failure.
        let conflicted = match &self.refusal {
            Some(error) if error.reason == "HostnameConflict" => {
                error.condition("Conflicted", true)
            }
            _ => ConditionError::new("NoConflicts", "").condition("Conflicted", false),
        };
        let unresolved = self
            .certificate_error
            .as_ref()
            .or(self.kinds_error.as_ref());
        let conditions = [
            accepted,
            condition("ResolvedRefs", unresolved),
            conflicted,
            condition("Programmed", self.outage().as_ref()),
        ];

        let kinds: Value = self
            .kinds
            .iter()
            .map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.kind()}))
            .collect();
        json!({
            "name": self.spec.name,
            "supportedKinds": kinds,
            "attachedRoutes": attached_routes,
            "conditions": conditions,
        })
    }
}

/// Returns the kinds of routes that the protocol of a listener can serve.
fn supported_kinds(spec: &ListenerSpec) -> &'static [ResourceKind] {
    match spec.protocol.as_str() {
        "HTTP" | "HTTPS" => &[ResourceKind::HttpRoute, ResourceKind::GrpcRoute],
        "TLS" if is_passthrough(spec) => &[ResourceKind::TlsRoute],
        _ => &[],
    }
}

/// True if an entry of `allowedRoutes.kinds` names this kind.
fn names_kind(entry: &Reference, kind: ResourceKind) -> bool {
    entry.is_to(GATEWAY_GROUP, kind.kind())
}

/// Returns an error for the first requested kind that is not supported.
fn find_unsupported_kind(
    requested: &[Reference],
    supported: &[ResourceKind],
) -> Option<ConditionError> {
    let entry = requested
        .iter()
        .find(|entry| !supported.iter().any(|kind| names_kind(entry, *kind)))?;
    let kind = entry.kind.as_deref().unwrap_or_default();
    let message = format!("the kind {kind} is not supported on this listener");
    Some(ConditionError::new("InvalidRouteKinds", message))
}

/// Returns an error if a listener requests TLS restrictions that the nodes would not enforce.
fn unsupported_tls(gateway: &GatewaySpec, spec: &ListenerSpec) -> Option<ConditionError> {
    let validates_clients =
        !gateway.tls["frontend"].is_null() || !spec.tls.frontend_validation.is_null();
    let message = if spec.protocol == "HTTPS" && validates_clients {
        // Serving without the requested validation would let all clients in.
        "the validation of client certificates is not supported"
    } else if has_entries(&spec.tls.options) {
        // Options can restrict the versions and ciphers of TLS.
        "tls.options is not supported: remove it"
    } else {
        return None;
    };
    Some(ConditionError::new("UnsupportedValue", message))
}

fn is_passthrough(spec: &ListenerSpec) -> bool {
    spec.tls.mode.as_deref() == Some("Passthrough")
}

/// Returns the listener of the nodes at which the requests of a Gateway's listener arrive.
fn node_listener(spec: &ListenerSpec, ports: GatewayPorts) -> Result<NodeListener, ConditionError> {
    let protocol = spec.protocol.as_str();
    let (listener, port) = match protocol {
        "HTTP" => (NodeListener::Proxy, ports.proxy),
        "HTTPS" if !is_passthrough(spec) => (NodeListener::ProxyTls, ports.proxy_tls),
        "TLS" if is_passthrough(spec) => (NodeListener::ProxyTls, ports.proxy_tls),
        "HTTPS" | "TLS" => {
            return Err(ConditionError::new(
                "UnsupportedValue",
                "tls.mode must be Terminate for HTTPS, and Passthrough for TLS",
            ));
        }
        _ => {
            let message =
                format!("the protocol {protocol} is not supported: use HTTP, HTTPS or TLS");
            return Err(ConditionError::new("UnsupportedProtocol", message));
        }
    };

    if spec.port != port {
        let message = format!(
            "the port for {protocol} must be {port}, as in gateway_api.ports of the registry"
        );
        return Err(ConditionError::new("PortUnavailable", message));
    }
    if !spec.hostname.is_empty() && !hostname::is_valid(&spec.hostname) {
        return Err(ConditionError::new(
            "UnsupportedValue",
            format!("{:?} is not a DNS name or a wildcard", spec.hostname),
        ));
    }
    Ok(listener)
}
