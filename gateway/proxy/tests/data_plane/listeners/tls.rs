//! TLS and HTTP/2 for clients: certificates, session resumption, streams, and protection against
//! attacks.

use std::{sync::Arc, time::Duration};

use crate::client::{client_config, connect, connect_with, get, read_response, self_signed};
use crate::support::{
    Origin, TestGateway, header, ok, settings, start, wait_until, with, with_timeout,
};
use http_body_util::Full;
use model::{Config, Kind, Name};
use rustls::{
    HandshakeKind,
    version::{TLS12, TLS13},
};
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::client::TlsStream;

const GET: &str = "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n";

fn over_tls() -> gateway_proxy::Settings {
    gateway_proxy::Settings {
        listen_tls: vec!["127.0.0.1:0".parse().unwrap()],
        ..settings()
    }
}

/// Starts a gateway that forwards everything to this origin, with these certificates.
fn start_with_upstream(
    settings: gateway_proxy::Settings,
    origin: &Origin,
    certificates: &[(&str, Value)],
) -> TestGateway {
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let mut objects = vec![
        (Kind::Upstream, "u", upstream),
        (Kind::Route, "r", json!({"upstream": "u"})),
        (
            Kind::Route,
            "away",
            json!({
                "match": [{"path": {"exact": "/away"}}],
                "redirect": {"status": 301, "path": {"full": "/b"}},
            }),
        ),
    ];
    objects.extend(
        certificates
            .iter()
            .map(|(name, spec)| (Kind::Certificate, *name, spec.clone())),
    );
    start(settings, &objects)
}

fn server_certificate(stream: &TlsStream<tokio::net::TcpStream>) -> CertificateDer<'static> {
    stream.get_ref().1.peer_certificates().unwrap()[0]
        .clone()
        .into_owned()
}

async fn send(stream: &mut TlsStream<tokio::net::TcpStream>, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut all = Vec::new();
    let _ = with_timeout(stream.read_to_end(&mut all)).await;
    String::from_utf8(all).unwrap()
}

#[tokio::test]
async fn a_client_that_has_closed_its_sending_side_gets_its_response_unless_it_leaves() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let certificate = self_signed(&["a.example"]);
    let upstream = json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]});
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Route, "r", json!({"upstream": "u"})),
        (Kind::Certificate, "a", certificate.spec()),
    ];
    let gateway = start(over_tls(), &objects);
    for (version, leaves) in [(&TLS13, false), (&TLS12, false), (&TLS13, true)] {
        let config = client_config(&[&certificate], &["http/1.1"], &[version]);
        let mut client = connect(gateway.tls(), "a.example", config).await.unwrap();
        client.write_all(GET.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();

        let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
        let mut beginning = [0; 9];
        with_timeout(client.read_exact(&mut beginning))
            .await
            .unwrap();
        assert_eq!(&beginning, b"HTTP/1.1 ");

        let mut rest = String::new();
        if leaves {
            socket2::SockRef::from(client.get_ref().0)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
            drop(client);
        } else {
            target
                .write_all(
                    b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello",
                )
                .await
                .unwrap();
            with_timeout(client.read_to_string(&mut rest))
                .await
                .unwrap();
            assert!(
                rest.starts_with("200 OK") && rest.ends_with("hello"),
                "{rest:?}"
            );
        }
        // In both cases, the gateway closes the connection to the target.
        let _ = with_timeout(target.read_to_string(&mut rest)).await;
    }
}

