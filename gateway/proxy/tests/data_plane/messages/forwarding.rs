//! Requests and responses that common programs send, and that must arrive: upgrades with a body,
//! old versions of HTTP, harmless errors of targets, and clients that end early.

use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::TcpListener,
};

use crate::support::{
    Client, Origin, TestGateway, header, ok, settings, start, start_with_target,
    start_with_upstream, status,
    tls::{self, Ca, TlsOrigin},
    with_timeout,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n";
const SWITCH: &str = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";

async fn listen() -> (TestGateway, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (start_with_target(listener.local_addr().unwrap()), listener)
}

async fn accept(listener: &TcpListener) -> Client {
    Client(BufReader::new(
        with_timeout(listener.accept()).await.unwrap().0,
    ))
}

/// As `docker exec` and `docker attach` do it.
#[tokio::test]
async fn requests_with_any_method_and_body_can_upgrade() {
    for (framing, body, received) in [
        ("Content-Length: 2\r\n", "{}", "{}"),
        (
            "Transfer-Encoding: chunked\r\n",
            "2\r\n{}\r\n0\r\n\r\n",
            "2\r\n{}\r\n0\r\n\r\n",
        ),
        ("", "", ""),
    ] {
        let (gateway, listener) = listen().await;
        let mut client = gateway.client().await;
        let head =
            "POST /exec/1/start HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n";
        client.write(format!("{head}{framing}\r\n{body}")).await;

        let mut target = accept(&listener).await;
        let head = target.head().await;
        assert_eq!(
            (header(&head, "upgrade"), header(&head, "connection")),
            (Some("tcp"), Some("upgrade"))
        );

        target.exact(received).await;
        target.write(format!("{SWITCH}$ ")).await;
        assert!(client.head().await.starts_with("HTTP/1.1 101"));
        client.exact("$ ").await;
        client.write("ls\n").await;
        target.exact("ls\n").await;
    }
}

#[tokio::test]
async fn a_tunnel_begins_after_the_body_of_the_request() {
    let (gateway, listener) = listen().await;
    let mut client = gateway.client().await;
    client
        .write(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
             Content-Length: 4\r\n\r\nab",
        )
        .await;

    let mut target = accept(&listener).await;
    target.head().await;
    target.exact("ab").await;
    // The target answers early.
    target.write(SWITCH).await;
    client.write("cd").await;
    target.exact("cd").await;
    assert!(client.head().await.starts_with("HTTP/1.1 101"));
    client.write("more").await;
    target.exact("more").await;
}

#[tokio::test]
async fn a_request_without_a_host_gets_that_of_the_target() {
    let origin = Origin::with_body("fine").await;
    let gateway = start_with_target(origin.address);
    let response = gateway.send("GET /health HTTP/1.0\r\n\r\n").await;
    assert!(response.ends_with("fine"), "{response}");
    assert_eq!(
        header(&origin.last().head, "host"),
        Some(&*origin.address.to_string())
    );
}

#[tokio::test]
async fn harmless_mistakes_of_targets_are_corrected() {
    for response in [
        "HTTP/1.1 200 OK\nContent-Length: 5\n\nhello",
        // BusyBox httpd with a CGI script.
        "HTTP/1.1 200 OK\r\nContent-Length: 5\n\nhello",
        "HTTP/1.1 200 OK\r\nContent-Length : 5\r\nX-A: b\r\n c\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0005  \r\nhello\r\n0\r\n\r\n",
    ] {
        let origin = Origin::with_response(|_| response.to_owned()).await;
        let gateway = start_with_target(origin.address);
        for _ in 0..2 {
            let answer = gateway.send("GET / HTTP/1.0\r\n\r\n").await;
            assert!(
                status(&answer) == "200" && answer.ends_with("\r\n\r\nhello"),
                "{response:?}: {answer:?}"
            );
        }
    }
}

/// Closes the client's sending side after `request`, as `printf … | nc -N` does. Expects the body
/// of `response`.
async fn expect_response_after_half_close(request: &str, response: &str) {
    let (gateway, listener) = listen().await;
    let mut client = gateway.client().await;
    client.write(request).await;
    client.0.get_mut().shutdown().await.unwrap();
    let mut target = accept(&listener).await;
    target.head().await;
    // The beginning of the response is sent before the target has answered.
    client.exact("HTTP/1.1 ").await;
    target.write(response).await;
    let rest = client.rest().await;
    assert!(
        rest.ends_with("hello") && !rest.starts_with("HTTP"),
        "{rest:?}"
    );
    assert_eq!(rest.matches("200 OK").count(), 1, "{rest:?}");
}

#[tokio::test]
async fn a_client_that_has_only_closed_its_sending_side_gets_the_response() {
    let cases = [
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"),
        (
            "GET / HTTP/1.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        ),
        (
            GET,
            "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\
             Content-Length: 5\r\n\r\nhello",
        ),
    ];
    // Each case waits for a timer of the gateway, so they run side by side.
    let exchanges =
        cases.map(|(request, response)| expect_response_after_half_close(request, response));
    futures::future::join_all(exchanges).await;
}

#[tokio::test]
async fn a_client_that_leaves_after_closing_its_sending_side_is_noticed_at_once() {
    let (gateway, listener) = listen().await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    client.0.get_mut().shutdown().await.unwrap();
    let mut target = accept(&listener).await;
    target.head().await;
    // Closing a socket with unread data sends a reset. After reading, it would send nothing.
    with_timeout(client.0.get_ref().peek(&mut [0]))
        .await
        .unwrap();
    drop(client);
    assert_eq!(target.rest().await, "");
}

#[tokio::test]
async fn a_client_that_has_closed_its_sending_side_gets_the_responses_to_all_requests() {
    let (gateway, listener) = listen().await;
    let mut client = gateway.client().await;
    client.write(GET.repeat(2)).await;
    client.0.get_mut().shutdown().await.unwrap();
    client.exact("HTTP/1.1 ").await;
    for body in ["one", "two"] {
        let mut target = accept(&listener).await;
        target.head().await;
        target
            .write(format!(
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\n{body}"
            ))
            .await;
    }

    let rest = client.rest().await;
    assert!(
        rest.contains("oneHTTP/1.1 200 OK") && rest.ends_with("two"),
        "{rest:?}"
    );
}

/// Sends GET requests until one gets a new connection to the target. Returns how many it took.
async fn requests_on_one_connection(gateway: &TestGateway, listener: &TcpListener) -> usize {
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = accept(listener).await;
    let answer = "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5\r\nContent-Length: 0\r\n\r\n";
    target.head().await;
    target.write(answer).await;
    client.response().await;
    client.write(GET).await;

    let mut next = tokio::select! {
        head = target.head() => {
            assert!(head.is_empty() || head.starts_with("GET"), "{head}");
            if head.starts_with("GET") {
                target.write(answer).await;
                client.response().await;
                return 2;
            }
            accept(listener).await
        }
        next = accept(listener) => next,
    };
    next.head().await;
    next.write(answer).await;
    client.response().await;
    1
}

#[tokio::test]
async fn the_gateway_closes_idle_connections_before_the_target_does() {
    for (keep_alive, requests) in [("30s", 2), ("0s", 1)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let upstream =
            json!({"targets": [{"address": address}], "timeout": {"keep_alive": keep_alive}});
        let gateway = start_with_upstream(settings(), upstream);
        assert_eq!(
            requests_on_one_connection(&gateway, &listener).await,
            requests,
            "{keep_alive}"
        );
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = json!({"targets": [{"address": address}], "timeout": {"keep_alive": "100ms"}});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(GET).await;

    let mut target = accept(&listener).await;
    target.head().await;
    target.write(ok("")).await;
    client.response().await;
    assert_eq!(target.rest().await, "", "the gateway closes the connection");
}

#[tokio::test]
async fn the_status_does_not_depend_on_a_random_backoff() {
    // A retry that the time doesn't allow ends with a timeout, unless the target has asked for the
    // wait.
    for (header, total, expected) in [("", "100ms", "504"), ("Retry-After: 9\r\n", "8s", "500")] {
        let origin = Origin::with_response(move |_| {
            format!("HTTP/1.1 500 Oops\r\n{header}Content-Length: 0\r\n\r\n")
        })
        .await;
        let upstream = json!({
            "targets": [{"address": origin.address.to_string()}],
            "timeout": {"request": total},
            "retry": {"attempts": 3, "on": ["5xx"], "backoff": {"base": "10s", "max": "10s"}}
        });
        let gateway = start_with_upstream(settings(), upstream);
        for _ in 0..3 {
            assert_eq!(
                status(&gateway.send("GET / HTTP/1.0\r\n\r\n").await),
                expected
            );
        }
    }
}

#[tokio::test]
async fn a_request_that_was_sent_on_a_broken_connection_counts_as_an_attempt() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = json!({"targets": [{"address": address}], "retry": {"attempts": 1}});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(GET).await;

    let mut target = accept(&listener).await;
    target.head().await;
    target.write(ok("")).await;
    client.response().await;
    client.write(GET).await;

    // The target reads each request, and breaks off.
    target.head().await;
    drop(target);
    let mut second = accept(&listener).await;
    second.head().await;
    drop(second);
    assert_eq!(
        client.response().await.status,
        502,
        "there is no third attempt"
    );
}

#[tokio::test]
async fn clients_are_told_that_the_node_will_stop() {
    let origin = Origin::with_body("hello").await;
    let mut settings = settings();
    settings.options.http2_plain = true;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start_with_upstream(settings, upstream);
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(header(&client.response().await.head, "connection"), None);

    let stream = tokio::net::TcpStream::connect(gateway.inner.address())
        .await
        .unwrap();
    let io = hyper_util::rt::TokioIo::new(stream);
    let handshake = hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), io);
    let (mut http2, connection) = with_timeout(handshake).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = || crate::client::get("http://a.example/");
    assert_eq!(
        crate::client::read_response(http2.send_request(request()))
            .await
            .1,
        "hello"
    );

    gateway.inner.announce_end();
    // A GOAWAY ends the connection, because it has no requests.
    with_timeout(connection).await.unwrap().unwrap();
    let is_closing = |head: &str| header(head, "connection") == Some("close");
    client.write(GET).await;

    let response = client.response().await;
    assert!(
        is_closing(&response.head) && response.body == "hello",
        "{}",
        response.head
    );
    assert_eq!(client.rest().await, "");

    let mut late = gateway.client().await;
    late.write(GET).await;
    assert!(
        is_closing(&late.response().await.head),
        "new connections are told as well"
    );
}

