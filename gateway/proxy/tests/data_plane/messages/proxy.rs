//! Forwarding of normal requests and responses, with real sockets on both sides.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::support::{
    Origin, header, ok, settings, start, start_with_target, status, wait_until, with, with_any,
};
use model::{Config, Kind, Name, Revision};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

#[tokio::test]
async fn connections_are_reused() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for _ in 0..3 {
        client
            .write("GET /a/./b/../c?x=1 HTTP/1.1\r\nHost: Example:80\r\n\r\n")
            .await;
        let response = client.response().await;
        assert_eq!((response.status, response.body.as_str()), (200, "hello"));
        assert!(header(&response.head, "date").is_some());
    }

    let got = origin.last().head;
    assert!(got.starts_with("GET /a/c?x=1 HTTP/1.1\r\n"), "{got}");
    assert_eq!(header(&got, "host"), Some("Example:80"));
    assert_eq!(header(&got, "via"), Some("1.1 phalanx"));
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
    wait_until(|| gateway.metric("phalanx_requests_total{class=\"2xx\"}") == Some(3.0)).await;
}

#[tokio::test]
async fn hop_by_hop_and_forged_headers_are_removed() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=9\r\nX-End: 1\r\n\
         Content-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway
        .send(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close, X-Mine, X-Forwarded-For, Host\r\n\
             X-Mine: 1\r\nTE: trailers\r\n\
             Keep-Alive: 1\r\nX-Forwarded-For: 6.6.6.6\r\nX_Forwarded_For: 6.6.6.6\r\n\
             X-Forwarded.Proto: https\r\n\
             Forwarded: for=6.6.6.6\r\nX-Real-IP: 6.6.6.6\r\nX_Consumer: root\r\n\
             X-Consumer: root\r\nX-Request-Id: mine\r\n\
             X-End: 1\r\nContent_Length: 5\r\n\r\n",
        )
        .await;
    assert_eq!(status(&response), "200");
    assert_eq!(header(&response, "x-end"), Some("1"));
    assert_eq!(header(&response, "x-hop"), None);
    assert_eq!(header(&response, "keep-alive"), None);

    let got = origin.last().head;
    assert!(
        !got.contains("6.6.6.6") && !got.contains("root") && !got.contains("mine"),
        "{got}"
    );

    for gone in [
        "x-mine",
        "keep-alive",
        "forwarded",
        "x-real-ip",
        "content_length",
    ] {
        assert_eq!(header(&got, gone), None, "{got}");
    }

    for (name, value) in [
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "a"),
        ("te", "trailers"),
        ("connection", "te"),
        ("x-end", "1"),
        ("host", "a"),
    ] {
        assert_eq!(header(&got, name), Some(value), "{name} in {got}");
    }
    assert!(header(&got, "x-request-id").is_some());
}

#[tokio::test]
async fn headers_of_trusted_proxies_are_accepted() {
    let origin = Origin::with_body("").await;
    let mut settings = settings();
    settings.options.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let gateway = crate::support::start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    gateway
        .send(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close, x-forwarded-for\r\n\
             X-Forwarded-For: 192.0.2.1\r\n\
             X-Forwarded-Proto: https\r\nX-Request-Id: mine\r\nX_Forwarded_For: 6.6.6.6\r\n\r\n",
        )
        .await;

    let got = origin.last().head;
    assert_eq!(
        header(&got, "x-forwarded-for"),
        Some("192.0.2.1, 127.0.0.1")
    );
    assert_eq!(header(&got, "x-forwarded-proto"), Some("https"));
    assert_eq!(header(&got, "x-request-id"), Some("mine"));
    assert!(!got.contains("6.6.6.6"));
}

