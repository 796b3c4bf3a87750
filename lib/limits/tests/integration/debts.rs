//! The excess of a rate limit, which is carried into the next windows.

use limits::{Reader, Request, Rule, Scope};

use crate::cluster::*;

/// Admits a request at node 0, whose response then reports a cost.
fn spend(cluster: &mut Cluster, request: Request, cost: u32) {
    let receipt = cluster.reserve(0, request).unwrap();
    cluster.settle(0, receipt, cost);
    cluster.sync();
}

#[test]
fn an_excess_is_paid_back_on_all_nodes_and_the_wait_is_exact() {
    for (cost, windows) in [(100, 1), (300, 3), (5_000, 50), (1_000_000, 101)] {
        let mut cluster = Cluster::new(2);
        let request = rate(100, MINUTE);
        spend(&mut cluster, request, cost);
        let wait = cluster.acquire(1, request).refill_after;
        assert_eq!(wait, Some(MINUTE * windows), "{cost}");

        cluster.advance(MINUTE * windows - SECOND);
        for node in 0..2 {
            assert_eq!(cluster.exhaust(node, request), 0, "{cost}");
            assert_eq!(cluster.reserve(node, request), None, "{cost}");
        }
        cluster.advance(SECOND);
        assert_eq!(cluster.exhaust(1, request), 100, "{cost}");
    }
}

#[test]
fn snapshots_keep_a_debt_and_do_not_raise_it() {
    for restarts_after in [SECOND, 2 * MINUTE] {
        let mut cluster = Cluster::new(2);
        let request = rate(100, MINUTE);
        spend(&mut cluster, request, 500);
        cluster.advance(restarts_after);
        let file = cluster.snapshot(0, Reader::Successor);
        cluster.restart(0);
        cluster.restore(0, &file);
        assert_eq!(cluster.exhaust(0, request), 0);

        cluster.run(5 * MINUTE - restarts_after - SECOND);
        assert_eq!([0, 1].map(|node| cluster.exhaust(node, request)), [0, 0]);
        cluster.advance(SECOND);
        assert_eq!(
            [0, 1].map(|node| cluster.exhaust(node, request)),
            [100, 100]
        );
    }
}

#[test]
fn a_debt_lasts_for_at_most_a_day() {
    let mut cluster = Cluster::new(1);
    spend(&mut cluster, rate(100, HOUR), 10_000);
    cluster.advance(25 * HOUR);
    assert_eq!(cluster.exhaust(0, rate(100, HOUR)), 100);
}

#[test]
fn a_refunded_excess_and_open_holds_create_no_debt() {
    let mut cluster = Cluster::new(3);
    let request = rate(10, MINUTE).with_cost(10);
    cluster.admit(0, request);
    let refunded = cluster.admit(1, request);
    let _open = cluster.nodes[2].limiter.hold_alone(request, START);
    cluster.sync();
    cluster.refund(1, refunded);
    cluster.run(MINUTE);
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
}

#[test]
fn lowering_a_limit_creates_no_debt_on_any_node() {
    let lowered = rate(10, MINUTE);
    // The smaller cost is pushed only after the change.
    for cost in [30, 900] {
        let mut cluster = Cluster::new(3);
        cluster.admit(0, rate(1_000, MINUTE).with_cost(cost));
        cluster.sync();
        assert_eq!(cluster.exhaust(0, lowered), 0);
        cluster.run(10 * SECOND);
        cluster.restart(2);
        cluster.restore(2, &cluster.snapshot(0, Reader::Peer(&[])));

        cluster.run(50 * SECOND);
        for node in 0..3 {
            assert_eq!(cluster.exhaust(node, lowered), 10, "{cost} at {node}");
        }
    }
}

#[test]
fn the_end_of_shadow_and_a_reset_cancel_a_debt() {
    let enforced = rate(100, MINUTE);
    let policy = enforced.rule.policy().in_shadow();
    let rule = Rule::new(100, enforced.rule.timeframe(), policy).unwrap();
    for ends_after in [SECOND, 2 * MINUTE] {
        let mut cluster = Cluster::new(2);
        spend(&mut cluster, Request { rule, ..enforced }, 5_000);
        cluster.advance(ends_after);
        cluster.used(1, KEY);
        cluster.acquire(1, enforced.with_cost(101));
        cluster.advance(MINUTE);
        assert_eq!(cluster.exhaust(1, enforced), 100);
    }

    let mut cluster = Cluster::new(1);
    spend(&mut cluster, enforced, 5_000);
    cluster.advance(2 * MINUTE);
    assert_eq!(cluster.exhaust(0, enforced), 0);
    cluster.set_store(0, &Store::new(1, &[]));
    assert_eq!(cluster.exhaust(0, enforced), 100);
}

#[test]
fn a_repeated_push_does_not_raise_a_debt() {
    let mut cluster = Cluster::new(2);
    let request = rate(100, MINUTE);
    let receipt = cluster.admit(0, request);
    cluster.settle(0, receipt, 200);
    let packets = cluster.sync();
    cluster.advance(MINUTE);
    for _ in 0..2 {
        cluster.deliver(&packets[0]);
    }
    cluster.advance(MINUTE);
    assert_eq!(cluster.exhaust(1, request), 100);
}

