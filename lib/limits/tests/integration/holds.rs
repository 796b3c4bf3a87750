//! Permits of concurrency limits, and reservations.

use std::{
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    thread,
};

use limits::{RESERVATION_ROUND_TIMEOUT, Reader, Request, Rule, Scope, Shortage, Timeframe};
use proptest::prelude::*;

use crate::cluster::*;

proptest! {
    #[test]
    fn a_client_within_its_concurrency_limit_is_never_refused(
        limit in 1_u32..6,
        steps in prop::collection::vec(
            (0_usize..3, any::<prop::sample::Index>(), any::<bool>()),
            1..60,
        ),
    ) {
        let mut cluster = Cluster::new(3);
        let mut permits = Vec::new();
        for (node, released, is_release_lost) in steps {
            if permits.len() == limit as usize {
                let (holder, receipt) = permits.swap_remove(released.index(permits.len()));
                cluster.refund(holder, receipt);
            }
            if is_release_lost {
                cluster.poll();
            }
            let receipt = cluster.reserve(node, concurrency(limit));
            permits.push((node, receipt.expect("the permit is free")));
        }
    }

    #[test]
    fn simultaneous_reservations_use_the_limit_and_never_exceed_it(
        request in prop::sample::select(vec![rate(100, MINUTE), quota(100)]),
        wanted in prop::collection::vec((0_usize..3, 1_u32..70), 1..8),
    ) {
        let mut cluster = Cluster::new(3);
        let mut waiting = Vec::new();
        for (node, cost) in wanted {
            waiting.push((cost, cluster.begin_reserve(node, request.with_cost(cost))));
        }
        cluster.run(2 * RESERVATION_ROUND_TIMEOUT);

        let mut reserved = 0;
        let mut refused = Vec::new();
        for (cost, receiver) in waiting {
            match receiver.try_recv().unwrap().admission {
                Some(_) => reserved += cost,
                None => refused.push(cost),
            }
        }
        prop_assert!(reserved <= 100);
        prop_assert!(refused.iter().all(|cost| reserved + cost > 100));
    }
}

#[test]
fn the_permits_of_all_nodes_count_together() {
    let mut cluster = Cluster::new(3);
    for node in 0..3 {
        cluster.reserve(node, concurrency(3)).unwrap();
    }
    for node in 0..3 {
        assert_eq!(cluster.reserve(node, concurrency(3)), None);
    }
}

#[test]
fn a_concurrency_limit_for_each_node_needs_no_datagrams() {
    let mut cluster = Cluster::new(2);
    let request = request(1, Timeframe::InFlight(Scope::Node));
    for node in 0..2 {
        cluster.reserve(node, request).unwrap();
        assert_eq!(cluster.reserve(node, request), None);
    }
    assert!(cluster.is_idle());
}

#[test]
fn threads_never_hold_more_permits_than_the_limit() {
    let cluster = Cluster::new(1);
    let limiter = &cluster.nodes[0].limiter;
    let in_flight = AtomicU32::new(0);
    let work = || {
        for _ in 0..2_000 {
            let decision =
                limiter.hold(concurrency(2), START, || unreachable!("there are no peers"));
            if let Some(admission) = decision.unwrap().admission {
                assert!(in_flight.fetch_add(1, SeqCst) < 2);
                in_flight.fetch_sub(1, SeqCst);
                limiter.refund(admission.receipt);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(work);
        }
    });
    assert_eq!(cluster.used(0, KEY), 0);
}

#[test]
fn the_holds_of_a_dead_peer_end_and_its_charges_stay() {
    let mut cluster = Cluster::new(3);
    cluster.reserve(1, quota(100).with_cost(60)).unwrap();
    cluster.admit(1, quota(100).with_cost(30));
    cluster.sync();
    assert_eq!(cluster.used(0, KEY), 90);
    cluster.isolate(1);
    assert_eq!(cluster.used(0, KEY), 30);
}

#[test]
fn the_permits_of_a_restarted_peer_end_even_if_their_push_is_late() {
    let mut cluster = Cluster::new(2);
    let _decision = cluster.begin_reserve(1, concurrency(1));
    let late = cluster.poll();
    cluster.deliver(&late[0]);
    cluster.restart(1);
    assert_eq!(cluster.used(0, KEY), 0);

    cluster.deliver(&late[0]);
    cluster.reserve(0, concurrency(1)).unwrap();
}

