//! Rate limits for log lines, so that an attacker can't fill the disk.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use crate::clock::micros;

/// Limits the rate of one kind of log line. Threads can share it without a lock. The default is one
/// line in 10 s.
#[derive(Debug)]
pub struct LogLimit {
    lines_max: u32,
    interval: Duration,
    first_line: OnceLock<Instant>,
    /// The end of the current interval, in microseconds after `first_line`.
    end_us: AtomicU64,
    lines_left: AtomicU32,
}

impl LogLimit {
    /// Allows `lines_max` lines in each interval. An interval begins with its first line.
    pub const fn new(lines_max: u32, interval: Duration) -> Self {
        Self {
            lines_max,
            interval,
            first_line: OnceLock::new(),
            end_us: AtomicU64::new(0),
            lines_left: AtomicU32::new(0),
        }
    }

    /// Counts a line, and returns `true` if the caller may write it.
    pub fn admit(&self) -> bool {
        self.admit_at(Instant::now())
    }

    /// Like [`LogLimit::admit`], for a line at the time `now`.
    pub fn admit_at(&self, now: Instant) -> bool {
        let first_line = *self.first_line.get_or_init(|| now);
        let elapsed = now.saturating_duration_since(first_line);

        // Only the thread that moves the end of the interval refills the lines.
        let renewal = self.end_us.try_update(Relaxed, Relaxed, |end_us| {
            let has_ended = micros(elapsed) >= end_us;
            has_ended.then(|| micros(elapsed + self.interval))
        });
        if renewal.is_ok() {
            self.lines_left.store(self.lines_max, Relaxed);
        }

        self.lines_left
            .try_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .is_ok()
    }
}

impl Default for LogLimit {
    fn default() -> Self {
        Self::new(1, Duration::from_secs(10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_is_written_in_each_interval() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let lines =
            [0, 0, 9, 10, 5, 25, 34].map(|s| limit.admit_at(start + Duration::from_secs(s)));
        assert_eq!(lines, [true, false, false, true, false, true, false]);
    }

    #[test]
    fn a_flood_logs_only_the_first_lines_of_each_interval() {
        let interval = Duration::from_secs(10);
        let start = Instant::now();
        let limit = LogLimit::new(5, interval);
        for now in [start, start + interval] {
            assert_eq!((0..1_000).filter(|_| limit.admit_at(now)).count(), 5);
        }
    }
}
