use model::{
    Op,
    event::{Action, Subject},
};

use super::*;

const OWN: Revision = Revision(1);
const OWN_MOVE: Revision = Revision(2);
const FOREIGN: Revision = Revision(3);

/// Returns a problem whose texts have the marker `hush`.
fn problem(kind: ProblemKind, about: ProblemSubject, routes: &[&str]) -> FoundProblem {
    FoundProblem {
        routes: routes.iter().map(|name| Name::new(name).unwrap()).collect(),
        consumer: Name::new("hush").ok(),
        ..FoundProblem::new(kind, about, "hush", "hush", "hush")
    }
}

fn upstream(name: &str) -> ProblemSubject {
    ProblemSubject::object(Kind::Upstream, name)
}

fn change(revision: Revision) -> ProblemSubject {
    ProblemSubject::Revision { revision }
}

fn path(path: &str) -> ProblemSubject {
    let path = path.to_owned();
    ProblemSubject::Path { path }
}

fn show_in(config: &Config, problem: &FoundProblem) -> Option<FoundProblem> {
    let authorship = |revision: Revision| match revision {
        OWN => Authorship::Own,
        OWN_MOVE => Authorship::OwnMove,
        _ => Authorship::Foreign,
    };
    let visibility = Visibility::new(Name::new("pay").ok());
    restrict(problem.clone(), &visibility, config, &authorship)
}

fn show(problem: &FoundProblem) -> Option<FoundProblem> {
    show_in(&Config::default(), problem)
}

fn has_marker(problem: &FoundProblem) -> bool {
    format!("{problem:?}").contains("hush")
}

#[test]
fn a_team_gets_its_own_problems_in_full() {
    for own in [
        problem(ProblemKind::TargetsOut, upstream("pay.cards"), &["pay.a"]),
        problem(ProblemKind::TargetsOut, upstream("pay.unused"), &[]),
        problem(
            ProblemKind::LimitRefuses,
            ProblemSubject::object(Kind::Policy, "pay.limit"),
            &["pay.a", "pay.b"],
        ),
        problem(
            ProblemKind::ErrorsUp,
            ProblemSubject::object(Kind::Consumer, "pay.acme"),
            &["pay.a"],
        ),
        problem(ProblemKind::ErrorsUp, change(OWN), &["pay.a"]),
        problem(ProblemKind::ConfigStuck, path("routes.pay.a.hosts"), &[]),
    ] {
        assert_eq!(show(&own).as_ref(), Some(&own));
    }
}

#[test]
fn a_new_team_gets_an_older_problem_only_while_it_harms_its_routes() {
    let config = Config::default().with_ops(&[Op::Put {
        kind: Kind::Route,
        name: Name::new("pay.a").unwrap(),
        doc: br#"{"respond":{"status":200}}"#.as_slice().into(),
    }]);
    let visibility = Visibility::new(Name::new("pay").ok());
    for (route, since_ms, ended_ms, expected) in [
        ("pay.deleted", 4, None, true),
        ("pay.a", 4, Some(6), true),
        ("pay.a", 4, None, false),
        ("pay.deleted", 5, Some(6), false),
        ("web.a", 4, None, false),
    ] {
        let found = FoundProblem {
            since_ms,
            ended_ms,
            ..problem(ProblemKind::ErrorsUp, ProblemSubject::None, &[route])
        };
        let actual = is_inherited(&found, &visibility, &config, 5);
        assert_eq!(actual, expected, "{found:?}");
    }
}

#[test]
fn no_kind_of_problem_shows_details_that_involve_another_owner() {
    for kind in ProblemKind::ALL.iter().copied().chain([ProblemKind::Other]) {
        let blamed = FoundProblem {
            revision: Some(FOREIGN),
            ..problem(kind, upstream("pay.cards"), &["pay.a"])
        };
        for shared in [
            problem(kind, upstream("hush"), &["pay.a"]),
            problem(kind, upstream("pay.cards"), &["hush.a", "pay.a"]),
            problem(
                kind,
                ProblemSubject::NamedNode {
                    name: "pay.hush".into(),
                },
                &["pay.a"],
            ),
            problem(kind, change(OWN_MOVE), &["pay.a"]),
            problem(kind, change(FOREIGN), &["pay.a"]),
            problem(
                kind,
                ProblemSubject::routes(&["pay.a", "hush"].map(String::from)),
                &["pay.a"],
            ),
            problem(kind, ProblemSubject::Other, &["pay.a"]),
            blamed,
        ] {
            let summary = show(&shared).unwrap();
            assert!(!has_marker(&summary), "{summary:?}");
            assert_eq!((summary.routes.len(), summary.revision), (1, None));
        }

        let foreign = show(&problem(kind, upstream("hush.cards"), &["hush.a"]));
        assert!(!foreign.as_ref().is_some_and(has_marker), "{foreign:?}");
    }
}

#[test]
fn a_fault_of_the_cluster_appears_only_if_it_can_harm_the_team() {
    for (kind, subject, is_shown) in [
        (ProblemKind::NoQuorum, ProblemSubject::Cluster, true),
        (ProblemKind::LimitRefuses, ProblemSubject::None, true),
        (ProblemKind::LimitRefuses, upstream("hush"), false),
        (ProblemKind::TargetsOut, upstream("hush"), false),
        (
            ProblemKind::NameUnresolved,
            ProblemSubject::external("pay.hush"),
            false,
        ),
        (ProblemKind::BackupFailed, ProblemSubject::None, false),
    ] {
        let shown = show(&problem(kind, subject, &[]));
        assert_eq!(shown.is_some(), is_shown, "{kind:?}");
    }
}

