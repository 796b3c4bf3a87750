//! The timeouts of a response body: the idle timeout, and the deadline of the whole exchange.

use std::{rc::Rc, task::Context, time::Duration};

use gateway_core::support::timer::{self, CoarseInstant, Deadlines};

/// The time limits of one response body.
pub struct BodyTimeout {
    deadlines: Rc<Deadlines>,
    idle: Duration,
    /// The deadline of the whole exchange.
    ends_at: CoarseInstant,
    /// When the wait for the next part of the body began, or zero if there is no wait.
    waiting_since: CoarseInstant,
    /// The entry in `deadlines`, while a wake-up is scheduled.
    slot: Option<usize>,
}

impl BodyTimeout {
    /// `idle` is the idle timeout; zero means no limit. `ends_at` is the deadline of the whole
    /// exchange.
    pub fn new(deadlines: Rc<Deadlines>, idle: Duration, ends_at: Option<CoarseInstant>) -> Self {
        let idle = if idle.is_zero() { Duration::MAX } else { idle };
        Self {
            deadlines,
            idle,
            ends_at: ends_at.unwrap_or(CoarseInstant::NEVER),
            waiting_since: CoarseInstant::ZERO,
            slot: None,
        }
    }

    /// Returns `true` if a time limit has passed, and otherwise schedules a wake-up. Must be called
    /// after each poll of the body; `is_pending` says whether the body had no data.
    /// `upload_moved_at` is when the request body last made progress, or zero: data in either
    /// direction resets the idle timeout.
    pub(crate) fn poll_expired(
        &mut self,
        is_pending: bool,
        upload_moved_at: CoarseInstant,
        cx: &Context<'_>,
    ) -> bool {
        if !is_pending {
            self.waiting_since = CoarseInstant::ZERO;
            return self.ends_at != CoarseInstant::NEVER && timer::now() >= self.ends_at;
        }

        let now = timer::now();
        if self.waiting_since == CoarseInstant::ZERO {
            self.waiting_since = now;
        }

        let idle_since = self.waiting_since.max(upload_moved_at);
        let until = (idle_since + self.idle).min(self.ends_at);
        if now >= until {
            return true;
        }
        if until != CoarseInstant::NEVER {
            self.deadlines.set(&mut self.slot, until, cx.waker());
        }
        false
    }
}

impl Drop for BodyTimeout {
    fn drop(&mut self) {
        self.deadlines.unset(&mut self.slot);
    }
}
