//! A local rate limiter with fixed windows, for the work that joins and logins cause.

use std::{
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The maximum number of keys that get a reserve. It limits memory, and the events above the total.
const RESERVES_MAX: usize = 10_000;

/// The limits of a [`WindowLimiter`] in each window.
#[derive(Clone, Copy)]
pub(crate) struct WindowLimits {
    pub(crate) window: Duration,
    /// The maximum number of events of one key.
    pub(crate) per_key: u32,
    /// The maximum number of events of all keys.
    pub(crate) total: u32,
    /// How many events of each key are admitted even if the total is reached.
    pub(crate) reserved: u32,
    /// The maximum number of keys. Events of further keys are refused.
    pub(crate) keys: usize,
}

impl WindowLimits {
    /// Limits only the events of each key.
    pub(crate) const fn per_key(per_key: u32, window: Duration) -> Self {
        Self {
            window,
            per_key,
            total: u32::MAX,
            reserved: 0,
            keys: usize::MAX,
        }
    }
}

/// Limits the events in each window, in total and for each key.
pub(crate) struct WindowLimiter<K> {
    limits: WindowLimits,
    window: Mutex<Window<K>>,
}

struct Window<K> {
    start: Instant,
    total: u32,
    counts: HashMap<K, u32>,
}

impl<K: Hash + Eq> Window<K> {
    fn new(start: Instant) -> Self {
        Self {
            start,
            total: 0,
            counts: HashMap::new(),
        }
    }

    fn has_room_for(&self, key: &K, limits: &WindowLimits) -> bool {
        let count = match self.counts.get(key) {
            Some(count) => *count,
            None if self.counts.len() >= limits.keys => return false,
            None => 0,
        };
        let has_reserve = count < limits.reserved && self.counts.len() < RESERVES_MAX;
        count < limits.per_key && (self.total < limits.total || has_reserve)
    }
}

impl<K: Hash + Eq> WindowLimiter<K> {
    pub(crate) fn new(limits: WindowLimits) -> Self {
        Self {
            limits,
            window: Mutex::new(Window::new(Instant::now())),
        }
    }

    /// Counts an event. Returns `false` and counts nothing if that would exceed a limit.
    pub(crate) fn admit(&self, key: K, now: Instant) -> bool {
        self.admit_if(key, now, || true)
    }

    /// Like [`Self::admit`], but an event within the limits must also pass `next_check`.
    pub(crate) fn admit_if(&self, key: K, now: Instant, next_check: impl FnOnce() -> bool) -> bool {
        let mut window = self.window.lock();
        if now >= window.start + self.limits.window {
            *window = Window::new(now);
        }
        if !window.has_room_for(&key, &self.limits) || !next_check() {
            return false;
        }

        window.total += 1;
        *window.counts.entry(key).or_default() += 1;
        true
    }

    #[cfg(test)]
    pub(crate) fn key_count(&self) -> usize {
        self.window.lock().counts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn each_key_has_its_own_limit_in_each_window() {
        let limit = WindowLimiter::new(WindowLimits::per_key(200, MINUTE));
        let now = Instant::now();
        for _ in 0..200 {
            assert!(limit.admit("eve", now));
        }
        assert!(!limit.admit("eve", now));
        assert!(limit.admit("ana", now));
        assert!(limit.admit("eve", now + MINUTE));
    }

    #[test]
    fn the_table_of_keys_has_a_limit() {
        let keys = 4_096;
        let limit = WindowLimiter::new(WindowLimits {
            keys,
            ..WindowLimits::per_key(200, MINUTE)
        });
        let now = Instant::now();
        for key in 0..2 * keys {
            limit.admit(key, now);
        }
        assert_eq!(limit.key_count(), keys);
        assert!(limit.admit(1, now), "a known key is still served");
        assert!(limit.admit(2 * keys, now + MINUTE));
    }

    #[test]
    fn refused_events_of_one_key_leave_room_for_others() {
        let limit = WindowLimiter::new(WindowLimits {
            total: 3,
            ..WindowLimits::per_key(2, MINUTE)
        });
        let now = Instant::now();
        let admitted = ["eve", "eve", "eve", "eve", "ana", "bob"].map(|key| limit.admit(key, now));
        assert_eq!(admitted, [true, true, false, false, true, false]);
        assert!(limit.admit("eve", now + MINUTE));
    }

    #[test]
    fn at_the_total_a_limited_number_of_keys_get_their_first_events() {
        let limit = WindowLimiter::new(WindowLimits {
            total: 3,
            reserved: 2,
            ..WindowLimits::per_key(9, MINUTE)
        });
        let now = Instant::now();
        let admitted = [0, 0, 0, 0, 1, 1, 1].map(|key| limit.admit(key, now));
        assert_eq!(admitted, [true, true, true, false, true, true, false]);
        assert!((2..RESERVES_MAX).all(|key| limit.admit(key, now)));
        assert!(!limit.admit(RESERVES_MAX, now));
    }
}
