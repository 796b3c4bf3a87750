//! Refuses keys without a value, such as `allow:` whose last item is commented out.
//!
//! YAML reads such a key as `null`, and serde reads `null` as an absent field. An absent field
//! often allows more: all addresses, all paths, or no TLS. So each `null` is refused, unless the
//! schema declares it a value with `x-nullable`. A new field is safe without any mark.
//!
//! An empty list or map usually means "none". It is refused in the fields with the mark
//! `x-not-empty`, such as `hosts`, where it would be read as an absent field, and so mean "all".
//!
//! Why not in the parser: it also reads stored policies, and documents that repeat a stored object.
//! These must keep working.
//!
//! The rule also holds for `null` and `~`, in JSON, and in `--set` of `gwctl`. `null` is a value
//! only in the `default` of a step, and in `keys.set` of `jwt`. An empty list can come from a
//! template with an empty variable.

use base::clock::Timestamp;
use serde_json::Value;

use super::Violations;
use crate::{Config, Kind, Op, Policy, PolicyCatalog, Violation, schema};

const EMPTY_KEY: &str =
    "is empty (null): give it a value, or remove it to get the default, which may allow more";
const EMPTY_COLLECTION: &str =
    "is empty, which would not mean \"none\": add an entry, or remove the key to get the default";

/// Checks the `object` that `op` puts into the config `before`.
pub(super) fn check(
    before: &Config,
    op: &Op,
    object: &Value,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let (kind, name) = op.target();
    // Following the schema is slow, and few objects need it. Nobody can correct the objects that a
    // controller generates.
    if !contains_empty_value(object) || name.belongs_to_controller() {
        return;
    }
    // The parser's error is the better one. For example, YAML reads `{request.path}` without quotes
    // as a map with an empty key.
    if kind == Kind::Policy && has_parse_error(object, catalog) {
        return;
    }

    let mut empty_keys = find(kind, object, catalog);
    // A revocation is urgent, and a freeze would not allow the correction of the stored object.
    if before.only_revokes_access(op, catalog, Timestamp::EPOCH)
        && let Some(stored) = before.get(kind, name)
    {
        let stored: Value = serde_json::from_slice(&stored.doc).unwrap_or_default();
        let stored_keys = find(kind, &stored, catalog);
        empty_keys.retain(|key| !stored_keys.contains(key));
    }

    for violation in empty_keys {
        violations.push(violation);
    }
}

/// True if a value at any depth within `parent` is `null`, `[]` or `{}`.
fn contains_empty_value(parent: &Value) -> bool {
    let is_or_contains_empty = |value: &Value| {
        value.is_null() || is_empty_collection(value) || contains_empty_value(value)
    };
    match parent {
        Value::Array(items) => items.iter().any(is_or_contains_empty),
        Value::Object(fields) => fields.values().any(is_or_contains_empty),
        _ => false,
    }
}

fn is_empty_collection(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// True if the type of a policy is unknown, or can't parse its fields. The data plane reports that.
fn has_parse_error(policy: &Value, catalog: &dyn PolicyCatalog) -> bool {
    serde_json::from_value::<Policy>(policy.clone())
        .is_ok_and(|policy| catalog.references(&policy).is_none())
}

/// Returns a violation for each empty value that the schema does not allow.
fn find(kind: Kind, object: &Value, catalog: &dyn PolicyCatalog) -> Vec<Violation> {
    let policy_schema = match kind {
        Kind::Policy => object["type"]
            .as_str()
            .and_then(|name| catalog.schema(name)),
        _ => None,
    };
    let root = policy_schema.unwrap_or(schema::for_kind(kind)).root(object);

    let mut violations = Vec::new();
    root.walk(&mut String::new(), object, &mut |location, field, value| {
        let message = if value.is_null() && !field.is_nullable {
            EMPTY_KEY
        } else if is_empty_collection(value) && field.must_not_be_empty() {
            EMPTY_COLLECTION
        } else {
            return;
        };
        violations.push(Violation::new(location, message));
    });
    violations
}
