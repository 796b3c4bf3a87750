//! Tests a limiter alone, and with peers whose records the test delivers.

use std::{
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use limits::{Decision, Limiter, PeerCount, Pusher, Record, Rule, Scope, Settings, WindowTotals};
use proptest::prelude::*;

const NOW_US: u64 = 20_000 * 86_400_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();

fn limiter(seed: u64) -> (Arc<Limiter>, Pusher) {
    Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed })
}

fn is_admitted(limiter: &Limiter, key: NonZeroU64, rule: Rule, now_us: u64) -> bool {
    matches!(limiter.acquire(key, rule, 1, now_us, &mut false), Decision::Admit { .. })
}

fn admitted(limiter: &Limiter, rule: Rule, now_us: u64, times: u32) -> u32 {
    (0..times).map(|_| u32::from(is_admitted(limiter, KEY, rule, now_us))).sum()
}

#[test]
fn requests_count_for_one_window() {
    let (limiter, _pusher) = limiter(1);
    let rule = Rule::new(100, 1_000).unwrap();
    assert_eq!(admitted(&limiter, rule, NOW_US + 200_000, 40), 40);
    let later = [700_000, 1_199_999, 1_200_000, 1_699_999, 1_700_000, 3_000_000];
    assert_eq!(later.map(|us| admitted(&limiter, rule, NOW_US + us, 200)), [60, 0, 40, 0, 60, 100]);
}

#[test]
fn a_refused_request_passes_after_the_returned_delay_and_not_before() {
    let rule = Rule::new(20, 1_000).unwrap();
    for elapsed_us in [500_000, 900_000, 1_000_000, 1_430_000] {
        let (limiter, _pusher) = limiter(1);
        assert_eq!(admitted(&limiter, rule, NOW_US + 500_000, 20), 20);
        let now_us = NOW_US + elapsed_us;
        let Decision::Refuse { retry_after_us } = limiter.acquire(KEY, rule, 1, now_us, &mut false) else {
            panic!("the limit is used up");
        };
        let retry_at_us = now_us + retry_after_us;
        assert!(!is_admitted(&limiter, KEY, rule, retry_at_us - 1), "{elapsed_us}: admitted too early");
        assert!(is_admitted(&limiter, KEY, rule, retry_at_us), "{elapsed_us}: {retry_after_us}");
    }
}

#[test]
fn a_request_counts_with_its_cost_until_it_is_refunded() {
    let (limiter, _pusher) = limiter(1);
    let rule = Rule::new(100, 1_000).unwrap();
    let acquire = |cost| limiter.acquire(KEY, rule, cost, NOW_US, &mut false);
    assert_eq!(acquire(60), Decision::Admit { remaining: 40, refill_us: None, is_first: true });
    assert!(matches!(acquire(41), Decision::Refuse { .. }));
    limiter.refund(KEY, rule, 60, NOW_US, &mut false);
    assert_eq!(acquire(100), Decision::Admit { remaining: 0, refill_us: Some(1_000_000), is_first: true });
}

#[test]
fn a_charge_is_counted_even_above_the_limit() {
    let (limiter, _pusher) = limiter(1);
    let rule = Rule::new(100, 1_000).unwrap();
    limiter.charge(KEY, rule, 5, NOW_US, &mut false);
    assert_eq!(
        limiter.acquire(KEY, rule, 1, NOW_US, &mut false),
        Decision::Admit { remaining: 94, refill_us: None, is_first: false }
    );
    limiter.charge(KEY, rule, 144, NOW_US, &mut false);
    assert!(!is_admitted(&limiter, KEY, rule, NOW_US));
    assert!(!is_admitted(&limiter, KEY, rule, NOW_US + 999_999));
    assert!(is_admitted(&limiter, KEY, rule, NOW_US + 1_000_000));
}

#[test]
fn an_isolated_node_admits_the_whole_limit() {
    for limit in [1, 2, 100] {
        let (limiter, _pusher) = limiter(1);
        limiter.set_nodes(1, true);
        assert!(limiter.is_isolated());
        assert_eq!(admitted(&limiter, Rule::new(limit, 1_000).unwrap(), NOW_US, 200), limit);
    }
}

