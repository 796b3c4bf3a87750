//! Customers see their own usage and keys, and ask the cluster for a new key.

use std::{
    sync::{Arc, mpsc::sync_channel},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use gateway_proxy::Settings;
use model::{Config, Kind, Name, Revision, api::TapFilter, cluster::Secret, config::Secrets};
use policies_auth::Rotations;
use policy::cluster::key_rotation::{RotatedKey, RotationError};
use serde_json::{Value, json};
use traffic::Counts;

use crate::{
    auth::{
        any_of::{Issuer, PEPPER, issued_key, key_of},
        jwt::new_key,
    },
    support::{
        Origin, ReceivedResponse, TestGateway, header, settings, start_config, wait_until, with,
        with_timeout,
    },
};

const USAGE: &str = "GET /.auth/me/usage";
const KEYS: &str = "GET /.auth/me/keys";
const ROTATE: &str = "POST /.auth/me/rotate";

fn quota(by: Value, requests: u32) -> Value {
    json!({"type": "quota", "by": by, "limit": {"requests": requests, "per": "month"}})
}

/// Returns a route for a path prefix at the host `a`.
fn route(prefix: &str, policies: &[&str]) -> Value {
    let matches = json!([{"path": {"prefix": prefix}}]);
    json!({"hosts": ["a"], "match": matches, "policies": policies, "upstream": "u"})
}

/// Starts a gateway with the route `api`. The keys 1 and 2 belong to `acme` and `bob`.
fn start_api(settings: Settings, origin: &Origin, more: &[(Kind, &str, Value)]) -> TestGateway {
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let paid = json!({"policies": {"plan": {"limit": {"requests": 2, "per": "month"}}}});
    let account = json!({"type": "account", "allow": ["usage", "rotate"], "overlap": "1h"});
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Group, "paid", paid),
        (Kind::Consumer, "acme", json!({"groups": ["paid"]})),
        (Kind::Consumer, "bob", json!({})),
        (Kind::Key, "k1", key_of("acme", &issued_key(1))),
        (Kind::Key, "k2", key_of("bob", &issued_key(2))),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "plan", quota("consumer".into(), 1)),
        (Kind::Policy, "me", account),
        (Kind::Route, "api", route("/api", &["keys", "plan", "me"])),
    ];
    let mut config = with(&with(&Config::default(), &objects), more);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));
    start_config(settings, config)
}

async fn send(gateway: &TestGateway, request: &str, lines: &str) -> ReceivedResponse {
    let mut client = gateway.client().await;
    client
        .write(format!("{request} HTTP/1.1\r\n{lines}\r\n\r\n"))
        .await;
    client.response().await
}

/// Sends a request to the host `a`, with the key of this seed.
async fn call(gateway: &TestGateway, request: &str, seed: u8) -> ReceivedResponse {
    let lines = format!("Host: a\r\nX-Api-Key: {}", issued_key(seed));
    send(gateway, request, &lines).await
}

async fn read(gateway: &TestGateway, request: &str, seed: u8) -> Value {
    let response = call(gateway, request, seed).await;
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(header(&response.head, "cache-control"), Some("no-store"));
    serde_json::from_str(&response.body).unwrap()
}

/// Returns the name, the route, the count and the limit of each quota.
async fn read_quotas(gateway: &TestGateway, seed: u8) -> Value {
    let usage = read(gateway, USAGE, seed).await;
    let quotas = usage["quotas"].as_array().unwrap().iter();
    quotas
        .map(|quota| json!([quota["name"], quota["route"], quota["used"], quota["limit"]]))
        .collect()
}

