//! `gwctl route explain`: what the policies of a route decide about a request, and why.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::hmac;
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use mock_provider::Provider;
use model::{
    Config, Kind, Name,
    api::{ExplainRequest, ExplainedPolicy, Explanation, PolicyResult},
    config::Secrets,
    key,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::{
    auth::jwt::{jwk, new_key, sign},
    support::{Origin, TestGateway, settings, start, start_config, wait_until, with},
};

const PEPPER: [u8; 32] = [7; 32];

pub(crate) async fn explain(gateway: &TestGateway, headers: &[(&str, &str)]) -> Explanation {
    explain_with(gateway, headers, None).await
}

/// Explains a request as if the gateway used this config.
async fn explain_with(
    gateway: &TestGateway,
    headers: &[(&str, &str)],
    config: Option<Config>,
) -> Explanation {
    let host = headers
        .iter()
        .find(|(name, _)| *name == "host")
        .map_or("a", |(_, host)| host);
    let request = ExplainRequest {
        method: "GET".into(),
        url: format!("http://{host}/x"),
        headers: headers
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect(),
        ..ExplainRequest::default()
    };
    gateway
        .inner
        .explain(
            request,
            config,
            model::cluster::Role::Operator,
            model::Visibility::ALL,
        )
        .await
        .unwrap()
        .unwrap()
}

/// Explains the decision of the first policy about a request, and compares it with a real request.
async fn first(gateway: &TestGateway, headers: &[(&str, &str)]) -> ExplainedPolicy {
    let policy = explain(gateway, headers).await.policies.swap_remove(0);
    let lines: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let mut client = gateway.client().await;
    client
        .write(format!("GET /x HTTP/1.1\r\nHost: a\r\n{lines}\r\n"))
        .await;
    assert_eq!(
        client.response().await.status,
        policy.status.unwrap_or(200),
        "{policy:?}"
    );
    policy
}

fn now_s() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

fn respond(policies: &[&str]) -> (Kind, &'static str, Value) {
    (
        Kind::Route,
        "r",
        json!({"respond": {"status": 200}, "policies": policies}),
    )
}

#[tokio::test]
async fn a_sentence_says_why_a_token_is_not_accepted() {
    let key = new_key();
    let policy = json!({
        "type": "jwt", "issuer": "https://idp", "audience": ["shop-api"], "consumer": "claims.azp",
        "keys": {"set": {"keys": [jwk("k", &key)]}}
    });
    let revocation = json!({
        "issuer": "https://idp",
        "tokens": {"subject": "eve"},
        "issued_before_s": u64::MAX,
        "ends_at_s": u64::MAX,
    });
    let gateway = start(
        settings(),
        &[
            (Kind::Consumer, "acme", json!({})),
            (Kind::Consumer, "closed", json!({"disabled": true})),
            (Kind::Revocation, "v1", revocation),
            (Kind::Policy, "login", policy),
            respond(&["login"]),
        ],
    );
    let good = json!({
        "iss": "https://idp",
        "aud": "shop-api",
        "exp": now_s() + 600,
        "sub": "ann",
        "azp": "acme",
    });
    let with_claim = |name: &str, value: Value| {
        let mut claims = good.clone();
        claims[name] = value;
        claims
    };
    let signed = |name: &str, value: Value| sign(&key, "k", &with_claim(name, value));
    let unsigned = |head: Value| {
        let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        format!("{}.{}.AAAA", encode(&head), encode(&good))
    };
    for (token, reason, why) in [
        (
            signed("exp", json!(now_s() - 330)),
            "token_expired",
            "the token has expired 5 min ago",
        ),
        (signed("exp", Value::Null), "token_malformed", ""),
        (
            signed("nbf", json!(now_s() + 7_300)),
            "token_too_early",
            "the token becomes valid in 2 h",
        ),
        (
            signed("aud", json!(["x", "y"])),
            "token_audience",
            "is `x` and `y`, and the policy accepts `shop-api`",
        ),
        (
            signed("aud", json!([])),
            "token_audience",
            "its audience is missing",
        ),
        (
            signed("iss", json!("https://other")),
            "token_issuer",
            "is `https://other`, and the policy accepts `https://idp`",
        ),
        (
            signed("azp", json!("nobody")),
            "consumer_unknown",
            "no consumer has the name or alias `nobody`",
        ),
        (
            signed("azp", json!(["a"])),
            "consumer_unknown",
            "`consumer` gives no string",
        ),
        (
            signed("azp", json!("closed")),
            "consumer_disabled",
            "the consumer `closed` is disabled",
        ),
        (
            signed("sub", json!("eve")),
            "token_revoked",
            "a revocation refuses the token",
        ),
        (
            signed("cnf", json!({"jkt": "AA"})),
            "token_binding",
            "bound to a key",
        ),
        (
            sign(&key, "old", &good),
            "token_key_unknown",
            "the issuer has no key `old`",
        ),
        (
            sign(&new_key(), "k", &good),
            "token_signature",
            "the key `k` (`kid`) has not signed this token",
        ),
        (
            unsigned(json!({"alg": "none"})),
            "token_unsupported",
            "algorithm `none`",
        ),
        (
            unsigned(json!({"alg": "HS256"})),
            "token_unsupported",
            "algorithm `HS256`",
        ),
        (
            unsigned(json!({"alg": "ES256", "typ": "logout+jwt"})),
            "token_unsupported",
            "its type is `logout+jwt`",
        ),
        (
            unsigned(json!({"alg": "ES256", "crit": ["x"]})),
            "token_unsupported",
            "its head has `crit`",
        ),
        (
            "opaque".to_owned(),
            "token_malformed",
            "the text is no JSON Web Token",
        ),
    ] {
        let policy = first(&gateway, &[("authorization", &format!("Bearer {token}"))]).await;
        assert_eq!(
            (policy.result, policy.reason.as_deref()),
            (PolicyResult::Refuses, Some(reason)),
            "{policy:?}"
        );
        assert!(policy.why.as_ref().unwrap().contains(why), "{policy:?}");
        assert!(!policy.why.unwrap().contains(&token));
    }

    let missing = first(&gateway, &[]).await;
    assert_eq!(
        missing.why.unwrap(),
        "the request has no access token in `Authorization: Bearer`"
    );

    let without_scheme = first(&gateway, &[("authorization", "eyJ")]).await;
    assert!(
        without_scheme
            .why
            .unwrap()
            .ends_with("does not begin with `Bearer`")
    );

    let accepted = first(
        &gateway,
        &[(
            "authorization",
            &format!("Bearer {}", sign(&key, "k", &good)),
        )],
    )
    .await;
    assert_eq!(
        (accepted.result, accepted.why),
        (PolicyResult::Passes, None)
    );

    let caller = accepted.caller.unwrap();
    assert_eq!(caller.consumer, Some(Name::new("acme").unwrap()));
    assert_eq!(
        (caller.subject.as_deref(), caller.issuer.as_deref()),
        (Some("ann"), Some("https://idp"))
    );
}

#[tokio::test]
async fn a_sentence_says_why_an_api_key_is_not_accepted() {
    let issued = |seed: u8| key::generate(&[seed; 40]).unwrap();
    let stored = |consumer: &str, seed: u8, expires_at_s: u64| {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, &PEPPER),
            issued(seed).as_bytes(),
        );
        let digest: String = tag
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        json!({
            "consumer": consumer,
            "digest": digest,
            "hint": "abcd",
            "issued_at_s": 1,
            "expires_at_s": expires_at_s,
        })
    };
    let mut config = with(
        &Config::default(),
        &[
            (Kind::Group, "gold", json!({})),
            (Kind::Consumer, "acme", json!({"groups": ["gold"]})),
            (Kind::Consumer, "other", json!({})),
            (Kind::Key, "k1", stored("acme", 1, 99_999_999_999)),
            (Kind::Key, "k2", stored("acme", 2, now_s() - 86_400)),
            (Kind::Key, "k3", stored("other", 3, 99_999_999_999)),
            (
                Kind::Policy,
                "keys",
                json!({"type": "api-key", "allow": {"groups": ["gold"]}}),
            ),
            (Kind::Policy, "names", json!({"type": "basic"})),
            (
                Kind::Policy,
                "any",
                json!({"type": "any-of", "policies": ["keys", "names"]}),
            ),
            respond(&["any"]),
        ],
    );
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));

    let gateway = start_config(settings(), config);
    let basic = |text: &str| format!("Basic {}", STANDARD.encode(text));
    for (name, value, why) in [
        (
            "x-api-key",
            issued(2),
            "`keys` decides: the API key `k2` has expired 24 h ago",
        ),
        (
            "x-api-key",
            issued(3),
            "`allow` names neither the consumer `other` nor one of its groups",
        ),
        ("x-api-key", issued(4), "the config has no such API key"),
        ("x-api-key", issued(4)[..30].to_owned(), "it has a typo"),
        (
            "authorization",
            basic(&format!("acme:{}", issued(3))),
            "belongs to the consumer `other`, not to `acme`",
        ),
        (
            "authorization",
            basic("acme"),
            "`names` decides: the text behind `Basic` is not NAME:KEY",
        ),
        (
            "x-other",
            "a".to_owned(),
            "has no credential in the header `x-api-key` or `Authorization: Basic`",
        ),
    ] {
        let policy = first(&gateway, &[(name, &value)]).await;
        assert!(policy.why.as_ref().unwrap().contains(why), "{policy:?}");
    }

    let policy = first(&gateway, &[("x-api-key", &issued(1))]).await;
    let caller = policy.caller.unwrap();
    assert_eq!(
        (caller.key, caller.groups),
        (Name::new("k1").ok(), vec![Name::new("gold").unwrap()])
    );
    assert_eq!(policy.why.as_deref(), Some("`keys` decides"));
}

