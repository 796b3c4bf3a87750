//! The time of day. It is the system clock until the process calls [`set`]. From then on it runs
//! with the monotonic clock, so a jump of the system clock has no effect before the next call. A
//! node uses this to keep the time of its cluster (docs/design/consensus.md#clocks).
//!
//! The time can still jump, so measure durations with [`Instant`].

mod timestamp;

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, UNIX_EPOCH},
};

pub use self::timestamp::Timestamp;

/// A fixed point on the monotonic clock.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The time at [`ORIGIN`] in microseconds since the Unix epoch, or 0 to use the system clock.
static ORIGIN_US: AtomicU64 = AtomicU64::new(0);

/// Returns the time since the Unix epoch.
pub fn unix_time() -> Duration {
    match ORIGIN_US.load(Relaxed) {
        0 => system_time(),
        origin_us => Duration::from_micros(origin_us) + ORIGIN.elapsed(),
    }
}

/// Returns the time since the Unix epoch by the system clock, or zero if that is set before 1970.
/// Only code that compares clocks needs this.
pub fn system_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Sets the time since the Unix epoch for this process. The system clock is not changed.
pub fn set(now: Duration) {
    let at_origin = now.saturating_sub(ORIGIN.elapsed());
    ORIGIN_US.store(micros(at_origin), Relaxed);
}

/// Returns the whole milliseconds of a duration, or `u64::MAX` if it has more.
#[inline]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the whole microseconds of a duration, or `u64::MAX` if it has more.
#[inline]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
