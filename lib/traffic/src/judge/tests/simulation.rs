//! Simulated guards, canaries and weeks. `JUDGE_RUNS=10000` sets the number of runs, and
//! `--no-capture` shows the results.

use std::sync::Arc;

use base::clock::Timestamp;

use super::*;
use crate::judge::responses::Key;

/// Random numbers (SplitMix64).
struct Random(u64);

impl Random {
    /// A number between 0 and 1.
    fn share(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The number of events in a time in which `mean` events happen on average (Poisson).
    fn events(&mut self, mean: f64) -> u64 {
        if mean > 50.0 {
            // The normal distribution, from the sum of 12 random numbers.
            let deviations: f64 = (0..12).map(|_| self.share()).sum::<f64>() - 6.0;
            #[allow(clippy::cast_possible_truncation, reason = "the number is small")]
            return (mean + deviations * mean.sqrt()).round().max(0.0) as u64;
        }

        let mut events = 0;
        let mut chance = (-mean).exp();
        let mut left = self.share();
        while left > chance && events < 1_000 {
            left -= chance;
            events += 1;
            chance *= mean / events as f64;
        }
        events
    }
}

/// The time of the change, and the length of the guard or step.
const CHANGE_S: u64 = START_S + 300;
const GUARD_S: u64 = 300;
/// The address of the attacker.
const HOSTILE: u8 = 255;

/// What happens to the ordinary clients in a slice.
#[derive(Clone, Copy, Default)]
struct Weather {
    /// Additional shares of their requests, by symptom.
    errors: f64,
    refused: f64,
    slow: f64,
    is_unreachable: bool,
    /// The number of refused requests from many other addresses, for each usual request.
    flood: f64,
}

/// A route with 1 to 20 clients of different sizes. Its rate drifts by 20 %, and half of its
/// requests fail for 2 s about every 10 minutes.
struct Model {
    random: Random,
    requests_per_s: f64,
    clients: Vec<f64>,
    errors: f64,
    client_errors: f64,
    /// The phase of the drift, whose cycle takes 10 minutes.
    phase: f64,
    bursts_s: Vec<u64>,
}

impl Model {
    /// The rate is between `rate_min` and 1,000 requests a second (log-uniform).
    fn new(seed: u64, rate_min: f64) -> Self {
        let mut random = Random(seed);
        let count = [1, 2, 5, 20][usize::try_from(seed % 4).unwrap()];
        let weights: Vec<f64> = (0..count).map(|_| 1.0 + 2.0 * random.share()).collect();
        Self {
            requests_per_s: rate_min * (1_000.0 / rate_min).powf(random.share()),
            clients: weights
                .iter()
                .map(|weight| weight / weights.iter().sum::<f64>())
                .collect(),
            errors: 0.02 * random.share(),
            client_errors: 0.1 * random.share(),
            phase: random.share(),
            bursts_s: (START_S..CHANGE_S + GUARD_S)
                .filter(|_| random.share() < 1.0 / 600.0)
                .collect(),
            random,
        }
    }

    fn add(&mut self, history: &mut History, key: Key, symptom: Option<Symptom>, mean: f64) {
        let failure = symptom.map(|_| key.failure.clone().unwrap_or_default());
        let count = u32::try_from(self.random.events(mean)).unwrap();
        if count > 0 {
            history.add_row(
                ROUTE,
                Key {
                    symptom,
                    failure,
                    ..key
                },
                count,
            );
        }
    }

    /// Adds a slice with a `part` of the traffic.
    fn serve(
        &mut self,
        history: &mut History,
        at_s: u64,
        (side, part): (Variant, f64),
        weather: Weather,
    ) {
        history.add(Timestamp::from_secs(at_s), None);
        let drift = 0.2 * ((at_s as f64 / 600.0 + self.phase) * std::f64::consts::TAU).sin();
        let all = 3.0 * part * self.requests_per_s * (1.0 + drift);
        let is_burst = |at_s: &u64| {
            self.bursts_s
                .iter()
                .any(|start_s| (*start_s..start_s + 2).contains(at_s))
        };
        let burst = (at_s..at_s + SLICE_S).filter(is_burst).count() as f64 / 6.0;
        for (number, weight) in (1..).zip(self.clients.clone()) {
            let key = Key {
                address: Some(address(number)),
                side,
                ..Key::default()
            };
            let admitted = all * weight * (1.0 - weather.refused);
            let working = admitted * (1.0 - weather.errors);
            let answered = working * (1.0 - burst) * (1.0 - self.errors);
            let good = answered * (1.0 - self.client_errors);
            let slow = good * (0.01 + 0.99 * weather.slow);
            let down = Arc::new(Failure {
                is_unreachable: weather.is_unreachable,
                ..Failure::default()
            });
            self.add(
                history,
                Key {
                    failure: Some(down),
                    ..key.clone()
                },
                Some(Symptom::Errors),
                admitted - working,
            );

            self.add(
                history,
                key.clone(),
                Some(Symptom::Errors),
                working - answered,
            );
            self.add(
                history,
                key.clone(),
                Some(Symptom::ClientErrors),
                all * weight - admitted + answered - good,
            );
            self.add(history, key.clone(), Some(Symptom::Slow), slow);
            self.add(history, key, None, good - slow);
        }

        self.add(
            history,
            Key::default(),
            Some(Symptom::ClientErrors),
            all * weather.flood,
        );
    }

