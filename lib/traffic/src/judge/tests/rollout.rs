use base::clock::Timestamp;

use super::*;

const BUSY: &[Load] = &[load(20, 200)];

impl Route {
    fn begin(&mut self, watcher: Watcher) -> &mut Self {
        self.history
            .begin_measurements(watcher, [ROUTE].into_iter());
        self
    }

    fn measurement(&mut self, watcher: Watcher) -> Measurement {
        self.history.flush();
        self.history.measurement(watcher, [ROUTE].into_iter())
    }

    /// Makes a change, and judges `seconds` of whole slices after it.
    fn change(&mut self, seconds: u64, after: &[Load]) -> Option<Harm> {
        let unfinished_s = SLICE_S - self.now_s % SLICE_S;
        self.begin(Watcher::Guard)
            .serve(unfinished_s + seconds, after);
        self.measurement(Watcher::Guard)
            .judge_change(None, Some(Timestamp::from_secs(self.now_s)))
            .into_iter()
            .next()
    }

    fn totals(&mut self) -> Option<(Symptom, Option<Doubt>)> {
        verdict(
            self.measurement(Watcher::Guard)
                .judge_change(None, None)
                .into_iter()
                .next(),
        )
    }
}

fn verdict(harm: Option<Harm>) -> Option<(Symptom, Option<Doubt>)> {
    harm.map(|harm| (harm.symptom, harm.doubt))
}

fn one_client(number: u8) -> Option<Doubt> {
    Some(Doubt::OneClient(Client::Address(address(number))))
}

#[test]
fn a_broken_route_is_found_after_three_slices() {
    for (bad, symptom) in [
        (&[load(20, 502)], Symptom::Errors),
        (&[load(20, 401)], Symptom::ClientErrors),
        (&[load(400, 404)], Symptom::ClientErrors),
        (&[load(3, 429)], Symptom::ClientErrors),
        (&[load(200, 308)], Symptom::Redirects),
        (&[load(20, 200).taking(400)], Symptom::Slow),
    ] {
        for (start_s, before_s) in [(0, 400), (0, 10), (1, 10), (2, 10)] {
            let new = || Route {
                now_s: START_S + start_s,
                ..Route::new()
            };
            assert_eq!(new().serve(before_s, BUSY).change(8, bad), None);
            let found = new().serve(before_s, BUSY).change(9, bad).unwrap();
            assert_eq!(
                (found.symptom, found.usual, found.share, found.doubt),
                (symptom, 0.0, 1.0, None),
                "{bad:?}"
            );
        }
    }
}

#[test]
fn harm_begins_with_a_revision_only_if_it_precedes_the_change_of_targets() {
    let of = |revision, count, status| Load {
        revision,
        ..load(count, status)
    };
    for (first, expected) in [
        (vec![of(2, 15, 500)], true),
        // The responses of the revision before can arrive late.
        (vec![of(1, 60, 200), of(2, 15, 500)], true),
        (vec![of(2, 15, 200)], false),
        (vec![], false),
        (vec![of(2, 1, 500)], false),
        // The old targets fail while they stop.
        (vec![of(2, 15, 502)], false),
        (vec![of(2, 60, 200), of(2, 15, 500)], false),
        (vec![of(2, 5, 200), of(2, 50, 500).from(9)], false),
    ] {
        let mut route = Route::new();
        route
            .serve(10, &[of(1, 20, 200)])
            .begin(Watcher::Guard)
            .serve(1, &first)
            .serve(11, &[of(0, 20, 500)]);
        let measurement = route.measurement(Watcher::Guard);
        let harm = measurement
            .judge_change(None, Some(Timestamp::from_secs(route.now_s)))
            .remove(0);
        assert_eq!(
            harm.began_with(2, [&measurement.before, &measurement.after]),
            expected,
            "{first:?}"
        );
    }
}

