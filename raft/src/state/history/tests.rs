mod budgets;
mod limits;
mod owners;
mod undo;

use std::collections::BTreeMap;

use model::{Change, Outcome, Owner, cluster::Role, document, event::Tool, feature::BASE_LEVEL};
use serde_json::json;

use super::*;
use crate::Error;

/// A config with its history, to which changes are made directly.
struct Log {
    config: Config,
    history: History,
    touched: Vec<HistoryKey>,
    /// The feature level of the cluster.
    level: u32,
}

impl Default for Log {
    fn default() -> Self {
        Self {
            config: Config::default(),
            history: History::default(),
            touched: Vec::new(),
            level: BASE_LEVEL,
        }
    }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put(kind: Kind, object: &str, value: u64) -> Op {
    let doc = match kind {
        Kind::Key => json!({
            "consumer": "acme",
            "digest": "0".repeat(64),
            "hint": "",
            "issued_at_s": value,
            "label": "",
        }),
        _ => json!({"targets": [{"address": format!("10.0.0.1:{value}")}]}),
    };
    Op::Put {
        kind,
        name: name(object),
        doc: document::canonical(&doc),
    }
}

fn delete(object: &str) -> Op {
    Op::Delete {
        kind: Kind::Upstream,
        name: name(object),
    }
}

impl Log {
    fn past(&self) -> Past {
        Past {
            config: self.config.clone(),
            history: self.history.clone(),
        }
    }

    /// Makes a change, and returns the new revision.
    fn change(&mut self, ops: Vec<Op>) -> Revision {
        self.change_by("ana", ops)
    }

    fn generate(&mut self, value: u64) -> Revision {
        self.change_by(
            "kubernetes:prod",
            vec![put(Kind::Upstream, "k8s.prod.a", value)],
        )
    }

    fn change_by(&mut self, author: &str, ops: Vec<Op>) -> Revision {
        let before = self.config.clone();
        let (outcome, differences) = self.config.apply_and_diff(&Change {
            base: before.revision,
            ops: ops.clone(),
        });
        if let Outcome::Applied(_) = outcome {
            let action = Action::of_cluster("PUT", String::new());
            let applied = Applied {
                at_ms: 1,
                level: self.level,
                author,
                action: Some(&action),
            };
            let configs = (&before, &self.config);
            self.history
                .add_change(&applied, &ops, &differences, configs, &mut self.touched);
        }
        self.config.revision
    }
}

/// The bytes and ages of all upstreams. The revisions of the last change differ after a rollback.
fn contents(config: &Config) -> BTreeMap<Name, (Revision, Arc<[u8]>)> {
    config
        .upstreams
        .iter()
        .map(|(name, entry)| (name.clone(), (entry.created, entry.doc.clone())))
        .collect()
}

/// The records of a history.
fn records(history: &History) -> BTreeMap<Vec<u8>, Vec<u8>> {
    history
        .keys()
        .map(|key| (key.to_bytes(), history.payload(&key).unwrap()))
        .collect()
}

fn reason<T>(result: Result<T, Error>) -> String {
    result
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default()
}

#[test]
fn every_revision_can_be_restored_with_its_bytes_and_ages() {
    let mut log = Log::default();
    let mut seen = BTreeMap::new();
    let mut random = 1_u64;
    let mut below = |end: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % end
    };
    for value in 1..=400 {
        let ops = (0..=below(3)).map(|_| {
            let object = format!("u{}", below(8));
            if below(3) == 0 {
                delete(&object)
            } else {
                put(Kind::Upstream, &object, value)
            }
        });
        let revision = log.change(ops.collect());
        seen.insert(revision, contents(&log.config));
    }

    let past = log.past();
    for (revision, contents_then) in &seen {
        assert_eq!(
            contents(&past.at(Owner::Platform, *revision).unwrap()),
            *contents_then,
            "revision {revision}"
        );
        let mut config = past.config.clone();
        let ops = past.rollback(Owner::Platform, *revision, &[]).unwrap();
        config.apply(&Change {
            base: config.revision,
            ops,
        });
        assert_eq!(contents(&config), *contents_then, "rollback to {revision}");
    }
}

