//! Points in time.
//!
//! The functions are `#[inline]`, so that they are optimised in the simulations of a debug build.

use std::{
    ops::{Add, Range, Sub},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{micros, unix_time};

/// A point in time, with a resolution of one microsecond. Its arithmetic saturates.
///
/// It is serialized as microseconds since the Unix epoch.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The Unix epoch, which is the earliest time.
    pub const EPOCH: Self = Self(0);
    /// A time that never comes.
    pub const NEVER: Self = Self(u64::MAX);

    /// Converts microseconds since the Unix epoch.
    #[inline]
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Converts milliseconds since the Unix epoch.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000))
    }

    /// Converts seconds since the Unix epoch.
    #[inline]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Converts a range of seconds since the Unix epoch.
    #[inline]
    pub const fn range_from_secs(secs: Range<u64>) -> Range<Self> {
        Self::from_secs(secs.start)..Self::from_secs(secs.end)
    }

    /// Returns the time by the clock of this process.
    #[inline]
    pub fn now() -> Self {
        Self(micros(unix_time()))
    }

    /// Returns the microseconds since the Unix epoch.
    #[inline]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the whole milliseconds since the Unix epoch.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns the whole seconds since the Unix epoch.
    #[inline]
    pub const fn as_secs(self) -> u64 {
        self.0 / 1_000_000
    }

    /// Rounds down to whole milliseconds.
    #[must_use]
    #[inline]
    pub const fn truncate_to_millis(self) -> Self {
        Self::from_millis(self.as_millis())
    }

    /// Returns the time since `earlier`, or zero if `earlier` is in fact later.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Timestamp {
    type Output = Self;

    #[inline]
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(micros(duration)))
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Self;

    #[inline]
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(micros(duration)))
    }
}
