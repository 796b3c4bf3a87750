//! The alternative ways to reach a method: gRPC calls, additional paths, and alternative field
//! names. None of them may bypass the routes and rules that protect another
//! (docs/design/inspection.md#second-addresses).
//!
//! - A field gets its value from one source. Two values in the path, query and body are refused.
//! - The gateway does not read the messages of a gRPC call, so one guarded value of a path variable
//!   closes the method for `grpc: true`.
//! - `apply` refuses a rule that misses gRPC calls or the second name of a field.
//! - It only warns about a method with several paths. Refusing that would forbid valid configs,
//!   such as `/v1/me` next to `/v1/admin/users/{id}`.

use std::collections::BTreeMap;

use expression::Spelling;
use http::Method;
use model::{Code, Name};
use policy::{
    Declaration, Exchange, FieldNames, Operations, Reason, Refusal,
    message::{Address, matcher::Head},
};
use transcode::{FieldName, Schema};

use super::Transcode;

/// The standard methods for reflection and health checks. They change nothing, and have no JSON
/// form.
const STANDARD_METHODS: [&str; 4] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
];

/// The JSON addresses of each method, by the path of its gRPC calls.
pub(super) type Addresses = BTreeMap<String, Vec<Address>>;

/// Returns the addresses of all methods. `base` comes before their paths.
pub(super) fn collect(schema: &Schema, base: &str) -> Addresses {
    let mut addresses = Addresses::new();
    for address in schema.addresses() {
        // `*` stands for any method, and becomes `None`.
        let method = address
            .method
            .parse::<Method>()
            .ok()
            .filter(|method| method.as_str() != "*");
        let paths = format!("{base}{}", address.paths).into();
        addresses
            .entry(address.grpc_path.to_owned())
            .or_default()
            .push(Address { method, paths });
    }
    addresses
}

impl Transcode {
    /// True if a request with this method and path can be a gRPC call that passes.
    pub(super) fn may_be_grpc_call(&self, method: &Method, path: &str) -> bool {
        self.allows_grpc
            && *method == Method::POST
            && (self.addresses.contains_key(path) || STANDARD_METHODS.contains(&path))
    }

    /// Decides whether a gRPC call may pass unchanged.
    pub(super) fn check_grpc_call(&self, exchange: &Exchange<'_>) -> Result<(), Refusal> {
        let denied = |text: &'static str| Err(Refusal::new(Code::Denied, Reason::RuleDenied, text));
        if !self.allows_grpc {
            return denied("This route accepts only JSON requests, and no gRPC calls.");
        }

        let head = Head {
            method: exchange.method,
            host: exchange.host,
            path: exchange.path,
            query: None,
            headers: &*exchange.headers,
            arrival: exchange.arrival,
        };
        let Some(addresses) = self.addresses.get(exchange.path) else {
            if STANDARD_METHODS.contains(&exchange.path) {
                return Ok(());
            }
            return Err(super::unknown_method());
        };

        // The call must not reach a method whose JSON path has other protection than this route.
        let owns_all = addresses
            .iter()
            .all(|address| exchange.remaining.owns(address, &head));
        if !owns_all {
            return denied(
                "This method accepts no gRPC calls here, because another route or a requirement \
                 covers its JSON path.",
            );
        }
        Ok(())
    }
}

impl Operations for Transcode {
    fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    fn describe_bypass(&self, name: &Name, other: &Declaration, document: &str) -> Option<String> {
        let transcoder = &self.name;
        if self.allows_grpc && (other.reads_content || other.removes_members) {
            return Some(format!(
                "policy {name} doesn't see the JSON form of gRPC calls, so they can bypass it: \
                 remove `grpc: true` from policy {transcoder}, and give them their own route"
            ));
        }
        if other.field_names == FieldNames::Unused || self.options.has_strict_names {
            return None;
        }

        // An expression misses the other name of a field that it names. A policy that knows the
        // usual spellings can be bypassed only through a field whose JSON name is not one of them.
        let is_bypass = |FieldName { proto, json }: &FieldName<'_>| {
            if other.field_names == FieldNames::Exact {
                proto != json && (document.contains(*proto) || document.contains(*json))
            } else {
                !Spelling::Json.matches(json, proto)
            }
        };
        let FieldName { proto, json } = self.schema.field_names().find(is_bypass)?;
        Some(format!(
            "fields have two names (`{json}` and `{proto}`), so clients can bypass policy {name}: \
             set `strict_names: true` in policy {transcoder}, and use `{json}` in the rules"
        ))
    }
}
