//! Tables with many keys, and with too many.

use std::sync::Arc;

use limits::{BootCount, KeyName, LimitName, NodeBoot, PolicyId, Request, Rule};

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
    member
        .limiter
        .for_each_key(member.clock, |_| true, |_, _| keys += 1);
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
fn the_index_of_consumers_forgets_renamed_expired_and_evicted_keys() {
    let limit = Arc::new(LimitName {
        policy: "api".to_owned(),
        limit: None,
    });
    for window in [SECOND, HOUR] {
        let mut cluster = Cluster::with_keys(1, 100);
        for number in 1..=500 {
            cluster.admit(0, rate(1, window).with_key(number));
            for by in ["consumer old", "route a, consumer acme"] {
                let name = KeyName {
                    limit: limit.clone(),
                    by: by.into(),
                };
                cluster.nodes[0].limiter.set_name(key(number), name);
            }
            cluster.advance(20 * MILLISECOND);
        }

        let limiter = &cluster.nodes[0].limiter;
        let mut named = Vec::from_iter((1..=500).map(key));
        named.retain(|key| limiter.name(*key).is_some());
        assert!((1..500).contains(&named.len()));
        assert_eq!(limiter.keys_of_consumer("acme"), named);
        assert!(limiter.keys_of_consumer("old").is_empty());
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

/// Makes node 0 look for idle keys, without filling its table of 100 keys. Returns true if [`KEY`]
/// is still in the table.
fn survives_a_sweep(cluster: &Cluster) -> bool {
    for number in 0..20 {
        cluster.admit(0, invented(number));
    }
    let member = &cluster.nodes[0];
    assert_eq!(member.limiter.evictions().keys, 0);
    member.limiter.usage(KEY, member.clock).is_some()
}

#[test]
fn the_key_of_a_quota_is_removed_only_when_it_is_stored_and_its_period_is_over() {
    for (after_end, is_stored, stays) in [
        (5 * MINUTE, true, true),
        (5 * MINUTE + SECOND, true, false),
        (5 * MINUTE + SECOND, false, true),
    ] {
        let mut cluster = Cluster::with_keys(1, 100);
        cluster.admit(0, quota(10));
        if is_stored {
            let count = BootCount {
                boot: NodeBoot::LOCAL,
                used: 1,
                refunds: 0,
            };
            cluster.set_store(0, &Store::new(0, &[count]));
        }
        cluster.nodes[0].limiter.unstored_usage(|_| false, START);

        cluster.advance(24 * HOUR + after_end);
        assert_eq!(
            survives_a_sweep(&cluster),
            stays,
            "{after_end:?} {is_stored}"
        );
    }
}

#[test]
fn a_key_without_requests_stays_while_it_has_a_debt() {
    for (cost, stays) in [(10, false), (50, true)] {
        let mut cluster = Cluster::with_keys(1, 100);
        let receipt = cluster.admit(0, rate(10, MINUTE));
        cluster.settle(0, receipt, cost);
        cluster.advance(2 * MINUTE);
        assert_eq!(survives_a_sweep(&cluster), stays, "{cost}");
    }
}

#[test]
fn a_refund_reaches_the_peers_although_the_table_overflows_before_its_push() {
    let mut cluster = Cluster::with_keys(2, 100);
    let request = invented(0).with_cost(10);
    let receipt = cluster.admit(0, request);
    cluster.sync();
    cluster.refund(0, receipt);
    for number in 1..300 {
        cluster.admit(0, invented(number));
    }

    cluster.sync();
    assert_eq!(cluster.used(1, request.key), 0);
}

#[test]
fn of_equally_used_keys_the_oldest_are_evicted() {
    let mut cluster = Cluster::with_keys(1, 100);
    for number in 0..200 {
        cluster.admit(0, invented(number));
        cluster.advance(SECOND);
    }
    for number in 0..50 {
        assert_eq!(cluster.used(0, invented(number).key), 0);
        assert_eq!(cluster.used(0, invented(199 - number).key), 1);
    }
}

#[test]
fn requests_that_are_refunded_share_entries_and_evict_no_key() {
    let mut cluster = Cluster::with_keys(1, 16);
    cluster.admit(0, rate(10, HOUR));
    for _ in 0..1_000 {
        cluster.refund(0, cluster.admit(0, rate(10, HOUR)));
        cluster.advance(10 * MILLISECOND);
    }
    assert_eq!(cluster.nodes[0].limiter.evictions().keys, 0);
}
