use model::api::{ProblemKind, ProblemSubject};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

/// Returns the edits from `first` through the later versions, each with its revision. Revision 100
/// is now, and revisions are 2 s apart.
fn history<T: DeserializeOwned>(first: Value, later: &[(u64, Value)]) -> Vec<Edit<T>> {
    let mut edits = Vec::new();
    let mut previous = first;
    for (revision, version) in later {
        edits.push(Edit {
            revision: Revision(*revision),
            age: age_of(*revision),
            before: serde_json::from_value(previous).unwrap(),
            after: serde_json::from_value(version.clone()).unwrap(),
        });
        previous = version.clone();
    }
    edits.reverse();
    edits
}

fn age_of(revision: u64) -> Duration {
    Duration::from_secs(2 * (100 - revision))
}

/// Returns a problem that blames the culprits.
fn blamed(culprits: Vec<Culprit>) -> FoundProblem {
    let problem = FoundProblem::new(ProblemKind::TargetsOut, ProblemSubject::None, "", "", "");
    blame(problem, culprits)
}

fn route(upstream: &str, host: &str) -> Value {
    json!({"hosts": [host], "upstream": upstream})
}

/// Blames the moves to the upstream `dead`. All routes begin at another one.
fn blame_moves(routes: &[(&str, &[(u64, Value)])], broken_in: Option<u64>) -> FoundProblem {
    let names: Vec<Name> = routes
        .iter()
        .map(|(name, _)| Name::new(name).unwrap())
        .collect();
    let histories = routes
        .iter()
        .map(|(_, later)| history::<Route>(route("web", "a.example"), later));
    let dead = Name::new("dead").unwrap();
    blamed(find_moves(
        names.iter().zip(histories),
        &dead,
        broken_in.map(Revision),
    ))
}

/// Returns a target that has never worked, and has failed since a revision.
fn failing(label: &str, fault: TargetFault, since: u64) -> FailingTarget {
    FailingTarget {
        label: label.into(),
        fault,
        error: String::new(),
        is_unhealthy: false,
        fails_requests: true,
        failing_for: age_of(since),
        failed_ago: None,
        worked_ago: None,
    }
}

#[test]
fn a_later_edit_of_a_route_does_not_hide_its_move() {
    let later = [
        (37, route("dead", "a.example")),
        (38, route("dead", "b.example")),
    ];
    let problem = blame_moves(&[("shop", &later)], None);
    assert_eq!(
        problem.next.as_str(),
        ". Revision 37 moved route shop there: gwctl revert 37"
    );
    assert!(problem.involves.is_empty());
}

#[test]
fn the_newest_of_several_moves_is_named_and_the_others_are_listed() {
    let [a, b, c] = [24, 27, 25].map(|revision| [(revision, route("dead", "a.example"))]);
    let routes: [(&str, &[(u64, Value)]); 4] = [("a", &a), ("b", &b), ("c", &c), ("idle", &[])];
    let problem = blame_moves(&routes, None);
    assert_eq!(problem.revision, Some(Revision(27)));
    assert_eq!(causes::further(&problem), [Revision(25), Revision(24)]);

    let problem = blame_moves(&routes, Some(25));
    assert!(
        problem.involves.is_empty(),
        "the upstream worked for the earlier moves"
    );
}

#[test]
fn a_later_edit_of_an_upstream_does_not_hide_the_added_targets() {
    let upstream = |addresses: &[&str]| {
        let targets = addresses.iter().map(|address| json!({"address": address}));
        json!({"targets": targets.collect::<Vec<_>>()})
    };
    let edits = history::<Upstream>(
        upstream(&["web:80"]),
        &[
            (10, upstream(&["web:81"])),
            (11, upstream(&["web:81", "web:82"])),
            (12, upstream(&["web:82", "web:81"])),
        ],
    );
    let targets = [("web:81", 10), ("web:82", 11)]
        .map(|(label, since)| failing(label, TargetFault::Unreachable, since));

    let one = blamed(find_harmful_edits(&edits, &targets[..1]));
    assert_eq!(
        one.next.as_str(),
        ". Revision 10 added this target: gwctl revert 10"
    );
    let both = blamed(find_harmful_edits(&edits, &targets));
    assert_eq!(
        both.next.as_str(),
        ". Revision 11 added 1 of these targets: gwctl revert 11"
    );
    assert_eq!(causes::further(&both), [Revision(10)]);
}

#[test]
fn an_undone_edit_of_an_upstream_is_not_blamed() {
    let plain = json!({"targets": [{"address": "web:80"}]});
    let tls = json!({"targets": [{"address": "web:80"}], "tls": {}});
    let edits = history::<Upstream>(plain.clone(), &[(10, tls), (20, plain)]);
    let target = failing("web:80", TargetFault::Response, 10);
    assert!(find_harmful_edit(&edits[1..], &target).is_some());
    assert_eq!(find_harmful_edit(&edits, &target), None);
}

#[test]
fn a_later_edit_of_a_policy_does_not_hide_its_new_provider() {
    let policy = |url: &str, api: &str| json!({"type": "jwt", "issuer": url, "audience": [api]});
    let later = [(10, "b"), (11, "c"), (50, "d")]
        .map(|(revision, audience)| (revision, policy("https://dead", audience)));
    let edits = history::<Policy>(policy("https://idp", "a"), &later);
    assert_eq!(find_first_use(&edits, age_of(10)), Some(Revision(10)));
    assert_eq!(find_first_use(&edits, age_of(30)), None);
}

#[test]
fn a_change_is_blamed_only_for_a_failure_that_it_can_cause() {
    let upstream = |address: &str, more: Value| -> Upstream {
        let mut spec = more;
        spec["targets"] = json!([{"address": address}]);
        serde_json::from_value(spec).unwrap()
    };
    let harm = |before: &Upstream, after: &Upstream, fault, failing_s, worked_s: Option<u64>| {
        let target = FailingTarget {
            label: "web:80/10.0.0.1:80".into(),
            fault,
            error: String::new(),
            is_unhealthy: true,
            fails_requests: false,
            failing_for: Duration::from_secs(failing_s),
            failed_ago: None,
            worked_ago: worked_s.map(Duration::from_secs),
        };
        find_harm(before, after, &target, Duration::from_secs(60))
    };
    let plain = upstream("web:80", json!({}));
    let other = upstream("web:81", json!({}));
    let checked = upstream(
        "web:80",
        json!({"health": {"active": {"http": {"path": "/"}}}}),
    );
    let tls = upstream("web:80", json!({"tls": {}}));
    assert_eq!(
        harm(&other, &plain, TargetFault::Unreachable, 59, None),
        Some(ADDED_TARGET)
    );
    assert_eq!(
        harm(&other, &plain, TargetFault::Unreachable, 20, Some(21)),
        None,
        "it worked at first"
    );
    assert_eq!(
        harm(&plain, &checked, TargetFault::Unreachable, 59, None),
        None
    );
    assert_eq!(
        harm(&plain, &checked, TargetFault::Response, 59, None),
        Some("changed the health check")
    );
    assert_eq!(
        harm(&plain, &checked, TargetFault::Response, 90, None),
        None,
        "it failed before"
    );
    assert!(harm(&plain, &tls, TargetFault::Handshake, 59, Some(61)).is_some());
}