#[test]
fn preflights_that_no_request_follows_are_no_successes() {
    let preflights: Vec<Load> = (1..=30)
        .map(|at| Load {
            is_preflight: true,
            ..load(1, 204).from(at)
        })
        .collect();
    // The browsers after the change are other ones.
    let found = Route::new()
        .serve(
            60,
            &[
                Load {
                    is_preflight: true,
                    ..load(30, 204).from(99)
                },
                load(30, 200).from(99),
            ],
        )
        .change(9, &preflights);
    assert_eq!(verdict(found), Some((Symptom::Redirects, None)));
}

#[test]
fn a_redirect_loop_is_no_repair_of_the_usual_failures() {
    let found = Route::new()
        .serve(60, &[load(18, 200), load(2, 404)])
        .change(9, &[load(100, 308)]);
    assert_eq!(verdict(found), Some((Symptom::Redirects, None)));
}

#[test]
fn redirects_or_client_errors_that_become_errors_are_no_repair() {
    for status in [302, 404] {
        let before = [load(12, 200), load(8, status)];
        let after = [load(12, 200), load(8, 500)];
        assert_eq!(
            verdict(Route::new().serve(60, &before).change(9, &after)),
            Some((Symptom::Errors, None))
        );

        let mut route = Route::new();
        let measurement = route
            .serve(0, &[])
            .begin(Watcher::Canary)
            .serve(30, &sides(&before, &after))
            .measurement(Watcher::Canary);
        assert_eq!(
            verdict(
                measurement
                    .judge_canary(false, Some(Timestamp::from_secs(route.now_s)))
                    .pop()
            ),
            Some((Symptom::Errors, None))
        );
    }
}

#[test]
fn one_address_does_not_lower_the_limit_for_slow_responses() {
    let clients = load(2, 200).taking(150);
    let flood = load(80, 200).from(2);
    let mut route = Route::new();
    route.serve(30, &[clients]).serve(210, &[clients, flood]);
    assert_eq!(route.change(150, &[clients, flood]), None);
}

#[test]
fn the_bursts_of_one_address_delay_no_revert() {
    let mut route = Route::new();
    let harmed = [1, 2]
        .map(|at| [load(4, 200).from(at), load(1, 500).from(at)])
        .concat();
    route
        .serve(60, &[1, 2].map(|at| load(5, 200).from(at)))
        .begin(Watcher::Guard);
    for _ in 0..4 {
        route
            .serve(1, &[&harmed[..], &[load(400, 500).from(9)]].concat())
            .serve(8, &harmed);
    }

    let found = route
        .measurement(Watcher::Guard)
        .judge_change(None, Some(Timestamp::from_secs(route.now_s)));
    assert_eq!(
        verdict(found.into_iter().next()),
        Some((Symptom::Errors, None))
    );
}

#[test]
fn a_newcomer_does_not_excuse_the_harm_to_the_only_client() {
    let newcomer = load(1, 200).from(2);
    let mut route = Route::new();
    let found = route
        .serve(60, GOOD)
        .serve(3, &[GOOD[0], newcomer])
        .change(9, &[load(10, 500), newcomer]);
    assert_eq!(verdict(found), Some((Symptom::Errors, None)));
}

#[test]
fn one_address_does_not_make_a_route_fail_unless_it_is_alone() {
    let is_failing = |loads: &[Load]| Route::new().serve(3, loads).series().is_failing();
    assert!(is_failing(&[load(9, 500)]) && is_failing(&[load(9, 500), load(2, 500).from(2)]));
    assert!(!is_failing(&[load(9, 500), load(2, 200).from(2)]) && !is_failing(&[load(9, 404)]));
}

#[test]
fn a_partial_lockout_is_found() {
    let found = Route::new()
        .serve(60, BUSY)
        .change(27, &[load(13, 200), load(7, 401)]);
    assert_eq!(verdict(found), Some((Symptom::ClientErrors, None)));
}

