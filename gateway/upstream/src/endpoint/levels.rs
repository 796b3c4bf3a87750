//! Divides requests between levels of endpoints. Endpoints with a lower priority or in other zones
//! get the requests that the preferred levels can't handle.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use base::random;
use gateway_core::support::timer;

/// The fixed-point value for 100 % of the requests: the sum of all shares.
pub(crate) const TOTAL_SHARE: u64 = 1 << 16;
/// How many requests a healthy level can take, in percent of all. With 140 %, a level takes all
/// requests until about 29 % of it are unavailable (the overprovisioning factor of Envoy).
const CAPACITY_PERCENT: u64 = 140;
/// How long computed shares are used, in milliseconds.
const CACHE_MS: u64 = 100;

/// The total weight of a level's endpoints, and the weight of the available ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LevelHealth {
    pub(crate) available: u64,
    pub(crate) all: u64,
}

/// The share of one level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Share {
    /// The level's part of [`TOTAL_SHARE`].
    pub(crate) part: u32,
    /// True if too few endpoints are available, so requests also go to unavailable ones.
    pub(crate) is_in_panic: bool,
}

/// The shares of all levels. They are cached, and recomputed by the next request after they expire.
#[derive(Debug)]
pub(crate) struct LevelShares {
    /// When the shares were last computed, or 0 if they never were.
    computed_ms: AtomicU64,
    /// For each level, the cumulative share shifted left by one bit. Bit 0 is set in panic mode.
    levels: Box<[AtomicU32]>,
}

impl LevelShares {
    pub(crate) fn new(levels: usize) -> Self {
        Self {
            computed_ms: AtomicU64::new(0),
            levels: (0..levels).map(|_| AtomicU32::default()).collect(),
        }
    }

    /// Computes the shares again if they are outdated. `health` yields the health of each level.
    pub(crate) fn refresh(&self, panic_percent: u32, health: impl Iterator<Item = LevelHealth>) {
        let now_ms = timer::now().as_millis();
        let computed_ms = self.computed_ms.load(Relaxed);
        if computed_ms != 0 && now_ms.saturating_sub(computed_ms) < CACHE_MS {
            return;
        }
        self.computed_ms.store(now_ms, Relaxed);

        let mut sum = 0;
        let health: Vec<LevelHealth> = health.collect();
        for (level, share) in self.levels.iter().zip(split(&health, panic_percent)) {
            sum += share.part;
            level.store((sum << 1) | u32::from(share.is_in_panic), Relaxed);
        }
    }

    /// Maps a 64-bit number to a level, in proportion to the shares.
    pub(crate) fn pick(&self, number: u64) -> usize {
        let position = random::scaled(number, TOTAL_SHARE);
        let is_chosen = |level: &AtomicU32| position < u64::from(level.load(Relaxed) >> 1);
        self.levels.iter().position(is_chosen).unwrap_or(0)
    }

    /// True if this level's requests also go to unavailable endpoints.
    pub(crate) fn is_in_panic(&self, level: usize) -> bool {
        self.levels
            .get(level)
            .is_some_and(|level| level.load(Relaxed) & 1 == 1)
    }
}

/// Computes the share of each level, the preferred one first (Envoy's "Priority levels" and "Panic
/// threshold"). A level takes as many requests as its available part can handle, with 40 % added;
/// the rest goes to the next level. Panic mode starts only if all levels together can't handle the
/// requests, in levels whose available part is below `panic_percent`. If nothing is available, the
/// requests are divided by size.
fn split(levels: &[LevelHealth], panic_percent: u32) -> Vec<Share> {
    let total_capacity = levels.iter().map(capacity).sum::<u64>().min(TOTAL_SHARE);
    let total_weight: u64 = levels.iter().map(|level| level.all).sum();
    let last = levels.iter().rposition(|level| level.all > 0).unwrap_or(0);

    let mut shares = Vec::with_capacity(levels.len());
    let mut remaining = TOTAL_SHARE;
    for (index, level) in levels.iter().enumerate() {
        // If the levels can't handle all requests, their capacities are scaled up to 100 %. Without
        // any capacity the division fails, and the weights decide.
        let wanted = (capacity(level) * TOTAL_SHARE)
            .checked_div(total_capacity)
            .unwrap_or_else(|| to_share(level.all, total_weight, 100));
        // The last level also gets the rounding errors.
        let part = if index == last {
            remaining
        } else {
            wanted.min(remaining)
        };
        remaining -= part;

        let is_below_threshold = level.available * 100 < level.all * u64::from(panic_percent);
        shares.push(Share {
            part: u32::try_from(part).unwrap_or(0),
            is_in_panic: total_capacity < TOTAL_SHARE && is_below_threshold,
        });
    }
    shares
}

