//! Translates the GatewayClasses and Gateways of the controller.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Range,
};

use serde_json::{Value, json};

use crate::{
    certificate,
    context::{Checked, Context},
    key::{ObjectKey, ResourceKind},
    listener::Listener,
    objects::{Body, Object, Version},
    ownership,
    spec::{GatewaySpec, has_entries},
    status::{ConditionError, Status, condition},
};

/// The namespace with which a list has the objects of all namespaces.
const ALL_NAMESPACES: &str = "";
/// The maximum number of addresses in the status of a Gateway.
const ADDRESSES_MAX: usize = 16;
const UNSUPPORTED_ADDRESS: &str = "UnsupportedAddress";
/// The features whose conformance tests apply, in the order that the status requires.
///
/// Redirects with the statuses 303, 307 and 308 work. They are not listed, because their
/// conformance tests redirect to the same URL, which Phalanx refuses.
const FEATURES: [&str; 26] = [
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayHTTPListenerIsolation",
    "HTTPRoute",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TLSRoute",
];

/// All Gateways of the controller.
#[derive(Default)]
pub(crate) struct Gateways {
    /// The status of each GatewayClass that names the controller.
    pub(crate) classes: Vec<(ObjectKey, Status)>,
    pub(crate) by_key: BTreeMap<ObjectKey, Gateway>,
    /// The listeners of all Gateways, beginning with the oldest Gateway's.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) certificates: Vec<Checked>,
    /// The addresses at which clients reach the nodes. All Gateways share them.
    addresses: Vec<String>,
}

/// A Gateway whose class names the controller.
#[derive(PartialEq, Eq)]
pub(crate) struct Gateway {
    version: Version,
    /// Why the whole Gateway is not accepted.
    refusal: Option<ConditionError>,
    /// Lists ignored fields that are not relevant to security. Empty if there are none.
    warning: String,
    /// Indexes into [`Gateways::listeners`].
    pub(crate) listeners: Range<usize>,
}

impl Gateways {
    /// Translates the classes that name the controller, their Gateways, and their certificates.
    /// `previous` has the listeners of the last translation.
    pub(crate) fn translate(context: &mut Context<'_>, previous: &[Listener]) -> Self {
        let mut gateways = Self {
            addresses: addresses(context),
            ..Self::default()
        };

        // Has an entry for each class of this controller, which is `None` if the class is accepted.
        let mut class_errors = BTreeMap::new();
        for (key, object) in context.list(ResourceKind::GatewayClass, ALL_NAMESPACES) {
            let Body::Class(spec) = &object.body else {
                continue;
            };
            if spec.controller_name == context.settings.controller {
                let error = parameters_error(&spec.parameters_ref);
                let status = class_status(&object.version, error.as_ref());
                gateways.classes.push((key.clone(), status));
                class_errors.insert(&key.name, error);
            }
        }

        for (key, object) in context.list(ResourceKind::Gateway, ALL_NAMESPACES) {
            let Body::Gateway(spec) = &object.body else {
                continue;
            };
            let Some(class_error) = class_errors.get(&spec.gateway_class_name) else {
                continue;
            };

            let refusal = class_error
                .clone()
                .or_else(|| gateways.find_refusal(object, spec));
            let start = gateways.listeners.len();
            for listener_spec in &spec.listeners {
                let mut listener = Listener::new(key, spec, listener_spec, context.settings.ports);
                if let Some(error) = &refusal {
                    listener.node_listener = None;
                    listener.refusal = Some(ConditionError::new("Invalid", &error.message));
                }
                gateways.listeners.push(listener);
            }

            let gateway = Gateway {
                version: object.version.clone(),
                refusal,
                warning: ignored_fields(spec),
                listeners: start..gateways.listeners.len(),
            };
            gateways.by_key.insert(key.clone(), gateway);
        }

        ownership::refuse_foreign_listeners(context, &mut gateways.listeners, previous);
        gateways.settle_conflicts();
        gateways.certificates = certificate::translate(context, &mut gateways.listeners);
        gateways
    }

    /// Returns why a whole Gateway can't be accepted, or `None` if it can.
    fn find_refusal(&self, object: &Object, spec: &GatewaySpec) -> Option<ConditionError> {
        if let Some(error) = &object.error {
            return Some(ConditionError::new("Invalid", error));
        }

        // A Gateway that asks for a private address must not be served at a public one.
        let unavailable = spec
            .addresses
            .iter()
            .filter_map(|address| address["value"].as_str())
            .find(|requested| !self.addresses.iter().any(|address| address == requested));
        if let Some(address) = unavailable {
            let message = format!(
                "all Gateways share the addresses of the nodes, and {address} is not among them"
            );
            return Some(ConditionError::new(UNSUPPORTED_ADDRESS, message));
        }

        // Such annotations and labels select an internal load balancer, or restrict its clients.
        let field = if has_entries(&spec.infrastructure["annotations"]) {
            Some("infrastructure.annotations")
        } else if has_entries(&spec.infrastructure["labels"]) {
            Some("infrastructure.labels")
        } else {
            spec.internal_annotation.as_deref()
        };
        if let Some(field) = field {
            let message = format!(
                "{field} can't be applied, because all Gateways share one load balancer: remove \
                 it. For an internal load balancer, install a second Helm release with its own \
                 gatewayApi.className and gatewayApi.controller"
            );
            return Some(ConditionError::new("Invalid", message));
        }

        parameters_error(&spec.infrastructure["parametersRef"])
    }