#[test]
fn a_revert_keeps_later_changes_and_is_made_only_once() {
    let mut log = Log::default();
    log.change(vec![
        put(Kind::Upstream, "a", 1),
        put(Kind::Upstream, "b", 1),
    ]);

    let second = log.change(vec![put(Kind::Upstream, "a", 2)]);
    let third = log.change(vec![
        put(Kind::Upstream, "b", 3),
        put(Kind::Upstream, "c", 3),
    ]);
    let before = contents(&log.past().at(Owner::Platform, Revision(1)).unwrap());
    let ops = log.past().revert(second).unwrap();
    let fourth = log.change(ops);
    assert_eq!(contents(&log.config)[&name("a")], before[&name("a")]);
    assert_eq!(log.config.upstreams.len(), 3, "later changes stay");

    assert!(log.past().is_undone(second) && !log.past().is_undone(fourth));
    let refused = reason(log.past().revert(second));
    assert!(
        refused.ends_with(&format!("is already undone, by revision {fourth}")),
        "{refused}"
    );

    // A revert can be reverted, and a revert of a new object deletes it.
    let ops = log.past().revert(fourth).unwrap();
    log.change(ops);
    assert_ne!(contents(&log.config)[&name("a")], before[&name("a")]);
    let ops = log.past().revert(third).unwrap();
    log.change(ops);
    assert!(!log.config.upstreams.contains_key("c"));
}

#[test]
fn the_advice_to_revert_a_later_change_first_leads_to_the_goal() {
    let mut log = Log::default();
    log.change(vec![put(Kind::Upstream, "a", 1)]);
    let before = contents(&log.config);
    let wrong = log.change(vec![put(Kind::Upstream, "a", 2)]);
    let later = [
        put(Kind::Upstream, "a", 3),
        delete("a"),
        put(Kind::Upstream, "a", 4),
    ];
    let later = later.map(|op| log.change(vec![op]));
    for revision in later.into_iter().rev() {
        let refused = reason(log.past().revert(wrong));
        assert!(
            refused.contains(&format!("Revert revision {revision} first")),
            "{refused}"
        );
        let ops = log.past().revert(revision).unwrap();
        log.change(ops);
    }

    let ops = log.past().revert(wrong).unwrap();
    log.change(ops);
    assert_eq!(contents(&log.config), before);
}

