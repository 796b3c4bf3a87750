use std::{collections::BTreeMap, sync::Arc};

use gateway_routes::CompiledConfig;
use model::{Change, Config, Kind, Name, Op, document::Document};
use policy::{
    BuildContext, BuildResult, Catalog, Declaration, Exchange, Policy, PolicyType, Refusal, Stage,
    Verdict, caller::CallerFact,
};
use serde_json::{Value, json};

/// A type of a user that declares nothing, or that it needs the consumer.
#[derive(Debug)]
struct Own<const AUTHENTICATES: bool>;

impl<const AUTHENTICATES: bool> PolicyType for Own<AUTHENTICATES> {
    const NAME: &'static str = if AUTHENTICATES {
        "own-login"
    } else {
        "own-filter"
    };
    const STAGE: Stage = if AUTHENTICATES {
        Stage::Authenticate
    } else {
        Stage::Filter
    };
    type Spec = BTreeMap<String, bool>;

    fn build(_: Self::Spec, _: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self))
    }
}

impl<const AUTHENTICATES: bool> Policy for Own<AUTHENTICATES> {
    fn request(&self, _: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        Ok(Verdict::Pass)
    }

    fn declare(&self) -> Declaration {
        let needs = if AUTHENTICATES {
            Vec::new()
        } else {
            vec![CallerFact::Consumer]
        };
        Declaration {
            needs,
            ..Declaration::default()
        }
    }
}

fn catalog() -> Catalog {
    policies_standard::standard()
        .with::<Own<true>>()
        .with::<Own<false>>()
}

fn jwt(more: &str, value: Value) -> Value {
    let mut policy = json!({"type": "jwt", "issuer": "https://idp.example", "audience": ["a"]});
    policy[more] = value;
    policy
}

/// Returns a config with policies and upstreams, and these objects on top.
fn config(more: &[Value]) -> Config {
    let limit =
        |by: Value| json!({"type": "rate-limit", "by": by, "limit": {"requests": 1, "per": "1s"}});
    let targets = json!([{"address": "10.0.0.1:80"}]);
    let proto = r#"syntax = "proto3"; message M {} service S { rpc Get(M) returns (M); }"#;
    let base = json!({
        "upstreams": {
            "h1": {"targets": targets},
            "h2": {"targets": targets, "protocol": "http2"},
            "auto": {"targets": targets, "protocol": "auto"},
            "auto-tls": {"targets": targets, "protocol": "auto", "tls": {}},
        },
        "consumers": {"acme": {}},
        "groups": {"gold": {"policies": {"tiers": {"limit": {"requests": 9, "per": "1s"}}}}},
        "policies": {
            "keys": {"type": "api-key", "allow": "all"},
            "shadow-keys": {"type": "api-key", "allow": "all", "shadow": true},
            "people": jwt("hide", true.into()),
            "apps": jwt("consumer", "claims.azp".into()),
            "teams": jwt("groups", "claims.groups".into()),
            "certificates": {"type": "client-certificate"},
            "either": {"type": "any-of", "policies": ["apps", "certificates"]},
            "own-login": {"type": "own-login"},
            "own-filter": {"type": "own-filter"},
            "no-acme": {"type": "authorize", "deny": [{"consumers": ["acme"]}]},
            "no-acme-soon": {
                "type": "authorize",
                "deny": [{"consumers": ["acme"]}],
                "shadow": true,
            },
            "no-gold": {"type": "authorize", "deny": [{"groups": ["gold"]}]},
            "no-guest": {"type": "authorize", "deny": [{"scopes": ["guest"]}]},
            "readers": {"type": "authorize", "allow": [{"scopes": ["read"]}]},
            "tier": {
                "type": "authorize",
                "allow": [{"when": "caller['claims'].tier == 'caller.key'"}],
            },
            "per-consumer": limit("consumer".into()),
            "per-key": limit("key".into()),
            "per-subject": limit(json!({"expression": "caller.subject"})),
            "tiers": limit("address".into()),
            "slots": {"type": "concurrency", "by": "group", "limit": 1},
            "own-copy": {"type": "cache", "by": "consumer"},
            "tag": {
                "type": "transform",
                "request": {"headers": {"set": {"x-a": "{caller.client}"}}},
            },
            "web": {"type": "grpc-web"},
            "json": {"type": "transcode", "schema": "s"},
            "processor": {"type": "ext-proc", "upstream": "h2"},
        },
    });
    let mut config = Config::default();
    let files =
        model::PolicyFiles::pack(&[("a.proto".to_owned(), proto.to_owned())].into()).unwrap();
    let doc = model::document::canonical(&json!(files));
    let ops = vec![Op::Put {
        kind: Kind::Schema,
        name: Name::new("s").unwrap(),
        doc,
    }];
    config.apply(&Change {
        base: config.revision,
        ops,
    });
    for document in [&base].into_iter().chain(more) {
        config.apply(&change(&config, document));
    }
    config
}

