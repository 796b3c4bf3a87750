//! Tests the accuracy of rate limits in simulated clusters. `cargo xtask bench limits_simulated`
//! prints all measurements. They are in docs/inside/rate-limits.md.

use limits::Rule;
use phalanx_tests::limits::{
    Deviation, Disruption, Fault, LIMITS, Net, Runs, Scenario, measure, measure_disruption, run,
};

/// Measures scenarios at all limits except the highest, which is the most accurate and would double the
/// time. Returns the sum, after checking that few requests are refused wrongly.
fn measure_all(scenarios: &[Scenario], nodes: usize) -> Runs {
    let mut sum = Runs::default();
    for scenario in scenarios {
        let mut runs = Runs::default();
        for (_, limit, window_ms) in LIMITS.into_iter().filter(|(_, limit, _)| *limit <= 1_000) {
            runs.add(&measure(*scenario, nodes, (limit, window_ms), &Net::default(), 1));
        }
        println!("{nodes} nodes, {scenario:?}: {}", summary(&runs));
        sum.merge(&runs);
    }
    let (percent, requests) = worst(&sum, |it| it.under_worst);
    assert!(sum.mean(|it| it.under_mean) <= 0.5 && percent <= 10.0 && requests <= 1, "{}", summary(&sum));
    sum
}

/// Returns the worst window in percent of a large limit, and in requests of a small one.
fn worst(runs: &Runs, of: fn(&Deviation) -> u64) -> (f64, u64) {
    (runs.percent(of), runs.requests(of))
}

fn summary(runs: &Runs) -> String {
    format!(
        "over: mean {:.2}, cold {:?}, warm {:?}; under: mean {:.2}, worst {:?}; {:.0} records per second",
        runs.mean(|it| it.over_mean),
        worst(runs, |it| it.over_cold),
        worst(runs, |it| it.over_warm),
        runs.mean(|it| it.under_mean),
        worst(runs, |it| it.under_worst),
        runs.mean(|it| it.records),
    )
}

#[test]
fn a_cluster_admits_as_many_requests_as_one_limiter() {
    for (nodes, over_max) in [(3, 0.4), (10, 0.5)] {
        let sum = measure_all(&[Scenario::Uniform, Scenario::Zipf, Scenario::Moving, Scenario::Below], nodes);
        assert!(sum.mean(|it| it.over_mean) <= over_max, "{}", summary(&sum));
        let (percent, requests) = worst(&sum, |it| it.over_warm.max(it.over_cold));
        assert!(percent <= 3.0 && requests <= 2, "{}", summary(&sum));
    }
}

#[test]
fn bursts_at_all_nodes_get_little_more_than_from_one_limiter() {
    for (nodes, over_max) in [(3, 0.9), (10, 1.15)] {
        let sum = measure_all(&[Scenario::Edges, Scenario::Cold, Scenario::OnOff], nodes);
        assert!(sum.mean(|it| it.over_mean) <= over_max, "{}", summary(&sum));
        let (percent, requests) = worst(&sum, |it| it.over_cold);
        assert!(percent <= 25.0 && requests <= 6, "{}", summary(&sum));
        // The rounding of timelines adds to this.
        let (percent, requests) = worst(&sum, |it| it.over_warm);
        assert!(percent <= 4.0 && requests <= 2, "{}", summary(&sum));
    }
}

/// Returns how many requests a cluster and a central limiter admit in five runs of 32 seconds.
fn admitted_per_second_limit(scenario: Scenario, nodes: usize, limit: u32) -> (u64, u64) {
    let rule = Rule::new(limit, 1_000).unwrap();
    (1..=5).fold((0, 0), |(cluster, central), seed| {
        let windows = run(scenario, nodes, rule, 32, Net::default(), Vec::new(), seed).windows;
        (cluster + windows.cluster.iter().sum::<u64>(), central + windows.central.iter().sum::<u64>())
    })
}

#[test]
fn a_client_that_keeps_to_its_limit_is_never_refused() {
    for scenario in [Scenario::Steady, Scenario::Batches] {
        let limits = |nodes| (1..=10).chain([17, 100, 500]).map(move |limit| (nodes, limit));
        for (nodes, limit) in [1, 3].into_iter().flat_map(limits) {
            let (cluster, central) = admitted_per_second_limit(scenario, nodes, limit);
            assert_eq!(cluster, central, "{scenario:?}, {nodes} nodes, {limit} per second");
        }
    }
}