#[test]
fn the_permits_of_a_silent_peer_delay_one_request_and_refuse_none() {
    let mut cluster = Cluster::new(3);
    cluster.reserve(1, concurrency(1)).unwrap();
    cluster.nodes[1].is_silent = true;

    let receipt = cluster.reserve(0, concurrency(1)).unwrap();
    cluster.refund(0, receipt);
    cluster.reserve(0, concurrency(1)).unwrap();
    assert_eq!(cluster.nodes[0].clock, START + RESERVATION_ROUND_TIMEOUT);
    assert_eq!(cluster.reserve(0, concurrency(1)), None);
}

#[test]
fn a_request_whose_client_has_left_takes_no_room() {
    struct Cancelled;
    impl limits::Waiter for Cancelled {
        fn decide(self: Box<Self>, _: limits::Decision) {}

        fn is_cancelled(&self) -> bool {
            true
        }
    }

    let mut cluster = Cluster::new(2);
    let request = quota(100).with_cost(60);
    assert_eq!(
        cluster.nodes[0]
            .limiter
            .reserve(request, START, || Box::new(Cancelled)),
        None
    );
    cluster.reserve(0, request).unwrap();
}

#[test]
fn requests_that_waited_for_a_silent_peer_stay_within_the_limit_of_their_node() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[1].is_silent = true;
    let mut decisions = Vec::new();
    for _ in 0..5 {
        decisions.push(cluster.begin_reserve(0, quota(100).with_cost(60)));
        cluster.poll();
        cluster.advance(MILLISECOND);
    }

    cluster.advance(2 * RESERVATION_ROUND_TIMEOUT);
    cluster.sync();
    assert_eq!(
        decisions
            .iter()
            .filter_map(|decision| decision.try_recv().unwrap().admission)
            .count(),
        1
    );
}

#[test]
fn small_holds_far_below_a_quota_cause_no_datagrams() {
    let mut cluster = Cluster::new(3);
    for _ in 0..100 {
        let limiter = cluster.nodes[0].limiter.clone();
        let decision = limiter.hold(quota(1_000_000), START, || {
            unreachable!("the quota has room")
        });
        assert!(cluster.sync().is_empty());
        limiter.confirm(decision.unwrap().admission.unwrap().receipt);
    }
    assert!(cluster.sync().is_empty());
    assert_eq!(cluster.used(0, KEY), 100);
}

#[test]
fn a_late_push_does_not_bring_back_a_hold_that_was_released_before_a_partition() {
    let mut cluster = Cluster::new(2);
    let decision = cluster.nodes[1]
        .limiter
        .hold(quota(1), START, || unreachable!("the quota has room"));
    let late = cluster.poll();
    cluster.refund(1, decision.unwrap().admission.unwrap().receipt);
    cluster.sync();

    cluster.isolate(1);
    cluster.deliver(&late[0]);
    assert_eq!(cluster.used(0, KEY), 0);
}

#[test]
fn a_lost_query_is_sent_again() {
    let mut cluster = Cluster::new(2);
    cluster.reserve(1, concurrency(1)).unwrap();
    let receiver = cluster.begin_reserve(0, concurrency(1));
    assert_eq!(cluster.poll().len(), 1);
    cluster.run(RESERVATION_ROUND_TIMEOUT / 5);
    assert_eq!(receiver.try_recv().unwrap().admission, None);
}

#[test]
fn a_node_with_a_stalled_pusher_counts_only_its_own_permits() {
    let mut cluster = Cluster::new(2);
    cluster.reserve(1, concurrency(1)).unwrap();
    let limiter = &cluster.nodes[0].limiter;
    assert!(
        limiter
            .hold_alone(concurrency(1), START)
            .admission
            .is_some()
    );
    assert!(
        limiter
            .hold_alone(concurrency(1), START)
            .admission
            .is_none()
    );
}

#[test]
fn a_settled_reservation_counts_with_its_final_cost_from_the_time_of_its_request() {
    let mut cluster = Cluster::new(2);
    let receipt = cluster.reserve(0, rate(100, MINUTE).with_cost(80)).unwrap();
    cluster.run(30 * SECOND);
    cluster.settle(0, receipt, 20);
    cluster.sync();
    assert_eq!(cluster.used(1, KEY), 20);
    cluster.run(30 * SECOND);
    assert_eq!(cluster.used(1, KEY), 0);
}

#[test]
fn a_peer_with_more_entries_than_a_reply_holds_leaves_the_rest_of_the_limit() {
    let mut cluster = Cluster::new(2);
    for _ in 0..50 {
        cluster.reserve(1, rate(60, HOUR)).unwrap();
        cluster.run(10 * SECOND);
    }
    assert_eq!(cluster.reserve(0, rate(60, HOUR).with_cost(11)), None);
    cluster.run(SECOND);
    cluster.reserve(0, rate(60, HOUR).with_cost(10)).unwrap();
}

