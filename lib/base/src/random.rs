//! Random numbers for load balancing, jitter and similar. They are predictable: never use them for
//! secrets.

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

thread_local! {
    static STATE: Cell<u64> = Cell::new(RandomState::new().hash_one(0_u8));
}

/// Returns a random number of 64 bits (SplitMix64: G. L. Steele, D. Lea and C. H. Flood, "Fast
/// splittable pseudorandom number generators", 2014).
#[inline]
pub fn number() -> u64 {
    let state = STATE.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
    STATE.set(state);
    mix_bits(state)
}

/// Mixes the bits of a number, by the last steps of SplitMix64. The result must never change,
/// because nodes must compute the same hashes.
#[inline]
pub fn mix_bits(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}

/// Returns a random number from 0 to `end - 1`, or 0 if `end` is 0.
#[inline]
pub fn below(end: u64) -> u64 {
    scaled(number(), end)
}

/// Returns a random duration that is shorter than `end`, or zero if `end` is zero.
pub fn duration_below(end: Duration) -> Duration {
    Duration::from_nanos(below(u64::try_from(end.as_nanos()).unwrap_or(u64::MAX)))
}

/// Scales a number of 64 bits to the range from 0 to `end - 1` (D. Lemire, "Fast random integer
/// generation in an interval", 2019).
#[inline]
pub fn scaled(number: u64, end: u64) -> u64 {
    ((u128::from(number) * u128::from(end)) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_numbers_in_the_range_are_about_equally_frequent() {
        let mut seen = [0; 7];
        for _ in 0..7_000 {
            seen[usize::try_from(below(7)).unwrap()] += 1;
        }
        assert!(
            seen.iter().all(|count| (700..1_300).contains(count)),
            "{seen:?}"
        );
        assert_eq!(below(0), 0);
    }
}
