//! The API group, version and resource name of each kind, and the collections to watch.

use std::collections::BTreeSet;

use kubernetes::{GATEWAY_GROUP, ResourceKind};
use model::{Name, Registry};

use crate::api_server::Collection;

/// The API group of the built-in kinds has no name.
const CORE_GROUP: &str = "";

/// Returns the collection of a kind in one namespace, or in all namespaces.
pub(super) fn collection(kind: ResourceKind, namespace: Option<String>) -> Collection {
    let (group, version, plural) = match kind {
        ResourceKind::GatewayClass => (GATEWAY_GROUP, "v1", "gatewayclasses"),
        ResourceKind::Gateway => (GATEWAY_GROUP, "v1", "gateways"),
        ResourceKind::HttpRoute => (GATEWAY_GROUP, "v1", "httproutes"),
        ResourceKind::GrpcRoute => (GATEWAY_GROUP, "v1", "grpcroutes"),
        ResourceKind::TlsRoute => (GATEWAY_GROUP, "v1", "tlsroutes"),
        // Older CRDs have no `v1`, and newer ones serve both versions.
        ResourceKind::ReferenceGrant => (GATEWAY_GROUP, "v1beta1", "referencegrants"),
        ResourceKind::BackendTlsPolicy => (GATEWAY_GROUP, "v1", "backendtlspolicies"),
        ResourceKind::Service => (CORE_GROUP, "v1", "services"),
        ResourceKind::Secret => (CORE_GROUP, "v1", "secrets"),
        ResourceKind::ConfigMap => (CORE_GROUP, "v1", "configmaps"),
        ResourceKind::Namespace => (CORE_GROUP, "v1", "namespaces"),
    };
    let field_selector = (kind == ResourceKind::Secret).then_some("type=kubernetes.io/tls");
    let is_optional = group == GATEWAY_GROUP;

    // The CRDs before 1.4 have only this version. Without its policies, requests would lack TLS.
    let older_version = (kind == ResourceKind::BackendTlsPolicy).then_some("v1alpha3");
    Collection {
        group,
        version,
        older_version,
        kind: kind.kind(),
        plural,
        namespace,
        field_selector,
        is_optional,
    }
}

/// Returns the collections that the controller of a registry watches.
pub(super) fn collections(registry: &Registry) -> Vec<(ResourceKind, Collection)> {
    // The gateway's own Service, as `NAMESPACE/NAME`. It may be outside the listed namespaces.
    let load_balancer = registry
        .gateway_api
        .as_ref()
        .and_then(|api| api.service.as_ref()?.split_once('/'));
    let mut collections = Vec::new();
    for kind in ResourceKind::ALL {
        let is_cluster_scoped =
            matches!(kind, ResourceKind::GatewayClass | ResourceKind::Namespace);
        if registry.namespaces.is_empty() || is_cluster_scoped {
            collections.push((kind, collection(kind, None)));
            continue;
        }

        let mut namespaces: BTreeSet<&str> = registry.namespaces.iter().map(Name::as_str).collect();
        if kind == ResourceKind::Service
            && let Some((namespace, _)) = load_balancer
        {
            namespaces.insert(namespace);
        }
        for namespace in namespaces {
            collections.push((kind, collection(kind, Some(namespace.to_owned()))));
        }
    }
    collections
}

/// True if the controller writes the status of objects of this kind.
pub(super) fn has_status(kind: ResourceKind) -> bool {
    kind != ResourceKind::ReferenceGrant && collection(kind, None).group == GATEWAY_GROUP
}