#[tokio::test]
async fn the_certificate_is_selected_by_server_name() {
    let origin = Origin::with_body("hello").await;
    let exact = self_signed(&["a.shop.example"]);
    let wild = self_signed(&["*.shop.example"]);
    let default = self_signed(&["d.example"]);
    let certificates = [
        ("exact", exact.spec()),
        ("wild", wild.spec()),
        ("default", default.default()),
    ];
    let gateway = start_with_upstream(over_tls(), &origin, &certificates);
    for versions in [&[&TLS13], &[&TLS12]] {
        let cases = [
            ("a.shop.example", &exact),
            ("b.shop.example", &wild),
            ("d.example", &default),
        ];
        for (host, certificate) in cases {
            let config = client_config(&[certificate], &["http/1.1"], versions);
            let mut stream = connect(gateway.tls(), host, config).await.unwrap();
            assert_eq!(
                server_certificate(&stream),
                *certificate.certified_key.cert.der(),
                "{host}"
            );
            assert!(send(&mut stream, GET).await.ends_with("hello"));
        }

        // A client that requests no host or an unknown one gets the default certificate, and must
        // check that itself.
        let refused = connect(
            gateway.tls(),
            "127.0.0.1",
            client_config(&[&default], &[], versions),
        )
        .await;
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("not valid for name")
        );
    }
    assert_eq!(
        header(&origin.last().head, "x-forwarded-proto"),
        Some("https")
    );
    assert_eq!(gateway.metric("phalanx_tls_handshakes_total"), Some(6.0));

    let expiry = gateway
        .metric("phalanx_certificate_expiry_timestamp_seconds{certificate=\"wild\"}")
        .unwrap();
    assert!(expiry > 1.7e9, "{expiry}");
}

#[tokio::test]
async fn a_certificate_can_require_new_tls_versions() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let mut spec = certificate.spec();
    spec["min_version"] = json!("1.3");

    let gateway = start_with_upstream(over_tls(), &origin, &[("a", spec)]);
    let config = |version| client_config(&[&certificate], &[], &[version]);
    assert!(
        connect(gateway.tls(), "a.example", config(&TLS12))
            .await
            .is_err()
    );
    assert!(
        connect(gateway.tls(), "a.example", config(&TLS13))
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn without_a_certificate_there_is_an_alert_and_a_metric() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let config = || client_config(&[&certificate], &[], &[&TLS13]);
    let error = connect(gateway.tls(), "b.example", config())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("alert"), "{error}");

    wait_until(|| gateway.metric("phalanx_tls_no_certificate_total") == Some(1.0)).await;
    assert!(connect(gateway.tls(), "a.example", config()).await.is_ok());
    // A client that does not use TLS gets no HTTP response.
    let mut plain = crate::support::Client::connect(gateway.tls()).await;
    plain.write(GET).await;
    assert!(!String::from_utf8_lossy(&plain.rest_bytes().await).contains("HTTP"));
    wait_until(|| gateway.metric("phalanx_tls_handshake_failures_total") == Some(1.0)).await;
}

#[tokio::test]
async fn certificates_change_while_connections_stay() {
    let origin = Origin::with_body("hello").await;
    let old = self_signed(&["a.example"]);
    let new = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", old.spec())]);
    let mut before = connect(
        gateway.tls(),
        "a.example",
        client_config(&[&old], &[], &[&TLS13]),
    )
    .await
    .unwrap();
    let mut streams = gateway.http2("a.example", &old).await;
    let mut installed = gateway.inner.installed();
    let config = with(
        &gateway.config.borrow().clone(),
        &[(Kind::Certificate, "a", new.spec())],
    );
    let revision = config.revision;
    gateway.config.send_replace(Arc::new(config));
    with_timeout(installed.wait_for(|installed| installed.revision == revision))
        .await
        .unwrap();

    let after = connect(
        gateway.tls(),
        "a.example",
        client_config(&[&new], &[], &[&TLS13]),
    )
    .await
    .unwrap();
    assert_eq!(server_certificate(&after), *new.certified_key.cert.der());
    assert!(send(&mut before, GET).await.ends_with("hello"));
    assert_eq!(
        read_response(streams.send_request(get("https://a.example/")))
            .await
            .1,
        "hello"
    );

    let mut config: Config = (**gateway.config.borrow()).clone();
    config.remove(Kind::Certificate, &Name::new("a").unwrap());
    config.revision = config.revision.next();
    let revision = config.revision;
    gateway.config.send_replace(Arc::new(config));
    with_timeout(installed.wait_for(|installed| installed.revision == revision))
        .await
        .unwrap();
    assert!(
        connect(
            gateway.tls(),
            "a.example",
            client_config(&[&new], &[], &[&TLS13])
        )
        .await
        .is_err()
    );
    assert_eq!(
        read_response(streams.send_request(get("https://a.example/")))
            .await
            .1,
        "hello"
    );
}

