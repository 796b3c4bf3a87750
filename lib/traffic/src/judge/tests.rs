mod rollout;
mod simulation;
mod switches;

use std::{net::IpAddr, time::Duration};

use base::clock::Timestamp;

use super::*;
use crate::{Counts, Fault, Parts, Record, Recorder, Variant};

const ROUTE: &str = "a";
const START_S: u64 = 1_800_000_000;

fn address(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

/// The requests of one client in a second.
#[derive(Debug, Clone, Copy)]
struct Load {
    count: u32,
    status: u16,
    ms: u64,
    address: u8,
    consumer: Option<&'static str>,
    side: Variant,
    is_preflight: bool,
    revision: u64,
    is_switched_off: bool,
}

/// The gateway itself makes the statuses 401, 403, 429 and 508, and 502 for a refused connection.
const fn load(count: u32, status: u16) -> Load {
    Load {
        count,
        status,
        ms: 5,
        address: 1,
        consumer: None,
        side: Variant::None,
        is_preflight: false,
        revision: 0,
        is_switched_off: false,
    }
}

impl Load {
    const fn from(self, address: u8) -> Self {
        Self { address, ..self }
    }

    const fn by(self, consumer: &'static str) -> Self {
        Self {
            consumer: Some(consumer),
            ..self
        }
    }

    const fn taking(self, ms: u64) -> Self {
        Self { ms, ..self }
    }

    fn record(self, route: u32, consumer: u32) -> Record {
        let (code, fault) = match self.status {
            401 | 403 | 429 | 508 => (1, Some(Fault::Client)),
            502 => (2, Some(Fault::Unreachable)),
            _ => (0, None),
        };
        let Self {
            status,
            side,
            is_preflight,
            revision,
            is_switched_off,
            ..
        } = self;
        let duration_us = self.ms * 1_000;
        let address = Some(address(self.address));
        Record {
            route,
            consumer,
            status,
            code,
            fault,
            side,
            is_preflight,
            revision,
            is_switched_off,
            duration: Duration::from_micros(duration_us),
            address,
            ..Record::default()
        }
    }
}

const GOOD: &[Load] = &[load(10, 200)];

/// The traffic of one route, with a clock.
struct Route {
    history: History,
    now_s: u64,
}

impl Route {
    fn new() -> Self {
        Self {
            history: History::default(),
            now_s: START_S,
        }
    }

    fn serve(&mut self, seconds: u64, loads: &[Load]) -> &mut Self {
        let mut recorder = Recorder::new(&["refused", "connect_refused"]);
        for _ in 0..seconds {
            for load in loads {
                let consumer = load.consumer.map_or(0, |name| recorder.consumer_id(name));
                let policy = if matches!(load.status, 401 | 403 | 429) {
                    recorder.key_id("keys")
                } else {
                    0
                };
                let record = Record {
                    policy,
                    ..load.record(recorder.route_id(ROUTE), consumer)
                };
                for _ in 0..load.count {
                    recorder.record(recorder.epoch(), record);
                }
            }
            self.history
                .add(Timestamp::from_secs(self.now_s), Some(&recorder.take()));
            self.now_s += 1;
        }
        self.history.add(Timestamp::from_secs(self.now_s), None);
        self
    }

    fn series(&self) -> Responses {
        self.history.series(ROUTE).unwrap()
    }

    /// Returns a regression that scanners can't explain.
    fn judge(&self) -> Option<Regression> {
        self.judge_with_scanners()
            .filter(|found| !found.harm.may_be_added)
    }

    fn judge_with_scanners(&self) -> Option<Regression> {
        let found = Regression::find(&self.series(), Timestamp::from_secs(self.now_s), &[])?;
        assert_eq!(
            self.history
                .suspects(Timestamp::from_secs(self.now_s))
                .count(),
            1
        );
        Some(found)
    }

    /// Serves as the doctor watches: the incident is updated, and kept out of the baseline.
    fn watch(&mut self, found: &mut Regression, seconds: u64, loads: &[Load]) -> &mut Self {
        for _ in 0..seconds / SLICE_S {
            self.history
                .exclude(ROUTE, found.since..Timestamp::from_secs(self.now_s));
            self.serve(SLICE_S, loads);
            found.update(&self.series(), Timestamp::from_secs(self.now_s));
        }
        self
    }
}

#[test]
fn only_a_deleted_route_is_forgotten_after_a_quarter_of_an_hour() {
    for (idle_s, exists, is_kept) in [
        (600, false, true),
        (1_000, true, true),
        (1_000, false, false),
    ] {
        let mut route = Route::new();
        route.serve(60, GOOD).serve(idle_s, &[]);
        let now = Timestamp::from_secs(route.now_s);
        route.history.forget_deleted_routes(now, |_| exists);
        assert_eq!(route.history.series(ROUTE).is_some(), is_kept, "{idle_s} s");
    }
}

#[test]
fn whatever_replaces_the_successes_is_found_within_18_seconds() {
    for (bad, symptom) in [
        (&[load(10, 502)][..], Symptom::Errors),
        (&[load(5, 200), load(5, 500)], Symptom::Errors),
        (&[load(10, 401)], Symptom::ClientErrors),
        (&[load(10, 508)], Symptom::ClientErrors),
        (&[load(4, 200), load(6, 429)], Symptom::ClientErrors),
        (&[load(50, 308)], Symptom::Redirects),
        (&[load(10, 200).taking(400)], Symptom::Slow),
    ] {
        let found = Route::new().serve(30, GOOD).serve(18, bad).judge().unwrap();
        assert_eq!(
            (found.harm.symptom, found.since.as_secs(), found.harm.usual),
            (symptom, START_S + 30, 0.0),
            "{bad:?}"
        );
    }
}

#[test]
fn a_scanner_and_a_steady_share_of_client_errors_are_harmless() {
    assert_eq!(
        Route::new()
            .serve(60, GOOD)
            .serve(30, &[load(10, 200), load(90, 401)])
            .judge(),
        None
    );
    assert_eq!(
        Route::new()
            .serve(90, &[load(5, 200), load(5, 404)])
            .judge(),
        None
    );
    assert_eq!(
        Route::new()
            .serve(60, GOOD)
            .serve(30, &[load(10, 200), load(7, 401).taking(300)])
            .judge(),
        None
    );
}

#[test]
fn a_lockout_that_retries_hide_is_found_by_its_share() {
    let served = [1, 2, 3].map(|address| load(4, 200).from(address));
    let locked_out = |count, status| [4, 5].map(|address| load(count, status).from(address));
    let mut route = Route::new();
    route.serve(60, &[&served[..], &locked_out(2, 200)].concat());
    route.serve(21, &[&served[..], &locked_out(10, 401)].concat());

    let harm = route.judge_with_scanners().unwrap().harm;
    assert!(harm.may_be_added && harm.share > 0.6, "{harm:?}");
}

#[test]
fn scanners_fake_no_lockout_while_the_clients_pause() {
    let scanners = [load(5, 401).from(2), load(5, 401).from(3)];
    assert_eq!(
        Route::new()
            .serve(60, &[GOOD, &scanners].concat())
            .serve(90, &scanners)
            .judge(),
        None
    );
    assert_eq!(
        Route::new()
            .serve(60, GOOD)
            .serve(90, &[load(15, 404).from(2)])
            .judge(),
        None
    );
}

#[test]
fn a_scanner_hides_neither_a_lockout_nor_its_end() {
    let scanner = load(990, 401).from(2);
    let mut route = Route::new();
    let mut found = route
        .serve(60, &[load(10, 200), scanner])
        .serve(18, &[load(10, 401), scanner])
        .judge()
        .unwrap();
    assert_eq!(
        (found.harm.symptom, found.since.as_secs()),
        (Symptom::ClientErrors, START_S + 60)
    );
    route.watch(&mut found, 15, &[load(10, 200), load(2_000, 401).from(3)]);
    assert_eq!(found.ended_at.map(Timestamp::as_secs), Some(START_S + 78));
}

#[test]
fn a_route_that_fails_from_its_start_is_found() {
    let found = Route::new()
        .serve(15, &[load(5, 200), load(5, 500)])
        .judge()
        .unwrap();
    assert_eq!((found.has_baseline, found.harm.share), (false, 0.5));
}

#[test]
fn a_regression_lasts_until_the_recovery_and_is_no_baseline() {
    for (bad, reason) in [
        (&[load(10, 401)], Some("refused")),
        (&[load(10, 200).taking(400)], None),
    ] {
        let mut route = Route::new();
        let mut found = route.serve(60, GOOD).serve(15, bad).judge().unwrap();
        assert_eq!(found.harm.failure.reason.as_deref(), reason);
        route
            .watch(&mut found, 7_200, bad)
            .watch(&mut found, 600, &[]);
        assert_eq!(
            (found.harm.share, found.ended_at.map(Timestamp::as_secs)),
            (1.0, None)
        );

        route.watch(&mut found, 15, GOOD);
        assert_eq!(
            (
                found.harm.share,
                found.peak(),
                found.ended_at.map(Timestamp::as_secs)
            ),
            (0.0, 1.0, Some(START_S + 7_275))
        );

        route
            .history
            .exclude(ROUTE, found.since..Timestamp::from_secs(START_S + 7_275));
        route.serve(15, bad);
        let earlier = found.since..Timestamp::from_secs(START_S + 7_275);
        let again = Regression::find(
            &route.series(),
            Timestamp::from_secs(route.now_s),
            &[earlier],
        )
        .unwrap();
        assert_eq!(
            (again.since.as_secs(), again.harm.usual),
            (START_S + 7_890, 0.0)
        );
    }
}

#[test]
fn a_failure_that_replaces_another_has_its_own_start() {
    let mut route = Route::new();
    route.serve(60, GOOD).serve(15, &[load(10, 502)]);
    let mut found = route.judge().unwrap();

    route.watch(&mut found, 21, &[load(10, 500)]);
    assert_eq!(found.harm.failure.status, Some(500));
    assert_eq!(
        found.failure_since(&route.series()).map(Timestamp::as_secs),
        Some(START_S + 75)
    );
    assert!(!found.is_displaced(&route.series()));

    route.watch(&mut found, 18, &[load(10, 403)]);
    assert!(found.is_displaced(&route.series()));
}

#[test]
fn accepted_traffic_is_the_new_baseline() {
    for bad in [
        &[load(10, 500)],
        &[load(10, 401)],
        &[load(10, 200).taking(400)],
    ] {
        let mut route = Route::new();
        route.serve(60, GOOD).serve(15, bad).history.accept(ROUTE);
        assert!(
            (0..40).all(|_| route.serve(3, bad).judge().is_none()),
            "{bad:?}"
        );
    }
}

#[test]
fn a_quiet_night_keeps_the_baseline() {
    let found = Route::new()
        .serve(60, GOOD)
        .serve(8 * 3_600, &[])
        .serve(18, &[load(10, 401)])
        .judge();
    assert_eq!(found.unwrap().harm.symptom, Symptom::ClientErrors);
}

#[test]
fn a_creeping_latency_is_found() {
    let mut route = Route::new();
    route.serve(120, &[load(10, 200).taking(50)]);
    let found = (0..120).find(|number| {
        #[allow(clippy::cast_possible_truncation, reason = "the number is small")]
        let ms = (50.0 * 1.5_f64.powf(f64::from(*number) / 20.0)) as u64;
        route
            .serve(3, &[load(10, 200).taking(ms)])
            .judge()
            .is_some()
    });
    assert!(found.is_some_and(|slices| slices < 60), "{found:?}");
}

#[test]
fn a_locked_out_consumer_is_named() {
    let others = load(40, 200).by("big");
    let mut route = Route::new();
    let found = route
        .serve(60, &[others, load(1, 200).by("small")])
        .serve(27, &[others, load(1, 403).by("small")]);
    let harm = found.judge().unwrap().harm;
    assert_eq!(
        (harm.consumer.as_deref(), harm.is_minor, harm.share),
        (Some("small"), true, 1.0)
    );
}

fn stored(seconds: u32, loads: &[Load]) -> Counts {
    let mut counts = Counts::new(&["refused", "connect_refused"]);
    for load in loads {
        let record = load.record(
            counts.route_id(if load.status == 410 {
                crate::NONE
            } else {
                ROUTE
            }),
            0,
        );
        for _ in 0..load.count * seconds {
            counts.count(&record);
        }
    }
    counts
}

#[test]
fn stored_statistics_are_the_baseline_after_a_long_stop() {
    // The route has had requests in only one of the minutes.
    let summaries = [(0..60, GOOD), (60..3_600, &[][..])].map(|(times_s, loads)| {
        stored(60, loads).summary(Timestamp::range_from_secs(times_s), Parts::ALL)
    });
    for (bad, symptom) in [
        (&[load(4, 200), load(6, 401)][..], Symptom::ClientErrors),
        (&[load(10, 200).taking(400)], Symptom::Slow),
    ] {
        let mut route = Route::new();
        route
            .history
            .restore(&summaries, Timestamp::from_secs(START_S));
        let found = route.serve(18, bad).judge();
        assert_eq!(found.map(|found| found.harm.symptom), Some(symptom));
    }
}

#[test]
fn stored_statistics_are_compared_by_the_same_rules() {
    let worse = |after: &[Load]| {
        let found = compare_stored(
            (&stored(60, GOOD), Duration::from_secs(60)),
            (&stored(60, after), Duration::from_secs(60)),
            &[],
        );
        found.get(ROUTE).map(|harm| harm.symptom)
    };
    assert_eq!(worse(&[load(9, 200), load(1, 502)]), Some(Symptom::Errors));
    assert_eq!(worse(&[load(10, 401)]), Some(Symptom::ClientErrors));
    assert_eq!(worse(&[load(10, 308)]), Some(Symptom::Redirects));
    assert_eq!(worse(&[load(10, 200).taking(400)]), Some(Symptom::Slow));
    assert_eq!(
        [worse(&[load(10, 200), load(10, 401)]), worse(&[])],
        [None, None]
    );
}

#[test]
fn stored_statistics_of_routes_that_exchange_requests_are_compared_as_a_sum() {
    let worse = |receiver: &str, status: u16, pools: &[Vec<String>]| {
        let mut after = Counts::new(&["refused", "connect_refused"]);
        let record = load(10, status).record(after.route_id(receiver), 0);
        for _ in 0..600 {
            after.count(&record);
        }

        let minute = Duration::from_secs(60);
        let found = compare_stored((&stored(60, GOOD), minute), (&after, minute), pools);
        Vec::from_iter(found.into_keys())
    };
    for (receiver, status) in [("new", 401), ("new", 502), (crate::NONE, 410)] {
        let pools = [vec![ROUTE.to_owned(), receiver.to_owned()]];
        assert_eq!(worse(receiver, status, &pools), [receiver]);
        assert!(worse(receiver, status, &[]).is_empty());
        assert!(worse(receiver, 200, &pools).is_empty());
    }
}

#[test]
fn refusals_that_leave_no_success_are_worse_also_after_a_short_baseline() {
    let is_worse = |after: &[Load]| {
        let before = (&stored(3, GOOD), Duration::from_secs(600));
        let after = (&stored(3, after), Duration::from_secs(10));
        !compare_stored(before, after, &[]).is_empty()
    };
    assert!(is_worse(&[load(10, 401)]));
    assert!(!is_worse(&[load(10, 200), load(10, 401)]));
}

#[test]
fn many_addresses_take_little_memory() {
    let loads: Vec<Load> = (0..=255)
        .flat_map(|number| [200, 404].map(|status| load(1, status).from(number)))
        .collect();
    let series = Route::new().serve(900, &loads).series();
    assert!(series.rows.len() < 250, "{} rows", series.rows.len());
    let rate = series.sum().requests() / series.seconds;
    assert!((480..=530).contains(&rate), "{rate}");
}
