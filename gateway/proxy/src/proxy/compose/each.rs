//! Steps that send one request for each element of a list.

use std::collections::HashMap;

use expression::Value;
use futures::{StreamExt, stream::FuturesUnordered};
use gateway_core::support::timer::CoarseInstant;

use super::{
    call::Call,
    effort::CpuBudget,
    facts::Item,
    failure::{Cause, StepFailure},
    large,
    run::{Finished, Run, Targets},
};
use crate::plan::compose::Each;

/// The deduplicated requests of a step.
struct Calls {
    unique: Vec<Call>,
    /// For each element, the index in `unique`, or why its expressions have failed.
    by_element: Vec<Result<usize, StepFailure>>,
}

/// Sends the requests for all elements, and returns the list of responses, or of elements with
/// their responses. Returns `None` if there is no list and the step is optional.
pub(super) async fn run<T: Targets>(
    run: &Run<'_, T>,
    at: usize,
    each: &Each,
    ends_at: Option<CoarseInstant>,
) -> Result<Option<Finished>, StepFailure> {
    let step = &run.composition.steps[at];
    let list = large::run(&each.list, &run.facts(None), &CpuBudget::new(1, 0)).await?;
    if list.is_null() && step.optional {
        // The list comes from an optional step that has no value.
        return Ok(None);
    }

    let elements = list.elements_up_to(each.calls_max).ok_or_else(|| {
        let why = format!(
            "`in` is not a list of at most {} elements: see max_calls",
            each.calls_max
        );
        run.facts(None).invalid_value(each.list.names(), why)
    })?;

    // All requests are built before the first is sent: nothing is sent if a required value is
    // missing.
    let calls = build(run, at, each, &elements).await?;
    let mut responses: Vec<Option<Result<Value, StepFailure>>> = vec![None; calls.unique.len()];
    let mut sizes = vec![0; calls.unique.len()];
    let mut running = FuturesUnordered::new();
    let mut waiting = calls.unique.into_iter().enumerate();
    loop {
        while running.len() < each.parallel
            && let Some((index, call)) = waiting.next()
        {
            running.push(async move { (index, run.send(at, call, ends_at).await) });
        }

        let Some((index, response)) = running.next().await else {
            break;
        };
        let value = match response {
            Ok(response) => run.read(step, response).await.map(|(read, size)| {
                sizes[index] = size;
                read.value
            }),
            Err(failure) => Err(failure),
        };
        if let Err(failure) = &value
            && !step.optional
        {
            return Err(failure.clone());
        }
        responses[index] = Some(value);
    }

    drop(running);
    // A deduplicated response occurs several times in the value.
    let bytes = calls
        .by_element
        .iter()
        .flatten()
        .fold(0_usize, |sum, index| sum.saturating_add(sizes[*index]));
    if bytes > run.composition.bytes_max {
        return Err(Cause::TooLarge.into());
    }

    let mut failure = None;
    let values = calls.by_element.into_iter().map(|call| {
        let response = call.and_then(|index| {
            responses[index]
                .clone()
                .unwrap_or_else(|| Ok(Value::null()))
        });
        response.unwrap_or_else(|failed| {
            if !failed.is_not_found() {
                failure = Some(failed);
            }
            Value::null()
        })
    });
    let values: Vec<Value> = values.collect();
    let value = match &each.add {
        None => Value::from(values),
        Some(member) => {
            let bytes = bytes.saturating_add(list.memory());
            let value =
                large::add_members(elements, values, member, bytes, run.composition.bytes_max)
                    .await?;
            run.targets.reserve(value.memory())?;
            value
        }
    };
    Ok(Some(Finished {
        value: value.into(),
        failure,
    }))
}

/// Builds the requests for all elements. In an optional step, an expression may fail for some of
/// them.
async fn build<T: Targets>(
    run: &Run<'_, T>,
    at: usize,
    each: &Each,
    elements: &[Value],
) -> Result<Calls, StepFailure> {
    let step = &run.composition.steps[at];
    let mut calls = Calls {
        unique: Vec::new(),
        by_element: Vec::with_capacity(elements.len()),
    };
    let mut known: HashMap<Call, usize, ahash::RandomState> = HashMap::default();
    let mut bytes = 0_usize;
    let effort = CpuBudget::for_step(step, elements.len());
    for value in elements {
        let item = Item {
            value,
            is_client_controlled: each.is_client_controlled,
        };
        let call = match Call::build(step, &run.facts(Some(item)), &effort).await {
            Ok(call) => call,
            Err(failure) if step.optional => {
                calls.by_element.push(Err(failure));
                continue;
            }
            Err(failure) => return Err(failure),
        };
        bytes = bytes.saturating_add(call.body.len());
        if bytes > run.composition.bytes_max {
            return Err(Cause::TooLarge.into());
        }
        run.targets.reserve(call.body.len())?;

        let next = calls.unique.len();
        let index = if call.is_shareable(&step.method) {
            *known.entry(call.clone()).or_insert(next)
        } else {
            next
        };
        if index == next {
            calls.unique.push(call);
        }
        calls.by_element.push(Ok(index));
    }
    Ok(calls)
}
