//! The system clock. It can jump, so measure durations with [`std::time::Instant`].

use std::time::{Duration, UNIX_EPOCH};

/// Returns the time since the Unix epoch, or zero if the clock is set before 1970.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the seconds since the Unix epoch.
pub fn unix_s() -> u64 {
    unix_time().as_secs()
}

/// Returns the milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    millis(unix_time())
}

/// Returns the whole milliseconds of a duration, or `u64::MAX` if it has more.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the microseconds since the Unix epoch.
pub fn unix_us() -> u64 {
    u64::try_from(unix_time().as_micros()).unwrap_or(u64::MAX)
}
