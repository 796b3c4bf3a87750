//! Tests limits for calendar periods. They do not slide, and their usage survives restarts.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Record, ReplicatedUsage, Rule, Settings};

const NOW_US: u64 = 20_000 * 86_400_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();
const PERIOD: u32 = 480_000;

fn limiter() -> (Arc<Limiter>, Pusher) {
    let (limiter, pusher) = Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed: 1 });
    limiter.set_nodes(2, false);
    (limiter, pusher)
}

fn rule(limit: u32, period: u32) -> Rule {
    Rule::for_period(limit, period).expect("the rule is valid")
}

fn admitted(limiter: &Limiter, rule: Rule, now_us: u64, times: u32) -> u32 {
    let acquire = || limiter.acquire(KEY, rule, 1, now_us, &mut false);
    (0..times).map(|_| u32::from(matches!(acquire(), Decision::Admit { .. }))).sum()
}

fn report(period: u32, current: u32) -> Record {
    Record::new(KEY, period, current)
}

#[test]
fn a_period_does_not_slide_and_a_higher_limit_continues_with_its_count() {
    let (limiter, _pusher) = limiter();
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US, 20), 10);
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US + 3_600_000_000, 20), 0);
    assert_eq!(admitted(&limiter, rule(13, PERIOD), NOW_US + 7_200_000_000, 20), 3);
}

#[test]
fn one_high_cost_at_a_peer_does_not_take_the_rest_of_the_quota() {
    for (is_charged_later, delay_us) in [(false, 1_000), (false, 10_000), (true, 1_000), (false, 30_000)] {
        let ((first, mut sender), (second, mut receiver)) = (limiter(), limiter());
        let quota = rule(8_000, PERIOD);
        if is_charged_later {
            first.charge(KEY, quota, 800, NOW_US, &mut false);
        } else {
            first.acquire(KEY, quota, 800, NOW_US, &mut false);
        }
        let mut records = Vec::new();
        sender.poll(NOW_US + 100, |record| records.push(record));
        assert_eq!(records.last().map(|record| record.current), Some(800));
        for record in &records {
            receiver.receive(1, record, NOW_US + 500);
        }
        let decision = second.acquire(KEY, quota, 800, NOW_US + delay_us, &mut false);
        assert!(matches!(decision, Decision::Admit { .. }), "after {delay_us} µs: {decision:?}");
    }
}

#[test]
fn the_last_requests_of_a_quota_pass_although_a_peer_was_busy() {
    let (limiter, mut pusher) = limiter();
    let busy = Record { admitted_rate: 100.0, request_rate: 100.0, ..report(PERIOD, 20) };
    pusher.receive(1, &busy, NOW_US);
    assert_eq!(admitted(&limiter, rule(30, PERIOD), NOW_US + 10_000, 20), 10);
}

#[test]
fn a_reset_clears_all_counts_and_late_records_do_not_bring_them_back() {
    let (limiter, mut pusher) = limiter();
    pusher.receive(1, &report(PERIOD, 4), NOW_US);
    pusher.seed(KEY, PERIOD, &[ReplicatedUsage { peer: None, used: 3, refunds: 0 }], &[], NOW_US);
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US, 20), 3);
    pusher.set_resets(KEY, 1, NOW_US + 1_000);
    pusher.receive(1, &report(PERIOD, 5), NOW_US + 2_000);
    pusher.receive(1, &Record { resets: 1, ..report(PERIOD, 2) }, NOW_US + 3_000);
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US + 10_000, 20), 8);
    pusher.set_resets(KEY, 1, NOW_US + 11_000);
    let known = limiter.periods().next().expect("the key is known");
    assert_eq!((known.total(), known.resets), (10, 1), "the same number clears nothing");
}

#[test]
fn a_period_that_was_ended_too_early_gets_its_own_count_back() {
    let (limiter, mut pusher) = Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 1, seed: 1 });
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US, 6), 6);
    limiter.end_periods(|_, _| true);
    pusher.seed(KEY, PERIOD, &[], &[], NOW_US);
    pusher.restore_period(KEY, 6, 0, NOW_US);
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US, 20), 4);
}

#[test]
fn usage_before_a_restart_counts() {
    let (limiter, mut pusher) = limiter();
    pusher.seed(
        KEY,
        PERIOD,
        &[
            ReplicatedUsage { peer: None, used: 6, refunds: 0 },
            ReplicatedUsage { peer: Some(1), used: 1, refunds: 0 },
        ],
        &[],
        NOW_US,
    );
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US, 20), 3);
    let known: Vec<_> = limiter.periods().collect();
    assert_eq!((known[0].limit, known[0].admitted, known[0].base, known[0].total()), (Some(10), 3, 7, 10));
    // The new usage replaces the old one.
    pusher.seed(KEY, PERIOD, &[ReplicatedUsage { peer: None, used: 5, refunds: 0 }], &[], NOW_US);
    assert_eq!(admitted(&limiter, rule(10, PERIOD), NOW_US + 10_000, 20), 2);
}

