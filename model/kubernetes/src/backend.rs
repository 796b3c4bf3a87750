//! Resolves the references of a route: Services, and upstreams and policies from gwctl.
//!
//! An object *from gwctl* is an object that an operator created in Phalanx itself. A [`Draft`] is
//! an object that the controller has generated, and not yet validated.

use std::collections::BTreeSet;

use model::{Kind, Name, document};
use serde_json::{Value, json};

use crate::{
    context::{Context, Draft},
    key::{CORE_GROUP, ObjectKey, ResourceKind},
    names,
    objects::Body,
    rule::References,
    spec::{Reference, ServicePort},
    status::ConditionError,
    tls_policy,
};

/// The API group of the objects from gwctl.
const PHALANX_GROUP: &str = "phalanx.internal";
/// The reason in a route's status if the target of a reference does not exist.
const NOT_FOUND: &str = "BackendNotFound";

/// Resolves the references of one route, rule by rule, and collects the objects that they need.
pub(crate) struct Resolver<'r, 'c> {
    pub(crate) context: &'r mut Context<'c>,
    pub(crate) route: &'r ObjectKey,
    /// The name of the route for the current rule.
    pub(crate) name: Name,
    /// The upstreams and policies that the current rule needs.
    pub(crate) drafts: Vec<Draft>,
    /// The first reference of any rule that could not be resolved.
    pub(crate) unresolved: Option<ConditionError>,
    /// The BackendTLSPolicies of the route's Services.
    pub(crate) tls_policies: BTreeSet<ObjectKey>,
}

impl References for Resolver<'_, '_> {
    fn upstream(&mut self, backend: &Reference, settings: &Value) -> Option<Name> {
        let result = if backend.is_to(CORE_GROUP, "Service") {
            self.add_service_upstream(backend, settings)
        } else {
            self.find_gwctl_object(backend, Kind::Upstream)
        };
        self.record_error(result)
    }

    fn policy(&mut self, reference: &Reference) -> Option<Name> {
        let result = self.find_gwctl_object(reference, Kind::Policy);
        self.record_error(result)
    }

    fn cors(&mut self, policy: Value) -> Name {
        self.add_draft(Kind::Policy, self.name.clone(), policy)
    }

    fn closed_upstream(&mut self) -> Option<Name> {
        // No host has this address (RFC 5737), so the upstream never gets a target.
        let upstream = json!({"targets": [{"registered": ["192.0.2.0/32"]}]});
        let name = self.context.name(&self.route.namespace, "unresolved");
        Some(self.add_draft(Kind::Upstream, name, upstream))
    }
}

impl Resolver<'_, '_> {
    /// Returns the name of a resolved reference. Remembers the first error for the status.
    fn record_error(&mut self, result: Result<Name, ConditionError>) -> Option<Name> {
        match result {
            Ok(name) => Some(name),
            Err(error) => {
                self.unresolved.get_or_insert(error);
                None
            }
        }
    }

    /// Adds a draft unless its name is taken, and returns the name.
    fn add_draft(&mut self, kind: Kind, name: Name, document: Value) -> Name {
        let exists = self
            .drafts
            .iter()
            .any(|draft| draft.kind == kind && draft.name == name);
        if !exists {
            self.drafts.push(Draft {
                kind,
                name: name.clone(),
                document,
            });
        }
        name
    }

    /// Returns the upstream or policy that a reference names, if `gateway_api.uses` of the registry
    /// allows it.
    fn find_gwctl_object(&self, reference: &Reference, kind: Kind) -> Result<Name, ConditionError> {
        let uses = &self.context.settings.uses;
        let name = &reference.name;
        let (expected_kind, allowed) = if kind == Kind::Policy {
            ("Policy", &uses.policies)
        } else {
            ("Upstream", &uses.upstreams)
        };
        if reference.group.as_deref() != Some(PHALANX_GROUP)
            || reference.kind.as_deref() != Some(expected_kind)
        {
            let message = format!(
                "{name} has an unsupported group or kind: use a Service, or {expected_kind} of \
                 {PHALANX_GROUP}"
            );
            return Err(ConditionError::new("InvalidKind", message));
        }

        let Some(name) = allowed
            .iter()
            .find(|allowed| allowed.as_str() == name && !allowed.belongs_to_controller())
        else {
            let message = format!("the {kind} {name} is not in gateway_api.uses of the registry");
            return Err(ConditionError::new("RefNotPermitted", message));
        };
        if !self.context.checker.exists(kind, name) {
            return Err(ConditionError::new(
                NOT_FOUND,
                format!("there is no {kind} {name}"),
            ));
        }
        Ok(name.clone())
    }

