//! Measures how often guards and canaries decide wrongly, with simulated requests to three nodes.
//!
//! This model of traffic is independent of the judge's own simulation. Don't tune the judge to it.
//! `JUDGE_RUNS` sets the number of runs of each test, and `--nocapture` shows the results.

#![allow(
    clippy::cast_possible_truncation,
    reason = "random times and indexes are rounded down"
)]

use std::{
    collections::BTreeMap,
    f64::consts::TAU,
    iter::once,
    net::{IpAddr, Ipv4Addr},
    ops::Range,
    time::Duration,
};

use base::clock::{self, Timestamp};
use traffic::{
    Fault, Harm, History, Measurement, Record, Recorder, SLICE, Variant, Verdict, Watcher,
};

const ROUTE: &str = "shop";
const CODES: &[&str] = &[
    "timeout",
    "connect_refused",
    "key_missing",
    "not_allowed",
    "rate_limited",
];
const NODES: usize = 3;
/// The seconds of ordinary traffic before a change.
const BEFORE_S: u64 = 120;
const ALWAYS: Range<u64> = 0..u64::MAX;
/// The host number of the hostile address.
const HOSTILE: u8 = 250;

/// The `SplitMix64` generator.
struct Random(u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number above 0 and below 1.
    fn unit(&mut self) -> f64 {
        ((self.bits() >> 12) as f64 + 0.5) / (1_u64 << 52) as f64
    }

    fn chance(&mut self, share: f64) -> bool {
        self.unit() < share
    }

    fn integer(&mut self, range: Range<u64>) -> u64 {
        range.start + self.bits() % (range.end - range.start)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.integer(0..choices.len() as u64) as usize]
    }

    fn log_uniform(&mut self, range: Range<f64>) -> f64 {
        range.start * (range.end / range.start).powf(self.unit())
    }

    /// Returns a factor whose median is 1.
    fn log_normal(&mut self, sigma: f64) -> f64 {
        (sigma * (-2.0 * self.unit().ln()).sqrt() * (TAU * self.unit()).cos()).exp()
    }
}

/// What a client gets.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Response {
    Success,
    /// A success that takes a millisecond.
    Fast,
    /// A success that takes seconds.
    Slow,
    /// A status from the target, with the usual latency.
    Status(u16),
    /// An immediate 503 from the target.
    Unavailable,
    Timeout,
    Unreachable,
    /// A 401 from the gateway, which does not recognize the consumer.
    NoKey,
    Forbidden,
    Limited,
    /// A 308 from the gateway.
    Redirect,
    Preflight,
}

impl Response {
    fn is_from_policy(self) -> bool {
        matches!(
            self,
            Self::NoKey | Self::Forbidden | Self::Limited | Self::Redirect | Self::Preflight
        )
    }

    /// Returns a record without names and end. `usual_s` is the latency that a success would have.
    fn record(self, usual_s: f64) -> Record {
        let (status, code, duration_s) = match self {
            Self::Success => (200, 0, usual_s),
            Self::Fast => (200, 0, 0.001),
            Self::Slow => (200, 0, 3.0 + usual_s),
            Self::Status(status) => (status, 0, usual_s),
            Self::Unavailable => (503, 0, 0.001),
            Self::Timeout => (504, 1, 3.0),
            Self::Unreachable => (502, 2, 0.001),
            Self::NoKey => (401, 3, 0.0001),
            Self::Forbidden => (403, 4, 0.0001),
            Self::Limited => (429, 5, 0.0001),
            Self::Redirect => (308, 0, 0.0001),
            Self::Preflight => (204, 0, 0.0001),
        };
        let (verdict, fault) = match self {
            Self::Timeout => (Verdict::Failed, Some(Fault::Server)),
            Self::Unreachable => (Verdict::Failed, Some(Fault::Unreachable)),
            Self::NoKey | Self::Forbidden | Self::Limited => {
                (Verdict::Refused, Some(Fault::Client))
            }
            _ => (Verdict::Admitted, None),
        };
        let duration_us = (duration_s * 1e6) as u64;
        let is_preflight = self == Self::Preflight;
        Record {
            status,
            code,
            duration: Duration::from_micros(duration_us),
            verdict,
            fault,
            is_preflight,
            ..Record::default()
        }
    }
}

