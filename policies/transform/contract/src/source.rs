//! Reads the text of a document, in JSON or YAML.

use serde::de::DeserializeSeed;
use serde_json::Value;
use yaml::{BudgetExceeded, ValueBuilder};

use crate::memory::{MemoryBudget, OBJECT_BYTES, VALUE_BYTES};

/// Reads a document. Both parsers refuse more than 128 levels.
pub(crate) fn parse(text: &[u8]) -> Result<Value, String> {
    let is_json = text.trim_ascii_start().starts_with(b"{");
    let memory = MemoryBudget::default();
    // The first key of an object pays for the allocation of its map.
    let charge = |length: usize, is_first_key: bool| -> Result<(), BudgetExceeded> {
        let overhead = if is_first_key {
            OBJECT_BYTES
        } else {
            VALUE_BYTES
        };
        if memory.spend(length + overhead) {
            Ok(())
        } else {
            Err(BudgetExceeded("the document is too large"))
        }
    };

    let reader = ValueBuilder {
        charge: &charge,
        allows_duplicates: is_json,
        // Real documents have integers with more than 64 bits.
        allows_any_number: true,
    };
    let value = if is_json {
        let mut json = serde_json::Deserializer::from_slice(text);
        reader
            .deserialize(&mut json)
            .and_then(|value| json.end().map(|()| value))
            .map_err(|error| format!("The document is not valid JSON: {error}"))
    } else {
        let text = str::from_utf8(text)
            .map_err(|error| format!("The document is not valid YAML: {error}"))?;
        yaml::from_str_seed(text, reader)
            .map_err(|error| format!("The document is not valid YAML: {error}"))
    };

    // An exceeded budget also fails the parser, but has the better message.
    memory.check()?;
    value
}
