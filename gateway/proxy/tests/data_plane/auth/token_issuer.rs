//! Tokens that the gateway issues for API keys, and accepts.

use std::{io::ErrorKind, net::SocketAddr, sync::Arc};

use aws_lc_rs::{
    hmac,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use model::{Config, Kind, Name, config::Secrets};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::{
    Origin, TestGateway, header, settings, start,
    tcp::{install, put},
    with, with_any,
};

pub(super) const PEPPER: [u8; 32] = [7; 32];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// An API key of a consumer.
pub(super) fn credential(seed: u8) -> String {
    model::key::generate(&[seed; 40]).unwrap()
}

pub(super) fn key(seed: u8, consumer: &str) -> Value {
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, &PEPPER),
        credential(seed).as_bytes(),
    );
    json!({"consumer": consumer, "digest": hex(tag.as_ref()), "hint": "abcd", "issued_at_s": 1})
}

fn signing_key(used_from_s: u64) -> Value {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let value = hex(pair.to_pkcs8v1().unwrap().as_ref());
    json!({"policy": "tokens", "algorithm": "ES256", "value": value, "used_from_s": used_from_s})
}

async fn gateway(target: &Origin) -> TestGateway {
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": target.address.to_string()}]}),
        ),
        (
            Kind::Group,
            "gold",
            json!({"policies": {"tokens": {"scopes": ["read", "write"], "lifetime": "1h"}}}),
        ),
        (Kind::Consumer, "acme", json!({})),
        (Kind::Consumer, "rich", json!({"groups": ["gold"]})),
        (Kind::Key, "k1", key(1, "acme")),
        (Kind::Key, "k2", key(2, "rich")),
        (
            Kind::Policy,
            "tokens",
            json!({
                "type": "token-issuer",
                "host": "api.example",
                "audience": ["shop"],
                "scopes": ["read"],
            }),
        ),
        (
            Kind::Policy,
            "machines",
            json!({
                "type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["shop"],
                "resource": "https://api.example/mcp", "resource_scopes": ["read"],
            }),
        ),
        (Kind::RotatingKey, "r1", signing_key(1)),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["machines"]}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let mut config = Config::clone(&gateway.config.borrow());
    config.cluster_secrets = Some(Secrets::single(PEPPER).into());
    config.revision = config.revision.next();
    install(&gateway, config).await;
    gateway
}

/// Asks for a token, and returns the status and the document.
async fn ask(gateway: &TestGateway, credentials: Option<(&str, &str)>, form: &str) -> (u16, Value) {
    let credentials = credentials.map(|(client, secret)| {
        format!(
            "Authorization: Basic {}\r\n",
            STANDARD.encode(format!("{client}:{secret}"))
        )
    });
    let mut client = gateway.client().await;
    let request = format!(
        "POST /.auth/tokens/token HTTP/1.1\r\nHost: api.example\r\n{}Content-Length: {}\r\n\r\n\
         {form}",
        credentials.unwrap_or_default(),
        form.len()
    );
    client.write(request).await;

    let response = client.response().await;
    assert_eq!(header(&response.head, "cache-control"), Some("no-store"));
    (
        response.status,
        serde_json::from_str(&response.body).unwrap(),
    )
}

async fn use_token(gateway: &TestGateway, token: &Value) -> u16 {
    let token = token.as_str().unwrap();
    let mut client = gateway.client().await;
    client
        .write(format!(
            "GET /a HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\r\n"
        ))
        .await;
    client.response().await.status
}

const GRANT: &str = "grant_type=client_credentials";

