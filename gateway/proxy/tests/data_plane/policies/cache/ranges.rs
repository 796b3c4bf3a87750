//! Range requests, as video players send them.

use super::*;

const BODY: &str = r#"{"secret":1}"#;

/// A target that serves ranges. The path is the type of the body.
async fn with_ranges() -> Origin {
    Origin::with_response(|request| {
        let kind = request
            .head
            .split(' ')
            .nth(1)
            .unwrap()
            .trim_start_matches('/');
        let fields = format!(
            "Content-Type: {kind}\r\nETag: \"a\"\r\nCache-Control: max-age=60\r\n\
             Accept-Ranges: bytes\r\n"
        );
        let Some((first, last)) =
            header(&request.head, "range").and_then(|range| range[6..].split_once('-'))
        else {
            return format!("HTTP/1.1 200 OK\r\n{fields}Content-Length: 12\r\n\r\n{BODY}");
        };

        let first = first.parse().unwrap();
        let last = last.parse().unwrap_or(11);
        let part = &BODY[first..=last];
        let length = part.len();
        format!(
            "HTTP/1.1 206 Partial Content\r\n\
             {fields}Content-Range: bytes {first}-{last}/12\r\nContent-Length: {length}\r\n\
             \r\n{part}"
        )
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
            let response = get(
                &mut client,
                "/video/mp4",
                &format!("Range: bytes={range}\r\n"),
            )
            .await;
            assert_eq!(
                (response.status, &*response.body),
                (206, part),
                "{response:?}"
            );
            assert!(
                turn > 0 || cache_status(&response).ends_with(first),
                "{response:?}"
            );
        }
        assert_eq!(origin.count(), requests, "{range} {max}");
    }
}

#[tokio::test]
async fn only_a_type_that_a_policy_reads_loses_its_range() {
    let origin = with_ranges().await;
    let policy = json!({"type": "transform", "response": {"edit": {"remove": ["secret"]}}});
    let route = json!({"upstream": "u", "policies": ["edit"]});
    let gateway = cached_with(
        &origin,
        json!({}),
        &[(Kind::Policy, "edit", policy), (Kind::Route, "r", route)],
    );
    let mut client = gateway.client().await;
    let video = get(&mut client, "/video/mp4", "Range: bytes=2-7\r\n").await;
    assert_eq!(
        (video.status, &*video.body, origin.count()),
        (206, "secret", 1)
    );
    assert_eq!(header(&video.head, "accept-ranges"), Some("bytes"));
    for path in [
        "/application/json",
        "/application/octet-stream",
        "/text/plain",
    ] {
        let json = get(&mut client, path, "Range: bytes=2-7\r\n").await;
        assert_eq!((json.status, &*json.body), (200, "{}"), "{path}");
    }
}

/// A target that pages a list as PostgREST does. It takes any `Range` for the second row.
async fn with_pages() -> Origin {
    Origin::with_response(|request| {
        let row = u8::from(header(&request.head, "range").is_some());
        let status = if header(&request.head, "prefer").is_some() {
            "206 Partial Content"
        } else {
            "200 OK"
        };
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\n\
             Content-Range: {row}-{row}/*\r\n\
             Cache-Control: max-age=60\r\nContent-Length: 20\r\n\r\n\
             [{{\"n\":{row},\"secret\":1}}]"
        )
    })
    .await
}

/// Starts a gateway whose only policy removes secrets.
fn without_secrets(origin: &Origin) -> TestGateway {
    let policy = json!({"type": "transform", "response": {"edit": {"remove": ["[].secret"]}}});
    let route = json!({"upstream": "u", "policies": ["edit"]});
    cached_with(
        origin,
        json!({}),
        &[(Kind::Policy, "edit", policy), (Kind::Route, "r", route)],
    )
}

#[tokio::test]
async fn a_page_of_a_list_is_a_whole_document() {
    let origin = with_pages().await;
    let gateway = without_secrets(&origin);
    let mut client = gateway.client().await;
    for (headers, body, count) in [
        ("", r#"[{"n":0}]"#, 1),
        ("Range: 1-1\r\n", r#"[{"n":1}]"#, 2),
    ] {
        let page = get(
            &mut client,
            "/",
            &format!("Prefer: count=exact\r\n{headers}"),
        )
        .await;
        assert_eq!(
            (page.status, &*page.body, origin.count()),
            (206, body, count)
        );
    }
}

#[tokio::test]
async fn a_part_that_a_policy_must_read_does_not_reach_the_client() {
    for head in [
        "206 Partial Content\r\nContent-Type: application/json\r\nContent-Range: Bytes 1-12/14",
        "206 Partial Content\r\nContent-Type: multipart/byteranges; boundary=a",
    ] {
        let origin = Origin::with_response(move |_| {
            format!("HTTP/1.1 {head}\r\nContent-Length: 12\r\n\r\n{BODY}")
        })
        .await;
        let gateway = without_secrets(&origin);
        let mut client = gateway.client().await;
        for headers in ["", "Range: bytes=1-12\r\n", "Range: items=1-12\r\n"] {
            assert_eq!(
                get(&mut client, "/", headers).await.status,
                502,
                "{head} {headers}"
            );
        }
    }
}

#[tokio::test]
async fn a_page_of_a_list_is_not_stored_for_other_clients() {
    let origin = with_pages().await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for (headers, row, count) in [
        ("Range: 1-1\r\n", 1, 1),
        ("Range: bytes=1-1\r\n", 1, 2),
        ("", 0, 3),
        ("", 0, 3),
        ("Range: items=1-1\r\n", 1, 4),
        ("Prefer: count=exact\r\n", 0, 5),
        ("Range-Unit: items\r\n", 0, 6),
    ] {
        let page = get(&mut client, "/", headers).await;
        let want = format!(r#"[{{"n":{row},"secret":1}}]"#);
        assert_eq!((page.body, origin.count()), (want, count), "{headers}");
    }
}

#[tokio::test]
async fn a_part_with_the_status_200_is_fetched_again() {
    let origin = Origin::with_response(|request| {
        let (range, body) = match header(&request.head, "range") {
            Some(_) => ("Content-Range: bytes 1-12/14\r\n", BODY.to_owned()),
            None => ("", format!("[{BODY}]")),
        };
        format!(
            "HTTP/1.1 200 OK\r\n{range}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    })
    .await;
    let gateway = without_secrets(&origin);
    assert_eq!(
        get(&mut gateway.client().await, "/", "Range: bytes=1-12\r\n")
            .await
            .body,
        "[{}]"
    );
}
