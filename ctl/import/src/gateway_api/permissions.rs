//! Applies `allowedRoutes` and ReferenceGrants, with the rules of the crate `kubernetes`.
//!
//! Manifests often leave the namespace to `kubectl`. An object without one passes all checks of its
//! namespace.
//!
//! The import leaves out a route that no listener admits, and closes a route whose Namespace or
//! `ReferenceGrant` is missing.

use kubernetes::{AllowedRoutes, GrantSpec, Reference};
use serde_json::{Value, from_value, json};

use super::{
    fields::{to_json, to_labels},
    name, namespace, spec_list,
};
use crate::node::Node;

/// Returns why a listener does not admit a route, or `None` if it may. `parent` is the entry of
/// `parentRefs` that selects the listener. See also [`missing_namespace`].
pub(super) fn listener_refusal(
    objects: &[(&str, &Node)],
    route: &Node,
    parent: &Node,
    listener: &Node,
) -> Option<String> {
    let Some(allowed) = allowed_routes(listener) else {
        return Some("has unreadable `allowedRoutes`. Correct them".to_owned());
    };
    let kind = route.text("kind").unwrap_or_default();
    if !allowed.admits_kind(kind) {
        return Some(format!(
            "admits no {kind}. Add the kind to its `allowedRoutes.kinds`"
        ));
    }

    let route_namespace = namespace(route)?;
    let gateway_namespace = parent.text("namespace").unwrap_or(route_namespace);
    let labels = find_namespace(objects, route_namespace).map(|object| {
        object
            .at(&["metadata", "labels"])
            .map(to_labels)
            .unwrap_or_default()
    });
    let is_undecided = allowed.needs_labels() && labels.is_none();
    if is_undecided || allowed.admits_namespace(gateway_namespace, route_namespace, labels.as_ref())
    {
        return None;
    }
    Some(format!(
        "admits no routes from the namespace `{route_namespace}`. Allow the namespace in its \
         `allowedRoutes.namespaces`"
    ))
}

/// Returns the reason for closing a route if the listener selects namespaces by labels that the
/// file lacks. The cluster may serve such a route, so it must keep its requests from other routes.
pub(super) fn missing_namespace(
    objects: &[(&str, &Node)],
    route: &Node,
    listener: &Node,
) -> Option<String> {
    let route_namespace = namespace(route)?;
    let needs_labels = allowed_routes(listener)?.needs_labels();
    (needs_labels && find_namespace(objects, route_namespace).is_none()).then(|| {
        format!(
            "`allowedRoutes` of the listener selects namespaces by their labels. Add the \
             Namespace `{route_namespace}` to the file"
        )
    })
}

/// Returns what to add if a reference in the object `from` leaves its namespace without a
/// ReferenceGrant. `default_kind` is the kind of a reference that names none.
pub(super) fn missing_grant(
    objects: &[(&str, &Node)],
    from: &Node,
    to: &Reference,
    default_kind: &str,
) -> Option<String> {
    let from_namespace = namespace(from)?;
    let to_namespace = to.namespace.as_deref()?;
    if from_namespace == to_namespace {
        return None;
    }

    let from_kind = from.text("kind").unwrap_or_default();
    let to_group = to.group.as_deref().unwrap_or_default();
    let to_kind = to.kind.as_deref().unwrap_or(default_kind);
    let is_granted = objects
        .iter()
        .filter(|(kind, _)| *kind == "ReferenceGrant")
        .filter(|(_, grant)| namespace(grant).is_none_or(|actual| actual == to_namespace))
        .filter_map(|(_, grant)| read_grant(grant))
        .any(|grant| {
            grant.allows_from(from_kind, from_namespace)
                && grant.allows_to(to_group, to_kind, &to.name)
        });
    (!is_granted).then(|| {
        format!(
            "the {to_kind} `{}` is in another namespace. Add a ReferenceGrant in `{to_namespace}` \
             to the file, from the kind {from_kind} in `{from_namespace}` to this {to_kind}",
            to.name
        )
    })
}

/// Like [`missing_grant`], for an entry of `certificateRefs`.
pub(super) fn missing_certificate_grant(
    objects: &[(&str, &Node)],
    gateway: &Node,
    secret: &Node,
) -> Option<String> {
    let reference: Reference = from_value(to_json("certificateRefs", secret)).ok()?;
    missing_grant(objects, gateway, &reference, "Secret")
}

/// Returns the `allowedRoutes` of a listener or their default, or `None` if they are unreadable.
fn allowed_routes(listener: &Node) -> Option<AllowedRoutes> {
    match listener.get("allowedRoutes") {
        Some(allowed) => from_value(to_json("allowedRoutes", allowed)).ok(),
        None => Some(AllowedRoutes::default()),
    }
}

fn read_grant(grant: &Node) -> Option<GrantSpec> {
    let entries = |key: &str| -> Value {
        spec_list(grant, key)
            .iter()
            .map(|entry| to_json(key, entry))
            .collect()
    };
    from_value(json!({"from": entries("from"), "to": entries("to")})).ok()
}

fn find_namespace<'n>(objects: &[(&str, &'n Node)], wanted: &str) -> Option<&'n Node> {
    objects
        .iter()
        .find(|(kind, object)| *kind == "Namespace" && name(object) == wanted)
        .map(|&(_, object)| object)
}
