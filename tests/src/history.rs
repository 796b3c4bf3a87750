//! Records the requests of concurrent clients and their outcomes, and checks whether they are
//! consistent.
//!
//! [`Recording`] runs the clients, and [`judge`] returns the violations in the recorded
//! [`History`].

mod client;
mod file;
mod judge;
pub(crate) mod order;
mod recording;
mod register;
pub(crate) mod response;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

pub use self::{
    judge::{Violation, judge},
    recording::{Pace, Recording},
};

/// The value of a route: the number in its response, which is unique for each write. `None` if the
/// route does not exist.
pub type Value = Option<u64>;

/// The values of routes, by name.
pub type Values = BTreeMap<String, Value>;

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// No precondition.
    Always,
    /// The route has this value. Only for writes of one route.
    Is(Value),
    /// No route has changed since this revision.
    Base(u64),
}

/// A request of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Sets the values of these routes in one transaction.
    Write {
        /// The new value of each route.
        values: Values,
        /// The precondition.
        only_if: Condition,
    },
    /// Reads one route, linearizably.
    Read(String),
    /// Reads all routes, linearizably.
    ReadAll,
}

/// The outcome of a request, as the client knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write was committed in this revision.
    Committed(u64),
    /// The precondition was not met, and nothing was changed.
    ConditionFailed,
    /// The route to delete does not exist.
    NotFound,
    /// The values that were read. For one route, with the revision that last changed it; for all
    /// routes, with the revision of the config.
    Returned(Values, Option<u64>),
    /// The write changed nothing, or the read returned nothing.
    Rejected(String),
    /// The write may have been committed, or may still be.
    Unknown(String),
    /// A response that no client expects.
    Unexpected(String),
}

/// A fault that is injected into the clients, to test that [`judge`] finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientFault {
    /// No fault.
    Nothing,
    /// Reads may return stale data of the node.
    StaleRead,
    /// A write that was rejected, or whose outcome is unknown, is recorded as committed.
    LostAcknowledgement,
}

/// A request and its outcome. Times are in microseconds since the recording began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The number of the client. A client sends one request at a time.
    pub client: u32,
    /// The node that received the request, or the last of several.
    pub node: String,
    /// When the request was sent.
    pub called_us: u64,
    /// When the response was received.
    pub returned_us: u64,
    /// The request.
    pub action: Action,
    /// The outcome.
    pub outcome: Outcome,
}

/// All recorded operations, ordered by the time of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The operations.
    pub operations: Vec<Operation>,
}

impl Operation {
    /// Returns the new value of this route if the operation writes it.
    fn written_value(&self, route: &str) -> Option<Value> {
        match &self.action {
            Action::Write { values, .. } => values.get(route).copied(),
            Action::Read(_) | Action::ReadAll => None,
        }
    }

    /// Returns the revision that a write created, or that a read of all routes returned.
    pub fn revision(&self) -> Option<u64> {
        match (&self.action, &self.outcome) {
            (_, Outcome::Committed(revision))
            | (Action::ReadAll, Outcome::Returned(_, Some(revision))) => Some(*revision),
            _ => None,
        }
    }

    /// Returns true for a write whose outcome is unknown.
    pub fn has_unknown_outcome(&self) -> bool {
        matches!(
            (&self.action, &self.outcome),
            (Action::Write { .. }, Outcome::Unknown(_))
        )
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: u64| format!("{}.{:03} ms", us / 1_000, us % 1_000);
        let from = ms(self.called_us);
        let to = ms(self.returned_us);
        write!(
            f,
            "{from} to {to}, client {} at {}: {:?}: {:?}",
            self.client, self.node, self.action, self.outcome
        )
    }
}
