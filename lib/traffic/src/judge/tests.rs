mod rollout;
mod simulation;

use super::*;
use crate::{Counts, Record};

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
        let (mut events, mut chance, mut left) = (0, (-mean).exp(), self.share());
        while left > chance && events < 1_000 {
            left -= chance;
            events += 1;
            chance *= mean / events as f64;
        }
        events
    }
}

/// Simulates a week of a route with a daily rhythm, random failures, scanners and bursts of errors. Returns
/// the number of alarms.
fn false_alarms(requests_per_s: f64, failures: f64, seed: u64) -> usize {
    const WEEK_S: u64 = 7 * 86_400;
    let (mut random, mut slices, mut alarms) = (Random(seed), Vec::new(), 0);
    let (mut scanner, mut burst_s) = ((0, 0.0), 0.0..0.0);
    for from_s in (0..WEEK_S).step_by(3) {
        let time = from_s as f64;
        // A burst of 2 s begins every 10 minutes on average, and a scanner every hour.
        let spilled_s = (burst_s.end - time).max(0.0);
        if random.share() < 3.0 / 600.0 {
            let start = time + 3.0 * random.share();
            burst_s = start..start + 2.0;
        }
        let own_s = if burst_s.start >= time { burst_s.end.min(time + 3.0) - burst_s.start } else { 0.0 };
        if random.share() < 3.0 / 3_600.0 {
            scanner = (from_s + 300, 3.0 * requests_per_s * 10.0_f64.powf(2.0 * random.share() - 1.0));
        }
        let mean = 3.0 * requests_per_s * (1.0 + 0.8 * (time / 86_400.0 * std::f64::consts::TAU).sin());
        let working = mean * (1.0 - (spilled_s + own_s) / 3.0).max(0.0);
        let scanned = if from_s < scanner.0 { scanner.1 } else { 0.0 };
        let means = [
            working * (1.0 - 3.0 * failures),
            mean - working * (1.0 - failures),
            working * failures + scanned,
            working * failures,
        ];
        let [fast, errors, client_errors, slow] =
            means.map(|mean| u32::try_from(random.events(mean)).unwrap());
        let requests = fast + errors + client_errors + slow;
        slices.push((from_s, Slice { requests, errors, client_errors, timed: requests, slow }));
        let recent = &slices[slices.len().saturating_sub(127)..];
        if Regression::find_any(recent).is_some() {
            alarms += 1;
            slices.truncate(slices.len().saturating_sub(27));
        }
    }
    alarms
}

#[test]
fn harmless_traffic_raises_at_most_one_alarm_in_a_week() {
    for (seed, (requests_per_s, failures)) in
        (1..).zip([(0.5, 0.01), (5.0, 0.0), (20.0, 0.03), (500.0, 0.002)])
    {
        let alarms = false_alarms(requests_per_s, failures, seed);
        println!("{requests_per_s} requests/s: {alarms} alarms");
        assert!(alarms <= 1, "{requests_per_s} requests/s: {alarms} alarms");
    }
}

/// The traffic of one route, with a clock.
#[derive(Default)]
struct Route {
    history: History,
    now_s: u64,
}

impl Route {
    /// Adds `seconds` of traffic. In each second, it has these numbers of requests, with their status and
    /// their duration in milliseconds.
    fn serve(&mut self, seconds: u64, requests: &[(u32, u16, u64)]) -> &mut Self {
        for _ in 0..seconds {
            let mut counts = Counts::new(&["key_missing"]);
            let route = counts.route_id("a");
            for (count, status, ms) in requests.iter().copied() {
                let record = Record {
                    route,
                    status,
                    duration_us: ms * 1_000,
                    code: (status == 401).into(),
                    ..Record::default()
                };
                (0..count).for_each(|_| counts.count(&record));
            }
            self.history.add(self.now_s, &counts);
            self.now_s += 1;
        }
        self
    }

    fn series(&self) -> Series {
        self.history.series("a").unwrap()
    }

    fn judge(&self) -> Option<Regression> {
        let found = Regression::find(&self.series(), self.now_s, &[])?;
        assert_eq!(self.history.suspects(self.now_s).count(), 1);
        Some(found)
    }
}

const GOOD: &[(u32, u16, u64)] = &[(10, 200, 5)];

