//! The extreme values of fields.

use model::{document::OBJECT_BYTES_MAX, duration, size};
use serde_json::{Value, json};

use crate::fields::{Field, Shape};

/// With the limits that fields usually have, and the largest duration that fits into 64 bits.
const DURATIONS: &str = "0ms 1ms 100ms 1s 1m 1h 1d 30d 400d 3650d 36500d 400000d \
                         9223372036854775807ms 18446744073709551615ms";
const SIZES: &str =
    "0B 1B 16KiB 1MiB 16MiB 64MiB 1GiB 4GiB 1048576GiB 9223372036854775807B 18446744073709551615B";
/// Repeated, each of these makes some parser go one level deeper.
const NESTING: [&str; 4] = ["(", "/a", "a.", ":"];
/// The size of the longest texts, lists and maps. It leaves room for the rest of their object.
const LONG_BYTES: usize = OBJECT_BYTES_MAX - 4_096;

/// Returns series of values, each in ascending order. `ordinary` is a valid value of the field.
pub(crate) fn extremes(field: &Field, ordinary: &Value) -> Vec<Vec<Value>> {
    let words = |words: &str| vec![words.split(' ').map(Value::from).collect()];
    match field.shape {
        Shape::Number => vec![numbers(&field.schema)],
        Shape::Duration => words(DURATIONS),
        Shape::Size => words(SIZES),
        Shape::Text => match ordinary.as_str().unwrap() {
            text if duration::parse(text).is_ok() => words(DURATIONS),
            text => texts(text),
        },
        Shape::List | Shape::Map => vec![collections(&field.schema, ordinary)],
        Shape::Any => vec![vec![
            Value::Null,
            (0..100).fold(Value::Null, |inner, _| json!([inner])),
        ]],
    }
}

/// Returns the values just outside the limits of the field, each with a part of the expected
/// message.
pub(crate) fn outside(field: &Field, ordinary: &Value) -> Vec<(Value, String)> {
    let schema = &field.schema;
    let keywords = match field.shape {
        _ if schema
            .get("x-minimum")
            .or(schema.get("x-maximum"))
            .is_some() =>
        {
            ["x-minimum", "x-maximum"]
        }
        Shape::Number => ["minimum", "maximum"],
        Shape::Text => ["minLength", "maxLength"],
        Shape::List => ["minItems", "maxItems"],
        Shape::Map => ["minProperties", "maxProperties"],
        Shape::Duration | Shape::Size | Shape::Any => return Vec::new(),
    };
    let step_outside = |(keyword, step): (&str, i64)| {
        let bound = schema.get(keyword)?;
        if let Some(text) = bound.as_str() {
            let value = match duration::parse(text) {
                Ok(time) => format!("{}ms", i64::try_from(time.as_millis()).unwrap() + step),
                Err(_) => format!(
                    "{}B",
                    i64::try_from(size::parse(text).unwrap()).unwrap() + step
                ),
            };
            return Some((json!(value), text.to_owned()));
        }

        let number = bound.as_i64().unwrap() + step;
        let value = match field.shape {
            Shape::Number => json!(number),
            Shape::Text => json!("a".repeat(usize::try_from(number).ok()?)),
            _ => collection(schema, ordinary, usize::try_from(number).ok()?),
        };

        // The parser has its own messages for negative numbers, and for empty names.
        let is_named = number > 0 || (number == 0 && field.shape == Shape::Number);
        Some((
            value,
            if is_named {
                bound.to_string()
            } else {
                String::new()
            },
        ))
    };
    keywords
        .into_iter()
        .zip([-1, 1])
        .filter_map(step_outside)
        .collect()
}

fn numbers(schema: &Value) -> Vec<Value> {
    let mut numbers = vec![
        json!(i64::MIN),
        json!(-1),
        json!(0),
        json!(1),
        json!(1_000),
        json!(1_000_000),
    ];
    numbers.extend([8, 16, 30, 31, 32, 63, 64].map(|bits| json!(u64::MAX >> (64 - bits))));
    numbers.extend(
        ["minimum", "maximum"]
            .into_iter()
            .filter_map(|bound| schema.get(bound).cloned()),
    );
    if schema["type"] == "number" {
        numbers.extend([f64::MIN, f64::MIN_POSITIVE, f64::MAX].map(Value::from));
    }
    numbers.sort_by(|one, other| one.as_f64().unwrap().total_cmp(&other.as_f64().unwrap()));
    numbers.dedup();
    numbers
}

fn texts(ordinary: &str) -> Vec<Vec<Value>> {
    let longer = [1_000, LONG_BYTES].map(|bytes| format!("{ordinary}{}", "a".repeat(bytes)));
    let nested = NESTING.map(|unit| json!(format!("{}a", unit.repeat(4_000 / unit.len()))));
    // In a regular expression, each star repeats all that is before it.
    let repeated = vec![json!(format!("/{}", "*".repeat(240)))];
    vec![
        vec![json!(""), json!(longer[0]), json!(longer[1])],
        nested.to_vec(),
        repeated,
    ]
}

/// Returns three lists or maps: empty, with the schema's maximum length, and as large as an object
/// allows.
fn collections(schema: &Value, ordinary: &Value) -> Vec<Value> {
    let entry = ordinary
        .as_object()
        .and_then(|entries| entries.iter().next());
    let entry_bytes = match entry {
        Some((name, value)) => name.len() + value.to_string().len() + 8,
        None => ordinary[0].to_string().len() + 5,
    };
    let maximum = schema["maxItems"]
        .as_u64()
        .or(schema["maxProperties"].as_u64());
    let lengths = [
        Some(0),
        maximum.map(|max| usize::try_from(max).unwrap()),
        Some(LONG_BYTES / entry_bytes),
    ];
    lengths
        .into_iter()
        .flatten()
        .map(|length| collection(schema, ordinary, length))
        .collect()
}

/// Returns a list or map of this length, with items like the first one of `ordinary`.
fn collection(schema: &Value, ordinary: &Value, length: usize) -> Value {
    match ordinary
        .as_object()
        .and_then(|entries| entries.iter().next())
    {
        Some((name, value)) => (0..length)
            .map(|at| (format!("{name}{at}"), value.clone()))
            .collect(),
        None => (0..length)
            .map(|at| numbered(&ordinary[0], &schema["items"], at))
            .collect(),
    }
}

/// Makes the items of a list differ, if they are texts that can end with a number.
fn numbered(item: &Value, schema: &Value, at: usize) -> Value {
    match item.as_str() {
        Some(text) if text.ends_with(crate::fields::NAME) && schema.get("enum").is_none() => {
            json!(format!("{text}{at}"))
        }
        _ => item.clone(),
    }
}
