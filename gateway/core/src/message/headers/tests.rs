//! Tests of the headers and trailers that are removed from requests and responses.

use super::*;

const ALL: Trust = Trust {
    addresses: true,
    identity: true,
};

fn map(lines: &[(&'static str, &'static str)]) -> HeaderMap {
    let line = |(name, value): &(&'static str, &'static str)| {
        (
            HeaderName::from_static(name),
            HeaderValue::from_static(value),
        )
    };
    lines.iter().map(line).collect()
}

fn names(headers: &HeaderMap) -> Vec<&str> {
    let mut names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
    names.sort_unstable();
    names
}

#[test]
fn new_values_replace_the_old_ones_in_any_order() {
    let mut headers = map(&[("x-a", "old"), ("x-b", "old"), ("x-c", "old")]);
    let value = HeaderValue::from_static;
    let new = [("x-a", "1"), ("x-b", "2"), ("x-a", "3")];
    replace(
        &mut headers,
        new.map(|(name, text)| (HeaderName::from_static(name), value(text))),
    );

    let values = |name| {
        headers
            .get_all(name)
            .iter()
            .map(|value| value.to_str().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(values("x-a"), ["1", "3"]);
    assert_eq!((values("x-b"), values("x-c")), (vec!["2"], vec!["old"]));
}

#[test]
fn hop_by_hop_headers_are_recognised() {
    assert!(HOP_BY_HOP.iter().all(is_hop_by_hop));
    assert!(
        !is_hop_by_hop(&header::HOST) && !is_hop_by_hop(&HeaderName::from_static("keep-alives"))
    );
}

#[test]
fn hop_by_hop_headers_are_removed() {
    let mut headers = map(&[
        ("connection", "close, X-Mine,keep-alive"),
        ("connection", "authorization"),
        ("x-mine", "1"),
        ("authorization", "secret"),
        ("keep-alive", "timeout=5"),
        ("proxy-connection", "keep-alive"),
        ("te", "gzip, trailers"),
        ("upgrade", "h2c"),
        ("expect", "100-continue"),
        ("accept", "*/*"),
    ]);
    assert_eq!(
        clean_request(&mut headers, Trust::default()),
        HopInfo {
            trailers: true,
            ..HopInfo::default()
        }
    );
    assert_eq!(names(&headers), ["accept"]);
}

#[test]
fn hop_by_hop_headers_are_removed_in_every_combination() {
    for present in 0..1_u32 << HOP_BY_HOP.len() {
        let mut request = map(&[("accept", "*/*")]);
        for (_, name) in HOP_BY_HOP
            .iter()
            .enumerate()
            .filter(|(at, _)| (present >> *at) & 1 == 1)
        {
            request.insert(name, HeaderValue::from_static("close"));
        }

        let mut response = request.clone();
        let has_challenge = response.contains_key(header::PROXY_AUTHENTICATE);
        clean_request(&mut request, Trust::default());
        assert_eq!(names(&request), ["accept"], "{present:b}");

        clean_response(&mut response, false);
        assert_eq!(
            response.remove(header::PROXY_AUTHENTICATE).is_some(),
            has_challenge,
            "{present:b}"
        );
        assert_eq!(names(&response), ["accept"], "{present:b}");
    }
}

#[test]
fn only_100_continue_can_be_expected() {
    for (lines, more) in [
        (&[("expect", "100-Continue")][..], false),
        (
            &[("expect", "100-continue"), ("expect", "100-continue")],
            false,
        ),
        (&[("expect", "200-ok")], true),
        (&[("expect", "100-continue, x")], true),
        (&[("expect", "100-continue"), ("expect", "x")], true),
        (&[("expect", "")], true),
    ] {
        let mut headers = map(lines);
        assert_eq!(
            clean_request(&mut headers, Trust::default()).has_unknown_expectation,
            more,
            "{lines:?}"
        );
        assert!(headers.is_empty());
    }
}

#[test]
fn connection_can_not_remove_important_headers() {
    let mut headers = map(&[
        (
            "connection",
            "x-forwarded-for, content-length, host, x-request-id, forwarded",
        ),
        ("x-forwarded-for", "192.0.2.1"),
        ("x-request-id", "1"),
        ("forwarded", "for=192.0.2.1"),
        ("host", "a"),
        ("content-length", "1"),
    ]);
    clean_request(&mut headers, ALL);
    assert_eq!(
        names(&headers),
        [
            "content-length",
            "forwarded",
            "host",
            "x-forwarded-for",
            "x-request-id"
        ]
    );
}

#[test]
fn protected_headers_are_removed_in_every_spelling() {
    let lines = [
        ("x-forwarded-for", "1"),
        ("x_forwarded_for", "1"),
        ("x-forwarded.proto", "1"),
        ("forwarded", "1"),
        ("x-real-ip", "1"),
        ("x.consumer", "1"),
        ("x_auth_user", "1"),
        ("content_length", "1"),
        ("transfer.encoding", "1"),
        ("transfer~encoding", "1"),
        ("x'auth|user", "1"),
        ("x_mine", "1"),
        ("x-mine", "1"),
    ];
    let mut headers = map(&lines);
    clean_request(&mut headers, Trust::default());
    assert_eq!(names(&headers), ["x-mine", "x_mine"]);

    let mut headers = map(&lines);
    clean_request(&mut headers, ALL);
    assert_eq!(
        names(&headers),
        [
            "forwarded",
            "x-forwarded-for",
            "x-mine",
            "x-real-ip",
            "x_mine"
        ]
    );
}

#[test]
fn dangerous_request_trailers_are_removed() {
    let mut trailers = map(&[
        ("connection", "x-mine"),
        ("content-length", "1"),
        ("forwarded", "for=192.0.2.1"),
        ("host", "b"),
        ("trailer", "x-mine"),
        ("transfer-encoding", "chunked"),
        ("authorization", "Basic YWRtaW46"),
        ("cookie", "session=1"),
        ("remote-user", "admin"),
        ("remote_user", "admin"),
        ("x_mine", "1"),
        ("x-mine", "1"),
    ]);
    clean_trailers(&mut trailers);
    assert_eq!(names(&trailers), ["x-mine"]);
}

#[test]
fn dangerous_response_trailers_are_removed() {
    let mut trailers = map(&[
        ("connection", "x-mine"),
        ("transfer-encoding", "chunked"),
        ("content-length", "1"),
        ("trailer", "x-mine"),
        ("grpc-status", "0"),
        ("x-request-id", "1"),
    ]);
    clean_response_trailers(&mut trailers);
    assert_eq!(names(&trailers), ["grpc-status", "x-request-id"]);
}

#[test]
fn a_name_from_http2_stays_exactly_if_it_is_valid_in_http1() {
    for byte in 0..=u8::MAX {
        let text = [b'a', byte, b'b'];
        let Ok(name) = HeaderName::from_lowercase(&text) else {
            continue;
        };
        for clean in [remove_invalid_names, clean_response_trailers] {
            let mut headers = HeaderMap::from_iter([(name.clone(), HeaderValue::from(1))]);
            clean(&mut headers);
            assert_eq!(
                headers.contains_key(&name),
                HeaderName::from_bytes(&text).is_ok(),
                "{name}"
            );
        }
    }
}

#[test]
fn headers_that_resemble_framing_headers_are_removed() {
    let mut headers = map(&[
        ("content-length", "1"),
        ("content_length", "2"),
        ("transfer_encoding", "chunked"),
        ("transfer.encoding", "chunked"),
        ("transfer-encodings", "x"),
        ("x_host", "kept"),
    ]);
    clean_response(&mut headers, false);
    assert_eq!(
        names(&headers),
        ["content-length", "transfer-encodings", "x_host"]
    );
}

#[test]
fn an_upgrade_needs_both_headers() {
    let mut headers = map(&[("connection", "Upgrade"), ("upgrade", "websocket")]);
    assert!(clean_request(&mut headers, Trust::default()).upgrade);
    assert_eq!(names(&headers), ["upgrade"]);
    let mut headers = map(&[("connection", "upgrade")]);
    assert!(!clean_request(&mut headers, Trust::default()).upgrade);
}

#[test]
fn ambiguous_framing_of_responses_is_detected() {
    for (lines, is_ambiguous) in [
        (&[("content-length", "1")][..], false),
        (&[("transfer-encoding", "Chunked")], false),
        (&[], false),
        (&[("content-length", "1"), ("content-length", "1")], true),
        (&[("content-length", "+1")], true),
        (&[("content-length", "1, 1")], true),
        (&[("transfer-encoding", "gzip, chunked")], true),
        (
            &[
                ("transfer-encoding", "chunked"),
                ("transfer-encoding", "chunked"),
            ],
            true,
        ),
        (
            &[("transfer-encoding", "chunked"), ("content-length", "1")],
            true,
        ),
    ] {
        assert_eq!(
            has_ambiguous_framing(&map(lines)),
            is_ambiguous,
            "{lines:?}"
        );
    }
}