#[tokio::test]
async fn sessions_can_be_resumed_at_another_gateway_with_the_same_secret() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let of = |secret: Option<u8>, tickets| {
        let mut settings = over_tls();
        settings.options.tls_tickets = tickets;
        let gateway = start_with_upstream(settings, &origin, &[("a", certificate.spec())]);
        let mut config = (**gateway.config.borrow()).clone();
        config.cluster_secrets =
            secret.map(|secret| Arc::new(model::config::Secrets::single([secret; 32])));
        config.revision = config.revision.next();
        let revision = config.revision;
        gateway.config.send_replace(Arc::new(config));
        (gateway, revision)
    };
    let gateways = [
        of(Some(1), true),
        of(Some(1), true),
        of(Some(2), true),
        of(None, true),
        of(Some(1), false),
    ];
    for (gateway, revision) in &gateways {
        let mut installed = gateway.inner.installed();
        with_timeout(installed.wait_for(|installed| installed.revision == *revision))
            .await
            .unwrap();
    }
    for version in [&TLS13, &TLS12] {
        let mut kinds = Vec::new();
        for (gateway, _) in &gateways[1..] {
            // The client starts a session with the first gateway and resumes it with the other one.
            let config = Arc::new(client_config(&[&certificate], &["http/1.1"], &[version]));
            for gateway in [&gateways[0].0, gateway] {
                let mut stream = connect_with(gateway.tls(), "a.example", config.clone())
                    .await
                    .unwrap();
                assert!(send(&mut stream, GET).await.ends_with("hello"));
                kinds.push(stream.get_ref().1.handshake_kind());
            }
        }

        let resumed = kinds
            .iter()
            .map(|kind| *kind == Some(HandshakeKind::Resumed))
            .collect::<Vec<_>>();
        assert_eq!(
            resumed,
            [false, true, false, false, false, false, false, false],
            "{version:?}"
        );
    }
    assert_eq!(
        gateways[1].0.metric("phalanx_tls_resumptions_total"),
        Some(2.0)
    );
}

#[tokio::test]
async fn a_handshake_that_spans_a_rotation_gets_no_ticket_of_the_new_secret() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let rotate = async |secret: u8| {
        let mut config = (**gateway.config.borrow()).clone();
        config.cluster_secrets = Some(Arc::new(model::config::Secrets::single([secret; 32])));
        config.revision = config.revision.next();
        let revision = config.revision;
        let mut installed = gateway.inner.installed();
        gateway.config.send_replace(Arc::new(config));
        with_timeout(installed.wait_for(|installed| installed.revision == revision))
            .await
            .unwrap();
    };
    let config = Arc::new(client_config(&[&certificate], &["http/1.1"], &[&TLS13]));

    // Returns once the gateway has answered the ClientHello.
    let begin = || {
        let mut client =
            rustls::ClientConnection::new(config.clone(), "a.example".try_into().unwrap()).unwrap();
        let mut socket = std::net::TcpStream::connect(gateway.tls()).unwrap();
        client.write_tls(&mut socket).unwrap();
        socket.peek(&mut [0]).unwrap();
        rustls::StreamOwned::new(client, socket)
    };
    let is_resumed =
        |mut stream: rustls::StreamOwned<rustls::ClientConnection, std::net::TcpStream>| {
            std::io::Write::write_all(
                &mut stream,
                b"GET /away HTTP/1.1\r\nHost: a.example\r\n\r\n",
            )
            .unwrap();
            std::io::Read::read_exact(&mut stream, &mut [0]).unwrap();
            stream.conn.handshake_kind() == Some(HandshakeKind::Resumed)
        };
    rotate(1).await;
    assert!(!is_resumed(begin()));

    let spanning = begin();
    rotate(2).await;
    assert!(is_resumed(spanning));
    assert!(!is_resumed(begin()));
    assert!(is_resumed(begin()));
}