    /// Runs a guard of `seconds`, and returns `true` if it reverts a change that has not touched
    /// the targets.
    fn is_reverted(
        &mut self,
        seconds: u64,
        mut slice: impl FnMut(&mut Self, &mut History, u64),
    ) -> bool {
        let mut history = History::default();
        for at_s in (START_S..CHANGE_S).step_by(3) {
            slice(self, &mut history, at_s);
        }
        history.begin_measurements(Watcher::Guard, [ROUTE].into_iter());

        let is_harmful = |history: &mut History, now_s: Option<u64>| {
            history.flush();
            reverts(
                &history
                    .measurement(Watcher::Guard, [ROUTE].into_iter())
                    .judge_change(None, now_s.map(Timestamp::from_secs)),
            )
        };
        (CHANGE_S..CHANGE_S + seconds).step_by(3).any(|at_s| {
            slice(self, &mut history, at_s);
            is_harmful(&mut history, Some(at_s + SLICE_S))
        }) || (seconds == GUARD_S && is_harmful(&mut history, None))
    }

    fn is_reverted_in(&mut self, seconds: u64, weather: impl Fn(u64) -> Weather) -> bool {
        self.is_reverted(seconds, |model, history, at_s| {
            model.serve(history, at_s, ALL, weather(at_s))
        })
    }

