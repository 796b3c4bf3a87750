//! Extra time for requests whose work grows with their size. Time limits are meant for waiting, so
//! they must not end such work. The extra time is bounded, so that a hang is still noticed.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for each changed object. A cluster on two shared cores needs less than a third of it.
const TIME_PER_OBJECT: Duration = Duration::from_millis(1);
/// The size of a typical route in a document, in bytes.
const BYTES_PER_OBJECT: usize = 128;

/// The allowances of the requests that this process handles.
pub(super) static ALLOWANCES: Allowances = Allowances(Mutex::new(Vec::new()));

/// The deadlines of all open allowances. A weak reference dies when its [`Allowance`] is dropped.
pub(super) struct Allowances(Mutex<Vec<Weak<Instant>>>);

/// The extra time of one request. It ends early when it is dropped.
pub(super) struct Allowance(Arc<Instant>);

impl Allowances {
    /// Grants the time to check, commit and install this many objects.
    pub(super) fn for_objects(&self, count: usize) -> Allowance {
        let deadline =
            Arc::new(Instant::now() + TIME_PER_OBJECT * u32::try_from(count).unwrap_or(u32::MAX));
        let mut deadlines = self.0.lock();
        deadlines.retain(|deadline| deadline.strong_count() > 0);
        deadlines.push(Arc::downgrade(&deadline));
        Allowance(deadline)
    }

    /// Grants the time for a request body of this size.
    pub(super) fn for_body(&self, bytes: usize) -> Allowance {
        self.for_objects(bytes / BYTES_PER_OBJECT)
    }

    /// True if a request has extra time left.
    pub(super) fn is_busy(&self) -> bool {
        let deadlines = self.0.lock();
        deadlines
            .iter()
            .filter_map(Weak::upgrade)
            .any(|deadline| Instant::now() < *deadline)
    }
}

impl Allowance {
    /// Returns `timeout` plus the extra time that is left.
    pub(super) fn extend(&self, timeout: Duration) -> Duration {
        timeout + self.0.saturating_duration_since(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_change_has_extra_time_until_it_ends_or_hangs() {
        let all = Allowances(Mutex::default());
        let timeout = Duration::from_secs(10);
        drop(all.for_objects(100_000));
        assert!(!all.is_busy());

        let large = all.for_objects(100_000);
        let small = all.for_body(200);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(all.is_busy());
        assert_eq!(
            (large.extend(timeout), small.extend(timeout)),
            (Duration::from_secs(50), timeout)
        );

        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(!all.is_busy());
        assert_eq!(large.extend(timeout), timeout);
    }
}
