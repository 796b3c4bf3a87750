//! Range requests, as video players send them.

use super::*;

const BODY: &str = r#"{"secret":1}"#;

/// A target that serves ranges. The path is the type of the body.
async fn with_ranges() -> Origin {
    Origin::with_response(|request| {
        let kind = request.head.split(' ').nth(1).unwrap().trim_start_matches('/');
        let fields = format!("Content-Type: {kind}\r\nETag: \"a\"\r\nCache-Control: max-age=60\r\nAccept-Ranges: bytes\r\n");
        let Some((first, last)) = header(&request.head, "range").and_then(|range| range[6..].split_once('-')) else {
            return format!("HTTP/1.1 200 OK\r\n{fields}Content-Length: 12\r\n\r\n{BODY}");
        };
        let (first, last) = (first.parse().unwrap(), last.parse().unwrap_or(11));
        let part = &BODY[first..=last];
        let length = part.len();
        format!("HTTP/1.1 206 Partial Content\r\n{fields}Content-Range: bytes {first}-{last}/12\r\nContent-Length: {length}\r\n\r\n{part}")
    })
    .await
}

#[tokio::test]
async fn a_range_request_fills_the_cache_unless_the_body_is_too_large() {
    for (range, part, max, first, requests) in [
        ("0-", BODY, "12B", "stored", 1),
        ("0-\r\nIf-Range: \"a\"", BODY, "12B", "detail=filling", 2),
        ("2-7", "secret", "12B", "detail=filling", 2),
        ("0-", BODY, "11B", "detail=too-large", 5),
        ("2-7", "secret", "11B", "detail=too-large", 5),
    ] {
        let origin = with_ranges().await;
        let gateway = cached(&origin, json!({"max": max}));
        let mut client = gateway.client().await;
        for turn in 0..5 {
            let response = get(&mut client, "/video/mp4", &format!("Range: bytes={range}\r\n")).await;
            assert_eq!((response.status, &*response.body), (206, part), "{response:?}");
            assert!(turn > 0 || cache_status(&response).ends_with(first), "{response:?}");
        }
        assert_eq!(origin.count(), requests, "{range} {max}");
    }
}

#[tokio::test]
async fn only_a_type_that_a_policy_reads_loses_its_range() {
    let origin = with_ranges().await;
    let policy = json!({"type": "transform", "response": {"edit": {"remove": ["secret"]}}});
    let route = json!({"upstream": "u", "policies": ["edit"]});
    let gateway =
        cached_with(&origin, json!({}), &[(Kind::Policy, "edit", policy), (Kind::Route, "r", route)]);
    let mut client = gateway.client().await;
    let video = get(&mut client, "/video/mp4", "Range: bytes=2-7\r\n").await;
    assert_eq!((video.status, &*video.body, origin.count()), (206, "secret", 1));
    assert_eq!(header(&video.head, "accept-ranges"), Some("bytes"));
    let json = get(&mut client, "/application/json", "Range: bytes=2-7\r\n").await;
    assert_eq!((json.status, &*json.body), (200, "{}"));
}