#[tokio::test]
async fn clients_without_a_handshake_are_disconnected() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let mut settings = over_tls();
    settings.limits.handshake_timeout = Duration::from_millis(100);
    let gateway = start_with_upstream(settings, &origin, &[("a", certificate.spec())]);
    let mut silent = crate::support::Client::connect(gateway.tls()).await;
    assert_eq!(silent.rest().await, "");
    wait_until(|| {
        gateway.metric("phalanx_client_limits_total{limit=\"handshake_timeout\"}") == Some(1.0)
    })
    .await;
    wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
}

#[tokio::test]
async fn targets_get_the_same_request_from_http2_clients() {
    let origin = Origin::with_response(|got| ok(got.head.lines().next().unwrap())).await;
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let mut streams = gateway.http2("a.example", &certificate).await;
    let mut request = get("https://a.example/x/../b%7e?c=%20");
    for crumb in ["a=1", "b=2"] {
        request
            .headers_mut()
            .try_append("cookie", crumb.parse().unwrap())
            .unwrap();
    }

    let (head, body) = read_response(streams.send_request(request)).await;
    assert_eq!(
        (head.status.as_u16(), &*body),
        (200, "GET /b~?c=%20 HTTP/1.1")
    );
    assert!(head.headers.get("connection").is_none());

    let got = origin.last().head;
    for (name, value) in [
        ("host", "a.example"),
        ("cookie", "a=1; b=2"),
        ("x-forwarded-proto", "https"),
        ("via", "2.0 phalanx"),
    ] {
        assert_eq!(header(&got, name), Some(value), "{got}");
    }

    let body = Full::new("hello".into());
    let request = http::Request::post("https://a.example/")
        .body(body)
        .unwrap();
    assert_eq!(
        read_response(streams.send_request(request)).await.0.status,
        200
    );
    assert_eq!(origin.last().body, "hello");

    let (head, _) = read_response(streams.send_request(get("https://a.example/away"))).await;
    assert_eq!(head.headers["location"], "https://a.example/b");
    let many = (0..100).map(|_| read_response(streams.send_request(get("https://a.example/"))));
    let many: Vec<_> = many.collect();
    for one in many {
        assert_eq!(one.await.0.status, 200);
    }
    assert_eq!(gateway.metric("phalanx_http2_connections_total"), Some(1.0));
    assert_eq!(
        gateway.metric("phalanx_requests_total{class=\"2xx\"}"),
        Some(102.0)
    );
}

#[tokio::test]
async fn http2_without_tls_can_be_enabled() {
    let origin = Origin::with_body("hello").await;
    let mut plain = settings();
    plain.options.http2_plain = true;
    let gateway = start_with_upstream(plain, &origin, &[]);
    let stream = tokio::net::TcpStream::connect(gateway.inner.address())
        .await
        .unwrap();
    let io = hyper_util::rt::TokioIo::new(stream);
    let executor = hyper_util::rt::TokioExecutor::new();
    let handshake =
        hyper::client::conn::http2::handshake::<_, _, Full<hyper::body::Bytes>>(executor, io);
    let (mut streams, connection) = with_timeout(handshake).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(
        read_response(streams.send_request(get("http://a.example/")))
            .await
            .1,
        "hello"
    );
    assert_eq!(
        header(&origin.last().head, "x-forwarded-proto"),
        Some("http")
    );

    // The port also accepts HTTP/1.1, even if a request starts with the same byte as the HTTP/2
    // preface.
    let mut client = gateway.client().await;
    client.write("P").await;
    client
        .write("OST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi")
        .await;
    assert_eq!(client.response().await.body, "hello");

    let other = start_with_upstream(settings(), &origin, &[]);
    let mut client = other.client().await;
    client.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    assert!(crate::support::status(&client.rest().await).starts_with(['4', '5']));
}