#[test]
fn limits_of_single_nodes_are_not_pushed() {
    let (limiter, mut pusher) = limiter(1);
    limiter.set_nodes(3, false);
    let rule = Rule::new(100, 1_000).unwrap().with_scope(Scope::Node);
    pusher.receive(0, &report(window_number(rule), 90), NOW_US);
    assert_eq!(admitted(&limiter, rule, NOW_US, 200), 100);
    assert_eq!(sent_records(&mut pusher, NOW_US + 300_000), []);
}

#[test]
fn usage_shows_each_peer_and_the_requests_above_the_limit() {
    let (limiter, mut pusher) = limiter(1);
    assert_eq!((limiter.usage(NOW_US).count(), pusher.window_totals()), (0, WindowTotals::default()));
    limiter.set_nodes(2, false);
    let rule = Rule::new(10, 1_000).unwrap();
    assert_eq!(admitted(&limiter, rule, NOW_US, 12), 10);
    pusher.poll(NOW_US, |_| ());
    pusher.receive(1, &report(window_number(rule), 3), NOW_US);
    let usage: Vec<_> = limiter.usage(NOW_US + 1_000).collect();
    assert_eq!(usage.len(), 1);
    assert_eq!((usage[0].key, usage[0].rule, usage[0].remaining), (KEY, rule, 0));
    assert_eq!((usage[0].admitted, usage[0].refused, usage[0].admitted_by_cluster()), (10, 2, 13));
    assert_eq!(usage[0].peers, [PeerCount { number: 1, admitted: 3, refunds: 0 }]);
    assert_eq!(usage[0].used_fraction(), 1.0);
    pusher.poll(NOW_US + 1_050_000, |_| ());
    assert_eq!(
        pusher.window_totals(),
        WindowTotals::default(),
        "peers may still report requests of this window"
    );
    for elapsed_us in [1_150_000, 1_250_000] {
        pusher.poll(NOW_US + elapsed_us, |_| ());
        assert_eq!(
            pusher.window_totals(),
            WindowTotals { admitted: 13, excess: 3 },
            "each window is added once"
        );
    }
}

#[test]
fn a_changed_limit_keeps_the_count() {
    let (limiter, _pusher) = limiter(1);
    assert_eq!(admitted(&limiter, Rule::new(100, 1_000).unwrap(), NOW_US, 80), 80);
    assert_eq!(admitted(&limiter, Rule::new(90, 1_000).unwrap(), NOW_US + 10, 80), 10);
    assert_eq!(admitted(&limiter, Rule::new(120, 1_000).unwrap(), NOW_US + 20, 80), 30);
}

#[test]
fn concurrent_threads_stay_within_the_limit() {
    let (limiter, _pusher) = limiter(1);
    let rule = Rule::new(10_000, 1_000).unwrap();
    let sum: u32 = std::thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(|| admitted(&limiter, rule, NOW_US, 5_000)));
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(sum, 10_000);
}

#[test]
fn keys_that_do_not_fit_into_the_table_get_the_whole_limit_and_no_more() {
    let (limiter, _pusher) = Limiter::new(Settings { keys: 8, shared_keys: 0, peers: 0, seed: 1 });
    limiter.set_nodes(3, false);
    let rule = Rule::new(10, 60_000).unwrap();
    // Each key uses up its limit, so that none can be evicted.
    for key in 1..=200_u64 {
        let key = NonZeroU64::new(key.wrapping_mul(0x9E37_79B9_7F4A_7C15)).unwrap();
        let admitted = (0..20).filter(|_| is_admitted(&limiter, key, rule, NOW_US)).count();
        assert_eq!(admitted, 10, "key {key}");
        assert!(!is_admitted(&limiter, key, rule, NOW_US + 1));
    }
}

/// Returns the records that the pusher sends now.
fn sent_records(pusher: &mut Pusher, now_us: u64) -> Vec<Record> {
    let mut records = Vec::new();
    pusher.poll(now_us, |record| records.push(record));
    records
}

