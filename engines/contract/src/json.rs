//! Reads JSON, and refuses members that occur twice in an object. Programs differ in which one they
//! read, so such a body could get around the checks.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

/// A checked document.
#[derive(Debug)]
pub(crate) struct Json {
    pub(crate) value: Value,
    /// The number of values in it.
    pub(crate) count: usize,
}

/// Reads a document. The error describes the expectation.
pub(crate) fn parse(json: &[u8]) -> Result<Json, String> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let mut count = 0;
    let value = Reader(&mut count).deserialize(&mut reader);
    let value = value.and_then(|value| reader.end().map(|()| value)).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        if error.is_data() {
            // The only rule of `Reader` itself.
            format!("must not have a member twice in an object: see line {line}, column {column}")
        } else {
            format!("must be valid JSON: see line {line}, column {column}")
        }
    })?;
    Ok(Json { value, count })
}

/// Reads YAML. Real documents have whole numbers with more than 64 bits, which [`Value`] refuses.
pub(crate) fn parse_yaml(yaml: &[u8]) -> Result<Value, serde_yaml_ng::Error> {
    let mut value = Reader(&mut 0).deserialize(serde_yaml_ng::Deserializer::from_slice(yaml))?;
    merge(&mut value);
    Ok(value)
}

/// Replaces the merge keys of YAML (`<<: *name`) by the members that they name.
fn merge(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(merge),
        Value::Object(members) => {
            members.values_mut().for_each(merge);
            let others = match members.remove("<<") {
                Some(Value::Array(others)) => others,
                other => other.into_iter().collect(),
            };
            for (name, member) in others.iter().filter_map(Value::as_object).flatten() {
                members.entry(name).or_insert_with(|| member.clone());
            }
        }
        _ => {}
    }
}

struct Reader<'c>(&'c mut usize);

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        *self.0 += 1;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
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

    fn visit_u128<E: Error>(self, value: u128) -> Result<Value, E> {
        self.visit_f64(value as f64)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = list.next_element_seed(Reader(self.0))? {
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = object.next_key::<String>()? {
            let value = object.next_value_seed(Reader(self.0))?;
            if members.insert(name, value).is_some() {
                return Err(A::Error::custom("a member occurs twice"));
            }
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_read_as_serde_json_does() {
        for json in
            [r#"{"a": [1, -2, 1.5, 18446744073709551615, null, true], "b": {"é\n": "x"}}"#, "1e3", "\"a\""]
        {
            let own = parse(json.as_bytes()).unwrap();
            assert_eq!(own.value, serde_json::from_str::<Value>(json).unwrap(), "{json}");
        }
        assert_eq!(parse(br#"{"a": [1, 2]}"#).unwrap().count, 4);
    }

    #[test]
    fn a_member_may_occur_only_once() {
        for json in [r#"{"a": 1, "a": 1}"#, r#"[{"b": {"a": 1, "\u0061": 2}}]"#] {
            assert!(parse(json.as_bytes()).unwrap_err().contains("twice"), "{json}");
        }
        assert!(parse(br#"[{"a": 1}, {"a": 1}]"#).is_ok());
    }

    #[test]
    fn malformed_documents_are_refused() {
        for json in [&b""[..], b"{", b"[1,]", b"1 2", b"\xff", "[".repeat(100_000).as_bytes()] {
            assert!(parse(json).unwrap_err().contains("valid JSON"));
        }
    }
}
