//! Writes modified objects of large documents directly as JSON. The result needs only the memory of
//! its text, while building lists and objects can need twenty times as much.

use super::{Kind, Value};
use crate::json::{RawText, View};

impl Value {
    /// Returns the value as JSON, keeping only these members of an object. For a list, this applies
    /// to each element.
    pub fn pick_json(&self, names: &[impl AsRef<str>]) -> Vec<u8> {
        let mut json = Vec::new();
        let Some(elements) = self.list() else {
            self.write_picked(names, &mut json);
            return json;
        };

        json.push(b'[');
        for (index, element) in elements.enumerate() {
            if index > 0 {
                json.push(b',');
            }
            element.write_picked(names, &mut json);
        }
        json.push(b']');
        json
    }

    fn write_picked(&self, names: &[impl AsRef<str>], json: &mut Vec<u8>) {
        let Some(members) = self.object_members() else {
            return self.write_json(json);
        };

        json.push(b'{');
        for (key, value) in members {
            if names.iter().any(|name| is_named(&key, name.as_ref())) {
                write_member(&key, &value, json);
            }
        }
        json.push(b'}');
    }

    /// Appends an object as JSON, with one member set to `value`. For other types, returns `false`
    /// and appends nothing.
    pub fn write_with_member(&self, name: &str, value: &Self, json: &mut Vec<u8>) -> bool {
        let Some(members) = self.object_members() else {
            return false;
        };

        json.push(b'{');
        let mut is_written = false;
        for (key, old) in members {
            if !is_named(&key, name) {
                write_member(&key, &old, json);
            } else if !is_written {
                // The first member with this name is replaced, and its duplicates are dropped.
                write_member(&key, value, json);
                is_written = true;
            }
        }
        if !is_written {
            write_member(&name.into(), value, json);
        }
        json.push(b'}');
        true
    }

    /// Estimates the memory of the value, in bytes. A part of a JSON document counts as the whole
    /// document. Objects that an expression has created are not counted.
    pub fn memory(&self) -> usize {
        match &self.0 {
            Kind::Json(index, document) => View::new(document, *index).document_memory(),
            Kind::Long(text) => text.len(),
            Kind::List(elements) => elements
                .iter()
                .map(Self::memory)
                .fold(0, usize::saturating_add),
            _ => 0,
        }
    }
}

fn is_named(key: &Value, name: &str) -> bool {
    key.raw_text()
        .is_some_and(|key| key.equals(RawText::plain(name.as_bytes())))
}

fn write_member(key: &Value, value: &Value, json: &mut Vec<u8>) {
    if json.last() != Some(&b'{') {
        json.push(b',');
    }
    key.write_name(json);
    json.push(b':');
    value.write_json(json);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(json: &'static str) -> Value {
        Value::from_json(json).unwrap()
    }

    #[test]
    fn only_the_picked_members_are_written() {
        for (json, want) in [
            (
                r#"{"a": 1.0, "b": [2], "\u0063": {"a": 1}}"#,
                r#"{"a":1.0,"\u0063":{"a": 1}}"#,
            ),
            (r#"[{"b": 1}, {"a": 1}, 7, {}]"#, r#"[{},{"a":1},7,{}]"#),
            ("7.0", "7.0"),
            ("[]", "[]"),
        ] {
            assert_eq!(
                String::from_utf8(value(json).pick_json(&["a", "c"])).unwrap(),
                want
            );
        }
    }

    #[test]
    fn a_member_is_replaced_or_added() {
        for (json, want) in [
            (r#"{"a": 1, "b": 2, "a": 3}"#, r#"{"a":null,"b":2}"#),
            (r#"{"b": 2}"#, r#"{"b":2,"a":null}"#),
            ("{}", r#"{"a":null}"#),
        ] {
            let mut written = Vec::new();
            assert!(value(json).write_with_member("a", &Value::null(), &mut written));
            assert_eq!(String::from_utf8(written).unwrap(), want);
        }
        assert!(!value("7").write_with_member("a", &Value::null(), &mut Vec::new()));
    }

    #[test]
    fn the_memory_of_a_document_includes_the_offsets_of_its_values() {
        let memory = value("[0,0,0,0]").memory();
        assert!(memory >= 9 + 5 * 8);
        assert_eq!(
            Value::from(vec![
                value("[0,0,0,0]"),
                "x".repeat(100).into(),
                Value::null()
            ])
            .memory(),
            memory + 100
        );
    }
}
