//! Rate limits, compared with an exact sliding log.

use std::{thread, time::Duration};

use limits::{Request, Scope, Timestamp};
use proptest::prelude::*;

use crate::cluster::*;

/// The reference: every admitted request, with its own time.
#[derive(Default)]
struct ExactLog(Vec<(Timestamp, u32)>);

impl ExactLog {
    fn used(&self, window: Duration, now: Timestamp) -> u32 {
        self.0
            .iter()
            .filter(|(at, _)| now < *at + window)
            .map(|(_, cost)| cost)
            .sum()
    }
}

/// A request of a client.
#[derive(Debug, Clone, Copy)]
struct Step {
    /// The time since the previous request.
    pause: Duration,
    node: usize,
    request: Request,
}

/// Returns the requests of one client under one rate limit: bursts, pauses, small and large costs.
fn steps(nodes: usize) -> impl Strategy<Value = Vec<Step>> {
    let limits = prop_oneof![1_u32..20, 20_u32..2_000, Just(1_000_000)];
    let windows = prop::sample::select(vec![100 * MILLISECOND, SECOND, MINUTE, 24 * HOUR]);
    (limits, windows).prop_flat_map(move |(limit, window)| {
        let thousandths =
            prop_oneof![8 => Just(0_u32), 16 => 0_u32..20, 1 => Just(1_000), 1 => 0_u32..1_000];
        let costs = prop_oneof![4 => Just(1), 4 => 0..=limit / 20, 1 => 0..=limit];
        let step = (thousandths, 0..nodes, costs).prop_map(move |(thousandths, node, cost)| Step {
            pause: window * thousandths / 1_000,
            node,
            request: rate(limit, window).with_cost(cost),
        });
        prop::collection::vec(step, 1..200)
    })
}

/// Sends only the requests for which the exact log has room. `after_each` handles the datagrams.
fn serve_client_within_limit(
    mut cluster: Cluster,
    steps: &[Step],
    mut after_each: impl FnMut(&mut Cluster),
) {
    let mut exact = ExactLog::default();
    for &Step {
        pause,
        node,
        request,
    } in steps
    {
        cluster.advance(pause);
        let now = cluster.nodes[node].clock;
        let used = exact.used(request.rule.window().unwrap(), now);
        if used + request.cost <= request.rule.limit() {
            cluster.admit(node, request);
            exact.0.push((now, request.cost));
        }
        after_each(&mut cluster);
    }
}

/// Sends all requests. Returns the highest usage of any window, without its oldest 512th, in which
/// requests may expire early.
fn serve_greedy_client(mut cluster: Cluster, steps: &[Step]) -> u32 {
    let mut exact = ExactLog::default();
    let mut used_max = 0;
    for &Step {
        pause,
        node,
        request,
    } in steps
    {
        cluster.run(pause);
        let now = cluster.nodes[node].clock;
        if cluster.acquire(node, request).admission.is_some() {
            exact.0.push((now, request.cost));
        }
        let window = request.rule.window().unwrap();
        used_max = used_max.max(exact.used(window - window / 512, now));
        // The pause keeps the pushes below the send rate.
        cluster.run(MILLISECOND);
    }
    used_max
}

