//! Functions for lists.

use super::{Function, free_function, list, method_function, position, to_integer};
use crate::{
    EvalError, Value,
    cost::Cost,
    value::{Index, Sortable},
};

pub(super) const FUNCTIONS: [Function; 8] = [
    method_function("distinct", 0..=0, distinct),
    method_function("first", 0..=0, |values, _| {
        Ok(Value::optional(list(&values[0])?.next()))
    }),
    method_function("flatten", 0..=1, flatten),
    method_function("last", 0..=0, |values, cost| {
        cost.spend_search(list(&values[0])?.size())?;
        Ok(Value::optional(list(&values[0])?.last()))
    }),
    free_function("lists.range", 1..=1, range),
    method_function("reverse", 0..=0, reverse),
    method_function("slice", 2..=2, slice),
    method_function("sort", 0..=0, sort),
];

/// Returns the elements of a list, and adds the memory of a new list to the cost.
fn copy_elements(value: &Value, cost: &mut Cost<'_>) -> Result<Vec<Value>, EvalError> {
    cost.spend_memory(list(value)?.size() * size_of::<Value>())?;
    Ok(list(value)?.collect())
}

fn distinct(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let mut unique = Index::default();
    for element in list(&values[0])? {
        cost.spend_memory(size_of::<Value>())?;
        if unique.find(&element, cost)?.is_none() {
            unique.add(element, cost)?;
        }
    }
    Ok(unique.into_values().into())
}

fn flatten(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let levels = match values.get(1) {
        Some(levels) => to_integer(levels, cost)?,
        None => 1,
    };
    let mut levels =
        u8::try_from(levels).map_err(|_| EvalError::invalid("expected up to 255 levels"))?;

    let mut elements = copy_elements(&values[0], cost)?;
    while levels > 0 && elements.iter().any(|element| element.list().is_some()) {
        levels -= 1;
        let mut flat = Vec::new();
        for element in elements {
            match element.list() {
                Some(nested) => {
                    cost.spend_memory(nested.size() * size_of::<Value>())?;
                    flat.extend(nested);
                }
                None => {
                    cost.spend_memory(size_of::<Value>())?;
                    flat.push(element);
                }
            }
        }
        elements = flat;
    }
    Ok(elements.into())
}

fn range(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let end = to_integer(&values[0], cost)?;
    let size =
        usize::try_from(end).map_err(|_| EvalError::invalid("expected a positive number"))?;
    cost.spend_memory(size.saturating_mul(size_of::<Value>()))?;
    Ok((0..end).collect())
}

/// Reverses a list or a string.
fn reverse(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    if let Some(text) = values[0].read_text(cost)? {
        cost.spend_memory(text.len())?;
        return Ok(text.chars().rev().collect::<String>().into());
    }
    let mut elements = copy_elements(&values[0], cost)?;
    elements.reverse();
    Ok(elements.into())
}

fn slice(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let elements = list(&values[0])?;
    let size = elements.size();
    cost.spend_search(size)?;

    let start = position(&values[1], size, cost)?;
    let end = position(&values[2], size, cost)?;
    let Some(count) = end.checked_sub(start) else {
        return Err(EvalError::invalid(
            "the start of the slice is after its end",
        ));
    };
    cost.spend_memory(count * size_of::<Value>())?;
    Ok(elements.skip(start).take(count).collect())
}

fn sort(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let pairs: Vec<_> = copy_elements(&values[0], cost)?
        .into_iter()
        .map(|element| (element.clone(), element))
        .collect();
    sort_by_keys(&pairs, cost)
}

/// Returns the values in the order of their keys, which must all be numbers, strings or booleans.
pub(crate) fn sort_by_keys(
    pairs: &[(Value, Value)],
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    cost.spend_memory(pairs.len() * size_of::<(Sortable<'_>, &Value)>())?;
    let mut sorted: Vec<(Sortable<'_>, &Value)> = Vec::with_capacity(pairs.len());
    let mut bytes: usize = 0;
    for (key, value) in pairs {
        let first_key = sorted.first().map(|(key, _)| *key);
        let key = key
            .sortable(cost)?
            .filter(|key| first_key.is_none_or(|first| first.is_comparable(key)));
        let Some(key) = key else {
            return Err(EvalError::invalid(
                "only lists of numbers, of strings or of booleans can be sorted",
            ));
        };
        // No comparison with this key reads more than a comparison with itself.
        bytes = bytes.saturating_add(key.work_to_order(&key));
        sorted.push((key, value));
    }

    // Charges all comparisons up front, because the comparator can't fail. Each round compares each
    // key about once.
    let rounds = u64::from(pairs.len().max(1).ilog2()) + 1;
    let ticks_per_round = 2 * pairs.len() as u64 + bytes as u64 / 16;
    cost.spend(rounds.saturating_mul(ticks_per_round))?;
    sorted.sort_by(|(a, _), (b, _)| a.total_order(b));
    Ok(sorted.into_iter().map(|(_, value)| value.clone()).collect())
}