/// Returns one request a second from each of these addresses.
fn from_each(addresses: std::ops::Range<u8>, status: u16) -> Vec<Load> {
    addresses.map(|at| load(1, status).from(at)).collect()
}

fn is_certain(harm: Option<Harm>) -> bool {
    harm.is_some_and(|harm| harm.doubt.is_none() && !harm.may_be_added)
}

#[test]
fn regulars_tell_a_lockout_during_growth_from_a_scanner() {
    let grown = |loads: Vec<Load>| [loads.clone(), loads].concat();
    let before = from_each(1..11, 200);
    let lockout = grown([from_each(1..6, 200), from_each(6..11, 403)].concat());
    assert!(is_certain(
        Route::new().serve(30, &before).change(9, &lockout)
    ));

    // Scanners outnumber the addresses that a guard notes.
    for clients in [before, vec![load(10, 200)]] {
        let scanned = [clients.clone(), from_each(20..255, 403)].concat();
        assert_eq!(
            verdict(Route::new().serve(30, &clients).change(9, &scanned)),
            Some((Symptom::ClientErrors, Some(Doubt::Strangers)))
        );
    }
}

#[test]
fn clients_that_give_up_are_lost_unless_they_are_one_client() {
    let find_lost = |refused: &[Load]| {
        let mut route = Route::new();
        route
            .serve(30, &from_each(1..11, 200))
            .begin(Watcher::Guard)
            .serve(1, refused)
            .serve(60, &from_each(3..11, 200));
        let harms = route.measurement(Watcher::Guard).judge_change(None, None);
        harms.into_iter().find(|harm| harm.doubt.is_none())?.clients
    };
    let refused = from_each(1..3, 403);
    assert_eq!(find_lost(&refused), Some(LostClients { lost: 2, all: 10 }));
    assert_eq!(find_lost(&refused[..1]), None);
    assert_eq!(
        find_lost(&[refused[0].by("acme"), refused[1].by("acme")]),
        None
    );
}

#[test]
fn a_guard_notes_a_limited_number_of_addresses() {
    let mut route = Route::new();
    route
        .serve(9, &from_each(0..255, 200))
        .change(9, &from_each(0..255, 200));
    assert_eq!(route.measurement(Watcher::Guard).visits.len(), 200);

    let names: Vec<String> = (1..500).map(|number| number.to_string()).collect();
    let routes = names.iter().map(String::as_str).chain([ROUTE]);
    route.history.begin_measurements(Watcher::Guard, routes);
    route.serve(3, &from_each(0..255, 200));
    assert_eq!(route.measurement(Watcher::Guard).visits.len(), 20);
}

#[test]
fn clients_stay_regulars_if_their_lockout_is_reverted() {
    let lockout = [from_each(1..6, 200), from_each(6..11, 403)].concat();
    let mut route = Route::new();
    route.serve(30, &from_each(1..11, 200)).change(30, &lockout);
    route
        .history
        .end_measurements(Watcher::Guard, [ROUTE].into_iter(), true);
    assert!(is_certain(
        route.change(9, &[lockout.clone(), lockout].concat())
    ));
}

#[test]
fn a_busy_machine_explains_any_delay_until_its_queues_have_drained() {
    for (threads_per_core, seconds, expected) in [
        (8.0, 5, None),
        (8.0, 20, Some((Symptom::Slow, None))),
        (1.5, 5, Some((Symptom::Slow, None))),
    ] {
        let mut route = Route::new();
        route.serve(30, BUSY).begin(Watcher::Guard);
        let slow = [load(20, 200).taking(2_000)];
        for _ in 0..15 {
            let now = Timestamp::from_secs(route.now_s);
            route.history.record_load(now, threads_per_core);
            route.serve(1, &slow);
        }
        route.serve(seconds, &slow);

        let measurement = route.measurement(Watcher::Guard);
        let now = Timestamp::from_secs(route.now_s);
        let harms = measurement
            .clone()
            .without_busy_machines()
            .judge_change(None, Some(now));
        assert_eq!(verdict(harms.into_iter().next()), expected);
        assert!(measurement.find_rise().is_some());
    }
}

