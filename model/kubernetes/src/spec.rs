//! The fields of Kubernetes objects that the translation reads. Each field may be missing.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::key::{ObjectKey, ResourceKind};

/// A reference to a parent, backend, certificate or policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    /// The API group. Its default depends on the field that has the reference.
    pub group: Option<String>,
    /// The kind. Its default also depends on the field.
    pub kind: Option<String>,
    /// By default, the namespace of the object that has the reference.
    pub namespace: Option<String>,
    /// The name of the object.
    pub name: String,
    /// The name of a listener, or of a Service's port.
    pub(crate) section_name: Option<String>,
    /// The port of a listener or Service.
    pub port: Option<u16>,
}

impl Reference {
    /// True if the reference has this group and kind, which are the defaults of its field.
    pub(crate) fn is_to(&self, group: &str, kind: &str) -> bool {
        self.group.as_deref().unwrap_or(group) == group
            && self.kind.as_deref().unwrap_or(kind) == kind
    }

    /// Returns the key of the object to which `from` refers.
    pub(crate) fn key(&self, kind: ResourceKind, from: &ObjectKey) -> ObjectKey {
        ObjectKey::from_parts(
            kind,
            self.namespace.as_ref().unwrap_or(&from.namespace),
            &self.name,
        )
    }

    /// True if this entry of `parentRefs` selects a listener of its Gateway.
    pub fn selects_listener(&self, name: &str, port: u16) -> bool {
        self.section_name.as_deref().unwrap_or(name) == name && self.port.unwrap_or(port) == port
    }
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClassSpec {
    pub(crate) controller_name: String,
    pub(crate) parameters_ref: Value,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct GatewaySpec {
    pub(crate) gateway_class_name: String,
    pub(crate) listeners: Vec<ListenerSpec>,
    pub(crate) addresses: Vec<Value>,
    pub(crate) infrastructure: Value,
    pub(crate) tls: Value,
    pub(crate) allowed_listeners: Value,
    /// The key of an annotation in the metadata that asks for an internal load balancer.
    #[serde(skip)]
    pub(crate) internal_annotation: Option<String>,
    /// The names of the listeners that the status reports as accepted. A tenant may forge them.
    #[serde(skip)]
    pub(crate) accepted_listeners: BTreeSet<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ListenerSpec {
    pub(crate) name: String,
    /// Empty for all hosts.
    pub(crate) hostname: String,
    pub(crate) port: u16,
    pub(crate) protocol: String,
    pub(crate) tls: ListenerTls,
    pub(crate) allowed_routes: AllowedRoutes,
}

impl ListenerSpec {
    /// True if both listeners ask for the same hostname, port and protocol.
    pub(crate) fn has_same_claim(&self, other: &Self) -> bool {
        self.hostname == other.hostname
            && self.port == other.port
            && self.protocol == other.protocol
    }
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ListenerTls {
    pub(crate) mode: Option<String>,
    pub(crate) certificate_refs: Vec<Reference>,
    pub(crate) frontend_validation: Value,
    pub(crate) options: Value,
}

/// The field `allowedRoutes` of a listener.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct AllowedRoutes {
    pub(crate) namespaces: AllowedNamespaces,
    pub(crate) kinds: Vec<Reference>,
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct AllowedNamespaces {
    pub(crate) from: Option<String>,
    pub(crate) selector: Option<Selector>,
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Selector {
    pub(crate) match_labels: BTreeMap<String, String>,
    pub(crate) match_expressions: Vec<LabelCondition>,
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct LabelCondition {
    pub(crate) key: String,
    pub(crate) operator: String,
    pub(crate) values: Vec<String>,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RouteSpec {
    pub(crate) parent_refs: Vec<Reference>,
    pub(crate) hostnames: Vec<String>,
    /// Each rule is parsed alone, so that an unreadable rule does not affect the others.
    pub(crate) rules: Option<Vec<Value>>,
}

/// The `spec` of a ReferenceGrant.
#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct GrantSpec {
    pub(crate) from: Vec<Reference>,
    pub(crate) to: Vec<Reference>,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TlsPolicySpec {
    pub(crate) target_refs: Vec<Reference>,
    pub(crate) validation: TlsValidation,
    pub(crate) options: Value,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TlsValidation {
    pub(crate) hostname: String,
    pub(crate) ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub(crate) well_known_ca_certificates: String,
    pub(crate) subject_alt_names: Vec<Value>,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceSpec {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) ports: Vec<ServicePort>,
    /// The addresses of the load balancer, from the status.
    #[serde(skip)]
    pub(crate) addresses: Vec<String>,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServicePort {
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) protocol: Option<String>,
    pub(crate) app_protocol: String,
}

/// True for a map that is not empty.
pub(crate) fn has_entries(map: &Value) -> bool {
    map.as_object().is_some_and(|entries| !entries.is_empty())
}
