//! Snapshots, which keep the counts of long windows through a restart.

use limits::{Malformed, Node, Scope};
use proptest::prelude::*;

use crate::cluster::*;

/// Returns the snapshot of a node's own charges.
fn snapshot(cluster: &Cluster, node: usize) -> Vec<u8> {
    let member = &cluster.nodes[node];
    member
        .limiter
        .snapshot(Node::LOCAL, usize::MAX, member.clock)
}

/// Gives node 0 a snapshot with the charges of `owner`.
fn restore(cluster: &Cluster, owner: Node, bytes: &[u8]) -> Result<(), Malformed> {
    let member = &cluster.nodes[0];
    member.limiter.restore(owner, bytes, member.clock)
}

#[test]
fn a_request_counts_once_and_keeps_its_time_after_a_restart() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(10, MINUTE).with_cost(7));
    cluster.advance(10 * SECOND);
    let bytes = snapshot(&cluster, 0);

    cluster.restart(0);
    for _ in 0..2 {
        cluster.advance(10 * SECOND);
        restore(&cluster, Node::LOCAL, &bytes).unwrap();
    }
    cluster.advance(30 * SECOND - MILLISECOND - MICROSECOND);
    assert_eq!(cluster.used(0, KEY), 7);
    cluster.advance(MICROSECOND);
    assert_eq!(cluster.used(0, KEY), 0);
}

#[test]
fn charges_from_the_own_snapshot_and_from_a_peer_count_once_on_all_nodes() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(10, MINUTE).with_cost(3));
    cluster.run(SECOND);
    let from_peer = cluster.nodes[1]
        .limiter
        .snapshot(Node::from_id(1), usize::MAX, START + SECOND);
    cluster.admit(0, rate(10, MINUTE).with_cost(2));
    let own = snapshot(&cluster, 0);

    cluster.restart(0);
    restore(&cluster, Node::LOCAL, &from_peer).unwrap();
    assert_eq!(cluster.used(0, KEY), 3);
    restore(&cluster, Node::LOCAL, &own).unwrap();
    cluster.run(SECOND);
    assert_eq!([cluster.used(0, KEY), cluster.used(1, KEY)], [5, 5]);
}

#[test]
fn a_limit_for_each_node_is_restored_only_on_its_own_node() {
    let mut cluster = Cluster::new(2);
    let request = request(10, window(MINUTE, Scope::Node));
    cluster.admit(0, request.with_cost(3));
    cluster.admit(1, request.with_cost(5));
    let own = snapshot(&cluster, 0);

    cluster.restart(0);
    restore(&cluster, Node::LOCAL, &own).unwrap();
    restore(&cluster, Node::from_id(2), &snapshot(&cluster, 1)).unwrap();
    assert_eq!(cluster.exhaust(0, request), 7);
}

#[test]
fn a_snapshot_has_no_short_windows_quotas_or_holds() {
    let mut cluster = Cluster::new(1);
    let empty = snapshot(&cluster, 0);
    cluster.admit(0, rate(10, SECOND));
    cluster.admit(0, quota(10).with_key(2));
    cluster.reserve(0, rate(10, HOUR).with_key(3)).unwrap();
    assert_eq!(snapshot(&cluster, 0), empty);
}

#[test]
fn counts_from_before_a_reset_are_not_restored() {
    let mut cluster = Cluster::new(1);
    cluster.exhaust(0, rate(10, MINUTE));
    let bytes = snapshot(&cluster, 0);
    cluster.restart(0);
    cluster.set_store(0, &Store::new(1, &[]));
    restore(&cluster, Node::LOCAL, &bytes).unwrap();
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
}

#[test]
fn a_key_with_more_entries_than_a_record_holds_is_restored_and_pushed() {
    let mut cluster = Cluster::new(2);
    // 60 requests under this limit share no entry.
    for _ in 0..60 {
        cluster.admit(0, rate(60, HOUR));
        cluster.advance(10 * SECOND);
    }
    let bytes = snapshot(&cluster, 0);

    cluster.restart(0);
    restore(&cluster, Node::LOCAL, &bytes).unwrap();
    let records: usize = cluster.sync().iter().map(|packet| packet.records).sum();
    assert_eq!(records, 2);
    assert_eq!([cluster.used(0, KEY), cluster.used(1, KEY)], [60, 60]);
}

#[test]
fn a_truncated_snapshot_keeps_the_much_used_keys() {
    let mut cluster = Cluster::new(1);
    for number in 1..=1_000 {
        let cost = if number <= 10 { 5 } else { 1 };
        cluster.admit(0, rate(10, HOUR).with_key(number).with_cost(cost));
    }
    let bytes = cluster.nodes[0].limiter.snapshot(Node::LOCAL, 1_000, START);
    assert!((900..=1_000).contains(&bytes.len()));

    cluster.restart(0);
    restore(&cluster, Node::LOCAL, &bytes).unwrap();
    for number in 1..=10 {
        assert_eq!(cluster.used(0, key(number)), 5);
    }
}

#[test]
fn the_records_before_the_damage_are_restored() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(10, HOUR).with_cost(9));
    cluster.admit(0, rate(10, HOUR).with_key(2));
    let bytes = snapshot(&cluster, 0);

    cluster.restart(0);
    assert_eq!(
        restore(&cluster, Node::LOCAL, b"no snapshot"),
        Err(Malformed)
    );
    assert_eq!(
        restore(&cluster, Node::LOCAL, &bytes[..bytes.len() - 1]),
        Err(Malformed)
    );
    assert_eq!([cluster.used(0, KEY), cluster.used(0, key(2))], [9, 0]);
}

proptest! {
    #[test]
    fn a_mutated_snapshot_never_causes_a_panic(
        mutations in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6),
    ) {
        let mut cluster = Cluster::new(2);
        cluster.admit(0, rate(10, HOUR));
        let mut bytes = snapshot(&cluster, 0);
        for (index, byte) in mutations {
            *index.get_mut(&mut bytes) = byte;
        }

        let _ = restore(&cluster, Node::LOCAL, &bytes);
        cluster.acquire(0, rate(10, HOUR));
        cluster.sync();
    }
}