    /// Chooses the traffic that one address sends before the change, and from some time after it:
    /// for each, any mix of outcomes, at up to 30 times the rate of the other clients. Before the
    /// change, it has at most as many successes as they have, or it would be the route's main
    /// client.
    fn attacker(&mut self) -> impl Fn(&mut Self, &mut History, u64) + use<> {
        let mut mix = |successes_max: f64| {
            [
                Some(Symptom::Errors),
                Some(Symptom::ClientErrors),
                Some(Symptom::Redirects),
                Some(Symptom::Slow),
                None,
            ]
            .map(|symptom| {
                let max = if matches!(symptom, None | Some(Symptom::Slow | Symptom::Redirects)) {
                    successes_max
                } else {
                    30.0
                };
                let factor = 0.03 * (max / 0.03).powf(self.random.share());
                (
                    symptom,
                    if self.random.share() < 0.4 {
                        factor
                    } else {
                        0.0
                    },
                )
            })
        };
        let before = mix(0.3);
        let after = mix(30.0);
        let turn_s = CHANGE_S as f64 - 10.0 + 30.0 * self.random.share();
        move |model, history, at_s| {
            for (symptom, factor) in if (at_s as f64) < turn_s {
                before
            } else {
                after
            } {
                let key = Key {
                    address: Some(address(HOSTILE)),
                    ..Key::default()
                };
                model.add(history, key, symptom, 3.0 * factor * model.requests_per_s);
            }
        }
    }
}

const ALL: (Variant, f64) = (Variant::None, 1.0);

fn reverts(harms: &[Harm]) -> bool {
    harms
        .iter()
        .any(|harm| harm.doubt.is_none() && !harm.may_be_added && !harm.failure.is_unreachable)
}

/// Returns and prints the percentage of seeds for which `run` is true.
fn percentage(name: &str, run: impl Fn(u64) -> bool) -> f64 {
    let runs = std::env::var("JUDGE_RUNS").map_or(100, |runs| runs.parse::<u64>().unwrap());
    let found: Vec<u64> = (0..runs).filter(|seed| run(*seed)).collect();
    let percent = 100.0 * found.len() as f64 / runs as f64;
    println!(
        "{name}: {percent:.2} % of {runs}, such as the seeds {:?}",
        &found[..found.len().min(8)]
    );
    percent
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn at_most_2_percent_of_harmless_changes_are_reverted() {
    let run = |seed| {
        let mut model = Model::new(seed, 1.0);
        // In one guard of ten, a flood triples the traffic.
        let flood_s = CHANGE_S as f64 + model.random.share() * 10.0 * GUARD_S as f64;
        let flood = |at_s| if at_s as f64 >= flood_s { 2.0 } else { 0.0 };
        model.is_reverted_in(GUARD_S, |at_s| Weather {
            flood: flood(at_s),
            ..Weather::default()
        })
    };
    assert!(percentage("harmless changes reverted", run) <= 2.0);
}

#[test]
fn at_least_95_percent_of_changes_with_5_points_of_errors_are_reverted_within_90_seconds() {
    let weather = |at_s| Weather {
        errors: if at_s >= CHANGE_S { 0.05 } else { 0.0 },
        ..Weather::default()
    };
    let run = |seed| !Model::new(seed, 20.0).is_reverted_in(90, weather);
    assert!(percentage("harmful changes missed", run) <= 5.0);
}

/// Returns an outage of 30 to 100 % of the requests, and its start: 6 s to 5 minutes before the
/// change.
fn outage(model: &mut Model) -> (Weather, u64) {
    let part = if model.random.share() < 0.5 {
        1.0
    } else {
        0.3 + 0.7 * model.random.share()
    };
    let weather = if model.random.share() < 0.7 {
        Weather {
            errors: part,
            ..Weather::default()
        }
    } else {
        Weather {
            refused: part,
            ..Weather::default()
        }
    };
    #[allow(clippy::cast_possible_truncation, reason = "the number is small")]
    let lasted_s = (6.0 * 50.0_f64.powf(model.random.share())) as u64;
    (weather, CHANGE_S - lasted_s)
}

/// True if a guard reverts the repair of an outage. The repair may be slow or incomplete.
fn is_repair_reverted(seed: u64) -> bool {
    let mut model = Model::new(seed, 5.0);
    let (outage, since_s) = outage(&mut model);
    let [errors, refused] = [(); 2].map(|()| 0.08 * model.random.share());
    let repaired = Weather {
        errors,
        refused,
        slow: model.random.share(),
        ..Weather::default()
    };
    model.is_reverted_in(GUARD_S, |at_s| match at_s {
        CHANGE_S.. => repaired,
        _ if at_s >= since_s => outage,
        _ => Weather::default(),
    })
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn the_repair_of_an_outage_is_not_reverted_even_if_it_is_slow_or_incomplete() {
    assert!(percentage("repairs reverted", is_repair_reverted) <= 0.1);
}

#[test]
fn the_slow_repair_of_a_partial_outage_of_a_quiet_route_is_not_reverted() {
    // 5 to 10 requests a second, of which about a third fail for 10 to 70 s.
    for seed in [693, 913, 937] {
        assert!(!is_repair_reverted(seed), "seed {seed}");
    }
}

#[test]
fn an_outage_that_has_ended_rarely_excuses_a_slow_change_of_a_quiet_route() {
    let outage_s = CHANGE_S - 60..CHANGE_S - 24;
    let weather = |at_s| Weather {
        errors: if outage_s.contains(&at_s) { 0.2 } else { 0.0 },
        slow: if at_s >= CHANGE_S { 1.0 } else { 0.0 },
        ..Weather::default()
    };
    let is_kept = |seed: &u64| {
        let mut model = Model {
            requests_per_s: 5.0,
            errors: 0.02,
            ..Model::new(*seed, 5.0)
        };
        !model.is_reverted_in(GUARD_S, weather)
    };
    let kept = Vec::from_iter((0..30).filter(is_kept));
    assert!(kept.len() <= 3, "seeds {kept:?}");
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_change_during_an_outage_that_began_earlier_is_not_reverted() {
    let run = |seed| {
        let mut model = Model::new(seed, 5.0);
        let (outage, since_s) = outage(&mut model);
        model.is_reverted_in(GUARD_S, |at_s| {
            if at_s >= since_s {
                outage
            } else {
                Weather::default()
            }
        })
    };
    assert!(percentage("changes reverted for an earlier outage", run) <= 0.1);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn mild_trouble_before_a_change_hides_at_most_2_percent_of_lockouts_of_quiet_routes() {
    for (name, trouble) in [
        (
            "slowness",
            Weather {
                slow: 1.0,
                ..Weather::default()
            },
        ),
        (
            "errors",
            Weather {
                errors: 0.2,
                ..Weather::default()
            },
        ),
    ] {
        let run = |seed| {
            let mut model = Model {
                requests_per_s: 2.0,
                ..Model::new(seed, 1.0)
            };
            !model.is_reverted_in(GUARD_S, |at_s| match at_s {
                CHANGE_S.. => Weather {
                    refused: 1.0,
                    ..Weather::default()
                },
                _ if at_s >= CHANGE_S - 6 => trouble,
                _ => Weather::default(),
            })
        };
        assert!(percentage(&format!("lockouts hidden by earlier {name}"), run) <= 2.0);
    }
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_change_is_not_reverted_for_targets_that_go_down() {
    let run = |seed| {
        let mut model = Model::new(seed, 1.0);
        let errors = if seed & 4 == 0 { 1.0 } else { 0.5 };
        let since_s = CHANGE_S + seed * 7 % GUARD_S;
        let down = Weather {
            errors,
            is_unreachable: true,
            ..Weather::default()
        };
        model.is_reverted_in(GUARD_S, |at_s| {
            if at_s >= since_s {
                down
            } else {
                Weather::default()
            }
        })
    };
    assert!(percentage("changes reverted for dead targets", run) <= 0.1);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_change_on_one_node_is_not_reverted_if_the_other_nodes_fail_alike() {
    let run = |seed| {
        let mut model = Model::new(seed, 5.0);
        let mut nodes = [(); 2].map(|()| History::default());
        let (outage, _) = outage(&mut model);
        let since_s = CHANGE_S + seed * 7 % 60;
        (START_S..CHANGE_S + 90).step_by(3).any(|at_s| {
            for (history, part) in nodes.iter_mut().zip([1.0 / 3.0, 2.0 / 3.0]) {
                if at_s == CHANGE_S {
                    history.begin_measurements(Watcher::Guard, [ROUTE].into_iter());
                }
                let weather = if at_s >= since_s {
                    outage
                } else {
                    Weather::default()
                };
                model.serve(history, at_s, (Variant::None, part), weather);
                history.flush();
            }
            let [first, others] = nodes
                .each_ref()
                .map(|node| node.measurement(Watcher::Guard, [ROUTE].into_iter()));
            reverts(&first.judge_change(Some(&others), Some(Timestamp::from_secs(at_s + SLICE_S))))
                || (at_s + SLICE_S == CHANGE_S + 90
                    && reverts(&first.judge_change(Some(&others), None)))
        })
    };
    assert!(percentage("changes on one node reverted for an outage of all", run) <= 0.1);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn one_hostile_address_reverts_at_most_2_percent_of_harmless_changes() {
    let run = |seed| {
        let mut model = Model::new(seed, 1.0);
        let attack = model.attacker();
        model.is_reverted(GUARD_S, |model, history, at_s| {
            model.serve(history, at_s, ALL, Weather::default());
            attack(model, history, at_s);
        })
    };
    assert!(percentage("harmless changes reverted by an attacker", run) <= 2.0);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn one_hostile_address_hides_at_most_2_percent_of_lockouts() {
    let run = |seed| {
        // If a route has two addresses and one is refused, nobody can tell which is the attacker.
        let mut model = Model::new(
            if seed % 4 == 0 {
                seed + 1_000_001
            } else {
                seed
            },
            2.0,
        );
        let attack = model.attacker();
        let refused = if seed & 4 == 0 { 1.0 } else { 0.6 };
        !model.is_reverted(GUARD_S, |model, history, at_s| {
            let refused = if at_s >= CHANGE_S { refused } else { 0.0 };
            model.serve(
                history,
                at_s,
                ALL,
                Weather {
                    refused,
                    ..Weather::default()
                },
            );
            attack(model, history, at_s);
        })
    };
    assert!(percentage("lockouts hidden by an attacker", run) <= 2.0);
}

/// True if a canary with a `part` of the traffic fails in a step. `weather` returns the conditions
/// of the stable side and of the canary, by the seconds since the start.
fn has_failed(mut model: Model, part: f64, weather: impl Fn(u64) -> [Weather; 2]) -> bool {
    let mut history = History::default();
    history.add(Timestamp::from_secs(CHANGE_S - SLICE_S), None);
    history.begin_measurements(Watcher::Canary, [ROUTE].into_iter());
    (CHANGE_S..CHANGE_S + GUARD_S).step_by(3).any(|at_s| {
        let [stable, canary] = weather(at_s - CHANGE_S);
        model.serve(&mut history, at_s, (Variant::Stable, 1.0 - part), stable);
        model.serve(&mut history, at_s, (Variant::Canary, part), canary);
        history.flush();
        let measurement = history.measurement(Watcher::Canary, [ROUTE].into_iter());
        reverts(&measurement.judge_canary(false, Some(Timestamp::from_secs(at_s + SLICE_S))))
            || (at_s + SLICE_S == CHANGE_S + GUARD_S
                && reverts(&measurement.judge_canary(false, None)))
    })
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_shared_outage_fails_no_canary() {
    let weather = |at_s| {
        [Weather {
            errors: if (60..120).contains(&at_s) { 0.6 } else { 0.0 },
            ..Weather::default()
        }; 2]
    };
    let run = |seed| {
        has_failed(
            Model::new(seed, 1.0),
            if seed & 4 == 0 { 0.05 } else { 0.5 },
            weather,
        )
    };
    assert!(percentage("harmless canaries failed", run) <= 0.1);
}

#[test]
fn at_least_95_percent_of_canaries_with_5_points_of_errors_fail_at_a_quarter_of_the_traffic() {
    let weather = |_| {
        [
            Weather::default(),
            Weather {
                errors: 0.05,
                ..Weather::default()
            },
        ]
    };
    let run = |seed| !has_failed(Model::new(seed, 20.0), 0.25, weather);
    assert!(percentage("harmful canaries missed", run) <= 5.0);
}

/// Simulates a week of a route with a daily rhythm, random failures, scanners and bursts of errors.
/// Returns the number of alarms.
fn false_alarms(requests_per_s: f64, failures: f64, seed: u64) -> usize {
    const WEEK_S: u64 = 7 * 86_400;
    let mut model = Model::new(seed, 1.0);
    let mut history = History::default();
    let mut alarms = 0;
    let mut scanner = (0, 0.0, None);
    let mut burst_s = 0.0..0.0;
    for at_s in (START_S..START_S + WEEK_S).step_by(3) {
        let time = at_s as f64;
        let random = &mut model.random;
        // A burst of 2 s begins every 10 minutes on average, and a scanner every hour. Half of them
        // have many addresses.
        let spilled_s = (burst_s.end - time).max(0.0);
        if random.share() < 3.0 / 600.0 {
            let start = time + 3.0 * random.share();
            burst_s = start..start + 2.0;
        }

        let own_s = if burst_s.start >= time {
            burst_s.end.min(time + 3.0) - burst_s.start
        } else {
            0.0
        };
        if random.share() < 3.0 / 3_600.0 {
            let mean = 3.0 * requests_per_s * 10.0_f64.powf(2.0 * random.share() - 1.0);
            scanner = (
                at_s + 300,
                mean,
                (random.share() < 0.5).then(|| address(HOSTILE)),
            );
        }

        let mean =
            3.0 * requests_per_s * (1.0 + 0.8 * (time / 86_400.0 * std::f64::consts::TAU).sin());
        let working = mean * (1.0 - (spilled_s + own_s) / 3.0).max(0.0);
        for (address, symptom, mean) in [
            (None, None, working * (1.0 - 3.0 * failures)),
            (
                None,
                Some(Symptom::Errors),
                mean - working * (1.0 - failures),
            ),
            (None, Some(Symptom::ClientErrors), working * failures),
            (None, Some(Symptom::Slow), working * failures),
            (
                scanner.2,
                Some(Symptom::ClientErrors),
                if at_s < scanner.0 { scanner.1 } else { 0.0 },
            ),
        ] {
            model.add(
                &mut history,
                Key {
                    address,
                    ..Key::default()
                },
                symptom,
                mean,
            );
        }

        let now_s = at_s + SLICE_S;
        history.add(Timestamp::from_secs(now_s), None);
        if history
            .suspects(Timestamp::from_secs(now_s))
            .next()
            .is_some()
            && Regression::find(
                &history.series(ROUTE).unwrap(),
                Timestamp::from_secs(now_s),
                &[],
            )
            .is_some_and(|found| !found.harm.may_be_added)
        {
            alarms += 1;
            history.accept(ROUTE);
        }
    }
    alarms
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn harmless_traffic_raises_at_most_one_alarm_in_a_week() {
    for (seed, (requests_per_s, failures)) in
        (1..).zip([(0.5, 0.01), (5.0, 0.0), (20.0, 0.03), (500.0, 0.002)])
    {
        let alarms = false_alarms(requests_per_s, failures, seed);
        println!("{requests_per_s} requests/s: {alarms} alarms");
        assert!(alarms <= 1, "{requests_per_s} requests/s: {alarms} alarms");
    }
}
