//! Tests rate limits and quotas in simulated clusters. `cargo xtask bench limits_simulated` prints
//! the figures in docs/inside/rate-limits.md.

use std::time::Duration;

use limits::{PolicyId, Rule};
use phalanx_tests::limits::{
    Call, Cluster, Condition, Fault, Scenario, Setup, Status, concurrency, key, measure_accuracy,
    measure_peak, peak_admitted, peak_sent, per_minute, per_second, quota, rate,
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// Runs a client in each condition, with each of these numbers of nodes. Checks that the client has
/// kept to its limit, and was never refused. `client` gets the seed, which differs for each size.
pub(crate) fn assert_always_served(
    rule: Rule,
    sizes: &[usize],
    length: Duration,
    client: impl Fn(&mut Cluster, u64),
) {
    let mut failures = Vec::new();
    for condition in Condition::ALL {
        for (seed, &nodes) in (1..).zip(sizes) {
            let mut cluster = condition.start(nodes, length, seed);
            client(&mut cluster, seed);
            cluster.run_until(length);
            cluster.run_for(SECOND);

            let run = format!("{condition:?}, {nodes} nodes, seed {seed}");
            let sent = peak_sent(&cluster.outcomes(key(0)));
            assert!(
                (1..=rule.limit().into()).contains(&sent),
                "{run}: the client has used {sent}"
            );
            assert_eq!(cluster.count(key(0), Status::Waiting), 0, "{run}");
            assert_eq!(
                cluster.evictions() > 0,
                condition == Condition::FullTables,
                "{run}"
            );

            let refused = cluster.count(key(0), Status::Refused);
            if refused > 0 {
                failures.push(format!("{run}: {refused} refused"));
            }
        }
    }
    assert!(failures.is_empty(), "{rule:?}: {failures:#?}");
}

/// Checks clients that use a whole rate limit in each window, steadily or in batches.
pub(crate) fn assert_whole_rate_is_served(call: Call, windows: u32, sizes: &[usize]) {
    let rule = call.request.rule;
    let window = rule.window().expect("the rule is a rate limit");
    let requests = rule.limit() / call.request.cost;
    for scenario in [Scenario::Steady, Scenario::Batches] {
        assert_always_served(rule, sizes, window * windows, |cluster, seed| {
            for arrival in scenario.arrivals(requests, window, windows, cluster.nodes(), seed) {
                cluster.run_until(arrival.at);
                cluster.send(arrival.node, call);
            }
        });
    }
}

#[test]
fn a_client_within_a_small_rate_limit_is_always_served() {
    assert_whole_rate_is_served(Call::charge(per_second(1), 1), 40, &[3, 3, 3, 5, 10, 25]);
    assert_whole_rate_is_served(Call::charge(per_minute(2), 1), 10, &[3, 3, 3, 5, 10, 25]);
}

#[test]
fn a_client_within_100_a_minute_is_always_served() {
    assert_whole_rate_is_served(Call::charge(per_minute(100), 1), 3, &[3, 3, 10, 25]);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_client_within_1000_a_second_is_always_served() {
    assert_whole_rate_is_served(Call::charge(per_second(1_000), 1), 3, &[3, 25]);
}

#[test]
fn a_client_with_high_costs_is_always_served() {
    assert_whole_rate_is_served(Call::charge(per_second(1_000), 1_000), 20, &[3, 25]);
    assert_whole_rate_is_served(Call::charge(per_minute(100), 20), 6, &[3, 25]);
}

#[test]
fn a_quota_is_always_served_to_its_last_request() {
    for (requests, cost) in [(1, 1), (10, 1), (200, 1), (7, 300)] {
        let rule = quota(requests * cost);
        assert_always_served(rule, &[3, 3, 10, 25], MINUTE, |cluster, _| {
            for number in 1..=requests {
                cluster.send_anywhere_at(MINUTE / requests * number, Call::charge(rule, cost));
            }
        });
    }
}

#[test]
fn a_steady_overload_gets_within_two_percent_of_the_exact_reference() {
    for nodes in [3, 10, 25] {
        for scenario in Scenario::OVERLOADS {
            for (rule, windows) in [
                (per_minute(10), 20),
                (per_second(100), 8),
                (per_second(1_000), 4),
            ] {
                let accuracy = measure_accuracy(scenario, rule, windows, Setup::new(nodes, 1));
                let run = format!("{scenario:?}, {nodes} nodes, {rule:?}: {accuracy:?}");
                assert!(accuracy.error.abs() <= 2.0, "{run}");
                assert!(accuracy.peak <= 1.1, "{run}");
            }
        }
    }
}

#[test]
fn bursts_and_floods_exceed_a_limit_by_a_bounded_amount() {
    for nodes in [3, 10, 25] {
        for scenario in Scenario::BURSTS {
            for rule in [per_minute(10), per_second(100)] {
                let accuracy = measure_accuracy(scenario, rule, 6, Setup::new(nodes, 1));
                let run = format!("{scenario:?}, {nodes} nodes, {rule:?}: {accuracy:?}");
                assert!(accuracy.error >= -2.0, "{run}");

                // A cold burst uses the limit in 10 ms, and a push takes about 1 ms.
                let peak_max = if scenario == Scenario::Cold { 1.3 } else { 1.1 };
                assert!(accuracy.peak <= peak_max, "{run}");
            }
        }
    }
}

/// Returns the mean usage of client 0 over 200 windows, as a multiple of the limit. The client sends
/// a burst of its limit to each of `nodes` in every `interval`.
fn mean_of_bursts(mut cluster: Cluster, call: Call, nodes: usize, interval: Duration) -> f64 {
    let rule = call.request.rule;
    let length = rule.window().expect("the rule is a rate limit") * 200;
    while cluster.now() < length {
        for node in 0..nodes {
            for _ in 0..rule.limit() {
                cluster.send(node, call);
            }
        }
        cluster.run_for(interval);
    }
    let cost = call.hold.map_or(call.request.cost, |hold| hold.final_cost);
    let served = cluster.count(key(0), Status::Served) as f64;
    served * f64::from(cost) / f64::from(rule.limit() * 200)
}

#[test]
fn a_client_cant_take_an_excess_in_every_window() {
    let costly = Call::reservation(rate(100, 5 * SECOND), 1, 50, 1_500 * MILLISECOND);
    let mean = mean_of_bursts(Cluster::new(Setup::new(3, 1)), costly, 1, 5 * SECOND);
    assert!((0.9..=1.3).contains(&mean), "costs: {mean}");

    for nodes in [3, 5] {
        let cluster = Cluster::new(Setup::new(nodes, 1));
        let call = Call::charge(per_second(100), 1);
        let mean = mean_of_bursts(cluster, call, nodes, 1_100 * MILLISECOND);
        assert!((0.8..=1.3).contains(&mean), "{nodes} nodes: {mean}");
    }
}

#[test]
fn a_fault_of_the_network_leaves_no_debt_on_any_node() {
    let window = 10 * SECOND;
    let call = Call::charge(rate(40, window), 1);
    for fault in [Fault::CutLink(1, 2), Fault::Isolate(0), Fault::BlockUdp] {
        for length_s in [8, 45] {
            let mut cluster = Cluster::new(Setup::new(3, 1));
            cluster.inject(fault);
            for number in 0..15 * length_s {
                cluster.send_at(SECOND / 15 * number, number as usize % 3, call);
            }
            cluster.run_until(SECOND * length_s);
            cluster.inject(Fault::Heal);
            cluster.run_for(window + SECOND);

            let refused = cluster.count(key(0), Status::Refused);
            for number in 0..36 {
                cluster.send(number % 3, call);
                cluster.run_for(SECOND * 2 / 3);
            }
            let later = cluster.count(key(0), Status::Refused) - refused;
            assert_eq!(later, 0, "{fault:?} for {length_s} s");
        }
    }
}

#[test]
fn each_side_of_a_partition_admits_the_limit_once() {
    for rule in [per_second(100), per_minute(100), quota(100)] {
        for (condition, sides) in [(Condition::Isolation, 2.0), (Condition::BlockedUdp, 3.0)] {
            let peak = measure_peak(condition, rule, 3, 1);
            assert!(peak <= sides * 1.05, "{condition:?}, {rule:?}: {peak}");
        }
    }
}

#[test]
fn long_windows_and_quotas_keep_their_counts_through_restarts_and_clock_steps() {
    for rule in [rate(100, HOUR), quota(100)] {
        for condition in [
            Condition::Restarts,
            Condition::Crashes,
            Condition::ClockSteps,
        ] {
            let mut cluster = condition.start(3, MINUTE, 1);
            for number in 0..600 {
                cluster.send_anywhere_at(MINUTE / 600 * number, Call::charge(rule, 1));
            }
            cluster.run_until(MINUTE);

            let served = cluster.count(key(0), Status::Served);
            assert!(
                (100..=102).contains(&served),
                "{condition:?}, {rule:?}: {served}"
            );
        }
    }
}

#[test]
fn long_windows_and_quotas_keep_their_counts_if_all_nodes_restart_at_once() {
    for rule in [rate(90, HOUR), quota(90)] {
        let mut cluster = Cluster::new(Setup::new(3, 1));
        for node in 0..3 {
            cluster.send(node, Call::charge(rule, 20));
            cluster.inject_at(10 * SECOND, Fault::Stop(node));
            cluster.inject_at(20 * SECOND, Fault::Start(node));
            // This exceeds the limit by 1.
            cluster.send_at(30 * SECOND, node, Call::charge(rule, 31));
        }
        cluster.run_until(MINUTE);
        assert_eq!(cluster.known_usage(key(0)), [60; 3], "{rule:?}");
    }
}

/// For three minutes, client 0 sends twice its limit to three nodes in turn. Meanwhile `others`
/// send this many requests each. The tables hold 2,000 keys.
fn overload_beside_other_keys(
    rule: Rule,
    other_rule: Rule,
    others: u32,
    requests_each: u32,
) -> Cluster {
    let length = 3 * MINUTE;
    let mut cluster = Cluster::new(Setup {
        keys: 2_000,
        ..Setup::new(3, 1)
    });
    let other_requests = others * requests_each;
    for number in 0..other_requests {
        let call = Call::charge(other_rule, 1).by_client(u64::from(1 + number % others));
        cluster.send_anywhere_at(length / other_requests * number, call);
    }

    let requests = 3 * 2 * rule.limit();
    for number in 0..requests {
        cluster.send_at(
            length / requests * number,
            number as usize % 3,
            Call::charge(rule, 1),
        );
    }
    cluster.run_until(length);
    cluster
}

fn peak_of_client(cluster: &Cluster, rule: Rule) -> f64 {
    peak_admitted(&cluster.outcomes(key(0))) as f64 / f64::from(rule.limit())
}

#[test]
fn a_key_is_counted_together_beside_many_active_keys() {
    for rule in [per_minute(5), per_minute(1_000)] {
        let cluster = overload_beside_other_keys(rule, rule, 1_950, 6);
        assert!(peak_of_client(&cluster, rule) <= 1.05);
        assert_eq!(cluster.evictions(), 0);
    }
}

#[test]
fn invented_keys_gain_a_client_at_most_the_limit_on_each_node() {
    for rule in [per_minute(5), per_minute(1_000)] {
        // Each window has four times as many keys as the table holds.
        let cluster = overload_beside_other_keys(rule, rule, 3 * 8_000, 1);
        assert!(peak_of_client(&cluster, rule) <= 3.0);
        assert!(cluster.evictions() > 0);
    }
}

#[test]
fn invented_keys_do_not_harm_another_policy() {
    // Each invented key uses its whole limit, so only its policy makes it the first to be evicted.
    let other_rule = Rule::new(1, rate(1, HOUR).timeframe(), PolicyId::from_name("other")).unwrap();
    for rule in [per_minute(5), per_minute(1_000)] {
        let cluster = overload_beside_other_keys(rule, other_rule, 8_000, 1);
        assert!(peak_of_client(&cluster, rule) <= 1.05);
        assert!(cluster.evictions() > 0);
    }
}

/// Checks that all nodes know the exact usage of clients 0 to `clients - 1`, and then fall silent.
fn assert_converged(cluster: &mut Cluster, clients: u64, usage: u64) {
    cluster.run_for(10 * SECOND);
    for client in 0..clients {
        let known = cluster.known_usage(key(client));
        assert!(
            known.iter().all(|known| *known == usage),
            "client {client}: {known:?}"
        );
    }
    assert_silent(cluster);
}

fn assert_silent(cluster: &mut Cluster) {
    let before = cluster.datagrams();
    cluster.run_for(10 * MINUTE);
    assert_eq!(cluster.datagrams(), before);
}

/// Sends one request of each client to a node. The pauses give each request a push of its own.
fn send_one_each(cluster: &mut Cluster, node: usize, rule: Rule, clients: u64) {
    for client in 0..clients {
        cluster.send(node, Call::charge(rule, 1).by_client(client));
        cluster.run_for(2 * MILLISECOND);
    }
}

#[test]
fn no_datagram_is_sent_ten_seconds_after_the_last_request() {
    let calls = [
        Call::charge(rate(5, HOUR), 1),
        Call::charge(per_second(2), 1),
        Call::charge(quota(100), 1),
        Call::reservation(quota(1_000), 300, 10, 10 * MILLISECOND),
        Call::permit(concurrency(2), 10 * MILLISECOND),
    ];
    for condition in Condition::ALL {
        let mut cluster = condition.start(5, 10 * SECOND, 1);
        for number in 0..500 {
            let client = number % 50;
            let call = calls[client as usize % calls.len()].by_client(u64::from(1_000 + client));
            cluster.send_anywhere_at(20 * MILLISECOND * number, call);
        }
        cluster.run_until(20 * SECOND);
        assert_silent(&mut cluster);
    }
}

#[test]
fn counts_converge_after_a_partition() {
    // A node keeps its last 4,096 pushes.
    for clients in [50, 5_000] {
        for fault in [Fault::Isolate(0), Fault::BlockUdp] {
            let mut cluster = Cluster::new(Setup {
                keys: 10_000,
                ..Setup::new(3, 1)
            });
            cluster.inject(fault);
            for node in 0..2 {
                send_one_each(&mut cluster, node, rate(5, HOUR), clients);
            }
            cluster.inject(Fault::Heal);
            assert_converged(&mut cluster, clients, 2);
        }
    }
}

#[test]
fn counts_converge_after_a_partition_that_no_node_has_noticed() {
    let mut cluster = Cluster::new(Setup::new(3, 1));
    cluster.inject(Fault::Isolate(0));
    send_one_each(&mut cluster, 0, rate(5, HOUR), 1);
    cluster.run_for(900 * MILLISECOND);
    cluster.inject(Fault::Heal);
    assert_converged(&mut cluster, 1, 1);
}

#[test]
fn a_new_node_learns_all_counts() {
    for clients in [50, 5_000] {
        let mut cluster = Cluster::new(Setup {
            keys: 10_000,
            ..Setup::new(3, 1)
        });
        cluster.inject(Fault::Kill(2));
        send_one_each(&mut cluster, 0, rate(5, HOUR), clients);

        // The node reaches nobody at its start.
        cluster.inject(Fault::Isolate(2));
        cluster.inject(Fault::Start(2));
        cluster.run_for(10 * SECOND);
        cluster.inject(Fault::Heal);
        assert_converged(&mut cluster, clients, 1);
    }
}

#[test]
fn a_seed_repeats_a_run() {
    let run = |seed| {
        let mut cluster = Condition::Crashes.start(5, 4 * SECOND, seed);
        for number in 0..400 {
            let call = Call::reservation(per_second(100), 10, 2, 30 * MILLISECOND);
            cluster.send_anywhere_at(10 * MILLISECOND * number, call);
        }
        cluster.run_until(5 * SECOND);
        (cluster.outcomes(key(0)), cluster.datagrams())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}
