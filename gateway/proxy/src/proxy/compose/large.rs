//! Offloads large documents and expensive expressions to a helper thread, so that they don't block
//! the worker.
//!
//! Large values stay serialised as JSON. Parsed lists and objects would need much more memory, and
//! the worker thread would have to free them.
//!
//! In this module, `max` is the field `compose.max` of the config: the size limit for all bodies of
//! a composition together.

use std::sync::Arc;

use bytes::Bytes;
use expression::{COST_ON_WORKER, EvalError, Facts, InvalidJson, Name, Program, Value};
use gateway_core::{
    message::{
        decoding::{BodyEncoding, DecodeError},
        reason::Reason,
    },
    support::{
        budget::{ComputationBudget, Shortage},
        helper,
    },
};
use gateway_routes::compose::names::{Source, source};
use http::HeaderMap;
use policy::facts::{FactSet, MessageFacts, RequestCopy, header};

use super::{
    effort::CpuBudget,
    facts::StepFacts,
    failure::{Cause, StepFailure},
};

/// A worker thread copies at most this many bytes itself.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// An expression's memory limit, as a multiple of `max`. Its inputs need up to 5 times `max` in
/// addition.
const MEMORY_PER_BYTE: usize = 10;
/// The maximum memory for the index of a parsed document, as a multiple of `max`. It is enough for
/// a document as dense as `[0,0,…]`.
const INDEX_PER_BYTE: usize = 4;
/// The lower bound on `max` when memory budgets are computed.
const BUDGET_BYTES_MIN: usize = 1 << 20;

/// A body to be parsed into a value.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) body: Bytes,
    pub(super) encoding: BodyEncoding,
    /// True if the body is plain text instead of JSON.
    pub(super) is_text: bool,
    /// The JSON members to keep. Empty means all.
    pub(super) pick: Arc<[Box<str>]>,
}

/// Why a body can't be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unreadable {
    Encoding(DecodeError),
    Json(InvalidJson),
    /// The text is not UTF-8.
    Text,
    /// The gateway is shutting down.
    Stopped,
}

impl Document {
    /// Returns the value and the decompressed body size, which may be at most `bytes_max`.
    pub(super) async fn read(self, bytes_max: usize) -> Result<(Value, usize), Unreadable> {
        let is_short = !self.encoding.is_long(self.body.len());
        compute(is_short, move || self.into_value(bytes_max))
            .await
            .unwrap_or(Err(Unreadable::Stopped))
    }

    fn into_value(self, bytes_max: usize) -> Result<(Value, usize), Unreadable> {
        let decoded = self
            .encoding
            .decode(self.body, bytes_max)
            .map_err(Unreadable::Encoding)?;
        let size = decoded.len();
        if self.is_text {
            let text = std::str::from_utf8(&decoded).map_err(|_| Unreadable::Text)?;
            return Ok((text.into(), size));
        }

        let value = parse(decoded, bytes_max)?;
        if self.pick.is_empty() {
            return Ok((value, size));
        }

        let picked = value.pick_json(&self.pick);
        // Free the full document before the picked members are parsed.
        drop(value);
        Value::from_json(picked)
            .map(|picked| (picked, size))
            .map_err(Unreadable::Json)
    }
}

/// Parses JSON, unless the index of its values would need too much memory for `bytes_max`.
fn parse(json: Bytes, bytes_max: usize) -> Result<Value, Unreadable> {
    if json.len() > helper::DOCUMENT_BYTES_MAX {
        let index_bytes_max = bytes_max.max(BUDGET_BYTES_MIN) * INDEX_PER_BYTE;
        if Value::json_memory(&json) > index_bytes_max {
            return Err(Unreadable::Encoding(DecodeError::TooLarge));
        }
    }
    Value::from_json(json).map_err(Unreadable::Json)
}

/// Runs `work` inline if it is short, and otherwise on a helper thread. Returns `None` if the
/// gateway is shutting down.
async fn compute<T: Send + 'static>(
    is_short: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if is_short {
        Some(work())
    } else {
        helper::run(work).await
    }
}

fn shutdown_failure() -> StepFailure {
    StepFailure::expression("the gateway is shutting down")
}

/// Evaluates an expression, inline if it is cheap and otherwise on a helper thread.
pub(super) async fn run(
    program: &Program,
    facts: &StepFacts<'_>,
    cpu_budget: &CpuBudget,
) -> Result<Value, StepFailure> {
    run_with(program, facts, cpu_budget, |program, facts, cost_max| {
        let value = program.run(facts, cost_max)?;
        let is_on_worker = cost_max <= COST_ON_WORKER;
        if is_on_worker {
            return Ok(value);
        }

        // On a helper thread, serialise the value, so that the worker need not free its parts.
        let json = value.to_json();
        if !facts.reserve(Value::json_memory(&json)) {
            return Err(EvalError::invalid("the result needs too much memory"));
        }
        Value::from_json(json).map_err(|error| EvalError::invalid(error.message))
    })
    .await
}

/// Evaluates an expression, and returns its value as JSON.
pub(super) async fn run_json(
    program: &Program,
    facts: &StepFacts<'_>,
    cpu_budget: &CpuBudget,
) -> Result<Vec<u8>, StepFailure> {
    run_with(program, facts, cpu_budget, |program, facts, cost_max| {
        program.run_json(facts, cost_max)
    })
    .await
}

