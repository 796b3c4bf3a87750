//! Timelines: when the requests of a window were admitted, in one word (docs/adr/0109).
//!
//! A window has [`STEPS`] steps of equal length. A request counts until its step begins again in
//! the next window. For each step that has ended, a timeline has a *mark*: the count at that time.
//! The requests above the last mark belong to the step after it.
//!
//! Marks are rounded up to a unit, by less than a fifteenth of the count. So a request may expire
//! early but never late, and a client that keeps to the limit is not refused.
//!
//! Marks never decrease, so each needs only one set bit: a mark of `level` units for `step` sets
//! the bit `step + level`. The unit is a power of two, so marks stay valid when it grows. The upper
//! five bits have its exponent plus 1.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Relaxed},
};

/// The number of steps in a window.
pub(crate) const STEPS: u32 = 30;
/// The maximum of a mark, in units.
const LEVELS: u32 = 30;
/// The number of bits for marks. The last step needs no mark.
const MARK_BITS: u32 = STEPS - 1 + LEVELS;
const MARK_MASK: u64 = (1 << MARK_BITS) - 1;
/// The timeline of a count that an earlier release has saved. Its requests are spread evenly.
const UNKNOWN: u64 = 0;

/// A node's timelines of two consecutive windows: first the even window, then the odd one.
#[derive(Debug, Default)]
pub(crate) struct Timelines([AtomicU64; 2]);

impl Timelines {
    pub(crate) fn of_window(&self, window: u32) -> &AtomicU64 {
        &self.0[window as usize % 2]
    }

    pub(crate) fn load(&self) -> [u64; 2] {
        self.0.each_ref().map(|timeline| timeline.load(Relaxed))
    }

    pub(crate) fn store(&self, timelines: [u64; 2]) {
        self.0.iter().zip(timelines).for_each(|(timeline, word)| timeline.store(word, Relaxed));
    }

    /// Starts the timeline of a window that has no requests before `step`.
    pub(crate) fn begin(&self, window: u32, step: u32) {
        self.of_window(window).store(pack((0..step).map(|_| 0), 0), Relaxed);
    }

    /// Sets the missing marks of the steps before `step` to `count`.
    pub(crate) fn advance(&self, window: u32, step: u32, count: u32) {
        let _ = self.of_window(window).fetch_update(AcqRel, Relaxed, |timeline| {
            let missing = (mark_count(timeline)..step).map(|_| u64::from(count));
            let is_behind = timeline != UNKNOWN && mark_count(timeline) < step;
            is_behind.then(|| pack(marks(timeline).chain(missing), count))
        });
    }

    /// Removes `cost` from `step`. `count` is the count of the window after the refund.
    pub(crate) fn refund(&self, window: u32, step: u32, cost: u32, count: u32) {
        let lower = |(at, mark): (u32, u64)| if at < step { mark } else { mark.saturating_sub(cost.into()) };
        let _ = self.of_window(window).fetch_update(AcqRel, Relaxed, |timeline| {
            (timeline != UNKNOWN).then(|| pack((0..).zip(marks(timeline)).map(lower), count))
        });
    }
}

/// Returns how many of a window's `count` requests still count in `step` of the next window.
pub(crate) fn unexpired(timeline: u64, count: f64, step: u32) -> f64 {
    if timeline == UNKNOWN {
        return (count * f64::from(STEPS - 1 - step) / f64::from(STEPS)).floor();
    }
    marks(timeline).nth(step as usize).map_or(0.0, |mark| (count - mark as f64).max(0.0))
}

/// Returns the number of marks. Peers may send any bits.
fn mark_count(timeline: u64) -> u32 {
    (timeline & MARK_MASK).count_ones().min(STEPS - 1)
}

fn marks(timeline: u64) -> impl Iterator<Item = u64> {
    let (mut bits, exponent) = (timeline & MARK_MASK, (timeline >> MARK_BITS).saturating_sub(1));
    (0..mark_count(timeline)).map(move |step| {
        let level = bits.trailing_zeros() - step;
        bits &= bits - 1;
        u64::from(level) << exponent
    })
}

/// Returns the timeline with these marks, for a window with `count` requests.
fn pack(marks: impl Iterator<Item = u64>, count: u32) -> u64 {
    let unit = u64::from(count.div_ceil(LEVELS)).next_power_of_two();
    let (mut timeline, mut level) = (u64::from(unit.ilog2() + 1) << MARK_BITS, 0_u64);
    for (step, mark) in (0_u64..).zip(marks) {
        level = level.max(mark.min(count.into()).div_ceil(unit));
        timeline |= 1 << (step + level);
    }
    timeline
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn requests_expire_never_late_and_at_most_a_fifteenth_early(
            costs in prop::collection::vec(prop_oneof![Just(0), 0..=u32::MAX / STEPS], 1..=STEPS as usize),
            shift in 0_u32..28,
        ) {
            let costs: Vec<u32> = costs.into_iter().map(|cost: u32| cost >> shift).collect();
            let (timelines, mut count) = (Timelines::default(), 0);
            timelines.begin(0, 0);
            for (step, cost) in (0..).zip(&costs) {
                timelines.advance(0, step, count);
                count += cost;
            }
            for step in 0..STEPS {
                let exact = f64::from(costs.iter().skip(step as usize + 1).sum::<u32>());
                let early = exact - unexpired(timelines.load()[0], f64::from(count), step);
                prop_assert!((0.0..=f64::from(count / 15)).contains(&early), "{early} of {count}");
            }
        }

        #[test]
        fn any_bits_are_a_timeline(timeline: u64, count: u32, cost: u32, step in 0..STEPS) {
            let timelines = Timelines::default();
            timelines.store([timeline; 2]);
            timelines.advance(0, step, count);
            timelines.refund(1, step, cost, count);
            for timeline in timelines.load() {
                prop_assert!((0.0..=f64::from(count)).contains(&unexpired(timeline, count.into(), step)));
            }
        }
    }
}