#[tokio::test]
async fn routes_redirect_respond_rewrite_and_change_headers() {
    let origin = Origin::with_body("hello").await;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream),
            (
                Kind::Route,
                "go",
                json!({"match": [{"path": {"prefix": "/old"}}],
                    "redirect": {"status": 308, "scheme": "https", "path": {"prefix": "/new"}}}),
            ),
            (
                Kind::Route,
                "say",
                json!({
                    "match": [{"path": {"exact": "/say"}}],
                    "respond": {
                        "status": 418,
                        "headers": {"X-Pot": "tea"},
                        "body": "short and stout",
                    },
                }),
            ),
            (
                Kind::Route,
                "forward",
                json!({"match": [{"path": {"prefix": "/in"}}], "upstream": "u",
                    "request": {"path": {"prefix": "/out"}, "host": "inside", "headers":
                        {"remove": ["X-Gone"], "set": {"X-Set": "1"}, "add": {"X-More": "2"}}},
                    "response": {"headers": {"set": {"X-Back": "3"}}}}),
            ),
        ],
    );
    let get = |path: &str| {
        format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Gone: 1\r\nX-More: 1\r\n\r\n"
        )
    };
    let response = gateway.send(get("/old/x?y=z")).await;
    assert_eq!(status(&response), "308");
    assert_eq!(header(&response, "location"), Some("https://a/new/x?y=z"));

    let response = gateway.send(get("/say")).await;
    assert!(
        response.ends_with("\r\n\r\nshort and stout") && status(&response) == "418",
        "{response}"
    );
    assert_eq!(header(&response, "x-pot"), Some("tea"));

    let response = gateway.send(get("/in/x?y")).await;
    assert_eq!(header(&response, "x-back"), Some("3"));
    let got = origin.last().head;
    assert!(
        got.starts_with("GET /out/x?y HTTP/1.1\r\n")
            && got.contains("x-more: 1\r\n")
            && got.contains("x-more: 2\r\n")
    );
    assert_eq!(
        (
            header(&got, "host"),
            header(&got, "x-set"),
            header(&got, "x-gone")
        ),
        (Some("inside"), Some("1"), None)
    );
    assert_eq!(header(&got, "x-forwarded-host"), Some("a"));

    let response = gateway.send(get("/nothing")).await;
    assert_eq!(status(&response), "404");
    assert_eq!(
        header(&response, "content-type"),
        Some("application/problem+json")
    );
    assert!(
        response.contains("\"code\":\"no_route\"") && response.contains("request_id"),
        "{response}"
    );
}

#[tokio::test]
async fn a_new_config_is_installed_and_reported() {
    let gateway = start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "one"}}),
        )],
    );
    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert!(gateway.send(request).await.ends_with("one"));

    let newer = with(
        &gateway.config.borrow().clone(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "two"}}),
        )],
    );
    let mut installed = gateway.inner.installed();
    gateway.config.send_replace(newer.clone().into());
    installed
        .wait_for(|installed| installed.revision == newer.revision)
        .await
        .unwrap();
    assert!(gateway.send(request).await.ends_with("two"));
}

#[tokio::test]
async fn an_invalid_config_is_reported_and_the_previous_one_stays() {
    let gateway = start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "one"}}),
        )],
    );
    assert_eq!(gateway.metric("phalanx_config_failed_revision"), Some(0.0));

    let mut installed = gateway.inner.installed();
    let good = gateway.config.borrow().clone();
    let route = json!({"match": 7, "respond": {"status": 200, "body": "two"}});
    let bad = with_any(&good, &[(Kind::Route, "r", route)]);
    gateway.config.send_replace(bad.clone().into());
    installed
        .wait_for(|installed| installed.error.is_some())
        .await
        .unwrap();

    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert!(gateway.send(request).await.ends_with("one"));
    assert_eq!(
        gateway.metric("phalanx_config_failed_revision"),
        Some(bad.revision.0 as f64)
    );
    assert_eq!(gateway.metric("phalanx_config_failures_total"), Some(1.0));

    let better = with(
        &bad,
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "three"}}),
        )],
    );
    gateway.config.send_replace(better.clone().into());
    installed
        .wait_for(|installed| installed.revision == better.revision)
        .await
        .unwrap();
    assert_eq!(gateway.metric("phalanx_config_failed_revision"), Some(0.0));
}

