//! A route as a model for porcupine: a register with conditional writes.

use porcupine_rs::{Model, Operation as Event};

use super::{Action, Condition, Operation, Outcome, Value};

/// A register that is empty at first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Register;

/// An operation on the register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// A write, with the value that the register must have held, if the write had that condition.
    Wrote(Value, Option<Value>),
    /// A write of unknown outcome, with the same condition.
    MayHaveWritten(Value, Option<Value>),
    /// A read that returned this value.
    Held(Value),
    /// A conditional write that was rejected: the register did not hold this value.
    HeldNot(Value),
}

impl Model for Register {
    type State = Value;
    type Op = Step;
    type Metadata = ();

    fn init() -> Value {
        None
    }

    fn step(state: &Value, step: &Step) -> (bool, Value) {
        match step {
            Step::Wrote(value, only_if) => (only_if.is_none_or(|held| held == *state), *value),
            Step::MayHaveWritten(value, only_if) => (
                true,
                if only_if.is_none_or(|held| held == *state) {
                    *value
                } else {
                    *state
                },
            ),
            Step::Held(value) => (value == state, *state),
            Step::HeldNot(value) => (value != state, *state),
        }
    }
}

/// Translates an operation into a step on the register of this route.
fn step(operation: &Operation, route: &str) -> Option<Step> {
    let condition = match &operation.action {
        Action::Write {
            only_if: Condition::Is(value),
            ..
        } => Some(*value),
        _ => None,
    };
    match (operation.written_value(route), &operation.outcome) {
        (Some(value), Outcome::Committed(_)) => Some(Step::Wrote(value, condition)),
        (Some(value), Outcome::Unknown(_)) => Some(Step::MayHaveWritten(value, condition)),
        (Some(_), Outcome::ConditionFailed) => condition.map(Step::HeldNot),
        (Some(_), Outcome::NotFound) => Some(Step::Held(None)),
        (None, Outcome::Returned(values, _)) => match &operation.action {
            Action::Read(read) if read != route => None,
            _ => Some(Step::Held(values.get(route).copied().flatten())),
        },
        _ => None,
    }
}

/// Returns the operations on this route as known at `until_us`: a read that had not ended is left
/// out, and a write that had not ended has an unknown outcome.
pub(super) fn events(operations: &[Operation], route: &str, until_us: u64) -> Vec<Event<Register>> {
    let event = |operation: &Operation| {
        let mut step = step(operation, route)?;
        let mut returned_us = operation.returned_us;
        if returned_us > until_us {
            step = match step {
                Step::Wrote(value, condition) if operation.called_us <= until_us => {
                    Step::MayHaveWritten(value, condition)
                }
                Step::MayHaveWritten(..) if operation.called_us <= until_us => step,
                _ => return None,
            };
        }

        if matches!(step, Step::MayHaveWritten(..)) {
            // The write may be committed after all other operations.
            returned_us = u64::MAX;
        }
        Some(Event {
            client_id: Some(operation.client),
            call_time: i64::try_from(operation.called_us).unwrap_or(i64::MAX),
            return_time: i64::try_from(returned_us).unwrap_or(i64::MAX),
            op: step,
            metadata: None,
        })
    };
    operations.iter().filter_map(event).collect()
}
