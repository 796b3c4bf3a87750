//! A *gap* is a collection that can't be listed, so its objects may be missing or outdated. The
//! served config stands in for them: a gap neither removes a backend nor adds one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{Config, Kind, Name, controller::KubernetesOrigin, route::Listener};
use serde_json::Value;

use crate::{
    context::{Checked, Generated},
    key::{ObjectKey, ResourceKind},
    status::ConditionError,
};

/// The collections that can't be listed, and the generated objects that are served.
#[derive(Default)]
pub struct Gaps {
    scopes: Vec<(ResourceKind, Option<String>)>,
    pub(crate) served: Config,
    /// The served routes, upstreams and policies of each route of Kubernetes.
    by_source: BTreeMap<ObjectKey, BTreeSet<(Kind, Name)>>,
    /// The hostnames of the HTTPS listeners that serve routes.
    pub(crate) https_listeners: BTreeSet<String>,
}

impl Gaps {
    /// Creates the gaps of a registry. A scope is a kind, in one namespace or in all.
    pub fn new(
        scopes: &[(ResourceKind, Option<String>)],
        registry: &Name,
        served: &Config,
    ) -> Self {
        let mut gaps = Self {
            scopes: scopes.to_vec(),
            served: served.clone(),
            ..Self::default()
        };
        if scopes.is_empty() {
            return gaps;
        }

        let mut add = |origin: &KubernetesOrigin, kind: Kind, name: &Name| {
            if name.controller() == Some(registry.as_str()) {
                gaps.add_served(origin, kind, name);
            }
        };
        for (name, entry) in &served.routes {
            if let Some(origin) = entry.spec.kubernetes.as_deref() {
                add(origin, Kind::Route, name);
                for upstream in entry.spec.all_upstreams() {
                    add(origin, Kind::Upstream, upstream);
                }
                for policy in &entry.spec.policies {
                    add(origin, Kind::Policy, policy);
                }
            }
        }
        for (name, entry) in &served.tcp_routes {
            if let Some(origin) = entry.spec.kubernetes.as_deref() {
                add(origin, Kind::TcpRoute, name);
                for (upstream, _) in entry.spec.weighted_upstreams() {
                    add(origin, Kind::Upstream, upstream);
                }
            }
        }
        gaps
    }

    fn add_served(&mut self, origin: &KubernetesOrigin, kind: Kind, name: &Name) {
        if let Some(source) = ObjectKey::from_origin(origin) {
            self.by_source
                .entry(source)
                .or_default()
                .insert((kind, name.clone()));
        }
        for entry in &origin.listeners {
            if kind == Kind::Route && entry.attached && entry.listener == Listener::ProxyTls {
                self.https_listeners
                    .insert(entry.hostname.clone().unwrap_or_default());
            }
        }
    }

    /// True if an object, or a part of a list, is in a gap.
    pub(crate) fn hides(&self, key: &ObjectKey) -> bool {
        let has_namespace = |name: &String| key.namespace.is_empty() || *name == key.namespace;
        self.scopes.iter().any(|(kind, namespace)| {
            *kind == key.kind && namespace.as_ref().is_none_or(has_namespace)
        })
    }

    /// Returns the served document of an upstream, if this route already uses it.
    pub(crate) fn served_upstream(
        &self,
        route: &ObjectKey,
        name: &Name,
    ) -> Result<Value, ConditionError> {
        let message = "the controller can't list the objects for a new backend: see gwctl doctor";
        self.by_source
            .get(route)
            .filter(|objects| objects.contains(&(Kind::Upstream, name.clone())))
            .and_then(|_| self.served.get(Kind::Upstream, name))
            .and_then(|stored| serde_json::from_slice(&stored.doc).ok())
            .ok_or_else(|| ConditionError::new("Pending", message))
    }

    /// Returns the served objects of the routes that are in a gap.
    pub(crate) fn hidden_routes(&self) -> Vec<Checked> {
        let mut kept = Vec::new();
        for (source, objects) in &self.by_source {
            if self.hides(source) {
                kept.extend(
                    objects
                        .iter()
                        .filter_map(|(kind, name)| self.keep(*kind, name, source)),
                );
            }
        }
        kept
    }

    /// Returns the served certificates of a registry.
    pub(crate) fn served_certificates(&self, registry: &Name) -> Vec<Checked> {
        // The config does not record the Secret of a certificate.
        let source = ObjectKey::from_parts(ResourceKind::Secret, "", "");
        self.served
            .certificates
            .keys()
            .filter(|name| name.controller() == Some(registry.as_str()))
            .filter_map(|name| self.keep(Kind::Certificate, name, &source))
            .collect()
    }

    fn keep(&self, kind: Kind, name: &Name, source: &ObjectKey) -> Option<Checked> {
        let generated = Generated {
            doc: self.served.get(kind, name)?.doc,
            source: Arc::new(source.clone()),
        };
        Some(((kind, name.clone()), generated))
    }
}
