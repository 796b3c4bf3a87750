//! Tables with many keys, and with too many.

use limits::{PolicyId, Request, Rule};

use crate::cluster::*;

/// Returns a request of the policy that gets invented keys.
fn invented(number: u64) -> Request {
    let request = rate(10, HOUR).with_key(1_000_000 + number);
    let rule = Rule::new(10, request.rule.timeframe(), PolicyId::from_name("public")).unwrap();
    Request { rule, ..request }
}

fn count_keys(cluster: &Cluster, node: usize) -> usize {
    let member = &cluster.nodes[node];
    let mut keys = 0;
    member.limiter.for_each_key(member.clock, |_, _| keys += 1);
    keys
}

#[test]
fn all_keys_of_the_settings_are_counted_together() {
    for keys in [1, 15, 1_024, 1_025, 50_000] {
        let mut cluster = Cluster::with_keys(2, keys);
        for number in 0..keys as u64 {
            cluster.admit(0, invented(number));
        }
        cluster.run(10 * SECOND);
        for node in 0..2 {
            assert_eq!(count_keys(&cluster, node), keys);
            assert_eq!(cluster.nodes[node].limiter.evictions().keys, 0);
        }
    }
}

#[test]
fn expired_keys_make_room_without_evictions() {
    let mut cluster = Cluster::with_keys(1, 100);
    for number in 1..=2_000 {
        cluster.admit(0, rate(1, SECOND).with_key(number));
        cluster.advance(20 * MILLISECOND);
    }
    assert_eq!(cluster.nodes[0].limiter.evictions().keys, 0);
}

#[test]
fn the_policy_with_the_most_keys_loses_its_least_used_ones_on_all_nodes() {
    let mut cluster = Cluster::with_keys(2, 2_000);
    for number in 1..=500 {
        cluster.admit(0, rate(15, HOUR).with_key(number));
        cluster.admit(0, invented(number).with_cost(2));
    }
    for number in 501..8_000 {
        cluster.admit(0, invented(number));
        cluster.run(MILLISECOND);
    }

    for node in 0..2 {
        for number in 1..=500 {
            assert_eq!(cluster.used(node, key(number)), 1);
            assert_eq!(cluster.used(node, invented(number).key), 2);
        }
        let keys = count_keys(&cluster, node);
        assert!((2_000..=2_500).contains(&keys));

        let evictions = cluster.nodes[node].limiter.evictions();
        assert_eq!(evictions.keys, 8_499 - keys as u64);
        assert_eq!(evictions.policy, PolicyId::from_name("public"));
        assert!(evictions.last_at > START);
    }
}

#[test]
fn keys_with_many_entries_take_the_room_of_several() {
    let mut cluster = Cluster::with_keys(1, 100);
    for _ in 0..30 {
        for number in 1..=100 {
            cluster.admit(0, rate(30, HOUR).with_key(number));
        }
        cluster.advance(MINUTE);
    }
    assert!(cluster.nodes[0].limiter.evictions().keys > 0);
}

#[test]
fn a_full_table_refuses_no_permit_and_survives_the_release_of_evicted_ones() {
    let mut cluster = Cluster::with_keys(1, 16);
    let mut receipts = Vec::new();
    for number in 1..=200 {
        receipts.push(cluster.reserve(0, concurrency(1).with_key(number)).unwrap());
    }
    for receipt in receipts {
        cluster.refund(0, receipt);
    }
    assert_eq!(count_keys(&cluster, 0), 0);
}

#[test]
fn a_refund_keeps_the_time_of_the_last_eviction() {
    let cluster = Cluster::with_keys(1, 16);
    let receipts =
        Vec::from_iter((1..=200).map(|number| cluster.admit(0, quota(1).with_key(number))));
    for receipt in receipts {
        cluster.refund(0, receipt);
    }
    assert_eq!(cluster.nodes[0].limiter.evictions().last_at, START);
}

#[test]
fn pushes_continue_after_their_queue_has_overflowed() {
    let mut cluster = Cluster::with_keys(2, 100);
    for number in 0..1_000 {
        cluster.admit(0, invented(number));
    }
    cluster.admit(0, rate(10, HOUR));
    cluster.run(10 * SECOND);
    assert!(cluster.is_idle());

    cluster.admit(0, rate(10, HOUR));
    cluster.sync();
    assert_eq!(cluster.used(1, KEY), 2);
}
