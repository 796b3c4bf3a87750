//! Blocks and maintenances are neither harm nor a baseline.

use super::*;
use crate::{
    Verdict,
    names::{BLOCKED, MAINTENANCE},
};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a minute with these loads, and with 10 refusals with this code in each second.
fn stored_with_refusals(code: &str, loads: &[Load]) -> Counts {
    let mut counts = Counts::new(&[code]);
    let refusal = Record {
        route: counts.route_id(ROUTE),
        status: 503,
        code: 1,
        fault: Some(Fault::Client),
        verdict: Verdict::Refused,
        ..Record::default()
    };
    for _ in 0..600 {
        counts.count(&refusal);
    }
    counts.merge(&stored(60, loads));
    counts
}

#[test]
fn a_route_that_is_switched_off_is_a_route_without_traffic() {
    let closed = [403, 308].map(|status| Load {
        is_switched_off: true,
        ..load(10, status)
    });
    let mut route = Route::new();
    let usual = route.serve(60, GOOD).series();
    route
        .history
        .begin_measurements(Watcher::Guard, [ROUTE].into_iter());

    assert_eq!(route.serve(900, &closed).series(), usual);
    let measurement = route
        .history
        .measurement(Watcher::Guard, [ROUTE].into_iter());
    assert_eq!(measurement.after.sum().requests(), 0);

    let found = route.serve(18, &[load(10, 401)]).judge().unwrap();
    assert!(found.has_baseline && found.harm.symptom == Symptom::ClientErrors);
}

#[test]
fn stored_refusals_of_switches_are_no_harm() {
    let is_worse = |code: &str, loads: &[Load]| {
        let after = stored_with_refusals(code, loads);
        !compare_stored((&stored(60, GOOD), MINUTE), (&after, MINUTE), &[]).is_empty()
    };
    assert!(is_worse("key_unknown", &[]));
    assert!(!is_worse(BLOCKED, &[]));
    assert!(!is_worse(MAINTENANCE, &[load(10, 308), load(20, 403)]));
    assert!(is_worse(BLOCKED, &[load(10, 401)]));
    assert!(is_worse(MAINTENANCE, &[load(5, 502)]));
}

#[test]
fn errors_after_a_maintenance_are_no_repair() {
    let before = stored_with_refusals(MAINTENANCE, &[load(1, 200)]);
    let after = stored(60, &[load(7, 200), load(3, 502)]);
    let harms = compare_stored((&before, MINUTE), (&after, MINUTE), &[]);
    assert_eq!(harms[ROUTE].symptom, Symptom::Errors);
}

#[test]
fn a_stored_maintenance_is_no_baseline_after_a_restart() {
    let counts = stored_with_refusals(MAINTENANCE, &[load(1, 403)]);
    let summary = counts.summary(Timestamp::range_from_secs(0..60), Parts::ALL);
    let mut history = History::default();
    history.restore(&[summary], Timestamp::from_secs(START_S));
    assert_eq!(history.series(ROUTE), None);
}
