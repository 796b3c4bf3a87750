//! Exponential backoff and jitter.

use std::time::Duration;

use crate::random;

/// The maximum number of times that a delay doubles. It keeps the factor from overflowing.
const DOUBLINGS_MAX: u32 = 16;

/// A delay that doubles with each failure.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay before the first retry.
    pub base: Duration,
    /// The maximum delay.
    pub max: Duration,
}

impl Backoff {
    /// Returns the delay before a retry, without jitter. Retries are counted from 0.
    pub fn delay(self, retry: u32) -> Duration {
        let factor = 1 << retry.min(DOUBLINGS_MAX);
        self.base.saturating_mul(factor).min(self.max)
    }

    /// Returns the delay before a retry, shortened by [`jitter`].
    pub fn jittered_delay(self, retry: u32) -> Duration {
        jitter(self.delay(retry))
    }
}

/// Shortens a delay by up to a tenth at random, so that nodes that started together don't send
/// their requests together.
pub fn jitter(delay: Duration) -> Duration {
    delay - random::duration_below(delay / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum_and_jitter_only_shortens_it() {
        let backoff = Backoff {
            base: Duration::from_millis(20),
            max: Duration::from_millis(50),
        };
        for (retry, delay_ms) in [(0, 20), (1, 40), (2, 50), (u32::MAX, 50)] {
            let delay = Duration::from_millis(delay_ms);
            assert_eq!(backoff.delay(retry), delay);
            let jittered: Vec<_> = (0..100).map(|_| backoff.jittered_delay(retry)).collect();
            assert!(
                jittered
                    .iter()
                    .all(|one| (delay * 9 / 10..=delay).contains(one))
            );
            assert!(jittered.iter().any(|one| *one != jittered[0]));
        }
    }
}