#[test]
fn the_loss_of_new_clients_that_give_up_at_once_is_a_rise() {
    let regulars = from_each(0..20, 200);
    let mut route = Route::new();
    route
        .serve(30, &regulars)
        .change(1, &[regulars.clone(), from_each(20..27, 429)].concat());
    route.serve(30, &regulars);
    assert!(route.measurement(Watcher::Guard).find_rise().is_some());
}

#[test]
fn only_the_refusals_of_a_consumer_that_is_locked_out_on_purpose_are_excused() {
    for (status, is_harm) in [(403, false), (500, true)] {
        let mut route = Route::new();
        route
            .serve(30, &[load(20, 200).by("acme")])
            .change(9, &[load(20, status).by("acme")]);
        let measurement = route
            .measurement(Watcher::Guard)
            .without_lockouts(|name| name == "acme");
        assert_eq!(!measurement.judge_change(None, None).is_empty(), is_harm);
    }
}

#[test]
fn a_monitor_neither_excuses_a_lockout_nor_makes_a_proxy_one_of_many_clients() {
    let monitor = load(1, 200).from(255);
    let mut route = Route::new();
    for first in (0..200).step_by(10) {
        route.serve(
            1,
            &[from_each(first..first + 10, 200), vec![monitor]].concat(),
        );
    }
    assert!(is_certain(
        route.change(9, &[from_each(200..210, 403), vec![monitor]].concat())
    ));

    let mut route = Route::new();
    route
        .serve(60, BUSY)
        .serve(1, &[BUSY[0], monitor])
        .begin(Watcher::Guard);
    route
        .serve(1, &[BUSY[0], monitor])
        .serve(30, &[BUSY[0], load(50, 404)]);
    assert_eq!(route.totals(), None);
}

#[test]
fn one_address_does_not_make_a_route_noisy() {
    let mut route = Route::new();
    let clients = [from_each(1..9, 200), from_each(9..11, 500)].concat();
    for _ in 0..10 {
        route
            .serve(3, &clients)
            .serve(3, &[&clients[..], &[load(300, 200).from(99)]].concat());
    }
    assert_eq!(
        Responses::default().noise_with(&route.series(), Symptom::Errors),
        1.0
    );
}

#[test]
fn a_flood_from_the_address_of_the_clients_reverts_nothing() {
    for before_s in [4, 10, 300] {
        for status in [401, 508, 308] {
            let mut route = Route::new();
            assert_eq!(
                route
                    .serve(before_s, BUSY)
                    .change(81, &[load(20, 200), load(200, status)]),
                None
            );
            assert_eq!(route.totals(), None);
        }
    }
}

#[test]
fn harm_to_one_client_decides_nothing() {
    let before = [load(15, 200), load(5, 200).from(2)];
    for (own, symptom) in [
        (load(2, 500), Symptom::Errors),
        (load(5, 403), Symptom::ClientErrors),
        (load(5, 200).taking(900), Symptom::Slow),
    ] {
        let mut route = Route::new();
        let found = route
            .serve(60, &before)
            .change(81, &[load(15, 200), own.from(2)]);
        assert_eq!(
            (verdict(found), route.totals()),
            (
                Some((symptom, one_client(2))),
                Some((symptom, one_client(2)))
            )
        );
    }

    let from_many: Vec<Load> = (2..12)
        .map(|number| load(1, 500).from(number).by("eve"))
        .collect();
    let found = Route::new()
        .serve(60, BUSY)
        .change(27, &[BUSY, &from_many].concat());
    assert_eq!(
        found.unwrap().doubt,
        Some(Doubt::OneClient(Client::Consumer("eve".into())))
    );
}

