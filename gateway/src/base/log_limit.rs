//! Limits how often a line is written to the log, so that an attacker can't fill the disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::timer;

/// The shortest time between two lines, in microseconds.
const INTERVAL_US: u64 = 10_000_000;

/// The limit for one kind of line.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    /// The time of the last line, in microseconds since the Unix epoch.
    last_us: AtomicU64,
}

impl LogLimit {
    /// Returns `true` at most once in 10 s. The caller then writes its line.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due_at(timer::unix_us())
    }

    fn is_due_at(&self, now_us: u64) -> bool {
        let last_us = self.last_us.load(Relaxed);
        // The clock can also be set back.
        now_us.abs_diff(last_us) >= INTERVAL_US
            && self.last_us.compare_exchange(last_us, now_us, Relaxed, Relaxed).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_is_written_in_each_interval() {
        let limit = LogLimit::default();
        let lines = [100, 100, 109, 110, 50].map(|now_s| limit.is_due_at(now_s * 1_000_000));
        assert_eq!(lines, [true, false, false, true, true]);
    }
}