#[tokio::test]
async fn responses_without_bodies_are_forwarded() {
    let origin = Origin::with_response(|got| {
        if got.head.starts_with("HEAD") {
            "HTTP/1.1 200 OK\r\nContent-Length: 1234\r\n\r\n".to_owned()
        } else if got.head.contains("/304") {
            "HTTP/1.1 304 Not Modified\r\nETag: \"x\"\r\n\r\n".to_owned()
        } else {
            "HTTP/1.1 204 No Content\r\n\r\n".to_owned()
        }
    })
    .await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client
        .write(
            "HEAD / HTTP/1.1\r\nHost: a\r\n\r\nGET /304 HTTP/1.1\r\nHost: a\r\n\r\n\
             GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        )
        .await;

    let head = client.head().await;
    assert_eq!(header(&head, "content-length"), Some("1234"));
    assert_eq!(client.response().await.status, 304);
    assert_eq!(client.response().await.status, 204);
}

#[tokio::test]
async fn http_1_0_clients_are_supported() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n".to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway.send("GET / HTTP/1.0\r\n\r\n").await;
    assert!(
        response.starts_with("HTTP/1.1 200") && response.ends_with("\r\n\r\nhello"),
        "{response}"
    );
    assert_eq!(header(&response, "transfer-encoding"), None);
    assert_eq!(header(&origin.last().head, "via"), Some("1.0 phalanx"));
}

#[tokio::test]
async fn trailers_are_forwarded_in_both_directions() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n2\r\nok\r\n0\r\n\
         X-Sum: 7\r\n\r\n"
            .to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTE: trailers\r\n\
             Trailer: X-Check\r\n\
             Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-Check: 1\r\n\r\n",
        )
        .await;
    assert!(
        response
            .to_lowercase()
            .ends_with("2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n"),
        "{response:?}"
    );
    assert_eq!(
        origin.last().body.to_lowercase(),
        "3\r\nabc\r\n0\r\nx-check: 1\r\n\r\n"
    );
}

#[tokio::test]
async fn a_client_that_expects_100_gets_it_before_its_body() {
    let origin = Origin::with_body("done").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .await;
    client.exact("HTTP/1.1 100 Continue\r\n\r\n").await;
    client.write("hello").await;
    assert_eq!(client.response().await.body, "done");
    let got = origin.last();
    assert_eq!(
        (got.body.as_str(), header(&got.head, "expect")),
        ("hello", None)
    );
}

#[tokio::test]
async fn a_request_that_expects_100_can_be_refused_without_it() {
    let gateway = start(settings(), &[]);
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .await;
    // The gateway has no config.
    assert_eq!(client.response().await.status, 503);
}

#[tokio::test]
async fn large_bodies_are_forwarded_completely() {
    let origin = Origin::with_response(|got| ok(&got.body)).await;
    let gateway = start_with_target(origin.address);
    let body: String = (0..500_000)
        .map(|number| format!("{number:08}\n"))
        .collect();
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write(format!(
                "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n",
                body.len()
            ))
            .await;
        client.write(&body).await;
        let response = client.response().await;
        assert!(response.status == 200 && response.body == body);
    }
}

#[tokio::test]
async fn bodies_stream_both_ways_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await;

    let (mut origin, _) = listener.accept().await.unwrap();
    let mut seen = vec![0; 4096];
    let _ = origin.read(&mut seen).await.unwrap();
    origin
        .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await
        .unwrap();
    assert!(client.head().await.starts_with("HTTP/1.1 200"));

    for turn in 0..5 {
        client.write("1\r\na\r\n").await;
        let mut got = String::new();
        while !got.ends_with("1\r\na\r\n") {
            let count = origin.read(&mut seen).await.unwrap();
            got.push_str(std::str::from_utf8(&seen[..count]).unwrap());
        }
        let chunk = format!("1\r\n{turn}\r\n");
        origin.write_all(chunk.as_bytes()).await.unwrap();
        client.exact(&chunk).await;
    }
}

#[tokio::test]
async fn a_slow_client_slows_down_the_target() {
    static SENT: AtomicUsize = AtomicUsize::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    const TOTAL: usize = 256 << 20;

    let origin = tokio::spawn(async move {
        let (mut origin, _) = listener.accept().await.unwrap();
        let mut seen = [0; 4096];
        let _ = origin.read(&mut seen).await.unwrap();
        origin
            .write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {TOTAL}\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let block = vec![b'x'; 1 << 16];
        while origin.write_all(&block).await.is_ok() {
            SENT.fetch_add(block.len(), Ordering::Relaxed);
        }
    });
    client.head().await;

    let mut before = usize::MAX;
    let mut still = 0;
    wait_until(|| {
        let now = SENT.load(Ordering::Relaxed);
        still = if now == before { still + 1 } else { 0 };
        before = now;
        still > 40
    })
    .await;
    assert!(
        before < 64 << 20,
        "{before} bytes went into something without bounds"
    );
    drop(client);
    origin.await.unwrap();
}

