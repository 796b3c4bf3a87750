//! Functions for numbers.

use std::cmp::Ordering;

use super::{Function, free_function, list, method_function, number, to_integer};
use crate::{
    EvalError, Value,
    cost::Cost,
    value::{Kind, Number, Operation},
};

pub(super) const FUNCTIONS: [Function; 19] = [
    free_function("math.abs", 1..=1, absolute),
    free_function("math.bitAnd", 2..=2, |values, cost| {
        bitwise(values, cost, |a, b| a & b)
    }),
    free_function("math.bitNot", 1..=1, |values, cost| {
        match number(&values[0], cost)? {
            Number::Uint(value) => Ok(Number::Uint(!value).into()),
            _ => Ok((!to_integer(&values[0], cost)?).into()),
        }
    }),
    free_function("math.bitOr", 2..=2, |values, cost| {
        bitwise(values, cost, |a, b| a | b)
    }),
    free_function("math.bitShiftLeft", 2..=2, |values, cost| {
        shift(values, cost, u64::checked_shl)
    }),
    free_function("math.bitShiftRight", 2..=2, |values, cost| {
        shift(values, cost, u64::checked_shr)
    }),
    free_function("math.bitXor", 2..=2, |values, cost| {
        bitwise(values, cost, |a, b| a ^ b)
    }),
    free_function("math.ceil", 1..=1, |values, cost| {
        round(values, cost, f64::ceil)
    }),
    free_function("math.floor", 1..=1, |values, cost| {
        round(values, cost, f64::floor)
    }),
    free_function("math.greatest", 1..=usize::MAX, |values, cost| {
        min_or_max(values, Ordering::Greater, cost)
    }),
    free_function("math.isFinite", 1..=1, |values, cost| {
        classify(values, cost, f64::is_finite)
    }),
    free_function("math.isInf", 1..=1, |values, cost| {
        classify(values, cost, f64::is_infinite)
    }),
    free_function("math.isNaN", 1..=1, |values, cost| {
        classify(values, cost, f64::is_nan)
    }),
    free_function("math.least", 1..=usize::MAX, |values, cost| {
        min_or_max(values, Ordering::Less, cost)
    }),
    free_function("math.round", 1..=1, |values, cost| {
        round(values, cost, f64::round)
    }),
    free_function("math.sign", 1..=1, sign),
    free_function("math.sqrt", 1..=1, |values, cost| {
        Ok(number(&values[0], cost)?.to_double().sqrt().into())
    }),
    free_function("math.trunc", 1..=1, |values, cost| {
        round(values, cost, f64::trunc)
    }),
    method_function("sum", 0..=0, sum),
];

fn absolute(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let number = number(&values[0], cost)?;
    let is_negative = number.compare(Number::Int(0)) == Some(Ordering::Less);
    let number = if is_negative {
        number.negate().map_err(EvalError::invalid)?
    } else {
        number
    };
    Ok(number.into())
}

fn sign(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let number = number(&values[0], cost)?;
    let sign = match number.compare(Number::Int(0)) {
        Some(Ordering::Less) => -1,
        Some(Ordering::Equal) => 0,
        Some(Ordering::Greater) => 1,
        // The sign of NaN is NaN.
        None => return Ok(number.into()),
    };
    Ok(match number {
        Number::Int(_) => i64::from(sign).into(),
        Number::Uint(_) => Number::Uint(u64::from(sign == 1)).into(),
        Number::Double(_) => f64::from(sign).into(),
    })
}

fn classify(
    values: &[Value],
    cost: &mut Cost<'_>,
    test: fn(f64) -> bool,
) -> Result<Value, EvalError> {
    Ok(test(number(&values[0], cost)?.to_double()).into())
}

/// Rounds a double. Integers are returned unchanged.
fn round(values: &[Value], cost: &mut Cost<'_>, round: fn(f64) -> f64) -> Result<Value, EvalError> {
    Ok(match number(&values[0], cost)? {
        Number::Double(value) => round(value).into(),
        number => number.into(),
    })
}

fn bitwise(
    values: &[Value],
    cost: &mut Cost<'_>,
    operation: fn(u64, u64) -> u64,
) -> Result<Value, EvalError> {
    if let (Value(Kind::Uint(a)), Value(Kind::Uint(b))) = (&values[0], &values[1]) {
        return Ok(Number::Uint(operation(*a, *b)).into());
    }
    let a = to_integer(&values[0], cost)?;
    let b = to_integer(&values[1], cost)?;
    Ok(operation(a.cast_unsigned(), b.cast_unsigned())
        .cast_signed()
        .into())
}

/// Shifts the bits of an integer, without sign extension. A distance of 64 or more gives 0.
fn shift(
    values: &[Value],
    cost: &mut Cost<'_>,
    operation: fn(u64, u32) -> Option<u64>,
) -> Result<Value, EvalError> {
    let distance = to_integer(&values[1], cost)?;
    let distance = u32::try_from(distance)
        .map_err(|_| EvalError::invalid("expected a positive number of bits"))?;
    if let Value(Kind::Uint(value)) = &values[0] {
        return Ok(Number::Uint(operation(*value, distance).unwrap_or(0)).into());
    }
    let value = to_integer(&values[0], cost)?.cast_unsigned();
    Ok(operation(value, distance).unwrap_or(0).cast_signed().into())
}

/// Returns the greatest or least of the arguments, or of the elements of a list.
fn min_or_max(values: &[Value], wanted: Ordering, cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    if let [argument] = values
        && let Some(elements) = argument.list()
    {
        return find_extreme(elements, wanted, cost);
    }
    find_extreme(values.iter().cloned(), wanted, cost)
}

/// Returns the first of the greatest or least numbers, with its original spelling.
fn find_extreme(
    candidates: impl Iterator<Item = Value>,
    wanted: Ordering,
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    let mut best: Option<(Number, Value)> = None;
    for value in candidates {
        cost.spend(1)?;
        let number = number(&value, cost)?;
        let is_better = best
            .as_ref()
            .is_none_or(|(best, _)| number.compare(*best) == Some(wanted));
        if is_better {
            best = Some((number, value));
        }
    }

    best.map(|(_, value)| value)
        .ok_or_else(|| EvalError::invalid("the list is empty"))
}

/// Adds the elements of a list. The sum of an empty list is 0.
fn sum(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let mut sum = Number::Int(0);
    for element in list(&values[0])? {
        cost.spend(1)?;
        sum = sum
            .calculate(Operation::Add, number(&element, cost)?)
            .map_err(EvalError::invalid)?;
    }
    Ok(sum.into())
}
