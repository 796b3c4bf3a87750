//! WebSockets over HTTP/2 (RFC 8441), with a target that uses HTTP/1.1.

use crate::client::{TestCertificate, client_config, connect, self_signed};
use crate::support::{
    Client, TestGateway, frames::greet, header, settings, start, tcp::put, wait_until, with_timeout,
};
use ::aws_lc_rs::{digest, hmac};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, ext::Protocol};
use model::Kind;
use rustls::version::TLS13;
use serde_json::json;
use tokio::{io::BufReader, net::TcpListener};

struct Test {
    gateway: TestGateway,
    certificate: TestCertificate,
    target: TcpListener,
}

async fn start_test() -> Test {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let certificate = self_signed(&["a.example"]);
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    settings.limits.idle_timeout = std::time::Duration::from_millis(100);

    let address = target.local_addr().unwrap().to_string();
    let gateway = start(
        settings,
        &[
            (Kind::Certificate, "a", certificate.spec()),
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address}]}),
            ),
            (
                Kind::Route,
                "r",
                json!({"match": [{"methods": ["GET"]}], "upstream": "u"}),
            ),
            (
                Kind::Route,
                "fixed",
                json!({
                    "match": [{"path": {"exact": "/fixed"}}],
                    "respond": {"status": 200, "body": "no socket"},
                }),
            ),
        ],
    );
    Test {
        gateway,
        certificate,
        target,
    }
}

type RequestedTunnel = (h2::client::ResponseFuture, SendStream<Bytes>);

impl Test {
    /// Requests a tunnel for this protocol.
    async fn ask(&self, path: &str, protocol: &'static str) -> RequestedTunnel {
        self.offer(path, protocol, "chat").await
    }

    /// Like `ask`, with these subprotocols.
    async fn offer(
        &self,
        path: &str,
        protocol: &'static str,
        subprotocols: &str,
    ) -> RequestedTunnel {
        let config = client_config(&[&self.certificate], &["h2"], &[&TLS13]);
        let stream = connect(self.gateway.tls(), "a.example", config)
            .await
            .unwrap();
        let (sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);

        let mut sender = with_timeout(sender.ready()).await.unwrap();
        with_timeout(async {
            while !sender.is_extended_connect_protocol_enabled() {
                tokio::task::yield_now().await;
            }
        })
        .await;

        let request = http::Request::connect(format!("https://a.example{path}"))
            .header("sec-websocket-version", "13")
            .header("sec-websocket-protocol", subprotocols)
            .extension(Protocol::from_static(protocol));
        sender
            .send_request(request.body(()).unwrap(), false)
            .unwrap()
    }

    async fn accept(&self) -> (Client, String) {
        let mut target = Client(BufReader::new(
            with_timeout(self.target.accept()).await.unwrap().0,
        ));
        let head = target.head().await;
        (target, head)
    }
}

fn proof(key: &str) -> String {
    let guid = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
    STANDARD.encode(digest::digest(
        &digest::SHA1_FOR_LEGACY_USE_ONLY,
        [key, guid].concat().as_bytes(),
    ))
}

fn switching(proof: &str) -> String {
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {proof}\r\n\
         Sec-WebSocket-Protocol: chat\r\n\r\n"
    )
}

async fn next(body: &mut RecvStream) -> Bytes {
    let bytes = with_timeout(body.data()).await.unwrap().unwrap();
    body.flow_control().release_capacity(bytes.len()).unwrap();
    bytes
}

#[tokio::test]
async fn data_is_forwarded_after_the_target_has_accepted() {
    let test = start_test().await;
    let (response, mut sending) = test.ask("/chat", "websocket").await;
    let (mut target, head) = test.accept().await;
    assert!(head.starts_with("GET /chat HTTP/1.1\r\n"), "{head}");

    for (name, value) in [
        ("upgrade", "websocket"),
        ("connection", "upgrade"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-protocol", "chat"),
        ("host", "a.example"),
    ] {
        assert_eq!(header(&head, name), Some(value), "{head}");
    }

    let key = header(&head, "sec-websocket-key").unwrap();
    target.write(switching(&proof(key))).await;
    let response = with_timeout(response).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["sec-websocket-protocol"], "chat");
    assert!(
        !response.headers().contains_key("sec-websocket-accept")
            && !response.headers().contains_key("upgrade")
    );

    let mut body = response.into_body();
    sending.send_data("hello".into(), false).unwrap();
    target.exact("hello").await;
    target.write("hi").await;
    assert_eq!(next(&mut body).await, "hi");
    assert_eq!(test.gateway.metric("phalanx_tunnels_total"), Some(1.0));

    // The tunnel stays open, while an idle connection is closed.
    let config = client_config(&[&test.certificate], &["h2"], &[&TLS13]);
    let mut idle = connect(test.gateway.tls(), "a.example", config)
        .await
        .unwrap();
    greet(&mut idle).await;
    wait_until(|| {
        test.gateway
            .metric("phalanx_client_limits_total{limit=\"idle_timeout\"}")
            == Some(1.0)
    })
    .await;
    drop(idle);
    sending.send_data("still".into(), true).unwrap();
    target.exact("still").await;
    assert_eq!(target.rest().await, "", "the client's end is the target's");

    drop(target);
    while let Some(bytes) = with_timeout(body.data()).await {
        assert_eq!(bytes.unwrap(), "", "the target's end is the client's");
    }
}

