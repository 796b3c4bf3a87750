use model::{
    Kind, NodeId, Op,
    api::{FoundProblem, Impact, ProblemKind, ProblemSubject, Severity},
    event::Action,
};
use traffic::{Failure, NONE, Record, Recorder, Regression};
use verdict::{NodeTraffic, RouteGroup};

use super::*;

type ClusterTraffic = BTreeMap<NodeId, NodeTraffic>;

/// When the traffic becomes worse.
const SINCE_S: u64 = 3_000;
const NOW_S: u64 = SINCE_S + 15;

/// Returns a minute of traffic before [`SINCE_S`], and 15 s after it. The arguments are the
/// requests, errors and client errors of each slice.
fn series(before: [u32; 3], after: [u32; 3]) -> Responses {
    let mut history = History::default();
    let mut recorder = Recorder::new(&[]);
    for from_s in (SINCE_S - 60..NOW_S).step_by(3) {
        let [requests, errors, client_errors] = if from_s < SINCE_S { before } else { after };
        for (status, count) in [
            (200, requests - errors - client_errors),
            (500, errors),
            (404, client_errors),
        ] {
            for _ in 0..count {
                recorder.record(
                    recorder.epoch(),
                    Record {
                        status,
                        ..Record::default()
                    },
                )
            }
        }
        history.add(Timestamp::from_secs(from_s), Some(&recorder.take()));
    }
    history.flush();
    history.series(NONE).unwrap()
}

/// Returns the answers with these nodes, routes and series.
fn answers(all: &[(u16, &str, &Responses)]) -> ClusterTraffic {
    let mut nodes = ClusterTraffic::new();
    for &(node, route, series) in all {
        let by_route = nodes.entry(NodeId(node.into())).or_default();
        by_route.insert(route.to_owned(), series.clone());
    }
    nodes
}

fn group(routes: &[&str]) -> RouteGroup {
    RouteGroup::without_receivers(routes.iter().map(|name| (*name).to_owned()).collect())
}

fn open_incident(group: RouteGroup, traffic: &ClusterTraffic) -> Incident {
    let series = group.add_up(traffic.values());
    let regression = Regression::find(&series, Timestamp::from_secs(NOW_S), &[]).unwrap();
    Incident::new(group, regression, None, traffic, NOW_S)
}

/// Checks the usual share, the peak and the harmed requests per second of the incident's problem.
fn assert_impact(incident: Incident, expected: [f64; 3]) {
    let mut found = Vec::new();
    add_problems(&mut Incidents(vec![incident]), &mut found);
    let Impact {
        usual,
        peak,
        harmed_per_s,
        ..
    } = found[0].impact.unwrap();
    let is_near = |(one, other): (f64, f64)| (one - other).abs() < 0.001;
    assert!(
        [usual, peak, harmed_per_s]
            .into_iter()
            .zip(expected)
            .all(is_near),
        "{found:?}"
    );
}

#[test]
fn the_harm_is_the_rate_of_bad_requests_above_the_baseline() {
    let traffic = answers(&[(1, "shop", &series([1_800, 150, 300], [1_800, 750, 300]))]);
    assert_impact(open_incident(group(&["shop"]), &traffic), [0.1, 0.5, 200.0]);
}

#[test]
fn the_shares_of_a_moved_route_leave_out_a_scanner() {
    // Half of the requests have lost their route.
    let old = series([300, 0, 30], [150, 0, 15]);
    let unrouted = series([100, 0, 100], [250, 0, 250]);
    let traffic = answers(&[(1, "old", &old), (1, NONE, &unrouted)]);
    let moved = RouteGroup {
        receivers: vec![NONE.to_owned()],
        ..group(&["old"])
    };
    assert_impact(open_incident(moved, &traffic), [0.1, 0.55, 45.0]);
}

#[test]
fn the_problem_of_one_consumer_names_it_and_is_critical_only_if_the_route_is_worse() {
    let traffic = answers(&[(1, "shop", &series([100, 0, 0], [100, 0, 100]))]);
    for (is_minor, severity) in [(true, Severity::Warning), (false, Severity::Critical)] {
        let mut incident = open_incident(group(&["shop"]), &traffic);
        incident.regression.harm.consumer = Some("acme".into());
        incident.regression.harm.is_minor = is_minor;

        let mut found = Vec::new();
        add_problems(&mut Incidents(vec![incident]), &mut found);
        let problem = &found[0];
        assert_eq!(problem.severity, severity);
        assert_eq!(problem.consumer, model::Name::new("acme").ok());
        assert!(
            problem.what.starts_with("consumer acme on shop: "),
            "{problem:?}"
        );
        assert!(problem.what.contains("% of its requests"), "{problem:?}");
    }
}

#[test]
fn the_details_of_a_policy_do_not_pass_to_the_next_source_of_the_failure() {
    let traffic = answers(&[(1, "pay.a", &series([100, 0, 0], [100, 0, 100]))]);
    let mut incident = open_incident(group(&["pay.a"]), &traffic);
    for (policy, details) in [("sso", " (upstream hush)"), ("pay.keys", " (own)")] {
        incident.regression.harm.failure.policy = Some(policy.into());
        describe::add_details(&mut incident, |_| details.to_owned());
    }

    let mut found = Vec::new();
    add_problems(&mut Incidents(vec![incident]), &mut found);
    let what = &found[0].what;
    assert!(what.contains("from policy pay.keys (own). "), "{what}");
}

