//! Tokens that only the identity provider can check, and tokens that it gives to the gateway
//! itself.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use model::Kind;
use serde_json::{Value, json};

use crate::{
    auth::jwt::{new_key, sign},
    observability::explain::explain,
    support::{Origin, TestGateway, header, ok, settings, start, tcp::put, wait_until},
};

/// A provider that knows the tokens `good` and `foreign`, and gives out a new token for each
/// request.
struct Provider {
    server: Origin,
    is_down: Arc<AtomicBool>,
}

impl Provider {
    async fn start() -> Self {
        let is_down = Arc::new(AtomicBool::new(false));
        let issued = AtomicUsize::new(0);
        let down = is_down.clone();
        let server = Origin::with_response(move |request| {
            let issuer = format!("http://{}", header(&request.head, "host").unwrap());
            let expected = format!("Basic {}", STANDARD.encode("gw:s3%20cret"));
            let is_client = header(&request.head, "authorization") == Some(&expected);
            if request
                .head
                .starts_with("GET /.well-known/openid-configuration ")
            {
                let document = json!({
                    "issuer": issuer,
                    "introspection_endpoint": format!("{issuer}/introspect"),
                    "token_endpoint": format!("{issuer}/token"),
                });
                return ok(&document.to_string());
            }

            if down.load(Relaxed) || !is_client {
                return "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n".to_owned();
            }
            if request.head.starts_with("POST /token ") {
                let token = format!("t{}", issued.fetch_add(1, Relaxed));
                return ok(&json!({
                    "access_token": token,
                    "token_type": "Bearer",
                    "expires_in": 3600,
                })
                .to_string());
            }

            let now_s = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap()
                .as_secs();
            let body = request.body.clone();
            let active = |audience: &str| {
                json!({
                    "active": true,
                    "sub": "ann",
                    "aud": audience,
                    "scope": "read",
                    "exp": now_s + 60,
                })
            };
            ok(&match &*body {
                "token=good&token_type_hint=access_token" => active("shop"),
                "token=bound&token_type_hint=access_token" => {
                    json!({"active": true, "aud": "shop", "cnf": {"jkt": "x"}})
                }
                // As Hydra and Keycloak describe refresh tokens.
                "token=refresh&token_type_hint=access_token" => {
                    json!({"active": true, "aud": "shop", "token_use": "refresh_token"})
                }
                "token=offline&token_type_hint=access_token" => {
                    json!({"active": true, "aud": "shop", "typ": "Offline"})
                }
                body if body.starts_with("token=eyJ") => active("shop"),
                "token=foreign&token_type_hint=access_token" => active("other"),
                _ => json!({"active": false}),
            }
            .to_string())
        })
        .await;
        Self { server, is_down }
    }

    fn issuer(&self) -> String {
        format!("http://{}", self.server.address)
    }

    fn count(&self, start: &str) -> usize {
        let requests = self.server.requests.lock().unwrap();
        requests
            .iter()
            .filter(|request| request.head.starts_with(start))
            .count()
    }
}

fn client() -> Value {
    json!({"id": "gw", "secret": "idp"})
}

fn gateway(provider: &Provider, upstream: Value, cache: Value) -> TestGateway {
    let policy = json!({"type": "introspect", "issuer": provider.issuer(), "audience": ["shop"],
        "client": client(), "cache": cache, "headers": {"x-user": "{claims.sub}"}});
    start(
        settings(),
        &[
            (Kind::Secret, "idp", json!({"value": "s3 cret"})),
            (Kind::Upstream, "u", upstream),
            (Kind::Policy, "opaque", policy),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["opaque"]}),
            ),
            (
                Kind::Route,
                "open",
                json!({"upstream": "u", "match": [{"path": {"exact": "/open"}}]}),
            ),
        ],
    )
}

async fn get(gateway: &TestGateway, path: &str, token: &str) -> u16 {
    let mut client = gateway.client().await;
    client
        .write(format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\r\n"
        ))
        .await;
    client.response().await.status
}

fn to(target: &Origin) -> Value {
    json!({"targets": [{"address": target.address.to_string()}]})
}

