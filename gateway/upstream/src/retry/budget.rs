//! The retry budget of an upstream. It limits retries to a share of the requests, so that they
//! can't overload targets that already have problems.
//!
//! This is a token bucket like Finagle's RetryBudget (twitter.github.io/finagle, "Retries"). Each
//! request deposits a part of a token, some tokens are added over time, and each retry takes one.
//! Unused tokens expire after ten seconds. Only retries write to the bucket: they compute the
//! deposits since the last retry from the number of requests.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use model::upstream::RetryBudget;

/// Unused tokens expire after this time.
const TOKEN_TTL_MS: u64 = 10_000;
/// The price of a retry: one token, in thousandths.
const RETRY_PRICE: u64 = 1_000;
/// The deposit of one request for each percent of the budget.
const DEPOSIT_PER_PERCENT: u64 = RETRY_PRICE / 100;
const LOW_32_BITS: u64 = u32::MAX as u64;

/// The retry budget of an upstream on this node.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// The balance in the upper 32 bits, and the time in milliseconds when it was computed in the
    /// lower 32 bits. 0 before the first retry.
    balance: AtomicU64,
    /// The number of requests whose deposits are included.
    counted_requests: AtomicU64,
}

impl Budget {
    /// Takes one retry from the budget. Returns `false` if the balance is too low. `requests` is
    /// the total number of requests so far.
    pub(crate) fn take(&self, config: &RetryBudget, requests: u64, now_ms: u64) -> bool {
        let counted_requests = self.counted_requests.fetch_max(requests, Relaxed);
        let new_requests = requests.saturating_sub(counted_requests);
        let now = now_ms & LOW_32_BITS;

        let mut packed = self.balance.load(Relaxed);
        loop {
            let updated_at = packed & LOW_32_BITS;
            let elapsed_ms = if packed == 0 {
                TOKEN_TTL_MS
            } else {
                millis_between(updated_at, now)
            };
            let balance = refill(config, packed >> 32, new_requests, elapsed_ms);
            let remaining = balance.checked_sub(RETRY_PRICE);

            // The time never goes back, and is never 0, which marks an unused budget.
            let time = if elapsed_ms == 0 { updated_at } else { now };
            let next = (remaining.unwrap_or(balance) << 32) | time.max(1);
            match self
                .balance
                .compare_exchange_weak(packed, next, Relaxed, Relaxed)
            {
                Ok(_) => return remaining.is_some(),
                Err(current) => packed = current,
            }
        }
    }
}

/// Returns the milliseconds between two wrapping 32-bit times. Returns 0 if `now` is earlier,
/// because the clocks of threads differ by some milliseconds.
fn millis_between(earlier: u64, now: u64) -> u64 {
    let elapsed = now.wrapping_sub(earlier) & LOW_32_BITS;
    if elapsed > LOW_32_BITS / 2 {
        0
    } else {
        elapsed
    }
}

