//! Refunds, final costs and resets.

use proptest::{prelude::*, sample::Index};

use crate::cluster::*;

proptest! {
    #[test]
    fn no_node_counts_more_than_the_final_costs(
        request in prop::sample::select(vec![rate(1_000, SECOND), quota(1_000)]),
        steps in prop::collection::vec(
            (0_usize..3, 0_u32..40, 1_u32..200, any::<Option<Index>>()),
            1..60,
        ),
    ) {
        let mut cluster = Cluster::new(3);
        let mut charges = Vec::new();
        for (node, cost, pause_ms, refunded) in steps {
            if let Some(admission) = cluster.acquire(node, request.with_cost(cost)).admission {
                charges.push((node, cluster.nodes[node].clock, admission.receipt));
            }
            if let Some(index) = refunded.filter(|_| !charges.is_empty()) {
                let (owner, _, receipt) = charges.swap_remove(index.index(charges.len()));
                cluster.refund(owner, receipt);
            }
            cluster.run(pause_ms * MILLISECOND);

            let now = cluster.nodes[0].clock;
            let window = request.rule.window().unwrap_or(HOUR);
            let counting = charges.iter().filter(|(_, at, _)| now < *at + window);
            let exact: u32 = counting.map(|(_, _, receipt)| receipt.request.cost).sum();
            for observer in 0..3 {
                prop_assert!(cluster.used(observer, KEY) <= exact.into());
            }
        }
    }

    #[test]
    fn a_peer_gets_the_final_costs_in_any_order_of_datagrams(
        request in prop::sample::select(vec![rate(100, MINUTE), quota(100)]),
        costs in prop::collection::vec(prop_oneof![Just(0_u32), 0_u32..10, 20_u32..22], 4),
        order in Just(Vec::from_iter(0..16_usize)).prop_shuffle(),
    ) {
        let mut cluster = Cluster::new(2);
        let mut packets = Vec::new();
        for cost in &costs {
            let receipt = cluster.admit(0, request.with_cost(10));
            packets.extend(cluster.poll());
            cluster.settle(0, receipt, *cost);
            packets.extend(cluster.poll());
            cluster.advance(MILLISECOND);
        }

        // Each datagram arrives twice.
        for index in order {
            cluster.deliver(&packets[index % packets.len()]);
        }
        let total = u64::from(costs.iter().sum::<u32>());
        prop_assert_eq!(cluster.used(0, KEY), total);
        prop_assert_eq!(cluster.used(1, KEY), total);
    }
}

#[test]
fn a_refund_is_pushed_at_once_even_far_below_the_limit() {
    let mut cluster = Cluster::new(2);
    let receipt = cluster.admit(0, rate(1_000, MINUTE));
    cluster.admit(0, rate(1_000, MINUTE).with_cost(100));
    cluster.sync();
    cluster.refund(0, receipt);
    cluster.sync();
    assert_eq!(cluster.used(1, KEY), 100);
}

#[test]
fn the_refund_of_an_expired_request_frees_nothing() {
    let mut cluster = Cluster::new(1);
    let receipt = cluster.admit(0, rate(10, SECOND).with_cost(5));
    cluster.advance(SECOND);
    cluster.exhaust(0, rate(10, SECOND));
    cluster.refund(0, receipt);
    assert_eq!(cluster.used(0, KEY), 10);
}

#[test]
fn a_refund_does_not_make_later_requests_expire_early() {
    let mut cluster = Cluster::new(1);
    let receipt = cluster.admit(0, rate(10, MINUTE).with_cost(5));
    cluster.advance(30 * SECOND);
    cluster.refund(0, receipt);
    cluster.exhaust(0, rate(10, MINUTE));
    cluster.advance(59 * SECOND);
    assert_eq!(cluster.used(0, KEY), 10);
}

#[test]
fn an_additional_cost_counts_from_its_own_time_even_above_the_limit() {
    let mut cluster = Cluster::new(1);
    let receipt = cluster.admit(0, rate(10, MINUTE).with_cost(4));
    cluster.advance(30 * SECOND);
    cluster.settle(0, receipt, 25);
    assert_eq!(cluster.used(0, KEY), 25);

    cluster.advance(30 * SECOND);
    assert_eq!(cluster.used(0, KEY), 21);
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 0);
}

#[test]
fn final_costs_beyond_32_bits_keep_a_limit_exhausted() {
    for request in [rate(10, MINUTE), quota(10)] {
        let mut cluster = Cluster::new(2);
        for receipt in [cluster.admit(0, request), cluster.admit(0, request)] {
            cluster.settle(0, receipt, u32::MAX);
        }
        cluster.sync();
        assert_eq!(cluster.exhaust(1, request), 0);
    }
}

#[test]
fn a_reset_clears_all_counts_and_late_pushes_do_not_bring_them_back() {
    for request in [rate(10, MINUTE), quota(10)] {
        let mut cluster = Cluster::new(2);
        cluster.admit(1, request.with_cost(3));
        cluster.admit(0, request.with_cost(5));
        let late = cluster.poll();
        for node in 0..2 {
            cluster.set_store(node, &Store::new(1, &[]));
        }
        for packet in &late {
            cluster.deliver(packet);
        }

        cluster.admit(0, request.with_cost(2));
        cluster.sync();
        assert_eq!(cluster.exhaust(1, request), 8);
    }
}

#[test]
fn a_request_from_before_a_reset_gets_no_refund() {
    for request in [rate(10, MINUTE), quota(10)] {
        let cluster = Cluster::new(1);
        let receipt = cluster.admit(0, request.with_cost(5));
        cluster.set_store(0, &Store::new(1, &[]));
        cluster.exhaust(0, request);
        cluster.refund(0, receipt);
        assert_eq!(cluster.used(0, KEY), 10);
    }
}

#[test]
fn a_request_from_before_a_reset_still_pays_its_additional_cost() {
    let cluster = Cluster::new(1);
    let receipt = cluster.admit(0, quota(10).with_cost(5));
    cluster.set_store(0, &Store::new(1, &[]));
    cluster.settle(0, receipt, 8);
    assert_eq!(cluster.used(0, KEY), 3);
}

#[test]
fn a_request_from_after_a_reset_gets_its_refund_and_is_not_reset_again() {
    let cluster = Cluster::new(1);
    cluster.set_store(0, &Store::new(1, &[]));
    let receipt = cluster.admit(0, quota(10).with_cost(5));
    cluster.set_store(0, &Store::new(1, &[]));
    cluster.settle(0, receipt, 2);
    assert_eq!(cluster.used(0, KEY), 2);
}
