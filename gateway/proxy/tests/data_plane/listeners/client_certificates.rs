//! Client certificates (mTLS): requested by a listener's certificate or a route, forwarded to
//! targets, and impossible to bypass.

use std::sync::Arc;

use crate::client::{
    TestCertificate, client_config, client_config_with_certificate, connect, connect_with, get,
    read_response, self_signed,
};
use crate::support::{
    Origin, TestGateway, header, settings, start, status, tls::Ca, with, with_timeout,
};
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use rcgen::DnType;
use rustls::{HandshakeKind, version::TLS13};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const ROUTES: [(&str, &str); 2] = [("open", "/"), ("closed", "/closed")];

/// Starts a gateway that requests client certificates of this CA for `secure.example`, but not for
/// `open.example`.
fn gateway_with_client_certificates(
    ca: &Ca,
    mode: &str,
    origin: &Origin,
) -> (TestGateway, TestCertificate) {
    let secure = self_signed(&["secure.example"]);
    let open = self_signed(&["open.example"]);
    let mut asks = secure.spec();
    asks["client"] = json!({"ca": ca.pem, "mode": mode, "forward_certificate": true});

    let mut objects = vec![
        (Kind::Certificate, "secure", asks),
        (Kind::Certificate, "open", open.spec()),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Consumer, "acme.example", json!({})),
        (
            Kind::Policy,
            "partners",
            json!({
                "type": "client-certificate",
                "allow": {"names": ["dns:*.example"]},
                "consumer": "dns-name",
            }),
        ),
    ];
    for (name, prefix) in ROUTES {
        let policies: &[&str] = if name == "closed" { &["partners"] } else { &[] };
        let route =
            json!({"match": [{"path": {"prefix": prefix}}], "policies": policies, "upstream": "u"});
        objects.push((Kind::Route, name, route));
    }

    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    let gateway = start(settings, &objects);
    let secrets = Some(Arc::new(model::config::Secrets::single([7; 32])));
    gateway.config.send_modify(|config| {
        let config = Arc::make_mut(config);
        config.cluster_secrets = secrets;
        config.revision = config.revision.next();
    });
    (gateway, secure)
}

async fn installed(gateway: &TestGateway) {
    let revision = gateway.config.borrow().revision;
    let mut installed = gateway.inner.installed();
    with_timeout(installed.wait_for(|installed| installed.revision == revision))
        .await
        .unwrap();
}

/// Returns the response to a GET request for this path of `secure.example`, or an error if the
/// handshake fails. With TLS 1.3, clients only notice that when they read.
async fn ask(
    gateway: &TestGateway,
    config: rustls::ClientConfig,
    path: &str,
) -> std::io::Result<String> {
    let mut stream = connect(gateway.tls(), "secure.example", config).await?;
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: secure.example\r\nX-Client-Cert-Subject: CN=root\r\n\
         Client-Cert: :AA==:\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut all = String::new();
    with_timeout(stream.read_to_string(&mut all)).await?;
    Ok(all)
}

#[tokio::test]
async fn a_required_certificate_is_forwarded_to_the_target() {
    let ca = Ca::new();
    let stranger = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, secure) = gateway_with_client_certificates(&ca, "required", &origin);
    installed(&gateway).await;
    assert!(
        ask(&gateway, client_config(&[&secure], &[], &[&TLS13]), "/")
            .await
            .is_err()
    );
    assert!(
        ask(
            &gateway,
            client_config_with_certificate(&secure, stranger.sign(&["acme.example"])),
            "/"
        )
        .await
        .is_err()
    );
    assert_eq!(origin.count(), 0);

    let answered = ask(
        &gateway,
        client_config_with_certificate(&secure, ca.sign(&["acme.example"])),
        "/",
    )
    .await
    .unwrap();
    assert!(answered.ends_with("hello"), "{answered}");

    let got = origin.last().head;
    assert_eq!(
        header(&got, "x-client-cert-names"),
        Some("dns:acme.example")
    );
    assert!(
        header(&got, "x-client-cert-subject")
            .unwrap()
            .starts_with("CN=rcgen"),
        "{got}"
    );
    assert_eq!(
        header(&got, "x-client-cert-fingerprint").map(str::len),
        Some(64)
    );

    let whole = header(&got, "client-cert").unwrap();
    assert!(
        whole.len() > 100 && whole.starts_with(":MII") && whole.ends_with(':'),
        "{whole}"
    );
    assert!(!got.contains("CN=root") && !got.contains(":AA==:"), "{got}");
}

