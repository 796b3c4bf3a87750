//! Retries: which requests are resent, after which failures, and how often.

use crate::support::{
    Origin, ReceivedResponse, TestGateway, ok, settings, start_with_upstream, unused_address,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
const CHUNKED: &str = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\
                       Trailer: X-Sum\r\n\r\n5\r\nhello\r\n0\r\nX-Sum: 7\r\n\r\n";

async fn with_body(head: &'static str) -> Origin {
    Origin::with_response(move |_| format!("HTTP/1.1 {head}\r\nContent-Length: 4\r\n\r\nbusy"))
        .await
}

/// Starts a gateway with these targets, and without ejection.
fn start_with_targets(origins: &[&Origin], fields: Value) -> TestGateway {
    let targets: Vec<_> = origins
        .iter()
        .map(|one| json!({"address": one.address.to_string()}))
        .collect();
    let mut upstream = json!({"targets": targets, "health": {"passive": {"failures": 0}}});
    upstream
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    start_with_upstream(settings(), upstream)
}

async fn ask(gateway: &TestGateway, request: &str) -> ReceivedResponse {
    let mut client = gateway.client().await;
    client.write(request).await;
    client.response().await
}

fn bodies(origin: &Origin) -> Vec<String> {
    origin
        .requests
        .lock()
        .unwrap()
        .iter()
        .map(|got| got.body.clone())
        .collect()
}

#[tokio::test]
async fn a_status_is_retried_if_configured() {
    let busy = with_body("503 X").await;
    let good = Origin::with_body("hello").await;
    let by_default = start_with_targets(&[&busy, &good], json!({}));
    let mut statuses = [
        ask(&by_default, GET).await.status,
        ask(&by_default, GET).await.status,
    ];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 503]);

    let named = start_with_targets(&[&busy, &good], json!({"retry": {"on": ["503"]}}));
    for _ in 0..4 {
        assert_eq!(ask(&named, GET).await.status, 200);
    }

    let count = |what: &str| named.metric(&format!("phalanx_upstream_{what}")).unwrap();
    let retries = count("retries_total{upstream=\"u\",reason=\"status\"}");
    assert!(retries >= 1.0);
    assert_eq!(count("requests_total{upstream=\"u\"}"), 4.0);
    assert_eq!(count("attempts_total{upstream=\"u\"}"), 4.0 + retries);
}

