//! Follows an incident through the revisions after its first cause.

use super::*;

const FAILING: Load = ("ship", 500, 40);
/// The seconds between two revisions.
const GAPS_S: [u64; 3] = [0, 3, 21];

/// Returns the route `ship` with this upstream and these hosts.
fn ship(upstream: &str, hosts: &[&str]) -> Op {
    put_spec("ship", &json!({"hosts": hosts, "upstream": upstream}))
}

/// Revision 1 is blamed for these failures of the route `ship`.
fn break_upstream(failing: Load) -> Run {
    let (_, _, rate) = failing;
    let mut run = Run::new(&[("ship", 200, rate)], &ship("bad", &["a"]), None);
    assert!(run.is_blamed_after(30, &[failing]));
    run
}

/// Undoes the revision of [`break_upstream`].
fn revert(run: &mut Run) {
    run.commit(&put("ship", "a"), None);
}

/// Adds a host that has no requests to the original route.
fn add_host(run: &mut Run) {
    run.commit(&ship("app", &["a", "idle"]), None);
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Sets a new upstream that fails.
    Harmful,
    /// Adds a host.
    Harmless,
    /// Undoes the newest harmful revision in effect.
    Revert,
}

/// Makes the steps after a harmful revision. The reference is a stack of harmful revisions: the
/// requests fail while it has any, and its top is to blame.
fn check_sequence(steps: &[Step], gap_s: u64, rate: u8) {
    let mut run = break_upstream(("ship", 500, rate));
    let mut harmful = vec![(1, "bad".to_owned())];
    let mut hosts = vec!["a"];

    for (index, step) in steps.iter().enumerate() {
        let revision = index as u64 + 2;
        match step {
            Step::Harmful => harmful.push((revision, format!("bad-{revision}"))),
            Step::Harmless => hosts.push("idle"),
            Step::Revert => harmful.truncate(harmful.len() - 1),
        }
        let upstream = harmful.last().map_or("app", |(_, name)| name.as_str());
        run.commit(&ship(upstream, &hosts), None);

        let status = if harmful.is_empty() { 200 } else { 500 };
        let seconds = if index + 1 == steps.len() { 30 } else { gap_s };
        run.is_blamed_after(seconds, &[("ship", status, rate)]);
    }

    let case = format!("{steps:?}, {gap_s} s apart, {rate} requests in a slice");
    let expected = Vec::from_iter(harmful.last().map(|(revision, _)| Some(*revision)));
    assert_eq!(run.blamed(), expected, "{case}");

    // The ended incidents are listed too.
    for (step, revision) in steps.iter().zip(2..) {
        let mut incidents = run.incidents.0.iter();
        let is_blamed = incidents.any(|incident| incident.blames(Revision(revision)));
        assert!(matches!(step, Step::Harmful) || !is_blamed, "{case}");
    }
}

#[test]
fn the_newest_harmful_revision_in_effect_is_blamed() {
    use Step::{Harmful, Harmless, Revert};

    for rate in [2, 40] {
        for step in [Harmful, Harmless, Revert] {
            check_sequence(&[step], 0, rate);
        }
        for gap_s in GAPS_S {
            check_sequence(&[Revert, Harmful], gap_s, rate);
            check_sequence(&[Revert, Harmless], gap_s, rate);
            check_sequence(&[Harmful, Revert], gap_s, rate);
            check_sequence(&[Harmless, Revert], gap_s, rate);
            check_sequence(&[Harmful, Revert, Revert], gap_s, rate);
            check_sequence(&[Revert, Harmful, Revert], gap_s, rate);
        }
    }
}

#[test]
fn a_different_harm_after_a_revert_takes_over_the_blame() {
    let with_keys = json!({"hosts": ["a"], "upstream": "app", "policies": ["keys"]});
    // Each edit, with the receiver of its requests, and their responses.
    let harms = [
        (ship("bad", &["a"]), None, FAILING),
        (put_spec("ship", &with_keys), None, ("ship", 401, 40)),
        (put("ship", "c"), Some(NONE), (NONE, 404, 40)),
    ];
    for (first, first_receiver, first_load) in &harms {
        for (second, receiver, load) in harms.iter().filter(|(.., load)| load != first_load) {
            for gap_s in GAPS_S {
                let mut run = Run::new(&[SHIP], first, *first_receiver);
                assert!(run.is_blamed_after(30, &[*first_load]));
                run.commit(&put("ship", "a"), first_receiver.map(|from| (from, "ship")));
                run.is_blamed_after(gap_s, &[SHIP]);

                run.commit(second, receiver.map(|to| ("ship", to)));
                run.is_blamed_after(21, &[*load]);
                let case = format!("{first_load:?}, and {load:?} after {gap_s} s");
                assert_eq!(run.blamed(), [Some(3)], "{case}");
            }
        }
    }
}