/// Returns the share of all requests that the available part of a level can handle.
fn capacity(level: &LevelHealth) -> u64 {
    to_share(level.available, level.all, CAPACITY_PERCENT)
}

/// Converts `percent` of `weight / total` to a share, at most [`TOTAL_SHARE`]. 0 if `total` is 0.
fn to_share(weight: u64, total: u64, percent: u64) -> u64 {
    let scaled = u128::from(weight) * u128::from(TOTAL_SHARE * percent);
    let share = scaled.checked_div(u128::from(total) * 100).unwrap_or(0);
    u64::try_from(share).unwrap_or(TOTAL_SHARE).min(TOTAL_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the shares in percent of levels with 100 endpoints each, and whether they are in
    /// panic mode.
    fn shares(available: &[u64], panic_percent: u32) -> Vec<(u32, bool)> {
        let levels: Vec<LevelHealth> = available
            .iter()
            .map(|available| LevelHealth {
                available: *available,
                all: 100,
            })
            .collect();
        let shares = split(&levels, panic_percent);
        assert_eq!(
            shares
                .iter()
                .map(|share| u64::from(share.part))
                .sum::<u64>(),
            TOTAL_SHARE
        );

        shares
            .iter()
            .map(|share| ((share.part * 100 + (1 << 15)) >> 16, share.is_in_panic))
            .collect()
    }

    fn parts(available: &[u64]) -> Vec<u32> {
        shares(available, 0)
            .into_iter()
            .map(|(part, _)| part)
            .collect()
    }

    #[test]
    fn a_level_gets_all_requests_until_too_much_of_it_is_unavailable() {
        // The tables in Envoy's documentation.
        assert_eq!(parts(&[100, 100]), [100, 0]);
        assert_eq!(parts(&[72, 100]), [100, 0]);
        assert_eq!(parts(&[71, 100]), [99, 1]);
        assert_eq!(parts(&[50, 100]), [70, 30]);
        assert_eq!(parts(&[25, 100]), [35, 65]);
        assert_eq!(parts(&[25, 25]), [50, 50]);
        assert_eq!(parts(&[0, 100]), [0, 100]);
        assert_eq!(parts(&[25, 0, 100]), [35, 0, 65]);
    }

    #[test]
    fn without_available_endpoints_requests_are_divided_by_size() {
        assert_eq!(parts(&[0, 0]), [50, 50]);
        assert_eq!(parts(&[0]), [100]);
    }

    #[test]
    fn panic_mode_starts_only_if_all_levels_together_are_overloaded() {
        assert_eq!(shares(&[40], 50), [(100, true)]);
        assert_eq!(shares(&[50], 50), [(100, false)]);
        assert_eq!(shares(&[40], 0), [(100, false)]);
        assert_eq!(shares(&[5, 100], 50), [(7, false), (93, false)]);
        assert_eq!(shares(&[25, 30], 50), [(45, true), (55, true)]);
    }

    #[test]
    fn outdated_shares_are_computed_again() {
        timer::refresh();
        let shares = LevelShares::new(2);
        let health = |available| {
            [available, 100]
                .map(|available| LevelHealth {
                    available,
                    all: 100,
                })
                .into_iter()
        };
        shares.refresh(0, health(100));
        assert_eq!((shares.pick(0), shares.pick(u64::MAX)), (0, 0));

        shares.refresh(0, health(0));
        assert_eq!(
            (shares.pick(0), shares.pick(u64::MAX)),
            (0, 0),
            "the shares are still cached"
        );

        shares.computed_ms.store(0, Relaxed);
        shares.refresh(0, health(0));
        assert_eq!((shares.pick(0), shares.pick(u64::MAX)), (1, 1));
    }
}