#[tokio::test]
async fn an_api_key_buys_a_token_that_ends_with_the_key() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let (status, granted) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    assert_eq!(
        (status, &granted["expires_in"], &granted["scope"]),
        (200, &json!(900), &json!("read"))
    );
    assert_eq!(use_token(&gateway, &granted["access_token"]).await, 200);
    assert_eq!(header(&target.last().head, "x-consumer"), Some("acme"));

    // Credentials in the form, and other terms for a group.
    let form = format!(
        "{GRANT}&client_id=rich&client_secret={}&scope=write",
        credential(2)
    );
    let (_, of_rich) = ask(&gateway, None, &form).await;
    assert_eq!(
        (&of_rich["expires_in"], &of_rich["scope"]),
        (&json!(3600), &json!("write"))
    );

    let mut config = Config::clone(&gateway.config.borrow());
    config.remove(Kind::Key, &Name::new("k1").unwrap());
    config.revision = config.revision.next();
    install(&gateway, config).await;
    assert_eq!(use_token(&gateway, &granted["access_token"]).await, 401);
    assert_eq!(use_token(&gateway, &of_rich["access_token"]).await, 200);
}

#[tokio::test]
async fn a_revocation_refuses_earlier_tokens_of_its_subject() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let (_, acme) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    let (_, rich) = ask(&gateway, Some(("rich", &credential(2))), GRANT).await;
    let revocation = |before_s: u64| {
        json!({"issuer": "https://api.example/.auth/tokens", "tokens": {"subject": "acme"},
            "issued_before_s": before_s, "ends_at_s": u64::MAX})
    };
    put(&gateway, &[(Kind::Revocation, "v1", revocation(1))]).await;
    assert_eq!(use_token(&gateway, &acme["access_token"]).await, 200);
    put(&gateway, &[(Kind::Revocation, "v1", revocation(u64::MAX))]).await;
    assert_eq!(use_token(&gateway, &acme["access_token"]).await, 401);
    assert_eq!(use_token(&gateway, &rich["access_token"]).await, 200);
}

#[tokio::test]
async fn a_replaced_signing_key_ends_the_tokens_that_it_has_signed() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let (_, old) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    // A key that is only announced is not used yet.
    put(
        &gateway,
        &[(Kind::RotatingKey, "r2", signing_key(u64::MAX))],
    )
    .await;
    assert_eq!(use_token(&gateway, &old["access_token"]).await, 200);
    put(&gateway, &[(Kind::RotatingKey, "r1", signing_key(1))]).await;
    assert_eq!(use_token(&gateway, &old["access_token"]).await, 401);
    let (_, new) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    assert_eq!(use_token(&gateway, &new["access_token"]).await, 200);
}

#[tokio::test]
async fn a_token_that_does_not_name_its_signing_key_is_refused() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let pkcs8 = gateway
        .config
        .borrow()
        .rotating_keys
        .get("r1")
        .unwrap()
        .spec
        .bytes()
        .unwrap();
    let stolen = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8).unwrap();
    let claims = json!({
        "iss": "https://api.example/.auth/tokens",
        "aud": "shop",
        "sub": "acme",
        "exp": u32::MAX,
    });
    for (head, status) in [
        (json!({"alg": "ES256", "kid": "r1"}), 200),
        (json!({"alg": "ES256"}), 401),
    ] {
        let token = crate::auth::jwt::sign_with_head(&stolen, &head, &claims);
        assert_eq!(use_token(&gateway, &token.into()).await, status, "{head}");
    }
}

#[tokio::test]
async fn a_request_for_a_token_with_mistakes_gets_an_error_of_oauth() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let own = credential(1);
    let other = credential(2);
    for (credentials, form, status, error) in [
        (None, GRANT, 401, "invalid_client"),
        (Some(("acme", "guess")), GRANT, 401, "invalid_client"),
        (Some(("acme", &*other)), GRANT, 401, "invalid_client"),
        (Some(("acme", &*own)), "", 400, "invalid_request"),
        (
            Some(("acme", &*own)),
            "grant_type=client_credentials&client_secret=x",
            400,
            "invalid_request",
        ),
        (
            Some(("acme", &*own)),
            "grant_type=password",
            400,
            "unsupported_grant_type",
        ),
        (
            Some(("acme", &*own)),
            "grant_type=client_credentials&scope=read+write",
            400,
            "invalid_scope",
        ),
        (
            Some(("acme", &*own)),
            &"a".repeat(9_000),
            400,
            "invalid_request",
        ),
    ] {
        let (got, document) = ask(&gateway, credentials, form).await;
        assert_eq!(
            (got, document["error"].as_str()),
            (status, Some(error)),
            "{credentials:?} {form}"
        );
    }
    assert_eq!(target.count(), 0);
}

