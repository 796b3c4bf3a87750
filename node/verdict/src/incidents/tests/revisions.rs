//! Runs the watch of one node through a revision that adds, edits or deletes routes.

mod bans;
mod sequences;

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
};

use model::{Kind, Op, config::Difference, document, policy::NoPolicyTypes};
use serde_json::{Value, json};
use traffic::{Fault, Verdict};

use super::*;

/// A route, a status, and the number of such requests in each slice.
type Load = (&'static str, u16, u8);

const SHIP: Load = ("ship", 200, 40);
/// Stands for requests without a route, from addresses that were never served.
const STRANGERS: Load = ("strangers", 404, 40);
/// Stands for requests of `ship` that have begun in revision 1, and time out.
const LATE: Load = ("late", 504, 40);
const REVISION: Revision = Revision(1);

struct Node {
    config: Config,
    /// The oldest first.
    revisions: Vec<(Event, Difference, Moves)>,
    history: RefCell<History>,
    /// How often the moves of a revision were searched.
    searches: Cell<usize>,
}

impl Node {
    fn revision(&self, revision: Revision) -> &(Event, Difference, Moves) {
        let mut revisions = self.revisions.iter();
        let found = revisions.find(|(event, ..)| event.revision == Some(revision));
        found.unwrap()
    }
}

impl Observer for Node {
    fn config(&self) -> &Config {
        &self.config
    }

    fn catalog(&self) -> &dyn PolicyCatalog {
        &NoPolicyTypes
    }

    fn traffic(&self) -> impl DerefMut<Target = History> {
        self.history.borrow_mut()
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.revisions.iter().rev().map(|(event, ..)| event)
    }

    fn change(&self, revision: Revision) -> Option<Change> {
        let (event, difference, _) = self.revision(revision);
        Change::new(event, vec![difference.clone()], true, &self.config)
    }

    fn moves(&self, revision: Revision) -> Moves {
        self.searches.update(|count| count + 1);
        let (.., moves) = self.revision(revision);
        moves.clone()
    }

    fn have_targets_changed(&self, _: &Name, _: Revision) -> bool {
        false
    }
}

fn put(route: &str, host: &str) -> Op {
    put_spec(route, &json!({"hosts": [host], "upstream": "app"}))
}

fn put_spec(route: &str, spec: &Value) -> Op {
    Op::Put {
        kind: Kind::Route,
        name: Name::new(route).unwrap(),
        doc: document::canonical(spec),
    }
}

fn delete(route: &str) -> Op {
    Op::Delete {
        kind: Kind::Route,
        name: Name::new(route).unwrap(),
    }
}

struct Run {
    node: Node,
    recorder: Recorder,
    incidents: Incidents,
    analyses: Analyses,
    now_s: u64,
}

impl Run {
    /// Serves the `usual` requests for two minutes, and then makes the change. Its requests move
    /// from `ship` to the `receiver`.
    fn new(usual: &[Load], change: &Op, receiver: Option<&str>) -> Self {
        let other = json!({"hosts": ["b"], "upstream": "web"});
        let node = Node {
            config: Config::default().with_ops(&[put("ship", "a"), put_spec("other", &other)]),
            revisions: Vec::new(),
            history: RefCell::default(),
            searches: Cell::new(0),
        };

        let mut run = Self {
            node,
            recorder: Recorder::new(&["refused"]),
            incidents: Incidents::default(),
            analyses: Analyses::default(),
            now_s: SINCE_S - 120,
        };
        while run.now_s < SINCE_S {
            run.record_slice(usual);
        }
        run.commit(change, receiver.map(|to| ("ship", to)));
        run
    }

    /// Makes the next revision, which moves requests from one route to another.
    fn commit(&mut self, change: &Op, moved: Option<(&str, &str)>) {
        let node = &mut self.node;
        let before = node.config.get(Kind::Route, change.name());
        node.config = node.config.with_ops(std::slice::from_ref(change));
        let difference = Difference {
            kind: Kind::Route,
            name: change.name().clone(),
            before,
            after: node.config.get(Kind::Route, change.name()),
        };
        let event = Event {
            at_ms: self.now_s * 1_000,
            revision: Some(Revision(node.revisions.len() as u64 + 1)),
            ..event()
        };
        node.revisions
            .push((event, difference, moved.into_iter().collect()));
    }

    /// Returns the revision that each open incident blames.
    fn blamed(&self) -> Vec<Option<u64>> {
        let changes = self
            .incidents
            .open()
            .map(|incident| incident.change.as_ref());
        changes.map(|change| Some(change?.revision.0)).collect()
    }

    fn record_slice(&mut self, loads: &[Load]) {
        let recorder = &mut self.recorder;
        let newest = self.node.revisions.len() as u64;
        for &(route, status, count) in loads {
            let is_stranger = route == STRANGERS.0;
            let (route, revision) = match route {
                _ if is_stranger => (NONE, newest),
                _ if route == LATE.0 => ("ship", REVISION.0),
                _ => (route, newest),
            };
            let mut record = Record {
                route: recorder.route_id(route),
                revision,
                status,
                ..Record::default()
            };
            if !matches!(status, 308 | 401) && route != NONE {
                let upstream = if route == "other" { "web" } else { "app" };
                record.upstream = recorder.key_id(upstream);
            }
            if status == 401 {
                record.policy = recorder.key_id("keys");
                record.code = 1;
                record.verdict = Verdict::Refused;
                record.fault = Some(Fault::Client);
            }
            for client in 0..count {
                record.address = Some(IpAddr::from([10, 0, u8::from(is_stranger), client]));
                recorder.record(recorder.epoch(), record);
            }
        }

        let mut history = self.node.history.borrow_mut();
        history.add(Timestamp::from_secs(self.now_s), Some(&recorder.take()));
        history.flush();
        self.now_s += SLICE.as_secs();
    }

    /// Serves and judges requests. Returns `true` if an open incident then blames the revision.
    fn is_blamed_after(&mut self, seconds: u64, loads: &[Load]) -> bool {
        for _ in 0..seconds / SLICE.as_secs() {
            self.record_slice(loads);
            let now_s = self.now_s;
            let watched = self.incidents.watched();
            if let Some(survey) = Survey::new(&self.node, &mut self.analyses, watched, now_s) {
                let mut traffic = NodeTraffic::new();
                for route in &survey.asked {
                    let series = self.node.history.borrow().series(route);
                    traffic.extend(series.map(|series| (route.clone(), series)));
                }
                let nodes = ClusterTraffic::from([(NodeId(1), traffic)]);
                self.incidents.judge(&self.node, &survey, &nodes, now_s);
            }
            self.incidents.expire(now_s);
        }
        let mut open = self.incidents.open();
        open.any(|incident| incident.blames(REVISION))
    }
}

#[test]
fn a_revision_is_blamed_if_the_requests_that_it_moves_fail() {
    for (change, receiver, status) in [
        (put("parcels", "c"), "parcels", 401),
        (put("parcels", "c"), "parcels", 404),
        (put("parcels", "c"), "parcels", 500),
        (put("other", "c"), "other", 401),
        (put("ship", "c"), "other", 401),
        (delete("ship"), "other", 401),
        (delete("ship"), "other", 500),
        (delete("ship"), NONE, 404),
    ] {
        let other = ("other", 200, 40);
        let mut run = Run::new(&[SHIP, other], &change, Some(receiver));
        let is_blamed = run.is_blamed_after(30, &[(receiver, status, 40), other]);
        assert!(is_blamed, "{receiver} {status}");

        // The team of an edited route learns of the harm, whoever owns the receiver.
        let changed = change.name().as_str();
        assert!(run.incidents.0[0].harmed_routes().contains(&changed));
    }
}

#[test]
fn a_fallback_that_always_refuses_is_no_suspect_but_still_harms() {
    let mut run = Run::new(&[SHIP, ("other", 404, 5)], &delete("ship"), Some("other"));
    assert!(run.is_blamed_after(30, &[("other", 404, 45)]));
}

#[test]
fn a_revision_is_not_blamed_for_requests_that_it_has_not_moved() {
    let usual = [SHIP, ("other", 200, 40)];
    let mut idle = Run::new(&usual, &delete("ship"), None);
    assert!(!idle.is_blamed_after(60, &[("other", 401, 40), (NONE, 404, 40)]));
    assert_eq!(idle.incidents.open().count(), 1);

    // A scanner finds the new route, which serves all clients of the old one.
    let mut scanned = Run::new(&[SHIP], &put("parcels", "c"), Some("parcels"));
    assert!(!scanned.is_blamed_after(9, &[("parcels", 200, 40)]));
    assert!(!scanned.is_blamed_after(60, &[("parcels", 200, 40), ("parcels", 404, 20)]));

    // The requests that have stayed on the old route fail.
    let mut split = Run::new(&usual, &put("parcels", "c"), Some("parcels"));
    assert!(!split.is_blamed_after(60, &[("parcels", 200, 10), ("ship", 401, 30)]));
}

#[test]
fn failures_that_move_with_their_requests_are_no_harm() {
    for status in [401, 500] {
        for (change, receiver) in [(put("parcels", "c"), "parcels"), (delete("ship"), "other")] {
            let other = ("other", 200, 10);
            let mut run = Run::new(
                &[SHIP, ("ship", status, 20), other],
                &change,
                Some(receiver),
            );
            let moved = [(receiver, 200, 40), (receiver, status, 20), other];
            assert!(!run.is_blamed_after(60, &moved), "{receiver} {status}");
        }
    }
}

#[test]
fn an_incident_ends_when_the_moved_requests_are_served() {
    let mut run = Run::new(&[SHIP], &put("parcels", "c"), Some("parcels"));
    assert!(run.is_blamed_after(30, &[("parcels", 401, 40)]));
    assert!(!run.is_blamed_after(30, &[("parcels", 200, 40)]));
    assert!(run.incidents.watched().is_empty());
}

#[test]
fn an_incident_lasts_while_clients_are_refused_and_ends_when_they_are_gone() {
    let scanner = (NONE, 404, 5);
    let refused = [(NONE, 404, 40), scanner];
    let mut run = Run::new(&[SHIP, scanner], &delete("ship"), Some(NONE));
    assert!(run.is_blamed_after(600, &refused));
    assert!(run.is_blamed_after(60, &[scanner]));
    assert!(!run.is_blamed_after(90, &[scanner]));

    // The clients have only paused.
    assert!(run.is_blamed_after(15, &refused));
    assert!(!run.is_blamed_after(150 + LISTED_S, &[]));
    assert!(run.incidents.0.is_empty());
}

#[test]
fn stray_requests_and_later_moves_open_no_incident_again() {
    let mut run = Run::new(&[SHIP, ("other", 200, 40)], &delete("ship"), Some(NONE));
    assert!(run.is_blamed_after(30, &[(NONE, 404, 40), ("other", 200, 40)]));
    for _ in 0..6 {
        run.is_blamed_after(3, &[(NONE, 404, 1), ("other", 200, 40)]);
        run.is_blamed_after(27, &[("other", 200, 40)]);
    }
    assert_eq!(run.blamed(), []);

    run.commit(&delete("other"), Some(("other", NONE)));
    run.is_blamed_after(30, &[(NONE, 404, 40)]);
    assert_eq!(run.blamed(), [Some(2)]);
}

#[test]
fn a_revision_that_has_worked_is_not_blamed_for_the_next_one() {
    let mut run = Run::new(&[SHIP], &put("parcels", "c"), Some("parcels"));
    assert!(!run.is_blamed_after(39, &[("parcels", 200, 40)]));

    let with_keys = json!({"hosts": ["c"], "upstream": "app", "policies": ["keys"]});
    run.commit(&put_spec("parcels", &with_keys), None);
    run.is_blamed_after(30, &[("parcels", 401, 40)]);
    assert_eq!(run.blamed(), [Some(2)]);
}

const SPLIT: [Load; 3] = [SHIP, ("parcels", 200, 40), STRANGERS];
const HALF_LOST: [Load; 4] = [SHIP, ("parcels", 200, 20), (NONE, 404, 20), STRANGERS];

/// Revision 1 splits a route, and may have sent the strangers away. Revision 2 takes the route
/// from half of the requests of the new part.
fn split_and_narrow() -> Run {
    let usual = [("ship", 200, 80), STRANGERS];
    let mut run = Run::new(&usual, &put("parcels", "c"), None);
    run.node.revisions[0].2 = Moves::from_iter([("ship", "parcels"), ("ship", NONE)]);
    assert!(!run.is_blamed_after(36, &SPLIT));

    run.commit(&put("parcels", "d"), Some(("parcels", NONE)));
    run.is_blamed_after(21, &HALF_LOST);
    run
}

#[test]
fn a_split_is_not_blamed_for_the_later_harm_to_one_of_its_parts() {
    let mut run = split_and_narrow();
    run.is_blamed_after(21, &HALF_LOST);
    assert_eq!(run.blamed(), [Some(2)]);
}

#[test]
fn the_usual_share_of_an_incident_has_the_strangers_that_its_peak_has() {
    let run = split_and_narrow();
    let regression = &run.incidents.0[0].regression;
    assert!((regression.harm.usual - 0.5).abs() < 0.01, "{regression:?}");
    assert!((regression.peak() - 0.75).abs() < 0.01, "{regression:?}");
}

#[test]
fn a_revert_that_helps_ends_its_incident_before_the_next_attempt() {
    let mut run = split_and_narrow();
    run.commit(&put("parcels", "c"), Some((NONE, "parcels")));
    run.is_blamed_after(9, &SPLIT);
    assert_eq!(run.blamed(), []);

    run.commit(&put("parcels", "e"), Some(("parcels", NONE)));
    run.is_blamed_after(21, &HALF_LOST);
    assert_eq!(run.blamed(), [Some(4)]);
}

#[test]
fn a_change_that_is_repeated_just_after_its_revert_takes_over_the_blame() {
    let refused = [(NONE, 404, 40)];
    let mut run = Run::new(&[SHIP], &put("ship", "c"), Some(NONE));
    assert!(run.is_blamed_after(30, &refused));

    run.commit(&put("ship", "a"), Some((NONE, "ship")));
    run.commit(&put("ship", "c"), Some(("ship", NONE)));
    run.is_blamed_after(15, &refused);
    assert_eq!(run.blamed(), [Some(3)]);
}

#[test]
fn a_revision_is_blamed_for_a_small_route_under_a_busy_one() {
    let mut run = Run::new(&[("ship", 200, 250)], &put("parcels", "c"), Some("parcels"));
    assert!(run.is_blamed_after(60, &[("ship", 200, 240), ("parcels", 500, 10)]));
}

#[test]
fn a_few_moved_requests_do_not_explain_the_outage_of_a_busy_route() {
    let quiet = [("ship", 200, 1), ("other", 200, 100)];
    let mut run = Run::new(&quiet, &delete("ship"), Some("other"));
    assert!(!run.is_blamed_after(30, &[("other", 200, 101)]));
    run.is_blamed_after(30, &[("other", 500, 101)]);
    assert_eq!(run.blamed(), [None]);

    let parcels = put_spec("parcels", &json!({"hosts": ["c"], "upstream": "new"}));
    let mut run = Run::new(&[SHIP], &parcels, Some("parcels"));
    assert!(!run.is_blamed_after(30, &[SHIP, ("parcels", 200, 1)]));
    run.is_blamed_after(30, &[("ship", 500, 40), ("parcels", 200, 1)]);
    assert_eq!(run.blamed(), [None]);
}

#[test]
fn the_receiver_of_failing_requests_blames_the_same_revision() {
    let mut run = Run::new(&[SHIP, ("other", 200, 10)], &delete("ship"), Some("other"));
    run.is_blamed_after(60, &[("other", 200, 10), ("other", 500, 40)]);
    assert_eq!(run.blamed(), [Some(1), Some(1)]);
}

#[test]
fn a_revision_is_blamed_although_its_clients_give_up_at_once() {
    let mut run = Run::new(&[SHIP], &put("parcels", "c"), Some("parcels"));
    run.is_blamed_after(6, &[("ship", 200, 20), ("parcels", 401, 20)]);
    assert!(run.is_blamed_after(9, &[("ship", 200, 20)]));
}

#[test]
fn the_routes_of_a_revision_are_compiled_ever_more_rarely() {
    let mut run = Run::new(&[SHIP], &put("parcels", "c"), Some("parcels"));
    assert!(!run.is_blamed_after(300, &[("parcels", 200, 40)]));
    assert!((5..=15).contains(&run.node.searches.get()));
}

#[test]
fn a_revision_that_has_worked_is_only_blamed_for_the_upstream_that_it_loads() {
    let canary = json!({"hosts": ["a"], "upstream": "app", "canary": {"upstream": "next"}});
    for (change, route) in [
        (put_spec("ship", &canary), "ship"),
        (put("parcels", "c"), "parcels"),
    ] {
        let mut run = Run::new(&[SHIP], &change, None);
        assert!(!run.is_blamed_after(30, &[(route, 200, 40)]));
        run.is_blamed_after(30, &[(route, 500, 40)]);
        assert_eq!(run.blamed(), [None], "{route}");
    }

    let mut run = Run::new(&[SHIP], &delete("ship"), Some("other"));
    assert!(!run.is_blamed_after(30, &[("other", 200, 40)]));
    assert!(run.is_blamed_after(30, &[("other", 500, 40)]));
    assert_eq!(run.incidents.0[0].regression.since.as_secs(), SINCE_S + 30);
}

#[test]
fn a_route_for_new_requests_is_not_blamed_after_it_has_served_them() {
    let mut run = Run::new(&[SHIP], &put("parcels", "c"), None);
    run.node.revisions[0].2 = Moves::from_iter([(NONE, "parcels"), (NONE, "other")]);
    assert!(!run.is_blamed_after(9, &[("parcels", 200, 40), ("other", 200, 40)]));
    let survey = Survey::new(&run.node, &mut run.analyses, BTreeSet::new(), run.now_s);
    assert!(survey.is_none_or(|survey| survey.changes.is_empty()));

    assert!(!run.is_blamed_after(30, &[("parcels", 503, 40), ("other", 200, 40)]));
}