#[tokio::test]
async fn a_sentence_says_which_rule_decides() {
    let rules = json!({
        "type": "authorize",
        "deny": [{"when": "request.headers['x-tier'] == 'bad'"}],
        "allow": [
            {"methods": ["POST"]},
            {"groups": ["gold"]},
            {"consumers": ["acme"]},
            {"scopes": ["read"]},
            {"addresses": ["10.0.0.0/8"]},
            {"when": "request.headers['x-tier'] == 'good'"},
        ]
    });
    let gateway = start(
        settings(),
        &[
            (Kind::Group, "gold", json!({})),
            (Kind::Consumer, "acme", json!({})),
            (Kind::Policy, "may", rules),
            respond(&["may"]),
        ],
    );
    let refused = first(&gateway, &[("x-tier", "none")]).await;
    assert_eq!(refused.reason.as_deref(), Some("scope_missing"));

    let why = refused.why.unwrap();
    for part in [
        "`allow[0]`: the method is GET",
        "`allow[1]`: the caller is in no group",
        "`allow[2]`: the caller is no consumer",
        "`allow[3]`: the token lacks the scope `read`",
        "`allow[4]`: the client's address is 127.0.0.1",
        "`allow[5]`: `when` is false",
    ] {
        assert!(why.contains(part), "{why}");
    }
    assert_eq!(
        first(&gateway, &[("x-tier", "good")]).await.why.unwrap(),
        "`allow[5]` accepts it"
    );
    assert_eq!(
        first(&gateway, &[("x-tier", "bad")]).await.why.unwrap(),
        "`deny[0]` refuses it"
    );

    let twice = first(&gateway, &[("x-tier", "good"), ("x-tier", "bad")])
        .await
        .why
        .unwrap();
    assert!(
        twice.starts_with("`deny[0]` refuses it, because the header `x-tier` is ambiguous"),
        "{twice}"
    );

    // An expression that fails refuses the request.
    let failed = first(&gateway, &[]).await.why.unwrap();
    assert!(
        failed.starts_with("`deny[0]` refuses it, because `when` has failed: "),
        "{failed}"
    );
}

