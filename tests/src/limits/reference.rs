//! The exact reference. It has the true time of each request, rounds nothing, and shares no code
//! with the limiter.

use std::{collections::VecDeque, time::Duration};

use super::{Outcome, Status};

/// One central rate limit for requests with a cost of 1.
pub(super) struct SlidingLog {
    limit: usize,
    window: Duration,
    admitted: VecDeque<Duration>,
}

impl SlidingLog {
    pub(super) fn new(limit: u32, window: Duration) -> Self {
        Self {
            limit: limit as usize,
            window,
            admitted: VecDeque::new(),
        }
    }

    /// Decides about a request, and returns true if it is admitted.
    pub(super) fn admit(&mut self, now: Duration) -> bool {
        while self
            .admitted
            .front()
            .is_some_and(|at| *at + self.window <= now)
        {
            self.admitted.pop_front();
        }
        let fits = self.admitted.len() < self.limit;
        if fits {
            self.admitted.push_back(now);
        }
        fits
    }
}

/// A change of the usage. At one time, decreases come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    at: Duration,
    by: i64,
}

/// Returns the highest usage if each request had been admitted on arrival. A client is within its
/// limit if this is.
pub fn peak_sent(outcomes: &[Outcome]) -> u64 {
    peak(list_changes(outcomes, |outcome| Some(outcome.sent_at)))
}

/// Returns the highest usage by the admitted requests: in any window, or at any moment.
pub fn peak_admitted(outcomes: &[Outcome]) -> u64 {
    peak(list_changes(outcomes, |outcome| outcome.admitted_at))
}

/// Returns the usage by the admitted requests at one time.
pub fn usage_at(outcomes: &[Outcome], now: Duration) -> u64 {
    let changes = list_changes(outcomes, |outcome| outcome.admitted_at);
    let usage: i64 = changes
        .iter()
        .filter(|change| change.at <= now)
        .map(|change| change.by)
        .sum();
    usage.unsigned_abs()
}

/// Returns the changes of the usage. `begin` returns when a request begins to count, if it does.
fn list_changes(outcomes: &[Outcome], begin: fn(&Outcome) -> Option<Duration>) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut count = |cost: u32, from: Duration, until: Duration| {
        if cost > 0 && from < until {
            changes.push(Change {
                at: from,
                by: i64::from(cost),
            });
            changes.push(Change {
                at: until,
                by: -i64::from(cost),
            });
        }
    };

    for outcome in outcomes {
        let Some(begins_at) = begin(outcome) else {
            continue;
        };
        let request = outcome.call.request;
        let expires_at = request
            .rule
            .window()
            .map_or(Duration::MAX, |window| outcome.sent_at + window);
        let Some(hold) = outcome.call.hold else {
            count(request.cost, begins_at, expires_at);
            continue;
        };

        let ends_at = outcome.ended_at.unwrap_or(Duration::MAX);
        count(request.cost, begins_at, ends_at.min(expires_at));
        if outcome.status != Status::Lost {
            count(hold.final_cost, ends_at, expires_at);
        }
    }
    changes
}

fn peak(mut changes: Vec<Change>) -> u64 {
    changes.sort_unstable();
    let mut usage = 0;
    let mut peak = 0;
    for change in changes {
        usage += change.by;
        peak = usage.max(peak);
    }
    peak.unsigned_abs()
}