#[tokio::test]
async fn the_provider_is_asked_once_about_each_token() {
    let provider = Provider::start().await;
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&provider, to(&target), json!({}));
    // The first request waits for the discovery document.
    assert_eq!(get(&gateway, "/", "good").await, 200);
    assert_eq!(header(&target.last().head, "x-user"), Some("ann"));
    assert_eq!(header(&target.last().head, "authorization"), None);

    let asked = provider.count("POST /introspect ");
    for (token, status) in [
        ("good", 200),
        ("foreign", 401),
        ("bad", 401),
        ("bad", 401),
        ("bound", 401),
    ] {
        assert_eq!(get(&gateway, "/", token).await, status, "{token}");
    }
    assert_eq!(provider.count("POST /introspect ") - asked, 3);

    let marked = sign(&new_key(), "k", &json!({"token_use": "refresh"}));
    for token in ["refresh", "offline", &marked] {
        assert_eq!(get(&gateway, "/", token).await, 401, "{token}");
    }

    // The provider's answers don't name it as the issuer.
    let revocation = json!({
        "issuer": provider.issuer(),
        "tokens": "all",
        "issued_before_s": u64::MAX,
        "ends_at_s": u64::MAX,
    });
    put(&gateway, &[(Kind::Revocation, "v1", revocation)]).await;
    assert_eq!(get(&gateway, "/", "good").await, 401);

    let refusals = |reason| {
        gateway.metric(&format!(
            "phalanx_auth_refusals_total{{policy=\"opaque\",reason=\"{reason}\"}}"
        ))
    };
    assert_eq!(
        (refusals("token_inactive"), refusals("token_revoked")),
        (Some(2.0), Some(1.0))
    );
    assert_eq!(gateway.metric("phalanx_revocations"), Some(1.0));

    let requests = format!(
        "phalanx_provider_requests_total{{issuer=\"{}\",outcome=\"success\"}}",
        provider.issuer()
    );
    assert_eq!(
        gateway.metric(&requests),
        Some(7.0),
        "the discovery document and six tokens"
    );
}

#[tokio::test]
async fn old_answers_count_while_the_provider_is_down() {
    let provider = Provider::start().await;
    let target = Origin::with_body("hello").await;
    let gateway = gateway(
        &provider,
        to(&target),
        json!({"ttl": "0s", "stale_if_error": "1h"}),
    );
    assert_eq!(get(&gateway, "/", "good").await, 200);
    provider.is_down.store(true, Relaxed);
    assert_eq!(get(&gateway, "/", "good").await, 200);
    assert_eq!(get(&gateway, "/", "new").await, 503);
    provider.is_down.store(false, Relaxed);
    assert_eq!(get(&gateway, "/", "new").await, 401);
}

#[tokio::test]
async fn an_explanation_says_what_the_provider_says_now() {
    let provider = Provider::start().await;
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&provider, to(&target), json!({}));
    assert_eq!(get(&gateway, "/", "good").await, 200);

    for (token, why) in [
        ("good", None),
        (
            "foreign",
            Some("the token is valid, but its audience is not `shop`"),
        ),
        (
            "bad",
            Some("the identity provider says that the token is not active"),
        ),
    ] {
        let policy = explain(&gateway, &[("authorization", &format!("Bearer {token}"))])
            .await
            .policies
            .remove(0);
        assert_eq!(policy.why.as_deref(), why);
        assert_eq!(
            policy.caller.and_then(|caller| caller.subject).is_some(),
            why.is_none()
        );
    }

    provider.is_down.store(true, Relaxed);
    let policy = explain(&gateway, &[("authorization", "Bearer good")])
        .await
        .policies
        .remove(0);
    assert_eq!(policy.reason.as_deref(), Some("keys_unavailable"));
}

#[tokio::test]
async fn targets_get_a_token_of_the_gateway_instead_of_that_of_the_client() {
    let provider = Provider::start().await;
    let target = Origin::with_body("hello").await;
    let mut upstream = to(&target);
    upstream["token"] = json!({
        "issuer": provider.issuer(),
        "client": client(),
        "scopes": ["bill", "read"],
        "parameters": {"resource": "urn:bills"},
    });

    let gateway = gateway(&provider, upstream.clone(), json!({}));
    assert_eq!(get(&gateway, "/open", "of-the-client").await, 200);
    assert_eq!(
        header(&target.last().head, "authorization"),
        Some("Bearer t0")
    );

    let requests = provider.server.requests.lock().unwrap().clone();
    let form = requests
        .iter()
        .find(|request| request.head.starts_with("POST /token "))
        .unwrap();
    assert_eq!(
        form.body,
        "grant_type=client_credentials&scope=bill%20read&resource=urn%3Abills"
    );

    // The token stays if something else of the upstream changes, but not if its scopes do.
    upstream["timeout"] = json!({"connect": "2s"});
    put(&gateway, &[(Kind::Upstream, "u", upstream.clone())]).await;
    assert_eq!(get(&gateway, "/open", "a").await, 200);
    assert_eq!(
        header(&target.last().head, "authorization"),
        Some("Bearer t0")
    );

    upstream["token"]["scopes"] = json!(["other"]);
    put(&gateway, &[(Kind::Upstream, "u", upstream)]).await;
    assert_eq!(get(&gateway, "/open", "a").await, 200);
    assert_eq!(
        header(&target.last().head, "authorization"),
        Some("Bearer t1")
    );
    wait_until(|| provider.count("POST /token ") == 2).await;
}
