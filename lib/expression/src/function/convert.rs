//! Conversions between types.

use bytes::Bytes;

use super::{Function, free_function, method_function, number, wrong_type};
use crate::{
    EvalError, Value,
    cost::Cost,
    value::{Kind, Number},
};

pub(super) const FUNCTIONS: [Function; 10] = [
    free_function("bool", 1..=1, to_bool),
    free_function("bytes", 1..=1, to_bytes),
    free_function("double", 1..=1, to_double),
    free_function("dyn", 1..=1, |values, _| Ok(values[0].clone())),
    free_function("int", 1..=1, to_int),
    free_function("uint", 1..=1, to_uint),
    free_function("size", 1..=1, size),
    method_function("size", 0..=0, size),
    free_function("string", 1..=1, to_string),
    free_function("type", 1..=1, |values, _| {
        Ok(Value(Kind::Type(values[0].type_of())))
    }),
];

/// Some numbers with more digits are very slow to parse.
const FAST_DIGITS_MAX: usize = 19;
const SLOW_PARSE_TICKS: u64 = 1_000;

#[cold]
fn conversion_error(expected: &str) -> EvalError {
    EvalError::invalid(format!("this string is not {expected}"))
}

fn to_bool(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let value = &values[0];
    if value.as_bool().is_some() {
        return Ok(value.clone());
    }
    match value.read_text(cost)?.as_deref() {
        Some("true" | "True" | "TRUE" | "t" | "1") => Ok(true.into()),
        Some("false" | "False" | "FALSE" | "f" | "0") => Ok(false.into()),
        Some(_) => Err(conversion_error("a boolean")),
        None => Err(wrong_type(value, "a string")),
    }
}

fn to_bytes(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    if let Kind::Bytes(_) = &values[0].0 {
        return Ok(values[0].clone());
    }
    let text = super::text(&values[0], cost)?;
    cost.spend_memory(text.len())?;
    Ok(Bytes::copy_from_slice(text.as_bytes()).into())
}

fn to_double(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let Some(text) = values[0].read_text(cost)? else {
        return Ok(number(&values[0], cost)?.to_double().into());
    };

    cost.spend_memory(text.len())?;
    if text.len() > FAST_DIGITS_MAX {
        cost.spend(SLOW_PARSE_TICKS)?;
    }
    text.parse::<f64>()
        .map(Value::from)
        .map_err(|_| conversion_error("a number"))
}

fn to_int(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    if let Some(text) = values[0].read_text(cost)? {
        cost.spend_memory(text.len())?;
        return text
            .parse::<i64>()
            .map(Value::from)
            .map_err(|_| conversion_error("an integer"));
    }

    let number = match number(&values[0], cost)? {
        Number::Double(value) => Number::Double(value.trunc()),
        number => number,
    };
    number
        .to_int()
        .map(Value::from)
        .ok_or_else(|| EvalError::invalid("the number is too large or too small"))
}

fn to_uint(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let value = match values[0].read_text(cost)? {
        Some(text) => {
            cost.spend_memory(text.len())?;
            text.parse()
                .map_err(|_| conversion_error("an unsigned integer"))?
        }
        None => {
            let number = number(&values[0], cost)?;
            number
                .to_uint()
                .ok_or_else(|| EvalError::invalid("the number is negative or too large"))?
        }
    };
    Ok(Number::Uint(value).into())
}

fn to_string(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    match &values[0].0 {
        Kind::Bytes(bytes) => {
            cost.spend_memory(bytes.len())?;
            std::str::from_utf8(bytes)
                .map(Value::from)
                .map_err(|_| EvalError::invalid("the bytes are not UTF-8"))
        }
        Kind::Type(value_type) => Ok(value_type.name().into()),
        _ if values[0].raw_text().is_some() => Ok(values[0].clone()),
        _ => match values[0].read_plain(cost)? {
            Some(text) => {
                cost.spend_memory(text.len())?;
                Ok(text.into())
            }
            None => Err(wrong_type(&values[0], "a string, a number or a boolean")),
        },
    }
}

fn size(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let value = &values[0];
    let size = if let Some(text) = value.read_text(cost)? {
        cost.spend_reading(text.len())?;
        text.chars().count()
    } else if let Some(elements) = value.list() {
        elements.size()
    } else if let Some(members) = value.object_members() {
        value.check_all_members(cost)?;
        members.size()
    } else if let Kind::Bytes(bytes) = &value.0 {
        // The length is known without a scan, so it is not charged.
        return Ok(i64::try_from(bytes.len()).unwrap_or(i64::MAX).into());
    } else {
        return Err(wrong_type(value, "a string, a list or an object"));
    };

    cost.spend_search(size)?;
    Ok(i64::try_from(size).unwrap_or(i64::MAX).into())
}