#[test]
fn scanners_that_stop_hide_no_lockout() {
    for scanners in [
        &[load(15, 401).from(2)][..],
        &[load(15, 401)],
        &[2, 3, 4].map(|at| load(5, 401).from(at)),
    ] {
        let before = [&[load(10, 200).by("acme")], scanners].concat();
        let found = Route::new().serve(60, &before).change(9, &[load(10, 401)]);
        assert_eq!(
            verdict(found),
            Some((Symptom::ClientErrors, None)),
            "{scanners:?}"
        );
    }
}

#[test]
fn an_attacker_does_not_choose_the_failure_that_is_named() {
    let clients = |status| [1, 2].map(|number| load(5, status).from(number));
    let found = Route::new()
        .serve(60, &clients(200))
        .change(9, &[&clients(404)[..], &[load(100, 401).from(9)]].concat());
    assert_eq!(found.unwrap().failure.status, Some(404));
}

#[test]
fn a_small_consumer_among_many_counts_only_if_it_was_served() {
    let names: Vec<&'static str> = (0..50)
        .map(|number| &*format!("c{number}").leak())
        .collect();
    let others: Vec<Load> = names.iter().map(|name| load(2, 200).by(name)).collect();
    let with = |own: Load| [&others[..], &[own.by("small")]].concat();
    let found = Route::new()
        .serve(400, &with(load(1, 200)))
        .change(9, &with(load(1, 403)))
        .unwrap();
    assert_eq!(
        (found.consumer.as_deref(), found.doubt),
        (Some("small"), None)
    );
    assert_eq!(
        Route::new()
            .serve(60, &others)
            .change(81, &with(load(1, 403))),
        None
    );
    assert_eq!(
        Route::new()
            .serve(60, &with(load(1, 200)))
            .change(81, &with(load(1, 508))),
        None
    );

    let flooding = [with(load(1, 200)), vec![load(3, 429).by("small")]].concat();
    assert_eq!(
        Route::new()
            .serve(60, &with(load(1, 200)))
            .change(81, &flooding),
        None
    );
}

#[test]
fn a_job_that_runs_once_a_minute_is_judged_by_its_totals() {
    for status in [500, 401] {
        let mut route = Route::new();
        route
            .serve(1, &[load(120, 200)])
            .serve(40, &[])
            .begin(Watcher::Guard);
        route
            .serve(19, &[])
            .serve(1, &[load(120, status)])
            .serve(30, &[]);
        assert!(matches!(route.totals(), Some((_, None))), "{status}");
    }
}

#[test]
fn a_burst_in_the_totals_decides_nothing() {
    let mut route = Route::new();
    route
        .serve(200, BUSY)
        .begin(Watcher::Guard)
        .serve(11, BUSY)
        .serve(2, &[load(80, 500)])
        .serve(150, BUSY);
    assert_eq!(route.totals(), Some((Symptom::Errors, Some(Doubt::Burst))));
}

#[test]
fn an_outage_that_has_just_begun_is_not_blamed_on_the_change() {
    let bad = &[load(20, 500)];
    for outage_s in [1, 3, 5, 10, 60] {
        let found = Route::new()
            .serve(300, BUSY)
            .serve(outage_s, bad)
            .change(81, bad);
        assert_eq!(
            verdict(found),
            Some((Symptom::Errors, Some(Doubt::Earlier))),
            "{outage_s}"
        );
    }

    let found = Route::new()
        .serve(300, BUSY)
        .serve(30, &[load(15, 200), load(5, 500)])
        .change(9, bad);
    assert_eq!(
        verdict(found),
        Some((Symptom::Errors, None)),
        "the change makes it worse"
    );
}

#[test]
fn a_slowdown_that_began_earlier_is_not_blamed_on_the_change() {
    let slow = &[load(20, 200).taking(900)];
    let found = Route::new()
        .serve(120, BUSY)
        .serve(12, slow)
        .change(9, slow);
    assert_eq!(verdict(found), Some((Symptom::Slow, Some(Doubt::Earlier))));
}

