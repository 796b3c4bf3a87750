//! The maximum size of an object (docs/design/config.md#large-objects).

use base::cidr::Cidr;
use serde_json::Value;

use crate::{Kind, canonical::canonical, kind::SMALL_OBJECT_BYTES_MAX};

/// The feature level that an object needs if it [is large](is_large).
pub const LARGE_OBJECTS_LEVEL: u32 = 4;
/// From this number of networks on, the error for an oversized policy suggests an address list.
const MANY_NETWORKS: usize = 1_000;

/// Checks the size of an object, whose canonical JSON is `doc`. The error names a way out.
pub(super) fn check(kind: Kind, value: &Value, doc: &[u8]) -> Result<(), String> {
    let bytes = doc.len();
    let bytes_max = object_bytes_max(kind, value);
    if bytes <= bytes_max {
        return Ok(());
    }

    let advice = advise(kind, value);
    Err(format!(
        "has {bytes} bytes, but may have at most {bytes_max}: {advice}"
    ))
}

/// Returns the maximum size of this object's canonical JSON.
pub(super) fn object_bytes_max(kind: Kind, value: &Value) -> usize {
    kind.bytes_max() + uncounted_bytes(kind, value)
}

/// True if nodes below [`LARGE_OBJECTS_LEVEL`] refuse this canonical JSON for its size.
pub fn is_large(kind: Kind, doc: &[u8]) -> bool {
    if kind.has_texts() || doc.len() <= SMALL_OBJECT_BYTES_MAX {
        return false;
    }
    let value: Value = serde_json::from_slice(doc).unwrap_or_default();
    doc.len() > SMALL_OBJECT_BYTES_MAX + uncounted_bytes(kind, &value)
}

/// Returns the size of a certificate's revocation lists, which have their own limit.
fn uncounted_bytes(kind: Kind, value: &Value) -> usize {
    let crls = &value["client"]["crl"];
    if kind == Kind::Certificate && crls.is_string() {
        canonical(crls).len()
    } else {
        0
    }
}

/// Says how to make an oversized object smaller.
fn advise(kind: Kind, value: &Value) -> String {
    let fields = value.as_object().into_iter().flatten();
    let largest = fields.max_by_key(|(_, field)| canonical(field).len());
    match (kind, largest.map(|(name, _)| name.as_str())) {
        (Kind::Policy, _) if count_networks(value) >= MANY_NETWORKS => {
            "move the networks to an address list, and write {list: NAME} instead".to_owned()
        }
        (Kind::Route | Kind::TcpRoute, Some("hosts" | "match")) => {
            "divide its hosts or matches among several routes".to_owned()
        }
        (Kind::Upstream, Some("targets")) => {
            "take the targets from the DNS or from a registry".to_owned()
        }
        (_, Some(field)) => format!("shorten its largest field, {field:.40}"),
        (_, None) => "shorten it".to_owned(),
    }
}

fn count_networks(value: &Value) -> usize {
    match value {
        Value::String(text) => usize::from(text.parse::<Cidr>().is_ok()),
        Value::Array(items) => items.iter().map(count_networks).sum(),
        Value::Object(fields) => fields.values().map(count_networks).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kind::OBJECT_BYTES_MAX;

    #[test]
    fn the_error_for_an_oversized_object_names_a_way_out() {
        let many = |item: Value| vec![item; OBJECT_BYTES_MAX / 8];
        let networks = many(json!("192.0.2.0/24"));
        let hosts = many(json!("shop.example"));
        let targets = many(json!({"address": "10.0.0.1:80"}));
        let long = "a".repeat(OBJECT_BYTES_MAX);
        for (kind, value, advice) in [
            (Kind::Policy, json!({"deny": networks}), "address list"),
            (
                Kind::Policy,
                json!({"a": [{"b": networks}]}),
                "address list",
            ),
            (Kind::Policy, json!({"a": 1, "b": hosts}), "field, b"),
            (Kind::Route, json!({"hosts": hosts}), "several routes"),
            (Kind::Route, json!({"respond": long}), "field, respond"),
            (Kind::Upstream, json!({"targets": targets}), "the DNS"),
            (Kind::Upstream, json!({"tls": long}), "field, tls"),
        ] {
            let error = check(kind, &value, &canonical(&value)).unwrap_err();
            assert!(error.contains("may have at most 262144: "), "{error}");
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn only_an_object_that_level_3_refuses_is_large() {
        let text = |bytes: usize| "a".repeat(bytes);
        let limit = SMALL_OBJECT_BYTES_MAX;
        for (kind, value, expected) in [
            (Kind::Policy, json!(text(limit - 2)), false),
            (Kind::Policy, json!(text(limit - 1)), true),
            (Kind::Schema, json!({"packed": text(limit)}), false),
            (
                Kind::Certificate,
                json!({"client": {"crl": text(limit)}}),
                false,
            ),
            (
                Kind::Certificate,
                json!({"client": {"ca": text(limit)}}),
                true,
            ),
        ] {
            assert_eq!(is_large(kind, &canonical(&value)), expected, "{kind}");
        }
    }
}
