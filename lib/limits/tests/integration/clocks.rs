//! Clocks that jump, and clocks that differ between nodes.

use limits::Timestamp;

use crate::cluster::*;

/// Sets the clock of node 0, and tells its limiter.
fn step_clock(cluster: &mut Cluster, to: Timestamp) {
    let member = &mut cluster.nodes[0];
    member.limiter.step_clock(member.clock, to);
    member.clock = to;
}

#[test]
fn requests_keep_their_age_when_the_clock_steps() {
    for to in [
        START - HOUR,
        START - SECOND,
        START + 30 * SECOND,
        START + HOUR,
    ] {
        let mut cluster = Cluster::new(1);
        let receipt = cluster.admit(0, rate(10, MINUTE).with_cost(3));
        cluster.exhaust(0, rate(10, MINUTE));
        step_clock(&mut cluster, to);
        cluster.refund(0, receipt);

        cluster.advance(MINUTE - MICROSECOND);
        assert_eq!(cluster.used(0, KEY), 7);
        cluster.advance(MICROSECOND);
        assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
    }
}

#[test]
fn requests_count_for_at_most_one_window_after_an_unreported_step_back() {
    let mut cluster = Cluster::new(1);
    cluster.exhaust(0, rate(10, MINUTE));
    cluster.nodes[0].clock = START - HOUR;
    assert_eq!(
        cluster.acquire(0, rate(10, MINUTE)).refill_after,
        Some(MINUTE)
    );
    cluster.advance(MINUTE);
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
}

#[test]
fn pushes_continue_after_an_unreported_step_back() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(10, MINUTE));
    cluster.sync();
    for member in &mut cluster.nodes {
        member.clock = START - HOUR;
    }
    cluster.admit(0, rate(10, MINUTE));
    cluster.run(100 * MILLISECOND);
    assert_eq!(cluster.used(1, KEY), 2);
}

#[test]
fn the_requests_of_a_skewed_peer_count_for_at_most_one_window() {
    for clock in [START - 10 * SECOND, START + 10 * SECOND, START + HOUR] {
        let mut cluster = Cluster::new(2);
        cluster.nodes[0].clock = clock;
        cluster.exhaust(0, rate(10, MINUTE));
        cluster.run(49 * SECOND);
        assert_eq!(cluster.used(1, KEY), 10);
        cluster.run(11 * SECOND);
        assert_eq!(cluster.exhaust(1, rate(10, MINUTE)), 10);
    }
}

#[test]
fn the_requests_of_a_peer_count_after_it_corrects_its_clock() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].clock = START + HOUR;
    cluster.admit(0, rate(10, MINUTE).with_cost(3));
    cluster.run(SECOND);
    step_clock(&mut cluster, START + SECOND);
    cluster.admit(0, rate(10, MINUTE).with_cost(4));
    cluster.sync();
    assert_eq!(cluster.exhaust(1, rate(10, MINUTE)), 3);
}

#[test]
fn a_quota_counts_together_whatever_the_clocks_say() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].clock = START - HOUR;
    cluster.admit(0, quota(10).with_cost(4));
    cluster.sync();
    assert_eq!(cluster.exhaust(1, quota(10)), 6);
}

#[test]
fn a_resent_push_of_a_peer_whose_clock_is_ahead_keeps_its_age() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].clock = cluster.nodes[0].clock + HOUR;
    cluster.admit(0, rate(1, SECOND));
    let lost = cluster.poll();
    assert!(!lost.is_empty());

    cluster.advance(2 * SECOND);
    cluster.run(100 * MILLISECOND);
    cluster.admit(1, rate(1, SECOND));
}

#[test]
fn a_thread_with_an_older_time_shortens_no_request_and_reports_at_most_one_window() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(1, MINUTE));
    let limiter = &cluster.nodes[0].limiter;
    let late = limiter.acquire(rate(1, MINUTE), START - 10 * SECOND);
    assert_eq!(late.refill_after, Some(MINUTE));

    cluster.advance(MINUTE - MICROSECOND);
    assert_eq!(cluster.used(0, KEY), 1);
}

#[test]
fn an_unreported_step_back_leaves_older_requests_their_time() {
    let mut cluster = Cluster::new(1);
    cluster.admit(0, rate(2, HOUR));
    cluster.advance(30 * MINUTE);
    cluster.admit(0, rate(2, HOUR));
    cluster.nodes[0].clock = START + 10 * MINUTE;
    assert_eq!(
        cluster.acquire(0, rate(2, HOUR)).refill_after,
        Some(50 * MINUTE)
    );
}