#[test]
fn mild_trouble_before_a_change_excuses_no_lockout_of_a_quiet_route() {
    for (seconds, trouble) in [
        (6, vec![load(2, 200).taking(1_000)]),
        (6, vec![load(1, 200), load(1, 500)]),
        (6, vec![load(1, 200), load(1, 404)]),
        (6, vec![load(1, 200), load(1, 401)]),
        (6, vec![load(1, 200), load(1, 302)]),
        (1, vec![load(2, 503)]),
        (1, vec![load(1, 404)]),
    ] {
        for (status, symptom) in [
            (401, Symptom::ClientErrors),
            (308, Symptom::Redirects),
            (502, Symptom::Errors),
        ] {
            let mut route = Route::new();
            route.serve(60, &[load(2, 200)]).serve(seconds, &trouble);

            let found = route.change(27, &[load(2, status)]);
            assert_eq!(
                verdict(found),
                Some((symptom, None)),
                "{status} after {trouble:?}"
            );
        }
    }
}

#[test]
fn the_repair_of_an_outage_is_no_harm() {
    for ms in [200, 900] {
        let mut route = Route::new();
        route
            .serve(60, &[load(20, 200).taking(200)])
            .serve(135, &[load(20, 503).taking(1)]);
        assert_eq!(
            (
                route.change(30, &[load(20, 200).taking(ms)]),
                route.totals()
            ),
            (None, None),
            "{ms}"
        );
    }
}

#[test]
fn a_slow_change_is_a_repair_only_if_the_errors_before_it_have_lasted() {
    let slow = &[load(100, 200).taking(400)];
    let mut route = Route::new();
    route
        .serve(20, &[load(100, 200)])
        .serve(1, &[load(100, 500)])
        .serve(9, &[load(100, 200)]);
    assert_eq!(verdict(route.change(9, slow)), Some((Symptom::Slow, None)));
    assert_eq!(
        Route::new()
            .serve(60, &[load(97, 200), load(3, 500)])
            .change(9, slow),
        None
    );
}

#[test]
fn a_reverted_change_does_not_excuse_the_next_attempt() {
    let mut route = Route::new();
    let bad = &[load(20, 500)];
    route.serve(60, BUSY).change(9, bad);
    route
        .history
        .end_measurements(Watcher::Guard, [ROUTE].into_iter(), true);
    // These requests were on their way.
    assert_eq!(
        verdict(route.serve(2, bad).change(9, bad)),
        Some((Symptom::Errors, None))
    );
}

#[test]
fn an_incident_that_has_ended_excuses_no_change() {
    let mut route = Route::new();
    route
        .serve(30, BUSY)
        .serve(30, &[load(20, 500)])
        .serve(15, BUSY);
    route.history.exclude(
        ROUTE,
        Timestamp::range_from_secs(START_S + 30..START_S + 60),
    );
    assert_eq!(
        verdict(route.change(9, &[load(20, 200).taking(400)])),
        Some((Symptom::Slow, None))
    );
}

#[test]
fn only_the_errors_of_a_new_route_are_judged() {
    let found = Route::new()
        .serve(0, &[])
        .change(9, &[load(10, 200), load(10, 500)]);
    assert_eq!(verdict(found), Some((Symptom::Errors, None)));
    assert_eq!(Route::new().serve(0, &[]).change(9, &[load(20, 401)]), None);
}

#[test]
fn the_rates_of_nodes_add_up() {
    let mut sum = Route::new().serve(30, BUSY).series();
    sum.merge(&Route::new().serve(90, GOOD).series());
    assert_eq!(sum.sum().requests() / sum.seconds, 30);
}

fn sides(stable: &[Load], canary: &[Load]) -> Vec<Load> {
    let on = |side, loads: &[Load]| {
        loads
            .iter()
            .map(|load| Load { side, ..*load })
            .collect::<Vec<_>>()
    };
    [on(Variant::Stable, stable), on(Variant::Canary, canary)].concat()
}

