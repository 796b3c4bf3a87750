//! The timeouts of a response body: the idle timeout, and the deadline of the whole exchange.

use std::{rc::Rc, task::Context, time::Duration};

use gateway_core::support::timer::{self, Deadlines};

/// The time limits of one response body.
pub struct BodyTimeout {
    deadlines: Rc<Deadlines>,
    idle_ms: u64,
    /// The deadline of the whole exchange, on the clock of [`timer::now_ms`].
    end_ms: u64,
    /// When the wait for the next part of the body began, or 0 if there is no wait.
    waiting_since_ms: u64,
    slot: Option<usize>,
}

impl BodyTimeout {
    /// `idle` is the idle timeout; zero means no limit. `end_ms` is the deadline of the whole
    /// exchange, on the clock of [`timer::now_ms`].
    pub fn new(deadlines: Rc<Deadlines>, idle: Duration, end_ms: Option<u64>) -> Self {
        let idle_ms = if idle.is_zero() {
            u64::MAX
        } else {
            timer::millis(idle)
        };
        Self {
            deadlines,
            idle_ms,
            end_ms: end_ms.unwrap_or(u64::MAX),
            waiting_since_ms: 0,
            slot: None,
        }
    }

    /// Returns `true` if a time limit has passed. Must be called after each poll of the body;
    /// `pending` says whether the body had no data. `upload_at_ms` is when the request body last
    /// moved, or 0: data in either direction resets the idle timeout.
    pub(crate) fn has_expired(
        &mut self,
        pending: bool,
        upload_at_ms: u64,
        cx: &Context<'_>,
    ) -> bool {
        if !pending {
            self.waiting_since_ms = 0;
            return self.end_ms != u64::MAX && timer::now_ms() >= self.end_ms;
        }

        let now_ms = timer::now_ms();
        if self.waiting_since_ms == 0 {
            self.waiting_since_ms = now_ms;
        }

        let until_ms = self
            .waiting_since_ms
            .max(upload_at_ms)
            .saturating_add(self.idle_ms)
            .min(self.end_ms);
        if now_ms >= until_ms {
            return true;
        }
        if until_ms != u64::MAX {
            self.deadlines.set(&mut self.slot, until_ms, cx.waker());
        }
        false
    }
}

impl Drop for BodyTimeout {
    fn drop(&mut self) {
        self.deadlines.unset(&mut self.slot);
    }
}