#[tokio::test]
async fn clients_find_the_issuer_by_its_documents_on_its_host_only() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let get = async |host: &str, path: &str| {
        let mut client = gateway.client().await;
        client
            .write(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))
            .await;
        client.response().await
    };
    for path in [
        "/.auth/tokens/.well-known/openid-configuration",
        "/.well-known/oauth-authorization-server/.auth/tokens",
    ] {
        let document: Value = serde_json::from_str(&get("api.example", path).await.body).unwrap();
        assert_eq!(document["issuer"], "https://api.example/.auth/tokens");
        assert_eq!(
            document["jwks_uri"],
            "https://api.example/.auth/tokens/keys"
        );
    }

    let keys: Value =
        serde_json::from_str(&get("api.example", "/.auth/tokens/keys").await.body).unwrap();
    assert_eq!(keys["keys"][0]["kid"], "r1");
    assert!(keys["keys"][0].get("d").is_none());

    // The metadata of an API leads to the issuer of its tokens.
    let refused = get("api.example", "/mcp").await;
    let challenge = "Bearer \
                     resource_metadata=\"https://api.example/.well-known/oauth-protected-resource/mcp\", scope=\"read\"";
    assert_eq!(header(&refused.head, "www-authenticate"), Some(challenge));

    let metadata = get("api.example", "/.well-known/oauth-protected-resource/mcp").await;
    let metadata: Value = serde_json::from_str(&metadata.body).unwrap();
    assert_eq!(
        metadata["authorization_servers"][0],
        "https://api.example/.auth/tokens"
    );
    assert_eq!(metadata["scopes_supported"], json!(["read"]));

    // Mistyped requests with credentials must not reach a target.
    assert_eq!(get("api.example", "/.auth/tokens/token/").await.status, 404);
    // On other hosts, the paths belong to the routes of the config.
    assert_eq!(get("other.example", "/.auth/tokens/keys").await.status, 401);
}

/// A target that answers each request with these bytes, and then keeps the connection open.
pub(crate) async fn endless_target(answer: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
            open.push(stream);
        }
    });
    address
}

#[tokio::test]
async fn open_streams_end_when_their_caller_loses_the_access() {
    let events = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n";
    let tunnel =
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\nhello";
    for answer in [events, tunnel] {
        let other = Origin::with_body("hello").await;
        let gateway = gateway(&other).await;
        let address = endless_target(answer).await.to_string();
        put(
            &gateway,
            &[(
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address}]}),
            )],
        )
        .await;

        let (_, acme) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
        let (_, rich) = ask(&gateway, Some(("rich", &credential(2))), GRANT).await;
        let mut clients = Vec::new();
        for granted in [&acme, &rich] {
            let token = granted["access_token"].as_str().unwrap();
            let mut client = gateway.client().await;
            let upgrade = "Connection: upgrade\r\nUpgrade: chat\r\n";
            client
                .write(format!(
                    "GET /a HTTP/1.1\r\nHost: a\r\n{upgrade}Authorization: Bearer {token}\r\n\r\n"
                ))
                .await;
            while !client.line().await.trim().is_empty() {}
            if answer == events {
                client.exact("5\r\nhello\r\n").await;
            } else {
                client.exact("hello").await;
            }
            clients.push(client);
        }

        let mut config = Config::clone(&gateway.config.borrow());
        config.remove(Kind::Key, &Name::new("k1").unwrap());
        config.revision = config.revision.next();
        install(&gateway, config).await;
        assert_eq!(clients[0].rest().await, "", "the stream has an end");

        // The other client is still connected.
        let read = clients[1].0.get_ref().try_read(&mut [0]);
        assert_eq!(read.unwrap_err().kind(), ErrorKind::WouldBlock);
        // As `gwctl issuer rotate --now` does.
        let mut config = with(
            &gateway.config.borrow().clone(),
            &[(Kind::RotatingKey, "r2", signing_key(1))],
        );
        config.remove(Kind::RotatingKey, &Name::new("r1").unwrap());
        install(&gateway, config).await;
        assert_eq!(
            clients[1].rest().await,
            "",
            "the stream ends with the key that has signed its token"
        );
    }
}

