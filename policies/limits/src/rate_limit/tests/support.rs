//! Policies of each type, and requests in a short notation.

use std::{net::IpAddr, sync::Arc};

use http::{HeaderValue, header::AUTHORIZATION};
use policy::{CompiledPolicy, Exchange, Upload, host::Compiler, support::RateLimits};
use serde_json::{Value, json};

use super::{Node, Outcome, name};
use crate::KIT;

/// Returns `spec` with these fields added or replaced.
pub(super) fn with(mut spec: Value, fields: &Value) -> Value {
    let fields = fields.as_object().unwrap().clone();
    spec.as_object_mut().unwrap().extend(fields);
    spec
}

/// Returns a rate limit of one request in a minute, with these fields.
pub(super) fn rate_limit(fields: &Value) -> Value {
    let spec = json!({"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1m"}});
    with(spec, fields)
}

/// Returns a quota of one request in a day, with these fields.
pub(super) fn quota(fields: &Value) -> Value {
    let spec = json!({"type": "quota", "by": "all", "limit": {"requests": 1, "per": "day"}});
    with(spec, fields)
}

/// Returns a rate limit that has room for one reservation, with these fields.
pub(super) fn reserving(fields: &Value) -> Value {
    let cost = json!({"response_body": {"reserve": "1", "from": "usage", "value": "usage.n"}});
    with(rate_limit(&json!({"cost": cost})), fields)
}

/// Returns a concurrency limit of one request, with these fields.
pub(super) fn concurrency(fields: &Value) -> Value {
    with(json!({"type": "concurrency", "limit": 1}), fields)
}

/// Returns a policy for each way of admitting requests. Each has room for one open request.
pub(super) fn each_type(fields: &Value) -> [Value; 4] {
    [
        rate_limit(fields),
        quota(fields),
        reserving(fields),
        concurrency(fields),
    ]
}

/// Compiles the policy `p`.
pub(super) fn build(spec: &Value) -> Arc<CompiledPolicy> {
    build_as("p", None, spec)
}

/// Compiles a policy with this name, or its variant for a group.
pub(super) fn build_as(policy: &str, group: Option<&str>, spec: &Value) -> Arc<CompiledPolicy> {
    let group = group.map(name);
    let compiler = Compiler {
        group: group.as_ref(),
        ..KIT.compiler()
    };
    let spec: model::Policy = serde_json::from_str(&spec.to_string()).unwrap();
    compiler.build(&name(policy), &spec).unwrap()
}

/// Changes a request as a text such as `consumer=acme;x-team=red` says. An unknown name is a
/// header, and `hidden` is an `Authorization` header that authentication has removed.
fn prepare(request: &'static str, exchange: &mut Exchange<'_>) {
    for part in request.split_terminator(';') {
        let (field, value) = part.split_once('=').unwrap();
        let line = HeaderValue::from_static(value);
        match field {
            "address" => exchange.client = value.parse::<IpAddr>().unwrap().into(),
            "route" => exchange.route = Box::leak(Box::new(name(value))),
            "body" => *exchange.body = Some(Upload::from_bytes(value.into())),
            "consumer" => exchange.caller.get_or_insert_default().consumer = Some(name(value)),
            "key" => exchange.caller.get_or_insert_default().key = Some(value.into()),
            "group" => {
                let caller = exchange.caller.get_or_insert_default();
                caller.groups.to_mut().push(name(value));
            }
            "hidden" => {
                let caller = exchange.caller.get_or_insert_default();
                caller.hidden.add_header(AUTHORIZATION, line);
            }
            _ => {
                exchange.headers.try_append(field, line).unwrap();
            }
        }
    }
}

impl Node {
    /// Runs a policy on a request in the notation of [`prepare`].
    pub(super) fn send(&self, policy: &CompiledPolicy, request: &'static str) -> Outcome {
        self.run(policy, |exchange| prepare(request, exchange))
    }

    /// Forgets all counts.
    pub(super) fn clear(&mut self) {
        self.world.rates = Some(RateLimits::standalone());
    }

    /// Returns the sum of the costs of all keys.
    pub(super) fn used(&self) -> u64 {
        self.keys().iter().map(|(usage, _)| usage.used).sum()
    }
}

impl Outcome {
    /// Returns the code of the refusal, or `None` if the request has passed.
    pub(super) fn code(&self) -> Option<model::Code> {
        self.refused.as_ref().map(|refusal| refusal.code)
    }
}
