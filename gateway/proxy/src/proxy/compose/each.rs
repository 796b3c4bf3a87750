//! Steps that send one request for each element of a list.

use std::collections::HashMap;

use expression::Value;
use futures::{StreamExt, stream::FuturesUnordered};
use gateway_core::support::timer::CoarseInstant;
use gateway_routes::compose::Each;

use super::{
    call::Call,
    effort::CpuBudget,
    facts::Item,
    failure::{Cause, StepFailure},
    large,
    run::{Finished, Run, Targets},
};

/// The deduplicated requests of a step.
struct Calls {
    unique: Vec<Call>,
    /// For each element, the index in `unique`, or why its expressions have failed.
    by_element: Vec<Result<usize, StepFailure>>,
}

/// The result of one deduplicated request.
#[derive(Clone)]
struct Reply {
    value: Result<Value, StepFailure>,
    /// The decompressed size of the response body.
    bytes: usize,
}

/// Sends the requests for all elements, and returns the list of responses, or of elements with
/// their responses. Returns `None` if there is no list and the step is optional.
pub(super) async fn run<T: Targets>(
    run: &Run<'_, T>,
    step_index: usize,
    each: &Each,
    ends_at: Option<CoarseInstant>,
) -> Result<Option<Finished>, StepFailure> {
    let step = &run.composition.steps[step_index];
    let list = large::run(&each.list, &run.facts(None), &CpuBudget::for_one_value()).await?;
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
    let calls = build_calls(run, step_index, each, &elements).await?;
    let replies = send_all(run, step_index, each, calls.unique, ends_at).await?;

    // A deduplicated response occurs several times in the value.
    let bytes = calls
        .by_element
        .iter()
        .flatten()
        .map(|index| replies[*index].bytes)
        .fold(0, usize::saturating_add);
    if bytes > run.composition.bytes_max {
        return Err(Cause::TooLarge.into());
    }

    let mut failure = None;
    let mut values = Vec::with_capacity(calls.by_element.len());
    for call in calls.by_element {
        match call.and_then(|index| replies[index].value.clone()) {
            Ok(value) => values.push(value),
            Err(failed) => {
                values.push(Value::null());
                // A 404 or 410 leaves the element null, but the response still counts as complete.
                if !failed.is_not_found() {
                    failure = Some(failed);
                }
            }
        }
    }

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

/// Sends the requests, at most `each.parallel` at a time, and returns their results in the same
/// order. A required step ends at its first failure.
async fn send_all<T: Targets>(
    run: &Run<'_, T>,
    step_index: usize,
    each: &Each,
    calls: Vec<Call>,
    ends_at: Option<CoarseInstant>,
) -> Result<Vec<Reply>, StepFailure> {
    let step = &run.composition.steps[step_index];
    let placeholder = Reply {
        value: Ok(Value::null()),
        bytes: 0,
    };
    let mut replies = vec![placeholder; calls.len()];
    let mut running = FuturesUnordered::new();
    let mut waiting = calls.into_iter().enumerate();
    loop {
        while running.len() < each.parallel
            && let Some((index, call)) = waiting.next()
        {
            running.push(async move { (index, run.send(step_index, call, ends_at).await) });
        }

        let Some((index, response)) = running.next().await else {
            return Ok(replies);
        };
        let parsed = match response {
            Ok(response) => run.read(step, response).await,
            Err(failure) => Err(failure),
        };
        match parsed {
            Ok((parsed, bytes)) => {
                replies[index] = Reply {
                    value: Ok(parsed.value),
                    bytes,
                };
            }
            Err(failure) if step.optional => replies[index].value = Err(failure),
            Err(failure) => return Err(failure),
        }
    }
}

/// Builds the requests for all elements. In an optional step, an expression may fail for some of
/// them.
async fn build_calls<T: Targets>(
    run: &Run<'_, T>,
    step_index: usize,
    each: &Each,
    elements: &[Value],
) -> Result<Calls, StepFailure> {
    let step = &run.composition.steps[step_index];
    let mut calls = Calls {
        unique: Vec::new(),
        by_element: Vec::with_capacity(elements.len()),
    };
    let mut index_by_call: HashMap<Call, usize, ahash::RandomState> = HashMap::default();
    let mut bytes = 0_usize;
    let cpu_budget = CpuBudget::for_step(step, elements.len());
    for value in elements {
        let item = Item {
            value,
            is_client_controlled: each.is_client_controlled,
        };
        let call = match Call::build(step, &run.facts(Some(item)), &cpu_budget).await {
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

        let new_index = calls.unique.len();
        let index = if call.is_shareable(&step.method) {
            *index_by_call.entry(call.clone()).or_insert(new_index)
        } else {
            new_index
        };
        if index == new_index {
            calls.unique.push(call);
        }
        calls.by_element.push(Ok(index));
    }
    Ok(calls)
}
