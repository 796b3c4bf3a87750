//! The functions of the language, by topic.

mod convert;
mod crypto;
mod encoding;
mod format;
mod list;
mod math;
mod object;
mod optional;
mod text;
mod time;

use std::{borrow::Cow, ops::RangeInclusive};

pub(crate) use list::sort_by_keys;

use crate::{
    EvalError, Value,
    cost::Cost,
    value::{Elements, Kind, Number},
};

/// A built-in function. It must charge its cost before any long work.
#[derive(Debug)]
pub(crate) struct Function {
    /// The name, with its namespace: `size`, `math.ceil`.
    pub(crate) name: &'static str,
    style: CallStyle,
    /// The allowed numbers of arguments, not counting the receiver.
    pub(crate) argument_counts: RangeInclusive<usize>,
    /// The implementation. A method gets its receiver as the first argument.
    pub(crate) run: Implementation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallStyle {
    /// `value.name()`
    Method,
    /// `name(value)`
    Global,
}

type Implementation = fn(&[Value], &mut Cost<'_>) -> Result<Value, EvalError>;

/// Returns a function that is called as `value.name(…)`.
const fn method_function(
    name: &'static str,
    argument_counts: RangeInclusive<usize>,
    run: Implementation,
) -> Function {
    Function {
        name,
        style: CallStyle::Method,
        argument_counts,
        run,
    }
}

/// Returns a function that is called as `name(…)`.
const fn free_function(
    name: &'static str,
    argument_counts: RangeInclusive<usize>,
    run: Implementation,
) -> Function {
    Function {
        name,
        style: CallStyle::Global,
        argument_counts,
        run,
    }
}

const TOPICS: [&[Function]; 10] = [
    &convert::FUNCTIONS,
    &crypto::FUNCTIONS,
    &encoding::FUNCTIONS,
    &format::FUNCTIONS,
    &list::FUNCTIONS,
    &math::FUNCTIONS,
    &object::FUNCTIONS,
    &optional::FUNCTIONS,
    &text::FUNCTIONS,
    &time::FUNCTIONS,
];

fn all() -> impl Iterator<Item = &'static Function> {
    TOPICS.into_iter().flatten()
}

/// Returns the function that is called as `value.name(…)`.
pub(crate) fn method(name: &str) -> Option<&'static Function> {
    all().find(|function| function.style == CallStyle::Method && function.name == name)
}

/// Returns the function that is called as `name(…)`.
pub(crate) fn global(name: &str) -> Option<&'static Function> {
    all().find(|function| function.style == CallStyle::Global && function.name == name)
}

/// True for a function namespace, such as `math` in `math.ceil`.
pub(crate) fn is_namespace(name: &str) -> bool {
    matches!(
        name,
        "base64" | "base64url" | "cel" | "hex" | "hmac" | "lists" | "math" | "optional" | "strings"
    )
}

/// Returns the names of all functions.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    all().map(|function| function.name)
}

/// Returns the error for an argument of the wrong type.
#[cold]
fn wrong_type(value: &Value, needed: &str) -> EvalError {
    EvalError::invalid(format!("expected {needed}, not {}", value.describe()))
}

/// Reads an argument that must be a string.
fn text<'v>(value: &'v Value, cost: &mut Cost<'_>) -> Result<Cow<'v, str>, EvalError> {
    value
        .read_text(cost)?
        .ok_or_else(|| wrong_type(value, "a string"))
}

/// Returns bytes, or a text as UTF-8.
fn binary<'v>(value: &'v Value, cost: &mut Cost<'_>) -> Result<Cow<'v, [u8]>, EvalError> {
    if let Kind::Bytes(bytes) = &value.0 {
        return Ok(Cow::Borrowed(&bytes[..]));
    }
    match value.read_text(cost)? {
        Some(Cow::Borrowed(text)) => Ok(Cow::Borrowed(text.as_bytes())),
        Some(Cow::Owned(text)) => Ok(Cow::Owned(text.into_bytes())),
        None => Err(wrong_type(value, "a string or bytes")),
    }
}

/// Reads an argument that must be a number.
fn number(value: &Value, cost: &mut Cost<'_>) -> Result<Number, EvalError> {
    value
        .read_number(cost)?
        .ok_or_else(|| wrong_type(value, "a number"))
}

/// Reads an argument that must be a list.
fn list(value: &Value) -> Result<Elements<'_>, EvalError> {
    value.list().ok_or_else(|| wrong_type(value, "a list"))
}

/// Reads an argument that must be an integer.
fn to_integer(value: &Value, cost: &mut Cost<'_>) -> Result<i64, EvalError> {
    number(value, cost)?
        .to_int()
        .ok_or_else(|| EvalError::invalid("expected an integer"))
}

/// Reads an index into a string or list. The index may equal the length.
fn position(value: &Value, length: usize, cost: &mut Cost<'_>) -> Result<usize, EvalError> {
    match usize::try_from(to_integer(value, cost)?) {
        Ok(position) if position <= length => Ok(position),
        _ => Err(EvalError::invalid(
            "a position is outside the string or list",
        )),
    }
}
