//! Tests of how log entries change the state and its records.

use base::clock::Timestamp;
use model::{
    Change, Revision,
    cluster::{AdminToken, Login, Role},
    event::Action,
    feature::{FEATURE_LEVEL, FeatureLevel},
    orders::OrderChange,
    usage::QuotaUsage,
};

use super::*;

#[test]
fn the_level_in_an_entry_raises_the_level_of_the_cluster_and_never_lowers_it() {
    let mut state = State::default();
    for (index, level, expected) in [(1, 1, 1), (2, 3, 3), (3, 2, 3)] {
        let feature_level = FeatureLevel {
            level,
            version: String::new(),
        };
        let request = Request {
            feature_level,
            ..Request::new("test", Command::Usage(Vec::new()))
        };
        state.apply_request(&request, index, &mut Vec::new());
        assert_eq!(state.cluster.feature_level.level, expected);
    }
}

#[test]
fn a_snapshot_keeps_the_bytes_of_an_old_object_and_a_revert_restores_its_upgraded_form() {
    let limit = |on_partition: &str| {
        let policy = serde_json::json!({"type": "rate-limit", "on_partition": on_partition});
        Op::Put {
            kind: Kind::Policy,
            name: Name::new("limit").unwrap(),
            doc: model::document::canonical(&policy),
        }
    };
    let records = |state: &State| {
        let mut records = Vec::new();
        let emitted = state.records(|space, key, payload| {
            records.push((space, key.to_vec(), payload.to_vec()));
            Ok::<(), ()>(())
        });
        emitted.unwrap();
        records
    };
    let apply = |state: &mut State, index: u64, op: Op| {
        let change = Change {
            base: state.config.revision,
            ops: vec![op],
        };
        let request = Request::new("test", Command::Change(change));
        state.apply_request(&request, index, &mut Vec::new());

        let snapshot = records(state);
        let mut loaded = State::default();
        for (space, key, payload) in &snapshot {
            loaded.load(*space, key, payload).unwrap();
        }
        let has_old_bytes = |payload: &[u8]| payload.windows(5).any(|text| text == b"share");
        assert!(snapshot.iter().any(|record| has_old_bytes(&record.2)));
        assert_eq!(records(&loaded), snapshot);
        loaded.config.revision = state.config.revision;
        loaded
    };

    let mut state = State::default();
    let loaded = apply(&mut state, 1, limit("share"));
    assert_eq!(
        loaded.config.policies.get("limit").unwrap().spec.body["on_partition"],
        "local"
    );
    let loaded = apply(&mut state, 2, limit("deny"));
    let revert = loaded.past().revert(state.config.revision).unwrap();
    assert_eq!(revert, [limit("local")]);
}

#[test]
fn the_event_of_a_large_reset_names_only_its_first_keys() {
    let keys = (1..=1_000)
        .map(|key| QuotaUsage {
            key,
            resets: 1,
            ..QuotaUsage::default()
        })
        .collect();
    let request = Request {
        action: Some(Action::of_cluster("POST /v1/usage/reset", String::new())),
        ..Request::new("test", Command::Cluster(ClusterChange::ResetUsage { keys }))
    };
    let mut state = State::default();
    state.apply_request(&request, 1, &mut Vec::new());

    let event = state.history.events().next().unwrap();
    assert_eq!(
        (event.objects.len(), event.objects_total),
        (OBJECTS_MAX, 1_000)
    );
}

#[test]
fn a_change_of_an_sso_ends_its_logins_also_those_in_flight() {
    let name = |text: &str| Name::new(text).unwrap();
    let put = |sso: &str, issuer: &str| {
        let doc = format!(r#"{{"issuer":"{issuer}","grants":[]}}"#);
        Op::Put {
            kind: Kind::Sso,
            name: name(sso),
            doc: doc.as_bytes().into(),
        }
    };
    let change = |base, ops| {
        Command::Change(Change {
            base: Revision(base),
            ops,
        })
    };
    let log_in = |id: &str, sso: &str| {
        let digest = String::new();
        let label = id.to_owned();
        let token = AdminToken {
            digest,
            role: Role::Admin,
            upstream: None,
            team: None,
            label,
            expires_at_ms: None,
        };
        let login = Login {
            token,
            sso: name(sso),
            sso_changed: Revision(1),
            number: 0,
        };
        Command::Cluster(ClusterChange::LogIn {
            id: id.to_owned(),
            login,
        })
    };
    let mut state = State::default();
    let mut steps = Vec::new();
    for (command, ids) in [
        (change(0, vec![put("a", "one"), put("b", "one")]), ""),
        (log_in("1", "a"), "1"),
        (log_in("2", "b"), "12"),
        (change(1, vec![put("a", "two")]), "2"),
        (log_in("3", "a"), "2"),
        (
            change(
                2,
                vec![Op::Delete {
                    kind: Kind::Sso,
                    name: name("b"),
                }],
            ),
            "",
        ),
        (log_in("4", "b"), ""),
    ] {
        state.apply_request(&Request::new("test", command), 1, &mut steps);
        let mut loaded = State::default();
        state
            .records(|space, rest, payload| loaded.load(space, rest, payload))
            .unwrap();
        assert_eq!(
            loaded
                .cluster
                .all_admin_tokens()
                .map(|(id, _)| id.as_str())
                .collect::<String>(),
            ids
        );
    }

    let record = key(CLUSTER, &login_part("1"));
    assert!(
        steps
            .iter()
            .any(|step| matches!(step, Step::Delete(deleted) if *deleted == record))
    );
}

#[test]
fn an_id_that_no_snapshot_can_store_is_refused() {
    let mut state = State::default();
    for (index, bytes) in [(1, 64), (2, 70_000)] {
        let change = OrderChange::Wait {
            key: "a".repeat(bytes),
            until_s: Timestamp::now().as_secs() + 600,
        };
        let request = Request::new("test", Command::Cluster(ClusterChange::Order { change }));
        state.apply_request(&request, index, &mut Vec::new());
    }
    assert_eq!(
        state
            .cluster
            .orders
            .waits
            .keys()
            .map(String::len)
            .collect::<Vec<_>>(),
        [64]
    );
}

#[test]
fn the_first_record_of_a_newer_build_says_which_version_to_install() {
    let mut state = State::default();
    let newer = FeatureLevel {
        level: FEATURE_LEVEL + 1,
        version: "7.2.0".into(),
    };
    Arc::make_mut(&mut state.cluster).feature_level = newer;

    let first = state.records(|space, rest, payload| Err((space, rest.to_vec(), payload.to_vec())));
    let (space, rest, payload) = first.unwrap_err();
    assert_eq!(space, SPACES[0]);

    let error = State::default()
        .load(space, &rest, &payload)
        .unwrap_err()
        .to_string();
    assert!(error.ends_with("install version 7.2.0 or newer"), "{error}");
}