#[tokio::test]
async fn a_customer_sees_only_its_own_usage_and_keys_also_when_its_quota_is_used_up() {
    let origin = Origin::with_body("ok").await;
    let gateway = start_api(settings(), &origin, &[]);
    assert_eq!(
        read_quotas(&gateway, 1).await,
        json!([["plan", null, 0, 2]])
    );
    for status in [200, 200, 429] {
        assert_eq!(call(&gateway, "GET /api", 1).await.status, status);
    }

    assert_eq!(
        read_quotas(&gateway, 1).await,
        json!([["plan", null, 2, 2]])
    );
    assert_eq!(
        read_quotas(&gateway, 2).await,
        json!([["plan", null, 0, 1]])
    );
    let usage = read(&gateway, USAGE, 1).await;
    assert_eq!(usage["groups"], json!(["paid"]));
    assert!(usage["quotas"][0]["ends_at_s"].is_u64());

    let keys = read(&gateway, "GET //.auth/me/keys?consumer=acme", 2).await;
    assert_eq!(keys["keys"].as_array().unwrap().len(), 1);
    assert_eq!(keys["keys"][0]["id"], "k2");
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn usage_has_the_quotas_of_all_routes_of_the_host_but_no_shared_counts() {
    let origin = Origin::with_body("ok").await;
    let mut trial = quota("consumer".into(), 9);
    trial["shadow"] = true.into();
    let search = ["keys", "plan", "each", "total", "tenant", "trial", "me"];
    let gateway = start_api(
        settings(),
        &origin,
        &[
            (Kind::Policy, "each", quota(json!(["consumer", "route"]), 5)),
            (Kind::Policy, "total", quota("all".into(), 9)),
            (Kind::Policy, "tenant", quota(json!({"header": "x-a"}), 9)),
            (Kind::Policy, "trial", trial),
            (Kind::Route, "search", route("/search", &search)),
            (Kind::Route, "site", route("/", &[])),
        ],
    );
    assert_eq!(call(&gateway, "GET /search", 1).await.status, 200);
    assert_eq!(
        read_quotas(&gateway, 1).await,
        json!([["each", "search", 1, 5], ["plan", null, 1, 2]])
    );

    // The endpoints stay while any route names the policy.
    for (name, prefix, is_served) in [("api", "/api", true), ("search", "/search", false)] {
        let without = route(prefix, &["keys"]);
        gateway.put(&[(Kind::Route, name, without)]).await;
        let response = call(&gateway, USAGE, 1).await;
        assert_eq!(response.body.contains("acme"), is_served, "{name}");
    }
}

#[tokio::test]
async fn the_protections_and_requirements_of_the_route_apply() {
    let origin = Origin::with_body("ok").await;
    let office = json!({"type": "ip", "allow": ["192.0.2.0/24"]});
    let rate =
        json!({"type": "rate-limit", "by": "consumer", "limit": {"requests": 1, "per": "1h"}});
    let attack = "GET /.auth/me/usage?q=%3Cscript%3Ealert(1)%3C/script%3E";
    let gateway = start_api(settings(), &origin, &[]);
    assert_eq!(call(&gateway, USAGE, 9).await.status, 401);

    let no_acme = json!({"type": "authorize", "deny": [{"consumers": ["acme"]}]});
    for (policy, request, statuses) in [
        (office.clone(), USAGE, [403, 403]),
        (no_acme, USAGE, [403, 403]),
        (json!({"type": "waf", "shadow": false}), attack, [403, 403]),
        (rate, USAGE, [200, 429]),
    ] {
        let api = route("/api", &["keys", "guard", "me"]);
        let objects = [(Kind::Policy, "guard", policy), (Kind::Route, "api", api)];
        gateway.put(&objects).await;
        for status in statuses {
            let response = call(&gateway, request, 1).await;
            assert_eq!(response.status, status, "{objects:?}");
        }
    }

    let mut api = route("/api", &["keys", "me"]);
    api["hosts"] = json!(["a", "b"]);
    gateway
        .put(&[(Kind::Policy, "guard", office), (Kind::Route, "api", api)])
        .await;
    for (covered, status) in [
        ("/api", 403),
        ("a/api", 403),
        ("b/api", 200),
        ("/api/admin", 200),
    ] {
        let required = json!({"for": [covered], "policies": ["guard"]});
        gateway
            .put(&[(Kind::Requirement, "inside", required)])
            .await;
        assert_eq!(call(&gateway, USAGE, 1).await.status, status, "{covered}");
    }
}

#[tokio::test]
async fn the_endpoints_keep_the_hosts_and_headers_of_the_route_but_not_its_methods() {
    let origin = Origin::with_body("ok").await;
    let mut api = route("/api", &["keys", "me"]);
    api["hosts"] = json!(["*.example"]);
    api["match"][0]["methods"] = json!(["PUT"]);
    api["match"][0]["headers"] = json!({"x-edge": {"exact": "yes"}});
    let gateway = start_api(settings(), &origin, &[(Kind::Route, "api", api)]);
    for (host, edge, status) in [
        ("a.example", "yes", 200),
        ("a.example", "no", 404),
        ("example", "yes", 404),
    ] {
        let key = issued_key(1);
        let lines = format!("Host: {host}\r\nX-Edge: {edge}\r\nX-Api-Key: {key}");
        let response = send(&gateway, USAGE, &lines).await;
        assert_eq!(response.status, status, "{host} {edge}");
    }
}

#[tokio::test]
async fn the_calls_are_not_billed_cached_mirrored_or_forwarded() {
    let origin = Origin::with_body("ok").await;
    let (sender, batches) = sync_channel(100);
    let mut settings = settings();
    settings.traffic = Some(sender);
    let mut api = route("/", &["keys", "cached", "me"]);
    api["mirror"] = json!([{"upstream": "u"}]);
    let objects = [
        (Kind::Policy, "cached", json!({"type": "cache"})),
        (Kind::Policy, "me", json!({"type": "account"})),
        (Kind::Route, "api", api),
    ];
    let gateway = start_api(settings, &origin, &objects);

    for (request, status, allowed) in [
        (USAGE, 200, None),
        (KEYS, 200, None),
        (ROTATE, 403, None),
        ("GET /.auth/me/rotate", 405, Some("POST")),
        ("DELETE /.auth/me/keys", 405, Some("GET, HEAD")),
        ("GET /.auth/me/keys/k2", 404, None),
        ("GET /.auth/me", 404, None),
    ] {
        let ReceivedResponse {
            status: got, head, ..
        } = call(&gateway, request, 1).await;
        assert_eq!(got, status, "{request}");
        assert_eq!(header(&head, "allow"), allowed);
        assert_eq!(header(&head, "cache-control"), Some("no-store"));
        assert_eq!(header(&head, "cache-status"), None);
    }
    assert_eq!(origin.count(), 0);

    assert_eq!(call(&gateway, "GET /orders", 2).await.status, 200);
    let mut counts = Counts::default();
    wait_until(|| {
        for batch in batches.try_iter() {
            counts.add_batch(&batch);
        }
        !counts.bill.rows().is_empty()
    })
    .await;
    let rows = counts.bill.rows();
    assert!(rows.iter().all(|row| row.consumer == "bob"), "{rows:?}");
}

#[tokio::test]
async fn a_token_reads_for_its_consumer_but_cannot_rotate() {
    let origin = Origin::with_body("ok").await;
    let issuer = Issuer("https://staff", new_key());
    let gateway = start_api(settings(), &origin, &[]);
    let lines = format!("Host: a\r\nAuthorization: Bearer {}", issuer.token("acme"));
    for (fields, statuses) in [
        (json!({"consumer": "claims.sub"}), [200, 200, 403]),
        (json!({}), [403, 403, 403]),
    ] {
        let tokens = issuer.policy(&fields);
        gateway.put(&[(Kind::Policy, "keys", tokens)]).await;
        for (request, status) in [USAGE, KEYS, ROTATE].into_iter().zip(statuses) {
            let response = send(&gateway, request, &lines).await;
            assert_eq!(response.status, status, "{fields} {request}");
        }
    }
}

#[tokio::test]
async fn only_the_client_gets_the_result_of_its_rotation() {
    let origin = Origin::with_body("ok").await;
    let gateway = start_api(settings(), &origin, &[]);
    let rotations: Arc<Rotations> = gateway.inner.policy_state().get().unwrap();
    let mut queue = rotations.receive();
    let filter = TapFilter {
        headers: true,
        body_bytes: 1_000,
        ..TapFilter::default()
    };
    gateway.inner.open_tap("all", &filter).await.unwrap();

    let rotated = RotatedKey {
        id: Name::new("k1-r1").unwrap(),
        credential: Secret("brand-new".to_owned()),
        expires_at: None,
        old_expires_at: None,
        revision: Revision(1),
    };
    let limited = RotationError::Limited(Duration::from_millis(6_500));
    for (result, status, retry_after) in [
        (Ok(rotated), 200, None),
        (Err(RotationError::Invalid), 403, None),
        (Err(RotationError::Rotated), 409, None),
        (Err(limited), 429, Some("7")),
        (Err(RotationError::Unavailable), 503, Some("5")),
    ] {
        let cluster = async {
            let rotation = with_timeout(queue.recv()).await.unwrap();
            assert_eq!(rotation.request.key, "k1");
            assert_eq!(rotation.request.overlap, Duration::from_hours(1));
            rotation.reply.send(result).unwrap();
        };
        let (response, ()) = tokio::join!(call(&gateway, ROTATE, 1), cluster);
        assert_eq!(response.status, status);
        assert_eq!(
            response.body.contains(r#""key":"brand-new""#),
            status == 200
        );
        assert_eq!(header(&response.head, "retry-after"), retry_after);
        assert_eq!(header(&response.head, "cache-control"), Some("no-store"));
    }

    let mut tapped = Vec::new();
    with_timeout(async {
        while tapped.len() < 5 {
            let batch = gateway.inner.read_tap("all", &filter).await.unwrap();
            tapped.extend(batch.requests);
        }
    })
    .await;
    assert!(!json!(tapped).to_string().contains("brand-new"));
}

#[tokio::test]
async fn a_team_serves_only_its_own_consumers_and_only_at_its_hosts() {
    let origin = Origin::with_body("ok").await;
    let uses = json!({"upstreams": ["u"], "policies": ["keys"]});
    let account = json!({"type": "account", "allow": ["usage", "rotate"]});
    let mut own = route("/", &["pay.keys", "pay.me"]);
    own["hosts"] = json!(["a", "b"]);
    let gateway = start_api(
        settings(),
        &origin,
        &[
            (Kind::Team, "pay", json!({"owns": ["a/pay"], "uses": uses})),
            (Kind::Consumer, "pay.acme", json!({"aliases": ["acme"]})),
            (Kind::Key, "k3", key_of("pay.acme", &issued_key(3))),
            (Kind::Policy, "pay.keys", json!({"type": "api-key"})),
            (Kind::Policy, "pay.me", account),
            (Kind::Route, "pay.api", own),
        ],
    );
    let keys = read(&gateway, "GET /.auth/pay.me/keys", 3).await;
    assert_eq!(keys["keys"][0]["id"], "k3");
    let lines = format!("Host: b\r\nX-Api-Key: {}", issued_key(3));
    let elsewhere = send(&gateway, "GET /.auth/pay.me/keys", &lines).await;
    assert_eq!(elsewhere.status, 404);

    let shared = route("/pay", &["keys", "pay.me"]);
    gateway.put(&[(Kind::Route, "pay.api", shared)]).await;
    assert_eq!(call(&gateway, "GET /pay", 1).await.status, 200);
    for request in [USAGE, KEYS, ROTATE] {
        let request = request.replace("/me/", "/pay.me/");
        assert_eq!(call(&gateway, &request, 1).await.status, 403, "{request}");
    }
}

#[tokio::test]
async fn a_foreign_page_cannot_rotate_a_key_that_the_browser_sends_by_itself() {
    let origin = Origin::with_body("ok").await;
    let key = issued_key(1);
    let in_cookie = json!({"type": "api-key", "in": {"cookie": "key"}});
    let cookie = format!("Cookie: key={key}");
    let encoded = STANDARD.encode(format!("acme:{key}"));
    let basic = format!("Authorization: Basic {encoded}");
    let in_header = format!("X-Api-Key: {key}");
    let cors = json!({"type": "cors", "origins": ["https://b.example"]});
    let own = "Sec-Fetch-Site: same-origin";
    let foreign = "Sec-Fetch-Site: cross-site\r\nOrigin: https://b.example";

    // This gateway has no cluster, so a permitted rotation gets 503.
    for (keys, credential, foreign_status) in [
        (in_cookie, cookie, 403),
        (json!({"type": "basic"}), basic, 403),
        (json!({"type": "api-key"}), in_header, 503),
    ] {
        let objects = [
            (Kind::Policy, "keys", keys),
            (Kind::Policy, "pages", cors.clone()),
            (Kind::Route, "api", route("/api", &["pages", "keys", "me"])),
        ];
        let gateway = start_api(settings(), &origin, &objects);
        for (page, status) in [(own, 503), (foreign, foreign_status)] {
            let lines = format!("Host: a\r\n{credential}\r\n{page}");
            let response = send(&gateway, ROTATE, &lines).await;
            assert_eq!(response.status, status, "{lines}");
        }
    }
}
