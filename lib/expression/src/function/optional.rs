//! Optional values, as `body.?note` returns them.

use super::{Function, free_function, method_function, wrong_type};
use crate::{EvalError, Value, cost::Cost, value::Kind};

pub(super) const FUNCTIONS: [Function; 7] = [
    method_function("hasValue", 0..=0, |values, _| {
        Ok(optional_content(&values[0])?.is_some().into())
    }),
    free_function("optional.none", 0..=0, |_, _| Ok(Value::optional(None))),
    free_function("optional.of", 1..=1, |values, _| {
        Ok(Value::optional(Some(values[0].clone())))
    }),
    free_function("optional.ofNonZeroValue", 1..=1, of_non_zero_value),
    method_function("or", 1..=1, or),
    method_function("orValue", 1..=1, |values, _| {
        Ok(optional_content(&values[0])?.unwrap_or(&values[1]).clone())
    }),
    method_function("value", 0..=0, value),
];

/// Returns the content of an optional value.
fn optional_content(value: &Value) -> Result<Option<&Value>, EvalError> {
    match &value.0 {
        Kind::Optional(inner) => Ok(inner.as_deref()),
        _ => Err(wrong_type(value, "an optional value, such as body.?note")),
    }
}

fn of_non_zero_value(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    if is_empty(&values[0], cost)? {
        return Ok(Value::optional(None));
    }
    Ok(Value::optional(Some(values[0].clone())))
}

fn or(values: &[Value], _: &mut Cost<'_>) -> Result<Value, EvalError> {
    match optional_content(&values[0])? {
        Some(_) => Ok(values[0].clone()),
        None => Ok(values[1].clone()),
    }
}

fn value(values: &[Value], _: &mut Cost<'_>) -> Result<Value, EvalError> {
    optional_content(&values[0])?
        .cloned()
        .ok_or_else(EvalError::missing)
}

/// Returns true for null, false, 0, and empty strings, lists and objects.
fn is_empty(value: &Value, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
    if let Some(number) = value.read_number(cost)? {
        return Ok(number.to_double() == 0.0);
    }
    if let Some(text) = value.raw_text() {
        return Ok(text.size() == 0);
    }
    if let Some(mut elements) = value.list() {
        return Ok(elements.next().is_none());
    }
    if let Some(mut members) = value.object_members() {
        return Ok(members.next().is_none());
    }

    Ok(match &value.0 {
        Kind::Null | Kind::False | Kind::Optional(None) => true,
        Kind::Bytes(bytes) => bytes.is_empty(),
        _ => false,
    })
}