#[tokio::test]
async fn a_slow_origin_is_a_timeout_without_details() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = json!({"targets": [{"address": address}], "timeout": {"response": "100ms"}});
    let gateway = crate::support::start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let response = client.response().await;
    assert_eq!(response.status, 504);
    assert!(
        !response.body.contains(&address) && response.body.contains("\"code\":\"timeout\""),
        "{response:?}"
    );
}

#[tokio::test]
async fn clients_that_stall_or_idle_are_disconnected() {
    let origin = Origin::with_response(|_| ok("hello")).await;
    let mut settings = settings();
    settings.limits.header_timeout = Duration::from_millis(100);
    settings.limits.idle_timeout = Duration::from_millis(200);
    settings.limits.stall_timeout = Duration::from_millis(100);

    let gateway = crate::support::start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost:").await;
    assert_eq!(client.rest().await, "");

    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(client.rest().await.ends_with("hello"));
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nh")
        .await;
    assert!(!client.rest().await.contains("200"));
}

#[tokio::test]
async fn the_access_log_has_a_line_per_request_without_the_query() {
    let origin = Origin::with_body("hello").await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    for json in [true, false] {
        let _ = std::fs::remove_file(&path);
        let mut settings = settings();
        let to = gateway_proxy::Destination::File(path.clone());
        settings.access_log = Some(gateway_proxy::AccessLog { to, json });

        let address = origin.address.to_string();
        let gateway = crate::support::start_with_upstream(
            settings,
            json!({"targets": [{"address": address}]}),
        );
        let mut client = gateway.client().await;
        client
            .write("POST /a/b?key=secret HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc")
            .await;
        assert_eq!(client.response().await.status, 200);

        client.write("GET /c HTTP/1.1\nHost: a\r\n\r\n").await;
        let refused = client.rest().await;
        let id = header(&refused, "x-request-id").unwrap();
        let read = || std::fs::read_to_string(&path).unwrap_or_default();

        // After the drain, the log is complete.
        crate::support::with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
        let log = read();
        assert!(!log.contains("secret"), "{log}");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines.len(), 2, "{log}");

        if json {
            let lines: Vec<serde_json::Value> = lines
                .iter()
                .map(|line| serde_json::from_str(line).unwrap())
                .collect();
            for (field, want) in [
                ("client", json!("127.0.0.1")),
                ("method", json!("POST")),
                ("host", json!("a")),
                ("path", json!("/a/b")),
                ("status", json!(200)),
                ("bytes_in", json!(3)),
                ("bytes_out", json!(5)),
                ("route", json!("r")),
                ("upstream", json!("u")),
                ("target", json!(address)),
                ("retries", json!(0)),
                ("consumer", json!(null)),
            ] {
                assert_eq!(lines[0][field], want, "{field} in {log}");
            }
            assert!(
                lines[0]["duration_ms"].as_f64() >= lines[0]["target_ms"].as_f64(),
                "{log}"
            );

            let got = origin.last().head;
            assert_eq!(
                lines[0]["request_id"].as_str(),
                header(&got, "x-request-id")
            );
            assert_eq!(
                (&lines[1]["status"], &lines[1]["request_id"]),
                (&json!(400), &json!(id))
            );
        } else {
            let wanted = " 200 in=3 out=5 ms=";
            assert!(
                lines[0].contains(wanted) && lines[0].contains(" 127.0.0.1 POST a /a/b "),
                "{log}"
            );
            assert!(
                lines[0].contains(&format!(" route=r upstream=u target={address} target_ms=")),
                "{log}"
            );
            assert!(
                lines[1].contains(" 127.0.0.1 - - - 400 ") && lines[1].ends_with(id),
                "{log}"
            );
        }
    }
}

#[tokio::test]
async fn a_refused_upgrade_is_logged_once() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
            .to_owned()
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    let to = gateway_proxy::Destination::File(path.clone());
    settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });

    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = crate::support::start_with_upstream(settings, upstream);
    let response = gateway
        .send(
            "GET /a HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nahead",
        )
        .await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");

    crate::support::with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
    let log = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 1, "{log}");

    let id = header(&response, "x-request-id");
    assert_eq!(
        (&lines[0]["status"], &lines[0]["path"]),
        (&json!(400), &json!("/a"))
    );
    assert!(
        id.is_some() && lines[0]["request_id"].as_str() == id,
        "{log}"
    );
    assert_eq!(header(&origin.last().head, "x-request-id"), id);
}

