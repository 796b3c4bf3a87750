//! When nodes send datagrams, and which datagrams they accept.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use limits::{Limiter, Malformed, Peers, Pusher, Settings};
use proptest::prelude::*;

use crate::cluster::*;

/// Gives node 1 a datagram from node 0.
fn receive(cluster: &mut Cluster, body: &[u8]) -> Result<(), Malformed> {
    let from = cluster.nodes[0].boot;
    let member = &mut cluster.nodes[1];
    member.pusher.receive(from, body, member.clock)
}

/// Returns datagrams of every kind.
fn sample_datagrams() -> Vec<Packet> {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(10, MINUTE));
    cluster.admit(0, quota(10).with_key(2));
    cluster.poll();
    let _decisions = [
        cluster.begin_reserve(0, concurrency(1).with_key(3)),
        cluster.begin_reserve(0, rate(10, MINUTE)),
        cluster.begin_reserve(1, rate(10, MINUTE)),
    ];
    cluster.run(SECOND)
}

/// Lets node 1 receive the datagrams while a request waits, and then use all their keys.
fn receive_and_continue(bodies: &[Vec<u8>]) {
    let mut cluster = Cluster::with_keys(2, 4);
    let _decision = cluster.begin_reserve(1, rate(10, MINUTE));
    cluster.poll();
    for body in bodies {
        let _ = receive(&mut cluster, body);
    }

    for request in [
        rate(10, MINUTE),
        quota(10).with_key(2),
        concurrency(1).with_key(3),
    ] {
        cluster.acquire(1, request);
        if let Some(receipt) = cluster.reserve(1, request) {
            cluster.settle(1, receipt, 2);
        }
    }
    cluster.run(SECOND);
}

/// Returns bytes that are often small numbers, or the prefixes of large ones.
fn bytes() -> impl Strategy<Value = u8> {
    prop_oneof![0_u8..5, 250_u8..=255, any::<u8>()]
}

proptest! {
    #[test]
    fn arbitrary_datagrams_never_cause_a_panic(
        kind in 0_u8..6,
        rest in prop::collection::vec(bytes(), 0..40),
    ) {
        // With another format, the node would not read the rest.
        let format = sample_datagrams()[0].body[0];
        let body = [vec![format, kind], rest].concat();
        let prefixes = Vec::from_iter((0..=body.len()).map(|length| body[..length].to_vec()));
        receive_and_continue(&prefixes);
    }

    #[test]
    fn mutated_datagrams_never_cause_a_panic(
        mutations in prop::collection::vec((any::<[prop::sample::Index; 2]>(), bytes()), 1..40),
    ) {
        let samples = sample_datagrams();
        let mut bodies = Vec::new();
        for ([sample, offset], byte) in mutations {
            let mut body = sample.get(&samples).body.clone();
            *offset.get_mut(&mut body) = byte;
            bodies.push(body);
        }
        receive_and_continue(&bodies);
    }
}

#[test]
fn the_largest_numbers_in_any_field_never_cause_a_panic() {
    let u32_max = [&[252][..], &[255; 4]].concat();
    let u64_max = [&[253][..], &[255; 8]].concat();
    for sample in sample_datagrams() {
        for offset in 1..sample.body.len() {
            let (before, after) = sample.body.split_at(offset);
            let mut bodies = Vec::new();
            // The possible sizes of the replaced field.
            for rest in [1, 3, 5, 9]
                .into_iter()
                .filter_map(|size| after.get(size..))
            {
                bodies.push([before, &u32_max, rest].concat());
                bodies.push([before, &u64_max, rest].concat());
            }
            receive_and_continue(&bodies);
        }
    }
}

#[test]
fn a_damaged_datagram_changes_nothing() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(1, MINUTE));
    let body = cluster.poll().remove(0).body;

    let too_long = [&body[..], &[0]].concat();
    let other_format = [&[body[0] + 1], &body[1..]].concat();
    for damaged in [&[], &body[..body.len() - 1], &too_long, &other_format] {
        assert_eq!(receive(&mut cluster, damaged), Err(Malformed));
    }
    assert_eq!(cluster.used(1, KEY), 0);
}

#[test]
fn pushes_are_rare_far_below_a_limit() {
    let mut cluster = Cluster::new(3);
    let mut packets = Vec::new();
    for _ in 0..2_000 {
        cluster.admit(0, rate(10_000, HOUR));
        packets.extend(cluster.run(MILLISECOND));
    }
    let pushes = packets
        .iter()
        .filter(|packet| packet.to == 1 && packet.records > 0)
        .count();
    assert!((1..=6).contains(&pushes));
}

#[test]
fn a_large_cluster_pushes_no_single_request_far_below_a_limit_and_keeps_to_the_limit() {
    let mut cluster = Cluster::new(25);
    cluster.admit(0, rate(100, HOUR));
    assert!(cluster.run(SECOND).is_empty());

    let mut admitted = 1;
    for number in 0..300 {
        admitted += u32::from(
            cluster
                .acquire(number % 25, rate(100, HOUR))
                .admission
                .is_some(),
        );
        cluster.run(MILLISECOND);
    }
    assert!((100..=105).contains(&admitted));
}

#[test]
fn a_pusher_is_idle_soon_after_the_last_request() {
    let mut cluster = Cluster::new(3);
    assert!(cluster.is_idle());
    cluster.exhaust(0, rate(10, HOUR));
    cluster.exhaust(1, quota(10).with_key(2));
    cluster.reserve(2, quota(10).with_key(3)).unwrap();
    cluster.run(3 * SECOND);
    assert!(cluster.is_idle());
}

#[test]
fn a_busy_key_overtakes_a_burst_of_new_keys_that_exceeds_the_send_rate() {
    let mut cluster = Cluster::with_keys(2, 20_000);
    cluster.admit(0, rate(10, HOUR));
    for number in 2..=20_000 {
        cluster.admit(0, rate(10, HOUR).with_key(number));
    }
    let bytes: usize = cluster.sync().iter().map(|packet| packet.body.len()).sum();
    assert!(bytes < 100_000);

    cluster.admit(0, rate(10, HOUR));
    cluster.run(5 * MILLISECOND);
    assert_eq!([cluster.used(1, KEY), cluster.used(1, key(20_000))], [2, 0]);
    cluster.run(SECOND);
    assert_eq!(cluster.used(1, key(20_000)), 1);
}

#[test]
fn the_pusher_is_woken_once_for_the_keys_of_a_round() {
    let wakeups = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&wakeups);
    let limiter = Limiter::new(Settings { keys: 100, seed: 1 }, move || {
        counter.fetch_add(1, Relaxed);
    });
    let mut pusher = Pusher::new(Arc::clone(&limiter));
    pusher.set_peers(
        Peers {
            has_members: true,
            ..Peers::default()
        },
        START,
    );

    for round in 1..=2 {
        limiter.acquire(rate(5, HOUR), START);
        limiter.acquire(rate(5, HOUR).with_key(2), START);
        assert_eq!(wakeups.load(Relaxed), round);
        pusher.poll(START, drop);
    }
}
