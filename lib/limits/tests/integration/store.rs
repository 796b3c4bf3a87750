//! Quotas, and their stored usage.

use std::sync::Arc;

use limits::{
    BootCount, KeyName, LimitName, NodeBoot, Request, ShortNodeId, Timestamp, UnstoredUsage,
};

use crate::cluster::*;

fn count(boot: NodeBoot, used: u32) -> BootCount {
    BootCount {
        boot,
        used,
        refunds: 0,
    }
}

/// Admits a request at node 0, and names its key, as a worker does.
fn admit_and_name(cluster: &Cluster, request: Request) {
    cluster.admit(0, request);
    let limit = Arc::new(LimitName {
        policy: "api".into(),
        limit: None,
    });
    cluster.nodes[0].limiter.set_name(
        request.key,
        KeyName {
            limit,
            by: "consumer acme".into(),
        },
    );
}

/// Returns the unstored usage of node 0, while no peer is silent.
fn unstored(cluster: &Cluster) -> Vec<UnstoredUsage> {
    let member = &cluster.nodes[0];
    member.limiter.unstored_usage(|_| false, member.clock)
}

#[test]
fn a_period_does_not_slide_and_a_higher_limit_continues_with_its_count() {
    let mut cluster = Cluster::new(1);
    assert_eq!(cluster.exhaust(0, quota(10)), 10);
    cluster.advance(23 * HOUR);
    assert_eq!(cluster.acquire(0, quota(10)).refill_after, None);
    assert_eq!(cluster.exhaust(0, quota(15)), 5);
}

#[test]
fn the_last_requests_of_a_quota_pass_although_a_peer_was_busy() {
    let mut cluster = Cluster::new(3);
    cluster.admit(0, quota(1_000).with_cost(600));
    for _ in 0..390 {
        cluster.admit(1, quota(1_000));
        cluster.run(MILLISECOND);
    }
    assert_eq!(cluster.exhaust(2, quota(1_000)), 10);
}

#[test]
fn stored_usage_is_loaded_by_the_first_request() {
    let cluster = Cluster::new(2);
    cluster.set_store(0, &Store::new(2, &[count(cluster.nodes[1].boot, 7)]));
    assert_eq!(cluster.nodes[0].limiter.usage(KEY, START), None);
    assert_eq!(cluster.exhaust(0, quota(10)), 3);
}

#[test]
fn eviction_loses_no_stored_usage() {
    let cluster = Cluster::with_keys(2, 100);
    cluster.admit(0, quota(10).with_cost(2));
    cluster.set_store(
        0,
        &Store::new(
            0,
            &[count(NodeBoot::LOCAL, 2), count(cluster.nodes[1].boot, 3)],
        ),
    );
    for number in 2..1_000 {
        cluster.admit(0, quota(1).with_key(number));
    }
    assert_eq!(cluster.nodes[0].limiter.usage(KEY, START), None);
    assert_eq!(cluster.exhaust(0, quota(10)), 5);
}

#[test]
fn stored_and_pushed_usage_of_a_process_count_once() {
    let mut cluster = Cluster::new(3);
    let store = Store::new(0, &[count(cluster.nodes[0].boot, 4)]);
    cluster.admit(0, quota(10).with_cost(4));
    cluster.set_store(0, &Store::new(0, &[count(NodeBoot::LOCAL, 4)]));
    cluster.set_store(1, &store);
    cluster.sync();
    cluster.set_store(2, &store);
    for node in 0..3 {
        assert_eq!(cluster.used(node, KEY), 4);
    }
}

#[test]
fn a_settled_reservation_counts_once_beside_its_stored_cost() {
    for cost in [300, 400, 401] {
        let mut cluster = Cluster::new(2);
        let receipt = cluster.reserve(0, quota(1_000).with_cost(400)).unwrap();
        cluster.settle(0, receipt, cost);
        cluster.run(SECOND);
        cluster.set_store(1, &Store::new(0, &[count(cluster.nodes[0].boot, cost)]));
        assert_eq!(cluster.exhaust(1, quota(1_000)), 1_000 - cost);
    }
}

#[test]
fn stored_usage_from_before_a_refund_changes_nothing() {
    let cluster = Cluster::new(1);
    let receipt = cluster.admit(0, quota(10).with_cost(8));
    cluster.refund(0, receipt);
    cluster.set_store(0, &Store::new(0, &[count(NodeBoot::LOCAL, 8)]));
    assert_eq!(cluster.used(0, KEY), 0);
    assert_eq!(
        unstored(&cluster)[0].usage.counts,
        [BootCount {
            refunds: 1,
            ..count(NodeBoot::LOCAL, 0)
        }]
    );
}