#[test]
fn released_costs_beyond_32_bits_leave_nothing_behind() {
    let mut cluster = Cluster::new(2);
    let request = quota(Rule::LIMIT_MAX).with_cost(Rule::LIMIT_MAX);
    for _ in 0..10 {
        let receipt = cluster.reserve(0, request).unwrap();
        assert_eq!(cluster.used(1, KEY), u64::from(Rule::LIMIT_MAX));
        cluster.refund(0, receipt);
        cluster.run(SECOND);
        assert_eq!(cluster.used(1, KEY), 0);
    }
}

/// True if node 0 must ask its peers before it decides about this hold.
fn must_ask(cluster: &Cluster, request: Request) -> bool {
    cluster.begin_reserve(0, request).try_recv().is_err()
}

#[test]
fn an_allowance_is_used_up_and_ends_when_the_limit_or_the_peers_change() {
    for (cost, limit, loses_peer, asks) in [
        (33, 100, false, false),
        (34, 100, false, true),
        (1, 101, false, true),
        (1, 100, true, true),
    ] {
        // The node gets the cost of this request, and a third of the rest.
        let mut cluster = Cluster::new(3);
        cluster.reserve(0, quota(100)).unwrap();
        if loses_peer {
            cluster.isolate(2);
        }
        let request = quota(limit).with_cost(cost);
        assert_eq!(must_ask(&cluster, request), asks, "{cost} of {limit}");
    }
}

#[test]
fn a_flooded_key_is_refused_without_asking_and_a_contended_permit_needs_the_peers() {
    for (pause, is_released, asks) in [
        (19 * MILLISECOND, false, false),
        (20 * MILLISECOND, false, true),
        (999 * MILLISECOND, true, true),
        (SECOND, true, false),
    ] {
        let mut cluster = Cluster::new(2);
        let receipt = cluster.reserve(1, concurrency(1)).unwrap();
        assert_eq!(cluster.reserve(0, concurrency(1)), None);
        if is_released {
            cluster.refund(1, receipt);
            cluster.sync();
        }
        cluster.advance(pause);
        assert_eq!(must_ask(&cluster, concurrency(1)), asks, "{pause:?}");
    }
}

#[test]
fn a_node_with_a_stalled_pusher_still_counts_the_charges_of_peers() {
    let mut cluster = Cluster::new(2);
    cluster.admit(1, quota(1));
    cluster.sync();
    let decision = cluster.nodes[0].limiter.hold_alone(quota(1), START);
    assert_eq!(decision.admission, None);
}

#[test]
fn a_snapshot_has_only_the_holds_of_its_own_node() {
    for (holder, used) in [(1, 1), (2, 0)] {
        let mut cluster = Cluster::new(3);
        cluster.reserve(holder, concurrency(1)).unwrap();
        cluster.restart(0);
        cluster.restore(0, &cluster.snapshot(1, Reader::Peer(&[])));
        assert_eq!(cluster.used(0, KEY), used);
    }
}

#[test]
fn the_wait_for_a_quota_is_short_only_if_refunds_can_make_room() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, quota(10).with_cost(4));
    cluster.reserve(0, quota(10).with_cost(4)).unwrap();
    for (cost, now, wait) in [
        (2, START, None),
        (6, START, Some(5 * SECOND)),
        (6, PERIOD.ends_at() - SECOND, Some(SECOND)),
        (7, START, Some(24 * HOUR)),
    ] {
        let limiter = &cluster.nodes[0].limiter;
        let shortage = limiter.shortage(quota(10).with_cost(cost), now);
        assert_eq!(shortage, wait.map(|wait| Shortage { remaining: 2, wait }));
    }
}

#[test]
fn a_node_can_reuse_its_contended_permit_but_not_a_refunded_reservation() {
    for (request, asks) in [(concurrency(1), false), (quota(1), true)] {
        let mut cluster = Cluster::new(2);
        let receipt = cluster.reserve(0, request).unwrap();
        assert_eq!(cluster.reserve(0, request), None);
        cluster.refund(0, receipt);
        assert_eq!(must_ask(&cluster, request), asks, "{request:?}");
    }
}

#[test]
fn the_charges_of_peers_cause_a_refusal_without_asking() {
    let mut cluster = Cluster::new(2);
    cluster.admit(1, quota(1));
    cluster.sync();
    assert!(!must_ask(&cluster, quota(1)));
}
