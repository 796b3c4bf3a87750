//! A panic in a policy ends one request, and releases all that the request has held.

use std::time::Duration;

use gateway_proxy::{AccessLog, Destination, Settings};
use http_body_util::BodyExt;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    client::{get, read_response},
    support::{Origin, TestGateway, header, settings, start, status, wait_until, with_timeout},
};

const PHASES: [&str; 4] = ["request", "helper", "response", "body"];

/// Starts a gateway that panics in the phase that the header `x-drill` names. Before that, policies
/// take the only permit, read the body, and make other requests for the same page wait.
fn drilled(origin: &Origin, mut settings: Settings) -> TestGateway {
    settings.options.http2_plain = true;
    settings.limits.cache_wait = Duration::from_secs(3_600);
    let mut objects = vec![
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (
            Kind::Policy,
            "origins",
            json!({"type": "cors", "origins": ["https://a.example"]}),
        ),
        (Kind::Policy, "pages", json!({"type": "cache"})),
        (
            Kind::Policy,
            "edit",
            json!({"type": "transform", "request": {"body": "{'all': body}"}}),
        ),
        (
            Kind::Policy,
            "one",
            json!({"type": "concurrency", "by": "all", "limit": 1}),
        ),
    ];
    for phase in PHASES {
        let when = json!({"headers": {"x-drill": {"exact": phase}}});
        objects.push((
            Kind::Policy,
            phase,
            json!({"type": "fault", "match": when, "panic": {"phase": phase}}),
        ));
    }

    for (route, methods, policy) in [("read", ["GET"], "pages"), ("write", ["POST"], "edit")] {
        let policies = [&["origins", policy, "one"][..], &PHASES].concat();
        let spec = json!({"match": [{"methods": methods}], "upstream": "u", "policies": policies});
        objects.push((Kind::Route, route, spec));
    }
    start(settings, &objects)
}

fn request(method: &str, phase: &str) -> String {
    let body = if method == "POST" {
        "Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
    } else {
        "\r\n"
    };
    let close = if PHASES.contains(&phase) {
        ""
    } else {
        "Connection: close\r\n"
    };
    format!(
        "{method} / HTTP/1.1\r\nHost: a\r\nOrigin: https://a.example\r\nX-Drill: {phase}\r\n\
         {close}{body}"
    )
}

#[tokio::test]
async fn a_panic_in_any_phase_ends_only_its_request() {
    let origin = Origin::with_body("hello").await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    settings.access_log = Some(AccessLog {
        to: Destination::File(path.clone()),
        json: true,
    });

    let gateway = drilled(&origin, settings);
    let mut expected = Vec::new();
    for (method, route) in [("GET", "read"), ("POST", "write")] {
        for phase in PHASES {
            // This returns when the gateway closes the connection.
            let response = gateway.send(request(method, phase)).await;
            if phase == "body" {
                assert!(
                    !response.ends_with("0\r\n\r\n"),
                    "the response looks complete: {response}"
                );
                expected.push(json!([route, 200, "panic"]));
            } else {
                assert_eq!(status(&response), "500", "{method} {phase}: {response}");
                assert!(
                    response.contains("urn:phalanx:problem:internal") && !response.contains(".rs")
                );
                assert_eq!(
                    header(&response, "access-control-allow-origin"),
                    Some("https://a.example")
                );
                expected.push(json!([route, 500, "panic"]));
            }

            let response = gateway.send(request(method, "none")).await;
            assert_eq!(
                status(&response),
                "200",
                "after {method} {phase}: {response}"
            );
            expected.push(json!([route, 200, null]));
        }
    }

    // Other tests of the same process may add to this counter.
    assert!(gateway.metric(r#"phalanx_panics_total{operation="request"}"#) >= Some(8.0));
    assert_eq!(
        gateway.metric(r#"phalanx_refusals_total{reason="panic",code="internal"}"#),
        Some(8.0)
    );

    for gauge in [
        "phalanx_connections ",
        "phalanx_cache_waiting",
        r#"phalanx_body_memory_bytes{budget="requests"}"#,
    ] {
        wait_until(|| gateway.metric(gauge) == Some(0.0)).await;
    }
    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;

    let log = std::fs::read_to_string(&path).unwrap();
    let lines = log
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let logged: Vec<_> = lines
        .map(|line| json!([line["route"], line["status"], line["reason"]]))
        .collect();
    assert_eq!(logged, expected);
}

#[tokio::test]
async fn an_http2_connection_survives_the_panics_of_its_streams() {
    let origin = Origin::with_body("hello").await;
    let gateway = drilled(&origin, settings());
    let stream = TokioIo::new(TcpStream::connect(gateway.inner.address()).await.unwrap());
    let (mut streams, connection) = http2::handshake(TokioExecutor::new(), stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    for phase in PHASES {
        let mut request = get("http://a/");
        request
            .headers_mut()
            .insert("x-drill", phase.parse().unwrap());

        let response = with_timeout(streams.send_request(request)).await;
        if phase != "body" {
            assert_eq!(response.unwrap().status(), 500, "{phase}");
        } else if let Ok(response) = response {
            assert!(with_timeout(response.into_body().collect()).await.is_err());
        }
        assert_eq!(
            read_response(streams.send_request(get("http://a/")))
                .await
                .1,
            "hello",
            "after {phase}"
        );
    }
}