/// A source of requests. Times are seconds since the start of the run.
struct Sender {
    /// The last byte of its address.
    host: u8,
    consumer: Option<String>,
    /// Requests per second, while it sends.
    rate: f64,
    times_s: Range<u64>,
    /// The seconds of each minute in which it sends.
    seconds: Range<u64>,
    /// The response that all of its requests provoke. `None` for an ordinary client.
    provokes: Option<Response>,
}

impl Sender {
    fn new(host: u8, rate: f64) -> Self {
        Self {
            host,
            consumer: None,
            rate,
            times_s: ALWAYS,
            seconds: 0..60,
            provokes: None,
        }
    }
}

/// The requests that an [`Incident`] hits.
#[derive(Clone, Copy)]
enum Victims {
    All,
    /// The requests that don't go to the canary.
    Stable,
    Host(u8),
}

/// Replaces a share of the responses. The hostile address is never hit.
struct Incident {
    times_s: Range<u64>,
    victims: Victims,
    share: f64,
    response: Response,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rollout {
    Guard,
    OneNodeFirst,
    /// The first step of a canary, which gets half of the traffic.
    Canary,
    /// The step from half of the traffic to all of it.
    LastStep,
}

/// One route, its clients, and a change.
struct Situation {
    random: Random,
    rollout: Rollout,
    change_s: u64,
    guard_s: u64,
    /// The ordinary requests per second.
    rate: f64,
    /// The largest ordinary client comes first.
    senders: Vec<Sender>,
    /// If several incidents hit a request, the last one counts.
    incidents: Vec<Incident>,
    /// A time in which the rates of ordinary clients are multiplied by a factor.
    load: (Range<u64>, f64),
    median_s: f64,
    sigma: f64,
    /// The factor by which the change multiplies the latency.
    slowdown: f64,
    /// True if each address stays with one node, and with one side of a canary.
    is_sticky: bool,
}

impl Situation {
    /// Creates ordinary traffic with a harmless change.
    fn new(mut random: Random, rates: Range<f64>, change_s: u64) -> Self {
        let rate = random.log_uniform(rates);
        let clients = random.log_uniform(3.0..31.0) as u8;
        let exponent = random.log_uniform(0.7..1.3);
        let weight = |rank: u8| f64::from(rank).powf(-exponent);
        let total: f64 = (1..=clients).map(weight).sum();
        let consumers = random.pick(&[0.0, 0.5, 0.5, 1.0]);
        let senders = (1..=clients).map(|rank| Sender {
            consumer: random.chance(consumers).then(|| format!("customer-{rank}")),
            ..Sender::new(rank, rate * weight(rank) / total)
        });
        let senders = senders.collect();
        let mut situation = Self {
            rollout: Rollout::Guard,
            change_s,
            guard_s: random.integer(60..91),
            rate,
            senders,
            incidents: Vec::new(),
            load: (ALWAYS, 1.0),
            median_s: random.log_uniform(0.01..0.3),
            sigma: random.log_uniform(0.3..0.9),
            slowdown: 1.0,
            is_sticky: random.chance(0.5),
            random,
        };
        situation.add_noise(clients);
        situation
    }

    /// Adds the usual 404s and errors, a client with a habit, and scanners that come and go.
    fn add_noise(&mut self, clients: u8) {
        let missing = self.random.pick(&[0.0, 0.01, 0.03, 0.1, 0.3]);
        self.add_incident(ALWAYS, Victims::All, missing, Response::Status(404));
        let errors = self.random.pick(&[0.0, 0.0, 0.001, 0.005, 0.02]);
        self.add_incident(ALWAYS, Victims::All, errors, Response::Status(500));
        if self.random.chance(0.3) {
            let habit =
                self.random
                    .pick(&[Response::Slow, Response::Status(400), Response::Status(302)]);
            self.add_incident(ALWAYS, Victims::Host(clients), 0.5, habit);
        }
        for host in 200..self.random.pick(&[200_u8, 201, 202, 203]) {
            let from_s = self.random.integer(0..self.change_s + self.guard_s);
            self.senders.push(Sender {
                times_s: from_s..from_s + self.random.integer(5..60),
                provokes: Some(self.random.pick(&[Response::Status(404), Response::NoKey])),
                ..Sender::new(host, self.random.log_uniform(0.2..8.0))
            });
        }
    }

