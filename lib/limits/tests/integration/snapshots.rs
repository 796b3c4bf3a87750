//! Snapshots, with which a node catches up.

use limits::{BootCount, Malformed, NodeBoot, Reader, Scope, ShortNodeId, Timestamp};
use proptest::prelude::*;

use crate::cluster::*;

/// Stops a node in order, and starts it again.
fn restart_with_file(cluster: &mut Cluster, node: usize) {
    let file = cluster.snapshot(node, Reader::Successor);
    cluster.restart(node);
    cluster.restore(node, &file);
}

/// Returns the part of node 0's snapshot with its own counts.
fn own_part(cluster: &Cluster) -> Vec<u8> {
    let (_, mut snapshot) = cluster.snapshot(0, Reader::Successor);
    snapshot.parts.remove(&NodeBoot::LOCAL).unwrap()
}

fn restore_own_part(cluster: &Cluster, part: &[u8]) -> Result<(), Malformed> {
    let member = &cluster.nodes[0];
    member
        .limiter
        .restore(member.boot, member.boot, part, member.clock)
}

#[test]
fn a_request_counts_once_and_keeps_its_time_after_a_restart() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(10, MINUTE).with_cost(7));
    cluster.advance(10 * SECOND);
    let file = cluster.snapshot(0, Reader::Successor);

    cluster.restart(0);
    for _ in 0..2 {
        cluster.advance(10 * SECOND);
        cluster.restore(0, &file);
    }
    cluster.advance(30 * SECOND - MILLISECOND - MICROSECOND);
    assert_eq!(cluster.used(0, KEY), 7);
    cluster.advance(MICROSECOND);
    assert_eq!(cluster.used(0, KEY), 0);
}

#[test]
fn counts_from_the_file_and_from_peers_count_once_on_all_nodes() {
    for request in [rate(10, MINUTE), quota(10)] {
        let mut cluster = Cluster::new(2);
        for used in [3, 6, 9] {
            cluster.admit(0, request.with_cost(2));
            cluster.run(SECOND);
            // The peer gets no push of this request, but only the next process's snapshot.
            cluster.admit(0, request);
            restart_with_file(&mut cluster, 0);
            cluster.run(SECOND);
            cluster.restore(0, &cluster.snapshot(1, Reader::Peer(&[])));
            assert_eq!([cluster.used(0, KEY), cluster.used(1, KEY)], [used, used]);
        }
    }
}

#[test]
fn a_running_process_does_not_count_its_own_pushes_again() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, quota(10).with_cost(3));
    cluster.sync();
    cluster.restore(0, &cluster.snapshot(1, Reader::Peer(&[])));
    assert_eq!(cluster.used(0, KEY), 3);
}

#[test]
fn a_snapshot_has_the_counts_of_other_nodes_unless_they_are_skipped() {
    for request in [rate(10, HOUR), quota(10)] {
        for (skipped, used) in [(&[][..], 7), (&[ShortNodeId::from_id(3)], 0)] {
            let mut cluster = Cluster::new(3);
            cluster.admit(2, request.with_cost(7));
            cluster.sync();
            cluster.restart(0);
            cluster.restore(0, &cluster.snapshot(1, Reader::Peer(skipped)));
            assert_eq!(cluster.used(0, KEY), used);
        }
    }
}

#[test]
fn a_limit_for_each_node_is_restored_only_on_its_own_node() {
    let mut cluster = Cluster::new(2);
    let request = request(10, window(MINUTE, Scope::Node));
    cluster.admit(0, request.with_cost(3));
    cluster.admit(1, request.with_cost(5));
    restart_with_file(&mut cluster, 0);
    cluster.run(SECOND);
    assert_eq!(cluster.exhaust(0, request), 7);
}

#[test]
fn the_file_has_no_holds_and_no_stored_usage() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, quota(10));
    let count = BootCount {
        boot: NodeBoot::LOCAL,
        used: 1,
        refunds: 0,
    };
    cluster.set_store(0, &Store::new(0, &[count]));
    cluster.reserve(0, rate(10, HOUR).with_key(3)).unwrap();
    let (_, file) = cluster.snapshot(0, Reader::Successor);
    assert!(file.parts.is_empty());
}

#[test]
fn an_old_file_adds_nothing_to_the_sum_of_old_processes() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, quota(10).with_cost(4));
    let file = cluster.snapshot(0, Reader::Successor);
    cluster.restart(0);

    let boot = NodeBoot {
        started_at: Timestamp::EPOCH,
        ..file.0
    };
    let sum = BootCount {
        boot,
        used: 4,
        refunds: 0,
    };
    cluster.set_store(0, &Store::new(0, &[sum]));
    cluster.restore(0, &file);
    assert_eq!(cluster.exhaust(0, quota(10)), 6);
}

#[test]
fn counts_from_before_a_reset_are_not_restored() {
    let mut cluster = Cluster::new(1);
    cluster.exhaust(0, rate(10, MINUTE));
    let file = cluster.snapshot(0, Reader::Successor);
    cluster.restart(0);
    cluster.set_store(0, &Store::new(1, &[]));
    cluster.restore(0, &file);
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
}

#[test]
fn a_key_with_more_entries_than_a_record_holds_is_restored_and_not_pushed() {
    let mut cluster = Cluster::new(2);
    // 60 requests under this limit share no entry.
    for _ in 0..60 {
        cluster.admit(0, rate(60, HOUR));
        cluster.advance(10 * SECOND);
    }

    restart_with_file(&mut cluster, 0);
    let records: usize = cluster
        .run(MINUTE)
        .iter()
        .map(|packet| packet.records)
        .sum();
    assert_eq!(records, 0);
    assert_eq!([cluster.used(0, KEY), cluster.used(1, KEY)], [60, 60]);
}

#[test]
fn the_pages_of_a_snapshot_have_all_keys() {
    let cluster = Cluster::new(2);
    for number in 1..=1_000 {
        cluster.admit(0, rate(10, HOUR).with_key(number));
    }

    let Member { limiter, boot, .. } = &cluster.nodes[0];
    let mut next = Some(0);
    let mut pages = 0;
    while let Some(cursor) = next {
        let page = limiter.snapshot(Reader::Peer(&[]), cursor, 1, START);
        next = page.next;
        pages += 1;
        cluster.restore(1, &(*boot, page));
    }
    assert!(pages > 1);
    assert!((1..=1_000).all(|number| cluster.used(1, key(number)) == 1));
}

#[test]
fn the_records_before_the_damage_are_restored() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(10, HOUR));
    cluster.admit(0, rate(10, HOUR).with_key(2));
    let part = own_part(&cluster);

    cluster.restart(0);
    assert_eq!(restore_own_part(&cluster, b"no snapshot"), Err(Malformed));
    assert_eq!(
        restore_own_part(&cluster, &part[..part.len() - 1]),
        Err(Malformed)
    );
    assert_eq!(cluster.used(0, KEY) + cluster.used(0, key(2)), 1);
}

proptest! {
    #[test]
    fn a_mutated_snapshot_never_causes_a_panic(
        mutations in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6),
    ) {
        let mut cluster = Cluster::new(2);
        cluster.admit(0, rate(10, HOUR));
        let mut part = own_part(&cluster);
        for (index, byte) in mutations {
            *index.get_mut(&mut part) = byte;
        }

        let _ = restore_own_part(&cluster, &part);
        cluster.acquire(0, rate(10, HOUR));
        cluster.sync();
    }
}