proptest! {
    #[test]
    fn a_client_within_its_limit_is_never_refused_by_one_node(steps in steps(1)) {
        serve_client_within_limit(Cluster::new(1), &steps, |_| {});
    }

    #[test]
    fn a_client_within_its_limit_is_never_refused_by_three_nodes(steps in steps(3)) {
        serve_client_within_limit(Cluster::new(3), &steps, |cluster| {
            cluster.sync();
        });
    }

    #[test]
    fn late_lost_and_repeated_datagrams_refuse_no_client_within_its_limit(
        steps in steps(3),
        picks in prop::collection::vec(any::<prop::sample::Index>(), 200),
    ) {
        let mut sent = Vec::new();
        let mut picks = picks.iter();
        serve_client_within_limit(Cluster::new(3), &steps, |cluster| {
            sent.extend(cluster.poll());
            if !sent.is_empty() {
                cluster.deliver(picks.next().unwrap().get(&sent));
            }
        });
    }

    #[test]
    fn a_greedy_client_gets_at_most_a_32nd_more_from_one_node(steps in steps(1)) {
        let limit = steps[0].request.rule.limit();
        prop_assert!(serve_greedy_client(Cluster::new(1), &steps) <= limit + limit / 32);
    }

    #[test]
    fn a_greedy_client_gains_only_shared_entries_and_unpushed_costs(steps in steps(3)) {
        let rule = steps[0].request.rule;
        let limit = rule.limit();
        // Each of the two peers can have 1/4 or 1/8 of its third unpushed.
        let unpushed_max = if rule.has_long_window() { limit / 24 } else { limit / 12 };
        let used_max = limit + limit / 32 + 2 * unpushed_max;
        prop_assert!(serve_greedy_client(Cluster::new(3), &steps) <= used_max);
    }

    #[test]
    fn exactly_the_reported_remainder_fits(steps in steps(1)) {
        let mut cluster = Cluster::new(1);
        for Step { pause, request, .. } in steps {
            cluster.advance(pause);
            if let Some(admission) = cluster.acquire(0, request).admission {
                let too_much = cluster.acquire(0, request.with_cost(admission.remaining + 1));
                prop_assert_eq!(too_much.admission, None);
                let rest = cluster.admit(0, request.with_cost(admission.remaining));
                cluster.refund(0, rest);
            }
        }
    }

    #[test]
    fn the_remainder_grows_after_the_reported_time_and_not_before(steps in steps(1)) {
        let mut cluster = Cluster::new(1);
        let mut last = None;
        for Step { pause, request, .. } in steps {
            cluster.advance(pause);
            last = Some((request, cluster.acquire(0, request)));
        }
        let (request, decision) = last.unwrap();
        let cost = decision
            .admission
            .map_or(request.cost, |admission| admission.remaining + 1);

        if cost <= request.rule.limit() {
            cluster.advance(decision.refill_after.unwrap() - MICROSECOND);
            prop_assert_eq!(cluster.acquire(0, request.with_cost(cost)).admission, None);
            cluster.advance(MICROSECOND);
            cluster.admit(0, request.with_cost(cost));
        }
    }

    #[test]
    fn a_refused_request_passes_after_the_reported_time_in_a_cluster(steps in steps(3)) {
        let mut cluster = Cluster::new(3);
        for Step {
            pause,
            node,
            request,
        } in steps
        {
            cluster.run(pause);
            let decision = cluster.acquire(node, request);
            if decision.admission.is_none() {
                cluster.advance(decision.refill_after.unwrap());
                cluster.admit(node, request);
            }
        }
    }
}

#[test]
fn a_large_cost_overlooks_only_the_unpushed_costs_of_peers() {
    for (window, unpushed_max) in [(SECOND, 76), (MINUTE, 39)] {
        for (peer_cost, is_admitted) in [(unpushed_max, true), (unpushed_max + 1, false)] {
            let mut cluster = Cluster::new(3);
            let request = rate(1_000, window);
            cluster.admit(1, request.with_cost(peer_cost));
            cluster.admit(2, request.with_cost(peer_cost));
            cluster.sync();

            let decision = cluster.acquire(0, request.with_cost(1_000));
            assert_eq!(decision.admission.is_some(), is_admitted, "{peer_cost}");
        }
    }
}

#[test]
fn a_timer_gets_its_whole_batch_in_each_window_from_any_nodes() {
    let mut cluster = Cluster::new(3);
    for round in 0..10 {
        for number in 0..100 {
            cluster.admit((number * round) % 3, rate(100, SECOND));
            cluster.sync();
        }
        cluster.run(SECOND);
    }
}

#[test]
fn a_request_counts_for_exactly_one_window_at_a_peer() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(1, MINUTE));
    let packets = cluster.poll();
    cluster.advance(SECOND);
    cluster.deliver(&packets[0]);

    cluster.advance(MINUTE - SECOND - MICROSECOND);
    assert_eq!(cluster.used(1, KEY), 1);
    cluster.advance(MICROSECOND);
    cluster.admit(1, rate(1, MINUTE));
}

#[test]
fn a_cost_above_the_limit_is_refused_and_uses_nothing() {
    let cluster = Cluster::new(1);
    assert_eq!(
        cluster
            .acquire(0, rate(10, MINUTE).with_cost(u32::MAX))
            .admission,
        None
    );
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
}

#[test]
fn threads_with_different_clocks_get_exactly_the_limit() {
    let cluster = Cluster::new(3);
    let limiter = &cluster.nodes[0].limiter;
    for request in [
        rate(5, MINUTE),
        rate(5_000, MINUTE).with_key(2),
        quota(5_000).with_key(3),
    ] {
        let send_all = |lag: Duration| {
            let times = (0..2_000).map(|number| START + number * MILLISECOND - lag);
            times
                .filter(|now| limiter.acquire(request, *now).admission.is_some())
                .count()
        };
        let admitted: usize = thread::scope(|scope| {
            let threads = [0, 1, 2, 3].map(|lag| scope.spawn(move || send_all(lag * SECOND)));
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .sum()
        });
        assert_eq!(admitted, request.rule.limit() as usize);
    }
}