#[test]
fn replicated_usage_and_the_report_of_the_same_peer_count_once() {
    let (limiter, mut pusher) = limiter();
    assert_eq!(admitted(&limiter, rule(20, PERIOD), NOW_US, 2), 2);
    pusher.receive(1, &report(PERIOD, 4), NOW_US);
    assert_eq!(pusher.take_keys_to_seed(), [KEY], "the key was given a sync block");
    let sum = || limiter.periods().next().map(|known| known.total());
    assert_eq!(sum(), Some(6));
    // First the replicated usage is older than the peer's report, then it is newer.
    pusher.seed(
        KEY,
        PERIOD,
        &[
            ReplicatedUsage { peer: Some(1), used: 3, refunds: 0 },
            ReplicatedUsage { peer: None, used: 5, refunds: 0 },
        ],
        &[],
        NOW_US,
    );
    assert_eq!(sum(), Some(11));
    pusher.seed(
        KEY,
        PERIOD,
        &[
            ReplicatedUsage { peer: Some(1), used: 9, refunds: 0 },
            ReplicatedUsage { peer: None, used: 5, refunds: 0 },
        ],
        &[],
        NOW_US,
    );
    assert_eq!(sum(), Some(16));
    assert_eq!(admitted(&limiter, rule(20, PERIOD), NOW_US + 20_000, 20), 4);
    // An idle key loses its sync block and must be seeded again.
    for ms in 1..400 {
        pusher.poll(NOW_US + 20_000 + ms * 50_000, |_| ());
    }
    assert_eq!(pusher.take_keys_to_seed(), [KEY]);
    pusher.seed(
        KEY,
        PERIOD,
        &[
            ReplicatedUsage { peer: Some(1), used: 9, refunds: 0 },
            ReplicatedUsage { peer: None, used: 5, refunds: 0 },
        ],
        &[],
        NOW_US,
    );
    assert_eq!(sum(), Some(20));
    assert_eq!(admitted(&limiter, rule(20, PERIOD), NOW_US + 30_000_000, 20), 0);
}

#[test]
fn keys_of_a_period_are_kept_until_it_ends() {
    let (limiter, _pusher) = Limiter::new(Settings { keys: 16, shared_keys: 2, peers: 1, seed: 1 });
    let key = |number: u64| {
        NonZeroU64::new(number.wrapping_mul(0x9E37_79B9_7F4A_7C15)).expect("the product is not 0")
    };
    for number in 1..=200 {
        limiter.acquire(key(number), rule(5, PERIOD), 1, NOW_US, &mut false);
    }
    let kept = limiter.periods().count();
    // Periods can use half of the table, so that other keys have room.
    assert_eq!(kept, 12);
    limiter.end_periods(|_, period| period < PERIOD);
    assert_eq!(limiter.periods().count(), kept);
    limiter.end_periods(|_, period| period == PERIOD);
    assert_eq!(limiter.periods().count(), 0);
}

#[test]
fn a_key_keeps_its_sync_block_until_its_usage_is_replicated() {
    let (limiter, mut pusher) = limiter();
    assert_eq!(admitted(&limiter, rule(20, PERIOD), NOW_US, 1), 1);
    pusher.receive(1, &report(PERIOD, 4), NOW_US);
    pusher.take_keys_to_seed();
    let poll = |pusher: &mut Pusher, seconds: std::ops::Range<u64>| {
        for at in seconds.start * 20..seconds.end * 20 {
            pusher.poll(NOW_US + at * 50_000, |_| ());
        }
    };
    poll(&mut pusher, 0..40);
    assert_eq!(pusher.take_keys_to_seed(), [], "the peer's usage is not replicated yet");
    pusher.seed(
        KEY,
        PERIOD,
        &[ReplicatedUsage { peer: Some(1), used: 4, refunds: 0 }],
        &[],
        NOW_US + 40_000_000,
    );
    poll(&mut pusher, 40..45);
    assert_eq!(pusher.take_keys_to_seed(), [KEY], "the usage is replicated");
    // A former process without a number of its own is part of the total. Its report must not count
    // twice.
    pusher.receive(1, &report(PERIOD, 4), NOW_US + 46_000_000);
    pusher.seed(
        KEY,
        PERIOD,
        &[ReplicatedUsage { peer: None, used: 4, refunds: 0 }],
        &[1],
        NOW_US + 46_000_000,
    );
    assert_eq!(limiter.periods().next().map(|known| known.total()), Some(5));
}

#[test]
fn an_isolated_node_admits_the_rest_of_a_quota() {
    let (limiter, mut pusher) = limiter();
    pusher.seed(KEY, PERIOD, &[ReplicatedUsage { peer: None, used: 60, refunds: 0 }], &[], NOW_US);
    limiter.set_nodes(1, true);
    assert_eq!(admitted(&limiter, rule(100, PERIOD), NOW_US, 100), 40);
}

#[test]
fn a_final_cost_counts_even_if_the_table_is_full() {
    let ((limiter, _pusher), rule) = (limiter(), rule(1_000, PERIOD));
    for key in (100..400).filter_map(NonZeroU64::new) {
        limiter.acquire(key.saturating_mul(KEY), rule, 1, NOW_US, &mut false);
    }
    assert_eq!(admitted(&limiter, rule, NOW_US, 1), 1);
    assert!(limiter.periods().all(|known| known.key != KEY));
    limiter.charge(KEY, rule, 999, NOW_US, &mut false);
    assert_eq!(admitted(&limiter, rule, NOW_US, 1), 0);
}