    /// True if a Gateway is refused because the nodes lack its address.
    pub(crate) fn lacks_address(&self) -> bool {
        self.by_key
            .values()
            .filter_map(|gateway| gateway.refusal.as_ref())
            .any(|refusal| refusal.reason == UNSUPPORTED_ADDRESS)
    }

    /// Refuses listeners that repeat the port and hostname of an earlier, and thus older, listener.
    fn settle_conflicts(&mut self) {
        let mut owners: HashMap<_, ObjectKey> = HashMap::new();
        for listener in &mut self.listeners {
            let Some(served_by) = listener.node_listener else {
                continue;
            };
            let claim = (served_by, listener.spec.hostname.clone());
            if let Some(owner) = owners.get(&claim) {
                let message = format!("{owner} already has a listener with this port and hostname");
                listener.node_listener = None;
                listener.refusal = Some(ConditionError::new("HostnameConflict", message));
            } else {
                owners.insert(claim, listener.gateway.clone());
            }
        }
    }

    /// Returns the status of a Gateway. `attached` has the number of routes of each listener.
    pub(crate) fn status(&self, gateway: &Gateway, attached: &[usize]) -> Status {
        let listeners = &self.listeners[gateway.listeners.clone()];
        let outages: Vec<String> = listeners
            .iter()
            .filter_map(Listener::outage)
            .map(|error| error.message)
            .collect();
        let message = outages.join("; ");
        let accepted = match &gateway.refusal {
            None if !outages.is_empty() => {
                let is_accepted = listeners.iter().any(|listener| listener.refusal.is_none());
                ConditionError::new("ListenersNotValid", &message)
                    .condition("Accepted", is_accepted)
            }
            // Not a failure: `ConditionError` only carries the reason and the warning here.
            None => ConditionError::new("Accepted", &gateway.warning).condition("Accepted", true),
            refusal => condition("Accepted", refusal.as_ref()),
        };
        // The Gateway counts as programmed while any listener serves routes.
        let outage =
            (outages.len() == listeners.len()).then(|| ConditionError::new("Invalid", message));

        let addresses = self.addresses.iter().take(ADDRESSES_MAX).map(|address| {
            let kind = if address.parse::<IpAddr>().is_ok() {
                "IPAddress"
            } else {
                "Hostname"
            };
            json!({"type": kind, "value": address})
        });
        let listener_statuses: Value = gateway
            .listeners
            .clone()
            .map(|index| self.listeners[index].status(attached[index]))
            .collect();
        let conditions = [accepted, condition("Programmed", outage.as_ref())];
        let status = json!({
            "addresses": Value::from_iter(addresses),
            "conditions": conditions,
            "listeners": listener_statuses,
        });
        Status::new(&gateway.version, status)
    }
}

fn class_status(version: &Version, error: Option<&ConditionError>) -> Status {
    let features = FEATURES.map(|name| json!({"name": name}));
    let status = json!({
        "conditions": [condition("Accepted", error)],
        "supportedFeatures": features,
    });
    Status::new(version, status)
}

/// Returns the warning about the fields of a Gateway that the controller ignores.
fn ignored_fields(spec: &GatewaySpec) -> String {
    let mut warnings = Vec::new();
    if has_entries(&spec.tls["backend"]) {
        warnings.push("tls.backend is not supported, so backends get no client certificate");
    }
    let allowed_from = spec.allowed_listeners["namespaces"]["from"].as_str();
    if allowed_from.is_some_and(|from| from != "None") {
        warnings.push("allowedListeners is not supported, so no ListenerSet is served");
    }
    warnings.join("; ")
}

/// Returns an error if `parametersRef` is set.
fn parameters_error(reference: &Value) -> Option<ConditionError> {
    if reference.is_null() {
        return None;
    }
    Some(ConditionError::new(
        "InvalidParameters",
        "parametersRef is not supported: remove it",
    ))
}

/// Returns the addresses at which clients reach the nodes: the addresses of the configured
/// Service's load balancer, or else the configured addresses.
fn addresses(context: &mut Context<'_>) -> Vec<String> {
    let settings = context.settings;
    if let Some(service) = &settings.service
        && let Some((namespace, name)) = service.split_once('/')
    {
        let key = ObjectKey::from_parts(ResourceKind::Service, namespace, name);
        if let Some(object) = context.get(&key)
            && let Body::Service(service) = &object.body
        {
            return service.addresses.clone();
        }
    }
    settings.addresses.clone()
}