#[test]
fn whatever_replaces_the_successes_is_found_within_18_seconds() {
    for (bad, symptom) in [
        (&[(10, 502, 5)][..], Symptom::Errors),
        (&[(5, 200, 5), (5, 500, 5)], Symptom::Errors),
        (&[(10, 401, 1)], Symptom::ClientErrors),
        (&[(4, 200, 5), (6, 429, 1)], Symptom::ClientErrors),
        (&[(10, 200, 400)], Symptom::Slow),
    ] {
        let found = Route::default().serve(30, GOOD).serve(18, bad).judge().unwrap();
        assert_eq!((found.symptom, found.since_s, found.usual), (symptom, 30, Some(0.0)), "{bad:?}");
    }
}

#[test]
fn a_scanner_and_a_steady_share_of_client_errors_are_harmless() {
    assert_eq!(Route::default().serve(60, GOOD).serve(30, &[(10, 200, 5), (90, 401, 1)]).judge(), None);
    assert_eq!(Route::default().serve(90, &[(5, 200, 5), (5, 404, 1)]).judge(), None);
}

#[test]
fn a_scanner_fakes_no_lockout_and_no_slowdown() {
    let pause = &[(10, 401, 1)];
    assert_eq!(Route::default().serve(60, &[(10, 200, 5), (10, 401, 1)]).serve(30, pause).judge(), None);
    assert_eq!(Route::default().serve(60, GOOD).serve(30, &[(10, 200, 5), (7, 401, 300)]).judge(), None);
}

#[test]
fn a_new_scanner_hides_no_partial_lockout() {
    let found = Route::default().serve(300, GOOD).serve(30, &[(6, 200, 5), (10, 401, 1)]).judge();
    assert_eq!(found.unwrap().symptom, Symptom::ClientErrors);
}

#[test]
fn a_scanner_hides_neither_a_lockout_nor_its_end() {
    let (good, bad) = (&[(10, 200, 5), (990, 401, 1)], &[(1_000, 401, 1)]);
    let mut route = Route::default();
    let mut found = route.serve(60, good).serve(18, bad).judge().unwrap();
    assert_eq!((found.symptom, found.since_s), (Symptom::ClientErrors, 60));
    route.serve(15, good);
    found.update(&route.series(), route.now_s);
    assert_eq!(found.ended_s, Some(78));
}

#[test]
fn a_route_that_fails_from_its_start_is_found() {
    let found = Route::default().serve(15, &[(5, 200, 5), (5, 500, 5)]).judge().unwrap();
    assert_eq!((found.usual, found.share), (None, 0.5));
}

#[test]
fn a_regression_lasts_until_the_recovery_and_is_no_baseline() {
    for (bad, reason) in [(&[(10, 401, 1)], Some("key_missing")), (&[(10, 200, 400)], None)] {
        let mut route = Route::default();
        let mut found = route.serve(60, GOOD).serve(15, bad).judge().unwrap();
        assert_eq!(route.history.failure("a", found.symptom).unwrap().reason.as_deref(), reason);
        route.serve(600, bad);
        found.update(&route.series(), route.now_s);
        assert_eq!((found.share, found.ended_s), (1.0, None));
        route.serve(15, GOOD);
        found.update(&route.series(), route.now_s);
        assert_eq!((found.share, found.peak(), found.ended_s), (0.0, 1.0, Some(675)));
        route.serve(15, bad);
        let again = Regression::find(&route.series(), route.now_s, std::slice::from_ref(&(60..675)));
        assert_eq!(again.map(|again| again.since_s), Some(690));
    }
}

#[test]
fn a_comparison_has_the_same_rules() {
    let minute = |requests: &[(u32, u16)]| {
        let mut counts = Counts::default();
        let route = counts.route_id("a");
        for (count, status) in requests.iter().copied() {
            (0..count).for_each(|_| counts.count(&Record { route, status, ..Record::default() }));
        }
        counts
    };
    let worse = |after: &[(u32, u16)]| compare((&minute(&[(600, 200)]), 60), (&minute(after), 60))[0].worse;
    assert_eq!(worse(&[(570, 200), (30, 502)]), Some(Symptom::Errors));
    assert_eq!(worse(&[(600, 401)]), Some(Symptom::ClientErrors));
    assert_eq!([worse(&[(600, 200), (600, 401)]), worse(&[])], [None, None]);
}