#[tokio::test]
async fn a_self_signed_certificate_can_be_trusted() {
    // `openssl req -x509` marks the certificate as an authority.
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["orders.internal".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            rustls_pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
    let origin = TlsOrigin::start(config.unwrap()).await;
    for (tls, status) in [
        (
            json!({"ca": certificate.pem(), "sni": "orders.internal"}),
            200,
        ),
        (
            json!({"ca": certificate.pem(), "names": ["b.internal", "orders.internal"]}),
            200,
        ),
        (json!({"ca": certificate.pem(), "sni": "b.internal"}), 502),
        (json!({"ca": Ca::new().pem, "sni": "orders.internal"}), 502),
    ] {
        let upstream = json!({"targets": [{"address": origin.address.to_string()}], "tls": tls});
        let gateway = start_with_upstream(settings(), upstream);
        let mut client = gateway.client().await;
        client.write(GET).await;
        assert_eq!(client.response().await.status, status, "{tls}");
    }
}

#[tokio::test]
async fn redirects_to_the_targets_address_become_public() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let port = address.port();
    let route = |prefix: &str, public_urls: Option<bool>| {
        let mut route = json!({
            "match": [{"path": {"prefix": prefix}}],
            "request": {"path": {"prefix": "/"}},
            "upstream": "u"
        });
        if let Some(public_urls) = public_urls {
            route["response"] = json!({"public_urls": public_urls});
        }
        route
    };
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address.to_string()}]}),
            ),
            (Kind::Route, "ng", route("/ng", None)),
            (Kind::Route, "off", route("/off", Some(false))),
        ],
    );
    let mut client = gateway.client().await;
    let mut target = None;

    // nginx answers a request for a folder without a slash with its own port.
    for (path, location, public) in [
        (
            "/ng/dir",
            format!("http://{address}/dir/"),
            "http://a.example/ng/dir/".to_owned(),
        ),
        (
            "/ng/dir",
            format!("http://a.example:{port}/dir/"),
            "http://a.example/ng/dir/".to_owned(),
        ),
        (
            "/ng/dir",
            "http://other.example/dir/".to_owned(),
            "http://other.example/dir/".to_owned(),
        ),
        (
            "/off/dir",
            format!("http://{address}/dir/"),
            format!("http://{address}/dir/"),
        ),
    ] {
        client
            .write(format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n\r\n"))
            .await;
        let target = match &mut target {
            Some(target) => target,
            none => none.insert(accept(&listener).await),
        };
        assert!(target.head().await.starts_with("GET /dir "));

        let response = format!(
            "HTTP/1.1 301 Moved Permanently\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n"
        );
        target.write(response).await;
        assert_eq!(
            header(&client.response().await.head, "location"),
            Some(&*public),
            "{location}"
        );
    }
}

