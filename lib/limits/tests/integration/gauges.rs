//! Limits on concurrent requests: on one node, and on a simulated cluster with network delay.

use std::{
    collections::{BinaryHeap, VecDeque},
    num::NonZeroU64,
    sync::Arc,
};

use limits::{Acquired, ConcurrencyLimit, GaugePusher, GaugeRecord, Gauges, Permit, Scope};

const KEY: NonZeroU64 = NonZeroU64::new(0xABCD_1234_5678_0000).unwrap();
const START_US: u64 = 20_000 * 86_400_000_000;

fn limit_of(limit: u32, scope: Scope) -> ConcurrencyLimit {
    ConcurrencyLimit::new(limit, scope).expect("the limit is valid")
}

fn permits(gauges: &Arc<Gauges>, limit: ConcurrencyLimit, times: u32) -> Vec<Permit> {
    let acquire = |_| match gauges.acquire(KEY, limit, &mut false) {
        Some(Acquired::Counted(permit)) => Some(permit),
        // Another thread is claiming the slot.
        Some(Acquired::Uncounted) | None => None,
    };
    (0..times).filter_map(acquire).collect()
}

#[test]
fn a_node_stays_within_the_limit_and_dropped_permits_can_be_reused() {
    let (gauges, mut pusher) = Gauges::new(64);
    let limit = limit_of(10, Scope::Node);
    let mut held = permits(&gauges, limit, 20);
    assert_eq!(held.len(), 10);
    held.truncate(4);
    assert_eq!(permits(&gauges, limit, 20).len(), 6);
    let usage = gauges.usage().next().unwrap();
    assert_eq!((usage.key, usage.in_flight, usage.others, usage.refused), (KEY, 4, 0, 24));
    drop(held);
    assert_eq!(gauges.usage().count(), 0);
    for elapsed_us in [0, 100_000, 200_000, 300_000] {
        pusher.poll(START_US + elapsed_us, |_| panic!("limits of single nodes are not pushed"));
    }
    assert_eq!(pusher.poll(START_US + 400_000, |_| ()), None);
    assert_eq!(permits(&gauges, limit, 20).len(), 10);
}

#[test]
fn a_single_node_gets_the_whole_limit_after_the_first_poll() {
    let (gauges, mut pusher) = Gauges::new(64);
    let limit = limit_of(64, Scope::Cluster);
    let held = permits(&gauges, limit, 100);
    pusher.poll(START_US, |_| panic!("there is no other node"));
    assert_eq!(held.len() + permits(&gauges, limit, 100).len(), 64);
}

#[test]
fn a_node_with_many_keys_leaves_room_for_other_nodes() {
    let (gauges, mut pusher) = Gauges::new(64);
    pusher.set_nodes(1, 3);
    for key in 1..=100_000 {
        let record = GaugeRecord { key: NonZeroU64::new(key).unwrap(), in_flight: 1, needs_more: false };
        pusher.receive(2, &record, START_US);
    }
    pusher.receive(3, &GaugeRecord { key: KEY, in_flight: 9, needs_more: false }, START_US);
    let _permits = permits(&gauges, limit_of(10, Scope::Cluster), 1);
    pusher.poll(START_US, |_| ());
    assert_eq!(gauges.usage().next().unwrap().others, 9);
}

#[test]
fn requests_are_admitted_if_the_table_is_full() {
    let (gauges, _pusher) = Gauges::new(16);
    let acquire = |number: u64| {
        let key = NonZeroU64::new(number.wrapping_mul(0x9E37_79B9_7F4A_7C15)).unwrap();
        gauges.acquire(key, limit_of(1, Scope::Node), &mut false).unwrap()
    };
    let permits: Vec<_> = (1..=100).map(acquire).collect();
    let counted = permits.iter().filter(|permit| matches!(permit, Acquired::Counted(_))).count();
    assert!((12..=16).contains(&counted), "{counted}");
}

#[test]
fn concurrent_threads_never_exceed_the_limit() {
    let (gauges, mut pusher) = Gauges::new(64);
    let limit = limit_of(8, Scope::Node);
    let max = std::sync::atomic::AtomicU32::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..20_000 {
                    let held = permits(&gauges, limit, 3);
                    let now = gauges.usage().map(|usage| usage.in_flight).sum();
                    max.fetch_max(now, std::sync::atomic::Ordering::Relaxed);
                    drop(held);
                }
            });
        }
        for step in 0..2_000 {
            pusher.poll(START_US + step * 60_000, |_| ());
        }
    });
    assert!(max.into_inner() <= 8);
    assert_eq!(gauges.usage().count(), 0);
}