/// Returns the balance after `elapsed_ms`: without the expired tokens, and with the new deposits.
fn refill(config: &RetryBudget, balance: u64, new_requests: u64, elapsed_ms: u64) -> u64 {
    let recent_ms = elapsed_ms.min(TOKEN_TTL_MS);
    // Tokens have no individual age, so the balance decays linearly over their lifetime.
    let unexpired = balance * (TOKEN_TTL_MS - recent_ms) / TOKEN_TTL_MS;
    // One token per second is one thousandth per millisecond.
    let by_time = u64::from(config.min_per_s) * recent_ms;

    // The requests are assumed to be spread evenly, so some of their deposits may have expired.
    let deposits = new_requests.saturating_mul(u64::from(config.percent) * DEPOSIT_PER_PERCENT);
    let by_requests = deposits.saturating_mul(TOKEN_TTL_MS) / elapsed_ms.max(TOKEN_TTL_MS);

    unexpired
        .saturating_add(by_requests)
        .saturating_add(by_time)
        .min(LOW_32_BITS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_budget_is_a_minimum_plus_a_share_of_the_requests() {
        let budget = Budget::default();
        let config = RetryBudget {
            percent: 20,
            min_per_s: 1,
        };
        let free = (0..100).filter(|_| budget.take(&config, 0, 5)).count();
        assert_eq!(free, 10, "ten seconds' worth");

        let of_requests = (1..=1_000)
            .filter(|requests| budget.take(&config, *requests, 5))
            .count();
        assert_eq!(of_requests, 200);
        assert!(
            budget.take(&config, 1_000, 1_005),
            "another second has passed"
        );
        assert!(!budget.take(&config, 1_000, 1_005));
    }

    #[test]
    fn unused_tokens_expire() {
        let budget = Budget::default();
        let config = RetryBudget {
            percent: 100,
            min_per_s: 0,
        };
        assert!(!budget.take(&config, 0, 1));
        assert!(
            budget.take(&config, 100, 1),
            "100 requests allow 100 retries"
        );

        let later = (0..1_000)
            .filter(|_| budget.take(&config, 100, 20_000))
            .count();
        assert_eq!(later, 0);

        // A million requests in a hundred seconds: only the deposits of the last ten seconds are
        // left.
        let recent = (0..1_000_000)
            .filter(|_| budget.take(&config, 1_000_100, 120_000))
            .count();
        assert_eq!(recent, 100_000);
    }

    #[test]
    fn without_a_minimum_and_a_share_no_retry_is_allowed() {
        let budget = Budget::default();
        let config = RetryBudget {
            percent: 0,
            min_per_s: 0,
        };
        assert!((0..100).all(|turn| !budget.take(&config, turn * 100, turn * 1_000)));
    }

    #[test]
    fn tokens_expire_gradually_and_no_jump_of_the_clock_adds_more() {
        let config = RetryBudget {
            percent: 100,
            min_per_s: 1,
        };
        let wraps_at = 1 << 32;
        for (first_ms, second_ms, expected) in [
            (1_000, 1_000, 100),
            (1_000, 6_000, 50 + 5),
            (1_000, 3_600_000, 10),
            // The clock of another thread is behind.
            (1_000, 990, 100),
            (wraps_at - 1_000, wraps_at + 4_000, 50 + 5),
        ] {
            // 91 requests and ten seconds' worth of the minimum leave 100 after the first retry.
            let budget = Budget::default();
            assert!(budget.take(&config, 91, first_ms));
            let retries = (0..200).filter(|_| budget.take(&config, 91, second_ms));
            assert_eq!(retries.count(), expected, "{first_ms} {second_ms}");
        }
    }

    #[test]
    fn requests_and_time_are_not_credited_twice_if_a_thread_is_behind() {
        let budget = Budget::default();
        let config = RetryBudget {
            percent: 100,
            min_per_s: 1,
        };
        let retries = (0..100).filter(|_| budget.take(&config, 5, 9_000));
        assert_eq!(retries.count(), 15);
        assert!(!budget.take(&config, 0, 1_000));
        assert!(!budget.take(&config, 5, 9_000));
    }

    proptest! {
        #[test]
        fn retries_never_exceed_the_budget(
            percent in 0..=100_u32,
            min_per_s in 0..100_u32,
            steps in prop::collection::vec((0..50_u64, 0..400_u64, 0..20_usize), 1..100),
        ) {
            let budget = Budget::default();
            let config = RetryBudget { percent, min_per_s };
            let mut requests = 0;
            let mut now = 1;
            let mut retries = 0_u64;
            for (more, passed, tries) in steps {
                requests += more;
                now += passed;
                for _ in 0..tries {
                    if budget.take(&config, requests, now) {
                        retries += 1;
                    }
                }
            }
            let by_time = u64::from(min_per_s) * (TOKEN_TTL_MS + now);
            let most = requests * u64::from(percent) * 10 + by_time;
            prop_assert!(retries * RETRY_PRICE <= most, "{retries} of {most}");
        }
    }
}
