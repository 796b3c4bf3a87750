//! Taps show requests as they end, with their headers and bodies but without credentials.

use model::{Kind, api::TapFilter};
use serde_json::{Value, json};

use crate::support::{Origin, TestGateway, settings, start, with_timeout};

/// Returns the next request that a tap sees, which must be the only one.
async fn next(gateway: &TestGateway, id: &str, filter: &TapFilter) -> Value {
    with_timeout(async {
        loop {
            match &gateway.inner.read_tap(id, filter).await.unwrap().requests[..] {
                [] => {}
                [request] => return json!(request),
                more => panic!("{more:?}"),
            }
        }
    })
    .await
}

#[tokio::test]
async fn each_tap_gets_only_the_requests_and_the_parts_that_it_wants() {
    let response = "HTTP/1.1 500 No\r\nSet-Cookie: a=b\r\nContent-Length: 4\r\n\r\noops";
    let origin = Origin::with_response(move |_| response.to_owned()).await;
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (
                Kind::Policy,
                "keys",
                json!({"type": "api-key", "in": {"header": "x-badge"}}),
            ),
            (
                Kind::Route,
                "orders",
                json!({"hosts": ["a"], "upstream": "u", "access_log": false}),
            ),
        ],
    );
    let lines = TapFilter {
        when: Some("route == 'orders' && status >= 500".into()),
        ..TapFilter::default()
    };
    let content = TapFilter {
        headers: true,
        body_bytes: 6,
        ..lines.clone()
    };
    gateway.inner.open_tap("lines", &lines).await.unwrap();
    gateway.inner.open_tap("content", &content).await.unwrap();
    for host in ["other", "a"] {
        let head = format!(
            "POST /a?key=hush HTTP/1.1\r\nHost: {host}\r\nAuthorization: hush\r\nX-Badge: hush"
        );
        let body = "4\r\nabcd\r\n4\r\nefgh\r\n0\r\n\r\n";
        gateway
            .send(format!(
                "{head}\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n{body}"
            ))
            .await;
    }
    assert!(origin.last().body.contains("efgh"));

    let seen = next(&gateway, "lines", &lines).await;
    assert!(
        seen["path"] == "/a" && seen["bytes_in"] == 8 && seen.get("request").is_none(),
        "{seen}"
    );

    let seen = next(&gateway, "content", &content).await;
    let request = &seen["request"];
    let response = &seen["response"];
    assert!(
        request["body"] == "abcdef" && request["body_cut"] == true,
        "{seen}"
    );
    assert!(
        request["headers"]["host"][0] == "a" && !seen.to_string().contains("hush"),
        "{seen}"
    );
    assert!(
        response["body"] == "oops" && response["headers"]["set-cookie"][0] == "<hidden>",
        "{seen}"
    );

    let wrong = TapFilter {
        when: Some("stauts > 1".into()),
        ..TapFilter::default()
    };
    assert!(
        gateway
            .inner
            .open_tap("wrong", &wrong)
            .await
            .unwrap_err()
            .to_string()
            .contains("status")
    );
}

#[tokio::test]
async fn bodies_are_decompressed_but_not_shown_for_the_routes_that_issue_tokens() {
    let text = "hello ".repeat(500);
    let respond = json!({"status": 200, "headers": {"content-type": "text/plain"}, "body": text});
    let route = json!({"policies": ["small"], "respond": respond});
    let gateway = start(
        settings(),
        &[
            (Kind::Policy, "small", json!({"type": "compress"})),
            (Kind::Route, "r", route),
        ],
    );
    let filter = TapFilter {
        headers: true,
        body_bytes: 1_000,
        ..TapFilter::default()
    };
    gateway.inner.open_tap("a", &filter).await.unwrap();

    let get =
        |path: &str| format!("GET {path} HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n");
    let mut client = gateway.client().await;
    client.write(get("/")).await;

    let seen = next(&gateway, "a", &filter).await;
    let response = &seen["response"];
    assert!(
        response["headers"]["content-encoding"][0] == "gzip" && response["body"] == text[..1_000],
        "{seen}"
    );

    for path in [
        "/.auth/tokens/token",
        "//.auth/tokens/token",
        "/%2Eauth/tokens/token",
    ] {
        client.write(get(path)).await;
        let seen = next(&gateway, "a", &filter).await;
        assert!(
            seen["bytes_out"] != 0 && seen["response"].get("body").is_none(),
            "{seen}"
        );
    }
}
