//! Seeded random numbers.

use std::ops::Range;

use base::random::{mix_bits, scaled};

/// SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        mix_bits(self.0)
    }

    /// Returns a number from 0 to 1.
    pub(crate) fn share(&mut self) -> f64 {
        (self.number() >> 11) as f64 / (1_u64 << 53) as f64
    }

    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        self.share() < probability
    }

    pub(crate) fn between(&mut self, range: Range<f64>) -> f64 {
        range.start + self.share() * (range.end - range.start)
    }

    /// Like [`Self::between`], but each order of magnitude is equally likely.
    pub(crate) fn magnitude(&mut self, range: Range<f64>) -> f64 {
        range.start * (range.end / range.start).powf(self.share())
    }

    /// Returns the time until the next of some independent events with this rate.
    pub(crate) fn wait(&mut self, per_s: f64) -> f64 {
        -(1.0 - self.share()).ln() / per_s
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(scaled(self.number(), end as u64)).unwrap()
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

/// Rounds a number that is not negative down.
#[expect(clippy::cast_possible_truncation, reason = "the numbers are small")]
pub(crate) fn floor(number: f64) -> u32 {
    number as u32
}
