//! The effect of a 304, an error or a soft purge on a stored response.

use policies_cache::{Mark, PurgeKind};
use serde_json::json;

use super::{cache_status, cached, counting, get, page};
use crate::support::{Origin, header, wait_until};

/// A target whose page is stale at once, and has the number of its `X-Team`. It confirms the page
/// with a 304.
async fn confirming(page: &'static str, not_modified: &'static str) -> Origin {
    Origin::with_response(move |request| {
        let team = header(&request.head, "x-team").unwrap_or("0");
        match header(&request.head, "if-none-match") {
            Some(_) => format!("HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n{not_modified}\r\n"),
            None => format!(
                "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nCache-Control: no-cache\r\n\
                 {page}Content-Length: 1\r\n\r\n{team}"
            ),
        }
    })
    .await
}

#[tokio::test]
async fn the_cookie_of_a_304_is_stripped_too() {
    let not_modified =
        "Cache-Control: max-age=3600\r\nSet-Cookie: id=ann\r\nSurrogate-Key: secret\r\n";
    let origin = confirming("", not_modified).await;
    let gateway = cached(&origin, json!({"set_cookie": "strip"}));
    let mut client = gateway.client().await;
    for _ in 0..3 {
        let got = get(&mut client, "/", "").await;
        assert_eq!(
            (
                header(&got.head, "set-cookie"),
                header(&got.head, "surrogate-key")
            ),
            (None, None)
        );
    }
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn a_response_that_is_not_stored_keeps_its_cookie() {
    let origin = counting("Cache-Control: private\r\nSet-Cookie: id=ann\r\n").await;
    let gateway = cached(&origin, json!({"set_cookie": "strip"}));
    let got = get(&mut gateway.client().await, "/login", "").await;
    assert_eq!(header(&got.head, "set-cookie"), Some("id=ann"));
}

#[tokio::test]
async fn the_cookie_of_a_304_reaches_only_its_own_client() {
    let origin = confirming("", "Set-Cookie: id=ann\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for cookie in [None, Some("id=ann"), None] {
        let got = get(&mut client, "/", "").await;
        assert_eq!((&*got.body, header(&got.head, "set-cookie")), ("0", cookie));
    }
}

#[tokio::test]
async fn a_304_removes_neither_tags_nor_names_from_vary() {
    let origin = confirming(
        "Vary: X-Team\r\nCache-Groups: \"shop\"\r\nSurrogate-Key: red\r\n",
        "Vary: Accept\r\nCache-Groups: \"shop\"\r\nCache-Control: max-age=3600\r\n",
    )
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "X-Team: 1\r\n").await;
    get(&mut client, "/", "X-Team: 1\r\n").await;
    assert_eq!(
        gateway.cache().explain(&page("a.example/"))[0].variants[0].tags,
        ["shop", "red"]
    );
    assert_eq!(get(&mut client, "/", "X-Team: 2\r\n").await.body, "2");
}

#[tokio::test]
async fn a_soft_purge_does_not_revive_a_response_that_needs_validation() {
    let origin = confirming("", "").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    gateway
        .cache()
        .purges
        .add(Mark::route("r"), PurgeKind::Soft);
    assert_eq!(
        cache_status(&get(&mut client, "/", "").await),
        "phalanx; fwd=stale; fwd-status=304; stored"
    );
}

/// A target that answers with the status in `X-Fail`, or else with a page that is stale at once.
async fn failing() -> Origin {
    Origin::with_response(|request| match header(&request.head, "x-fail") {
        Some(status) => {
            format!(
                "HTTP/1.1 {status} Error\r\nCache-Control: max-age=3600\r\n\
                 Content-Length: 0\r\n\r\n"
            )
        }
        None => {
            "HTTP/1.1 200 OK\r\nAge: 9\r\nCache-Control: max-age=9\r\nContent-Length: 4\r\n\r\n\
             good"
                .into()
        }
    })
    .await
}

#[tokio::test]
async fn an_error_of_one_client_does_not_remove_the_stale_response() {
    let origin = failing().await;
    let gateway = cached(&origin, json!({"stale": {"if_error": "1h"}}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    assert_eq!(get(&mut client, "/", "X-Fail: 429\r\n").await.status, 429);
    assert_eq!(get(&mut client, "/", "X-Fail: 503\r\n").await.body, "good");
}

#[tokio::test]
async fn a_failed_refresh_does_not_replace_the_stale_response() {
    let origin = failing().await;
    let gateway = cached(
        &origin,
        json!({"stale": {"while_revalidate": "1h", "if_error": "1h"}}),
    );
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    wait_until(|| !gateway.cache().explain(&page("a.example/")).is_empty()).await;
    // The second refresh begins only after the first one has ended.
    while origin.count() < 3 {
        assert_eq!(get(&mut client, "/", "X-Fail: 503\r\n").await.body, "good");
    }
}

#[tokio::test]
async fn an_error_of_the_gateway_after_a_304_for_another_version_is_not_stored() {
    let origin = Origin::with_response(|request| {
        if header(&request.head, "if-none-match").is_some() {
            "HTTP/1.1 304 Not Modified\r\nETag: \"b\"\r\n\r\n".into()
        } else if header(&request.head, "x-fail").is_some() {
            String::new()
        } else {
            "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nCache-Control: no-cache\r\nContent-Length: 0\r\n\r\n"
                .into()
        }
    })
    .await;
    let gateway = cached(&origin, json!({"ttl": {"502": "1h"}}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    wait_until(|| !gateway.cache().explain(&page("a.example/")).is_empty()).await;

    let got = get(&mut client, "/", "X-Fail: 1\r\n").await;
    assert_eq!(
        (got.status, cache_status(&got)),
        (502, "phalanx; fwd=stale")
    );
}
