//! Runs `doctor` and a guard through a revision that adds a ban to a route.

use traffic::Watcher;

use super::*;
use crate::{Judge, Meaning, Row, rows::measure_rows};

/// One address has had all requests of the route.
const ONE_CLIENT: [Load; 40] = [("ship", 200, 1); 40];

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    is_blamed: bool,
    is_reverted: bool,
}

/// Bans so many of the `usual` addresses. One more address is served on the route `served`.
fn ban(usual: &[Load], addresses: u8, served: Option<&str>) -> Outcome {
    ban_after(usual, &[], addresses, served)
}

/// Like [`ban`], with these `first` slices between the change and the ban.
fn ban_after(usual: &[Load], first: &[&[Load]], addresses: u8, served: Option<&str>) -> Outcome {
    let route = json!({"hosts": ["a"], "upstream": "app", "policies": ["ban"]});
    let mut run = Run::new(usual, &put_spec("ship", &route), None);
    let policy = json!({"type": "rate-limit", "by": "address", "failures": [401]});
    run.node.config = run.node.config.with_ops(&[Op::Put {
        kind: Kind::Policy,
        name: Name::new("ban").unwrap(),
        doc: document::canonical(&policy),
    }]);
    run.recorder = Recorder::new(&["rate_limited"]);
    let routes = ["ship", "other"];
    let history = run.node.history.get_mut();
    history.begin_measurements(Watcher::Guard, routes.into_iter());

    for loads in first {
        run.record_slice(loads);
    }
    let mut is_blamed = false;
    for _ in 0..10 {
        record_requests(&mut run.recorder, addresses, served);
        is_blamed |= run.is_blamed_after(SLICE.as_secs(), &[]);
    }

    let rows = routes.map(|route| Row {
        routes: vec![route.to_owned()],
        is_neighbour: false,
    });
    let rows = measure_rows(run.node.history.get_mut(), &rows);
    let change = run.node.change(REVISION);
    let judge = Judge {
        change: change.as_ref(),
        config: &run.node.config,
        catalog: &NoPolicyTypes,
        have_targets_changed: &|_| false,
    };
    let harms = judge.find_harms(&rows, None, Timestamp::from_secs(run.now_s), true);
    Outcome {
        is_blamed,
        is_reverted: harms.iter().any(|row| row.meaning == Meaning::Caused),
    }
}

fn record_requests(recorder: &mut Recorder, addresses: u8, served: Option<&str>) {
    for number in 0..200 {
        let refusal = Record {
            route: recorder.route_id("ship"),
            policy: recorder.key_id("ban"),
            address: Some(IpAddr::from([10, 0, 0, number % addresses])),
            revision: REVISION.0,
            status: 429,
            code: 1,
            verdict: Verdict::Refused,
            fault: Some(Fault::Client),
            ..Record::default()
        };
        recorder.record(recorder.epoch(), refusal);
    }
    if let Some(route) = served {
        let success = Record {
            route: recorder.route_id(route),
            address: Some(IpAddr::from([10, 0, 9, 9])),
            revision: REVISION.0,
            status: 200,
            ..Record::default()
        };
        recorder.record(recorder.epoch(), success);
    }
}

#[test]
fn one_banned_address_causes_no_revert_and_no_blame() {
    let harmless = Outcome {
        is_blamed: false,
        is_reverted: false,
    };
    assert_eq!(ban(&ONE_CLIENT, 1, Some("ship")), harmless);
    assert!(!ban(&ONE_CLIENT, 1, Some("other")).is_reverted);
}

#[test]
fn the_ban_of_an_address_that_was_not_served_before_a_change_is_no_evidence() {
    let harmless = Outcome {
        is_blamed: false,
        is_reverted: false,
    };
    let absent: &[Load] = &[];
    let refused: &[Load] = &[("ship", 401, 1); 40];
    let redirected_by_gateway: &[Load] = &[("ship", 308, 1); 40];
    let login_pages = [ONE_CLIENT.as_slice(); 3];
    for usual in [absent, refused, redirected_by_gateway] {
        assert_eq!(ban(usual, 1, None), harmless, "{usual:?}");
        assert_eq!(ban_after(usual, &login_pages, 1, None), harmless);
    }
    assert!(ban_after(&ONE_CLIENT, &login_pages, 1, None).is_reverted);
}

#[test]
fn a_change_that_gets_all_clients_banned_is_reverted_and_blamed() {
    let harmful = Outcome {
        is_blamed: true,
        is_reverted: true,
    };
    assert_eq!(ban(&ONE_CLIENT, 1, None), harmful);
    assert_eq!(ban(&[SHIP], 40, Some("ship")), harmful);
}
