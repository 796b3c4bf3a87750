//! The limits, the requests of clients, and their outcomes.

use std::time::Duration;

use limits::{Key, Period, PolicyId, Request, Rule, Scope, Timeframe, Timestamp};

const START_DAY: u32 = 20_000;
/// The true time at the beginning of a run.
pub(super) const START: Timestamp = Timestamp::from_micros(START_DAY as u64 * 86_400_000_000);

/// Returns a rate limit.
pub fn rate(limit: u32, window: Duration) -> Rule {
    let length_ms = u32::try_from(window.as_millis()).expect("the window is at most a day");
    rule(
        limit,
        Timeframe::Window {
            length_ms,
            scope: Scope::Cluster,
        },
    )
}

/// Returns a rate limit with a window of one second.
pub fn per_second(limit: u32) -> Rule {
    rate(limit, Duration::from_secs(1))
}

/// Returns a rate limit with a window of one minute.
pub fn per_minute(limit: u32) -> Rule {
    rate(limit, Duration::from_mins(1))
}

/// Returns a quota for the day on which the run begins.
pub fn quota(limit: u32) -> Rule {
    let period = Period {
        number: START_DAY * 24,
        ends_at_minute: (START_DAY + 1) * 24 * 60,
    };
    rule(limit, Timeframe::Period(period))
}

/// Returns a concurrency limit.
pub fn concurrency(limit: u32) -> Rule {
    rule(limit, Timeframe::InFlight(Scope::Cluster))
}

fn rule(limit: u32, timeframe: Timeframe) -> Rule {
    Rule::new(limit, timeframe, PolicyId::default()).expect("the limit is valid")
}

/// Returns the key of the client with this number.
pub fn key(client: u64) -> Key {
    Key::new((client + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)).expect("the product is not 0")
}

/// A request that a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The key, its limit, and the cost or its estimate.
    pub request: Request,
    /// `None` if the cost is final at once.
    pub hold: Option<Hold>,
}

/// The course of a request that holds a permit or a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// The time from the admission to the end of the request.
    pub duration: Duration,
    /// The cost that stays afterwards.
    pub final_cost: u32,
}

impl Call {
    /// Returns a request of client 0 with a final cost.
    pub fn charge(rule: Rule, cost: u32) -> Self {
        Self {
            request: Request {
                key: key(0),
                rule,
                cost,
            },
            hold: None,
        }
    }

    /// Returns a request of client 0 that reserves `estimate` while it runs.
    pub fn reservation(rule: Rule, estimate: u32, final_cost: u32, duration: Duration) -> Self {
        Self {
            hold: Some(Hold {
                duration,
                final_cost,
            }),
            ..Self::charge(rule, estimate)
        }
    }

    /// Returns a request of client 0 under a concurrency limit.
    pub fn permit(rule: Rule, duration: Duration) -> Self {
        Self::reservation(rule, 1, 0, duration)
    }

    /// Returns the same request from another client.
    pub fn by_client(mut self, client: u64) -> Self {
        self.request.key = key(client);
        self
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome {
    /// The request.
    pub call: Call,
    /// The index of the node that got the request.
    pub node: usize,
    /// The state of the request.
    pub status: Status,
    /// When the node got the request.
    pub sent_at: Duration,
    /// When the node admitted the request, if it did.
    pub admitted_at: Option<Duration>,
    /// When the request ended, was refused or was lost.
    pub ended_at: Option<Duration>,
}

/// The state of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The node asks its peers.
    Waiting,
    /// The request holds a permit or a reservation.
    Running,
    /// The request has its final cost.
    Served,
    /// The client got a 429.
    Refused,
    /// The node stopped while the request waited or ran. It costs nothing.
    Lost,
}

impl Outcome {
    /// Returns how long the request waited for its admission. Zero if it was not admitted.
    pub fn wait(&self) -> Duration {
        self.admitted_at
            .map_or(Duration::ZERO, |at| at - self.sent_at)
    }
}