#[tokio::test]
async fn http2_requests_are_refused_for_the_same_reasons() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let mut streams = gateway.http2("a.example", &certificate).await;
    for (uri, lines, status) in [
        ("https://a.example/a%2fb", &[][..], 400),
        ("https://a.example/", &[("host", "b.example")], 400),
        ("https://user@a.example/", &[], 400),
        ("https://a.example/", &[("x-a", "1"); 101], 431),
    ] {
        let mut request = get(uri);
        for (name, value) in lines {
            request
                .headers_mut()
                .try_append(*name, value.parse().unwrap())
                .unwrap();
        }
        assert_eq!(
            read_response(streams.send_request(request))
                .await
                .0
                .status
                .as_u16(),
            status,
            "{uri}"
        );
    }

    let mut long = get("https://a.example/");
    *long.uri_mut() = format!("https://a.example/{}", "a".repeat(17 << 10))
        .parse()
        .unwrap();
    assert_eq!(
        read_response(streams.send_request(long)).await.0.status,
        414
    );

    let connect = http::Request::connect("a.example:443")
        .body(Full::default())
        .unwrap();
    assert_eq!(
        read_response(streams.send_request(connect)).await.0.status,
        400
    );
    assert_eq!(origin.count(), 0);
    assert_eq!(
        read_response(streams.send_request(get("https://a.example/")))
            .await
            .1,
        "hello",
        "the connection stays"
    );
}

#[tokio::test]
async fn a_stalled_upload_only_ends_its_own_stream() {
    let origin =
        Origin::with_response(|got| ok(if got.body.is_empty() { "none" } else { "some" })).await;
    let certificate = self_signed(&["a.example"]);
    let mut settings = over_tls();
    settings.limits.stall_timeout = Duration::from_millis(100);

    let gateway = start_with_upstream(settings, &origin, &[("a", certificate.spec())]);
    let stream = connect(
        gateway.tls(),
        "a.example",
        client_config(&[&certificate], &["h2"], &[&TLS13]),
    )
    .await
    .unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let request = |method| {
        http::Request::builder()
            .method(method)
            .uri("https://a.example/")
            .body(())
            .unwrap()
    };
    let mut sender = sender.ready().await.unwrap();

    // The request announces a body, but never sends it.
    let (stalled, _body) = sender.send_request(request("POST"), false).unwrap();
    let error = with_timeout(stalled).await.unwrap_err();
    assert!(error.is_reset(), "{error}");
    let (response, _) = sender.send_request(request("GET"), true).unwrap();
    assert_eq!(with_timeout(response).await.unwrap().status(), 200);
}