#[test]
fn a_changed_limit_keeps_the_count() {
    let cluster = Cluster::new(1);
    assert_eq!(cluster.exhaust(0, rate(10, MINUTE)), 10);
    assert_eq!(cluster.exhaust(0, rate(100, MINUTE)), 90);
    assert_eq!(cluster.exhaust(0, rate(50, MINUTE)), 0);
}

#[test]
fn the_old_limit_of_a_peer_does_not_replace_a_new_one() {
    let mut cluster = Cluster::new(2);
    cluster.admit(1, rate(100, MINUTE));
    cluster.exhaust(0, rate(10, MINUTE));
    cluster.sync();
    assert_eq!(cluster.exhaust(1, rate(100, MINUTE)), 89);
}

#[test]
fn a_limit_for_each_node_is_not_pushed() {
    let mut cluster = Cluster::new(2);
    for node in 0..2 {
        assert_eq!(
            cluster.exhaust(node, request(10, window(MINUTE, Scope::Node))),
            10
        );
        assert!(cluster.is_idle());
    }
}

#[test]
fn a_changed_scope_decides_whether_the_requests_of_peers_count() {
    let mut cluster = Cluster::new(2);
    cluster.admit(0, rate(10, MINUTE).with_cost(4));
    cluster.admit(1, rate(10, MINUTE).with_cost(3));
    cluster.sync();
    assert_eq!(
        cluster.exhaust(0, request(10, window(MINUTE, Scope::Node))),
        6
    );

    cluster.admit(0, rate(20, MINUTE));
    cluster.sync();
    assert_eq!(cluster.exhaust(1, rate(20, MINUTE)), 6);
}

#[test]
fn an_isolated_node_admits_the_rest_of_each_limit() {
    for request in [rate(10, MINUTE), quota(10)] {
        let mut cluster = Cluster::new(3);
        cluster.admit(1, request.with_cost(3));
        cluster.sync();
        cluster.isolate(0);
        assert!(cluster.nodes[0].limiter.is_isolated());
        assert_eq!(cluster.exhaust(0, request), 7);
    }
}

#[test]
fn usage_shows_each_node_the_refusals_and_the_excess() {
    let mut cluster = Cluster::new(2);
    cluster.exhaust(0, rate(10, MINUTE));
    cluster.admit(1, rate(10, MINUTE).with_cost(4));
    cluster.sync();

    let member = &cluster.nodes[0];
    let usage = member.limiter.usage(KEY, START).unwrap();
    assert_eq!((usage.used, usage.remaining(), usage.refused), (14, 0, 1));
    assert_eq!(
        Vec::from_iter(member.limiter.usage_by_node(KEY).into_values()),
        [10, 4]
    );
    let totals = member.pusher.totals();
    assert_eq!((totals.admitted, totals.excess), (14, 4));
}

#[test]
fn a_few_requests_are_pushed_only_in_a_long_window_or_once_the_limit_is_nearer() {
    for (window, pushed) in [(SECOND, 0), (MINUTE, 6)] {
        let mut cluster = Cluster::new(3);
        let request = rate(100, window);
        cluster.admit(0, request.with_cost(6));
        cluster.sync();
        assert_eq!(cluster.used(1, KEY), pushed);

        cluster.admit(2, request.with_cost(30));
        cluster.sync();
        assert_eq!(cluster.used(1, KEY), 36);
    }
}

#[test]
fn only_in_a_cluster_the_requests_of_a_flooded_key_expire_with_a_short_jitter() {
    for (nodes, window, jitter_max) in [
        (1, MINUTE, 20 * MILLISECOND),
        (2, MINUTE, 20 * MILLISECOND),
        (2, 100 * MILLISECOND, 2 * MILLISECOND),
    ] {
        let mut cluster = Cluster::new(nodes);
        let requests = Vec::from_iter((1..=20).map(|number| rate(1, window).with_key(number)));
        let is_any_full = |cluster: &Cluster| {
            let member = &cluster.nodes[0];
            let mut requests = requests.iter();
            requests.any(|request| member.limiter.shortage(*request, member.clock).is_some())
        };
        for request in &requests {
            cluster.admit(0, *request);
        }

        cluster.advance(window - MICROSECOND);
        let wait = if nodes == 1 {
            MICROSECOND
        } else {
            20 * MILLISECOND
        };
        for request in &requests {
            assert_eq!(cluster.acquire(0, *request).refill_after, Some(wait));
        }
        cluster.advance(MICROSECOND);
        assert_eq!(is_any_full(&cluster), nodes > 1);

        // The flood goes on, with a cost that never fits.
        cluster.advance(jitter_max - MILLISECOND);
        for request in &requests {
            cluster.acquire(0, request.with_cost(2));
        }
        cluster.advance(MILLISECOND);
        assert!(!is_any_full(&cluster), "{window:?}");
    }
}
