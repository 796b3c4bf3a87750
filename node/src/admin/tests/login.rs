//! Logins of pipelines at a real node.

use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::Method;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use super::ask;

/// Starts a provider whose one document is its discovery document and its key set. Returns its
/// issuer.
async fn start_provider(key: &Ed25519KeyPair) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let x = URL_SAFE_NO_PAD.encode(key.public_key().as_ref());
    let keys = json!([{"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x}]);
    let body = json!({
        "issuer": issuer, "jwks_uri": issuer, "authorization_endpoint": issuer, "keys": keys,
        "authorization_response_iss_parameter_supported": true,
    });
    let body = body.to_string();
    let response = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut lines = BufReader::new(stream).lines();
            while matches!(lines.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
            let _ = lines.get_mut().write_all(response.as_bytes()).await;
        }
    });
    issuer
}

fn sign(key: &Ed25519KeyPair, algorithm: &str, claims: &Value) -> String {
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let message = format!(
        "{}.{}",
        encode(&json!({"alg": algorithm, "kid": "k"})),
        encode(claims)
    );
    format!(
        "{message}.{}",
        URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes()).as_ref())
    )
}

async fn send(data: &Path, method: Method, path: &str, body: Value) -> (u16, Value) {
    let (status, _, body) = Box::pin(ask(data, method, path, &[], body)).await.unwrap();
    (status.as_u16(), body)
}

async fn count(data: &Path, path: &str) -> usize {
    send(data, Method::GET, path, Value::Null).await.1["items"]
        .as_array()
        .unwrap()
        .len()
}

async fn invalid_objects_are_refused(data: &Path, sso: &Value) {
    for (field, value) in [
        ("issuer", json!("http://idp.example")),
        ("audience", json!(["prod", "people"])),
        ("lifetime", json!("25h")),
        ("scopes", json!(["email"])),
        (
            "grants",
            json!([{"when": "request.path == '/'", "role": "admin"}]),
        ),
        ("grants", json!([{"when": "'platform'", "role": "admin"}])),
        (
            "grants",
            json!([{"when": "true", "role": "admin", "team": "pay"}]),
        ),
        ("tls", json!({})),
        ("client", json!({"id": "people", "secret": "none"})),
    ] {
        let mut invalid = sso.clone();
        invalid[field] = value;
        let (status, problem) = send(data, Method::PUT, "/v1/sso/ci", invalid).await;
        assert!(
            status == 422 && problem.to_string().contains(&format!("sso.ci.{field}")),
            "{problem}"
        );
    }

    let mut for_pipelines = sso.clone();
    for_pipelines.as_object_mut().unwrap().remove("client");
    for_pipelines["scopes"] = json!(["openid", "deploy"]);
    let (_, problem) = send(data, Method::PUT, "/v1/sso/ci", for_pipelines).await;
    assert!(
        problem.to_string().contains("no effect without client"),
        "{problem}"
    );

    let viewer = [("x-phalanx-role", "viewer")];
    assert_eq!(
        ask(data, Method::GET, "/v1/sso", &viewer, Value::Null)
            .await
            .unwrap()
            .0,
        403
    );
}

async fn codes_go_only_to_their_provider(data: &Path, issuer: &str) {
    let redeem = |sso: &str, iss: Option<&str>| {
        let mut body =
            json!({"sso": sso, "code": "c", "verifier": "v", "nonce": "n", "redirect_uri": "r"});
        if let Some(iss) = iss {
            body["iss"] = json!(iss);
        }
        send(data, Method::POST, "/v1/login", body)
    };
    assert_eq!(redeem("ci", Some("https://other.example")).await.0, 401);
    assert_eq!(redeem("ci", None).await.0, 401);

    // Codes that reach no provider don't count for the limit of 120.
    for _ in 0..121 {
        assert_eq!(redeem("nope", None).await.0, 401);
    }
    // This code passes the check, but the provider has no token endpoint.
    assert_eq!(redeem("ci", Some(issuer)).await.0, 503);
}

async fn a_jwt_gets_few_and_short_tokens(data: &Path, jwt: &str) {
    let body = json!({"jwt": jwt});
    for field in ["code", "verifier", "nonce", "redirect_uri"] {
        let mut mixed = body.clone();
        mixed[field] = json!("a");
        assert_eq!(send(data, Method::POST, "/v1/login", mixed).await.0, 400);
    }

    let before_s = Timestamp::now().as_secs();
    let asking = Box::pin(ask(data, Method::POST, "/v1/login", &[], body.clone()));
    let (_, headers, login) = asking.await.unwrap();
    assert_eq!(headers["cache-control"], "no-store");
    let created_s = login["expires_at_ms"].as_u64().unwrap() / 1_000 - 15 * 60;
    assert!((before_s..=Timestamp::now().as_secs()).contains(&created_s));

    // The limit is five in each window, and a new window may begin.
    for _ in 0..10 {
        if send(data, Method::POST, "/v1/login", body.clone()).await.0 == 429 {
            return;
        }
    }
    panic!("a JWT gets tokens without a limit");
}