#[tokio::test]
async fn an_unread_response_only_ends_its_own_stream() {
    let large: &'static str = Box::leak("x".repeat(8 << 20).into_boxed_str());
    let origin = Origin::with_response(move |got| {
        ok(if got.head.contains(" /large ") {
            large
        } else {
            "small"
        })
    })
    .await;
    let certificate = self_signed(&["a.example"]);
    let mut settings = over_tls();
    settings.limits.stall_timeout = Duration::from_millis(300);

    let gateway = start_with_upstream(settings, &origin, &[("a", certificate.spec())]);
    let stream = connect(
        gateway.tls(),
        "a.example",
        client_config(&[&certificate], &["h2"], &[&TLS13]),
    )
    .await
    .unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let request = |path: &str| {
        http::Request::get(format!("https://a.example{path}"))
            .body(())
            .unwrap()
    };
    let mut sender = sender.ready().await.unwrap();

    // The client never enlarges the window of the stream.
    let (large, _) = sender.send_request(request("/large"), true).unwrap();
    let mut body = with_timeout(large).await.unwrap().into_body();
    let error = with_timeout(async {
        loop {
            match body.data().await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Some(error),
                None => return None,
            }
        }
    });
    assert!(error.await.unwrap().is_reset());
    let (response, _) = sender.send_request(request("/small"), true).unwrap();
    assert_eq!(with_timeout(response).await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_drain_completes_http2_requests() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = Origin {
        address: listener.local_addr().unwrap(),
        requests: Arc::default(),
    };
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let stream = connect(
        gateway.tls(),
        "a.example",
        client_config(&[&certificate], &["h2"], &[&TLS13]),
    )
    .await
    .unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    let request = http::Request::get("https://a.example/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let mut target = crate::support::Client(tokio::io::BufReader::new(
        with_timeout(listener.accept()).await.unwrap().0,
    ));
    target.head().await;

    let drained = tokio::spawn(gateway.inner.drain(Duration::from_secs(20)));
    // The client gets a GOAWAY frame, and its response.
    let goaway = async {
        let mut sender = sender;
        while let Ok(ready) = sender.ready().await {
            sender = ready;
            tokio::task::yield_now().await;
        }
    };
    with_timeout(goaway).await;
    target.write(ok("hello")).await;

    let mut body = with_timeout(response).await.unwrap().into_body();
    assert_eq!(with_timeout(body.data()).await.unwrap().unwrap(), "hello");
    drop(body);
    with_timeout(connection).await.unwrap().unwrap();
    with_timeout(drained).await.unwrap();
}

#[tokio::test]
async fn a_flood_of_continuations_only_ends_its_own_connection() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_upstream(over_tls(), &origin, &[("a", certificate.spec())]);
    let mut others = gateway.http2("a.example", &certificate).await;
    let frame = |kind: u8, id: u8, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, 0, 0, 0, 0, id], payload].concat()
    };

    // HEADERS that never end: one literal field, repeated in CONTINUATION frames.
    let field = [&[0, 1, b'a', 126][..], &[b'b'; 126]].concat();
    let begin = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        &frame(4, 0, &[])[..],
        &frame(1, 1, &field),
    ]
    .concat();
    let flood = frame(9, 1, &field);

    // If the client's reset arrives before the gateway has reported the flood, it counts as a lost
    // connection.
    let flooding = async {
        while gateway.metric("phalanx_http2_floods_total") == Some(0.0) {
            let config = client_config(&[&certificate], &["h2"], &[&TLS13]);
            let mut stream = connect(gateway.tls(), "a.example", config).await.unwrap();
            stream.write_all(&begin).await.unwrap();
            while stream.write_all(&flood).await.is_ok() && stream.flush().await.is_ok() {}
        }
    };
    with_timeout(flooding).await;
    assert_eq!(
        read_response(others.send_request(get("https://a.example/")))
            .await
            .1,
        "hello"
    );
}

#[tokio::test]
async fn connections_end_with_a_close_notify_alert() {
    let origin = Origin::with_body("hello").await;
    let certificate = self_signed(&["a.example"]);
    for drained in [false, true] {
        let mut settings = over_tls();
        if !drained {
            settings.limits.idle_timeout = Duration::from_millis(100);
        }

        let gateway = start_with_upstream(settings, &origin, &[("a", certificate.spec())]);
        let config = client_config(&[&certificate], &["http/1.1"], &[&TLS13]);
        let mut stream = connect(gateway.tls(), "a.example", config).await.unwrap();
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
            .await
            .unwrap();

        let mut response = Vec::new();
        while !response.ends_with(b"hello") {
            assert_ne!(
                with_timeout(stream.read_buf(&mut response)).await.unwrap(),
                0
            );
        }

        let mut rest = Vec::new();
        let reading = with_timeout(stream.read_to_end(&mut rest));
        // Without the `close_notify` alert, reading would fail (RFC 8446, section 6.1).
        let ended = if drained {
            tokio::join!(reading, gateway.inner.drain(Duration::from_secs(60))).0
        } else {
            reading.await
        };
        assert!(ended.is_ok() && rest.is_empty(), "{drained}: {ended:?}");
    }
}
