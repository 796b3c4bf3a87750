//! Measures how much the number of admitted requests differs between a cluster and a central
//! limiter.

use std::ops::Range;

use limits::Rule;

use super::{
    scenario::Scenario,
    world::{Fault, Net, run},
};

/// The limits to measure: name, number of requests, and window in milliseconds.
pub const LIMITS: [(&str, u32, u32); 5] = [
    ("10/min", 10, 60_000),
    ("100/min", 100, 60_000),
    ("100/s", 100, 1_000),
    ("1k/s", 1_000, 1_000),
    ("10k/s", 10_000, 1_000),
];
/// For limits below this value, differences are reported as requests, not as percentages.
pub const FEW: u32 = 100;
/// Windows in a run.
const WINDOWS: u64 = 32;
/// How long nodes need to notice which other nodes they reach.
const DETECTED_US: u64 = 1_000_000;

/// The number of admitted requests in each window.
#[derive(Debug, Clone, Default)]
pub struct Windows {
    /// Requests admitted by the cluster.
    pub cluster: Vec<u64>,
    /// Requests admitted by the central limiter.
    pub central: Vec<u64>,
    /// True for windows with a request after an idle time of at least half a window.
    pub cold: Vec<bool>,
}

/// The differences between the cluster and the central limiter in one run.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Deviation {
    /// Allowed requests per window.
    pub limit: u32,
    /// Requests admitted in excess, averaged over all windows, in percent of the limit.
    pub over_mean: f64,
    /// Requests admitted in excess in the worst [cold](Windows::cold) window.
    pub over_cold: u64,
    /// Requests admitted in excess in the worst other window.
    pub over_warm: u64,
    /// Requests rejected in excess, averaged over all windows, in percent of the limit.
    pub under_mean: f64,
    /// Requests rejected in excess in the worst window.
    pub under_worst: u64,
    /// Records sent per node and second. A record to several peers counts once for each.
    pub records: f64,
}

/// The differences in several runs.
#[derive(Debug, Clone, Default)]
pub struct Runs(Vec<Deviation>);

impl Windows {
    /// Creates empty counters for this many windows.
    pub fn new(windows: u64) -> Self {
        let none = vec![0; usize::try_from(windows + 1).unwrap_or_default()];
        let cold = vec![false; none.len()];
        Self { cluster: none.clone(), central: none, cold }
    }

    /// Returns the differences in a range of windows, for this limit per window.
    pub fn deviation(&self, limit: u32, range: Range<u64>) -> Deviation {
        let mut deviation = Deviation { limit, ..Deviation::default() };
        let (mut over, mut under) = (0, 0);
        for (at, is_cold) in self.cold.iter().enumerate().filter(|(at, _)| range.contains(&(*at as u64))) {
            let (cluster, central) = (self.cluster[at], self.central[at]);
            let (more, less) = (cluster.saturating_sub(central), central.saturating_sub(cluster));
            over += more;
            under += less;
            let worst = if *is_cold { &mut deviation.over_cold } else { &mut deviation.over_warm };
            *worst = more.max(*worst);
            deviation.under_worst = less.max(deviation.under_worst);
        }
        let allowed = f64::from(limit) * (range.end - range.start) as f64;
        (deviation.over_mean, deviation.under_mean) =
            (over as f64 * 100.0 / allowed, under as f64 * 100.0 / allowed);
        deviation
    }
}

impl Runs {
    /// Adds a run.
    pub fn add(&mut self, deviation: &Deviation) {
        self.0.push(*deviation);
    }

    /// Adds all runs of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    /// Returns the mean of a figure over all runs.
    pub fn mean(&self, of: fn(&Deviation) -> f64) -> f64 {
        self.0.iter().map(of).sum::<f64>() / self.0.len().max(1) as f64
    }

    /// Returns the maximum of a figure in percent of the limit, over runs with a limit of at least
    /// [`FEW`].
    pub fn percent(&self, of: fn(&Deviation) -> u64) -> f64 {
        let many = self.0.iter().filter(|deviation| deviation.limit >= FEW);
        many.map(|deviation| of(deviation) as f64 * 100.0 / f64::from(deviation.limit)).fold(0.0, f64::max)
    }

    /// Returns the maximum of a figure in requests, over runs with a limit below [`FEW`].
    pub fn requests(&self, of: fn(&Deviation) -> u64) -> u64 {
        self.0.iter().filter(|deviation| deviation.limit < FEW).map(of).max().unwrap_or_default()
    }
}

/// Runs a scenario on a cluster with this limit, and returns the differences to a central limiter.
pub fn measure(
    scenario: Scenario,
    nodes: usize,
    (limit, window_ms): (u32, u32),
    net: &Net,
    seed: u64,
) -> Deviation {
    let rule = Rule::new(limit, window_ms).expect("a valid limit");
    let world = run(scenario, nodes, rule, WINDOWS, net.clone(), Vec::new(), seed);
    let seconds = WINDOWS as f64 * f64::from(window_ms) / 1e3;
    let records = world.sent as f64 / seconds / nodes as f64;
    Deviation { records, ..world.windows.deviation(limit, 0..WINDOWS) }
}

/// A fault in a cluster that evenly receives twice the allowed requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disruption {
    /// One node is isolated.
    One,
    /// All nodes are isolated from each other.
    All,
    /// A node restarts in the middle of a window.
    Restart,
}

impl Disruption {
    /// All faults.
    pub const ALL: [Self; 3] = [Self::One, Self::All, Self::Restart];

    /// The name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::One => "one node isolated",
            Self::All => "all nodes isolated from each other",
            Self::Restart => "a node restarts",
        }
    }
}

/// Measures a fault, and returns the differences before the nodes notice it, until it ends, and
/// after it.
pub fn measure_disruption(
    disruption: Disruption,
    nodes: usize,
    (limit, window_ms): (u32, u32),
    seed: u64,
) -> [Deviation; 3] {
    let rule = Rule::new(limit, window_ms).expect("a valid limit");
    let window_us = u64::from(window_ms) * 1_000;
    // The fault begins with a window. Nodes notice it a second later, and requests admitted before
    // that no longer count two windows later.
    let (from, to) = (8, 20);
    let (begin_us, end_us) = (from * window_us, to * window_us);
    let known = (DETECTED_US.div_ceil(window_us) + 2).min(to - from);
    let faults = match disruption {
        Disruption::Restart => vec![(begin_us + window_us / 2, Fault::Restart(0))],
        Disruption::One | Disruption::All => {
            let cut_off = if disruption == Disruption::One { 1 } else { nodes };
            vec![
                (begin_us, Fault::Isolate(cut_off)),
                (begin_us + DETECTED_US, Fault::Detect),
                (end_us, Fault::Heal),
                (end_us + DETECTED_US, Fault::Detect),
            ]
        }
    };
    let windows = run(Scenario::Uniform, nodes, rule, WINDOWS, Net::default(), faults, seed).windows;
    [from..from + known, from + known..to, to..WINDOWS].map(|part| windows.deviation(limit, part))
}
