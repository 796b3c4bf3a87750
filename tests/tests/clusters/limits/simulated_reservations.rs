//! Tests reservations and concurrency limits in simulated clusters.

use std::time::Duration;

use limits::{RESERVATION_ROUND_TIMEOUT, Rule};
use phalanx_tests::{
    limits::{
        Call, Cluster, Condition, DETECTED_WITHIN, Fault, Outcome, Setup, Status, concurrency,
        flood_concurrency, key, peak_admitted, per_minute, per_second, quota, rate, usage_at,
    },
    rng::Rng,
};

use super::simulated_rates::{assert_always_served, assert_whole_rate_is_served};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

fn per_day(limit: u32) -> Rule {
    rate(limit, Duration::from_hours(24))
}

/// Reserves a cost without any refund, and returns the status of the request a second later.
fn spend(cluster: &mut Cluster, node: usize, rule: Rule, cost: u32) -> Status {
    cluster.send(node, Call::reservation(rule, cost, cost, Duration::ZERO));
    cluster.run_for(SECOND);
    cluster
        .outcomes(key(0))
        .last()
        .expect("a request was sent")
        .status
}

#[test]
fn as_many_workers_as_a_concurrency_limit_allows_are_always_served() {
    let length = 4 * SECOND;
    let runs: [(u32, Duration, &[usize]); 4] = [
        (1, 10 * MILLISECOND, &[3, 3, 10]),
        (1, 50 * MILLISECOND, &[25]),
        (3, 5 * MILLISECOND, &[3]),
        (10, 300 * MILLISECOND, &[3, 10, 25]),
    ];
    for (limit, duration, sizes) in runs {
        let rule = concurrency(limit);
        assert_always_served(rule, sizes, length, |cluster, _| {
            for worker in 0..limit {
                cluster.start_worker(Call::permit(rule, duration + MILLISECOND * worker), length);
            }
        });
    }
}

#[test]
fn a_client_whose_reservations_fit_after_their_refunds_is_always_served() {
    // Each reservation takes most of the limit, and begins when the last one ends.
    let length = 4 * SECOND;
    for rule in [quota(10_000), per_minute(10_000), per_second(10_000)] {
        assert_always_served(rule, &[3, 3, 10], length, |cluster, _| {
            cluster.start_worker(Call::reservation(rule, 9_000, 20, 80 * MILLISECOND), length);
        });
    }
}

#[test]
fn parallel_reservations_are_always_served_to_the_end_of_a_quota() {
    let rule = quota(30 * 100 + 1_900);
    assert_always_served(rule, &[3, 10, 25], 20 * SECOND, |cluster, _| {
        for number in 0..30 {
            let call = Call::reservation(rule, 400, 100, 600 * MILLISECOND);
            cluster.send_anywhere_at(500 * MILLISECOND * number, call);
        }
        cluster.send_anywhere_at(
            19 * SECOND,
            Call::reservation(rule, 1_900, 1_900, Duration::ZERO),
        );
    });
}

#[test]
fn a_client_that_reserves_its_whole_rate_limit_is_always_served() {
    let call = Call::reservation(per_second(1_000), 500, 500, 20 * MILLISECOND);
    assert_whole_rate_is_served(call, 12, &[3, 3, 10, 25]);
}

#[test]
fn the_holds_of_a_killed_node_end_when_its_death_is_noticed() {
    for rule in [quota(9_000), per_day(9_000), concurrency(9_000)] {
        let mut cluster = Cluster::new(Setup::new(3, 1));
        cluster.send(2, Call::reservation(rule, 8_000, 0, MINUTE));
        cluster.run_for(10 * SECOND);
        assert_eq!(cluster.known_usage(key(0)), [8_000; 3], "{rule:?}");

        cluster.inject(Fault::Kill(2));
        cluster.run_for(DETECTED_WITHIN);
        assert_eq!(cluster.known_usage(key(0)), [0; 2], "{rule:?}");

        cluster.send(0, Call::reservation(rule, 9_000, 0, MINUTE));
        cluster.run_for(RESERVATION_ROUND_TIMEOUT / 2);
        assert_eq!(cluster.count(key(0), Status::Running), 1, "{rule:?}");
    }
}

#[test]
fn no_request_waits_for_more_than_two_round_timeouts() {
    for condition in Condition::ALL {
        let mut cluster = condition.start(5, 4 * SECOND, 1);
        for number in 0..400 {
            let call = Call::reservation(per_second(1_000), 300, 10, 25 * MILLISECOND);
            cluster.send_anywhere_at(10 * MILLISECOND * number, call);
        }
        cluster.run_until(5 * SECOND);

        let longest = cluster
            .outcomes(key(0))
            .iter()
            .map(Outcome::wait)
            .max()
            .unwrap();
        assert!(
            longest <= 2 * RESERVATION_ROUND_TIMEOUT,
            "{condition:?}: {longest:?}"
        );
    }
}

