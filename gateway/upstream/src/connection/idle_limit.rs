//! Learns how long a target keeps idle connections, so that the gateway can close them first.
//!
//! If a target closes a connection at the moment when a POST is sent on it, the client gets a 502.
//! gunicorn closes idle connections after 2 s, uvicorn and Apache httpd after 5 s, and they don't
//! announce that.

use std::cell::Cell;

/// The learned idle limit is the observed idle time divided by this. The margin is needed because
/// the gateway notices a close up to a second late, and some targets close a second late.
const SAFETY_DIVISOR: u64 = 3;
/// A close after less idle time is ignored: no common server has such a short idle timeout.
const IDLE_MS_MIN: u64 = 1_000;
/// How long a limit is remembered. The target may have closed the connection for another reason,
/// such as a restart.
const LIMIT_TTL_MS: u64 = 10 * 60 * 1_000;

/// The value of `idle_ms_max` while no limit is known.
const UNKNOWN: u64 = u64::MAX;

/// The idle limit that one worker has learned for a target.
#[derive(Debug)]
pub(crate) struct IdleLimit {
    idle_ms_max: Cell<u64>,
    learned_at_ms: Cell<u64>,
}

impl Default for IdleLimit {
    fn default() -> Self {
        Self {
            idle_ms_max: Cell::new(UNKNOWN),
            learned_at_ms: Cell::new(0),
        }
    }
}

impl IdleLimit {
    /// True if the target may soon close a connection that has been idle for this long.
    pub(crate) fn is_exceeded(&self, idle_ms: u64) -> bool {
        idle_ms > self.idle_ms_max.get()
    }

    /// True if a limit was learned.
    pub(crate) fn is_known(&self) -> bool {
        self.idle_ms_max.get() != UNKNOWN
    }

    /// Records that a connection was found closed after it had been idle for this long.
    pub(crate) fn record_close(&self, idle_ms: u64, now_ms: u64) {
        let limit_ms = idle_ms / SAFETY_DIVISOR;
        if idle_ms >= IDLE_MS_MIN && limit_ms < self.idle_ms_max.get() {
            self.idle_ms_max.set(limit_ms);
            self.learned_at_ms.set(now_ms);
        }
    }

    /// Forgets the limit if it was learned long ago.
    pub(crate) fn expire(&self, now_ms: u64) {
        if now_ms.saturating_sub(self.learned_at_ms.get()) > LIMIT_TTL_MS {
            self.idle_ms_max.set(UNKNOWN);
        }
    }
}
