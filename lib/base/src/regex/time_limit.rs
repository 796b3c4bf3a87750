//! Limits the total time of many searches. The checks of a config bound only a single search, but a
//! request can cause one for each route and each reading of its path.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// A search with fewer steps takes less than a millisecond, and is not timed.
const TIMED_STEPS_MIN: usize = 1 << 10;

thread_local! {
    /// `None` outside of [`with_time_limit`].
    static TIME_LEFT: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Restores the previous limit, also after a panic.
struct Restore(Option<Duration>);

impl Drop for Restore {
    #[inline]
    fn drop(&mut self) {
        TIME_LEFT.set(self.0);
    }
}

/// Runs `work`. Returns `None` if its calls of [`Regex::is_match`](super::Regex::is_match) have
/// reached the limit together. The later searches were then skipped, so the result would be wrong.
#[inline]
pub fn with_time_limit<T>(limit: Duration, work: impl FnOnce() -> T) -> Option<T> {
    let mut left = limit;
    with_time_left(&mut left, work)
}

/// Like [`with_time_limit`], for a limit that several calls share. Subtracts the time of the
/// searches from `left`.
#[inline]
pub fn with_time_left<T>(left: &mut Duration, work: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(TIME_LEFT.replace(Some(*left)));
    let result = work();
    *left = TIME_LEFT.get().unwrap_or_default();
    (!left.is_zero()).then_some(result)
}

/// Runs a search that takes at most this many steps, or returns false if the time is up.
#[inline]
pub(super) fn run(steps: usize, search: impl FnOnce() -> bool) -> bool {
    let Some(left) = TIME_LEFT.get().filter(|_| steps >= TIMED_STEPS_MIN) else {
        return search();
    };
    if left.is_zero() {
        return false;
    }

    let start = Instant::now();
    let is_match = search();
    // A step takes far less than a microsecond. For any further time, the thread was preempted.
    let spent = start.elapsed().min(Duration::from_micros(steps as u64));
    TIME_LEFT.set(Some(left.saturating_sub(spent)));
    is_match
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regex::{Extent, Regex};

    #[test]
    fn searches_are_skipped_only_within_a_limit_that_is_reached() {
        let regex = Regex::new(".*a.{40}", Extent::Whole).unwrap();
        let text = "a".repeat(100);
        let search = || regex.is_match(&text);

        let mut results = Vec::new();
        let search_twice = || results.extend([search(), search()]);
        assert_eq!(with_time_limit(Duration::from_nanos(1), search_twice), None);
        assert_eq!(results, [true, false]);

        assert!(search());
        assert_eq!(with_time_limit(Duration::from_secs(1), search), Some(true));
    }
}