fn change(config: &Config, document: &Value) -> Change {
    let mut document = document.clone();
    document["version"] = 1.into();
    Document::read(&document.to_string())
        .unwrap()
        .change(config)
}

/// Asserts that the refusals of a change, or else its warnings, contain `expected`. An empty text
/// stands for none.
#[track_caller]
fn assert_says(config: &Config, change: &Change, expected: &str) {
    let violations = crate::check(&catalog(), config, change);
    let mut found = violations
        .iter()
        .map(|one| format!("refused: {one}\n"))
        .collect::<Vec<_>>()
        .concat();
    if found.is_empty() {
        let mut after = config.clone();
        after.apply(change);
        found = crate::warnings(&CompiledConfig::new(catalog()), &after, &change.ops).join("\n");
        // After a write, the node may already serve the new routes.
        let installed = CompiledConfig::new(catalog()).with_routes_of(&after);
        assert_eq!(
            crate::warnings(&installed, &after, &change.ops).join("\n"),
            found
        );
    }
    assert!(
        found.contains(expected) && found.is_empty() == expected.is_empty(),
        "{expected:?}: {found}"
    );
}

fn route(policies: &[&str], upstream: &str) -> Value {
    json!({"routes": {"r": {"policies": policies, "upstream": upstream}}})
}

const REFUSED: &str = "refused: routes.r.policies: policy no-";

#[test]
fn a_deny_rule_that_can_never_match_is_refused() {
    let config = config(&[]);
    for (policies, expected) in [
        (&["no-acme"][..], REFUSED),
        (&["people", "no-acme"], REFUSED),
        (&["certificates", "no-acme"], REFUSED),
        (&["people", "no-gold"], REFUSED),
        (&["keys", "no-guest"], REFUSED),
        (
            &["no-acme-soon"],
            "route r: policy no-acme-soon needs `caller.consumer`",
        ),
        (&["no-acme", "keys"], ""),
        (&["shadow-keys", "no-acme"], ""),
        (&["apps", "no-acme", "no-gold", "no-guest"], ""),
        (&["teams", "no-gold"], ""),
        (&["either", "no-acme"], ""),
        (&["own-login", "no-acme", "no-gold", "no-guest"], ""),
    ] {
        assert_says(&config, &change(&config, &route(policies, "h1")), expected);
    }
}

#[test]
fn a_required_deny_rule_that_can_match_on_no_route_is_refused() {
    let requirement = json!({"requirements": {"q": {"policies": ["no-gold"]}}});
    let tokens = route(&["people"], "h1");
    let keys = json!({"routes": {
        "other": {"hosts": ["a.example"], "policies": ["keys"], "upstream": "h2"},
    }});
    let refused = "refused: requirements.q.policies: policy no-gold has a rule that would deny";
    let warning = "route r: policy no-gold needs";
    for (stored, expected) in [
        (vec![tokens.clone()], refused),
        (vec![tokens.clone(), keys], warning),
        (vec![tokens, requirement.clone()], warning),
        (vec![route(&["teams"], "h1")], ""),
        (Vec::new(), ""),
    ] {
        let config = config(&stored);
        let ops = vec![testkit::put(
            Kind::Requirement,
            "q",
            &requirement["requirements"]["q"],
        )];
        let base = config.revision;
        assert_says(&config, &Change { base, ops }, expected);
    }
}