#[tokio::test]
async fn old_configs_are_freed() {
    let origin = Origin::with_body("hello").await;
    let mut settings = settings();
    settings.options.workers = 2;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = crate::support::start_with_upstream(settings, upstream);
    let old = {
        let config = gateway.config.borrow();
        Arc::downgrade(&config.upstreams.get(&Name::new("u").unwrap()).unwrap().spec)
    };
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "hello");

    // No request arrives that would use the new config.
    let mut empty = Config::default();
    empty.revision = Revision(9);
    gateway.config.send_replace(Arc::new(empty));
    wait_until(|| old.upgrade().is_none()).await;
}

#[tokio::test]
async fn errors_for_grpc_clients_use_grpc() {
    let origin = Origin::with_body("hello").await;
    let keys = json!({"type": "api-key"});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (
                Kind::Upstream,
                "gone",
                json!({"targets": [{"address": "127.0.0.1:1"}]}),
            ),
            (Kind::Policy, "keys", keys),
            (
                Kind::Route,
                "r",
                json!({
                    "match": [{"path": {"prefix": "/a.B"}}],
                    "policies": ["keys"],
                    "upstream": "u",
                }),
            ),
            (
                Kind::Route,
                "gone",
                json!({"match": [{"path": {"prefix": "/c.D"}}], "upstream": "gone"}),
            ),
        ],
    );
    for (path, kind, status) in [
        ("/a.B/C", "application/grpc", "16"),
        ("/c.D/E", "application/grpc+proto", "14"),
        ("/nobody/E", "application/grpc-web-text", "12"),
        ("/%2f", "application/grpc", "3"),
    ] {
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Type: {kind}\r\nContent-Length: 0\r\n\
             TE: trailers\r\n\r\n"
        );
        let mut client = gateway.client().await;
        client.write(request).await;

        let response = client.response().await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (200, ""),
            "{path}"
        );
        assert_eq!(
            header(&response.head, "grpc-status"),
            Some(status),
            "{path}"
        );
        assert_eq!(header(&response.head, "content-type"), Some(kind));
        assert!(header(&response.head, "grpc-message").is_some_and(|message| !message.is_empty()));
    }

    let mut client = gateway.client().await;
    client
        .write("GET /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n")
        .await;
    assert_eq!(
        client.response().await.status,
        401,
        "what is no POST is no gRPC"
    );
}

#[tokio::test]
async fn only_requests_that_need_credentials_wait_while_a_node_catches_up() {
    let settings = settings();
    let freshness = settings.freshness.clone();
    freshness.begin_catch_up(Duration::from_secs(3_600));
    let public = json!({"match": [{"path": {"prefix": "/public"}}], "respond": {"status": 200}});
    let private = json!({"respond": {"status": 200}, "policies": ["keys"]});
    let keys = json!({"type": "api-key", "on_partition": "deny"});
    let gateway = start(
        settings,
        &[
            (Kind::Policy, "keys", keys),
            (Kind::Route, "private", private),
            (Kind::Route, "public", public),
        ],
    );

    let mut waiting = gateway.client().await;
    waiting
        .write("GET / HTTP/1.1\r\nHost: a\r\nX-Api-Key: k\r\n\r\n")
        .await;
    let mut other = gateway.client().await;
    other.write("GET /public HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(other.response().await.status, 200);

    // Before the confirmation, the policy would have answered 503.
    freshness.confirm(gateway_proxy::Moment::now());
    assert_eq!(waiting.response().await.status, 401);
}

#[tokio::test]
async fn a_removed_node_closes_the_connection_with_its_503() {
    let settings = settings();
    settings.freshness.set_removed(true);
    let route = json!({"respond": {"status": 200}, "policies": ["keys"]});
    let gateway = start(
        settings,
        &[
            (Kind::Policy, "keys", json!({"type": "api-key"})),
            (Kind::Route, "r", route),
        ],
    );

    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nX-Api-Key: k\r\n\r\n")
        .await;
    let response = client.rest().await;
    assert_eq!(status(&response), "503");
    assert_eq!(header(&response, "connection"), Some("close"));
}