/// Explains a POST request for a viewer, and returns the decision of the first policy.
async fn first_with_body(
    gateway: &TestGateway,
    headers: &[(&str, &str)],
    body: &str,
) -> ExplainedPolicy {
    let request = ExplainRequest {
        method: "POST".into(),
        url: "http://a/x".into(),
        headers: headers
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect(),
        body: body.to_owned(),
        ..ExplainRequest::default()
    };
    let explaining = gateway.inner.explain(
        request,
        None,
        model::cluster::Role::Viewer,
        model::Visibility::ALL,
    );
    explaining.await.unwrap().unwrap().policies.swap_remove(0)
}

#[tokio::test]
async fn rules_about_the_body_are_explained_without_their_values() {
    let rules = json!({"type": "authorize", "deny": [{"when": "body.tool in ['delete', 'hush']"}]});
    let gateway = start(
        settings(),
        &[(Kind::Policy, "may", rules), respond(&["may"])],
    );

    // A helper thread parses a body of this size.
    let large = json!({"tool": "delete", "padding": "a".repeat(100_000)}).to_string();
    for (body, result, why) in [
        (
            r#"{"tool": "list"}"#,
            PolicyResult::Passes,
            "no rule of `deny` matches",
        ),
        (
            r#"{"tool": "delete"}"#,
            PolicyResult::Refuses,
            "`deny[0]` refuses it",
        ),
        (
            large.as_str(),
            PolicyResult::Refuses,
            "`deny[0]` refuses it",
        ),
        ("{}", PolicyResult::Refuses, "`when` has failed"),
        ("{", PolicyResult::Refuses, "The body is not valid JSON"),
    ] {
        let policy = first_with_body(&gateway, &[], body).await;
        let text = policy.why.as_deref().unwrap();
        assert!(
            policy.result == result && text.contains(why) && !text.contains("hush"),
            "{policy:?}"
        );
    }
}