#[test]
fn a_policy_that_lacks_a_fact_causes_a_warning() {
    let config = config(&[]);
    for (policies, expected) in [
        (
            &["people", "per-consumer"][..],
            "policy per-consumer needs `caller.consumer`",
        ),
        (
            &["people", "own-copy"],
            "policy own-copy needs `caller.consumer`",
        ),
        (&["apps", "per-key"], "policy per-key needs `caller.key`"),
        (
            &["keys", "per-subject"],
            "policy per-subject needs `caller.subject`",
        ),
        (&["people", "slots"], "policy slots needs `caller.groups`"),
        (&["people", "tiers"], "policy tiers needs `caller.groups`"),
        (&["tiers"], "policy tiers needs `caller.groups`"),
        (&["keys", "readers"], "policy readers needs `caller.scopes`"),
        (&["keys", "tier"], "policy tier needs `caller.claims`"),
        (&["keys", "tag"], "policy tag needs `caller.client`"),
        (
            &["keys", "own-filter"],
            "policy own-filter needs `caller.consumer`",
        ),
        (
            &[
                "keys",
                "per-consumer",
                "per-key",
                "slots",
                "tiers",
                "own-copy",
            ],
            "",
        ),
        (&["people", "per-subject", "readers", "tier", "tag"], ""),
    ] {
        assert_says(&config, &change(&config, &route(policies, "h1")), expected);
    }
}

#[test]
fn a_public_route_may_share_a_policy_whose_overrides_apply_on_another_route() {
    let private = json!({"hosts": ["a.example"], "policies": ["keys", "tiers"], "upstream": "h2"});
    let config = config(&[json!({"routes": {"private": private}})]);
    assert_says(&config, &change(&config, &route(&["tiers"], "h1")), "");
}

#[test]
fn an_expression_of_a_route_that_lacks_a_fact_causes_a_warning() {
    let config = config(&[]);
    let set = json!({"headers": {"set": {"x-a": "{caller.consumer}"}}});
    for mut spec in [
        json!({"upstream": "h1", "request": set}),
        json!({"upstream": "h1", "response": set}),
        json!({"upstream": "h1", "mirror": [{"upstream": "h2", "request": set}]}),
        json!({
            "upstreams": [{"upstream": "h1"}, {"upstream": "h2", "when": "caller.consumer == 'a'"}],
        }),
        json!({"compose": {"steps": {"a": {"upstream": "h1", "path": "/{caller.consumer}"}}}}),
        json!({"compose": {"steps": {"a": {"upstream": "h1", "policies": ["own-copy"]}}}}),
    ] {
        for (policy, expected) in [("people", "needs `caller.consumer`"), ("keys", "")] {
            spec["policies"] = json!([policy]);
            assert_says(
                &config,
                &change(&config, &json!({"routes": {"r": spec}})),
                expected,
            );
        }
    }
}

#[test]
fn labels_need_a_policy_that_finds_a_consumer() {
    let config = config(&[]);
    let set = json!({"headers": {"set": {"x-a": "{caller.labels.customer}"}}});
    for (policy, expected) in [("people", "needs `caller.labels`"), ("keys", "")] {
        let route = json!({"upstream": "h1", "request": set, "policies": [policy]});
        let change = change(&config, &json!({"routes": {"r": route}}));
        assert_says(&config, &change, expected);
    }
}

#[test]
fn a_claim_that_a_login_drops_is_refused_in_a_rule_and_else_causes_a_warning() {
    let login = |claims: &[&str]| {
        json!({"policies": {"staff": {
            "type": "login",
            "issuer": "https://login.example",
            "client": {"id": "a", "secret": "s"},
            "session": {"claims": claims},
        }}})
    };
    let any_of = json!({"type": "any-of", "policies": ["people", "staff"]});
    let mut config = config(&[login(&["email"]), json!({"policies": {"anyone": any_of}})]);
    let ops = vec![Op::Put {
        kind: Kind::Secret,
        name: Name::new("s").unwrap(),
        doc: model::document::canonical(&json!({"value": "hush"})),
    }];
    config.apply(&Change {
        base: config.revision,
        ops,
    });

    let warning = "reads claims that policy staff drops: add tier to its `session.claims`";
    let refusal = format!("refused: routes.r.policies: policy block {warning}");
    let refused = refusal.as_str();
    for (policy, when, expected) in [
        ("staff", "has(caller.claims.tier)", refused),
        ("staff", "'tier' in caller.claims", refused),
        ("staff", "caller.claims['tier'] == 'a'", refused),
        ("staff", "caller.?claims.?tier.orValue(false)", refused),
        ("anyone", "has(caller.claims.tier)", refused),
        ("staff", "caller.claims.email == caller.claims.sub", ""),
        ("people", "has(caller.claims.tier)", ""),
    ] {
        let mut document = route(&[policy, "block"], "h1");
        document["policies"] = json!({"block": {"type": "authorize", "deny": [{"when": when}]}});
        assert_says(&config, &change(&config, &document), expected);
    }

    let mut document = route(&["staff"], "h1");
    document["requirements"] = json!({"q": {"policies": ["tier"]}});
    let refused = "refused: requirements.q.policies: policy tier reads claims";
    assert_says(&config, &change(&config, &document), refused);

    let mut document = route(&["staff"], "h1");
    document["routes"]["r"]["request"] =
        json!({"headers": {"set": {"x-a": "{caller.claims.email} {caller.claims.tier}"}}});
    assert_says(&config, &change(&config, &document), warning);

    config.apply(&change(&config, &route(&["staff", "tier"], "h1")));
    assert_says(&config, &change(&config, &login(&["name"])), warning);
}

