use serde_json::json;

use super::*;
use crate::{
    Change, Config, Name, Op, Outcome, Owner, Revision, check, document::Document,
    policy::NoPolicyTypes,
};

fn upgraded(kind: Kind, object: &Value) -> Option<Value> {
    let doc = upgrade(kind, &canonical(object))?;
    Some(serde_json::from_slice(&doc).unwrap())
}

fn put(kind: Kind, object: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new("a").unwrap(),
        doc: canonical(object),
    }
}

fn limit(on_partition: &str) -> Value {
    json!({"type": "concurrency", "limit": 1, "on_partition": on_partition})
}

/// Objects that need every step between them, each with its kind and its upgraded form.
fn examples() -> Vec<(Kind, Value, Value)> {
    let upstreams = [
        (
            json!({"timeout": {"total": "9s", "connect": "2s"}, "token": {"ca": "PEM"}}),
            json!({"timeout": {"request": "9s", "connect": "2s"}, "token": {"tls": {"ca": "PEM"}}}),
        ),
        (
            json!({"targets": [], "hedge": {"after": "p95", "floor": "1ms"}}),
            json!({"targets": []}),
        ),
        (
            json!({"hedge": {"after": "50ms", "floor": "1ms"}}),
            json!({"hedge": {"after": "50ms"}}),
        ),
    ];
    let policies = [
        (limit("share"), limit("local")),
        (
            json!({"type": "api-key", "on_isolation": "open", "isolation_after": "1m"}),
            json!({"type": "api-key", "on_partition": "serve", "partition_after": "1m"}),
        ),
        (
            json!({"type": "login", "on_isolation": "closed", "session": {"max": "1h"}}),
            json!({"type": "login", "on_partition": "deny", "session": {"lifetime": "1h"}}),
        ),
        (
            json!({"type": "cache", "on_isolation": "revalidate", "max_size": "1MiB"}),
            json!({"type": "cache", "on_partition": "revalidate", "max": "1MiB"}),
        ),
        (
            json!({"type": "fault", "when": {"methods": ["GET"]}}),
            json!({"type": "fault", "match": {"methods": ["GET"]}}),
        ),
        (
            json!({"type": "forward-auth", "cache": {"for": "5s"}}),
            json!({"type": "forward-auth", "cache": {"ttl": "5s"}}),
        ),
        (
            json!({"type": "introspect", "cache": {"good": "1s", "bad": "2s", "keep": "3s"}}),
            json!({
                "type": "introspect",
                "cache": {"ttl": "1s", "negative_ttl": "2s", "stale_if_error": "3s"},
            }),
        ),
    ];
    let upstreams = upstreams.map(|(old, new)| (Kind::Upstream, old, new));
    let policies = policies.map(|(old, new)| (Kind::Policy, old, new));
    upstreams.into_iter().chain(policies).collect()
}

#[test]
fn an_old_object_gets_its_successor_which_needs_no_upgrade() {
    for (kind, old, new) in examples() {
        assert_eq!(upgraded(kind, &old), Some(new.clone()), "{old}");
        assert_eq!(upgraded(kind, &new), None, "{new}");
    }
}

#[test]
fn each_step_has_an_example() {
    for step in STEPS {
        let is_changed = |(kind, old, _): (Kind, Value, Value)| {
            let mut object = old.clone();
            step.apply(&mut object);
            step.objects.include(kind, &old) && object != old
        };
        assert!(examples().into_iter().any(is_changed), "{}", step.field);
    }
}

#[test]
fn the_same_names_in_other_objects_and_places_stay() {
    for (kind, object) in [
        (Kind::Policy, limit("deny")),
        (
            Kind::Policy,
            json!({"type": "own", "on_partition": "share"}),
        ),
        (Kind::Policy, json!({"type": "authorize", "when": "true"})),
        (Kind::Policy, json!({"type": "fault", "a": {"when": 1}})),
        (Kind::Upstream, limit("share")),
        (Kind::Upstream, json!({"hedge": "after floor"})),
        (Kind::Upstream, json!(["timeout", "total"])),
        (Kind::Route, json!({"timeout": {"total": "1s"}})),
    ] {
        assert_eq!(upgraded(kind, &object), None, "{object}");
    }
}

