//! Tests that small limits are exact.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Record, Rule, Settings};
use proptest::prelude::*;

const MINUTE_US: u64 = 60_000_000;
const NOW_US: u64 = 20_000 * 86_400_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();

fn limiter() -> (Arc<Limiter>, Pusher) {
    Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed: 1 })
}

fn per_hour(limit: u32) -> Rule {
    Rule::new(limit, 3_600_000).expect("the rule is valid")
}

/// Returns how many of 100 requests are admitted in this minute after the start of an hour.
fn admitted(limiter: &Limiter, limit: u32, minute: u64) -> usize {
    let acquire = || limiter.acquire(KEY, per_hour(limit), 1, NOW_US + minute * MINUTE_US, &mut false);
    (0..100).filter(|_| matches!(acquire(), Decision::Admit { .. })).count()
}

proptest! {
    /// Compares each decision with a list of all admitted requests.
    #[test]
    fn a_request_counts_for_exactly_one_window(
        limit in 1..=Rule::SMALL_LIMIT_MAX,
        window_ms in prop::sample::select(vec![100_u32, 1_000, 60_000, 86_400_000]),
        steps in prop::collection::vec((prop_oneof![Just(0_u64), 0_u64..20, 90_u64..120], 1_u32..4, 0..5), 1..200),
    ) {
        let (limiter, _pusher) = limiter();
        let (rule, window_us) = (Rule::new(limit, window_ms).unwrap(), u64::from(window_ms) * 1_000);
        let (mut now_us, mut expiries) = (NOW_US, Vec::new());
        for (pause_percent, cost, luck) in steps {
            now_us += window_us * pause_percent / 100;
            expiries.retain(|expiry_us: &u64| *expiry_us > now_us);
            let cost = cost.min(limit);
            let needed = expiries.len() + cost as usize;
            match limiter.acquire(KEY, rule, cost, now_us, &mut false) {
                Decision::Refuse { retry_after_us } => {
                    prop_assert!(needed > limit as usize);
                    prop_assert_eq!(now_us + retry_after_us, expiries[needed - limit as usize - 1]);
                }
                Decision::Admit { .. } if luck == 0 => limiter.refund(KEY, rule, cost, now_us, &mut false),
                Decision::Admit { remaining, refill_us, .. } => {
                    expiries.resize(needed, now_us + window_us);
                    prop_assert_eq!(needed + remaining as usize, limit as usize);
                    prop_assert_eq!(refill_us, Some(expiries[0] - now_us));
                }
            }
        }
    }
}

#[test]
fn concurrent_threads_get_exactly_the_limit() {
    let (limiter, _pusher) = limiter();
    for hour in 0..200 {
        let sum: usize = std::thread::scope(|scope| {
            let threads = [(); 3].map(|()| scope.spawn(|| admitted(&limiter, 7, hour * 60)));
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_eq!(sum, 7, "hour {hour}");
    }
}

#[test]
fn a_changed_limit_keeps_the_count_and_a_reset_clears_it() {
    let (limiter, mut pusher) = limiter();
    limiter.acquire(KEY, per_hour(100), 3, NOW_US, &mut false);
    assert_eq!([5, 2, 8, 20].map(|limit| admitted(&limiter, limit, 1)), [2, 0, 3, 12]);
    assert_eq!(admitted(&limiter, 16, 2), 0);
    pusher.set_resets(KEY, 1, NOW_US + 3 * MINUTE_US);
    assert_eq!(admitted(&limiter, 16, 3), 16);
}

#[test]
fn requests_count_for_at_most_one_window_after_the_clock_is_set_back() {
    let (limiter, _pusher) = limiter();
    assert_eq!([6_000, 0, 59, 60].map(|minute| admitted(&limiter, 2, minute)), [2, 0, 0, 2]);
}

#[test]
fn a_request_keeps_its_time_after_a_restart_and_at_a_peer() {
    let (before, _pusher) = limiter();
    assert_eq!(admitted(&before, 1, 50), 1);
    for minute in [55, 70] {
        let now_us = NOW_US + minute * MINUTE_US;
        let records: Vec<Record> = before.long_windows(now_us).map(|known| known.own).collect();
        let ((restarted, mut own), (peer, mut other)) = (limiter(), limiter());
        for record in records.iter().chain(&records) {
            own.restore(record, now_us);
            other.receive(0, record, now_us);
        }
        for node in [restarted, peer] {
            // With a higher limit, a request that was logged twice would show.
            assert_eq!([109, 111].map(|minute| admitted(&node, 3, minute)), [2, 1], "minute {minute}");
        }
    }
}