#[test]
fn a_change_of_another_object_can_take_a_fact_away() {
    let listed = config(&[route(&["either", "no-acme"], "h1")]);
    let member = json!({"policies": {"apps": jwt("hide", true.into())}});
    assert_says(
        &listed,
        &change(&listed, &member),
        "route r: policy no-acme needs",
    );

    let require = |policy: &str| json!({"requirements": {"q": {"policies": [policy]}}});
    let required = config(&[require("keys"), route(&["no-acme"], "h1")]);
    assert_says(&required, &change(&required, &require("apps")), "");
    let ops = vec![Op::Delete {
        kind: Kind::Requirement,
        name: Name::new("q").unwrap(),
    }];
    assert_says(
        &required,
        &Change {
            base: required.revision,
            ops,
        },
        "route r: policy no-acme needs",
    );

    let open = config(&[route(&["people", "per-subject"], "h1")]);
    let group = json!({"groups": {"new": {"policies": {"per-subject": {"shadow": true}}}}});
    assert_says(
        &open,
        &change(&open, &group),
        "policy per-subject needs `caller.groups`",
    );
}

#[test]
fn a_rule_that_can_never_match_on_one_route_blocks_no_revocation() {
    let deny = |rule: Value| json!({"policies": {"block": {"type": "authorize", "deny": [rule]}}});
    let open = config(&[deny(json!({"methods": ["PUT"]})), route(&["block"], "h1")]);
    assert_says(
        &open,
        &change(&open, &deny(json!({"consumers": ["acme"]}))),
        "route r: policy block needs",
    );

    let stored = config(&[route(&["no-acme"], "h1")]);
    let requirement = json!({"requirements": {"q": {"policies": ["tiers"]}}});
    assert_says(
        &stored,
        &change(&stored, &requirement),
        "route r: policy no-acme needs",
    );
    assert_says(
        &stored,
        &change(&stored, &route(&["no-acme"], "h2")),
        REFUSED,
    );
}

#[test]
fn a_policy_that_needs_http2_is_reported_if_its_upstream_lacks_it() {
    let base = config(&[]);
    let http1 = json!({"upstreams": {"h2": {"targets": [{"address": "10.0.0.1:80"}]}}});
    assert_says(
        &base,
        &change(&base, &http1),
        "refused: upstreams.h2.protocol: must be http2",
    );

    let http1 = json!({"upstreams": {"auto-tls": {"targets": [{"address": "10.0.0.1:80"}]}}});
    for policy in ["web", "json"] {
        let warning = format!("route r: policy {policy} needs HTTP/2");
        for (upstream, expected) in [
            ("h1", &*warning),
            ("auto", &*warning),
            ("h2", ""),
            ("auto-tls", ""),
        ] {
            assert_says(&base, &change(&base, &route(&[policy], upstream)), expected);
        }
        let working = config(&[route(&[policy], "auto-tls")]);
        assert_says(&working, &change(&working, &http1), &warning);
    }

    let steps = json!({"a": {"upstream": "h1", "policies": ["json"]}, "b": {"upstream": "auto"}});
    let composed = json!({"routes": {"r": {"compose": {"steps": steps}}}});
    assert_says(
        &base,
        &change(&base, &composed),
        "give the upstream h1 `protocol: http2`",
    );
}
