//! The gateway's own requests take `http_proxy`, and requests of routes don't.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use base::clock::Timestamp;
use gateway_proxy::{Settings, outside::HttpProxy};
use model::{Kind, Name};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    auth::jwt::{jwk, new_key, send, sign},
    support::{
        Origin, ok, settings, start,
        tls::{self, Ca},
        wait_until,
    },
};

/// A name that only the proxy can reach.
const HOST: &str = "outside.invalid";

/// An HTTP proxy with the server `HOST` behind it, which has a certificate of `ca`.
struct Proxy {
    address: SocketAddr,
    ca: Ca,
    /// The heads of the CONNECT requests.
    tunnels: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    /// `origin` answers the requests to `HOST`.
    async fn start(origin: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap(),
            ca: Ca::new(),
            tunnels: Arc::default(),
        };
        let acceptor = TlsAcceptor::from(Arc::new(tls::server(
            &proxy.ca,
            &[HOST],
            rustls::ALL_VERSIONS,
        )));
        let tunnels = proxy.tunnels.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
                tunnels.lock().unwrap().push(head);
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
                let mut client = acceptor.accept(stream.into_inner()).await.unwrap();
                let mut server = TcpStream::connect(origin).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        });
        proxy
    }

    fn settings(&self) -> Settings {
        let mut settings = settings();
        settings.options.http_proxy =
            HttpProxy::parse(&format!("http://ann:hush@{}", self.address));
        settings
    }

    fn assert_used(&self) {
        let head = self.tunnels.lock().unwrap()[0].clone();
        assert!(head.starts_with(&format!("CONNECT {HOST}:443 ")), "{head}");
        assert!(head.contains("Basic YW5uOmh1c2g="), "{head}");
    }
}

#[tokio::test]
async fn the_keys_of_an_identity_provider_come_through_the_proxy() {
    let key = new_key();
    let issuer = format!("https://{HOST}");
    // It serves as the discovery document and as the key set.
    let document =
        json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [jwk("k", &key)]});
    let provider = Origin::with_response(move |_| ok(&document.to_string())).await;
    let proxy = Proxy::start(provider.address).await;
    let policy =
        json!({"type": "jwt", "issuer": issuer, "audience": ["api"], "tls": {"ca": proxy.ca.pem}});
    let route = json!({"policies": ["staff"], "respond": {"status": 200}});
    let gateway = start(
        proxy.settings(),
        &[(Kind::Policy, "staff", policy), (Kind::Route, "r", route)],
    );
    let now_s = Timestamp::now().as_secs();
    let claims =
        json!({"iss": issuer, "aud": "api", "sub": "ann", "iat": now_s, "exp": now_s + 600});
    assert_eq!(send(&gateway, &sign(&key, "k", &claims)).await, 200);
    proxy.assert_used();
}

#[tokio::test]
async fn sinks_take_the_proxy_but_routes_do_not() {
    let receiver = Origin::with_body("").await;
    let proxy = Proxy::start(receiver.address).await;
    let upstream =
        json!({"targets": [{"address": format!("{HOST}:443")}], "tls": {"ca": proxy.ca.pem}});
    let gateway = start(
        proxy.settings(),
        &[
            (Kind::Upstream, "outside", upstream),
            (
                Kind::Sink,
                "chat",
                json!({"type": "webhook", "upstream": "outside", "path": "/hook"}),
            ),
            (
                Kind::Sink,
                "traces",
                json!({"type": "otlp", "upstream": "outside", "traces": {"percent": 100}}),
            ),
            (Kind::Route, "r", json!({"respond": {"status": 200}})),
        ],
    );
    let has_received = |start: &str| {
        receiver
            .requests
            .lock()
            .unwrap()
            .iter()
            .any(|request| request.head.starts_with(start))
    };
    let posted = gateway
        .inner
        .post_to_webhook(Name::new("chat").unwrap(), "{}".to_owned());
    assert_eq!(posted.await, Ok(()));
    assert!(has_received("POST /hook "));

    proxy.assert_used();
    assert_eq!(send(&gateway, "any").await, 200);
    wait_until(|| has_received("POST /v1/traces ")).await;
    assert_eq!(
        gateway.metric("phalanx_dns_lookups_total"),
        Some(0.0),
        "only the proxy resolves the name"
    );

    gateway
        .put(&[(Kind::Route, "r", json!({"upstream": "outside"}))])
        .await;
    assert_eq!(send(&gateway, "any").await, 503);
    assert!(!has_received("GET "));
}