#[test]
fn a_canary_fails_only_if_it_has_fewer_successes_than_the_stable_side() {
    let judge = |stable: &[Load], canary: &[Load]| {
        let mut route = Route::new();
        let measurement = route
            .serve(0, &[])
            .begin(Watcher::Canary)
            .serve(30, &sides(stable, canary))
            .measurement(Watcher::Canary);
        verdict(
            [Some(route.now_s), None]
                .into_iter()
                .flat_map(|now_s| measurement.judge_canary(false, now_s.map(Timestamp::from_secs)))
                .next(),
        )
    };
    assert_eq!(judge(BUSY, &[load(2, 500)]), Some((Symptom::Errors, None)));
    assert_eq!(
        judge(BUSY, &[load(20, 200).taking(400)]),
        Some((Symptom::Slow, None))
    );
    assert_eq!(
        judge(BUSY, &[load(12, 200), load(2, 404)]),
        Some((Symptom::ClientErrors, None))
    );
    assert_eq!(judge(&[load(20, 502)], &[load(20, 502)]), None);
    assert_eq!(
        judge(&[load(20, 502)], &[load(14, 200).taking(400), load(6, 404)]),
        None
    );
    assert_eq!(judge(&[], &[load(20, 500)]), Some((Symptom::Errors, None)));

    let slow_client = [load(10, 200), load(5, 200).taking(900).from(2)];
    assert_eq!(
        judge(BUSY, &slow_client),
        Some((Symptom::Slow, one_client(2)))
    );

    // The only client of a canary can't have made its target unreachable.
    assert_eq!(
        judge(BUSY, &[load(2, 502).from(2)]),
        Some((Symptom::Errors, None))
    );
}

#[test]
fn a_canary_does_not_fail_back_to_a_side_that_has_just_died() {
    let mut route = Route::new();
    let flawed = &[load(18, 200), load(2, 500)];
    route
        .serve(0, &[])
        .begin(Watcher::Canary)
        .serve(300, &sides(BUSY, flawed))
        .serve(3, &sides(&[load(20, 502)], flawed));
    let found = route
        .measurement(Watcher::Canary)
        .judge_canary(false, None)
        .into_iter()
        .next();
    assert_eq!(verdict(found), Some((Symptom::Errors, Some(Doubt::Alike))));
}

#[test]
fn the_last_step_is_compared_with_the_stable_side_of_the_step_before() {
    let judge = |canary: &[Load]| {
        let mut route = Route::new();
        route
            .serve(30, &sides(GOOD, GOOD))
            .begin(Watcher::Canary)
            .serve(12, &sides(&[], canary));
        verdict(
            route
                .measurement(Watcher::Canary)
                .judge_canary(true, Some(Timestamp::from_secs(route.now_s)))
                .into_iter()
                .next(),
        )
    };
    assert_eq!(judge(BUSY), None);
    assert_eq!(judge(&[load(20, 503)]), Some((Symptom::Errors, None)));
    assert_eq!(judge(&[load(20, 404)]), Some((Symptom::ClientErrors, None)));
}

#[test]
fn the_last_step_fails_for_errors_that_begin_late_also_after_a_short_step_before() {
    let on = |side, count, status| Load {
        side,
        ..load(count, status)
    };
    let mut route = Route::new();
    route
        .serve(30, &[on(Variant::Stable, 6, 200)])
        .begin(Watcher::Canary)
        .serve(28, &[on(Variant::Canary, 15, 200)])
        .serve(
            29,
            &[on(Variant::Canary, 10, 200), on(Variant::Canary, 5, 500)],
        );
    let now = Timestamp::from_secs(route.now_s);
    let harms = route
        .measurement(Watcher::Canary)
        .judge_canary(true, Some(now));
    assert!(is_certain(harms.into_iter().next()));
}