#[test]
fn a_cause_that_harms_two_consumers_is_not_the_problem_of_one() {
    let traffic = answers(&[(1, "shop", &series([100, 0, 0], [100, 0, 100]))]);
    let incidents = ["acme", "bolt"].map(|consumer| {
        let mut incident = open_incident(group(&["shop"]), &traffic);
        incident.regression.harm.consumer = Some(consumer.into());
        incident.only_node = Some("a".into());
        incident
    });

    let mut found = Vec::new();
    add_problems(&mut Incidents(incidents.into()), &mut found);
    let problem = &found[0];
    assert_eq!(problem.consumer, None);
    assert!(problem.what.starts_with("2 consumers on "), "{problem:?}");
    assert!(!problem.clients.contains("only consumer"), "{problem:?}");
}

#[test]
fn a_composed_route_belongs_to_the_problem_of_its_upstream() {
    let config = Config::default().with_ops(&[Op::Put {
        kind: Kind::Team,
        name: Name::new("pay").unwrap(),
        doc: "{}".as_bytes().into(),
    }]);
    let find_problems = |composed: &str, called: &[&str]| {
        let incident = |route: &str, errors: u32, reason: &str, upstream: Option<&str>| {
            let traffic = answers(&[(1, route, &series([100, 0, 0], [100, errors, 0]))]);
            let reason = Some(reason.into());
            let upstream = upstream.map(Into::into);
            let mut incident = open_incident(group(&[route]), &traffic);
            incident.regression.harm.failure = Failure {
                status: Some(503),
                reason,
                upstream,
                ..Failure::default()
            };
            incident
        };
        let mut incidents = Incidents(vec![
            incident(composed, 100, "step_failed", None),
            incident(
                "shop",
                90,
                gateway_proxy::Reason::NoTarget.as_str(),
                Some("demo"),
            ),
        ]);
        steps::find_upstreams(&mut incidents, &config, |_| {
            called.iter().map(|name| (*name).to_owned()).collect()
        });

        let mut found = Vec::new();
        add_problems(&mut incidents, &mut found);
        found
    };
    for called in [&["demo"][..], &["accounts", "demo"][..]] {
        let found = find_problems("overview", called);
        assert!(found.len() == 1 && found[0].routes.len() == 2, "{found:?}");
        assert!(
            found[0]
                .what
                .contains("upstream demo has no available target"),
            "{found:?}"
        );

        let help = gateway_proxy::Reason::NoTarget.help();
        assert!(
            found[0]
                .clients
                .contains(help.meaning.trim_end_matches('.')),
            "{found:?}"
        );
        assert!(found[0].next.contains(&help.next), "{found:?}");
    }
    assert_eq!(find_problems("overview", &["accounts", "billing"]).len(), 2);
    // The errors of the platform's route don't decide which upstream a team's problem names.
    assert_eq!(
        find_problems("pay.overview", &["accounts", "demo"]).len(),
        2
    );
}

#[test]
fn a_bypass_explains_no_errors_and_keeps_both_of_its_routes() {
    let traffic = answers(&[(1, "pay.a", &series([100, 0, 0], [100, 100, 0]))]);
    let incident = open_incident(group(&["pay.a"]), &traffic);
    let routes = ["pay.a", "admin"].map(|name| model::Name::new(name).unwrap());
    let mut found = vec![FoundProblem {
        routes: routes.to_vec(),
        since_ms: SINCE_S * 1_000,
        ..FoundProblem::new(
            ProblemKind::RouteBypassed,
            ProblemSubject::object(Kind::Route, "pay.a"),
            "",
            "",
            "",
        )
    }];

    add_problems(&mut Incidents(vec![incident]), &mut found);
    let kinds: Vec<ProblemKind> = found.iter().map(|problem| problem.problem).collect();
    assert_eq!(kinds, [ProblemKind::RouteBypassed, ProblemKind::ErrorsUp]);
    assert_eq!(found[0].routes, routes);
}

/// Returns the outage that absorbs three incidents, which blame the revisions 24, 27 and 25.
/// `found_by_check` is the revision that the outage already has.
fn absorb_incidents(found_by_check: Option<Revision>, is_unreachable: bool) -> FoundProblem {
    let routes = [("a", 24), ("b", 27), ("c", 25)];
    let incidents = routes.map(|(route, revision)| {
        let event = Event {
            number: revision,
            at_ms: 0,
            author: "ann".to_owned(),
            action: Action::of_cluster("POST /v1/apply", String::new()),
            objects: Vec::new(),
            objects_total: 0,
            revision: Some(Revision(revision)),
        };
        let traffic = answers(&[(1, route, &series([100, 0, 0], [100, 100, 0]))]);
        let mut incident = open_incident(group(&[route]), &traffic);
        incident.change = Change::new(&event, Vec::new(), true, &Config::default()).map(Arc::new);
        incident.regression.harm.failure.is_unreachable = is_unreachable;
        incident
    });

    let about = ProblemSubject::object(Kind::Upstream, "dead");
    let mut found = vec![FoundProblem {
        routes: routes.map(|(route, _)| Name::new(route).unwrap()).into(),
        revision: found_by_check,
        ..FoundProblem::new(ProblemKind::TargetsOut, about, "", "", "").critical()
    }];
    add_problems(&mut Incidents(incidents.into()), &mut found);
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[test]
fn an_outage_keeps_the_revisions_that_its_incidents_blame() {
    for found_by_check in [None, Some(Revision(27))] {
        let outage = absorb_incidents(found_by_check, true);
        assert_eq!(outage.revision, Some(Revision(27)));
        let further = crate::doctor::causes::further(&outage);
        assert_eq!(further, [Revision(25), Revision(24)]);
    }
}

#[test]
fn timing_alone_adds_no_cause_to_an_explained_outage() {
    let outage = absorb_incidents(Some(Revision(23)), false);
    assert_eq!(outage.revision, Some(Revision(23)));
    assert!(outage.involves.is_empty(), "{outage:?}");
}