#[tokio::test]
async fn an_optional_certificate_can_be_required_by_a_route() {
    let ca = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, secure) = gateway_with_client_certificates(&ca, "optional", &origin);
    installed(&gateway).await;

    let without = || client_config(&[&secure], &[], &[&TLS13]);
    assert_eq!(status(&ask(&gateway, without(), "/").await.unwrap()), "200");
    let got = origin.last().head;
    assert_eq!(
        (
            header(&got, "x-client-cert-subject"),
            header(&got, "client-cert")
        ),
        (None, None)
    );
    assert_eq!(
        status(&ask(&gateway, without(), "/closed").await.unwrap()),
        "403"
    );

    let with = |name: &str| client_config_with_certificate(&secure, ca.sign(&[name]));
    assert_eq!(
        status(
            &ask(&gateway, with("acme.example"), "/closed")
                .await
                .unwrap()
        ),
        "200"
    );
    assert_eq!(
        header(&origin.last().head, "x-consumer"),
        Some("acme.example")
    );
    assert_eq!(
        status(
            &ask(&gateway, with("other.example"), "/closed")
                .await
                .unwrap()
        ),
        "403",
        "no consumer"
    );
    assert_eq!(
        status(&ask(&gateway, with("a.b.example"), "/closed").await.unwrap()),
        "403",
        "not allowed"
    );

    // Clients of the plain listener have no certificate, so routes that need one refuse them.
    let plain = gateway
        .send("GET /closed HTTP/1.1\r\nHost: secure.example\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(status(&plain), "403");
}

#[tokio::test]
async fn a_common_name_can_not_imitate_another_subject() {
    let ca = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, secure) = gateway_with_client_certificates(&ca, "required", &origin);
    let policy = json!({"type": "client-certificate", "allow": {"subjects": ["CN=api, O=Acme"]}});
    let config = with(
        &gateway.config.borrow().clone(),
        &[(Kind::Policy, "partners", policy)],
    );
    gateway.config.send_replace(Arc::new(config));
    installed(&gateway).await;

    let name = DnType::CommonName;
    let organisation = DnType::OrganizationName;
    let ask = async |subject: &[(DnType, &str)], path: &str| {
        let response = ask(
            &gateway,
            client_config_with_certificate(&secure, ca.sign_subject(subject)),
            path,
        )
        .await
        .unwrap();
        let subject = header(&origin.last().head, "x-client-cert-subject").map(str::to_owned);
        (status(&response).to_owned(), subject)
    };
    let allowed = [(organisation, "Acme"), (name.clone(), "api")];
    assert_eq!(
        ask(&allowed, "/closed").await,
        ("200".into(), Some("CN=api,O=Acme".into()))
    );

    for imitation in ["api, O=Acme", "api,O=Acme"] {
        assert_eq!(
            ask(&[(name.clone(), imitation)], "/closed").await.0,
            "403",
            "{imitation}"
        );
        let subject = ask(&[(name.clone(), imitation)], "/").await.1.unwrap();
        assert_eq!(subject, format!("CN={}", imitation.replace(',', "\\,")));
    }
}

#[tokio::test]
async fn requests_for_another_host_than_in_the_handshake_are_rejected() {
    let ca = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, _) = gateway_with_client_certificates(&ca, "required", &origin);
    installed(&gateway).await;

    let open: Vec<_> = gateway
        .config
        .borrow()
        .certificates
        .values()
        .map(|entry| entry.spec.chain.clone())
        .collect();
    let config = crate::client::client_config_with_pem(&open, &["h2", "http/1.1"]);
    let mut stream = connect(
        gateway.tls(),
        "open.example",
        crate::client::client_config_with_pem(&open, &["http/1.1"]),
    )
    .await
    .unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: secure.example\r\n\r\n")
        .await
        .unwrap();

    let mut all = String::new();
    with_timeout(stream.read_to_string(&mut all)).await.unwrap();
    assert_eq!(status(&all), "421", "and the connection ends: {all}");
    let stream = connect(gateway.tls(), "open.example", config)
        .await
        .unwrap();
    let (mut streams, connection) = hyper::client::conn::http2::handshake::<
        _,
        _,
        Full<hyper::body::Bytes>,
    >(TokioExecutor::new(), TokioIo::new(stream))
    .await
    .unwrap();
    let connection = tokio::spawn(connection);
    assert_eq!(
        read_response(streams.send_request(get("https://open.example/")))
            .await
            .1,
        "hello"
    );
    assert_eq!(
        read_response(streams.send_request(get("https://secure.example/")))
            .await
            .0
            .status,
        421
    );

    drop(streams);
    with_timeout(connection).await.unwrap().unwrap();
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn resumed_sessions_keep_the_client_certificate_until_the_ca_changes() {
    let ca = Ca::new();
    let other = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, secure) = gateway_with_client_certificates(&ca, "required", &origin);
    installed(&gateway).await;

    let config = Arc::new(client_config_with_certificate(
        &secure,
        ca.sign(&["acme.example"]),
    ));
    let ask = async || {
        let mut stream = connect_with(gateway.tls(), "secure.example", config.clone())
            .await
            .unwrap();
        let request = "GET /closed HTTP/1.1\r\nHost: secure.example\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut all = String::new();
        let read = with_timeout(stream.read_to_string(&mut all)).await;
        (
            read.is_ok().then(|| status(&all).to_owned()),
            stream.get_ref().1.handshake_kind(),
        )
    };
    assert_eq!(ask().await, (Some("200".into()), Some(HandshakeKind::Full)));
    assert_eq!(
        ask().await,
        (Some("200".into()), Some(HandshakeKind::Resumed))
    );
    assert_eq!(
        header(&origin.last().head, "x-consumer"),
        Some("acme.example")
    );

    let mut asks: Value = serde_json::from_slice(
        &gateway
            .config
            .borrow()
            .get(Kind::Certificate, &model::Name::new("secure").unwrap())
            .unwrap()
            .doc,
    )
    .unwrap();
    asks["client"]["ca"] = json!(other.pem);

    let config = with(
        &gateway.config.borrow().clone(),
        &[(Kind::Certificate, "secure", asks)],
    );
    gateway.config.send_replace(Arc::new(config));
    installed(&gateway).await;

    let (answered, kind) = ask().await;
    assert!(
        answered.is_none() && kind != Some(HandshakeKind::Resumed),
        "{answered:?} {kind:?}"
    );
}

