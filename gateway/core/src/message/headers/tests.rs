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
    let all = "connection keep-alive proxy-connection proxy-authenticate proxy-authorization te \
               transfer-encoding upgrade";
    for name in all.split(' ').map(HeaderName::from_static) {
        assert!(HOP_BY_HOP.contains(&name), "{name}");
    }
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

/// `h2` reads names with `from_lowercase`, and the gateway writes them to HTTP/1.1 unchecked.
#[test]
fn each_name_from_http2_is_valid_in_http1() {
    for byte in 0..=u8::MAX {
        let text = [b'a', byte, b'b'];
        if let Ok(name) = HeaderName::from_lowercase(&text) {
            assert!(HeaderName::from_bytes(&text).is_ok(), "{name}");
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
    let mut headers = map(&[("upgrade", "websocket")]);
    assert!(!clean_request(&mut headers, Trust::default()).upgrade);
    assert!(headers.is_empty());
}

#[test]
fn ambiguous_framing_of_responses_is_detected() {
    for (lines, is_ambiguous) in [
        (&[("content-length", "1")][..], false),
        (&[("transfer-encoding", "Chunked")], false),
        (&[], false),
        (&[("content-length", "1"), ("content-length", "1")], true),
        (&[("content-length", "+1")], true),
        (&[("content-length", "")], true),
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

#[test]
fn no_trailer_of_a_request_changes_its_caller_its_framing_or_its_meaning() {
    let dangerous = "authorization cache-control content-encoding content-length content-range \
                     content-type cookie expect host if-match if-modified-since if-none-match \
                     if-range if-unmodified-since max-forwards range trailer te upgrade \
                     proxy-authorization x-http-method-override x-consumer x.mine";
    for name in dangerous.split(' ') {
        let mut trailers = map(&[(name, "1"), ("x-mine", "1")]);
        clean_trailers(&mut trailers);
        assert_eq!(names(&trailers), ["x-mine"]);
    }
}

#[test]
fn connection_removes_the_headers_that_it_lists_unless_they_describe_the_message() {
    let lines = [
        ("connection", "X-Hop, Content-Encoding, Content-Type"),
        (
            "connection",
            "content-length, host, x-consumer, x-other-hop",
        ),
        ("content-encoding", "gzip"),
        ("content-length", "1"),
        ("content-type", "a/b"),
        ("host", "a"),
        ("x-hop", "1"),
        ("x-other-hop", "1"),
    ];
    let kept = ["content-encoding", "content-length", "content-type", "host"];
    let mut request = map(&lines);
    clean_request(&mut request, Trust::default());
    assert_eq!(names(&request), kept);

    for is_upgrade in [false, true] {
        let mut response = map(&lines);
        clean_response(&mut response, is_upgrade);
        assert_eq!(names(&response), kept);
    }
}

#[test]
fn an_upgrade_keeps_no_other_hop_by_hop_header() {
    let lines = [
        ("connection", "upgrade, x-hop"),
        ("keep-alive", "timeout=5"),
        ("proxy-authorization", "Basic YTpi"),
        ("transfer-encoding", "chunked"),
        ("upgrade", "websocket"),
        ("x-hop", "1"),
    ];
    let mut request = map(&lines);
    clean_request(&mut request, Trust::default());
    assert_eq!(names(&request), ["upgrade"]);

    let mut response = map(&lines);
    clean_response(&mut response, true);
    assert_eq!(names(&response), ["upgrade"]);
}

#[test]
fn the_findings_about_a_request_do_not_depend_on_the_headers_that_follow() {
    let none = HopInfo::default();
    for (line, want) in [
        (("te", "gzip"), none),
        (("x-auth-user", "1"), none),
        (
            ("te", "gzip, Trailers"),
            HopInfo {
                trailers: true,
                ..none
            },
        ),
        (
            ("x_mine", "1"),
            HopInfo {
                has_punctuation: true,
                ..none
            },
        ),
        (
            ("x-auth-token", "1"),
            HopInfo {
                has_exception: true,
                ..none
            },
        ),
        (
            ("x_auth_token", "1"),
            HopInfo {
                has_exception: true,
                has_punctuation: true,
                ..none
            },
        ),
    ] {
        let mut headers = map(&[line, ("x-last", "1")]);
        let is_exception = |name: &HeaderName| name.as_str().ends_with("token");
        let info = clean_request_into(
            &mut headers,
            Trust::default(),
            is_exception,
            &mut Vec::new(),
        );
        assert_eq!(info, want, "{line:?}");
    }
}

#[test]
fn a_response_is_cleaned_wherever_the_dangerous_header_is() {
    for name in ["content_length", "transfer.encoding", "keep-alive"] {
        let mut headers = map(&[("x-a", "1"), (name, "1"), ("x-b", "1")]);
        clean_response(&mut headers, false);
        assert_eq!(names(&headers), ["x-a", "x-b"]);
    }
}

#[test]
fn credentials_and_asserted_identities_identify_a_client() {
    for (name, is_identifying, is_for_all) in [
        ("authorization", true, false),
        ("cookie", true, false),
        ("x-api-key", true, false),
        ("x-consumer", true, true),
        ("remote-user", true, true),
        ("x-forwarded-for", false, true),
        ("via", false, true),
        ("traceparent", false, true),
        ("tracestate", false, true),
        ("sec-websocket-key", false, false),
        ("x-mine", false, false),
    ] {
        let name = HeaderName::from_static(name);
        assert_eq!(identifies_client(&name), is_identifying, "{name}");
        assert_eq!(is_for_every_target(&name), is_for_all, "{name}");
    }
}
