//! Helpers for building JSON objects.

use serde_json::Value;

/// Sets an optional field of an object. Does nothing if the value is `None` or an empty list or
/// map.
pub(crate) fn put(object: &mut Value, field: &str, value: impl Into<Value>) {
    match value.into() {
        Value::Null => {}
        Value::Array(items) if items.is_empty() => {}
        Value::Object(fields) if fields.is_empty() => {}
        value => object[field] = value,
    }
}