#[test]
fn a_harm_takes_over_the_blame_if_no_request_has_come_since_the_revert() {
    let failing = ("ship", 500, 2);
    let mut run = break_upstream(failing);
    revert(&mut run);
    run.is_blamed_after(60, &[]);

    run.commit(&ship("worse", &["a"]), None);
    run.is_blamed_after(9, &[failing]);
    assert_eq!(run.blamed(), [Some(3)]);
    assert_eq!(run.incidents.0[0].regression.since.as_secs(), SINCE_S + 90);
}

#[test]
fn a_wrong_host_in_place_of_another_takes_over_the_blame() {
    let refused = [(NONE, 404, 40)];
    let mut run = Run::new(&[SHIP], &put("ship", "c"), Some(NONE));
    assert!(run.is_blamed_after(30, &refused));

    run.commit(&put("ship", "d"), None);
    run.is_blamed_after(15, &refused);
    assert_eq!(run.blamed(), [Some(2)]);
}

#[test]
fn a_revision_stays_blamed_if_only_its_harmless_edit_is_overwritten() {
    let mut run = Run::new(&[SHIP], &ship("bad", &["a", "idle"]), None);
    assert!(run.is_blamed_after(30, &[FAILING]));

    run.commit(&ship("bad", &["a", "unused"]), None);
    run.is_blamed_after(30, &[FAILING]);
    assert_eq!(run.blamed(), [Some(1)]);
}

#[test]
fn no_revision_is_blamed_for_an_outage_that_outlasts_the_revert() {
    let mut run = break_upstream(FAILING);
    revert(&mut run);
    run.is_blamed_after(9, &[FAILING]);

    // The requests have failed before this edit.
    add_host(&mut run);
    run.is_blamed_after(30, &[FAILING]);
    assert_eq!(run.blamed(), [None]);
}

#[test]
fn a_revert_is_not_blamed_for_the_outage_that_it_reveals() {
    let mut run = Run::new(&[SHIP], &put("ship", "c"), Some(NONE));
    assert!(run.is_blamed_after(30, &[(NONE, 404, 40)]));

    run.commit(&put("ship", "a"), Some((NONE, "ship")));
    run.is_blamed_after(30, &[FAILING]);
    assert_eq!(run.blamed(), [None]);
}

#[test]
fn a_revert_in_the_first_seconds_of_an_outage_is_not_blamed() {
    let mut run = Run::new(&[SHIP], &ship("bad", &["a"]), None);
    run.is_blamed_after(3, &[FAILING]);
    revert(&mut run);
    run.is_blamed_after(30, &[FAILING]);
    assert_eq!(run.blamed(), [None]);
}

#[test]
fn the_outage_of_a_former_receiver_is_no_problem_of_the_restored_route() {
    let mut run = Run::new(&[SHIP, ("other", 200, 10)], &delete("ship"), Some("other"));
    assert!(run.is_blamed_after(60, &[("other", 200, 10), ("other", 500, 40)]));

    run.commit(&put("ship", "a"), Some(("other", "ship")));
    run.is_blamed_after(30, &[SHIP, ("other", 500, 10)]);
    assert_eq!(run.blamed(), [None]);
    assert_eq!(run.incidents.open().next().unwrap().group.routes, ["other"]);
}

#[test]
fn a_harmless_edit_after_a_revert_is_not_blamed_while_the_errors_end() {
    for (seconds, ending) in [(6, &[FAILING][..]), (30, &[SHIP, LATE][..])] {
        let mut run = break_upstream(FAILING);
        revert(&mut run);
        add_host(&mut run);
        run.is_blamed_after(seconds, ending);
        run.is_blamed_after(30, &[SHIP]);

        assert_eq!(run.blamed(), []);
        let mut incidents = run.incidents.0.iter();
        assert!(incidents.all(|incident| incident.blames(REVISION)));
    }
}