#[tokio::test]
async fn a_route_can_take_only_the_requests_at_one_port() {
    let body = |text: &str| json!({"status": 200, "body": text});
    let gateway = start(
        settings(),
        &[(Kind::Route, "all", json!({"respond": body("all")}))],
    );
    let port = gateway.inner.address().port();
    let here = json!({"match": [{"port": port}], "respond": body("here")});
    let elsewhere =
        json!({"match": [{"port": if port == 1 { 2 } else { 1 }}], "respond": body("elsewhere")});
    gateway
        .put(&[
            (Kind::Route, "here", here),
            (Kind::Route, "elsewhere", elsewhere),
        ])
        .await;
    assert!(
        gateway
            .send("GET / HTTP/1.0\r\nHost: a:1\r\n\r\n")
            .await
            .ends_with("here")
    );
}

#[tokio::test]
async fn header_names_can_be_sent_in_title_case() {
    let origin = Origin::with_body("hello").await;
    let mut settings = settings();
    settings.options.title_case_headers = true;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start_with_upstream(settings, upstream);
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nhi")
        .await;
    assert!(
        client
            .response()
            .await
            .head
            .contains("\r\nContent-Length: 5\r\n")
    );

    let head = origin.last().head;
    assert!(
        head.contains("\r\nHost: a\r\n") && head.contains("\r\nContent-Length: 2\r\n"),
        "{head}"
    );
    let refusal = gateway.send("GET / HTTP/1.1\r\nhost : a\r\n\r\n").await;
    assert!(refusal.contains("\r\nContent-Length: "), "{refusal}");
}

#[tokio::test]
async fn names_of_targets_may_have_underscores() {
    let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut settings = settings();
    settings.options.dns_servers = vec![server.local_addr().unwrap()];
    let upstream = json!({"targets": [{"address": "my_app_1:8080"}]});
    let _gateway = start_with_upstream(settings, upstream);
    let mut query = [0; 512];
    let (length, _) = with_timeout(server.recv_from(&mut query)).await.unwrap();
    let name = b"\x08my_app_1\x00";
    assert!(query[..length].windows(name.len()).any(|part| part == name));
}
