use super::*;
use crate::{Recorder, Variant};

type Requests<'a> = &'a [(u32, u16, u64)];

const BUSY: Requests<'_> = &[(20, 200, 5)];

/// Makes a change at the route's present time, and judges `seconds` of whole slices after it.
fn change(route: &mut Route, seconds: u64, after: Requests<'_>) -> Option<Rise> {
    let baseline = Baseline::new(&route.history.series("a").unwrap_or_default(), route.now_s, &[]);
    let from_s = route.now_s.next_multiple_of(SLICE_S);
    route.serve(from_s - route.now_s + seconds, after);
    judge_change(&baseline, &route.series().since(from_s), from_s, route.now_s)
}

#[test]
fn a_broken_route_is_found_after_three_slices() {
    for (bad, symptom) in [
        (&[(20, 502, 5)], Symptom::Errors),
        (&[(20, 401, 1)], Symptom::ClientErrors),
        (&[(400, 404, 1)], Symptom::ClientErrors),
        (&[(3, 429, 1)], Symptom::ClientErrors),
        (&[(20, 200, 400)], Symptom::Slow),
    ] {
        for (start_s, before_s) in [(0, 400), (1_000, 10), (1_001, 10), (1_002, 10)] {
            let new = || Route { now_s: start_s, ..Route::default() };
            assert_eq!(change(new().serve(before_s, BUSY), 8, bad), None);
            let found = change(new().serve(before_s, BUSY), 9, bad);
            assert_eq!(found, Some(Rise { symptom, usual: 0.0, share: 1.0 }), "{bad:?} from {start_s}");
        }
    }
}

#[test]
fn a_partial_lockout_is_found() {
    let found = change(Route::default().serve(60, BUSY), 27, &[(13, 200, 5), (7, 401, 1)]);
    assert_eq!(found.unwrap().symptom, Symptom::ClientErrors);
}

#[test]
fn a_flood_and_a_pause_of_the_clients_revert_nothing() {
    for before_s in [4, 10, 300] {
        let flood = &[(20, 200, 5), (200, 401, 1)];
        assert_eq!(change(Route::default().serve(before_s, BUSY), 81, flood), None);
    }
    let scanned = &[(20, 200, 5), (10, 401, 1)];
    assert_eq!(change(Route::default().serve(60, scanned), 81, &[(10, 401, 1)]), None);
}

#[test]
fn an_outage_that_has_just_begun_is_not_blamed_on_the_change() {
    let bad = &[(20, 502, 5)];
    for outage_s in [3, 5, 10, 60] {
        assert_eq!(change(Route::default().serve(300, BUSY).serve(outage_s, bad), 81, bad), None);
    }
}

#[test]
fn only_the_errors_of_a_new_route_are_judged() {
    let found = change(&mut Route::default(), 9, &[(10, 200, 5), (10, 502, 5)]);
    assert_eq!(found, Some(Rise { symptom: Symptom::Errors, usual: 0.0, share: 0.5 }));
    assert_eq!(change(&mut Route::default(), 9, &[(20, 401, 1)]), None);
}

#[test]
fn a_baseline_has_5_minutes_and_the_unfinished_slice_without_ignored_times() {
    let series = Route::default().serve(400, BUSY).serve(6, &[(20, 502, 5)]).serve(6, BUSY).series();
    assert_eq!(Baseline::new(&series, 411, &[]).total().requests, 301 * 20);
    let total = Baseline::new(&series, 411, std::slice::from_ref(&(400..406))).total();
    assert_eq!((total.requests, total.errors), (292 * 20, 0));
}

#[test]
fn the_rates_of_new_traffic_add_up_over_nodes() {
    for start_s in 1_000..1_003 {
        let series = Route { now_s: start_s, ..Route::default() }.serve(10, BUSY).series();
        let mut sum = Baseline::default();
        (0..2).for_each(|_| sum += &Baseline::new(&series, start_s + 9, &[]));
        assert_eq!((sum.minute.sum.requests, sum.minute.seconds), (400, 10));
    }
}

/// Returns the two series of 30 s of a route with a canary. The batches take all ways into the history.
fn sides(stable: Requests<'_>, canary: Requests<'_>) -> (Series, Series) {
    let (mut recorder, mut history) = (Recorder::new(&[]), History::default());
    let (other, route) = (recorder.route_id("b"), recorder.route_id("a"));
    for at_s in 0..30 {
        for (side, requests) in [(Variant::Stable, stable), (Variant::Canary, canary)] {
            let undelivered = recorder.take();
            recorder.put_back(undelivered);
            for (count, status, ms) in requests.iter().copied() {
                let record = Record { route, side, status, duration_us: ms * 1_000, ..Record::default() };
                (0..count).for_each(|_| recorder.record(recorder.epoch(), record));
            }
        }
        recorder.record(recorder.epoch(), Record { route: other, ..Record::default() });
        let mut counts = Counts::default();
        counts.add_batch(&recorder.take());
        history.add(at_s, &counts);
    }
    assert_eq!(history.canary_series("b"), None);
    history.canary_series("a").unwrap()
}

#[test]
fn a_canary_fails_only_if_it_is_worse_than_the_stable_side() {
    let judge = |stable: Requests<'_>, canary: Requests<'_>| {
        let (stable, canary) = sides(stable, canary);
        assert_eq!(judge_canary(&stable, &canary, 24, 30), None);
        judge_canary(&stable, &canary, 0, 30).map(|rise| rise.symptom)
    };
    assert_eq!(judge(BUSY, &[(2, 502, 5)]), Some(Symptom::Errors));
    assert_eq!(judge(BUSY, &[(20, 200, 400)]), Some(Symptom::Slow));
    assert_eq!(judge(BUSY, &[(70, 200, 5), (30, 404, 1)]), Some(Symptom::ClientErrors));
    assert_eq!(judge(BUSY, &[(85, 200, 5), (15, 404, 1)]), None);
    assert_eq!(judge(&[(20, 502, 5)], &[(20, 502, 5)]), None);
    assert_eq!(judge(&[(20, 200, 400)], &[(20, 200, 400)]), None);
}

#[test]
fn the_totals_of_a_quiet_canary_must_be_clearly_worse() {
    let slice = |requests, errors| Slice { requests, errors, ..Slice::default() };
    let found = judge_canary_totals(slice(2_000, 20), slice(100, 25));
    assert_eq!(found, Some(Rise { symptom: Symptom::Errors, usual: 0.01, share: 0.25 }));
    assert_eq!(judge_canary_totals(slice(2_000, 20), slice(100, 5)), None);
}

#[test]
fn the_errors_of_a_canary_are_judged_without_stable_requests() {
    let slice = |requests, errors| Slice { requests, errors, ..Slice::default() };
    assert!(judge_canary_totals(slice(0, 0), slice(100, 100)).is_some());
    assert_eq!(judge_canary_totals(slice(0, 0), slice(100, 2)), None);
}
