//! Reads the text of a document, in JSON or YAML.

use serde::de::DeserializeSeed;
use serde_json::Value;
use yaml::{BudgetExceeded, ValueBuilder};

use crate::memory::{MemoryBudget, OBJECT_BYTES, VALUE_BYTES};

/// Reads a document. Both parsers refuse more than 128 levels.
pub(crate) fn parse(text: &[u8]) -> Result<Value, String> {
    let is_json = text.trim_ascii_start().starts_with(b"{");
    let memory = MemoryBudget::default();
    let charge = |length: usize, is_first_key: bool| -> Result<(), BudgetExceeded> {
        let bytes = length
            + if is_first_key {
                OBJECT_BYTES
            } else {
                VALUE_BYTES
            };
        if memory.spend(bytes) {
            Ok(())
        } else {
            Err(BudgetExceeded("the document is too large"))
        }
    };

    // Real documents have integers with more than 64 bits.
    let reader = ValueBuilder {
        charge: &charge,
        allows_duplicates: is_json,
        allows_any_number: true,
    };
    let value = if is_json {
        let mut json = serde_json::Deserializer::from_slice(text);
        let value = reader
            .deserialize(&mut json)
            .and_then(|value| json.end().map(|()| value));
        value.map_err(|error| format!("The document is not valid JSON: {error}"))
    } else {
        let text = str::from_utf8(text)
            .map_err(|error| format!("The document is not valid YAML: {error}"))?;
        let value = yaml::from_str_seed(text, reader);
        let mut value = value.map_err(|error| format!("The document is not valid YAML: {error}"));
        value.iter_mut().for_each(merge);
        value
    };
    memory.check().and(value)
}

/// Expands YAML merge keys (`<<: *name`).
fn merge(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(merge),
        Value::Object(members) => {
            members.values_mut().for_each(merge);
            let others = match members.remove("<<") {
                Some(Value::Array(others)) => others,
                other => other.into_iter().collect(),
            };
            for other in others {
                let Value::Object(other) = other else {
                    continue;
                };
                for (name, member) in other {
                    members.entry(name).or_insert(member);
                }
            }
        }
        _ => {}
    }
}