#[test]
fn a_diff_lists_only_objects_that_differ() {
    let mut log = Log::default();
    log.change(vec![
        put(Kind::Upstream, "a", 1),
        put(Kind::Upstream, "b", 1),
    ]);
    log.change(vec![put(Kind::Upstream, "a", 2)]);
    log.change(vec![put(Kind::Upstream, "a", 1), delete("b")]);

    let past = log.past();
    let changed = |from, to| {
        let found = past
            .between(Owner::Platform, Revision(from), Revision(to))
            .unwrap();
        found
            .iter()
            .map(|one| one.name.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(changed(1, 3), ["b"]);
    assert_eq!(
        (changed(2, 3), changed(0, 1), changed(3, 3)),
        (
            vec!["a".into(), "b".into()],
            vec!["a".into(), "b".into()],
            vec![]
        )
    );
    assert!(
        reason(past.between(Owner::Platform, Revision(1), Revision(4)))
            .contains("there is no revision 4")
    );
}

#[test]
fn an_event_says_what_happened_to_each_object() {
    let mut log = Log::default();
    log.change(vec![
        put(Kind::Upstream, "a", 1),
        put(Kind::Upstream, "b", 1),
    ]);
    let revision = log.change(vec![
        delete("a"),
        put(Kind::Upstream, "b", 2),
        put(Kind::Upstream, "c", 1),
    ]);
    let objects = &log.history.event_of(revision).unwrap().objects;
    let verbs: Vec<Verb> = objects.iter().filter_map(|object| object.verb).collect();
    assert_eq!(verbs, [Verb::Delete, Verb::Update, Verb::Create]);
}

#[test]
fn only_objects_in_documents_have_old_versions() {
    let mut log = Log::default();
    log.change(vec![put(Kind::Upstream, "a", 1)]);
    let issued = log.change(vec![put(Kind::Key, "k1", 1)]);
    let key = Subject {
        verb: Some(Verb::Create),
        consumer: Some(name("acme")),
        ..Subject::object(Kind::Key, &name("k1"))
    };
    assert_eq!(log.history.event_of(issued).unwrap().objects, [key]);
    assert!(
        log.past()
            .rollback(Owner::Platform, Revision(1), &[])
            .unwrap()
            .is_empty()
    );
    assert!(reason(log.past().revert(issued)).contains("can't be undone"));
    assert!(log.config.keys.get("k1").is_some());
}

#[test]
fn an_event_names_the_consumer_of_a_key_except_in_early_entries() {
    for level in [early_entries::LEVEL_MAX, BASE_LEVEL] {
        let mut log = Log {
            level,
            ..Log::default()
        };
        let deletion = Op::Delete {
            kind: Kind::Key,
            name: name("k1"),
        };
        for op in [put(Kind::Key, "k1", 1), put(Kind::Key, "k1", 2), deletion] {
            let revision = log.change(vec![op]);
            assert_eq!(
                log.history.has_changed_key_of(revision, &name("acme")),
                level == BASE_LEVEL
            );
            assert!(!log.history.has_changed_key_of(revision, &name("other")));
        }
    }
}

#[test]
fn old_changes_and_events_are_dropped_and_the_records_follow() {
    let mut log = Log::default();
    let mut store = BTreeMap::new();
    for value in 0..CHANGES_MAX as u64 + 5 {
        log.change(vec![put(Kind::Upstream, "a", value + 1)]);
        for key in log.touched.drain(..) {
            match log.history.payload(&key) {
                Some(payload) => {
                    store.insert(key.to_bytes(), payload);
                }
                None => {
                    store.remove(&key.to_bytes());
                }
            }
        }
    }
    assert_eq!(log.history.since(), Revision(5));
    assert!(log.past().at(Owner::Platform, Revision(5)).is_ok());
    assert!(reason(log.past().at(Owner::Platform, Revision(4))).contains("begins with revision 5"));
    assert!(reason(log.past().revert(Revision(5))).contains("is not known"));
    assert_eq!(
        store,
        records(&log.history),
        "the store has the same records as the memory"
    );

    // Events without old versions push out the events of dropped changes, but no others.
    let action = Action::of_cluster("GET", String::new());
    let applied = Applied {
        at_ms: 1,
        level: 1,
        author: "ana",
        action: Some(&action),
    };
    for _ in 0..EVENTS_MAX {
        log.history.add_event(
            &applied,
            (Vec::new(), 0),
            None,
            &log.config,
            &mut log.touched,
        );
    }
    assert_eq!(
        log.history.events.len() as u64,
        EVENTS_MAX + CHANGES_MAX as u64
    );

    let mut loaded = History::default();
    for (key, payload) in records(&log.history) {
        loaded.load(&key, &payload).unwrap();
    }
    assert_eq!(records(&loaded), records(&log.history));
    assert_eq!(
        (loaded.bytes, &loaded.changes),
        (log.history.bytes, &log.history.changes)
    );

    for log_of in [&mut log.history, &mut loaded] {
        log_of.add_event(
            &applied,
            (Vec::new(), 0),
            None,
            &log.config,
            &mut Vec::new(),
        );
    }
    assert_eq!(
        records(&loaded),
        records(&log.history),
        "both drop the same records"
    );
}

#[test]
fn large_events_are_dropped_early_unless_their_change_can_be_undone() {
    let mut log = Log::default();
    let undoable = log.change(vec![put(Kind::Upstream, "a", 1)]);
    let applied = Applied {
        at_ms: 1,
        level: 1,
        author: "ana",
        action: None,
    };
    let objects = vec![Subject::object(Kind::Key, &name(&"k".repeat(100))); OBJECTS_MAX];
    for _ in 0..2_000 {
        log.history.add_event(
            &applied,
            (objects.clone(), OBJECTS_MAX),
            None,
            &log.config,
            &mut log.touched,
        );
    }
    assert!((EVENT_BYTES_MAX / 2..=EVENT_BYTES_MAX).contains(&log.history.event_bytes));
    assert!(log.history.event_of(undoable).is_some() && !log.history.events.contains_key(&2));
    assert_eq!(
        log.history
            .events()
            .map(|event| event_size(event))
            .sum::<u64>(),
        log.history.event_bytes
    );
}

#[test]
fn a_large_old_version_is_stored_in_parts_which_are_dropped_with_it() {
    let note: String = (0..40_000).map(|number| number.to_string()).collect();
    let large = Op::Put {
        kind: Kind::Upstream,
        name: name("a"),
        doc: document::canonical(&json!({"targets": [], "note": note})),
    };
    let mut log = Log::default();
    log.change(vec![large]);
    let revision = log.change(vec![put(Kind::Upstream, "a", 1)]);

    let written = records(&log.history);
    assert!(written.values().all(|payload| payload.len() < 64 << 10));
    let mut loaded = History::default();
    for (key, payload) in &written {
        loaded.load(key, payload).unwrap();
    }
    assert!(loaded.old == log.history.old);

    let is_part = |key: &HistoryKey| matches!(key, HistoryKey::OldPart(..));
    let parts: Vec<HistoryKey> = log.history.keys().filter(is_part).collect();
    assert_eq!(parts.len(), 3);
    assert!(parts.iter().all(|part| log.touched.contains(part)));

    let mut touched = Vec::new();
    log.history.drop_change(revision, &mut touched);
    for part in &parts {
        assert!(touched.contains(part));
        assert_eq!(log.history.payload(part), None);
    }
}

#[test]
fn large_old_versions_are_dropped_early_but_never_the_newest() {
    let mut log = Log::default();
    let padding = "x".repeat(40 << 20);
    let large = |value: u64| Op::Put {
        kind: Kind::Upstream,
        name: name("large"),
        doc: format!(r#"{{"note":"{value}{padding}","targets":[]}}"#)
            .into_bytes()
            .into(),
    };
    log.change(vec![large(1)]);
    log.change(vec![large(2)]);
    log.change(vec![large(3)]);
    assert_eq!(log.history.since(), Revision(0));

    log.change(vec![put(Kind::Upstream, "large", 1)]);
    assert_eq!(log.history.since(), Revision(2));
    assert!(log.past().revert(Revision(4)).is_ok());
    assert!(
        log.history.event_of(Revision(1)).is_some(),
        "the event stays"
    );
}

#[test]
fn changes_by_the_cluster_itself_are_recorded_only_if_they_can_be_undone() {
    let mut history = History::default();
    let applied = Applied {
        at_ms: 1,
        level: 1,
        author: "expiry",
        action: None,
    };
    let mut after = Config::default();
    for (op, events) in [
        (put(Kind::Key, "k1", 1), 0),
        (put(Kind::Upstream, "a", 1), 1),
    ] {
        let before = after.clone();
        let (_, differences) = after.apply_and_diff(&Change {
            base: before.revision,
            ops: vec![op.clone()],
        });
        let configs = (&before, &after);
        history.add_change(&applied, &[op], &differences, configs, &mut Vec::new());
        assert_eq!(history.events().count(), events);
    }
    assert_eq!(history.events().next().unwrap().action.tool, Tool::Cluster);
}

#[test]
fn a_sink_has_a_position_in_the_audit_log_that_only_advances() {
    let mut log = Log::default();
    let sink = |audit: bool| {
        let doc = document::canonical(&json!({"type": "syslog", "upstream": "u", "audit": audit}));
        vec![Op::Put {
            kind: Kind::Sink,
            name: name("siem"),
            doc,
        }]
    };
    for port in 1..=120 {
        log.change(vec![put(Kind::Upstream, "u", port)]);
    }
    log.change(sink(true));
    log.change(vec![put(Kind::Upstream, "u", 1)]);
    for (reported, expected) in [(0, 21), (50, 50), (40, 50), (u64::MAX, 122)] {
        log.history.set_delivered(
            &[(name("siem"), reported), (name("other"), 7)].into(),
            &mut log.touched,
        );
        assert_eq!(
            *log.history.delivered(),
            BTreeMap::from([(name("siem"), expected)])
        );
    }

    let mut loaded = History::default();
    for (key, payload) in records(&log.history) {
        loaded.load(&key, &payload).unwrap();
    }
    assert_eq!(loaded.delivered(), log.history.delivered());

    log.change(vec![Op::Put {
        kind: Kind::Sink,
        name: name("siem"),
        doc: document::canonical(&json!({"type": 7})),
    }]);
    assert_eq!(loaded.delivered(), log.history.delivered());
    log.change(sink(false));
    assert!(log.history.delivered().is_empty());
}

#[test]
fn a_busy_controller_pushes_out_only_its_own_revisions() {
    let mut log = Log::default();
    let first = log.change(vec![put(Kind::Upstream, "a", 1)]);
    let issued = log.change(vec![put(Kind::Key, "k1", 1)]);
    let second = log.change(vec![put(Kind::Upstream, "a", 2)]);
    for value in 1..=EVENTS_MAX + 5 {
        log.generate(value);
    }

    let past = log.past();
    assert_eq!(
        (past.history.since(), past.history.events().count()),
        (Revision(0), CHANGES_MAX + 3)
    );
    assert_eq!(past.history.old.len(), CHANGES_MAX + 2);
    assert!(past.history.event_of(issued).is_some());
    assert_eq!(
        past.rollback(Owner::Platform, first, &[]).unwrap(),
        [put(Kind::Upstream, "a", 1)]
    );
    assert_eq!(past.revert(second).unwrap(), [put(Kind::Upstream, "a", 1)]);
    assert_eq!(
        past.between(Owner::Platform, first, past.config.revision)
            .unwrap()
            .len(),
        1
    );
    assert_eq!(past.changes_of(second).unwrap().len(), 1);

    let mut loaded = History::default();
    for (key, payload) in records(&log.history) {
        loaded.load(&key, &payload).unwrap();
    }
    assert_eq!(
        (&loaded.by_controllers, &loaded.changes),
        (&log.history.by_controllers, &log.history.changes)
    );
    assert_eq!(loaded.bytes(), log.history.bytes());
}

#[test]
fn the_revision_of_a_controller_outlasts_other_changes_and_cannot_be_reverted() {
    let mut log = Log::default();
    let generated = log.generate(1);
    for value in 1..=CHANGES_MAX as u64 + 5 {
        log.change(vec![put(Kind::Upstream, "a", value)]);
    }
    assert_eq!(
        log.past().changes_of(generated).unwrap()[0].name,
        name("k8s.prod.a")
    );
    assert_eq!(
        log.past().revert(generated).unwrap_err().code(),
        model::Code::Invalid
    );
}

#[test]
fn from_its_feature_level_on_a_role_displaces_only_its_own_events() {
    let add = |history: &mut History, role: Option<Role>, level: u32, message_bytes: usize| {
        let action = Action {
            role,
            ..Action::of_cluster("PUT", "x".repeat(message_bytes))
        };
        let applied = Applied {
            at_ms: 1,
            level,
            author: "ana",
            action: Some(&action),
        };
        let config = Config::default();
        history.add_event(&applied, (Vec::new(), 0), None, &config, &mut Vec::new());
    };

    for level in [1, 2] {
        // The events of the operator exceed the limit in bytes.
        for (role, message_bytes) in [
            (None, 0),
            (Some(Role::Registrar), 0),
            (Some(Role::Viewer), 0),
            (Some(Role::Operator), 4_000),
        ] {
            let mut history = History::default();
            add(&mut history, Some(Role::Admin), level, 0);
            for _ in 0..=EVENTS_MAX {
                add(&mut history, role, level, message_bytes);
            }
            add(&mut history, Some(Role::Admin), level, 0);

            assert_eq!(history.events.contains_key(&1), level == 2, "{role:?}");
            assert!(!history.events.contains_key(&2), "{role:?}");
        }
    }
}

#[test]
fn an_old_version_keeps_no_private_key_and_a_revert_restores_its_certificates() {
    let certificate = "-----BEGIN CERTIFICATE-----\nMAEB\n-----END CERTIFICATE-----\n";
    let key = "-----BEGIN PRIVATE KEY-----\nMARodXNo\n-----END PRIVATE KEY-----\n";
    let with_ca = |ca: &str| Op::Put {
        kind: Kind::Upstream,
        name: name("a"),
        doc: document::canonical(&json!({"targets": [], "tls": {"ca": ca}})),
    };
    let mut log = Log::default();
    log.change(vec![with_ca(&format!("{key}{certificate}"))]);
    let revision = log.change(vec![put(Kind::Upstream, "a", 1)]);

    for record in log.history.keys() {
        let payload = log.history.payload(&record).unwrap();
        assert!(!String::from_utf8_lossy(&payload).contains("MARodXNo"));
    }
    assert_eq!(log.past().revert(revision).unwrap(), [with_ca(certificate)]);
}
