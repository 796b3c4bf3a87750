//! Checks a value against the range or the length that its schema declares
//! (docs/design/config.md#the-schema).

use serde_json::Value;

use crate::{duration, size};

/// Returns the error if the value is outside the limits of this schema. Subschemas don't count.
pub(super) fn check(schema: &Value, value: &Value) -> Option<String> {
    if schema.get("x-minimum").is_some() || schema.get("x-maximum").is_some() {
        return check_range(value, &schema["x-minimum"], &schema["x-maximum"]);
    }

    match value {
        Value::Number(_) => check_range(value, &schema["minimum"], &schema["maximum"]),
        Value::String(text) => check_length(
            text.chars().count(),
            "characters",
            &schema["minLength"],
            &schema["maxLength"],
        ),
        Value::Array(items) => check_length(
            items.len(),
            "items",
            &schema["minItems"],
            &schema["maxItems"],
        ),
        Value::Object(entries) => check_length(
            entries.len(),
            "items",
            &schema["minProperties"],
            &schema["maxProperties"],
        ),
        Value::Null | Value::Bool(_) => None,
    }
}

/// Returns the error if `count` is out of bounds. A missing bound is `null`.
fn check_length(count: usize, unit: &str, min: &Value, max: &Value) -> Option<String> {
    let count = count as u64;
    match (min.as_u64(), max.as_u64()) {
        (Some(1), _) if count == 0 => Some("must not be empty".to_owned()),
        (Some(min), _) if count < min => {
            Some(format!("has {count} {unit}, but needs at least {min}"))
        }
        (_, Some(max)) if count > max => {
            Some(format!("has {count} {unit}, but at most {max} are allowed"))
        }
        _ => None,
    }
}

/// Returns the error if `value` is out of bounds. A missing bound is `null`.
fn check_range(value: &Value, min: &Value, max: &Value) -> Option<String> {
    let actual = to_number(value)?;
    if to_number(min).is_none_or(|min| actual >= min)
        && to_number(max).is_none_or(|max| actual <= max)
    {
        return None;
    }

    let format_bound = |bound: &Value| match bound {
        Value::String(text) => text.clone(),
        number => number.to_string(),
    };
    Some(match (min, max) {
        (Value::Null, max) => format!("must be at most {}", format_bound(max)),
        (min, Value::Null) => format!("must be at least {}", format_bound(min)),
        (min, max) => format!(
            "must be from {} to {}",
            format_bound(min),
            format_bound(max)
        ),
    })
}

/// Returns a number, the milliseconds of a duration, or the bytes of a size.
fn to_number(value: &Value) -> Option<f64> {
    let Value::String(text) = value else {
        return value.as_f64();
    };
    if let Ok(duration) = duration::parse(text) {
        return Some(duration.as_millis() as f64);
    }
    size::parse(text).ok().map(|bytes| bytes as f64)
}

#[cfg(test)]
#[allow(dead_code, reason = "only the schemas of these types are used")]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use schemars::JsonSchema;
    use serde_json::json;

    use crate::{Name, ObjectSchema};

    #[derive(JsonSchema)]
    struct Spec {
        #[schemars(range(min = 1, max = 100))]
        number: Option<u32>,
        #[schemars(with = "crate::duration::Text", extend("x-minimum" = "5s"))]
        time: Duration,
        #[schemars(with = "crate::size::Text", extend("x-maximum" = "1KiB"))]
        size: u64,
        #[schemars(length(min = 1, max = 2), inner(length(min = 2, max = 3)))]
        texts: Vec<String>,
        #[schemars(extend("maxProperties" = 1))]
        nested: BTreeMap<Name, Nested>,
    }

    #[derive(JsonSchema)]
    #[serde(untagged)]
    enum Nested {
        Spec(Box<Spec>),
        Short(#[schemars(length(max = 1))] Vec<u8>),
    }

    #[test]
    fn values_outside_their_limits_are_reported_with_their_paths() {
        let schema = ObjectSchema::new(Spec::json_schema);
        let nested = json!({"time": "1s", "size": 1, "texts": ["ab"], "nested": {}});
        for (value, expected) in [
            (
                json!({"number": 100, "time": "5000ms", "size": "1024", "texts": ["äöü"]}),
                "",
            ),
            (
                json!({"number": null, "time": "soon", "texts": 7, "unknown": []}),
                "",
            ),
            (json!({"number": 0}), "p.number: must be from 1 to 100"),
            (json!({"time": "4s999ms"}), "p.time: must be at least 5s"),
            (json!({"size": 1025}), "p.size: must be at most 1KiB"),
            (json!({"size": "1MiB"}), "p.size: must be at most 1KiB"),
            (json!({"texts": []}), "p.texts: must not be empty"),
            (
                json!({"texts": ["ab", "a"]}),
                "p.texts[1]: has 1 characters, but needs at least 2",
            ),
            (
                json!({"nested": {"a": [], "b": []}}),
                "p.nested: has 2 items, but at most 1 are allowed",
            ),
            (
                json!({"nested": {"a": [1, 2]}}),
                "p.nested.a: has 2 items, but at most 1 are allowed",
            ),
            (
                json!({"nested": {"a": nested}}),
                "p.nested.a.time: must be at least 5s",
            ),
        ] {
            let found: Vec<String> = schema
                .check("p", &value)
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(found.join("; "), expected, "{value}");
        }
    }
}
