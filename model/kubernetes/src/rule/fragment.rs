//! Parts of generated documents.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// A part of a generated document: a type of `model`, and the values that the type can't hold.
#[derive(Debug, Clone)]
pub struct Fragment<T> {
    pub(crate) typed: T,
    /// Merged into the JSON of `typed`. It has invalid values of the manifest, so that the checks
    /// report them with their paths. It also has values that `typed` would omit or spell
    /// differently, because stored documents are compared as bytes.
    pub(crate) verbatim: Value,
}

impl<T> Fragment<T> {
    pub(crate) fn new(typed: T) -> Self {
        Self {
            typed,
            verbatim: json!({}),
        }
    }

    /// Splits a list into its typed parts and its verbatim parts.
    pub(crate) fn unzip(list: Vec<Self>) -> (Vec<T>, Vec<Value>) {
        list.into_iter()
            .map(|entry| (entry.typed, entry.verbatim))
            .unzip()
    }
}

impl<T: Serialize> Fragment<T> {
    /// Returns the fragment as a document contains it.
    pub fn to_json(&self) -> Value {
        let mut document = json!(self.typed);
        merge(&mut document, &self.verbatim);
        document
    }
}

/// Parses a value of a manifest for `field`. Returns `None` if the value is null or invalid. An
/// invalid value is kept in `verbatim`.
pub(super) fn parse_or_keep<T: DeserializeOwned>(
    value: &Value,
    verbatim: &mut Value,
    field: &str,
) -> Option<T> {
    if value.is_null() {
        return None;
    }
    let Ok(parsed) = T::deserialize(value) else {
        verbatim[field] = value.clone();
        return None;
    };

    // An earlier filter may have set the same field.
    if let Some(fields) = verbatim.as_object_mut() {
        fields.remove(field);
    }
    Some(parsed)
}

/// Merges objects by field, and lists by index. A null in the patch keeps the existing value.
fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (_, Value::Null) => {}
        (Value::Object(fields), Value::Object(patches)) => {
            for (field, patch) in patches {
                merge(fields.entry(field.as_str()).or_insert(Value::Null), patch);
            }
        }
        (Value::Array(items), Value::Array(patches)) => {
            for (item, patch) in items.iter_mut().zip(patches) {
                merge(item, patch);
            }
        }
        (target, patch) => *target = patch.clone(),
    }
}