#[tokio::test]
async fn the_last_response_is_forwarded_and_connections_are_reused() {
    let busy = with_body("503 X").await;
    let gateway = start_with_targets(&[&busy], json!({"retry": {"attempts": 3, "on": ["5xx"]}}));
    for requests in 1..=3 {
        let response = ask(&gateway, GET).await;
        assert_eq!((response.status, response.body.as_str()), (503, "busy"));
        assert_eq!(busy.count(), requests * 4);
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
}

#[tokio::test]
async fn non_idempotent_methods_are_only_retried_if_configured() {
    let busy = with_body("503 X").await;
    let all = json!(["connect", "reset", "timeout", "5xx", "gateway_error", 503]);
    let by_default = start_with_targets(
        &[&busy],
        json!({"retry": {"on": all, "body_bytes_max": 1000}}),
    );
    assert_eq!(ask(&by_default, POST).await.status, 503);
    assert_eq!(
        ask(&by_default, &POST.replace("POST", "PATCH"))
            .await
            .status,
        503
    );
    assert_eq!(busy.count(), 2);

    let enabled = start_with_targets(
        &[&busy],
        json!({"retry": {"on": all, "methods": ["POST"], "attempts": 1}}),
    );
    assert_eq!(ask(&enabled, POST).await.status, 503);
    assert_eq!(busy.count(), 4);
    assert_eq!(ask(&enabled, GET).await.status, 503);
    assert_eq!(
        busy.count(),
        5,
        "GET is not among the methods that are named"
    );
}

#[tokio::test]
async fn a_saved_body_is_resent_completely() {
    let busy = with_body("503 X").await;
    let kept = json!({"on": ["503"], "methods": ["POST"], "body_bytes_max": 64, "attempts": 2});
    let gateway = start_with_targets(&[&busy], json!({"retry": kept}));
    assert_eq!(ask(&gateway, POST).await.status, 503);
    assert_eq!(bodies(&busy), ["hello"; 3]);
    assert_eq!(ask(&gateway, CHUNKED).await.status, 503);
    assert_eq!(
        bodies(&busy)[3..],
        ["5\r\nhello\r\n0\r\nx-sum: 7\r\n\r\n"; 3]
    );

    // Bodies that are too long to be saved, with and without a Content-Length.
    let long = "x".repeat(65);
    let with_length = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65\r\n\r\n{long}");
    let without_length = CHUNKED.replace("5\r\nhello", &format!("41\r\n{long}"));
    assert_eq!(ask(&gateway, &with_length).await.status, 503);
    assert_eq!(ask(&gateway, &without_length).await.status, 503);
    assert_eq!(busy.count(), 8);
}

#[tokio::test]
async fn requests_with_an_unsaved_body_are_not_retried() {
    let breaking = Origin::with_response(|_| String::new()).await;
    let put = POST.replace("POST", "PUT");
    let not_kept = start_with_targets(&[&breaking], json!({}));
    assert_eq!(ask(&not_kept, &put).await.status, 502);
    assert_eq!(breaking.count(), 1);
    let kept = start_with_targets(&[&breaking], json!({"retry": {"body_bytes_max": 64}}));
    assert_eq!(ask(&kept, &put).await.status, 502);
    assert_eq!(bodies(&breaking), ["hello"; 4]);
}

#[tokio::test]
async fn a_timeout_is_retried_if_configured() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let good = Origin::with_body("hello").await;
    let addresses =
        [silent.local_addr().unwrap(), good.address].map(|to| json!({"address": to.to_string()}));
    for timeout in [json!({"attempt": "100ms"}), json!({"response": "100ms"})] {
        let upstream =
            json!({"targets": addresses, "retry": {"on": ["timeout"]}, "timeout": timeout});
        let gateway = start_with_upstream(settings(), upstream);
        for _ in 0..4 {
            assert_eq!(ask(&gateway, GET).await.body, "hello");
        }
        let retries = "phalanx_upstream_retries_total{upstream=\"u\",reason=\"timeout\"}";
        assert!(gateway.metric(retries) >= Some(1.0));
    }

    let untold = start_with_upstream(
        settings(),
        json!({"targets": addresses, "timeout": {"attempt": "100ms"}}),
    );
    let mut statuses = [
        ask(&untold, GET).await.status,
        ask(&untold, GET).await.status,
    ];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 504]);
}

#[tokio::test]
async fn the_retry_budget_limits_retries() {
    let busy = with_body("503 X").await;
    let budget = json!({"percent": 20, "min_per_s": 0});
    let gateway = start_with_targets(
        &[&busy],
        json!({"retry": {"on": ["503"], "attempts": 5, "budget": budget}}),
    );
    let mut client = gateway.client().await;
    for _ in 0..100 {
        client.write(GET).await;
        assert_eq!(client.response().await.status, 503);
    }
    assert!((110..=120).contains(&busy.count()), "{}", busy.count());

    let refused = gateway
        .metric("phalanx_upstream_retries_refused_total{upstream=\"u\"}")
        .unwrap();
    assert!(refused >= 80.0, "{refused}");
}

#[tokio::test]
async fn retry_after_prevents_retries() {
    let busy = with_body("503 X\r\nRetry-After: 3600").await;
    let gateway = start_with_targets(&[&busy], json!({"retry": {"on": ["503"]}}));
    assert_eq!(ask(&gateway, GET).await.status, 503);
    assert_eq!(busy.count(), 1);
    // `Retry-After` only applies to the target that sends it.
    let good = Origin::with_response(|_| ok("hello")).await;
    let gateway = start_with_targets(&[&busy, &good], json!({"retry": {"on": ["503"]}}));
    for _ in 0..2 {
        assert_eq!(ask(&gateway, GET).await.status, 200);
    }
}

#[tokio::test]
async fn requests_that_were_not_sent_try_all_targets_within_the_attempts() {
    let unused_address = unused_address();
    let good = Origin::with_body("hello").await;
    let none = json!({"percent": 0, "min_per_s": 0});
    let targets =
        json!([{"address": unused_address.to_string()}, {"address": good.address.to_string()}]);
    let upstream = json!({"targets": targets, "retry": {"attempts": 1, "budget": none},
        "health": {"passive": {"failures": 0}}});
    let gateway = start_with_upstream(settings(), upstream);
    for _ in 0..4 {
        assert_eq!(ask(&gateway, POST).await.status, 200);
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_retries_refused_total{upstream=\"u\"}"),
        Some(0.0)
    );
}
