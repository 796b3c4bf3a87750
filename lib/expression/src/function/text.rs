//! Functions for strings. Positions count characters, not bytes.

use std::borrow::Cow;

use super::{
    Function, free_function, list, method_function, position, text, to_integer, wrong_type,
};
use crate::{Failure, Value, cost::Cost};

pub(super) const FUNCTIONS: [Function; 14] = [
    method_function("charAt", 1, 1, char_at),
    method_function("contains", 1, 1, |values, cost| {
        search(values, cost, |text, part| text.contains(part))
    }),
    method_function("endsWith", 1, 1, |values, cost| {
        search(values, cost, |text, part| text.ends_with(part))
    }),
    method_function("indexOf", 1, 2, |values, cost| {
        index_of(values, cost, false)
    }),
    method_function("join", 0, 1, join),
    method_function("lastIndexOf", 1, 2, |values, cost| {
        index_of(values, cost, true)
    }),
    method_function("lowerAscii", 0, 0, |values, cost| {
        change(values, cost, |text| text.to_ascii_lowercase())
    }),
    method_function("replace", 2, 3, replace),
    method_function("split", 1, 2, split),
    method_function("startsWith", 1, 1, |values, cost| {
        search(values, cost, |text, part| text.starts_with(part))
    }),
    free_function("strings.quote", 1, 1, |values, cost| {
        change(values, cost, quote)
    }),
    method_function("substring", 1, 2, substring),
    method_function("trim", 0, 0, |values, cost| {
        change(values, cost, |text| text.trim().to_owned())
    }),
    method_function("upperAscii", 0, 0, |values, cost| {
        change(values, cost, |text| text.to_ascii_uppercase())
    }),
];

fn search(
    values: &[Value],
    cost: &mut Cost<'_>,
    search: fn(&str, &str) -> bool,
) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    let part = pattern(&values[1], cost)?;
    cost.spend_reading(own.len())?;
    Ok(search(&own, &part).into())
}

fn change(
    values: &[Value],
    cost: &mut Cost<'_>,
    change: fn(&str) -> String,
) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    cost.spend_memory(own.len())?;
    Ok(change(&own).into())
}

/// Reads a search string, and charges for preprocessing it.
fn pattern<'v>(value: &'v Value, cost: &mut Cost<'_>) -> Result<Cow<'v, str>, Failure> {
    let pattern = text(value, cost)?;
    cost.spend(pattern.len() as u64 / 4)?;
    Ok(pattern)
}

/// Returns the byte position of a character, or the length of the text.
fn byte_position(text: &str, character: usize) -> usize {
    if text.is_ascii() {
        return character.min(text.len());
    }
    text.char_indices()
        .nth(character)
        .map_or(text.len(), |(at, _)| at)
}

fn char_at(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    cost.spend_reading(own.len() * 8)?;
    let at = position(&values[1], own.chars().count(), cost)?;
    let rest = &own[byte_position(&own, at)..];
    Ok(rest
        .chars()
        .next()
        .map(String::from)
        .unwrap_or_default()
        .into())
}

/// Returns the position of a substring, or -1.
fn index_of(values: &[Value], cost: &mut Cost<'_>, is_last: bool) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    let part = pattern(&values[1], cost)?;
    cost.spend_reading(own.len() * 8)?;
    let found = match (values.get(2), is_last) {
        (None, false) => own.find(&*part),
        (None, true) => own.rfind(&*part),
        (Some(from), _) => {
            let from = byte_position(&own, position(from, own.chars().count(), cost)?);
            if is_last {
                // A match may begin at `from`, and end after it.
                own[..own.floor_char_boundary(from + part.len())].rfind(&*part)
            } else {
                own[from..].find(&*part).map(|at| at + from)
            }
        }
    };
    let characters = found.map(|at| own[..at].chars().count());
    Ok(characters
        .and_then(|count| i64::try_from(count).ok())
        .unwrap_or(-1)
        .into())
}

fn join(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, Failure> {
    let separator = values
        .get(1)
        .map(|separator| text(separator, cost))
        .transpose()?
        .unwrap_or_default();
    let mut joined = String::new();
    for (index, element) in list(&values[0])?.enumerate() {
        let element = element
            .read_plain(cost)?
            .ok_or_else(|| wrong_type(&element, "texts or numbers"))?;
        cost.spend_memory(element.len() + separator.len())?;
        if index > 0 {
            joined.push_str(&separator);
        }
        joined.push_str(&element);
    }
    Ok(joined.into())
}

/// Reads a limit argument. A negative value means no limit.
fn limit(value: Option<&Value>, cost: &mut Cost<'_>) -> Result<usize, Failure> {
    Ok(
        usize::try_from(value.map_or(Ok(-1), |limit| to_integer(limit, cost))?)
            .unwrap_or(usize::MAX),
    )
}

fn replace(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    let old = pattern(&values[1], cost)?;
    let new = text(&values[2], cost)?;
    let limit = limit(values.get(3), cost)?;
    cost.spend_reading(own.len() * 8)?;
    let count = own.matches(&*old).take(limit).count();
    cost.spend_memory(own.len().saturating_add(count.saturating_mul(new.len())))?;
    Ok(own.replacen(&*old, &new, count).into())
}

fn split(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    let separator = pattern(&values[1], cost)?;
    let limit = limit(values.get(2), cost)?;
    cost.spend_reading(own.len() * 8)?;
    if separator.is_empty() {
        let count = own.chars().count().min(limit);
        cost.spend_memory(own.len() + count * size_of::<Value>())?;
        let mut rest = &*own;
        let mut parts = Vec::with_capacity(count);
        while let Some(character) = rest.chars().next() {
            // The last part contains the rest.
            let length = if parts.len() + 1 == limit {
                rest.len()
            } else {
                character.len_utf8()
            };
            if parts.len() == limit {
                break;
            }
            parts.push(Value::from(&rest[..length]));
            rest = &rest[length..];
        }
        return Ok(parts.into());
    }

    let count = own
        .matches(&*separator)
        .count()
        .saturating_add(1)
        .min(limit);
    cost.spend_memory(own.len() + count * size_of::<Value>())?;
    Ok(own.splitn(limit, &*separator).collect())
}

fn substring(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, Failure> {
    let own = text(&values[0], cost)?;
    cost.spend_reading(own.len() * 8)?;
    let length = own.chars().count();
    let start = position(&values[1], length, cost)?;
    let end = values
        .get(2)
        .map_or(Ok(length), |end| position(end, length, cost))?;
    if start > end {
        return Err(Failure::invalid(
            "the start of the substring is after its end",
        ));
    }

    let part = &own[byte_position(&own, start)..byte_position(&own, end)];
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
