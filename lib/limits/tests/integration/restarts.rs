//! Tests that the counts of long windows survive restarts and wrong clocks.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Record, Rule, Scope, Settings};

const HOUR_US: u64 = 3_600_000_000;
const DAY: u32 = 20_000;
const NOW_US: u64 = (DAY as u64 * 24 + 16) * HOUR_US;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();

fn rule() -> Rule {
    Rule::new(100, 86_400_000).expect("the rule is valid")
}

fn limiter() -> (Arc<Limiter>, Pusher) {
    let (limiter, pusher) = Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed: 1 });
    limiter.set_nodes(3, false);
    (limiter, pusher)
}

fn admitted(limiter: &Limiter, rule: Rule, now_us: u64, times: u32) -> u32 {
    let acquire = || limiter.acquire(KEY, rule, 1, now_us, &mut false);
    (0..times).map(|_| u32::from(matches!(acquire(), Decision::Admit { .. }))).sum()
}

fn report(current: u32) -> Record {
    Record { rule: Some(rule()), ..Record::new(KEY, DAY, current) }
}

#[test]
fn the_count_of_a_silent_peer_is_kept_until_its_window_no_longer_counts() {
    let (limiter, mut pusher) = limiter();
    pusher.receive(0, &report(90), NOW_US);
    let shared_keys = |pusher: &mut Pusher, hours: u64| {
        let now_us = NOW_US + hours * HOUR_US;
        pusher.poll(now_us, |_| ());
        limiter.long_windows(now_us).filter(|known| known.peers.is_some()).count()
    };
    assert_eq!([1, 2, 31, 33].map(|hours| shared_keys(&mut pusher, hours)), [1, 1, 1, 0]);
}

#[test]
fn the_count_of_a_restarted_peer_counts_once() {
    let (limiter, mut pusher) = limiter();
    pusher.receive(0, &report(60), NOW_US);
    pusher.replace_peer(0, 1);
    // The new process has restored its count, and has admitted ten more.
    pusher.receive(1, &report(70), NOW_US);
    pusher.replace_peer(1, 1);
    assert_eq!(admitted(&limiter, rule(), NOW_US + 10_000, 100), 30);
}

#[test]
fn a_restored_count_applies_once_and_is_sent_to_the_peers() {
    for scope in [Scope::Cluster, Scope::Node] {
        let (rule, (before, _pusher)) = (rule().with_scope(scope), limiter());
        assert_eq!(admitted(&before, rule, NOW_US, 60), 60);
        let (after, mut pusher) = limiter();
        for known in before.long_windows(NOW_US).chain(before.long_windows(NOW_US)) {
            pusher.restore(&known.own, NOW_US);
        }
        let mut sent = Vec::new();
        pusher.poll(NOW_US + 300_000, |record| sent.push((record.current, record.request_rate)));
        assert_eq!(sent, if scope == Scope::Node { vec![] } else { vec![(60, 0.0)] });
        assert_eq!(admitted(&after, rule, NOW_US + 310_000, 100), 40);
    }
}

#[test]
fn counts_from_before_a_reset_or_from_old_windows_are_not_restored() {
    let (limiter, mut pusher) = limiter();
    pusher.set_resets(KEY, 1, NOW_US);
    pusher.restore(&report(90), NOW_US);
    pusher.restore(&Record { resets: 1, window: DAY - 2, ..report(90) }, NOW_US);
    assert_eq!(admitted(&limiter, rule(), NOW_US, 200), 100);
}

#[test]
fn a_clock_that_was_in_another_window_loses_no_requests() {
    let (limiter, mut pusher) = limiter();
    pusher.receive(0, &report(20), NOW_US);
    pusher.receive(0, &Record { window: DAY + 30, ..report(1) }, NOW_US);
    assert_eq!(admitted(&limiter, rule(), NOW_US + 10_000, 50), 50);
    assert_eq!(admitted(&limiter, rule(), NOW_US + 9 * HOUR_US, 5), 5);
    assert_eq!(admitted(&limiter, rule(), NOW_US + 1_000_000, 100), 25);
}

#[test]
fn a_count_that_is_restored_after_a_clock_was_behind_applies_once() {
    let (limiter, mut pusher) = limiter();
    pusher.restore(&report(60), NOW_US - 20 * HOUR_US);
    pusher.restore(&report(60), NOW_US);
    assert_eq!(admitted(&limiter, rule(), NOW_US + 10_000, 100), 40);
}
