//! The kinds and names of Kubernetes objects.

use std::fmt;

use model::controller::KubernetesOrigin;
use serde_json::Value;

/// The API group of the Gateway API.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The API group of Services, Secrets and ConfigMaps.
pub(crate) const CORE_GROUP: &str = "";

/// The kinds of Kubernetes objects that the translation reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceKind {
    /// Names the controller of Gateways.
    GatewayClass,
    /// Listeners to which routes attach.
    Gateway,
    /// Rules for HTTP requests.
    HttpRoute,
    /// Rules for gRPC calls.
    GrpcRoute,
    /// Rules for TLS passthrough.
    TlsRoute,
    /// Allows references from other namespaces.
    ReferenceGrant,
    /// TLS settings for a Service.
    BackendTlsPolicy,
    /// A backend, or the load balancer of the nodes.
    Service,
    /// The certificate of a listener.
    Secret,
    /// The CAs of a BackendTLSPolicy.
    ConfigMap,
    /// Has the labels by which listeners allow routes.
    Namespace,
}

impl ResourceKind {
    /// All kinds.
    pub const ALL: [Self; 11] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
        Self::Service,
        Self::Secret,
        Self::ConfigMap,
        Self::Namespace,
    ];
    pub(crate) const ROUTES: [Self; 3] = [Self::HttpRoute, Self::GrpcRoute, Self::TlsRoute];

    /// Returns the `kind` of a manifest, such as `HTTPRoute`.
    pub fn kind(self) -> &'static str {
        match self {
            Self::GatewayClass => "GatewayClass",
            Self::Gateway => "Gateway",
            Self::HttpRoute => "HTTPRoute",
            Self::GrpcRoute => "GRPCRoute",
            Self::TlsRoute => "TLSRoute",
            Self::ReferenceGrant => "ReferenceGrant",
            Self::BackendTlsPolicy => "BackendTLSPolicy",
            Self::Service => "Service",
            Self::Secret => "Secret",
            Self::ConfigMap => "ConfigMap",
            Self::Namespace => "Namespace",
        }
    }
}

/// Identifies a Kubernetes object. It is written as `HTTPRoute shop/orders`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// The kind of the object.
    pub kind: ResourceKind,
    /// Empty for a GatewayClass or a Namespace.
    pub namespace: String,
    /// The name within the namespace.
    pub name: String,
}

impl ObjectKey {
    /// Returns the key of an object, or `None` if the object has no name.
    pub fn new(kind: ResourceKind, object: &Value) -> Option<Self> {
        let metadata = &object["metadata"];
        let namespace = match kind {
            ResourceKind::GatewayClass | ResourceKind::Namespace => "",
            _ => metadata["namespace"].as_str().unwrap_or("default"),
        };
        let name = metadata["name"].as_str().filter(|name| !name.is_empty())?;
        Some(Self::from_parts(kind, namespace, name))
    }

    /// Returns the key of the route from which a stored route was generated.
    pub(crate) fn from_origin(origin: &KubernetesOrigin) -> Option<Self> {
        let mut route_kinds = ResourceKind::ROUTES.into_iter();
        let kind = route_kinds.find(|kind| kind.kind() == origin.kind)?;
        let (namespace, name) = origin.name.split_once('/')?;
        Some(Self::from_parts(kind, namespace, name))
    }

    pub(crate) fn from_parts(kind: ResourceKind, namespace: &str, name: &str) -> Self {
        Self {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(
            f,
            "{} {}{slash}{}",
            self.kind.kind(),
            self.namespace,
            self.name
        )
    }
}
