//! When requests arrive, and at which node.

use std::{ops::Range, time::Duration};

use crate::rng::Rng;

/// A client within its limit sends the whole limit in one window and this time. A peer whose clock
/// is behind can't see the delay of a datagram, so it counts a request for that much longer.
const SLACK: Duration = Duration::from_millis(2);
/// The time between the requests of a batch.
const BATCH_GAP: Duration = Duration::from_micros(100);
/// The length of a cold burst.
const BURST: Duration = Duration::from_millis(50);

/// The arrival of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The time.
    pub at: Duration,
    /// The index of the node.
    pub node: usize,
}

/// A pattern of requests. "The limit" is the number of requests allowed per window. Requests go to
/// random nodes at random times, unless a variant says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Twice the limit.
    Uniform,
    /// Twice the limit, with a Zipf distribution over the nodes: the second node gets half as many
    /// requests as the first, the third a third, and so on.
    Zipf,
    /// Twice the limit, all at one node, which changes about once in each window.
    Moving,
    /// Three times the limit, alternating with no requests every fifth of a window.
    OnOff,
    /// Bursts of five times the limit within 50 ms, every two windows.
    Cold,
    /// Twice the limit at each node.
    Flood,
    /// A client that keeps to the limit: all of it in each window, at equal intervals.
    Steady,
    /// Like [`Self::Steady`], but the whole limit at once.
    Batches,
}

impl Scenario {
    /// The scenarios with a steady overload.
    pub const OVERLOADS: [Self; 3] = [Self::Uniform, Self::Zipf, Self::Moving];
    /// The scenarios in which many requests arrive at once.
    pub const BURSTS: [Self; 3] = [Self::OnOff, Self::Cold, Self::Flood];

    /// Returns the name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "twice the limit, evenly",
            Self::Zipf => "twice the limit, Zipf over nodes",
            Self::Moving => "twice the limit, moving between nodes",
            Self::OnOff => "three times the limit, on and off",
            Self::Cold => "five times the limit in 50 ms",
            Self::Flood => "twice the limit at each node",
            Self::Steady => "the limit, at equal intervals",
            Self::Batches => "the limit, in batches",
        }
    }

    /// Returns all requests of a run, in the order of time.
    pub fn arrivals(
        self,
        limit: u32,
        window: Duration,
        windows: u32,
        nodes: usize,
        seed: u64,
    ) -> Vec<Arrival> {
        let mut source = Source {
            rng: Rng::new(seed, 2),
            nodes,
            arrivals: Vec::new(),
        };
        let whole_run = Duration::ZERO..window * windows;
        let gap = window / limit;

        match self {
            Self::Uniform => source.poisson(whole_run, gap / 2, Source::any_node),
            Self::Zipf => source.poisson(whole_run, gap / 2, Source::zipf_node),
            Self::Flood => {
                source.poisson(whole_run, gap.div_f64(2.0 * nodes as f64), Source::any_node)
            }
            Self::Moving => {
                let mut at = Duration::ZERO;
                let mut node = 0;
                while at < whole_run.end {
                    let stay = source.rng.duration(window / 4..window * 5 / 4);
                    source.poisson(at..whole_run.end.min(at + stay), gap / 2, |_| node);
                    at += stay;
                    node = (node + 1) % nodes;
                }
            }
            Self::OnOff => {
                let fifth = window / 5;
                for number in (0..windows * 5).step_by(2) {
                    source.poisson(
                        fifth * number..fifth * (number + 1),
                        gap / 3,
                        Source::any_node,
                    );
                }
            }
            Self::Cold => {
                for number in (0..windows).step_by(2) {
                    let at = window * number;
                    source.poisson(at..at + BURST, BURST / (5 * limit), Source::any_node);
                }
            }
            Self::Steady | Self::Batches => {
                let gap = if self == Self::Steady { gap } else { BATCH_GAP };
                for number in 0..limit * windows {
                    let at = (window + SLACK) * (number / limit) + gap * (number % limit);
                    let node = source.any_node();
                    source.arrivals.push(Arrival { at, node });
                }
            }
        }
        source.arrivals
    }
}

/// Generates random arrivals.
struct Source {
    rng: Rng,
    nodes: usize,
    arrivals: Vec<Arrival>,
}

impl Source {
    /// Adds the arrivals of a Poisson process.
    fn poisson(
        &mut self,
        span: Range<Duration>,
        mean_gap: Duration,
        choose: impl Fn(&mut Self) -> usize,
    ) {
        let mut at = span.start;
        loop {
            at += mean_gap.mul_f64(self.fraction().recip().ln());
            if at >= span.end {
                return;
            }
            let node = choose(self);
            self.arrivals.push(Arrival { at, node });
        }
    }

    fn any_node(&mut self) -> usize {
        self.rng.index(self.nodes)
    }

    fn zipf_node(&mut self) -> usize {
        loop {
            let node = self.any_node();
            if self.rng.index(node + 1) == 0 {
                return node;
            }
        }
    }

    /// Returns a random number above 0, and at most 1.
    fn fraction(&mut self) -> f64 {
        const STEPS: u64 = 1 << 53;
        (self.rng.below(STEPS) + 1) as f64 / STEPS as f64
    }
}
