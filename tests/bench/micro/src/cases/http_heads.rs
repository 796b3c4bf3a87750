//! Parsing an HTTP/1.1 request head, cleaning headers, and writing a response head.

use std::hint::black_box;

use bytes::BytesMut;
use gateway_core::{
    message::{
        forwarded,
        h1::{
            encode::{self, Framing, Persistence},
            request::Reader,
        },
        headers::{self, Trust},
    },
    support::limits::Limits,
};
use http::{HeaderValue, StatusCode, Version};

use crate::{
    fixtures::{BROWSER_HEADERS, header_map},
    harness::Bench,
};

const RESPONSE_HEADERS: [(&str, &str); 8] = [
    ("date", "Sun, 29 Nov 2026 02:37:22 GMT"),
    ("server", "origin"),
    ("content-type", "application/json; charset=utf-8"),
    ("content-length", "1024"),
    ("cache-control", "no-cache, private"),
    ("etag", "\"33a64df551425fcc55e4d42a148795d9f25f89d4\""),
    ("vary", "accept-encoding, origin"),
    ("strict-transport-security", "max-age=31536000"),
];

pub(super) fn run(bench: &Bench) {
    let small = "GET /orders/17 HTTP/1.1\r\nHost: api.shop.example\r\n\r\n".to_owned();
    let lines = BROWSER_HEADERS
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .concat();
    let browser = format!("GET /orders/17?full=1 HTTP/1.1\r\n{lines}\r\n");
    for (name, head) in [
        ("read a small request head", small),
        ("read a browser's request head", browser),
    ] {
        let mut buf = BytesMut::new();
        let mut reader = Reader::default();
        let limits = Limits::default();
        bench.measure(name, || {
            buf.extend_from_slice(black_box(head.as_bytes()));
            let head = reader
                .read(&mut buf, &limits)
                .ok()
                .flatten()
                .expect("a valid head");
            (head.parts.headers.len(), head.keep_alive)
        });
    }

    let peer = HeaderValue::from_static("192.0.2.7");
    let usual = header_map(&BROWSER_HEADERS);
    let mut forged = usual.clone();
    forged.insert("x-forwarded-for", HeaderValue::from_static("203.0.113.9"));
    forged.insert(
        "connection",
        HeaderValue::from_static("keep-alive, x-trace"),
    );
    for (name, request) in [
        ("clean a request", usual),
        ("clean a request with headers to drop", forged),
    ] {
        bench.measure_with(
            name,
            || request.clone(),
            |request| {
                headers::clean_request(request, Trust::default());
                forwarded::add(
                    request,
                    &peer,
                    forwarded::Overrides::default(),
                    None,
                    Version::HTTP_11,
                    false,
                )
            },
        );
    }

    let response = header_map(&RESPONSE_HEADERS);
    bench.measure_with(
        "clean a response",
        || response.clone(),
        |response| {
            let is_valid = !headers::has_ambiguous_framing(response);
            headers::clean_response(response, false);
            is_valid
        },
    );

    let mut out = Vec::with_capacity(4096);
    bench.measure("write a response head", || {
        out.clear();
        let out = black_box(&mut out);
        let response = black_box(&response);
        encode::response(
            out,
            StatusCode::OK,
            response,
            Framing::Length(1024),
            Persistence::Implied,
            None,
        );
    });
}