#[test]
fn only_an_excess_of_more_than_a_32nd_is_a_debt() {
    for (cost, admitted) in [(330, 320), (331, 0)] {
        let mut cluster = Cluster::new(1);
        spend(&mut cluster, rate(320, MINUTE), cost);
        cluster.advance(MINUTE);
        assert_eq!(cluster.exhaust(0, rate(320, MINUTE)), admitted, "{cost}");
    }
}

#[test]
fn charges_that_are_almost_a_window_apart_create_no_debt() {
    for (apart, has_debt) in [(15 * SECOND, true), (15 * SECOND + MILLISECOND, false)] {
        let mut cluster = Cluster::new(1);
        let request = rate(100, 16 * SECOND);
        let receipt = cluster.admit(0, request.with_cost(100));
        cluster.advance(apart);
        cluster.settle(0, receipt, 200);

        let member = &cluster.nodes[0];
        let usage = member.limiter.usage(KEY, member.clock).unwrap();
        assert_eq!(usage.debt.is_some(), has_debt, "{apart:?}");
    }
}

#[test]
fn a_debt_is_not_restored_after_a_reset_or_under_another_limit() {
    for (limit, resets, admitted) in [(100, 0, 0), (100, 1, 100), (50, 0, 50)] {
        let mut cluster = Cluster::new(1);
        spend(&mut cluster, rate(100, MINUTE), 5_000);
        cluster.advance(2 * MINUTE);
        let file = cluster.snapshot(0, Reader::Successor);

        cluster.restart(0);
        cluster.set_store(0, &Store::new(resets, &[]));
        cluster.admit(0, rate(limit, MINUTE).with_cost(0));
        cluster.restore(0, &file);
        assert_eq!(cluster.exhaust(0, rate(limit, MINUTE)), admitted);
    }
}

#[test]
fn the_debt_of_a_limit_for_each_node_stays_on_its_node() {
    let mut cluster = Cluster::new(2);
    spend(&mut cluster, request(100, window(MINUTE, Scope::Node)), 500);
    for (reader, debts) in [(Reader::Successor, 1), (Reader::Peer(&[]), 0)] {
        let (_, snapshot) = cluster.snapshot(0, reader);
        assert_eq!([snapshot.debts.len(), snapshot.parts.len()], [debts; 2]);
    }
}

#[test]
fn a_clock_that_is_set_back_prolongs_no_debt_beyond_its_maximum() {
    let mut cluster = Cluster::new(1);
    let request = rate(100, SECOND);
    spend(&mut cluster, request, 1_000);
    cluster.advance(SECOND);
    assert_eq!(cluster.exhaust(0, request), 0);

    cluster.nodes[0].clock = START - HOUR;
    assert_eq!(cluster.acquire(0, request).refill_after, Some(101 * SECOND));
}

#[test]
fn a_burst_on_all_nodes_creates_a_debt_but_not_if_pushes_were_lost() {
    for (apart, admitted) in [(10 * MILLISECOND, 0), (SECOND, 100)] {
        let mut cluster = Cluster::new(3);
        let request = rate(100, MINUTE);
        cluster.admit(1, request.with_cost(100));
        let packets = cluster.poll();
        for packet in packets.iter().filter(|packet| packet.to == 0) {
            cluster.deliver(packet);
        }
        cluster.advance(apart);
        cluster.admit(2, request.with_cost(100));

        cluster.run(MINUTE);
        for node in 0..3 {
            assert_eq!(cluster.exhaust(node, request), admitted, "{apart:?}");
        }
    }
}

#[test]
fn late_responses_on_several_nodes_create_a_debt() {
    let mut cluster = Cluster::new(3);
    let request = rate(100, MINUTE);
    let receipts = [0, 1, 2].map(|node| cluster.reserve(node, request).unwrap());
    for (node, receipt) in receipts.into_iter().enumerate() {
        cluster.run(SECOND);
        cluster.settle(node, receipt, 90);
    }

    cluster.run(MINUTE + SECOND);
    for node in 0..3 {
        assert_eq!(cluster.reserve(node, request), None, "{node}");
    }
}

#[test]
fn a_burst_on_a_shared_key_creates_no_debt() {
    let mut cluster = Cluster::new(3);
    let request = rate(100, MINUTE).with_cost(100);
    let is_admitted = |cluster: &Cluster, node: usize| {
        let member = &cluster.nodes[node];
        let decision = member.limiter.acquire_shared(request, member.clock);
        decision.admission.is_some()
    };
    assert!(is_admitted(&cluster, 0) && is_admitted(&cluster, 1));
    cluster.run(MINUTE);

    // Node 2 has had no request, so it does not know yet that the key is shared.
    cluster.restore(0, &cluster.snapshot(2, Reader::Peer(&[])));
    assert!((0..3).all(|node| is_admitted(&cluster, node)));
}