#[tokio::test]
async fn the_signature_of_a_body_is_checked() {
    let gateway = start(
        settings(),
        &[
            (Kind::Secret, "hook", json!({"value": "hush"})),
            (
                Kind::Policy,
                "signed",
                json!({"type": "signature", "format": "github", "secrets": ["hook"]}),
            ),
            respond(&["signed"]),
        ],
    );
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"hush"), b"{}");
    let signature = format!("sha256={}", base::hex::encode(tag.as_ref()));
    for (body, reason) in [("{}", None), ("[]", Some("signature_wrong"))] {
        let policy = first_with_body(&gateway, &[("x-hub-signature-256", &signature)], body).await;
        assert_eq!(
            (
                policy.result == PolicyResult::Passes,
                policy.reason.as_deref()
            ),
            (reason.is_none(), reason)
        );
    }
}

#[tokio::test]
async fn the_firewall_explains_its_findings_in_a_body_and_logs_none() {
    let body = json!({"q": "<script>alert(1)</script>"}).to_string();
    for (shadow, result) in [
        (false, PolicyResult::Refuses),
        (true, PolicyResult::WouldRefuse),
    ] {
        let waf = json!({"type": "waf", "shadow": shadow});
        let gateway = start(
            settings(),
            &[(Kind::Policy, "shield", waf), respond(&["shield"])],
        );
        let policy = first_with_body(&gateway, &[], &body).await;
        assert!(
            policy.result == result && policy.why.as_ref().unwrap().contains(" in ARGS"),
            "{policy:?}"
        );
        assert!(
            gateway
                .attacks()
                .explain("explain", model::Revision(0))
                .is_empty()
        );
    }
}

#[tokio::test]
async fn nothing_is_counted_and_no_target_gets_a_request() {
    let target = Origin::with_body("hello").await;
    let to_target = json!({"targets": [{"address": target.address.to_string()}]});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", to_target),
            (
                Kind::Policy,
                "sso",
                json!({"type": "forward-auth", "upstream": "u", "path": "/auth"}),
            ),
            (
                Kind::Policy,
                "soon",
                json!({"type": "api-key", "shadow": true}),
            ),
            (
                Kind::Policy,
                "may",
                json!({"type": "authorize", "allow": [{"scopes": ["read"]}]}),
            ),
            (
                Kind::Policy,
                "few",
                json!({"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1h"}}),
            ),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["sso", "soon", "may", "few"]}),
            ),
        ],
    );
    for _ in 0..2 {
        let explanation = explain(&gateway, &[]).await;
        let found: Vec<_> = explanation
            .policies
            .iter()
            .map(|one| (one.name.as_str(), one.result))
            .collect();
        let want = [
            ("soon", PolicyResult::WouldRefuse),
            ("sso", PolicyResult::NotChecked),
            ("may", PolicyResult::Refuses),
            ("few", PolicyResult::NotReached),
        ];
        assert_eq!(found, want);

        let may = explanation.policies[2].why.as_ref().unwrap();
        assert!(
            may.ends_with("`sso` was not checked, and may find another caller"),
            "{may}"
        );
    }
    assert_eq!(target.count(), 0);

    for policy in ["soon", "may"] {
        for outcome in ["admitted", "refused", "would_refuse"] {
            let line = format!(
                "phalanx_policy_requests_total{{policy=\"{policy}\",outcome=\"{outcome}\"}}"
            );
            assert_eq!(gateway.metric(&line), Some(0.0), "{line}");
        }
    }
}

#[tokio::test]
async fn a_provider_that_no_policy_uses_yet_can_be_tried() {
    let provider = Provider::start();
    let gateway = start(settings(), &[respond(&[])]);
    let policy = json!({"type": "jwt", "issuer": provider.issuer(), "audience": ["shop-api"]});
    let config = with(
        &gateway.config.borrow().clone(),
        &[(Kind::Policy, "login", policy), respond(&["login"])],
    );
    let token = format!("Bearer {}", provider.token("ann"));
    let explanation = explain_with(&gateway, &[("authorization", &token)], Some(config)).await;
    assert_eq!(
        explanation.policies[0].result,
        PolicyResult::Passes,
        "{explanation:?}"
    );
    assert!(
        explain(&gateway, &[]).await.policies.is_empty(),
        "the gateway uses its own config"
    );
}

