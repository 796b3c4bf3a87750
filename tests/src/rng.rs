//! Random choices from a seed, so that a run can be repeated.

use std::{ops::Range, time::Duration};

/// A random number generator: SplitMix64 (Steele, Lea and Flood, "Fast Splittable Pseudorandom
/// Number Generators", 2014).
#[derive(Debug, Clone)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// Creates a generator. Each `stream` of a seed has a sequence of its own.
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut rng = Self { state: seed };
        rng.state = rng.next() ^ stream.wrapping_mul(0xD1B5_4A32_D192_ED03);
        rng
    }

    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a random number from 0 to `end - 1`. `end` must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns true with a probability of `chance` percent.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Returns a random item of `items`, which must not be empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// Returns a random index from 0 to `length - 1`. `length` must not be 0.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or_default()
    }

    /// Returns a random duration from this range, in steps of a microsecond. Returns the start of
    /// an empty range.
    pub fn duration(&mut self, range: Range<Duration>) -> Duration {
        let length = range.end.saturating_sub(range.start);
        let length_us = u64::try_from(length.as_micros()).unwrap_or(u64::MAX);
        range.start + Duration::from_micros(self.below(length_us.max(1)))
    }

    /// Returns a random duration from this range of milliseconds, which must not be empty.
    pub fn ms(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_its_choices_and_streams_differ() {
        let choices = |seed, stream| {
            let mut rng = Rng::new(seed, stream);
            (0..100).map(|_| rng.below(1_000)).collect::<Vec<_>>()
        };
        assert_eq!(choices(7, 1), choices(7, 1));
        assert_ne!(choices(7, 1), choices(7, 2));
        assert_ne!(choices(7, 1), choices(8, 1));
    }

    #[test]
    fn events_occur_with_their_probability() {
        let mut rng = Rng::new(1, 0);
        let times = (0..10_000).filter(|_| rng.percent(30)).count();
        assert!((2_800..3_200).contains(&times), "{times} of 10,000");
    }
}
