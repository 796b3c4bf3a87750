//! Reads the text of a document, in JSON or YAML.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use crate::memory::{MemoryBudget, OBJECT_BYTES, VALUE_BYTES};

/// Reads a document. Both parsers refuse more than 128 levels.
pub(crate) fn parse(text: &[u8]) -> Result<Value, String> {
    let is_json = text.trim_ascii_start().starts_with(b"{");
    let memory = MemoryBudget::default();
    let reader = ValueBuilder { memory: &memory, allows_duplicates: is_json };
    let value = if is_json {
        let mut json = serde_json::Deserializer::from_slice(text);
        let value = reader.deserialize(&mut json).and_then(|value| json.end().map(|()| value));
        value.map_err(|error| format!("The document is not valid JSON: {error}"))
    } else {
        let text =
            str::from_utf8(text).map_err(|error| format!("The document is not valid YAML: {error}"))?;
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
                let Value::Object(other) = other else { continue };
                for (name, member) in other {
                    members.entry(name).or_insert(member);
                }
            }
        }
        _ => {}
    }
}

/// Builds a value. Real documents have integers with more than 64 bits, which [`Value`] refuses.
#[derive(Clone, Copy)]
struct ValueBuilder<'a> {
    memory: &'a MemoryBudget,
    /// True if the last of duplicate members wins. Otherwise duplicates are an error.
    allows_duplicates: bool,
}

impl ValueBuilder<'_> {
    fn spend<E: Error>(self, bytes: usize) -> Result<(), E> {
        if self.memory.spend(bytes) { Ok(()) } else { Err(E::custom("the document is too large")) }
    }
}

impl<'de> DeserializeSeed<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.spend(VALUE_BYTES)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Value, E> {
        self.visit_f64(value as f64)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.spend(value.len()).map(|()| value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = list.next_element_seed(self)? {
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = object.next_key::<String>()? {
            self.spend(name.len() + if members.is_empty() { OBJECT_BYTES } else { VALUE_BYTES })?;
            let value = object.next_value_seed(self)?;
            if members.insert(name, value).is_some() && !self.allows_duplicates {
                return Err(A::Error::custom("a member occurs twice"));
            }
        }
        Ok(Value::Object(members))
    }
}