#[test]
fn records_of_peers_count_in_any_order() {
    let rule = Rule::new(100, 60_000).unwrap();
    let (peer, mut pusher) = limiter(2);
    peer.set_nodes(2, false);
    let mut records = Vec::new();
    for request in 0..60 {
        let now_us = NOW_US + request * 10_000;
        assert!(is_admitted(&peer, KEY, rule, now_us));
        records.extend(sent_records(&mut pusher, now_us));
    }
    let used = records.last().expect("the pusher sends records").current;
    assert!(used > 50, "{used}");
    let late_us = NOW_US + 5_000_000;
    let left = |order: &[Record]| {
        let (limiter, mut pusher) = limiter(3);
        limiter.set_nodes(2, false);
        for record in order {
            pusher.receive(0, record, NOW_US + 700_000);
        }
        admitted(&limiter, rule, late_us, 200)
    };
    let forward = left(&records);
    assert_eq!(forward, 100 - used);
    let backward: Vec<Record> = records.iter().rev().copied().collect();
    assert_eq!(left(&backward), forward);
    assert_eq!(left(&[records.clone(), records].concat()), forward);
}

fn window_number(rule: Rule) -> u32 {
    u32::try_from(NOW_US / 1_000 / u64::from(rule.window_ms())).expect("the window number fits into a u32")
}

fn report(window: u32, current: u32) -> Record {
    Record::new(KEY, window, current)
}

/// The number of the current window of one minute at [`NOW_US`].
const MINUTE: u32 = 28_800_000;

#[test]
fn a_forgotten_peer_no_longer_counts() {
    let rule = Rule::new(100, 60_000).unwrap();
    let (limiter, mut pusher) = limiter(1);
    limiter.set_nodes(2, false);
    pusher.receive(2, &report(MINUTE, 90), NOW_US);
    assert_eq!(admitted(&limiter, rule, NOW_US, 20), 10);
    pusher.forget(2);
    assert_eq!(admitted(&limiter, rule, NOW_US + 10_000, 200), 90);
}

#[test]
fn a_peer_with_many_keys_leaves_room_for_other_peers() {
    let rule = Rule::new(100, 60_000).unwrap();
    let (limiter, mut pusher) = Limiter::new(Settings { keys: 1_000, shared_keys: 32, peers: 2, seed: 1 });
    limiter.set_nodes(3, false);
    for key in 1..=100 {
        let key = NonZeroU64::new(0xD1B5_4A32_D192_ED03_u64.wrapping_mul(key)).unwrap();
        pusher.receive(0, &Record { key, ..report(MINUTE, 1) }, NOW_US);
    }
    pusher.receive(1, &report(MINUTE, 90), NOW_US);
    assert_eq!(admitted(&limiter, rule, NOW_US, 20), 10);
}

#[test]
fn records_count_again_after_a_peer_corrects_its_clock() {
    let rule = Rule::new(100, 60_000).unwrap();
    let (limiter, mut pusher) = limiter(1);
    limiter.set_nodes(2, false);
    // The peer's clock is an hour ahead, so its report is not about this window. Then the clock is
    // corrected.
    pusher.receive(0, &report(MINUTE + 60, 50), NOW_US);
    assert_eq!(admitted(&limiter, rule, NOW_US, 10), 10);
    pusher.receive(0, &report(MINUTE, 80), NOW_US + 2_000);
    assert_eq!(admitted(&limiter, rule, NOW_US + 10_000, 200), 10);
}

#[test]
fn decisions_and_pushes_continue_after_the_clock_is_set_back() {
    let rule = Rule::new(100, 1_000).unwrap();
    let (limiter, mut pusher) = limiter(1);
    limiter.set_nodes(2, false);
    let ahead_us = NOW_US + 3_600_000_000;
    assert_eq!(admitted(&limiter, rule, ahead_us, 100), 100);
    assert!(!sent_records(&mut pusher, ahead_us).is_empty());
    // An hour earlier, it is another window with a full limit, and peers are informed about it.
    assert!(admitted(&limiter, rule, NOW_US, 200) >= 50);
    let records = sent_records(&mut pusher, NOW_US + 1_000);
    assert_eq!(records.last().map(|record| record.window), Some(1_728_000_000));
}

