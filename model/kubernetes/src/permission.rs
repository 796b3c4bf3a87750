//! The permissions that cross namespaces: `allowedRoutes` of a listener, and ReferenceGrants.

use std::collections::BTreeMap;

use crate::{
    key::GATEWAY_GROUP,
    spec::{AllowedRoutes, GrantSpec, Reference, Selector},
};

/// The label that Kubernetes gives to each namespace.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

impl AllowedRoutes {
    /// True if `kinds` admits a kind of route, such as `HTTPRoute`. An empty list admits all.
    pub fn admits_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty()
            || self
                .kinds
                .iter()
                .any(|entry| entry.is_to(GATEWAY_GROUP, kind))
    }

    /// True if the labels of a route's Namespace object decide whether the route is admitted.
    pub fn needs_labels(&self) -> bool {
        let selector = match &self.namespaces.selector {
            Some(selector) if self.namespaces.from.as_deref() == Some("Selector") => selector,
            _ => return false,
        };
        let expression_keys = selector
            .match_expressions
            .iter()
            .map(|expression| &expression.key);
        selector
            .match_labels
            .keys()
            .chain(expression_keys)
            .any(|key| key != NAME_LABEL)
    }

    /// True if `namespaces` admits the routes of a namespace. `labels` are those of its Namespace
    /// object, or `None` if the object is missing.
    pub fn admits_namespace(
        &self,
        gateway_namespace: &str,
        route_namespace: &str,
        labels: Option<&BTreeMap<String, String>>,
    ) -> bool {
        let from = self.namespaces.from.as_deref().unwrap_or("Same");
        match (from, &self.namespaces.selector) {
            ("All", _) => true,
            ("Same", _) => route_namespace == gateway_namespace,
            ("Selector", Some(selector)) => selects(selector, route_namespace, labels),
            _ => false,
        }
    }
}

/// True if a label selector selects a namespace. If the Namespace object is missing, only its name
/// label is known, and every condition on another label fails, even a negative one.
fn selects(
    selector: &Selector,
    namespace: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    let label = |key: &str| match labels {
        _ if key == NAME_LABEL => Some(namespace),
        Some(labels) => labels.get(key).map(String::as_str),
        None => None,
    };

    let has_labels = selector
        .match_labels
        .iter()
        .all(|(key, value)| label(key) == Some(value.as_str()));
    if !has_labels {
        return false;
    }

    selector.match_expressions.iter().all(|expression| {
        let value = label(&expression.key);
        let is_known = labels.is_some() || value.is_some();
        let is_listed = expression
            .values
            .iter()
            .any(|listed| Some(listed.as_str()) == value);
        match expression.operator.as_str() {
            "In" => is_listed,
            "Exists" => value.is_some(),
            "NotIn" => is_known && !is_listed,
            "DoesNotExist" => is_known && value.is_none(),
            _ => false,
        }
    })
}

impl GrantSpec {
    /// True if `from` names this kind of the Gateway API in this namespace.
    pub fn allows_from(&self, kind: &str, namespace: &str) -> bool {
        self.from.iter().any(|entry| {
            has_kind(entry, GATEWAY_GROUP, kind) && entry.namespace.as_deref() == Some(namespace)
        })
    }

    /// True if `to` covers this object in the namespace of the grant.
    pub fn allows_to(&self, group: &str, kind: &str, name: &str) -> bool {
        self.to.iter().any(|entry| {
            has_kind(entry, group, kind) && (entry.name.is_empty() || entry.name == name)
        })
    }
}

fn has_kind(entry: &Reference, group: &str, kind: &str) -> bool {
    entry.group.as_deref().unwrap_or_default() == group && entry.kind.as_deref() == Some(kind)
}