#[tokio::test]
async fn plain_http_does_not_reach_a_host_that_requires_a_certificate() {
    const CHALLENGE: &str = "/.well-known/acme-challenge/a-1";
    let origin = Origin::with_body("hello").await;
    let (gateway, _) = gateway_with_client_certificates(&Ca::new(), "required", &origin);
    let ask = async |host: &str, path: &str| {
        let headers = format!("Host: {host}\r\nX-Forwarded-Proto: https\r\nConnection: close");
        let response = gateway
            .send(&format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n"))
            .await;
        status(&response).to_owned()
    };

    assert_eq!(ask("secure.example", "/").await, "403");
    assert_eq!(ask("SECURE.example.:80", "/").await, "403");
    assert_eq!(ask("secure.example", CHALLENGE).await, "403");
    assert_eq!(ask("open.example", "/").await, "200");

    let certbot = json!({"match": [{"path": {"prefix": "/.well-known"}}], "upstream": "u"});
    let moved =
        json!({"match": [{"path": {"prefix": "/moved"}}], "https_redirect": true, "upstream": "u"});
    gateway
        .put(&[
            (Kind::Route, "certbot", certbot),
            (Kind::Route, "moved", moved),
        ])
        .await;
    assert_eq!(ask("secure.example", CHALLENGE).await, "200");
    assert_eq!(ask("secure.example", "/.well-known/other").await, "403");
    assert_eq!(ask("secure.example", "/moved").await, "308");
}

#[tokio::test]
async fn a_certificate_counts_only_for_the_hosts_that_trust_its_ca() {
    let ca = Ca::new();
    let origin = Origin::with_body("hello").await;
    let (gateway, secure) = gateway_with_client_certificates(&ca, "required", &origin);

    for host in ["open.example", "unknown.example"] {
        for (path, expected) in [("/closed", "403"), ("/", "200")] {
            let config = client_config_with_certificate(&secure, ca.sign(&["acme.example"]));
            let mut stream = connect(gateway.tls(), "secure.example", config)
                .await
                .unwrap();
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();

            let mut response = String::new();
            with_timeout(stream.read_to_string(&mut response))
                .await
                .unwrap();
            assert_eq!(status(&response), expected, "{host}{path}");
        }
        assert_eq!(header(&origin.last().head, "x-client-cert-subject"), None);
    }
}

#[tokio::test]
async fn a_trusted_proxy_must_report_only_https_for_a_host_that_requires_a_certificate() {
    let origin = Origin::with_body("hello").await;
    let (direct, _) = gateway_with_client_certificates(&Ca::new(), "required", &origin);
    let moved =
        json!({"match": [{"path": {"prefix": "/moved"}}], "https_redirect": true, "upstream": "u"});
    let config = with(&direct.config.borrow(), &[(Kind::Route, "moved", moved)]);
    let mut settings = settings();
    settings.options.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    let gateway = crate::support::start_config(settings, config);

    for (reported, expected) in [
        ("https", "200"),
        ("https, WSS\r\nForwarded: for=a;proto=\"https\"", "200"),
        ("https, http", "403"),
        ("https, other", "403"),
        ("https\r\nX-Forwarded-Proto: http", "403"),
        ("https\r\nForwarded: proto=https, for=a; Proto=http", "403"),
    ] {
        let headers = format!("X-Forwarded-Proto: {reported}\r\nConnection: close");
        for path in ["/", "/moved"] {
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: secure.example\r\n{headers}\r\n\r\n");
            let response = gateway.send(request).await;
            assert_eq!(status(&response), expected, "{path} {reported}");
        }
    }
}