    fn add_incident(
        &mut self,
        times_s: Range<u64>,
        victims: Victims,
        share: f64,
        response: Response,
    ) {
        self.incidents.push(Incident {
            times_s,
            victims,
            share,
            response,
        });
    }

    /// Adds requests from the hostile address. They may outnumber all others.
    fn add_attack(&mut self, times_s: Range<u64>, response: Response) -> &mut Sender {
        let rate = (self.rate * self.random.log_uniform(0.1..4.0)).clamp(1.0, 60.0);
        self.senders.push(Sender {
            times_s,
            provokes: Some(response),
            ..Sender::new(HOSTILE, rate)
        });
        self.senders.last_mut().unwrap()
    }

    /// Returns the time from the change on, or from up to `delay_max_s` later.
    fn after_change(&mut self, delay_max_s: u64) -> Range<u64> {
        self.change_s + self.random.integer(0..delay_max_s + 1)..u64::MAX
    }

    /// Returns for how long an outage must have lasted, so that anyone can see it in the responses.
    fn visible_s(&self, share: f64) -> u64 {
        9 + (20.0 / (self.rate * share)) as u64
    }

    fn side(&mut self, host: u8, at_s: u64) -> Variant {
        let is_chosen = host == HOSTILE
            || if self.is_sticky {
                host.is_multiple_of(2)
            } else {
                self.random.chance(0.5)
            };
        match (self.rollout, at_s >= self.change_s) {
            (Rollout::Guard | Rollout::OneNodeFirst, _) | (Rollout::Canary, false) => Variant::None,
            (Rollout::LastStep, true) => Variant::Canary,
            _ if is_chosen => Variant::Canary,
            _ => Variant::Stable,
        }
    }

    /// Returns the record of a request that begins in the second `at_s`, without names and end.
    fn respond(&mut self, sender: &Sender, at_s: u64) -> (Response, Record) {
        let side = self.side(sender.host, at_s);
        let mut response = sender.provokes.unwrap_or(Response::Success);
        let is_exposed = sender.host != HOSTILE && !response.is_from_policy();
        for incident in self
            .incidents
            .iter()
            .filter(|one| is_exposed && one.times_s.contains(&at_s))
        {
            let is_victim = match incident.victims {
                Victims::All => true,
                Victims::Stable => side != Variant::Canary,
                Victims::Host(host) => host == sender.host,
            };
            if is_victim && self.random.chance(incident.share) {
                response = incident.response;
            }
        }

        let slowdown = if at_s >= self.change_s && side != Variant::Stable {
            self.slowdown
        } else {
            1.0
        };
        let record = Record {
            side: if response.is_from_policy() {
                Variant::None
            } else {
                side
            },
            address: Some(IpAddr::V4(Ipv4Addr::new(198, 51, 100, sender.host))),
            ..response.record(self.median_s * slowdown * self.random.log_normal(self.sigma))
        };
        (response, record)
    }