/// Calls `evaluate` with a cost limit: on the worker first, and again on a helper thread if the
/// expression costs too much.
async fn run_with<T: Send + 'static>(
    program: &Program,
    facts: &StepFacts<'_>,
    cpu_budget: &CpuBudget,
    evaluate: fn(&Program, &dyn Facts, u64) -> Result<T, EvalError>,
) -> Result<T, StepFailure> {
    cpu_budget.yield_if_due().await;
    let cost_max = cpu_budget.body_cost_max;
    if let Some(result) = helper::try_here(cost_max, |cost_max| evaluate(program, facts, cost_max))
    {
        return result.map_err(|error| facts.explain(&error));
    }

    let snapshot = Snapshot::new(program, facts);
    let program = program.clone();
    let memory = facts.memory.clone();
    let bytes_max = facts.composition.bytes_max.max(BUDGET_BYTES_MIN) * MEMORY_PER_BYTE;
    let running = helper::run_for(move |waiter| {
        let budget = ComputationBudget::new(memory, bytes_max, waiter);
        let facts = HelperFacts {
            snapshot: &snapshot,
            budget: &budget,
        };
        let result = evaluate(&program, &facts, cost_max);
        match budget.shortage() {
            Some(Shortage::Memory) => Err(Cause::Gateway(Reason::Overloaded)),
            _ => Ok(result),
        }
    });

    // The errors, from the outside in: a shutdown, a lack of memory, and the expression's own.
    let completed = running.await.ok_or_else(shutdown_failure)?;
    let result = completed?;
    result.map_err(|error| facts.explain(&error))
}

/// Serialises a value as JSON.
pub(super) async fn write_json(
    value: Value,
    estimated_bytes: usize,
) -> Result<Vec<u8>, StepFailure> {
    compute(estimated_bytes <= COPIED_BYTES_MAX, move || value.to_json())
        .await
        .ok_or_else(shutdown_failure)
}

/// Adds each of the `values` to the corresponding element, under the name `member`.
/// `estimated_bytes` is the expected size of the result.
pub(super) async fn add_members(
    elements: Vec<Value>,
    values: Vec<Value>,
    member: &str,
    estimated_bytes: usize,
    bytes_max: usize,
) -> Result<Value, StepFailure> {
    let member = member.to_owned();
    let add = move || {
        let mut json = vec![b'['];
        for (index, (element, value)) in elements.iter().zip(&values).enumerate() {
            if index > 0 {
                json.push(b',');
            }
            let is_object = element.write_with_member(&member, value, &mut json);
            if !is_object {
                return Err(StepFailure::expression("`add` needs a list of objects"));
            }
        }
        json.push(b']');
        Ok(parse(json.into(), bytes_max)?)
    };
    compute(estimated_bytes <= helper::DOCUMENT_BYTES_MAX, add)
        .await
        .ok_or_else(shutdown_failure)?
}

/// A copy of an expression's inputs that can be sent to another thread.
struct Snapshot {
    /// The values, by variable index.
    values: Vec<(usize, Option<Value>)>,
    /// The response headers of steps, by variable index.
    headers: Vec<(usize, HeaderMap)>,
    /// For variables that are looked up one entry at a time.
    request: RequestCopy,
}

impl Snapshot {
    fn new(program: &Program, facts: &StepFacts<'_>) -> Self {
        let mut values = Vec::new();
        let mut headers = Vec::new();
        for name in program.names() {
            match source(&facts.composition.sources, name) {
                Source::StepHeaders(step) => {
                    if let Some(value) = facts.values[step].get() {
                        headers.push((name.index(), value.headers.clone()));
                    }
                }
                // These are read from the copy of the request below.
                _ if name.is_lookup() => {}
                _ => values.push((name.index(), facts.value(name))),
            }
        }

        let lookups = program.names().iter().filter(|name| name.is_lookup());
        Self {
            values,
            headers,
            request: RequestCopy::new(&facts.request.view, FactSet::of(lookups)),
        }
    }
}

/// A copy of facts for a run on a helper thread.
struct HelperFacts<'r> {
    snapshot: &'r Snapshot,
    budget: &'r ComputationBudget,
}

impl Facts for HelperFacts<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        let values = &self.snapshot.values;
        let (_, value) = values.iter().find(|(index, _)| *index == name.index())?;
        value.clone()
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        let step_headers = self
            .snapshot
            .headers
            .iter()
            .find(|(index, _)| *index == name.index());
        match step_headers {
            Some((_, headers)) => Ok(header(headers, key)),
            None => MessageFacts::head(self.snapshot.request.view()).entry(name, key),
        }
    }

    fn search_size(&self, name: &Name) -> usize {
        MessageFacts::head(self.snapshot.request.view()).search_size(name)
    }

    fn is_cancelled(&self) -> bool {
        self.budget.is_cancelled()
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.budget.reserve(bytes).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn only_short_work_runs_on_the_worker_thread() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let is_here = |is_short| {
            runtime.block_on(compute(is_short, || thread::current().id()))
                == Some(thread::current().id())
        };
        assert!(is_here(true));
        assert!(!is_here(false));
    }

    #[test]
    fn a_document_has_a_limit_of_values() {
        let read = |element: &str| {
            let body = format!("[{}0]", element.repeat(1_000_000 / element.len())).into();
            Document {
                body,
                ..Document::default()
            }
            .into_value(BUDGET_BYTES_MIN)
            .map(drop)
        };
        assert_eq!(
            (read("0,"), read("[[]],")),
            (Ok(()), Err(Unreadable::Encoding(DecodeError::TooLarge)))
        );
    }

    #[test]
    fn picked_values_need_no_more_memory_than_their_text() {
        let pick = Arc::from(["a".into()]);
        let document = Document {
            body: "[{},{},{\"b\":1}]".into(),
            pick,
            ..Document::default()
        };
        let (value, size) = document.into_value(100).unwrap();
        assert_eq!((value.to_json(), size), (b"[{},{},{}]".to_vec(), 15));
        assert!(value.memory() > 0);
    }
}