#[test]
fn readers_get_the_upgraded_object_and_the_state_keeps_its_bytes() {
    let config = Config::default().with_ops(&[put(Kind::Policy, &limit("share"))]);
    let name = Name::new("a").unwrap();
    let spec = &config.policies.get(&name).unwrap().spec;
    assert_eq!(spec.body["on_partition"], "local");
    let stored = config.get(Kind::Policy, &name).unwrap();
    assert_eq!(stored.doc, canonical(&limit("local")));
    assert_eq!(stored.original(), &canonical(&limit("share")));

    let exported = Document::export(&config, Owner::Platform);
    assert_eq!(exported["policies"]["a"], limit("local"));
    for value in ["share", "local"] {
        let text = json!({"version": 1, "policies": {"a": limit(value)}}).to_string();
        assert_eq!(Document::read(&text).unwrap().change(&config).ops, []);
    }
}

#[test]
fn a_log_entry_has_the_outcome_that_it_has_on_a_node_without_the_step() {
    let mut config = Config::default().with_ops(&[put(Kind::Policy, &limit("share"))]);
    let name = Name::new("a").unwrap();
    let set_created = Op::SetCreated {
        kind: Kind::Policy,
        name: name.clone(),
        created: Revision(7),
    };
    for (op, outcome, original) in [
        (set_created, Outcome::Applied(Revision(2)), "share"),
        (
            put(Kind::Policy, &limit("share")),
            Outcome::Unchanged(Revision(2)),
            "share",
        ),
        (
            put(Kind::Policy, &limit("local")),
            Outcome::Applied(Revision(3)),
            "local",
        ),
    ] {
        let change = Change {
            base: config.revision,
            ops: vec![op],
        };
        assert_eq!(config.apply(&change), outcome);
        let stored = config.get(Kind::Policy, &name).unwrap();
        assert_eq!(stored.original(), &canonical(&limit(original)));
    }
}

#[test]
fn a_new_object_in_an_old_form_is_refused_with_what_to_write() {
    let hedged = json!({"targets": [{"address": "10.0.0.1:80"}], "hedge": {"after": "p95"}});
    for (kind, object, expected) in [
        (
            Kind::Policy,
            limit("share"),
            "policies.a.on_partition: is no longer supported: write on_partition: \"local\"",
        ),
        (
            Kind::Policy,
            json!({"type": "cache", "max_size": "1MiB"}),
            "policies.a.max_size: is no longer supported: write max: \"1MiB\"",
        ),
        (
            Kind::Upstream,
            hedged,
            "upstreams.a.hedge: is no longer supported: remove this field",
        ),
    ] {
        let change = Change {
            base: Revision(0),
            ops: vec![put(kind, &object)],
        };
        let violations = check::check(&Config::default(), &change, &NoPolicyTypes);
        let texts: Vec<String> = violations.iter().map(ToString::to_string).collect();
        assert_eq!(texts, [expected]);
    }
}

#[test]
fn only_a_revocation_with_the_old_default_of_30_days_becomes_permanent() {
    let stored_end_s = |revocation: &crate::Revocation| {
        let doc = canonical(&serde_json::json!(revocation));
        assert!(outdated_fields(Kind::Revocation, &doc).is_empty());
        let upgraded = upgrade(Kind::Revocation, &doc).unwrap_or(doc);
        let read: crate::Revocation = serde_json::from_slice(&upgraded).unwrap();
        read.ends_at_s
    };

    let old_end_s = 1_000 + 30 * 86_400;
    for margin_s in [1, 30] {
        let old = crate::Revocation {
            issuer: "i".to_owned(),
            tokens: revocation::RevokedTokens::All,
            issued_before_s: 1_000 + margin_s,
            ends_at_s: old_end_s,
        };
        assert_eq!(stored_end_s(&old), revocation::NEVER_S);

        let chosen = |ends_at_s| stored_end_s(&old.clone().ending_at(ends_at_s));
        assert_eq!(chosen(old_end_s - 1), old_end_s - 1);
        assert_eq!(chosen(old_end_s), old_end_s + 1);
    }
}
