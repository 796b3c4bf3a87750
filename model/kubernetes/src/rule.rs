//! Translates one rule of a route to fields of a route of Phalanx. It needs no other object, and
//! the defaults of the CRDs may be missing.

mod filter;
mod matching;

use serde::Deserialize;
use serde_json::{Value, json};

pub use self::matching::matches;
use crate::{key::ResourceKind, spec::Reference};

const RETRIES_MAX: u32 = 10;

/// Finds or creates the objects to which a rule refers, and returns their names.
pub trait References {
    /// Returns the upstream for a backend, or `None` if the backend is invalid. `settings` is an
    /// object with the fields that the rule needs in the upstream: `protocol`, `retry` and
    /// `timeout`.
    fn upstream(&mut self, backend: &Reference, settings: &Value) -> Option<String>;

    /// Returns the policy for an `ExtensionRef`, or `None` if the reference is invalid.
    fn policy(&mut self, reference: &Reference) -> Option<String>;

    /// Stores a policy of the type `cors`.
    fn cors(&mut self, policy: Value) -> String;

    /// Returns an upstream without targets, for the connections that a TCP route must reject.
    fn closed_upstream(&mut self) -> Option<String> {
        None
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    filters: Vec<Value>,
    backend_refs: Vec<Backend>,
    timeouts: Timeouts,
    retry: Option<Retry>,
}

#[derive(Deserialize)]
struct Backend {
    #[serde(flatten)]
    reference: Reference,
    weight: Option<u32>,
    #[serde(default)]
    filters: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Timeouts {
    request: Option<String>,
    backend_request: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Retry {
    attempts: Option<u32>,
    codes: Vec<u16>,
    backoff: Option<String>,
}

/// Returns the fields of a route, or of a TCP route, that say what happens to the requests of a
/// rule.
///
/// # Errors
///
/// Fails if the rule is unreadable, or has an unsupported filter.
pub fn action(
    kind: ResourceKind,
    rule: &Value,
    references: &mut dyn References,
) -> Result<Value, String> {
    let rule =
        Rule::deserialize(rule).map_err(|error| format!("the rule is unreadable: {error}"))?;
    let settings = upstream_settings(kind, &rule);
    let shares = shares(kind, &rule.backend_refs, &settings, references)?;
    let mut route = json!({});
    if kind != ResourceKind::TlsRoute {
        let Some(filtered) = filter::for_rule(&rule.filters, &settings, references)? else {
            return Ok(refusal(kind, references));
        };
        route = filtered;
    }

    let forwards = shares
        .iter()
        .any(|share| share["upstream"].is_string() && share["weight"] != 0);
    if !forwards || route["redirect"].is_object() {
        let mut answer = if route["redirect"].is_object() {
            json!({})
        } else {
            refusal(kind, references)
        };
        for field in ["redirect", "policies", "response"] {
            set(&mut answer, field, route[field].clone());
        }
        return Ok(answer);
    }

    match &shares[..] {
        [only] if only["request"].is_null() && only["response"].is_null() => {
            route["upstream"] = only["upstream"].clone()
        }
        _ => route["upstreams"] = json!(shares),
    }
    for (field, time) in [
        ("request", &rule.timeouts.request),
        ("attempt", &rule.timeouts.backend_request),
    ] {
        if let Some(time) = time {
            route["timeout"][field] = json!(time);
        }
    }
    Ok(route)
}

/// Returns the fields of a route that answers 500, or of a TCP route that rejects all connections.
pub(crate) fn refusal(kind: ResourceKind, references: &mut dyn References) -> Value {
    match kind {
        ResourceKind::TlsRoute => json!({"upstream": references.closed_upstream()}),
        _ => json!({"respond": {"status": 500}}),
    }
}

/// Returns the entries of `upstreams`.
fn shares(
    kind: ResourceKind,
    backends: &[Backend],
    settings: &Value,
    references: &mut dyn References,
) -> Result<Vec<Value>, String> {
    // Weights of the Gateway API go up to 1,000,000.
    let largest = backends
        .iter()
        .filter_map(|backend| backend.weight)
        .max()
        .unwrap_or(1);
    let divisor = largest.div_ceil(u32::from(u16::MAX)).max(1);
    let mut shares = Vec::new();
    for backend in backends {
        let mut share = filter::for_backend(&backend.filters)?;
        match references.upstream(&backend.reference, settings) {
            Some(upstream) => share["upstream"] = upstream.into(),
            None => share = refusal(kind, references),
        }
        share["weight"] = backend.weight.unwrap_or(1).div_ceil(divisor).into();
        shares.push(share);
    }
    Ok(shares)
}

/// Returns the settings of a rule that belong to its upstreams.
fn upstream_settings(kind: ResourceKind, rule: &Rule) -> Value {
    let mut settings = json!({});
    if kind == ResourceKind::GrpcRoute {
        settings["protocol"] = json!("http2");
    }
    if let Some(retry) = &rule.retry {
        let failures = ["connect", "reset", "timeout"].map(Value::from);
        let on: Value = failures
            .into_iter()
            .chain(retry.codes.iter().map(|code| json!(code)))
            .collect();
        settings["retry"] = json!({"on": on});
        set(
            &mut settings["retry"],
            "attempts",
            json!(retry.attempts.map(|attempts| attempts.min(RETRIES_MAX))),
        );
        if let Some(backoff) = &retry.backoff {
            settings["retry"]["backoff"] = json!({"base": backoff, "max": backoff});
        }
    }
    settings
}

/// Sets a field of an object, unless the value is null.
fn set(object: &mut Value, field: &str, value: Value) {
    if !value.is_null() {
        object[field] = value;
    }
}
