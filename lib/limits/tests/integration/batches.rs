//! Tests limits above 16 with clients that send in batches: within the limit, and above it.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Record, Rule, Settings, wire};
use proptest::prelude::*;

const NOW_US: u64 = 20_000 * 86_400_000_000;
const SECOND_US: u64 = 1_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();

/// Nodes whose records arrive at once.
struct Cluster {
    nodes: Vec<(Arc<Limiter>, Pusher)>,
    rule: Rule,
}

impl Cluster {
    fn new(nodes: u32, rule: Rule) -> Self {
        let node = |number: u32| {
            let settings = Settings { keys: 64, shared_keys: 16, peers: 3, seed: number.into() };
            let (limiter, pusher) = Limiter::new(settings);
            limiter.set_nodes(nodes, false);
            (limiter, pusher)
        };
        Self { nodes: (0..nodes).map(node).collect(), rule }
    }

    fn acquire(&mut self, node: usize, cost: u32, now_us: u64) -> Decision {
        let decision =
            self.nodes[node % self.nodes.len()].0.acquire(KEY, self.rule, cost, now_us, &mut false);
        for from in 0..self.nodes.len() {
            let mut records = Vec::new();
            self.nodes[from].1.poll(now_us, |record| records.push(record));
            let records = wire::decode_list(&wire::encode_list(records)).expect("the records are valid");
            for (_, (_, pusher)) in self.nodes.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                records.iter().for_each(|record| pusher.receive(from, record, now_us));
            }
        }
        decision
    }

    fn admits(&mut self, node: usize, cost: u32, now_us: u64) -> bool {
        matches!(self.acquire(node, cost, now_us), Decision::Admit { .. })
    }

    /// Returns how many of `requests` at one moment are admitted.
    fn batch(&mut self, node: usize, requests: usize, now_us: u64) -> usize {
        (0..requests).filter(|_| self.admits(node, 1, now_us)).count()
    }
}

fn rule(limit: u32, window_ms: u32) -> Rule {
    Rule::new(limit, window_ms).expect("the rule is valid")
}

fn rules() -> impl Strategy<Value = Rule> {
    let windows_ms = prop::sample::select(vec![100_u32, 1_000, 7_001, 60_000, 86_400_000]);
    (prop_oneof![17_u32..200, 200_u32..50_000_000], windows_ms).prop_map(|(limit, ms)| rule(limit, ms))
}

/// Requests: the pause before each in ten thousandths of the window, its cost in thousandths of the
/// limit, and its node.
fn requests() -> impl Strategy<Value = Vec<(u64, u32, usize)>> {
    let pause = prop_oneof![4 => Just(0_u64), 4 => 0_u64..100, 1 => 0_u64..11_000];
    let cost = prop_oneof![4 => 0_u32..50, 1 => 0_u32..=1_000];
    prop::collection::vec((pause, cost, 0_usize..3), 1..200)
}

fn cost_of(rule: Rule, thousandths: u32) -> u32 {
    (rule.limit() / 1_000 * thousandths + rule.limit() % 1_000 * thousandths / 1_000).max(1)
}

/// Returns the sum of the costs that are later than `since_us`.
fn cost_after(log: &[(u64, u32)], since_us: u64) -> u32 {
    log.iter().filter(|(at_us, _)| *at_us > since_us).map(|(_, cost)| cost).sum()
}

proptest! {
    /// The client has a list of its requests. It takes all that is left, or waits for the exact
    /// moment at which an earlier request expires.
    #[test]
    fn a_client_within_the_limit_is_never_refused(
        rule in rules(),
        nodes in prop_oneof![Just(1_u32), Just(3)],
        requests in requests(),
    ) {
        let (mut cluster, window_us) = (Cluster::new(nodes, rule), u64::from(rule.window_ms()) * 1_000);
        let (mut now_us, mut log) = (NOW_US, Vec::<(u64, u32)>::new());
        for (pause, thousandths, node) in requests {
            now_us += window_us * pause / 10_000;
            log.retain(|(at_us, _)| at_us + window_us > now_us);
            if cost_after(&log, 0) == rule.limit() {
                now_us = log[0].0 + window_us;
            }
            let cost = cost_of(rule, thousandths).min(rule.limit() - cost_after(&log, now_us - window_us));
            prop_assert!(cluster.admits(node, cost, now_us), "{cost} at {now_us} after {log:?}");
            log.push((now_us, cost));
        }
    }

    #[test]
    fn a_greedy_client_gets_at_most_a_fifteenth_more_than_the_limit(rule in rules(), requests in requests()) {
        let (mut cluster, window_us) = (Cluster::new(1, rule), u64::from(rule.window_ms()) * 1_000);
        let (mut now_us, mut log) = (NOW_US, Vec::new());
        for (pause, thousandths, _) in requests {
            now_us += window_us * pause / 10_000;
            let cost = cost_of(rule, thousandths);
            log.extend(cluster.admits(0, cost, now_us).then_some((now_us, cost)));
            prop_assert!(cost_after(&log, now_us - now_us % window_us - 1) <= rule.limit());
            prop_assert!(cost_after(&log, now_us - window_us * 29 / 30) <= rule.limit() + rule.limit() / 15);
        }
    }

    #[test]
    fn the_reported_rest_and_delays_agree_with_later_decisions(rule in rules(), requests in requests()) {
        let (mut cluster, window_us) = (Cluster::new(1, rule), u64::from(rule.window_ms()) * 1_000);
        let mut now_us = NOW_US;
        for (pause, thousandths, _) in requests {
            now_us += window_us * pause / 10_000;
            let (cost, wait_us) = match cluster.acquire(0, cost_of(rule, thousandths), now_us) {
                Decision::Refuse { retry_after_us } => (cost_of(rule, thousandths), retry_after_us),
                Decision::Admit { refill_us: Some(refill_us), .. } => (1, refill_us),
                Decision::Admit { remaining, .. } => {
                    prop_assert!(remaining > 0 && !cluster.admits(0, remaining + 1, now_us));
                    continue;
                }
            };
            prop_assert!(wait_us <= window_us);
            // The marks of this window may still be rounded up, so a longer delay is only an upper bound.
            let is_exact = wait_us < rule.remaining_us(now_us);
            now_us += wait_us;
            prop_assert!(!is_exact || !cluster.admits(0, cost, now_us - 1), "too early");
            prop_assert!(cluster.admits(0, cost, now_us), "too late");
        }
    }
}