#[tokio::test]
async fn a_reset_ends_the_tunnel_although_the_target_stays() {
    for (code, is_half_closed) in [
        (Reason::CANCEL, false),
        (Reason::NO_ERROR, false),
        (Reason::CANCEL, true),
    ] {
        let test = start_test().await;
        let address = test.target.local_addr().unwrap().to_string();
        let upstream = json!({"targets": [{"address": address}], "limits": {"requests": 1}});
        put(&test.gateway, &[(Kind::Upstream, "u", upstream)]).await;

        let (response, mut sending) = test.ask("/chat", "websocket").await;
        let (mut target, head) = test.accept().await;
        target
            .write(switching(&proof(
                header(&head, "sec-websocket-key").unwrap(),
            )))
            .await;

        let response = with_timeout(response).await.unwrap();
        assert_eq!(response.status(), 200);
        if is_half_closed {
            sending.send_data(Bytes::new(), true).unwrap();
            assert_eq!(target.rest().await, "");
        }
        sending.send_reset(code);

        // Until the tunnel has ended, other requests get 503 and don't reach the target.
        let refused = async {
            loop {
                test.gateway
                    .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
                    .await;
            }
        };
        tokio::select! {
            _ = test.accept() => {}
            () = refused => {}
        }
    }
}

#[tokio::test]
async fn invalid_responses_open_no_tunnel() {
    let test = start_test().await;
    for said in [
        switching(&proof("another key")),
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno".to_owned(),
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: other\r\nConnection: Upgrade\r\n\r\n"
            .to_owned(),
    ] {
        let (response, _sending) = test.ask("/", "websocket").await;
        let (mut target, _) = test.accept().await;
        target.write(&said).await;
        assert_eq!(
            with_timeout(response).await.unwrap().status(),
            502,
            "{said}"
        );
    }

    let (response, _sending) = test.ask("/", "websocket").await;
    let (mut target, _) = test.accept().await;
    target
        .write("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        .await;
    assert_eq!(
        with_timeout(response).await.unwrap().status(),
        403,
        "a refusal is the target's"
    );

    let (response, _sending) = test.ask("/fixed", "websocket").await;
    assert_eq!(with_timeout(response).await.unwrap().status(), 502);
    let (response, _sending) = test.ask("/", "other").await;
    assert_eq!(with_timeout(response).await.unwrap().status(), 400);
    assert_eq!(test.gateway.metric("phalanx_tunnels_total"), Some(0.0));
}

#[tokio::test]
async fn a_token_in_a_subprotocol_is_hidden_and_the_client_gets_a_subprotocol_that_it_offered() {
    let test = start_test().await;
    let secret = "0123456789abcdef0123456789abcdef";
    let sources = json!([
        {"subprotocol": {"prefix": "bearer."}},
        {"subprotocol": {"base64url": "k8s."}},
        {"subprotocol": {"after": "access_token"}},
    ]);
    let policy = json!({
        "type": "jwt",
        "issuer": "i",
        "audience": ["a"],
        "keys": {"secret": "s"},
        "in": sources,
    });
    let objects = [
        (Kind::Secret, "s", json!({"value": secret})),
        (Kind::Policy, "p", policy),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    put(&test.gateway, &objects).await;

    let parts = [
        json!({"alg": "HS256"}),
        json!({"iss": "i", "aud": "a", "exp": 4_000_000_000_u64}),
    ];
    let message = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        message.as_bytes(),
    );
    let token = format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature));
    let plain = format!("bearer.{token}");
    let encoded = format!("k8s.{}", URL_SAFE_NO_PAD.encode(&token));

    // The target selects `chat` if it is offered.
    for (offered, forwarded, selected) in [
        (format!("old, {plain}, chat"), Some("old, chat"), "chat"),
        (format!("{encoded}, other"), Some("other"), "other"),
        (format!("access_token, {token}"), None, "access_token"),
        (plain.clone(), None, plain.as_str()),
    ] {
        let accept = async || {
            let (mut target, head) = test.accept().await;
            assert_eq!(header(&head, "sec-websocket-protocol"), forwarded);
            let response = switching(&proof(header(&head, "sec-websocket-key").unwrap()));
            let without = response.replace("Sec-WebSocket-Protocol: chat\r\n", "");
            target
                .write(if selected == "chat" {
                    response
                } else {
                    without
                })
                .await;
            target
        };
        let (response, _sending) = test.offer("/", "websocket", &offered).await;
        let _target = accept().await;
        assert_eq!(
            with_timeout(response).await.unwrap().headers()["sec-websocket-protocol"],
            selected
        );

        let mut client = test.gateway.client().await;
        let request = format!(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: {offered}\r\n\
             \r\n"
        );
        client.write(request).await;
        let _target = accept().await;
        assert_eq!(
            header(&client.head().await, "sec-websocket-protocol"),
            Some(selected)
        );
    }

    for (offered, status) in [
        ("bearer.x".to_owned(), 401),
        (format!("{plain}, {encoded}"), 400),
    ] {
        let (response, _sending) = test.offer("/", "websocket", &offered).await;
        assert_eq!(with_timeout(response).await.unwrap().status(), status);
    }
}
