//! Functions for objects and JSON.

use bytes::Bytes;

use super::{Function, list, method_function, text, wrong_type};
use crate::{EvalError, Value, cost::Cost, value::MemberFilter};

pub(super) const FUNCTIONS: [Function; 5] = [
    method_function("merge", 1..=1, merge),
    method_function("omit", 1..=usize::MAX, |values, cost| {
        filter(values, MemberFilter::Omit, cost)
    }),
    method_function("parseJson", 0..=0, parse_json),
    method_function("pick", 1..=usize::MAX, |values, cost| {
        filter(values, MemberFilter::Pick, cost)
    }),
    method_function("toJson", 0..=0, to_json),
];

fn merge(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let [left, right] = values else {
        return Err(EvalError::missing());
    };
    if let Some(merged) = left.merge(right, cost)? {
        return Ok(merged);
    }
    let not_an_object = if left.is_object() { right } else { left };
    Err(wrong_type(not_an_object, "an object"))
}

/// Implements `pick` and `omit`. The names are separate arguments, or one list.
fn filter(values: &[Value], filter: MemberFilter, cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let (receiver, names) = values.split_first().ok_or_else(EvalError::missing)?;
    if receiver.list().is_none() && !receiver.is_object() {
        return Err(wrong_type(receiver, "an object, or a list of objects"));
    }

    let names = match names {
        [names] if names.list().is_some() => {
            cost.spend_memory(list(names)?.size() * size_of::<Value>())?;
            list(names)?.collect()
        }
        names => names.to_vec(),
    };
    if let Some(wrong) = names.iter().find(|name| name.raw_text().is_none()) {
        return Err(wrong_type(wrong, "a string"));
    }
    receiver.filter_members(names.into_iter(), filter, cost)
}

fn parse_json(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let json = text(&values[0], cost)?;
    cost.spend_memory(json.len().saturating_mul(2))?;
    cost.spend_memory(Value::json_memory(json.as_bytes()))?;

    let json = Bytes::copy_from_slice(json.as_bytes());
    // JSON within a string of a strict document is just as untrusted.
    let parsed = if values[0].is_strict() {
        Value::from_strict_json(json)
    } else {
        Value::from_json(json)
    };
    parsed.map_err(|error| EvalError::invalid(format!("this string is not JSON: {error}")))
}

fn to_json(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let size = values[0].measure(cost)?;
    cost.spend_memory(size)?;
    Ok(String::from_utf8_lossy(&values[0].to_json()).into())
}