#[test]
fn a_timer_sends_its_batch_at_any_phase_to_any_nodes() {
    // The node of each request, from the numbers of its batch and of the request.
    let routes: [fn(usize, usize) -> usize; 3] = [|_, _| 0, |batch, _| batch, |_, request| request];
    for route in routes {
        for (cycle_us, gap_us) in [(2_000_000, 0), (2_100_000, 0), (2_100_000, 500), (2_100_000, 5_000)] {
            let mut cluster = Cluster::new(3, rule(100, 2_000));
            for (batch, request) in (0..21).flat_map(|batch| (0..100).map(move |request| (batch, request))) {
                let now_us = NOW_US + 1_990_000 + batch as u64 * cycle_us + request as u64 * gap_us;
                assert!(cluster.admits(route(batch, request), 1, now_us), "{cycle_us}, {gap_us}: {batch}");
            }
        }
    }
}

#[test]
fn a_batch_counts_for_one_window_at_a_peer_and_after_a_restart() {
    let rule = rule(100, 60_000);
    let at = |seconds: u64| NOW_US + seconds * SECOND_US;
    for restart_s in [55, 65] {
        let mut before = Cluster::new(1, rule);
        assert_eq!([before.batch(0, 40, at(10)), before.batch(0, 60, at(50))], [40, 60]);
        let file = wire::encode_list(before.nodes[0].0.long_windows(at(restart_s)).map(|known| known.own));
        let (mut restarted, mut peer) = (Cluster::new(1, rule), Cluster::new(1, rule));
        for record in wire::decode_list(&file).unwrap() {
            restarted.nodes[0].1.restore(&record, at(restart_s));
            peer.nodes[0].1.receive(1, &record, at(restart_s));
        }
        for mut node in [restarted, peer] {
            assert_eq!([69, 70, 109, 110].map(|seconds| node.batch(0, 200, at(seconds))), [0, 40, 0, 60]);
        }
    }
}

#[test]
fn a_count_that_was_saved_without_times_expires_evenly() {
    let rule = rule(90, 60_000);
    let mut node = Cluster::new(1, rule);
    node.nodes[0].1.restore(&Record { rule: Some(rule), ..Record::new(KEY, 28_800_000, 90) }, NOW_US);
    assert_eq!([59, 89, 119].map(|seconds| node.batch(0, 200, NOW_US + seconds * SECOND_US)), [0, 45, 45]);
}

#[test]
fn a_refund_does_not_make_later_requests_expire_early() {
    let rule = rule(100, 60_000);
    let (mut node, at) = (Cluster::new(1, rule), |seconds: u64| NOW_US + seconds * SECOND_US);
    assert!(node.admits(0, 100, at(1)) && !node.admits(0, 1, at(58)));
    node.nodes[0].0.refund(KEY, rule, 80, at(1), &mut false);
    assert_eq!([59, 61, 117, 118].map(|seconds| node.batch(0, 200, at(seconds))), [80, 20, 0, 80]);
}

#[test]
fn concurrent_threads_get_each_batch_in_full() {
    let (limiter, _pusher) = Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 3, seed: 1 });
    let rule = rule(24, 1_000);
    // Half of the limit twice in each window. Every batch needs a ceiling that is newer than the last one.
    for batch in 0..200 {
        let acquire = || limiter.acquire(KEY, rule, 1, NOW_US + 100_000 + batch * 500_000, &mut false);
        let send = || assert!((0..4).all(|_| matches!(acquire(), Decision::Admit { .. })), "batch {batch}");
        std::thread::scope(|scope| {
            scope.spawn(send);
            scope.spawn(send);
            send();
        });
    }
}
