//! Detects clients that send or read more slowly than the lowest allowed rate.

use std::cell::Cell;

use super::limits::Limit;

/// The value of `since_ms` while the gateway does not wait. The coarse clock is never 0.
const NOT_WAITING: u64 = 0;

/// Measures how far a client is behind the lowest allowed rate, in milliseconds. Only the time in
/// which the gateway waits for the client counts, so a slow target has no effect.
/// `now_ms` is always [`crate::support::timer::now_ms`].
#[derive(Debug, Default)]
pub(crate) struct ClientLag {
    /// The time at which the gateway began to wait for the client, or [`NOT_WAITING`].
    since_ms: Cell<u64>,
    /// The lag before the current wait.
    behind_ms: Cell<u64>,
}

impl ClientLag {
    /// Records that the gateway begins to wait for the client.
    pub(crate) fn start_waiting(&self, now_ms: u64) {
        if self.since_ms.get() == NOT_WAITING {
            self.since_ms.set(now_ms);
        }
    }

    /// True while the gateway waits for the client.
    pub(crate) fn is_waiting(&self) -> bool {
        self.since_ms.get() != NOT_WAITING
    }

    /// Records bytes that the client has sent or read. `rate_min` is the lowest allowed rate in
    /// bytes per second. If it is 0, any progress resets the lag.
    pub(crate) fn record_bytes(&self, now_ms: u64, bytes: usize, rate_min: u64) {
        if self.since_ms.get() == NOT_WAITING && self.behind_ms.get() == 0 {
            return;
        }

        let lag_ms = self.lag_ms(now_ms);
        // The time that these bytes may take at the lowest allowed rate.
        let earned_ms = (bytes as u64)
            .saturating_mul(1_000)
            .checked_div(rate_min)
            .unwrap_or(u64::MAX);
        self.behind_ms.set(lag_ms.saturating_sub(earned_ms));
        self.since_ms.set(NOT_WAITING);
    }

    /// Returns the limit that the client has exceeded, if it is behind by more than `stall_ms`.
    pub(crate) fn exceeded_limit(&self, now_ms: u64, stall_ms: u64) -> Option<Limit> {
        if self.waiting_ms(now_ms) > stall_ms {
            Some(Limit::StallTimeout)
        } else if self.lag_ms(now_ms) > stall_ms {
            Some(Limit::ClientRate)
        } else {
            None
        }
    }

    /// Returns the length of the current wait, or 0 if the gateway does not wait.
    fn waiting_ms(&self, now_ms: u64) -> u64 {
        match self.since_ms.get() {
            NOT_WAITING => 0,
            since_ms => now_ms.saturating_sub(since_ms),
        }
    }

    /// Returns the client's total lag, including the current wait.
    fn lag_ms(&self, now_ms: u64) -> u64 {
        self.behind_ms.get().saturating_add(self.waiting_ms(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickle_of_bytes_falls_behind() {
        let lag = ClientLag::default();
        let mut now_ms = 1_000;
        let mut wait = |ms, bytes| {
            lag.start_waiting(now_ms);
            now_ms += ms;
            lag.record_bytes(now_ms, bytes, 100);
            (lag.waiting_ms(now_ms), lag.lag_ms(now_ms))
        };
        for seconds in 1..=50 {
            assert_eq!(wait(1_000, 1), (0, seconds * 990));
        }
        assert_eq!(
            wait(0, 100_000),
            (0, 0),
            "a fast transfer earns no credit for later"
        );
        assert_eq!(wait(5_000, 499), (0, 10));
    }

    #[test]
    fn without_a_rate_any_progress_resets_the_delay() {
        let lag = ClientLag::default();
        lag.start_waiting(1);
        assert_eq!(
            (lag.waiting_ms(50_001), lag.lag_ms(50_001)),
            (50_000, 50_000)
        );
        lag.record_bytes(50_001, 1, 0);
        assert_eq!((lag.waiting_ms(50_001), lag.lag_ms(50_001)), (0, 0));
    }
}