#[test]
fn a_cold_burst_on_all_nodes_gets_exactly_the_budget() {
    let runs = [
        (3, quota(8_000), 400),
        (3, per_day(8_000), 400),
        (10, quota(8_000), 400),
        (3, per_day(12), 2),
    ];
    for seed in 0..30 {
        for (nodes, rule, cost) in runs {
            let mut cluster = Cluster::new(Setup::new(nodes, seed));
            for number in 0..90 {
                cluster.send(
                    number % nodes,
                    Call::reservation(rule, cost, cost, Duration::ZERO),
                );
                cluster.run_for(Duration::from_micros(seed * 10));
            }
            cluster.run_for(SECOND);

            let expected = (rule.limit() / cost) as usize;
            assert_eq!(
                cluster.count(key(0), Status::Served),
                expected,
                "seed {seed}, {rule:?}"
            );
            assert_eq!(
                spend(&mut cluster, 0, rule, cost),
                Status::Refused,
                "seed {seed}, {rule:?}"
            );
        }
    }
}

#[test]
fn reservations_stay_within_the_limit_while_all_nodes_reply() {
    for (seed, nodes) in (0..20).zip([2, 3, 4, 5, 10].into_iter().cycle()) {
        for rule in [quota(100_000), per_day(100_000), per_second(100_000)] {
            let mut setup = Setup::new(nodes, seed);
            setup.network.loss = 5;
            let mut cluster = Cluster::new(setup);

            let mut rng = Rng::new(seed, 2);
            for _ in 0..400 {
                let estimate_max = *rng.choose(&[100, 5_000, 60_000]);
                let estimate = u32::try_from(1 + rng.below(estimate_max)).unwrap();
                let call = Call::reservation(rule, estimate, estimate / 20, rng.ms(0..300));
                cluster.send(rng.index(nodes), call);
                cluster.run_for(Duration::from_micros(*rng.choose(&[0, 0, 200, 30_000])));
            }
            cluster.run_for(5 * SECOND);

            let run = format!("seed {seed}, {nodes} nodes, {rule:?}");
            let outcomes = cluster.outcomes(key(0));
            let peak = peak_admitted(&outcomes);
            // Requests that share an entry expire with the first one. Only the short window gets
            // that far.
            let expired_early = if rule == per_second(100_000) {
                100_000 / 32
            } else {
                0
            };
            assert!(peak <= 100_000 + expired_early, "{run}: {peak}");

            // Every refund can be used again.
            let rest = 100_000 - u32::try_from(usage_at(&outcomes, cluster.now())).unwrap();
            assert_eq!(
                spend(&mut cluster, 0, rule, rest),
                Status::Served,
                "{run}: {rest} are left"
            );
        }
    }
}

#[test]
fn a_refund_reaches_a_node_that_has_refused_a_request_because_of_the_reservation() {
    for rule in [quota(1_000_000), per_day(1_000_000)] {
        let mut cluster = Cluster::new(Setup::new(3, 1));
        cluster.send(0, Call::reservation(rule, 9_000, 0, 2 * SECOND));
        cluster.run_for(SECOND);
        assert_eq!(
            spend(&mut cluster, 1, rule, 995_000),
            Status::Refused,
            "{rule:?}"
        );

        cluster.run_for(SECOND);
        assert_eq!(
            spend(&mut cluster, 1, rule, 995_000),
            Status::Served,
            "{rule:?}"
        );
    }
}

#[test]
fn far_from_the_limit_few_reservations_wait() {
    let mut cluster = Cluster::new(Setup::new(3, 1));
    for number in 0..300 {
        cluster.send(
            number % 3,
            Call::reservation(quota(1_000_000), 4_000, 300, 100 * MILLISECOND),
        );
        cluster.run_for(20 * MILLISECOND);
    }
    cluster.run_for(SECOND);

    let waits = cluster
        .outcomes(key(0))
        .iter()
        .filter(|outcome| !outcome.wait().is_zero())
        .count();
    assert_eq!(cluster.count(key(0), Status::Served), 300);
    assert!(waits <= 9, "{waits} requests have waited");
}

#[test]
fn a_flooded_concurrency_limit_is_used_well_and_not_exceeded_by_much() {
    for (nodes, limit) in [(3, 1), (3, 10), (3, 100), (10, 10), (25, 4)] {
        let used = flood_concurrency(Condition::Healthy, concurrency(limit), nodes, 1);
        assert!(used.mean >= 0.8, "{nodes} nodes, limit {limit}: {used:?}");
        assert!(
            used.later_peak <= 1.0,
            "{nodes} nodes, limit {limit}: {used:?}"
        );

        // At the beginning, each node may admit a request before it hears of the others.
        let peak_max = 1.0 + nodes as f64 / f64::from(limit);
        assert!(
            used.peak <= peak_max,
            "{nodes} nodes, limit {limit}: {used:?}"
        );
    }
}
