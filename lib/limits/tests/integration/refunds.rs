//! Tests that refunds reach the peers, in any order of records.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Record, ReplicatedUsage, Rule, Settings};

/// The middle of a minute.
const NOW_US: u64 = 20_000 * 86_400_000_000 + MINUTE_US / 2;
const MINUTE_US: u64 = 60_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();
const PERIOD: u32 = 480_000;

fn node() -> (Arc<Limiter>, Pusher) {
    let (limiter, pusher) = Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed: 1 });
    limiter.set_nodes(2, false);
    (limiter, pusher)
}

fn poll(pusher: &mut Pusher, now_us: u64) -> Vec<Record> {
    let mut records = Vec::new();
    pusher.poll(now_us, |record| records.push(record));
    records
}

/// Charges `cost` now, and refunds `refund` of it later. Returns the records of both steps.
fn charge_and_refund(rule: Rule, cost: u32, refund: u32, later_us: u64) -> [Record; 2] {
    let (limiter, mut pusher) = node();
    assert!(matches!(limiter.acquire(KEY, rule, cost, NOW_US, &mut false), Decision::Admit { .. }));
    let charged = poll(&mut pusher, NOW_US)[0];
    poll(&mut pusher, later_us);
    let mut is_due = false;
    limiter.refund(KEY, rule, refund, NOW_US, &mut is_due);
    assert!(is_due);
    [charged, poll(&mut pusher, later_us)[0]]
}

/// Returns how many requests with a cost of 1 a node admits after it has received these records.
fn admitted_after(records: &[Record], rule: Rule, now_us: u64) -> usize {
    let (limiter, mut pusher) = node();
    records.iter().for_each(|record| pusher.receive(0, record, now_us));
    let acquire = || limiter.acquire(KEY, rule, 1, now_us + 1_000_000, &mut false);
    (0..2_000).filter(|_| matches!(acquire(), Decision::Admit { .. })).count()
}

#[test]
fn a_refund_reaches_a_peer_and_a_delayed_record_does_not_undo_it() {
    for (rule, cost) in
        [(Rule::for_period(1_000, PERIOD), 400), (Rule::new(1_000, 60_000), 400), (Rule::new(10, 60_000), 8)]
    {
        let rule = rule.expect("the rule is valid");
        let [charged, refunded] = charge_and_refund(rule, cost, cost - 2, NOW_US + 1_000);
        for records in [[charged, refunded], [refunded, charged]] {
            assert_eq!(admitted_after(&records, rule, NOW_US + 1_000), rule.limit() as usize - 2, "{rule:?}");
        }
    }
}

#[test]
fn a_refund_belongs_to_the_window_of_its_request() {
    let rule = Rule::new(1_000, 60_000).expect("the rule is valid");
    let [charged, refunded] = charge_and_refund(rule, 400, 390, NOW_US + MINUTE_US * 3 / 4);
    assert_eq!((refunded.current, refunded.previous), (0, 10));
    assert_eq!(admitted_after(&[charged, refunded], rule, NOW_US + MINUTE_US * 3 / 4), 990);
}

#[test]
fn replicated_usage_from_before_a_refund_changes_nothing() {
    let rule = Rule::for_period(1_000, PERIOD).expect("the rule is valid");
    let (limiter, mut pusher) = node();
    limiter.acquire(KEY, rule, 300, NOW_US, &mut false);
    limiter.refund(KEY, rule, 295, NOW_US, &mut false);
    pusher.receive(0, &charge_and_refund(rule, 400, 390, NOW_US)[1], NOW_US);
    pusher.restore_period(KEY, 300, 0, NOW_US);
    for (used, refunds, total) in [(400, 0, 15), (7, 2, 12)] {
        pusher.seed(KEY, PERIOD, &[ReplicatedUsage { peer: Some(0), used, refunds }], &[], NOW_US);
        assert_eq!(limiter.periods().next().expect("the key is known").total(), total);
    }
}

#[test]
fn the_counts_of_a_peer_that_numbers_its_refunds_from_zero_again_still_apply() {
    let rule = Rule::new(1_000, 60_000).expect("the rule is valid");
    let [_, refunded] = charge_and_refund(rule, 400, 390, NOW_US);
    let again = Record { current: 700, refunds: 0, ..refunded };
    // The peer has restarted, or has dropped the key long ago.
    for (is_restart, later_us) in [(true, NOW_US), (false, NOW_US + 20_000_000)] {
        let (limiter, mut pusher) = node();
        pusher.receive(0, &refunded, NOW_US);
        if is_restart {
            pusher.replace_peer(0, 0);
        }
        pusher.receive(0, &again, later_us);
        assert_eq!(limiter.usage(later_us).next().expect("the key is known").remaining, 300);
    }
}

#[test]
fn a_request_from_before_a_reset_gets_no_refund() {
    let rule = Rule::for_period(1_000, PERIOD).expect("the rule is valid");
    let (limiter, mut pusher) = node();
    limiter.acquire(KEY, rule, 900, NOW_US, &mut false);
    pusher.set_resets(KEY, 1, NOW_US + 1_000);
    limiter.acquire(KEY, rule, 1_000, NOW_US + 2_000, &mut false);
    limiter.refund(KEY, rule, 900, NOW_US, &mut false);
    limiter.refund(KEY, rule, 1, NOW_US + 2_000, &mut false);
    assert_eq!(limiter.periods().next().expect("the key is known").total(), 999);
}