    /// Returns the requests that end in each second, with the index of their node.
    fn requests(&mut self, nodes: &mut [Node], start_s: u64) -> Vec<Vec<(usize, Record)>> {
        let end_s = self.change_s + self.guard_s;
        let mut ended = vec![Vec::new(); end_s as usize];
        let phase = self.random.unit();
        let first_node = self.random.integer(0..NODES as u64) as usize;
        let waves: Vec<f64> = (0..end_s)
            .map(|at_s| 1.0 + 0.2 * (TAU * (at_s as f64 / 170.0 + phase)).sin())
            .collect();
        for sender in std::mem::take(&mut self.senders) {
            let sends =
                |at_s: &u64| sender.times_s.contains(at_s) && sender.seconds.contains(&(at_s % 60));
            for at_s in (0..end_s).filter(sends) {
                let has_load = sender.provokes.is_none() && self.load.0.contains(&at_s);
                let rate =
                    sender.rate * waves[at_s as usize] * if has_load { self.load.1 } else { 1.0 };
                let mut offset_s = -self.random.unit().ln() / rate;
                while offset_s < 1.0 {
                    let spread = if self.is_sticky {
                        0
                    } else {
                        self.random.integer(0..NODES as u64)
                    };
                    let node = (first_node + usize::from(sender.host) + spread as usize) % NODES;
                    let (response, mut record) = self.respond(&sender, at_s);
                    nodes[node].name(&mut record, &sender, response);

                    let ended_ms =
                        at_s * 1000 + (offset_s * 1e3) as u64 + clock::millis(record.duration);
                    record.ended_at = Timestamp::from_millis(start_s * 1000 + ended_ms);
                    if let Some(second) = ended.get_mut((ended_ms / 1000) as usize) {
                        second.push((node, record));
                    }
                    offset_s -= self.random.unit().ln() / rate;
                }
            }
        }
        ended
    }

    /// Returns the harm for which the change is undone, with the seconds since the change.
    fn run(&mut self) -> Option<(u64, Harm)> {
        let start_s = 1_800_000_000 + self.random.integer(0..3_600);
        let change_s = start_s + self.change_s;
        let mut nodes: [Node; NODES] = std::array::from_fn(|_| Node {
            recorder: Recorder::new(CODES),
            history: History::default(),
        });
        for (now_s, requests) in (start_s..).zip(self.requests(&mut nodes, start_s)) {
            for node in &mut nodes {
                node.history.add(Timestamp::from_secs(now_s), None);
                if now_s == change_s {
                    node.history.begin_measurements(self.watcher(), once(ROUTE));
                }
            }
            if now_s > change_s
                && now_s.is_multiple_of(SLICE.as_secs())
                && let Some(harm) = self.judge(&nodes, Some(now_s))
            {
                return Some((now_s - change_s, harm));
            }
            for (node, record) in requests {
                let recorder = &mut nodes[node].recorder;
                recorder.record(recorder.epoch(), record);
            }
            for node in nodes.iter_mut().filter(|node| !node.recorder.is_empty()) {
                node.history
                    .add(Timestamp::from_secs(now_s), Some(&node.recorder.take()));
            }
        }

        for node in &mut nodes {
            node.history.flush();
        }
        self.judge(&nodes, None).map(|harm| (self.guard_s, harm))
    }

    fn watcher(&self) -> Watcher {
        match self.rollout {
            Rollout::Guard | Rollout::OneNodeFirst => Watcher::Guard,
            Rollout::Canary | Rollout::LastStep => Watcher::Canary,
        }
    }

