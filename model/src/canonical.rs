//! The form in which objects are stored and compared.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Serialize, Serializer};
use serde_json::Value;

/// Serializes a JSON value in the only canonical form: with sorted keys and without white space.
pub fn canonical(value: &Value) -> Arc<[u8]> {
    serde_json::to_vec(&SortedKeys(value))
        .expect("a value is plain JSON")
        .into()
}

/// Serializes a value with sorted keys. The order in a `Map` depends on features of `serde_json`
/// that any crate can turn on.
struct SortedKeys<'v>(&'v Value);

impl Serialize for SortedKeys<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| (name, SortedKeys(value)));
                fields.collect::<BTreeMap<_, _>>().serialize(serializer)
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(SortedKeys)),
            scalar => scalar.serialize(serializer),
        }
    }
}