#[test]
fn the_usage_of_old_processes_counts_once_after_it_is_summed() {
    let mut cluster = Cluster::new(2);
    for _ in 0..3 {
        cluster.restart(1);
        cluster.admit(1, quota(20).with_cost(4));
        cluster.sync();
    }
    assert_eq!(cluster.used(0, KEY), 12);

    let latest = cluster.nodes[1].boot;
    let sum = NodeBoot {
        started_at: Timestamp::EPOCH,
        ..latest
    };
    cluster.set_store(0, &Store::new(0, &[count(sum, 8), count(latest, 4)]));
    assert_eq!(cluster.used(0, KEY), 12);
    assert_eq!(cluster.nodes[0].limiter.unstored_usage(|_| true, START), []);
}

#[test]
fn usage_is_reported_until_it_is_stored() {
    let cluster = Cluster::new(1);
    admit_and_name(&cluster, rate(10, HOUR).with_key(2));
    admit_and_name(&cluster, quota(10).with_cost(3));
    for _ in 0..2 {
        let found = unstored(&cluster);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].usage.counts, [count(NodeBoot::LOCAL, 3)]);
    }

    cluster.set_store(0, &Store::new(0, &[count(NodeBoot::LOCAL, 3)]));
    assert_eq!(unstored(&cluster), []);
    cluster.nodes[0].limiter.set_store(Store::default(), [KEY]);
    assert_eq!(
        unstored(&cluster).len(),
        1,
        "a displaced key is reported again"
    );

    cluster.admit(0, quota(10));
    assert_eq!(
        unstored(&cluster)[0].usage.counts,
        [count(NodeBoot::LOCAL, 4)]
    );
}

#[test]
fn the_usage_of_a_peer_is_reported_only_while_the_peer_is_silent() {
    let mut cluster = Cluster::new(2);
    cluster.set_store(0, &Store::new(0, &[]));
    cluster.admit(1, quota(10).with_cost(3));
    cluster.sync();
    assert_eq!(unstored(&cluster), []);

    let is_silent = |boot: NodeBoot| boot.node == ShortNodeId::from_id(2);
    let found = cluster.nodes[0].limiter.unstored_usage(is_silent, START);
    assert_eq!(found[0].usage.counts, [count(cluster.nodes[1].boot, 3)]);
}

#[test]
fn a_reservation_is_reported_apart_from_the_counts() {
    let mut cluster = Cluster::new(1);
    let receipt = cluster.reserve(0, quota(10).with_cost(8)).unwrap();
    let found = unstored(&cluster);
    assert_eq!((found[0].held, found[0].usage.counts.len()), (8, 0));
    cluster.refund(0, receipt);
    assert_eq!(unstored(&cluster), []);
}

#[test]
fn a_new_key_is_stored_until_a_day_after_its_period() {
    let mut cluster = Cluster::new(1);
    admit_and_name(&cluster, quota(10));
    cluster.advance(47 * HOUR);
    assert_eq!(unstored(&cluster).len(), 1);
    cluster.advance(2 * HOUR);
    assert_eq!(unstored(&cluster), []);
}

#[test]
fn the_sum_of_old_processes_covers_no_other_node_and_no_later_process() {
    let mut cluster = Cluster::new(3);
    cluster.admit(1, quota(10));
    cluster.admit(2, quota(10).with_cost(2));
    cluster.sync();

    let earlier = |started_at: Timestamp| NodeBoot {
        started_at,
        ..cluster.nodes[1].boot
    };
    let counts = [
        count(earlier(Timestamp::EPOCH), 4),
        count(earlier(START - HOUR), 1),
    ];
    cluster.set_store(0, &Store::new(0, &counts));
    assert_eq!(cluster.used(0, KEY), 8);

    let counts = [
        count(earlier(Timestamp::EPOCH), 6),
        count(earlier(START + HOUR), 1),
    ];
    cluster.set_store(0, &Store::new(0, &counts));
    assert_eq!(cluster.used(0, KEY), 9);
}

#[test]
fn a_request_that_is_refunded_at_once_does_not_enter_the_store() {
    let cluster = Cluster::new(1);
    cluster.refund(0, cluster.admit(0, quota(10)));
    assert_eq!(unstored(&cluster), []);
}

#[test]
fn a_stored_key_gets_its_last_counts_however_late_and_with_its_resets() {
    let mut cluster = Cluster::new(1);
    cluster.set_store(0, &Store::new(2, &[]));
    cluster.admit(0, quota(10));
    cluster.advance(49 * HOUR);
    assert_eq!(unstored(&cluster)[0].usage.resets, 2);
}

#[test]
fn the_reservation_of_a_peer_is_not_reported() {
    let mut cluster = Cluster::new(2);
    cluster.reserve(1, quota(10).with_cost(8)).unwrap();
    assert_eq!(cluster.used(0, KEY), 8);
    assert_eq!(cluster.nodes[0].limiter.unstored_usage(|_| true, START), []);
}
