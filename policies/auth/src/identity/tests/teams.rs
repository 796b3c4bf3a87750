//! Tests of the callers that the policies of a team and of the platform can see.

use model::{Config, Kind, Name};
use policy::{
    Purpose,
    caller::{AccessToken, Caller},
    host::Compiler,
};
use serde_json::json;

use crate::{
    KIT,
    testing::{config_with_keys, credential, with_object, with_request_in},
};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Returns a config in which the key `k1` belongs to the platform, and `k3` to the team `pay`.
fn config_with_team() -> Config {
    let mut config = config_with_keys();
    let stored = config.get(Kind::Key, &name("k3")).unwrap();
    let mut key: serde_json::Value = serde_json::from_slice(&stored.doc).unwrap();
    key["consumer"] = json!("pay.app");

    for (kind, object, doc) in [
        (Kind::Team, "pay", json!({"uses": {"groups": ["gold"]}})),
        (Kind::Consumer, "pay.app", json!({})),
        (Kind::Key, "k3", key),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "pay.keys", json!({"type": "api-key"})),
        (
            Kind::Policy,
            "may",
            json!({"type": "authorize", "allow": [{"methods": ["GET"]}]}),
        ),
    ] {
        config = with_object(&config, kind, object, &doc);
    }
    config
}

#[test]
fn a_policy_finds_only_the_keys_and_consumers_of_its_owner() {
    let compiled = KIT.compiled_config().install(&config_with_team()).unwrap();
    // Leaked, because exchanges borrow the route.
    let route: &'static Name = Box::leak(Box::new(name("pay.api")));
    for (policy, is_of_team) in [("keys", false), ("pay.keys", true)] {
        let policy = compiled.policies.get(policy).unwrap().for_groups(&[]);
        with_request_in(&compiled, "GET /", |exchange| {
            exchange.route = route;
            assert!(policy.enter(exchange).is_none());

            for (seed, consumer, want) in [(1, "acme", !is_of_team), (3, "pay.app", is_of_team)] {
                let found = [
                    exchange.directory.key(&credential(seed)).is_some(),
                    exchange.directory.key_named(&format!("k{seed}")).is_some(),
                    exchange.directory.consumer(consumer).is_some(),
                ];
                assert_eq!(found, [want; 3], "{} {consumer}", policy.name());
            }
        });
    }
}

#[test]
fn rules_of_the_platform_see_only_what_the_platform_has_verified() {
    let compiled = KIT.compiled_config().install(&config_with_team()).unwrap();
    let policy = compiled.policies.get("may").unwrap().for_groups(&[]);
    for (found_by, has_token, keeps_caller) in [
        ("pay.keys", false, false),
        ("pay.keys", true, true),
        ("keys", false, true),
    ] {
        with_request_in(&compiled, "GET /", |exchange| {
            let claims = expression::Value::from_json("{}").unwrap();
            exchange.caller = Some(Caller {
                consumer: Some(name("pay.app")),
                groups: vec![name("pay.admins"), name("gold")].into(),
                key: Some("k3".into()),
                token: has_token.then(|| AccessToken::new(claims, "https://idp").into()),
                found_by: Some(found_by.into()),
                ..Caller::default()
            });
            let original = policy.enter(exchange).unwrap();
            assert_eq!(original.consumer, Some(name("pay.app")));

            assert_eq!(
                exchange.caller.is_some(),
                keeps_caller,
                "{found_by} {has_token}"
            );
            if let Some(caller) = &exchange.caller {
                assert!(caller.consumer.is_none() && caller.key.is_none());
                assert_eq!(caller.groups.to_vec(), [name("gold")]);
            }
        });
    }
}

#[test]
fn a_team_may_allow_only_its_own_callers_and_the_groups_that_it_uses() {
    let config = config_with_team();
    for (allow, is_valid) in [
        (
            json!({"groups": ["pay.admins", "gold"], "consumers": ["pay.app"]}),
            true,
        ),
        (json!({"groups": ["gold", "silver"]}), false),
        (json!({"consumers": ["acme"]}), false),
        (json!({"consumers": ["gold"]}), false),
    ] {
        let text = json!({"type": "api-key", "allow": allow}).to_string();
        let spec: model::Policy = serde_json::from_str(&text).unwrap();
        let builds = [Purpose::Check, Purpose::Serve].map(|purpose| {
            let compiler = Compiler {
                purpose,
                ..Compiler::check(KIT.catalog(), &config)
            };
            compiler.build(&name("pay.new"), &spec).is_ok()
        });
        assert_eq!(builds, [is_valid, true], "{allow}");
    }
}