#[test]
fn keys_without_a_sync_block_get_the_whole_limit() {
    for limit in [5, 100] {
        let (limiter, mut pusher) = Limiter::new(Settings { keys: 64, shared_keys: 1, peers: 3, seed: 1 });
        limiter.set_nodes(4, false);
        let rule = Rule::new(limit, 60_000).unwrap();
        let mut now_us = NOW_US;
        // The first key takes the only sync block.
        for key in [1, 2] {
            let key = NonZeroU64::new(key).unwrap();
            let mut admitted = 0;
            for _ in 0..200 {
                now_us += 10_000;
                admitted += u32::from(is_admitted(&limiter, key, rule, now_us));
                sent_records(&mut pusher, now_us);
            }
            assert_eq!(admitted, limit, "key {key}");
        }
    }
}

#[test]
fn a_thread_with_a_late_clock_does_not_reopen_the_previous_window() {
    let (limiter, _pusher) = limiter(1);
    let rule = Rule::new(100, 1_000).unwrap();
    assert_eq!(admitted(&limiter, rule, NOW_US + 900_000, 200), 100);
    assert_eq!(admitted(&limiter, rule, NOW_US + 1_010_000, 10), 0);
    // A thread that read its clock before the window ended.
    assert_eq!(admitted(&limiter, rule, NOW_US + 999_000, 200), 0);
    assert_eq!(admitted(&limiter, rule, NOW_US + 1_900_000, 200), 100);
}

#[test]
fn threads_with_different_clocks_stay_within_the_limit_between_windows() {
    let (limiter, mut pusher) = limiter(1);
    limiter.set_nodes(2, false);
    let rule = Rule::new(1_000, 1_000).unwrap();
    let (clock_us, together) = (AtomicU64::new(NOW_US), std::sync::Barrier::new(3));
    let sum: u32 = std::thread::scope(|scope| {
        let (clock_us, together) = (&clock_us, &together);
        scope.spawn(move || {
            while clock_us.load(Relaxed) != u64::MAX {
                pusher.poll(clock_us.load(Relaxed).min(NOW_US + 8_000_000), |_| ());
            }
        });
        let threads = [0, 1_000, 300].map(|behind_us: u64| {
            let limiter = &limiter;
            scope.spawn(move || {
                let acquire = |step: u64| {
                    // The clocks of the threads must stay less than a window apart, even on a busy
                    // machine.
                    if step.is_multiple_of(1_000) {
                        together.wait();
                    }
                    let now_us = NOW_US + 1_000_000 + step * 100 - behind_us;
                    clock_us.store(now_us, Relaxed);
                    u32::from(is_admitted(limiter, KEY, rule, now_us))
                };
                (0..70_000).map(acquire).sum::<u32>()
            })
        });
        let sum = threads.into_iter().map(|thread| thread.join().unwrap()).sum();
        clock_us.store(u64::MAX, Relaxed);
        sum
    });
    // Seven windows, plus a few requests of the slower clocks in the window before them.
    assert!((6_900..=7_200).contains(&sum), "{sum}");
}

proptest! {
    /// Invalid records from peers can neither raise the limit of this node nor block it forever.
    #[test]
    fn invalid_records_do_no_lasting_harm(records in prop::collection::vec((1_u64..5, -2_i32..3, any::<u32>(), any::<u32>(), prop::num::f32::ANY, prop::num::f32::ANY, 0_usize..5), 1..50)) {
        let (limiter, mut pusher) = limiter(1);
        limiter.set_nodes(3, false);
        let rule = Rule::new(100, 60_000).unwrap();
        let (mut now_us, mut sum) = (NOW_US, 0);
        for (key, shift, current, previous, admitted_rate, request_rate, peer) in records {
            now_us += 1_000;
            let (key, window) = (NonZeroU64::new(key).unwrap(), MINUTE.wrapping_add_signed(shift));
            pusher.receive(peer, &Record { previous, admitted_rate, request_rate, ..Record::new(key, window, current) }, now_us);
            sum += admitted(&limiter, rule, now_us, 5);
            sent_records(&mut pusher, now_us);
        }
        prop_assert!(sum <= 101, "{sum}");
        let later_us = now_us + 240_000_000;
        sent_records(&mut pusher, later_us);
        prop_assert!(admitted(&limiter, rule, later_us, 100) >= 1);
    }
}