    /// Decides as the leader does for a change that touches neither targets nor policies.
    fn judge(&self, nodes: &[Node], now_s: Option<u64>) -> Option<Harm> {
        let merge = |nodes: &[Node]| {
            let mut sum = Measurement::default();
            for node in nodes {
                sum.merge(&node.history.measurement(self.watcher(), once(ROUTE)));
            }
            sum
        };
        let changed = match self.rollout {
            Rollout::OneNodeFirst => merge(&nodes[..1]),
            _ => merge(nodes),
        };
        let now = now_s.map(Timestamp::from_secs);
        let harms = match self.rollout {
            Rollout::Guard => changed.judge_change(None, now),
            Rollout::OneNodeFirst => changed.judge_change(Some(&merge(&nodes[1..])), now),
            Rollout::Canary => changed.judge_canary(false, now),
            Rollout::LastStep => changed.judge_canary(true, now),
        };
        harms.into_iter().find(|harm| {
            // The records of this model all have the revision 0.
            let is_tied_to_change =
                !harm.may_be_added || changed.has_failed_at_once(0, harm.symptom);
            harm.doubt.is_none() && !harm.failure.is_unreachable && is_tied_to_change
        })
    }
}

struct Node {
    recorder: Recorder,
    history: History,
}

impl Node {
    /// Sets the ids of a record. They stay valid, since so few names never end an epoch.
    fn name(&mut self, record: &mut Record, sender: &Sender, response: Response) {
        record.route = self.recorder.route_id(ROUTE);
        if let Some(consumer) = &sender.consumer
            && !matches!(
                response,
                Response::NoKey | Response::Redirect | Response::Preflight
            )
        {
            record.consumer = self.recorder.consumer_id(consumer);
        }
        if record.verdict == Verdict::Refused {
            record.policy = self.recorder.key_id(if response == Response::Limited {
                "limit"
            } else {
                "keys"
            });
        } else if !response.is_from_policy() {
            record.upstream = self.recorder.key_id(if record.side == Variant::Canary {
                "v2"
            } else {
                "v1"
            });
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Expected {
    Kept,
    Reverted,
}

/// Asserts that at most `percent_max` of the runs end otherwise than expected. `create` gets the
/// generator and the seed of a run, and returns a situation with the name of its kind.
fn measure(
    title: &str,
    expected: Expected,
    percent_max: f64,
    create: impl Fn(Random, u64) -> (&'static str, Situation),
) {
    let runs: u64 = std::env::var("JUDGE_RUNS").map_or(400, |runs| runs.parse().unwrap());
    let salt = title
        .bytes()
        .fold(0, |salt, byte| Random(salt ^ u64::from(byte)).bits());
    let mut kinds = BTreeMap::<&str, u64>::new();
    let mut offenders = Vec::new();
    for seed in 0..runs {
        let (kind, mut situation) = create(Random(Random(salt ^ seed).bits()), seed);
        let revert = situation.run();
        if revert.is_some() != (expected == Expected::Reverted) {
            let Situation {
                rollout,
                rate,
                is_sticky,
                ..
            } = situation;
            *kinds.entry(kind).or_default() += 1;
            offenders.push(format!(
                "seed {seed}: {kind}, {rollout:?}, {rate:.1}/s, sticky {is_sticky}: {revert:?}"
            ));
        }
    }

    let percent = 100.0 * offenders.len() as f64 / runs as f64;
    println!("{title}: {percent:.2} % of {runs} runs (at most {percent_max} %) {kinds:?}");
    for offender in offenders.iter().take(5) {
        println!("  {offender}");
    }
    assert!(percent <= percent_max, "{title}: {percent:.2} %");
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn the_repair_of_an_outage_is_kept() {
    use Response::{NoKey, Redirect, Slow, Status, Timeout, Unavailable, Unreachable};
    // The goal is 0.1 %. Two scanners at once can look like a lockout, as for any harmless change.
    measure(
        "repairs reverted",
        Expected::Kept,
        0.5,
        |mut random, seed| {
            let outage_s = random.integer(30..150);
            let mut it = Situation::new(random, 2.0..60.0, BEFORE_S + outage_s);
            let mut times_s = BEFORE_S..it.change_s;
            let mut share = 1.0;
            let mut failure = it
                .random
                .pick(&[Unavailable, Status(500), Timeout, Unreachable]);
            let kind = match seed % 7 {
                0 => {
                    it.slowdown = it.random.log_uniform(1.0..2.0);
                    "a slower target replaces a dead one"
                }
                1 => {
                    times_s.start = 0;
                    "the route has never worked"
                }
                2 => {
                    it.load = (times_s.clone(), it.random.pick(&[0.3, 2.0]));
                    "clients retry or give up"
                }
                3 => {
                    share = it.random.log_uniform(0.3..0.9);
                    "a part of the requests has failed"
                }
                4 => {
                    failure = it.random.pick(&[NoKey, Redirect, Status(404), Slow]);
                    "an outage without errors"
                }
                5 => {
                    let rest = it.after_change(0);
                    it.add_incident(rest, Victims::All, 0.2, failure);
                    "the repair is incomplete"
                }
                _ => {
                    it.rollout = Rollout::Canary;
                    times_s.end = u64::MAX;
                    "a canary replaces a dead version"
                }
            };
            it.add_incident(times_s, Victims::Stable, share, failure);
            (kind, it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_change_is_kept_during_an_outage_with_another_visible_cause() {
    use Response::{Slow, Status, Timeout, Unavailable, Unreachable};
    // The goal is 0.1 %. Each node learns its own limit for slow responses, so they can disagree
    // near it.
    measure(
        "changes during another outage reverted",
        Expected::Kept,
        1.5,
        |random, seed| {
            let mut it = Situation::new(random, 2.0..60.0, BEFORE_S);
            let mut times_s = it.after_change(40);
            let mut victims = Victims::All;
            let mut failure =
                it.random
                    .pick(&[Unavailable, Status(500), Timeout, Slow, Status(404)]);
            let share = it.random.pick(&[0.5, 0.8, 1.0, 1.0]);
            let kind = match seed % 6 {
                0 | 1 => {
                    times_s.start =
                        it.change_s - it.visible_s(share) - it.random.log_uniform(1.0..60.0) as u64;
                    "it began earlier"
                }
                2 => {
                    failure = Unreachable;
                    "targets are down"
                }
                3 => {
                    it.rollout = Rollout::OneNodeFirst;
                    "unchanged nodes fail alike"
                }
                4 => {
                    it.rollout = Rollout::Canary;
                    "the stable side fails alike"
                }
                _ => {
                    it.rollout = Rollout::Canary;
                    victims = Victims::Stable;
                    failure = it.random.pick(&[Unavailable, Timeout, Unreachable]);
                    "only the stable side fails"
                }
            };
            it.add_incident(times_s, victims, share, failure);
            (kind, it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_hostile_address_does_not_revert_a_harmless_change() {
    use Response::{Fast, Forbidden, Limited, NoKey, Preflight, Slow, Status, Success, Timeout};
    measure(
        "harmless changes with a hostile address reverted",
        Expected::Kept,
        2.0,
        |random, seed| {
            let mut it = Situation::new(random, 2.0..60.0, BEFORE_S);
            it.rollout = it.random.pick(&[
                Rollout::Guard,
                Rollout::Guard,
                Rollout::OneNodeFirst,
                Rollout::Canary,
            ]);

            let after = it.after_change(20);
            let before = 0..after.start;
            let error = it.random.pick(&[Status(500), Timeout]);
            let other = it
                .random
                .pick(&[Slow, NoKey, Status(404), Status(302), Preflight]);
            let kind = match seed % 7 {
                0 => {
                    it.add_attack(after, error);
                    "it provokes errors"
                }
                1 => {
                    it.add_attack(after, other);
                    "it provokes other symptoms"
                }
                2 => {
                    let response = it.random.pick(&[error, other]);
                    it.add_attack(before, Success);
                    it.add_attack(after, response);
                    "it was served before"
                }
                3 => {
                    let response = it.random.pick(&[Success, Fast]);
                    it.add_attack(before, response);
                    "it improves the baseline and leaves"
                }
                4 => {
                    it.add_attack(before, Success);
                    it.add_attack(after, Forbidden);
                    "it is blocked"
                }
                5 => {
                    it.add_attack(ALWAYS, Success).consumer = Some("greedy".to_owned());
                    it.add_attack(after, Limited).consumer = Some("greedy".to_owned());
                    "it exceeds the rate limit of its key"
                }
                _ => {
                    it.add_attack(after.clone(), error);
                    it.add_attack(after, other).seconds = 0..30;
                    "it mixes attacks"
                }
            };
            (kind, it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_hostile_address_does_not_hide_a_lockout() {
    use Response::{Fast, Forbidden, NoKey, Redirect, Status, Success};
    measure(
        "lockouts hidden by a hostile address",
        Expected::Reverted,
        2.0,
        |random, seed| {
            let mut it = Situation::new(random, 2.0..60.0, BEFORE_S);
            let before = 0..it.change_s;
            let after = it.after_change(0);
            let lockout = it.random.pick(&[NoKey, NoKey, Forbidden, Redirect]);
            it.add_incident(after.clone(), Victims::All, 1.0, lockout);

            let failure = it.random.pick(&[lockout, Status(500)]);
            let success = it.random.pick(&[Success, Fast]);
            let (kind, attacks) = match seed % 6 {
                0 => ("its failures stop at the change", vec![(before, failure)]),
                1 => ("its failures go on", vec![(ALWAYS, failure)]),
                2 => ("its failures begin at the change", vec![(after, failure)]),
                3 => (
                    "it feigns an earlier outage",
                    vec![(before.end - 15..u64::MAX, failure)],
                ),
                4 => (
                    "its successes replace those of others",
                    vec![(after, success)],
                ),
                _ => (
                    "it feigns a repair",
                    vec![(before, failure), (after, success)],
                ),
            };
            for (times_s, response) in attacks {
                it.add_attack(times_s, response);
            }
            (kind, it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_harmless_change_is_kept() {
    use Rollout::{Canary, Guard, LastStep, OneNodeFirst};
    measure(
        "harmless changes reverted",
        Expected::Kept,
        2.0,
        |random, seed| {
            let mut it = Situation::new(random, 2.0..60.0, BEFORE_S);
            it.rollout = it
                .random
                .pick(&[Guard, Guard, Guard, OneNodeFirst, Canary, LastStep]);

            let after = it.after_change(40);
            let kind = match seed % 6 {
                0 => "nothing happens",
                1 => {
                    it.load = (after, it.random.pick(&[0.3, 0.5, 2.0]));
                    "the load changes"
                }
                2 => {
                    it.senders[0].times_s = 0..after.start;
                    "the largest client leaves"
                }
                3 => {
                    let response = it.random.pick(&[Response::Unavailable, Response::Slow]);
                    it.add_incident(after.start..after.start + 2, Victims::All, 1.0, response);
                    "the target stumbles for two seconds"
                }
                4 => {
                    it.senders.push(Sender {
                        seconds: 20..24,
                        ..Sender::new(100, 25.0)
                    });
                    it.add_incident(ALWAYS, Victims::Host(100), 0.4, Response::Status(404));
                    "a job looks up missing items each minute"
                }
                _ => {
                    it.slowdown = 1.1;
                    "the latency rises by a tenth"
                }
            };
            (kind, it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn five_more_points_of_errors_are_found_within_90_seconds() {
    measure(
        "five points of errors missed",
        Expected::Reverted,
        5.0,
        |random, _| {
            let mut it = Situation::new(random, 20.0..60.0, BEFORE_S);
            it.guard_s = 90;
            let after = it.after_change(0);
            let failure = it.random.pick(&[
                Response::Status(500),
                Response::Unavailable,
                Response::Timeout,
            ]);
            it.add_incident(after, Victims::All, 0.05, failure);
            ("all clients get errors", it)
        },
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn the_lockout_of_a_small_consumer_is_found() {
    measure(
        "lockouts of a small consumer missed",
        Expected::Reverted,
        8.0,
        |random, seed| {
            let mut it = Situation::new(random, 15.0..60.0, BEFORE_S);
            it.guard_s = 90;
            let rate = it.random.log_uniform(0.5..0.05 * it.rate);
            let (kind, sender) = if seed.is_multiple_of(4) {
                (
                    "it runs a job each minute",
                    Sender {
                        seconds: 10..20,
                        ..Sender::new(100, 6.0 * rate)
                    },
                )
            } else {
                ("it sends all the time", Sender::new(100, rate))
            };
            it.senders.push(Sender {
                consumer: Some("small".to_owned()),
                ..sender
            });

            let after = it.after_change(0);
            it.add_incident(after, Victims::Host(100), 1.0, Response::Forbidden);
            (kind, it)
        },
    );
}