#[test]
fn a_summary_says_which_requests_may_be_affected() {
    let on_route = show(&problem(
        ProblemKind::TargetsOut,
        upstream("hush"),
        &["pay.a"],
    ))
    .unwrap();
    assert_eq!(on_route.clients, "requests to these routes may be affected");

    let in_cluster = show(&problem(ProblemKind::NodeDown, upstream("hush"), &[])).unwrap();
    assert_eq!(in_cluster.clients, "requests to any route may be affected");
}

#[test]
fn a_summary_keeps_a_revision_of_the_team() {
    let moved = FoundProblem {
        revision: Some(OWN_MOVE),
        ..problem(ProblemKind::ErrorsUp, change(OWN_MOVE), &["pay.a"])
    };
    let summary = show(&moved).unwrap();
    assert_eq!(summary.revision, Some(OWN_MOVE));
    assert!(summary.next.ends_with("gwctl revert 2"), "{summary:?}");
}

#[test]
fn a_change_without_a_diff_counts_as_a_move_unless_it_has_no_route() {
    let name = Name::new("pay.a").unwrap();
    for (kind, objects_total, expected) in [
        (Kind::Route, 1, true),
        (Kind::Secret, 1, false),
        (Kind::Secret, 2, true),
    ] {
        let event = Event {
            number: 1,
            at_ms: 0,
            author: String::new(),
            objects: vec![Subject::object(kind, &name)],
            objects_total,
            revision: Some(OWN),
            action: Action::of_cluster("PUT", String::new()),
        };
        assert_eq!(may_have_changed_route(&event), expected, "{event:?}");
    }
}

#[test]
fn an_object_of_the_platform_with_the_name_of_the_team_stays_hidden() {
    let config = Config::default().with_ops(&[Op::Put {
        kind: Kind::Group,
        name: Name::new("pay").unwrap(),
        doc: "{}".as_bytes().to_vec().into(),
    }]);
    let stored = problem(ProblemKind::ConfigStuck, path("groups.pay.aliases"), &[]);
    assert_eq!(show_in(&config, &stored), None);
}

#[test]
fn a_team_gets_the_next_step_for_teams() {
    let mut own = problem(ProblemKind::ErrorsUp, upstream("pay.cards"), &["pay.a"]);
    let help = Reason::NoTarget.help();
    own.next.push_slot(
        AdviceSlot::Remedy {
            reason: help.reason,
        },
        &help.next,
    );
    assert!(own.next.contains("undrain"));
    assert!(!show(&own).unwrap().next.contains("undrain"));
}

#[test]
fn a_team_gets_only_its_own_involved_objects() {
    let mut own = problem(ProblemKind::ErrorsUp, change(OWN), &["pay.a"]);
    own.involve(Kind::Upstream, "shared");
    own.involve(Kind::Upstream, "pay.cards");
    assert_eq!(show(&own).unwrap().involves, [upstream("pay.cards")]);
}

#[test]
fn a_team_gets_the_same_from_a_member_of_0_4_0() {
    let routes = |second: &str| ProblemSubject::routes(&["pay.a", second].map(String::from));
    let node = ProblemSubject::NamedNode {
        name: "pay.hush".into(),
    };
    for (kind, about) in [
        (ProblemKind::TargetsOut, upstream("pay.cards")),
        (ProblemKind::TargetsOut, upstream("hush")),
        (
            ProblemKind::CanaryWaits,
            ProblemSubject::object(Kind::Route, "pay.a"),
        ),
        (
            ProblemKind::LimitRefuses,
            ProblemSubject::object(Kind::Policy, "pay.a"),
        ),
        (ProblemKind::LimitRefuses, ProblemSubject::None),
        (ProblemKind::ConfigStuck, path("routes.pay.a.hosts")),
        (
            ProblemKind::NameUnresolved,
            ProblemSubject::external("pay.hush"),
        ),
        (ProblemKind::ErrorsUp, upstream("pay.cards")),
        (ProblemKind::ErrorsUp, upstream("hush")),
        (
            ProblemKind::ErrorsUp,
            ProblemSubject::object(Kind::Consumer, "pay.a"),
        ),
        (ProblemKind::ErrorsUp, change(OWN)),
        (ProblemKind::ErrorsUp, change(FOREIGN)),
        (ProblemKind::ErrorsUp, routes("pay.b")),
        (ProblemKind::ErrorsUp, routes("hush")),
        (ProblemKind::ErrorsUp, node),
    ] {
        let ours = problem(kind, about, &["pay.a"]);
        let mut theirs = FoundProblem {
            about: ProblemSubject::None,
            ..ours.clone()
        };
        crate::doctor::earlier::upgrade(&mut theirs);
        assert_eq!(show(&theirs), show(&ours));
    }
}

#[test]
fn a_team_gets_only_its_own_further_causes() {
    for name in ["pay.cards", "shared"] {
        let mut outage = problem(ProblemKind::TargetsOut, upstream(name), &["pay.a"]);
        causes::add(&mut outage, [OWN, FOREIGN]);
        assert_eq!(show(&outage).unwrap().involves, [change(OWN)]);
    }
}
