//! Translates BackendTLSPolicies to the `tls` settings of upstreams.

use model::Kind;
use serde_json::{Value, json};

use crate::{
    context::{Context, Draft},
    key::{CORE_GROUP, ObjectKey, ResourceKind},
    objects::{Body, Object, Version},
    spec::{Reference, TlsPolicySpec, has_entries},
    status::{ConditionError, condition},
};

const INVALID_CA: &str = "InvalidCACertificateRef";

/// Returns the policies that name a Service, oldest first. Each has the name of its port, or `None`
/// for all ports.
pub(crate) fn for_service<'c>(
    context: &mut Context<'c>,
    service: &ObjectKey,
) -> Vec<(&'c ObjectKey, Option<&'c str>)> {
    let mut policies = Vec::new();
    for (key, object) in context.list(ResourceKind::BackendTlsPolicy, &service.namespace) {
        let Body::TlsPolicy(spec) = &object.body else {
            continue;
        };
        let targets = spec
            .target_refs
            .iter()
            .filter(|target| target.is_to(CORE_GROUP, "Service") && target.name == service.name);
        policies.extend(targets.map(|target| (key, target.section_name.as_deref())));
    }
    policies
}

/// Returns the checked `tls` of an upstream, or why the policy is invalid.
pub(crate) fn settings(
    context: &mut Context<'_>,
    key: &ObjectKey,
) -> Result<Value, ConditionError> {
    let validation = match context.get(key) {
        Some(Object {
            body: Body::TlsPolicy(spec),
            ..
        }) if has_entries(&spec.options) => {
            return Err(ConditionError::new(
                "Invalid",
                "options is not supported: remove it",
            ));
        }
        Some(Object {
            error: None,
            body: Body::TlsPolicy(spec),
            ..
        }) => &spec.validation,
        _ => return Err(ConditionError::new("Invalid", "the spec is unreadable")),
    };

    let references = validation.ca_certificate_refs.iter();
    let authorities: Vec<&str> = references
        .map(|reference| read_ca(context, key, reference))
        .collect::<Result<_, _>>()?;

    // Check the size before joining: a route can have hundreds of backends, and each would copy up
    // to 8 MiB.
    let bytes_max = Kind::Upstream.bytes_max();
    if authorities.iter().map(|pem| pem.len()).sum::<usize>() > bytes_max {
        return Err(ConditionError::new(
            INVALID_CA,
            format!("the CAs have more than {bytes_max} bytes: remove some"),
        ));
    }

    let names = validation
        .subject_alt_names
        .iter()
        .map(|name| name.get("hostname").unwrap_or(&name["uri"]).clone());
    let mut tls = json!({"sni": validation.hostname, "names": Value::from_iter(names)});

    // The settings are checked without and with the CAs, because the status must name the cause.
    check(context, key, &tls).map_err(|message| ConditionError::new("Invalid", message))?;
    if !authorities.is_empty() {
        tls["ca"] = authorities.join("\n").into();
        check(context, key, &tls).map_err(|message| ConditionError::new(INVALID_CA, message))?;
    } else if validation.well_known_ca_certificates != "System" {
        return Err(ConditionError::new(
            "Invalid",
            "set caCertificateRefs, or wellKnownCACertificates: System",
        ));
    }
    Ok(tls)
}

/// Checks TLS settings as part of a dummy upstream, because only whole objects can be checked.
fn check(context: &mut Context<'_>, key: &ObjectKey, tls: &Value) -> Result<(), String> {
    let upstream = json!({"targets": [{"address": "192.0.2.1:443"}], "tls": tls});
    let name = context.name(&key.namespace, &key.name);
    let draft = Draft {
        kind: Kind::Upstream,
        name,
        document: upstream,
    };
    context.check(key, &[draft]).map(drop)
}

fn read_ca<'c>(
    context: &mut Context<'c>,
    policy: &ObjectKey,
    reference: &Reference,
) -> Result<&'c str, ConditionError> {
    if !reference.is_to(CORE_GROUP, "ConfigMap") {
        return Err(ConditionError::new(
            "InvalidKind",
            format!("the CA {} must be a ConfigMap", reference.name),
        ));
    }
    let key = ObjectKey::from_parts(ResourceKind::ConfigMap, &policy.namespace, &reference.name);
    match context.get(&key).map(|object| &object.body) {
        Some(Body::CaCertificates(pem)) => Ok(pem),
        _ => Err(ConditionError::new(
            INVALID_CA,
            format!("there is no {key} with the key ca.crt"),
        )),
    }
}

/// Returns the version of a policy, and the conditions that it has for each of its Gateways.
pub(crate) fn conditions(context: &mut Context<'_>, key: &ObjectKey) -> (Version, Vec<Value>) {
    let Some(Object {
        version,
        body: Body::TlsPolicy(spec),
        ..
    }) = context.get(key)
    else {
        return Default::default();
    };

    let (refusal, unresolved) = match settings(context, key) {
        Ok(_) => (None, None),
        Err(error) if error.reason == "Invalid" => (Some(error), None),
        // All other errors concern a reference to a CA, which affects both conditions.
        Err(error) => (
            Some(ConditionError::new("NoValidCACertificate", &error.message)),
            Some(error),
        ),
    };
    let refusal = conflict(context, key, spec).or(refusal);
    let conditions = vec![
        condition("Accepted", refusal.as_ref()),
        condition("ResolvedRefs", unresolved.as_ref()),
    ];
    (version.clone(), conditions)
}

/// Returns an error if an older policy shares a target with this policy.
fn conflict(
    context: &mut Context<'_>,
    key: &ObjectKey,
    spec: &TlsPolicySpec,
) -> Option<ConditionError> {
    for target in &spec.target_refs {
        if !target.is_to(CORE_GROUP, "Service") {
            continue;
        }

        let service = ObjectKey::from_parts(ResourceKind::Service, &key.namespace, &target.name);
        let oldest = for_service(context, &service)
            .into_iter()
            .find(|(_, port)| *port == target.section_name.as_deref());
        if let Some((oldest, _)) = oldest
            && oldest != key
        {
            let message = format!("{oldest} already applies to {service}");
            return Some(ConditionError::new("Conflicted", message));
        }
    }
    None
}