#[tokio::test]
async fn an_upload_ends_when_its_caller_loses_the_access() {
    let other = Origin::with_body("hello").await;
    let gateway = gateway(&other).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]});
    put(&gateway, &[(Kind::Upstream, "u", upstream)]).await;

    let (_, granted) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    let token = granted["access_token"].as_str().unwrap();
    let mut client = gateway.client().await;
    let head = format!("POST /a HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n");
    client
        .write(format!(
            "{head}Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
        ))
        .await;

    let (mut target, _) = listener.accept().await.unwrap();
    target.read_u8().await.unwrap();
    let mut config = Config::clone(&gateway.config.borrow());
    config.remove(Kind::Key, &Name::new("k1").unwrap());
    config.revision = config.revision.next();
    install(&gateway, config).await;
    assert_eq!(client.response().await.status, 403);

    let mut received = String::new();
    target.read_to_string(&mut received).await.unwrap();
    assert!(
        !received.ends_with("0\r\n\r\n"),
        "the target must not take the upload for complete"
    );
}

/// Such a config passes no check of the cluster. It can come from a node with a newer version.
#[tokio::test]
async fn revoked_keys_are_refused_although_the_rest_of_the_config_can_not_be_installed() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let (_, acme) = ask(&gateway, Some(("acme", &credential(1))), GRANT).await;
    let mut config = with_any(
        &gateway.config.borrow().clone(),
        &[(Kind::Route, "new", json!({"match": 7}))],
    );
    config.remove(Kind::Key, &Name::new("k1").unwrap());
    gateway.config.send_replace(Arc::new(config));

    let mut installed = gateway.inner.installed();
    installed
        .wait_for(|installed| installed.error.is_some())
        .await
        .unwrap();
    while use_token(&gateway, &acme["access_token"]).await != 401 {}
    let (_, rich) = ask(&gateway, Some(("rich", &credential(2))), GRANT).await;
    assert_eq!(use_token(&gateway, &rich["access_token"]).await, 200);
}

#[tokio::test]
async fn a_token_cannot_rotate_the_key_for_which_it_was_issued() {
    let target = Origin::with_body("hello").await;
    let gateway = gateway(&target).await;
    let account = json!({"type": "account", "allow": ["usage", "rotate"]});
    let route = json!({"upstream": "u", "policies": ["machines", "me"]});
    gateway
        .put(&[(Kind::Policy, "me", account), (Kind::Route, "r", route)])
        .await;

    let key = credential(1);
    let form = "grant_type=client_credentials";
    let (_, grant) = ask(&gateway, Some(("acme", key.as_str())), form).await;
    let token = grant["access_token"].as_str().unwrap();
    let lines = format!("Host: a\r\nAuthorization: Bearer {token}");
    for (request, status) in [("GET /.auth/me/keys", 200), ("POST /.auth/me/rotate", 403)] {
        let mut client = gateway.client().await;
        client
            .write(format!("{request} HTTP/1.1\r\n{lines}\r\n\r\n"))
            .await;
        assert_eq!(client.response().await.status, status, "{request}");
    }
}