pub(super) async fn grants_of_a_team_count_only_for_that_team(data: &Path) {
    let key = Ed25519KeyPair::generate().unwrap();
    let issuer = start_provider(&key).await;
    let grants = json!([
        {"when": "claims.sub == 'ana'", "role": "admin"},
        {"when": "claims.sub == 'bo'", "role": "viewer", "team": "pay"},
    ]);
    let sso = json!({"issuer": issuer, "audience": ["prod"], "grants": grants});
    for (path, spec) in [
        ("/v1/sso/corp", sso),
        ("/v1/teams/pay", json!({})),
        ("/v1/teams/web?wait=all", json!({})),
    ] {
        assert_eq!(send(data, Method::PUT, path, spec).await.0, 200, "{path}");
    }

    let tokens = count(data, "/v1/tokens").await;
    let exp = Timestamp::now().as_secs() + 3_600;
    for (sub, team, field, expected) in [
        ("bo", Some("pay"), "role", "viewer"),
        ("bo", None, "detail", "gwctl login --team pay"),
        ("bo", Some("web"), "detail", "no role for team web"),
        ("bo", Some("none"), "detail", "no role for team none"),
        ("ana", Some("pay"), "role", "operator"),
        ("ana", Some("none"), "detail", "there is no team none"),
    ] {
        let claims = json!({"iss": issuer, "aud": "prod", "sub": sub, "exp": exp});
        let mut body = json!({"jwt": sign(&key, "EdDSA", &claims)});
        if let Some(team) = team {
            body["team"] = json!(team);
        }
        let (_, response) = send(data, Method::POST, "/v1/login", body).await;
        assert!(response[field].to_string().contains(expected), "{response}");
    }
    assert_eq!(count(data, "/v1/tokens").await, tokens + 2);

    send(data, Method::DELETE, "/v1/teams/pay?wait=all", Value::Null).await;
    assert_eq!(count(data, "/v1/tokens").await, tokens);
}

pub(super) async fn only_valid_proofs_get_tokens(data: &Path) {
    let [key, other_key] = [(); 2].map(|()| Ed25519KeyPair::generate().unwrap());
    let issuer = start_provider(&key).await;
    let grants = json!([{"when": "claims.ref == 'main'", "role": "operator"}]);
    let sso = json!({
        "issuer": issuer,
        "client": {"id": "people"},
        "audience": ["prod"],
        "grants": grants,
    });
    invalid_objects_are_refused(data, &sso).await;
    assert_eq!(
        send(data, Method::PUT, "/v1/sso/ci?wait=all", sso).await.0,
        200
    );

    let exp = Timestamp::now().as_secs() + 3_600;
    let claims = json!({"iss": issuer, "aud": "prod", "sub": "job\n1", "ref": "main", "exp": exp});
    let with = |name: &str, value: Value| {
        let mut claims = claims.clone();
        claims[name] = value;
        sign(&key, "EdDSA", &claims)
    };
    let log_in = |jwt: String| send(data, Method::POST, "/v1/login", json!({"jwt": jwt}));
    let events = count(data, "/v1/audit").await;
    let refused = count(data, "/v1/audit/refused").await;
    let attempts = [
        (sign(&other_key, "EdDSA", &claims), 401),
        (sign(&key, "none", &claims), 401),
        (sign(&key, "HS256", &claims), 401),
        (with("iss", json!("https://other.example")), 401),
        (with("aud", json!("people")), 401),
        (with("exp", json!(1)), 401),
        (with("ref", json!("fork")), 403),
    ];
    for (jwt, expected) in &attempts {
        let (status, problem) = log_in(jwt.clone()).await;
        assert_eq!(status, *expected, "{problem}");
    }
    assert_eq!(log_in("x".repeat(40_000)).await.0, 413);
    assert_eq!(count(data, "/v1/audit").await, events);
    assert_eq!(
        count(data, "/v1/audit/refused").await,
        refused + attempts.len()
    );

    let tokens = count(data, "/v1/tokens").await;
    for number in 0..101 {
        let (_, login) = log_in(with("jti", json!(number.to_string()))).await;
        assert_eq!(
            (&login["label"], &login["role"]),
            (&json!("ci:job%0A1"), &json!("operator")),
            "{login}"
        );
    }
    assert_eq!(count(data, "/v1/tokens").await, tokens + 100);

    Box::pin(a_jwt_gets_few_and_short_tokens(
        data,
        &with("jti", json!("last")),
    ))
    .await;
    let (_, listed) = send(data, Method::GET, "/v1/login", Value::Null).await;
    assert_eq!(listed["providers"][0]["authorization_url"], issuer);
    codes_go_only_to_their_provider(data, &issuer).await;
    assert_eq!(
        send(data, Method::DELETE, "/v1/sso/ci?wait=all", Value::Null)
            .await
            .0,
        200
    );
    assert_eq!(count(data, "/v1/tokens").await, tokens);
}
