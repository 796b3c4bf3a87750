mod empty_lists;
mod hidden_overrides;
mod no_effect;
mod overlaps;
mod owners;
mod plaintext;
mod references;
mod replaced;
mod routes;
mod tcp_routes;
mod upstreams;

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{Revision, document::canonical, policy::TestCatalog};

fn check(config: &Config, change: &Change) -> Vec<Violation> {
    super::check(config, change, &TestCatalog)
}

fn put(kind: Kind, name: &str, value: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: canonical(value),
    }
}

fn change(config: &Config, ops: Vec<Op>) -> Change {
    Change {
        base: config.revision,
        ops,
    }
}

/// Returns the paths of all violations when these operations are applied to a small valid
/// configuration.
fn violation_paths(ops: Vec<Op>) -> Vec<String> {
    let config = valid_config();
    let violations = check(&config, &change(&config, ops));
    violations
        .into_iter()
        .map(|violation| violation.path)
        .collect()
}

fn valid_config() -> Config {
    let mut config = Config::default();
    let good = change(
        &config,
        vec![
            put(
                Kind::Upstream,
                "u",
                &json!({"targets": [{"address": "10.0.0.1:80"}]}),
            ),
            put(Kind::Policy, "p", &json!({"type": "api-key"})),
            put(Kind::Group, "g", &json!({})),
            put(Kind::Consumer, "c", &json!({"groups": ["g"]})),
            put(
                Kind::Route,
                "r",
                &json!({
                    "hosts": ["a.example"],
                    "match": [{"path": {"prefix": "/a"}}],
                    "policies": ["p"],
                    "upstream": "u",
                }),
            ),
        ],
    );
    assert_eq!(check(&config, &good), []);
    config.apply(&good);
    config
}

/// Returns an upstream with one target and these fields.
fn upstream_with(fields: Value) -> Value {
    let mut upstream = json!({"targets": [{"address": "a:1"}]});
    upstream
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    upstream
}

#[test]
fn limits_are_checked_for_all_kinds() {
    let sink = json!({"type": "syslog", "upstream": "u", "audit": true, "buffer": "4KiB"});
    let revocation =
        json!({"issuer": "a", "tokens": {"token": ""}, "issued_before_s": 1, "ends_at_s": 2});
    for (kind, object, path) in [
        (Kind::Sink, sink, "sinks.x.buffer"),
        (Kind::Secret, json!({"value": ""}), "secrets.x.value"),
        (Kind::Revocation, revocation, "revocations.x.tokens.token"),
        (
            Kind::Consumer,
            json!({"labels": {"a": ""}}),
            "consumers.x.labels.a",
        ),
    ] {
        assert_eq!(violation_paths(vec![put(kind, "x", &object)]), [path]);
    }
}

#[test]
fn all_errors_are_reported_at_once() {
    let upstream = put(Kind::Upstream, "x", &json!({"targets": []}));
    let route = put(
        Kind::Route,
        "x",
        &json!({"hosts": ["B"], "upstream": "gone", "policies": ["none"]}),
    );
    assert_eq!(violation_paths(vec![upstream, route]).len(), 4);
}

fn any_op() -> impl Strategy<Value = Op> {
    let name =
        prop_oneof![Just("a"), Just("b"), Just("c")].prop_map(|name| Name::new(name).unwrap());
    let doc = prop_oneof![
        Just(r#"{"targets":[]}"#),
        Just("{}"),
        Just("[]"),
        Just(r#"{"upstream":"a"}"#),
        Just("?")
    ];
    (0..Kind::ALL.len(), name, prop::option::of(doc)).prop_map(|(kind, name, doc)| match doc {
        Some(doc) => Op::Put {
            kind: Kind::ALL[kind],
            name,
            doc: Arc::from(doc.as_bytes()),
        },
        None => Op::Delete {
            kind: Kind::ALL[kind],
            name,
        },
    })
}

proptest! {
    /// Applying a change always succeeds with the same result, increases the revision by at most
    /// one, and does nothing on a conflict.
    #[test]
    fn apply_is_total_and_deterministic(
        changes in prop::collection::vec(prop::collection::vec(any_op(), 0..6), 0..12),
    ) {
        let mut one = Config::default();
        let mut other = Config::default();
        for ops in changes {
            let before = one.clone();
            let stale = Change {
                base: Revision(before.revision.0 + 1),
                ops: ops.clone(),
            };
            prop_assert_eq!(one.apply(&stale), crate::Outcome::Conflict(before.revision));
            prop_assert_eq!(&one, &before);
            let change = Change {
                base: one.revision,
                ops,
            };
            let _ = check(&one, &change);
            let outcome = one.apply(&change);
            prop_assert_eq!(outcome, other.apply(&change));
            prop_assert_eq!(&one, &other);
            match outcome {
                crate::Outcome::Applied(revision) => {
                    prop_assert_eq!(revision, before.revision.next());
                }
                crate::Outcome::Unchanged(revision) => {
                    prop_assert_eq!(revision, before.revision);
                    prop_assert_eq!(&one, &before);
                }
                crate::Outcome::Conflict(_) => prop_assert!(false),
            }
        }
    }
}
