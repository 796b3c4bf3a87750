//! When requests arrive, and at which node.

use crate::rng::Rng;

/// The arrival of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The time in microseconds since the beginning.
    pub at_us: u64,
    /// The index of the node.
    pub node: usize,
}

/// A pattern of requests. "The limit" is the number of requests allowed per window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Twice the limit, spread evenly over all nodes.
    Uniform,
    /// Twice the limit, with a Zipf distribution over the nodes: the second node gets half as many
    /// requests as the first, the third a third, and so on.
    Zipf,
    /// Twice the limit, all at one node, which changes often.
    Moving,
    /// Bursts of 1.5 times the limit at the end of a window and at the beginning of the next.
    Edges,
    /// Bursts of five times the limit within 50 ms, at all nodes, after a pause of three windows.
    Cold,
    /// 80 % of the limit, spread evenly over all nodes.
    Below,
    /// Three times the limit, alternating with no requests every fifth of a window.
    OnOff,
    /// A client that keeps to the limit: the whole limit every 1.1 windows, at equal intervals, at
    /// any nodes.
    Steady,
    /// Like [`Self::Steady`], but the whole limit at once.
    Batches,
    /// One request per millisecond at each node.
    Flood,
}

impl Scenario {
    /// The scenarios of the tables in docs/inside/rate-limits.md.
    pub const ALL: [Self; 7] =
        [Self::Uniform, Self::Zipf, Self::Moving, Self::Edges, Self::Cold, Self::Below, Self::OnOff];

    /// The name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "twice the limit, evenly",
            Self::Zipf => "twice the limit, Zipf over nodes",
            Self::Moving => "a client that moves",
            Self::Edges => "bursts at the edges of windows",
            Self::Cold => "cold bursts of 5 L in 50 ms",
            Self::Below => "0.8 of the limit",
            Self::OnOff => "on and off",
            Self::Steady => "10 % below the limit, at equal intervals",
            Self::Batches => "10 % below the limit, in batches",
            Self::Flood => "a flood at all nodes",
        }
    }

    /// Returns all requests of a run.
    pub fn arrivals(
        self,
        limit: u32,
        window_us: u64,
        windows: u64,
        nodes: usize,
        rng: &mut Rng,
    ) -> Vec<Arrival> {
        let mut all = Vec::new();
        let end = windows * window_us;
        let rate = f64::from(limit) / window_us as f64;
        let any = |rng: &mut Rng| usize::try_from(rng.below(nodes as u64)).unwrap_or_default();
        match self {
            Self::Uniform | Self::Below => {
                let rate = if self == Self::Below { 0.8 * rate } else { 2.0 * rate };
                poisson(0, end, rate, rng, |at_us, rng| all.push(Arrival { at_us, node: any(rng) }));
            }
            Self::Zipf => {
                let sum: f64 = (1..=nodes).map(|number| 1.0 / number as f64).sum();
                poisson(0, end, 2.0 * rate, rng, |at_us, rng| {
                    let mut left = unit(rng) * sum;
                    let node = (0..nodes).find(|node| {
                        left -= 1.0 / (node + 1) as f64;
                        left <= 0.0
                    });
                    all.push(Arrival { at_us, node: node.unwrap_or_default() });
                });
            }
            Self::Moving => {
                let (mut at, mut node) = (0, 0);
                while at < end {
                    let stay = window_us / 4 + rng.below(window_us);
                    poisson(at, (at + stay).min(end), 2.0 * rate, rng, |at_us, _| {
                        all.push(Arrival { at_us, node })
                    });
                    at += stay;
                    node = (node + 1) % nodes;
                }
            }
            Self::Edges => {
                for edge in (1..windows).step_by(2) {
                    let (at, span) = (edge * window_us, window_us / 20);
                    poisson(at - span, at + span, 1.5 * f64::from(limit) / span as f64, rng, |at_us, rng| {
                        all.push(Arrival { at_us, node: any(rng) });
                    });
                }
            }
            Self::Cold => {
                for start in (0..windows).step_by(4) {
                    // Bursts at the edges of windows are another scenario.
                    let room = window_us.saturating_sub(60_000).max(1);
                    let at = start * window_us + rng.below(room);
                    poisson(at, at + 50_000, 5.0 * f64::from(limit) / 50_000.0, rng, |at_us, rng| {
                        all.push(Arrival { at_us, node: any(rng) });
                    });
                }
            }
            Self::Steady | Self::Batches => {
                let (cycle_us, limit) = (window_us * 11 / 10, u64::from(limit));
                let gap_us = if self == Self::Steady { cycle_us / limit } else { 500 };
                let first_us = rng.below(window_us);
                let times =
                    (0..).map(|number: u64| first_us + number / limit * cycle_us + number % limit * gap_us);
                all.extend(
                    times.take_while(|at_us| *at_us < end).map(|at_us| Arrival { at_us, node: any(rng) }),
                );
            }
            Self::Flood => {
                poisson(0, end, nodes as f64 / 1_000.0, rng, |at_us, rng| {
                    all.push(Arrival { at_us, node: any(rng) })
                });
            }
            Self::OnOff => {
                let span = window_us / 5;
                for at in (0..end).step_by(usize::try_from(2 * span).unwrap_or(1)) {
                    poisson(at, (at + span).min(end), 3.0 * rate, rng, |at_us, rng| {
                        all.push(Arrival { at_us, node: any(rng) });
                    });
                }
            }
        }
        all
    }
}

/// Returns a random number from 0 (inclusive) to 1 (exclusive).
pub(super) fn unit(rng: &mut Rng) -> f64 {
    rng.below(1 << 53) as f64 / (1_u64 << 53) as f64
}

/// Calls `event` at the times of a Poisson process with this rate per microsecond.
fn poisson(from_us: u64, to_us: u64, rate: f64, rng: &mut Rng, mut event: impl FnMut(u64, &mut Rng)) {
    let mut at = from_us as f64;
    loop {
        at -= (1.0 - unit(rng)).ln() / rate;
        if at >= to_us as f64 {
            return;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the time is below `to_us`"
        )]
        event(at as u64, rng);
    }
}