    /// Adds the upstream for a Service. All rules with the same `settings` share it.
    fn add_service_upstream(
        &mut self,
        backend: &Reference,
        settings: &Value,
    ) -> Result<Name, ConditionError> {
        let key = backend.key(ResourceKind::Service, self.route);
        let route = self.route;
        let name = self.upstream_name(&key, backend.port.unwrap_or_default(), settings);
        let gaps = self.context.gaps;
        match self
            .context
            .unless_gap(|context| context.check_grant(route, &key))
        {
            Some(granted) => granted?,
            // A route that already uses the upstream had a grant.
            None => {
                gaps.served_upstream(route, &name)?;
            }
        }

        let gaps_before = self.context.trace.gaps.len();
        let mut upstream = self.service_upstream(&key, backend.port, settings);
        if self.context.trace.gaps.len() > gaps_before {
            upstream = gaps.served_upstream(route, &name);
        }
        Ok(self.add_draft(Kind::Upstream, name, upstream?))
    }

    /// Returns the document of the upstream for a Service's port.
    fn service_upstream(
        &mut self,
        key: &ObjectKey,
        port: Option<u16>,
        settings: &Value,
    ) -> Result<Value, ConditionError> {
        let port = find_port(self.context, key, port)?;
        let mut target = json!({
            "registry": self.context.registry,
            "service": format!("{}/{}", key.namespace, key.name),
        });
        if !port.name.is_empty() {
            target["port"] = json!(port.name);
        }

        let mut upstream = settings.clone();
        upstream["targets"] = json!([target]);
        if self.route.kind != ResourceKind::TlsRoute {
            self.add_transport(&mut upstream, key, port)?;
        }
        Ok(upstream)
    }

    fn upstream_name(&self, key: &ObjectKey, port: u16, settings: &Value) -> Name {
        let mut local_name = format!("{}.{port}", key.name);
        if self.route.kind == ResourceKind::TlsRoute {
            // A TLSRoute passes its bytes through, so it can't share the upstream of HTTP routes.
            local_name += "-tls";
        }
        // Rules with different settings need different upstreams, so the name gets a short hash.
        if *settings != json!({}) {
            local_name = format!(
                "{local_name}-{:.16}",
                names::hash(&document::canonical(settings))
            );
        }
        self.context.name(&key.namespace, &local_name)
    }

    /// Sets `tls` and `protocol` of the upstream for a Service's port.
    fn add_transport(
        &mut self,
        upstream: &mut Value,
        service: &ObjectKey,
        port: &ServicePort,
    ) -> Result<(), ConditionError> {
        let policies = tls_policy::for_service(self.context, service);
        self.tls_policies
            .extend(policies.iter().map(|&(key, _)| key.clone()));

        let policy_for_port = |wanted: Option<&str>| {
            policies
                .iter()
                .find(|(_, policy_port)| *policy_port == wanted)
                .map(|&(key, _)| key)
        };
        // A policy for this port takes precedence over one for the whole Service.
        if let Some(policy) = policy_for_port(Some(&port.name)).or(policy_for_port(None)) {
            let invalid = |error: ConditionError| {
                ConditionError::new(
                    "InvalidBackendTLSPolicy",
                    format!("{policy}: {}", error.message),
                )
            };
            upstream["tls"] = tls_policy::settings(self.context, policy).map_err(invalid)?;
        } else if port.app_protocol == "kubernetes.io/wss" {
            let message = format!(
                "{service} has the appProtocol kubernetes.io/wss, so it needs a BackendTLSPolicy"
            );
            return Err(ConditionError::new("UnsupportedProtocol", message));
        }

        if port.app_protocol == "kubernetes.io/h2c" {
            upstream["protocol"] = json!("http2");
        }
        Ok(())
    }
}

/// Returns the TCP port with this number of the Service `key`.
fn find_port<'c>(
    context: &mut Context<'c>,
    key: &ObjectKey,
    number: Option<u16>,
) -> Result<&'c ServicePort, ConditionError> {
    let Some(Body::Service(service)) = context.get(key).map(|object| &object.body) else {
        return Err(ConditionError::new(NOT_FOUND, format!("there is no {key}")));
    };
    // Such a Service could name any host that the nodes can reach (CVE-2021-25740).
    if service.kind == "ExternalName" {
        return Err(ConditionError::new(
            "InvalidKind",
            format!("{key} has the type ExternalName: use an upstream from gwctl"),
        ));
    }

    let number = number.ok_or_else(|| {
        ConditionError::new(NOT_FOUND, format!("the reference to {key} needs a port"))
    })?;
    service
        .ports
        .iter()
        .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP")
        .find(|port| port.port == number)
        .ok_or_else(|| ConditionError::new(NOT_FOUND, format!("{key} has no TCP port {number}")))
}
