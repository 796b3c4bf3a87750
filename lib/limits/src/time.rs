//! 32-bit timestamps, which keep the counters small.

/// A timestamp with a resolution of 128 µs that wraps around after six days. Two ticks can be
/// compared if they are at most three days apart, which is longer than two windows of the maximum
/// length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tick(pub(crate) u32);

/// The length of a tick is 2^7 µs.
const TICK_BITS: u32 = 7;

impl Tick {
    /// Converts a time in microseconds since the Unix epoch.
    pub(crate) fn at(now_us: u64) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "the number may wrap around")]
        Self((now_us >> TICK_BITS) as u32)
    }

    /// Returns the microseconds from `other` to this tick. Negative if `other` is later.
    pub(crate) fn after_us(self, other: Self) -> i64 {
        i64::from(self.0.wrapping_sub(other.0).cast_signed()) << TICK_BITS
    }

    /// Returns the microseconds since `earlier`, or 0 if `earlier` is in fact later.
    pub(crate) fn since_us(self, earlier: Self) -> u64 {
        u64::try_from(self.after_us(earlier)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_compared_correctly_after_a_wraparound() {
        let end = (u64::from(u32::MAX) << TICK_BITS) + 127;
        assert_eq!(Tick::at(end + 1_000).since_us(Tick::at(end - 1_000)), 1_920);
        assert_eq!(Tick::at(5_000).since_us(Tick::at(0)), 4_992);
        assert_eq!(Tick::at(0).since_us(Tick::at(5_000)), 0);
        assert_eq!(Tick::at(0).after_us(Tick::at(5_000)), -4_992);
        let two_days = 2 * 86_400_000_000;
        assert_eq!(Tick::at(end + two_days).since_us(Tick::at(end)) >> 20, two_days >> 20);
    }
}
