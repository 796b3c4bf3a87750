//! Measures how much a client gets that exceeds its limit.

use std::time::Duration;

use limits::Rule;

use super::{Call, Cluster, Condition, Scenario, Setup, key, peak_admitted, reference::SlidingLog};

/// The length of a run with a fault, in windows.
const FAULT_WINDOWS: u32 = 8;
/// The time in which a flood sends twice a quota to each node.
const QUOTA_ROUND: Duration = Duration::from_mins(1);
/// The duration of a request under a concurrency limit.
const REQUEST_DURATION: Duration = Duration::from_millis(100);
/// The length of a flood of a concurrency limit, in [`REQUEST_DURATION`]s.
const FLOOD_ROUNDS: u32 = 50;

/// The difference between a cluster and the exact reference in one run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Accuracy {
    /// How many more requests the cluster has admitted in the whole run, in percent. May be
    /// negative.
    pub error: f64,
    /// The cluster's peak number of admitted requests per window, as a multiple of the limit.
    pub peak: f64,
}

/// How a flooded concurrency limit was used. All figures are multiples of the limit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConcurrencyUse {
    /// The mean number of running requests.
    pub mean: f64,
    /// The highest number of running requests.
    pub peak: f64,
    /// The same without the beginning of the flood, when no node has refused a request yet.
    pub later_peak: f64,
}

/// Runs a scenario for a number of windows on a cluster without faults.
///
/// # Panics
/// If `rule` is not a rate limit.
pub fn measure_accuracy(scenario: Scenario, rule: Rule, windows: u32, setup: Setup) -> Accuracy {
    let window = rule.window().expect("the rule is a rate limit");
    let arrivals = scenario.arrivals(rule.limit(), window, windows, setup.nodes, setup.seed);
    let mut cluster = Cluster::new(setup);
    let mut reference = SlidingLog::new(rule.limit(), window);

    let mut expected = 0.0;
    for arrival in arrivals {
        cluster.run_until(arrival.at);
        cluster.send(arrival.node, Call::charge(rule, 1));
        expected += f64::from(reference.admit(arrival.at));
    }

    let admitted = count_admitted(&cluster);
    Accuracy {
        error: (admitted / expected - 1.0) * 100.0,
        peak: peak_usage(&cluster, rule),
    }
}

/// Sends twice the limit to each node. Returns the highest usage, as a multiple of the limit.
pub fn measure_peak(condition: Condition, rule: Rule, nodes: usize, seed: u64) -> f64 {
    if rule.is_in_flight() {
        return flood_concurrency(condition, rule, nodes, seed).peak;
    }

    let round = rule.window().unwrap_or(QUOTA_ROUND);
    let mut cluster = condition.start(nodes, round * FAULT_WINDOWS, seed);
    let call = Call::charge(rule, 1);
    if rule.period().is_some() {
        // The worst case is a quota that is still unused when the fault begins.
        cluster.run_for(round * FAULT_WINDOWS / 4);
    }
    flood(&mut cluster, call, round, FAULT_WINDOWS, seed);
    peak_usage(&cluster, rule)
}

/// Sends twice as many requests to each node as a concurrency limit can serve.
pub fn flood_concurrency(
    condition: Condition,
    rule: Rule,
    nodes: usize,
    seed: u64,
) -> ConcurrencyUse {
    let call = Call::permit(rule, REQUEST_DURATION);
    let mut cluster = condition.start(nodes, REQUEST_DURATION * FLOOD_ROUNDS, seed);
    flood(&mut cluster, call, REQUEST_DURATION, FLOOD_ROUNDS, seed);
    let capacity = f64::from(rule.limit() * FLOOD_ROUNDS);

    let mut later = cluster.outcomes(key(0));
    later.retain(|outcome| outcome.sent_at >= REQUEST_DURATION);
    ConcurrencyUse {
        mean: count_admitted(&cluster) / capacity,
        peak: peak_usage(&cluster, rule),
        later_peak: peak_admitted(&later) as f64 / f64::from(rule.limit()),
    }
}

/// Sends twice the limit to each node in each `round`.
fn flood(cluster: &mut Cluster, call: Call, round: Duration, rounds: u32, seed: u64) {
    let begin = cluster.now();
    let limit = call.request.rule.limit();
    for arrival in Scenario::Flood.arrivals(limit, round, rounds, cluster.nodes(), seed) {
        cluster.run_until(begin + arrival.at);
        cluster.send(arrival.node, call);
    }
}

fn count_admitted(cluster: &Cluster) -> f64 {
    let outcomes = cluster.outcomes(key(0));
    outcomes
        .iter()
        .filter(|outcome| outcome.admitted_at.is_some())
        .count() as f64
}

fn peak_usage(cluster: &Cluster, rule: Rule) -> f64 {
    peak_admitted(&cluster.outcomes(key(0))) as f64 / f64::from(rule.limit())
}
