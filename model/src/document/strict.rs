//! Converts YAML and JSON to values strictly: duplicate keys are errors, and alias expansion is
//! limited ("billion laughs").

use std::{cell::Cell, fmt};

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

/// The error for a document with more values than allowed.
pub(super) const TOO_MANY_VALUES: &str =
    "the document has too many values: split it, and apply the parts without --prune";

/// A deserializer with limits for the whole document.
#[derive(Clone, Copy)]
pub(super) struct Strict<'b> {
    /// The remaining size budget, which starts proportional to the document length. Each value
    /// costs 1, and so does each byte of a string.
    pub(super) size: &'b Cell<usize>,
    /// The remaining number of values.
    pub(super) values: &'b Cell<usize>,
}

impl Strict<'_> {
    fn consume<E: Error>(self, size: usize) -> Result<(), E> {
        let left = self.size.get().checked_sub(size + 1);
        self.size
            .set(left.ok_or_else(|| E::custom("the aliases make this document far larger than its text"))?);
        let left = self.values.get().checked_sub(1);
        self.values.set(left.ok_or_else(|| E::custom(TOO_MANY_VALUES))?);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Strict<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Strict<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON supports")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.consume(0).map(|()| Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.consume(0).map(|()| Value::from(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.consume(0).map(|()| Value::from(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.consume(0)?;
        Number::from_f64(value)
            .map(Value::Number)
            .ok_or_else(|| E::custom("JSON does not support this number"))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.consume(value.len()).map(|()| Value::from(value))
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.consume(0).map(|()| Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        self.consume(0)?;
        let mut all = Vec::new();
        while let Some(one) = from.next_element_seed(self)? {
            all.push(one);
        }
        Ok(Value::Array(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        self.consume(0)?;
        let mut all = Map::new();
        while let Some(key) = from.next_key::<String>()? {
            self.consume(key.len())?;
            if all.contains_key(&key) {
                return Err(A::Error::custom(format!("the key {key:?} occurs twice")));
            }
            all.insert(key, from.next_value_seed(self)?);
        }
        Ok(Value::Object(all))
    }
}