#[test]
fn a_flood_at_all_nodes_gets_little_more_than_a_small_limit() {
    for limit in [1, 5] {
        let (cluster, central) = admitted_per_second_limit(Scenario::Flood, 3, limit);
        assert!((central * 9 / 10..=central * 3 / 2).contains(&cluster), "{limit}: {cluster} of {central}");
    }
}

#[test]
fn a_slow_network_reduces_the_accuracy() {
    // With a hundred times the delay, nodes admit more requests before they learn of those at other
    // nodes.
    let slow = Net { delay_us: 50_000..150_000, loss: 30, ..Net::default() };
    let cold = |net: &Net| measure(Scenario::Cold, 3, (1_000, 1_000), net, 1).over_cold;
    let (good, bad) = (cold(&Net::default()), cold(&slow));
    assert!(bad > 5 * good, "{good} over with a good network, {bad} with a slow one");
}

#[test]
fn a_seed_repeats_a_run() {
    let run = || measure(Scenario::Moving, 3, (100, 1_000), &Net::default(), 7);
    assert_eq!(run(), run());
}

#[test]
fn each_side_of_a_partition_admits_at_most_the_whole_limit() {
    for disruption in Disruption::ALL {
        let mut sums = [(); 3].map(|()| Runs::default());
        for (_, limit, window_ms) in LIMITS.into_iter().filter(|(_, limit, _)| (100..=1_000).contains(limit))
        {
            let deviation = measure_disruption(disruption, 3, (limit, window_ms), 1);
            sums.iter_mut().zip(&deviation).for_each(|(sum, deviation)| sum.add(deviation));
        }
        let [_, during, after] = sums;
        let max = match disruption {
            Disruption::One => 103.0,
            Disruption::All => 203.0,
            Disruption::Restart => 3.0,
        };
        println!("{disruption:?}: {}\nafterwards: {}", summary(&during), summary(&after));
        let over = during.percent(|it| it.over_warm);
        assert!(over <= max, "{disruption:?}: {over} % over");
        let under = during.mean(|it| it.under_mean);
        assert!(under <= 3.0, "{disruption:?}: {under} % under");
        // After the partition, the requests of all sides count for one more window, of at least
        // twelve.
        let under = after.mean(|it| it.under_mean);
        assert!(under <= 10.0, "after {disruption:?}: {under} % under");
    }
}

const MINUTE_US: u64 = 60_000_000;

/// Returns the worst excess and the worst shortfall of a window against a central limiter, in
/// requests, at a limit of 100 per minute.
fn worst_differences(scenario: Scenario, faults: &[(u64, Fault)]) -> (u64, u64) {
    let rule = Rule::new(100, 60_000).unwrap();
    let windows = (1..=5).flat_map(|seed| {
        let windows = run(scenario, 3, rule, 8, Net::default(), faults.to_vec(), seed).windows;
        windows.cluster.into_iter().zip(windows.central)
    });
    windows.fold((0, 0), |(over, under), (cluster, central)| {
        (over.max(cluster.saturating_sub(central)), under.max(central.saturating_sub(cluster)))
    })
}

#[test]
fn a_rolling_restart_keeps_the_counts_of_a_long_window() {
    // In the first window, the limit is used up after half of the time.
    for first_us in [MINUTE_US * 6 / 10, MINUTE_US * 39 / 10] {
        let faults: Vec<_> =
            (0..3).map(|node| (first_us + node as u64 * 5_000_000, Fault::Restart(node))).collect();
        for scenario in [Scenario::Uniform, Scenario::Moving] {
            let (over, under) = worst_differences(scenario, &faults);
            assert!(over <= 4 && under <= 4, "{scenario:?} from {first_us}: {over} over, {under} under");
        }
    }
}

#[test]
fn a_clock_that_is_in_another_window_for_a_moment_loses_no_counts() {
    // A node that is behind reports the requests of both windows for the earlier one. Its peers keep
    // that count, and admit too few until it has left the sliding window.
    for (forward_us, under_max) in [(45_000_000, 10), (-45_000_000, 25)] {
        let at_us = MINUTE_US * 7 / 2;
        let faults =
            [(at_us, Fault::SetClock(0, forward_us)), (at_us + 1_000_000, Fault::SetClock(0, -forward_us))];
        let (over, under) = worst_differences(Scenario::Uniform, &faults);
        assert!(over <= 10 && under <= under_max, "{forward_us}: {over} over, {under} under");
    }
}
