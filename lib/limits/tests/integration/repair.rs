//! The repair of lost pushes.

use limits::Lag;

use crate::cluster::*;

/// More pushes than a node keeps.
const MANY_PUSHES: u64 = 4_200;

/// Lets node 0 push the keys from 1 to `keys`, each in a datagram of its own. Returns the
/// datagrams.
fn push_keys(cluster: &mut Cluster, keys: u64) -> Vec<Packet> {
    let mut packets = Vec::new();
    for number in 1..=keys {
        cluster.admit(0, rate(1, HOUR).with_key(number));
        packets.extend(cluster.poll());
        cluster.advance(MILLISECOND);
    }
    packets
}

/// Returns how many of the keys from 1 to `keys` a node counts.
fn known_keys(cluster: &Cluster, node: usize, keys: u64) -> u64 {
    (1..=keys)
        .map(|number| cluster.used(node, key(number)))
        .sum()
}

fn count_records(packets: &[Packet]) -> usize {
    packets.iter().map(|packet| packet.records).sum()
}

#[test]
fn only_the_lost_push_is_sent_again() {
    let mut cluster = Cluster::new(2);
    let packets = push_keys(&mut cluster, 3);
    cluster.deliver(&packets[0]);
    cluster.deliver(&packets[2]);
    assert_eq!(count_records(&cluster.run(10 * MILLISECOND)), 1);
    assert_eq!(known_keys(&cluster, 1, 3), 3);
}

#[test]
fn an_overtaken_push_is_not_sent_again() {
    let mut cluster = Cluster::new(2);
    for packet in push_keys(&mut cluster, 3).iter().rev() {
        cluster.deliver(packet);
        cluster.run(MILLISECOND);
    }
    assert_eq!(count_records(&cluster.run(MINUTE)), 0);
}

#[test]
fn a_lost_last_push_is_repaired_even_if_two_announcements_are_lost() {
    let mut cluster = Cluster::new(2);
    push_keys(&mut cluster, 1);
    for _ in 0..2 {
        cluster.advance(SECOND);
        assert_eq!(cluster.poll().len(), 1);
    }
    cluster.run(SECOND);
    assert_eq!(cluster.used(1, KEY), 1);
    assert!(cluster.is_idle());
}

#[test]
fn any_number_of_lost_pushes_is_repaired() {
    for keys in [100, 4_096, 4_097, MANY_PUSHES] {
        let mut cluster = Cluster::new(2);
        push_keys(&mut cluster, keys);
        cluster.run(10 * SECOND);
        assert_eq!(known_keys(&cluster, 1, keys), keys);
        assert!(cluster.is_idle());
    }
}

#[test]
fn a_large_gap_costs_one_snapshot_and_no_datagram_with_counts() {
    let mut cluster = Cluster::new(3);
    for packet in push_keys(&mut cluster, MANY_PUSHES) {
        if packet.to == 1 {
            cluster.deliver(&packet);
        }
    }
    assert_eq!(count_records(&cluster.run(MINUTE)), 0);
    assert_eq!(cluster.lags, [Lag::Gap(cluster.nodes[0].boot, MANY_PUSHES)]);
    assert_eq!(known_keys(&cluster, 2, MANY_PUSHES), MANY_PUSHES);
}

#[test]
fn a_lost_push_that_has_left_the_history_comes_with_a_snapshot() {
    let mut cluster = Cluster::new(2);
    for packet in &push_keys(&mut cluster, MANY_PUSHES)[1..] {
        cluster.deliver(packet);
    }
    cluster.run(SECOND);
    assert_eq!(cluster.used(1, KEY), 1);
    assert_eq!(cluster.lags.len(), 1);
}

#[test]
fn the_permits_of_a_peer_count_again_when_it_returns() {
    let mut cluster = Cluster::new(2);
    for _ in 0..4 {
        cluster.reserve(0, concurrency(4)).unwrap();
    }
    cluster.run(MINUTE);
    cluster.isolate(0);
    cluster.nodes[0].is_silent = false;
    cluster.detect_failures();
    cluster.run(SECOND);
    assert_eq!(cluster.reserve(1, concurrency(4)), None);
}

#[test]
fn a_small_rest_is_pushed_once_when_the_client_pauses() {
    for request in [rate(10_000, HOUR), quota(10_000)] {
        let mut cluster = Cluster::new(3);
        for _ in 0..35 {
            cluster.admit(0, request);
            assert_eq!(count_records(&cluster.run(4 * SECOND)), 0);
        }
        assert_eq!(count_records(&cluster.run(SECOND)), 2);
        assert_eq!(cluster.used(1, KEY), 35);
        assert_eq!(count_records(&cluster.run(MINUTE)), 0);
        assert!(cluster.is_idle());
    }
}

#[test]
fn a_stopping_node_pushes_its_rests_at_once() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(10_000, HOUR));
    cluster.nodes[0].limiter.flush();
    cluster.sync();
    assert_eq!(cluster.used(1, KEY), 1);
}

#[test]
fn a_refund_during_a_partition_arrives_afterwards() {
    let mut cluster = Cluster::new(3);
    let receipt = cluster.admit(0, rate(1, HOUR));
    cluster.sync();
    cluster.isolate(1);
    cluster.refund(0, receipt);
    cluster.run(MINUTE);

    cluster.nodes[1].is_silent = false;
    cluster.detect_failures();
    cluster.run(SECOND);
    cluster.admit(1, rate(1, HOUR));
}

#[test]
fn each_new_process_learns_the_counts_of_its_peers() {
    for keys in [10, MANY_PUSHES] {
        let mut cluster = Cluster::new(2);
        push_keys(&mut cluster, keys);
        for round in 1..=3 {
            cluster.restart(1);
            // This push arrives before the first announcement.
            cluster.admit(0, rate(1, HOUR).with_key(keys + round));
            cluster.run(10 * SECOND);
            assert_eq!(known_keys(&cluster, 1, keys + round), keys + round);
        }
    }
}

#[test]
fn the_lost_pushes_of_a_new_process_are_repaired() {
    let mut cluster = Cluster::new(2);
    push_keys(&mut cluster, 5);
    cluster.run(SECOND);
    cluster.restart(0);
    cluster.admit(0, rate(1, HOUR).with_key(6));
    cluster.poll();
    cluster.run(SECOND);
    assert_eq!(known_keys(&cluster, 1, 6), 6);
}

#[test]
fn a_node_stops_asking_for_the_pushes_of_an_ended_process() {
    for end in [Cluster::isolate, Cluster::restart] {
        let mut cluster = Cluster::new(2);
        let packets = push_keys(&mut cluster, 2);
        cluster.deliver(&packets[1]);
        end(&mut cluster, 0);
        cluster.run(10 * SECOND);
        assert!(cluster.is_idle());
    }
}
