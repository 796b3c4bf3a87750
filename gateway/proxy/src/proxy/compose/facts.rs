//! The values that expressions of a composition read.

use std::{cell::OnceCell, sync::Arc};

use expression::{EvalError, Facts, Name, Reason, Value};
use gateway_core::support::memory::Memory;
use gateway_routes::compose::{
    Composition,
    names::{Source, are_client_controlled, source},
};
use policy::{
    facts::{RequestView, header},
    host::Fact,
};

use super::{
    failure::{Cause, StepFailure},
    value::StepValue,
};

/// The client's request.
pub(crate) struct ClientRequest<'r> {
    pub(crate) view: RequestView<'r>,
    /// The body as JSON, if an expression reads it.
    pub(crate) body: Option<Value>,
}

/// The values that the expressions of one step can read.
pub(super) struct StepFacts<'r> {
    pub(super) composition: &'r Composition,
    pub(super) request: &'r ClientRequest<'r>,
    pub(super) values: &'r [OnceCell<StepValue>],
    /// The current element of the step's `each`.
    pub(super) item: Option<Item<'r>>,
    /// The memory for bodies.
    pub(super) memory: &'r Arc<Memory>,
}

/// An element of a list.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item<'r> {
    pub(super) value: &'r Value,
    /// True if the element is entirely client-controlled.
    pub(super) is_client_controlled: bool,
}

impl StepFacts<'_> {
    /// Converts an expression error to a step failure.
    pub(super) fn explain(&self, error: &EvalError) -> StepFailure {
        let is_missing = error.reason() == Reason::Missing;
        self.failure(error.names(), error.to_string(), is_missing)
    }

    /// Returns the step failure for an invalid result of an expression that reads these variables.
    pub(super) fn invalid_value(&self, names: &[Name], why: impl Into<String>) -> StepFailure {
        let is_missing = false;
        self.failure(names, why.into(), is_missing)
    }

    /// If the expression reads only values from the client, its failure is a client error.
    fn failure(&self, names: &[Name], why: String, is_missing: bool) -> StepFailure {
        let is_item_client_controlled = self.item.is_some_and(|item| item.is_client_controlled);
        if are_client_controlled(&self.composition.sources, names, is_item_client_controlled) {
            Cause::Request {
                why: why.into(),
                is_missing,
            }
            .into()
        } else {
            StepFailure::expression(why)
        }
    }
}

impl Facts for StepFacts<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        match source(&self.composition.sources, name) {
            Source::Request(Fact::Body) => self.request.body.clone(),
            Source::Request(fact) => self.request.view.value(fact),
            Source::Variable(index) => {
                let variable = &self.composition.variables[index];
                self.request.view.entry(Fact::Params, variable).ok()?
            }
            Source::Step(step) => Some(self.values[step].get()?.value.clone()),
            Source::StepStatus(step) => {
                Some(i64::from(self.values[step].get()?.status?.as_u16()).into())
            }
            Source::Item => self.item.map(|item| item.value.clone()),
            // Headers are only read one at a time, through `entry`.
            Source::StepHeaders(_) => None,
        }
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        match source(&self.composition.sources, name) {
            Source::Request(fact) => self.request.view.entry(fact, key),
            Source::StepHeaders(step) => Ok(self.values[step]
                .get()
                .and_then(|value| header(&value.headers, key))),
            _ => Ok(None),
        }
    }

    fn search_size(&self, name: &Name) -> usize {
        match source(&self.composition.sources, name) {
            Source::Request(fact) => self.request.view.search_size(fact),
            _ => 0,
        }
    }
}
