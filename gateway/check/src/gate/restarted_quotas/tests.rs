//! Tests of the refusals of quotas that start again.

use gateway_routes::CompiledConfig;
use model::{Config, Owner, document::Document, gate::Intent};
use serde_json::{Value, json};

use super::*;
use crate::{Write, gate};

/// Returns the losses if the document `after` replaces `before`.
fn restarts(before: &Value, after: &Value, visibility: &Visibility) -> String {
    let apply = |config: &Config, document: &Value| {
        let document = Document::read(&document.to_string()).unwrap();
        let mut change = document.change(config);
        change
            .ops
            .extend(document.prune(config, Owner::Platform, &[]));
        let mut config = config.clone();
        config.apply(&change);
        (config, change.ops)
    };
    let (before, _) = apply(&Config::default(), before);
    let (after, ops) = apply(&before, after);

    // After a write, the node may already serve the new config.
    let [planned, applied] = [&before, &after].map(|served| {
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(served)
            .unwrap();
        let write = Write {
            before: &before,
            after: &after,
            ops: &ops,
            sender: visibility.owner(),
            intent: &Intent::default(),
        };
        let losses = gate(&compiled, write).err().unwrap_or_default();
        let messages = losses
            .violations
            .into_iter()
            .map(|violation| violation.message);
        messages.collect::<Vec<_>>().join("\n")
    });
    assert_eq!(planned, applied);
    planned
}

/// Returns a document whose only route has a monthly quota, with these `fields`.
fn document(route: &str, policy: &str, fields: &Value) -> Value {
    let mut quota = json!({"type": "quota", "by": "consumer"});
    if fields.get("limits").is_none() {
        quota["limit"] = json!({"requests": 5, "per": "month"});
    }
    for (field, value) in fields.as_object().unwrap() {
        quota[field] = value.clone();
    }
    json!({
        "version": 1,
        "policies": {"keys": {"type": "api-key"}, policy: quota},
        "routes": {route: {"policies": ["keys", policy], "respond": {"status": 200}}},
    })
}

/// `expected` is the end of the only warning, or empty for no warning.
#[track_caller]
fn assert_loss(before: &Value, after: &Value, expected: &str) {
    let found = restarts(before, after, &Visibility::ALL);
    let count = usize::from(!expected.is_empty());
    assert!(
        found.ends_with(expected) && found.lines().count() == count,
        "{before} to {after}: {found}"
    );
}

#[test]
fn writing_all_into_a_stored_quota_without_by_is_no_loss() {
    let [mut stored, all, by_key] =
        ["all", "all", "key"].map(|by| document("api", "plan", &json!({"by": by})));
    let quota = stored["policies"]["plan"].as_object_mut().unwrap();
    quota.remove("by");
    assert_loss(&stored, &all, "");
    assert_loss(&stored, &by_key, "its `by` changes");
}

#[test]
fn an_edit_is_a_loss_only_if_it_changes_the_counters() {
    let month = json!({"requests": 5, "per": "month"});
    let day = json!({"requests": 5, "per": "day"});
    let zone = |zone: &str| json!({"limit": {"requests": 5, "per": "month", "time_zone": zone}});
    let both = json!({"limits": {"long": month, "short": day}});
    let by = |by: Value| json!({"by": by});
    let plain = json!({});
    for (before, after, expected) in [
        (
            &plain,
            zone("Europe/Berlin"),
            "(Europe/Berlin) instead of requests per month (UTC)",
        ),
        (
            &plain,
            json!({"limit": day}),
            "per day (UTC) instead of requests per month (UTC)",
        ),
        (
            &plain,
            json!({"limit": {"tokens": 5_000, "per": "month"}}),
            "tokens per month (UTC) instead of requests per month (UTC)",
        ),
        (&plain, by(json!("key")), "its `by` changes"),
        (
            &by(json!(["key", "route"])),
            by(json!(["route", "key"])),
            "its `by` changes",
        ),
        (
            &by(json!([{"header": "a"}])),
            by(json!([{"header": "b"}])),
            "its `by` changes",
        ),
        (
            &json!({"limit": day}),
            json!({"type": "rate-limit", "limit": day}),
            "its type changes",
        ),
        (&plain, zone("UTC"), ""),
        (
            &plain,
            json!({"limit": {"requests": 9, "per": "month"}}),
            "",
        ),
        (
            &plain,
            json!({"cost": 2, "shadow": true, "headers": false}),
            "",
        ),
        (&plain, json!({"refusal": {"detail": "Buy more."}}), ""),
        (&plain, both.clone(), ""),
        (&both, plain.clone(), ""),
        (
            &by(json!("address")),
            by(json!([{"network": {"v4": 32}}])),
            "",
        ),
        (
            &by(json!([{"header": "a"}])),
            by(json!([{"header": "A"}])),
            "",
        ),
        (
            &json!({"type": "rate-limit", "limit": day}),
            json!({"type": "rate-limit", "limit": day, "by": "key"}),
            "",
        ),
    ] {
        let [before, after] = [before, &after].map(|fields| document("api", "plan", fields));
        assert_loss(&before, &after, expected);
    }
}

#[test]
fn an_override_is_a_loss_only_if_the_group_gets_other_counters() {
    let per = |per: &str| json!({"plan": {"limit": {"requests": 9, "per": per}}});
    let own = "for group gold, because the group gains or loses its own counters";
    for (by, before, after, expected) in [
        (
            "consumer",
            json!({}),
            per("day"),
            "instead of requests per month (UTC)",
        ),
        (
            "consumer",
            per("day"),
            json!({}),
            "instead of requests per day (UTC)",
        ),
        (
            "consumer",
            per("day"),
            per("week"),
            "instead of requests per day (UTC)",
        ),
        ("group", json!({}), per("month"), own),
        ("group", per("month"), json!({}), own),
        ("consumer", json!({}), per("month"), ""),
        ("consumer", per("month"), json!({}), ""),
        ("group", json!({"plan": {"cost": 2}}), per("month"), ""),
    ] {
        let [before, after] = [before, after].map(|overrides| {
            let mut document = document("api", "plan", &json!({"by": by}));
            document["groups"] = json!({"gold": {"policies": overrides}});
            document
        });
        assert_loss(&before, &after, expected);
    }
}

#[test]
fn a_rename_is_a_loss_only_if_the_counters_have_the_name() {
    for (by, route, policy, expected) in [
        (
            "consumer",
            "api",
            "tier",
            "on route api, because policy tier replaces it",
        ),
        (
            "consumer",
            "shop",
            "tier",
            "on route shop, because policy tier replaces it",
        ),
        (
            "route",
            "shop",
            "plan",
            "on route shop, because it counts by the name of the route",
        ),
        ("consumer", "shop", "plan", ""),
    ] {
        let fields = json!({"by": by});
        let before = document("api", "plan", &fields);
        assert_loss(&before, &document(route, policy, &fields), expected);
    }
}

#[test]
fn a_new_or_deleted_quota_is_no_loss() {
    let with = document("api", "plan", &json!({}));
    let without = json!({"version": 1, "routes": {"api": {"respond": {"status": 200}}}});
    assert_loss(&with, &without, "");
    assert_loss(&without, &with, "");
}

#[test]
fn a_team_sees_no_foreign_name() {
    let fields = json!({"by": "route"});
    let [before, after] = ["pay.a", "pay.b"].map(|route| document(route, "hush", &fields));
    let found = restarts(&before, &after, &Visibility::new(Name::new("pay").ok()));
    assert!(
        found.contains("route pay.b") && !found.contains("hush"),
        "{found}"
    );
}
