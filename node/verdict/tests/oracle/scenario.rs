//! Generates a population of clients, the events around them, and a change. Times are in seconds
//! since the start of a run.

use std::ops::Range;

use crate::random::{Random, floor};

/// The part of the config that a change edits. The route is `shop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    /// Adds an `ip` policy to the route.
    NewPolicy,
    /// Changes the route's `api-key` policy.
    Keys,
    /// Changes the route's rate limit.
    Limit,
    /// Changes the hosts of the route.
    Hosts,
    /// Changes how the route rewrites requests.
    Rewrite,
    /// Gives the route's upstream other targets.
    Targets,
}

/// What a request gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Served,
    Slow,
    /// The policy with this name refuses the request with this status.
    Refused(&'static str, u16),
    NoRoute,
    /// The target responds with this status.
    Target(u16),
    Unreachable,
    /// The server of the policy `login` is down.
    LoginDown,
}

/// What a bad change does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Damage {
    pub(crate) answer: Answer,
    /// The share of the clients that get the answer.
    pub(crate) clients: f64,
    /// The share of their requests that get it.
    pub(crate) requests: f64,
}

/// How the honest clients behave.
#[derive(Debug)]
pub(crate) struct Population {
    /// The number of clients at a time.
    pub(crate) clients: u32,
    pub(crate) calls_per_s: f64,
    /// The factor by which the rate changes with the change.
    pub(crate) growth: f64,
    /// True if new clients bring the growth.
    pub(crate) grows_by_new_clients: bool,
    /// The mean number of calls after which a client with a new address replaces a client.
    pub(crate) session_calls: Option<f64>,
    /// How often a client tries a call that fails.
    pub(crate) attempts: u32,
    pub(crate) backoff_s: f64,
    /// True if a client makes no further call after one has failed.
    pub(crate) gives_up: bool,
    /// A time in which no client sends requests.
    pub(crate) pause: Option<Range<f64>>,
    /// The shares of calls that always fail, with their answers. No client gives up for these.
    pub(crate) usual_failures: [(f64, Answer); 3],
}

/// Requests that are never served.
#[derive(Debug)]
pub(crate) struct Scanner {
    pub(crate) addresses: u32,
    pub(crate) requests_per_s: f64,
    pub(crate) time: Range<f64>,
    pub(crate) answer: Answer,
}

/// A failure that the change has not caused.
#[derive(Debug)]
pub(crate) struct Outage {
    pub(crate) answer: Answer,
    pub(crate) share: f64,
    pub(crate) time: Range<f64>,
}

/// An upstream of the old config whose targets are gone at the time of the change.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum DeadUpstream {
    /// The change also gives the route `side` new targets. That route has this rate.
    OfOtherRoute { requests_per_s: f64 },
    /// The change replaces the targets of `shop`.
    OfShop,
}

#[derive(Debug)]
pub(crate) struct Scenario {
    pub(crate) nodes: usize,
    pub(crate) change_s: f64,
    pub(crate) guard_s: f64,
    pub(crate) edit: Edit,
    /// `None` for a harmless change.
    pub(crate) damage: Option<Damage>,
    pub(crate) population: Population,
    /// The usual latency, and the part of it in which the node's machine computes.
    pub(crate) latency_ms: f64,
    pub(crate) computing_ms: f64,
    pub(crate) scanner: Option<Scanner>,
    pub(crate) outage: Option<Outage>,
    /// The times in which other programs load the machine, with the number of threads that compete
    /// for each core.
    pub(crate) busy: Vec<(Range<f64>, f64)>,
    /// A time in which all nodes are stopped.
    pub(crate) stop: Option<Range<f64>>,
    pub(crate) dead_upstream: Option<DeadUpstream>,
}

/// The lowest rate of calls.
const CALLS_PER_S_MIN: f64 = 5.0;

impl Scenario {
    /// Half of the changes are harmless.
    pub(crate) fn generate(random: &mut Random) -> Self {
        let baseline_s = random.magnitude(30.0..400.0);
        let stop = random
            .chance(0.15)
            .then(|| baseline_s..baseline_s + random.magnitude(60.0..40_000.0));
        let change_s = match &stop {
            Some(stop) => stop.end + random.between(0.0..10.0),
            None => baseline_s,
        };
        let guard_s = random.pick(&[30.0, 30.0, 60.0, 120.0]);
        // Events begin in this time.
        let around = (change_s - 60.0).max(0.0)..change_s + guard_s;

        let edit = random.pick(&[
            Edit::NewPolicy,
            Edit::Keys,
            Edit::Limit,
            Edit::Hosts,
            Edit::Rewrite,
            Edit::Targets,
        ]);
        let damage = random.chance(0.5).then(|| damage(random, edit));
        let population = population(random, &around);
        let rate = population.calls_per_s;
        let latency_ms = random.magnitude(2.0..300.0);
        Self {
            nodes: random.pick(&[1, 3]),
            change_s,
            guard_s,
            edit,
            damage,
            population,
            latency_ms,
            computing_ms: latency_ms.min(random.magnitude(1.0..30.0)),
            scanner: random.chance(0.25).then(|| scanner(random, &around, rate)),
            outage: random.chance(0.15).then(|| outage(random, &around)),
            busy: if random.chance(0.15) {
                busy_times(random, &around)
            } else {
                Vec::new()
            },
            stop,
            dead_upstream: random.chance(0.2).then(|| dead_upstream(random, edit)),
        }
    }