/// A simulated node.
struct Node {
    gauges: Arc<Gauges>,
    pusher: GaugePusher,
    /// The end and the permit of each request in flight.
    running: VecDeque<(u64, Permit)>,
    next_poll_us: u64,
}

/// The result of a simulation.
struct Outcome {
    max: usize,
    mean: f64,
    records: usize,
}

fn simulate(limit: u32, shares: &[u64], requests: u64, ms: u64) -> Outcome {
    let limit = limit_of(limit, Scope::Cluster);
    let mut nodes: Vec<Node> = (0..shares.len())
        .map(|node| {
            let (gauges, mut pusher) = Gauges::new(64);
            pusher.set_nodes(
                node as u64,
                u32::try_from(shares.len()).expect("the number of nodes fits into a u32"),
            );
            Node { gauges, pusher, running: VecDeque::new(), next_poll_us: u64::MAX }
        })
        .collect();
    let mut datagrams = BinaryHeap::<std::cmp::Reverse<(u64, usize, usize, NonZeroU64, u32, bool)>>::new();
    let (mut rng, mut max, mut sum, mut records) = (1_u64, 0, 0.0, 0);
    let mut roll = move |below: u64| {
        rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (rng >> 33) % below
    };
    let warm_up = ms / 4;
    for tick in 0..ms * 10 {
        let now_us = START_US + tick * 100;
        while datagrams.peek().is_some_and(|next| next.0.0 <= now_us)
            && let Some(std::cmp::Reverse((_, to, from, key, in_flight, needs_more))) = datagrams.pop()
        {
            let record = GaugeRecord { key, in_flight, needs_more };
            nodes[to].pusher.receive(from as u64, &record, now_us);
            nodes[to].next_poll_us = now_us;
        }
        for at in 0..nodes.len() {
            let mut must_poll = nodes[at].next_poll_us <= now_us;
            while nodes[at].running.front().is_some_and(|(ends_us, _)| *ends_us <= now_us) {
                nodes[at].running.pop_front();
            }
            for _ in 0..requests {
                if roll(1_000) < shares[at] {
                    let node = &mut nodes[at];
                    if let Some(Acquired::Counted(permit)) = node.gauges.acquire(KEY, limit, &mut must_poll) {
                        node.running.push_back((now_us + 20_000, permit));
                    }
                }
            }
            if must_poll {
                let mut sent = Vec::new();
                let node = &mut nodes[at];
                node.next_poll_us = node.pusher.poll(now_us, |record| sent.push(record)).unwrap_or(u64::MAX);
                for (record, to) in
                    sent.iter().flat_map(|record| (0..shares.len()).map(move |to| (record, to)))
                {
                    records += usize::from(to != at);
                    if to != at && roll(100) > 0 {
                        let at_us = now_us + 300 + roll(1_200);
                        let GaugeRecord { key, in_flight, needs_more } = *record;
                        datagrams.push(std::cmp::Reverse((at_us, to, at, key, in_flight, needs_more)));
                    }
                }
            }
        }
        if tick > warm_up * 10 {
            let now = nodes.iter().map(|node| node.running.len()).sum();
            max = max.max(now);
            sum += now as f64;
        }
    }
    Outcome { max, mean: sum / (ms * 10 - warm_up * 10) as f64, records }
}

#[test]
fn a_cluster_uses_the_limit_without_exceeding_it_much() {
    // In each 0.1 ms, `requests` clients send a request. `shares` is the traffic of each node, in
    // thousandths.
    for (limit, shares, requests) in [
        (50, &[300, 300, 300][..], 10),
        (50, &[900, 50, 50], 10),
        (10, &[300, 300, 300], 3),
        (500, &[300, 300, 300], 40),
        (100, &[100; 10], 10),
    ] {
        let outcome = simulate(limit, shares, requests, 2_000);
        let Outcome { max, mean, records } = outcome;
        println!("{limit} by {shares:?}: max {max}, mean {mean:.1}, {records} records in 2 s");
        assert!(max as f64 <= f64::from(limit) * 1.15 + 2.0, "{limit} {shares:?}: {max}");
        assert!(mean >= f64::from(limit) * 0.75 - 1.0, "{limit} {shares:?}: {mean}");
    }
}