#[tokio::test]
async fn an_identity_provider_that_does_not_answer_is_not_waited_for() {
    // Accepts connections, and never answers.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let policy = json!({"type": "jwt", "issuer": issuer, "audience": ["shop"]});
    let gateway = start(
        settings(),
        &[(Kind::Policy, "login", policy), respond(&["login"])],
    );
    let claims = json!({"iss": issuer, "aud": "shop", "exp": now_s() + 600});
    let token = format!("Bearer {}", sign(&new_key(), "k", &claims));
    let policy = explain(&gateway, &[("authorization", &token)])
        .await
        .policies
        .swap_remove(0);
    assert_eq!(policy.result, PolicyResult::NotChecked);
    assert_eq!(
        policy.why.unwrap(),
        "the identity provider has not answered within 2 s"
    );
}

#[tokio::test]
async fn a_refused_preflight_has_the_same_reason_in_the_explanation_and_in_the_metrics() {
    let shop = "https://shop.example";
    let cors =
        json!({"type": "cors", "origins": [shop], "methods": ["PUT"], "headers": ["X-Cart"]});
    let route = json!({
        "match": [{"methods": ["GET", "PUT", "PATCH"]}],
        "policies": ["pages", "keys"],
        "respond": {"status": 200},
    });
    let objects = [
        (Kind::Policy, "pages", cors),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Route, "r", route),
    ];
    let gateway = start(settings(), &objects);

    for (origin, method, names, reason) in [
        (shop, "PUT", "x-api-key,x-cart", None),
        (shop, "GET", "x-cart", None),
        (shop, "PATCH", "x-cart", Some("cors_method_denied")),
        (shop, "PUT", "x-cart,x-other", Some("cors_header_denied")),
        (
            "https://evil.example",
            "PUT",
            "x-cart",
            Some("origin_denied"),
        ),
    ] {
        let headers = [
            ("origin", origin),
            ("access-control-request-method", method),
            ("access-control-request-headers", names),
        ];
        let request = ExplainRequest {
            method: "OPTIONS".into(),
            url: "http://a/x".into(),
            headers: headers
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
            ..ExplainRequest::default()
        };
        let role = model::cluster::Role::Operator;
        let explaining = gateway
            .inner
            .explain(request, None, role, model::Visibility::ALL);
        let explanation = explaining.await.unwrap().unwrap();
        assert_eq!(explanation.candidates[0].failed, None);
        let policy = &explanation.policies[0];
        assert_eq!(policy.status, Some(204), "{policy:?}");
        assert_eq!(policy.reason.as_deref(), reason, "{policy:?}");
        assert_eq!(policy.why.is_some(), reason.is_some(), "{policy:?}");

        let mut head = "OPTIONS /x HTTP/1.1\r\nhost: a\r\nconnection: close\r\n".to_owned();
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let response = gateway.send(format!("{head}\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 204"), "{response}");
        if let Some(reason) = reason {
            let line = format!(r#"phalanx_refusals_total{{reason="{reason}",code="denied"}}"#);
            wait_until(|| gateway.metric(&line) == Some(1.0)).await;
        }
    }
}

#[tokio::test]
async fn a_ban_is_explained_by_its_live_counts_and_counts_no_explanation() {
    let ban = json!({
        "type": "rate-limit",
        "by": "address",
        "failures": ["key_missing", "client_gone"],
        "limit": {"requests": 1, "per": "1h"},
    });
    let gateway = start(
        settings(),
        &[
            (Kind::Policy, "ban", ban),
            (Kind::Policy, "keys", json!({"type": "api-key"})),
            respond(&["keys", "ban"]),
        ],
    );
    for _ in 0..2 {
        let policy = explain(&gateway, &[]).await.policies.swap_remove(0);
        assert_eq!(policy.result, PolicyResult::Passes, "{policy:?}");
    }

    let mut client = gateway.client().await;
    client.write("GET /x HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 401);

    let policy = first(&gateway, &[]).await;
    assert_eq!(policy.status, Some(429));
    assert_eq!(
        policy.why.unwrap(),
        "the failures of address 127.0.0.1: 1 of 1 in `ban`"
    );
}
