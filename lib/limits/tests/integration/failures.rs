//! Keys that count only failed requests.

use std::{sync::Arc, time::Duration};

use limits::{KeyName, LimitName, Reader, Request, Standing};

use crate::cluster::*;

fn ban(limit: u32, per: Duration) -> Request {
    let request = rate(limit, per);
    Request {
        rule: request.rule.for_failures(),
        ..request
    }
}

fn standing(cluster: &Cluster, node: usize, request: Request) -> Standing {
    let member = &cluster.nodes[node];
    member.limiter.standing(request, member.clock)
}

fn is_banned(cluster: &Cluster, node: usize, request: Request) -> bool {
    standing(cluster, node, request).shortage.is_some()
}

fn fail(cluster: &Cluster, node: usize, request: Request) {
    let member = &cluster.nodes[node];
    member.limiter.count_failure(request, member.clock);
}

#[test]
fn a_look_adds_no_key_and_causes_no_datagram() {
    let mut cluster = Cluster::new(3);
    let request = ban(10, MINUTE);
    assert_eq!(standing(&cluster, 0, request), Standing::default());
    assert_eq!(cluster.nodes[0].limiter.usage(KEY, START), None);
    assert!(cluster.is_idle());

    fail(&cluster, 0, request);
    cluster.run(10 * SECOND);
    assert_eq!(standing(&cluster, 1, request).used, 1);
    assert!(cluster.is_idle());
}

#[test]
fn a_guesser_that_goes_round_the_nodes_gets_exactly_the_limit() {
    for (nodes, limit) in [(3, 10), (3, 500), (25, 100)] {
        let mut cluster = Cluster::new(nodes);
        let request = ban(limit, HOUR);
        for (failures, node) in (0..u64::from(limit)).zip((0..nodes).cycle()) {
            let found = standing(&cluster, node, request);
            assert_eq!((found.used, found.shortage), (failures, None));
            fail(&cluster, node, request);
            cluster.run(MILLISECOND);
        }
        assert!((0..nodes).all(|node| is_banned(&cluster, node, request)));
    }
}

#[test]
fn failures_above_the_limit_count_and_create_no_debt_on_any_node() {
    let mut cluster = Cluster::new(3);
    let request = ban(5, MINUTE);
    for node in [0, 1].repeat(100) {
        fail(&cluster, node, request);
    }
    cluster.sync();

    // Node 2 knows the key only from its peers.
    let usage = cluster.nodes[2].limiter.usage(KEY, START).unwrap();
    assert_eq!((usage.used, usage.debt), (200, None));
    let shortage = standing(&cluster, 2, request).shortage.unwrap();
    assert_eq!(shortage.wait, MINUTE);
    assert_eq!(cluster.nodes[2].pusher.totals().excess, 0);

    cluster.run(MINUTE - MICROSECOND);
    assert!((0..3).all(|node| is_banned(&cluster, node, request)));
    cluster.run(MICROSECOND);
    assert!((0..3).all(|node| !is_banned(&cluster, node, request)));
}

#[test]
fn a_flood_of_keys_with_one_failure_each_evicts_no_ban() {
    let mut cluster = Cluster::with_keys(2, 100);
    let request = ban(2, HOUR);
    fail(&cluster, 0, request);
    fail(&cluster, 0, request);
    for number in 2..1_000 {
        fail(&cluster, 0, request.with_key(number));
        cluster.run(MILLISECOND);
    }

    for node in 0..2 {
        assert!(cluster.nodes[node].limiter.evictions().keys > 0);
        assert!(is_banned(&cluster, node, request));
    }
}

#[test]
fn a_killed_node_gets_each_of_its_failures_back_once() {
    let mut cluster = Cluster::new(3);
    let request = ban(1_000, HOUR);
    for _ in 0..3 {
        fail(&cluster, 0, request);
        cluster.run(MILLISECOND);
    }

    cluster.restart(0);
    cluster.run(SECOND);
    for node in 0..3 {
        assert_eq!(standing(&cluster, node, request).used, 3);
    }
}

#[test]
fn a_snapshot_has_the_name_of_a_ban_and_not_that_of_a_rate_limit() {
    let cluster = Cluster::new(1);
    let limit = LimitName {
        policy: "ban".to_owned(),
        limit: None,
    };
    let name = KeyName {
        limit: Arc::new(limit),
        by: "address 203.0.113.7".into(),
    };
    fail(&cluster, 0, ban(5, HOUR));
    cluster.admit(0, rate(5, HOUR).with_key(2));
    for number in [1, 2] {
        cluster.nodes[0].limiter.set_name(key(number), name.clone());
    }

    for reader in [Reader::Successor, Reader::Peer(&[])] {
        let (_, snapshot) = cluster.snapshot(0, reader);
        assert_eq!(snapshot.names, [(KEY, name.clone())]);
    }
}
