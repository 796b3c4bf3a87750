//! Functions for strings. Positions count characters, not bytes.

use std::borrow::Cow;

use super::{
    Function, free_function, list, method_function, position, text, to_integer, wrong_type,
};
use crate::{EvalError, Value, cost::Cost};

pub(super) const FUNCTIONS: [Function; 14] = [
    method_function("charAt", 1..=1, char_at),
    method_function("contains", 1..=1, |values, cost| {
        search(values, cost, |text, part| text.contains(part))
    }),
    method_function("endsWith", 1..=1, |values, cost| {
        search(values, cost, |text, part| text.ends_with(part))
    }),
    method_function("indexOf", 1..=2, |values, cost| {
        index_of(values, cost, Occurrence::First)
    }),
    method_function("join", 0..=1, join),
    method_function("lastIndexOf", 1..=2, |values, cost| {
        index_of(values, cost, Occurrence::Last)
    }),
    method_function("lowerAscii", 0..=0, |values, cost| {
        change(values, cost, |text| text.to_ascii_lowercase())
    }),
    method_function("replace", 2..=3, replace),
    method_function("split", 1..=2, split),
    method_function("startsWith", 1..=1, |values, cost| {
        search(values, cost, |text, part| text.starts_with(part))
    }),
    free_function("strings.quote", 1..=1, |values, cost| {
        change(values, cost, quote)
    }),
    method_function("substring", 1..=2, substring),
    method_function("trim", 0..=0, |values, cost| {
        change(values, cost, |text| text.trim().to_owned())
    }),
    method_function("upperAscii", 0..=0, |values, cost| {
        change(values, cost, |text| text.to_ascii_uppercase())
    }),
];

/// Scanning a string by characters costs this many times as much as comparing its bytes.
const SCAN_COST_FACTOR: usize = 8;

/// The match that a search returns.
#[derive(Clone, Copy)]
enum Occurrence {
    First,
    Last,
}

/// Applies a test such as `contains` to the receiver and the first argument.
fn search(
    values: &[Value],
    cost: &mut Cost<'_>,
    is_match: fn(&str, &str) -> bool,
) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    let part = read_search_string(&values[1], cost)?;
    cost.spend_reading(input.len())?;
    Ok(is_match(&input, &part).into())
}

/// Applies a conversion such as `trim` to the receiver.
fn change(
    values: &[Value],
    cost: &mut Cost<'_>,
    convert: fn(&str) -> String,
) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    cost.spend_memory(input.len())?;
    Ok(convert(&input).into())
}

/// Reads a search string, and charges for preprocessing it.
fn read_search_string<'v>(
    value: &'v Value,
    cost: &mut Cost<'_>,
) -> Result<Cow<'v, str>, EvalError> {
    let pattern = text(value, cost)?;
    cost.spend(pattern.len() as u64 / 4)?;
    Ok(pattern)
}

/// Returns the byte position of a character, or the length of the text.
fn byte_position(text: &str, char_index: usize) -> usize {
    if text.is_ascii() {
        return char_index.min(text.len());
    }
    text.char_indices()
        .nth(char_index)
        .map_or(text.len(), |(offset, _)| offset)
}

fn char_at(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    cost.spend_reading(input.len() * SCAN_COST_FACTOR)?;

    let index = position(&values[1], input.chars().count(), cost)?;
    let character = input[byte_position(&input, index)..].chars().next();
    Ok(character.map(String::from).unwrap_or_default().into())
}

/// Returns the position of a substring, or -1.
fn index_of(
    values: &[Value],
    cost: &mut Cost<'_>,
    occurrence: Occurrence,
) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    let part = read_search_string(&values[1], cost)?;
    cost.spend_reading(input.len() * SCAN_COST_FACTOR)?;

    let from = match (values.get(2), occurrence) {
        (Some(from), _) => byte_position(&input, position(from, input.chars().count(), cost)?),
        (None, Occurrence::First) => 0,
        (None, Occurrence::Last) => input.len(),
    };
    let offset = match occurrence {
        Occurrence::First => input[from..].find(&*part).map(|offset| from + offset),
        // A match may begin at `from`, and end after it.
        Occurrence::Last => input[..input.floor_char_boundary(from + part.len())].rfind(&*part),
    };

    let index = offset.and_then(|offset| i64::try_from(input[..offset].chars().count()).ok());
    Ok(index.unwrap_or(-1).into())
}

fn join(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let separator = match values.get(1) {
        Some(separator) => text(separator, cost)?,
        None => Cow::Borrowed(""),
    };

    let mut joined = String::new();
    for (index, element) in list(&values[0])?.enumerate() {
        let element = element
            .read_plain(cost)?
            .ok_or_else(|| wrong_type(&element, "strings or numbers"))?;
        cost.spend_memory(element.len() + separator.len())?;
        if index > 0 {
            joined.push_str(&separator);
        }
        joined.push_str(&element);
    }
    Ok(joined.into())
}

/// Reads a limit argument. A negative value means no limit.
fn read_limit(value: Option<&Value>, cost: &mut Cost<'_>) -> Result<usize, EvalError> {
    let Some(value) = value else {
        return Ok(usize::MAX);
    };
    let limit = to_integer(value, cost)?;
    Ok(usize::try_from(limit).unwrap_or(usize::MAX))
}

fn replace(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    let old = read_search_string(&values[1], cost)?;
    let new = text(&values[2], cost)?;
    let limit = read_limit(values.get(3), cost)?;

    cost.spend_reading(input.len() * SCAN_COST_FACTOR)?;
    let count = input.matches(&*old).take(limit).count();
    cost.spend_memory(input.len().saturating_add(count.saturating_mul(new.len())))?;
    Ok(input.replacen(&*old, &new, count).into())
}

fn split(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    let separator = read_search_string(&values[1], cost)?;
    let limit = read_limit(values.get(2), cost)?;
    cost.spend_reading(input.len() * SCAN_COST_FACTOR)?;
    if separator.is_empty() {
        return split_into_characters(&input, limit, cost);
    }

    let count = input
        .matches(&*separator)
        .count()
        .saturating_add(1)
        .min(limit);
    cost.spend_memory(input.len() + count * size_of::<Value>())?;
    Ok(input.splitn(limit, &*separator).collect())
}

/// Splits a string into at most `limit` parts. The last part contains the rest.
fn split_into_characters(
    input: &str,
    limit: usize,
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    let count = input.chars().count().min(limit);
    cost.spend_memory(input.len() + count * size_of::<Value>())?;

    let mut parts = Vec::with_capacity(count);
    for (start, character) in input.char_indices().take(limit) {
        let is_last = parts.len() + 1 == limit;
        let end = if is_last {
            input.len()
        } else {
            start + character.len_utf8()
        };
        parts.push(Value::from(&input[start..end]));
    }
    Ok(parts.into())
}

fn substring(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let input = text(&values[0], cost)?;
    cost.spend_reading(input.len() * SCAN_COST_FACTOR)?;

    let length = input.chars().count();
    let start = position(&values[1], length, cost)?;
    let end = match values.get(2) {
        Some(end) => position(end, length, cost)?,
        None => length,
    };
    if start > end {
        return Err(EvalError::invalid(
            "the start of the substring is after its end",
        ));
    }

    let part = &input[byte_position(&input, start)..byte_position(&input, end)];
    cost.spend_memory(part.len())?;
    Ok(part.into())
}

/// Puts a string into double quotes, with escapes as in expressions.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}