    pub(crate) fn end_s(&self) -> f64 {
        self.change_s + self.guard_s
    }

    /// Returns the number of threads that compete for each core.
    pub(crate) fn load_at(&self, at_s: f64) -> f64 {
        let mut busy = self.busy.iter();
        busy.find(|(time, _)| time.contains(&at_s))
            .map_or(1.0, |(_, load)| *load)
    }

    /// Returns how long a request waits in a queue. The queue grows while a busy machine has less
    /// time than the requests need, and then drains.
    pub(crate) fn queue_ms_at(&self, at_s: f64) -> f64 {
        const QUEUE_S_MAX: f64 = 5.0;
        let usage = self.population.calls_per_s * self.computing_ms / 1000.0;
        let queues_s = self.busy.iter().map(|(time, load)| {
            let growth = (1.0 - 1.0 / (usage * load)).max(0.0);
            let busy_s = at_s.clamp(time.start, time.end) - time.start;
            (growth * busy_s).min(QUEUE_S_MAX) - (at_s - time.end).max(0.0)
        });
        1000.0 * queues_s.fold(0.0, f64::max)
    }
}

fn damage(random: &mut Random, edit: Edit) -> Damage {
    let answer = match edit {
        Edit::NewPolicy => Answer::Refused("office", 403),
        Edit::Keys => Answer::Refused("keys", 401),
        Edit::Limit => Answer::Refused("limit", 429),
        Edit::Hosts => Answer::NoRoute,
        Edit::Rewrite => Answer::Target(random.pick(&[404, 400, 500, 302])),
        Edit::Targets => random.pick(&[
            Answer::Unreachable,
            Answer::Target(500),
            Answer::Target(404),
            Answer::Slow,
        ]),
    };
    let share = if random.chance(0.25) {
        1.0
    } else {
        random.magnitude(0.2..1.0)
    };

    let hits_all_clients = edit == Edit::Targets || (edit == Edit::Limit && random.chance(0.5));
    Damage {
        answer,
        clients: if hits_all_clients { 1.0 } else { share },
        requests: if hits_all_clients { share } else { 1.0 },
    }
}

fn population(random: &mut Random, around: &Range<f64>) -> Population {
    let calls_per_s = random.magnitude(CALLS_PER_S_MIN..60.0);
    let growth = if random.chance(0.4) {
        random.magnitude(0.5..3.0)
    } else {
        1.0
    };
    let mut usual_share = |max: f64| {
        if random.chance(0.5) {
            max * random.share()
        } else {
            0.0
        }
    };
    let usual_failures = [
        (usual_share(0.08), Answer::Target(404)),
        (usual_share(0.01), Answer::Target(500)),
        (usual_share(0.02), Answer::Refused("keys", 401)),
    ];
    Population {
        clients: floor(random.magnitude(10.0..2_000.0)),
        calls_per_s,
        growth: growth.max(CALLS_PER_S_MIN / calls_per_s),
        grows_by_new_clients: random.chance(0.5),
        session_calls: random.chance(0.25).then(|| random.magnitude(1.0..30.0)),
        attempts: random.pick(&[1, 1, 2, 3, 5]),
        backoff_s: random.magnitude(0.05..2.0),
        gives_up: random.chance(0.2),
        pause: random.chance(0.15).then(|| span(random, around, 3.0..15.0)),
        usual_failures,
    }
}

/// Returns a time that begins in `around`, and has one of these lengths.
fn span(random: &mut Random, around: &Range<f64>, lengths_s: Range<f64>) -> Range<f64> {
    let start_s = random.between(around.clone());
    start_s..start_s + random.magnitude(lengths_s)
}

fn scanner(random: &mut Random, around: &Range<f64>, calls_per_s: f64) -> Scanner {
    Scanner {
        addresses: if random.chance(0.5) {
            1
        } else {
            floor(random.magnitude(2.0..500.0))
        },
        requests_per_s: calls_per_s * random.magnitude(0.2..5.0),
        time: if random.chance(0.3) {
            0.0..f64::MAX
        } else {
            span(random, around, 10.0..600.0)
        },
        answer: random.pick(&[
            Answer::Refused("keys", 401),
            Answer::Target(404),
            Answer::NoRoute,
        ]),
    }
}

fn outage(random: &mut Random, around: &Range<f64>) -> Outage {
    Outage {
        answer: random.pick(&[Answer::Target(500), Answer::Unreachable, Answer::LoginDown]),
        share: random.pick(&[0.3, 0.6, 1.0]),
        time: span(random, around, 1.0..300.0),
    }
}

fn busy_times(random: &mut Random, around: &Range<f64>) -> Vec<(Range<f64>, f64)> {
    (0..=random.below(3))
        .map(|_| (span(random, around, 5.0..120.0), random.between(3.0..16.0)))
        .collect()
}

fn dead_upstream(random: &mut Random, edit: Edit) -> DeadUpstream {
    if edit == Edit::Targets && random.chance(0.5) {
        return DeadUpstream::OfShop;
    }
    let requests_per_s = if random.chance(0.5) {
        0.0
    } else {
        random.magnitude(0.1..30.0)
    };
    DeadUpstream::OfOtherRoute { requests_per_s }
}
