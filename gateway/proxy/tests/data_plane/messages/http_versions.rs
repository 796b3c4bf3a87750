//! Unusual requests over HTTP/1.1 and HTTP/2 get the same response, and the target receives the
//! same request.

use crate::support::{
    Client, TestGateway,
    frame_client::{FrameClient, start_with_routes},
    frames::{
        self, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PROTOCOL_ERROR, RST_STREAM, fields,
        frame,
    },
    header,
    recorder::{RecordedRequest, Recorder},
    settings, start_with_upstream, status,
    tcp::to,
    unused_address, with_timeout,
};
use tokio::io::AsyncWriteExt;

/// A request that can be sent over both versions.
#[derive(Clone, Copy)]
struct UnusualRequest {
    method: &'static str,
    path: &'static str,
    host: &'static str,
    headers: &'static [(&'static str, &'static str)],
}

const PLAIN: UnusualRequest = UnusualRequest {
    method: "GET",
    path: "/",
    host: "a.example",
    headers: &[],
};

fn path(path: &'static str) -> UnusualRequest {
    UnusualRequest { path, ..PLAIN }
}

fn method(method: &'static str, path: &'static str) -> UnusualRequest {
    UnusualRequest {
        method,
        path,
        ..PLAIN
    }
}

fn host(host: &'static str) -> UnusualRequest {
    UnusualRequest { host, ..PLAIN }
}

fn headers(headers: &'static [(&'static str, &'static str)]) -> UnusualRequest {
    UnusualRequest { headers, ..PLAIN }
}

/// The request line and the headers that a target received.
type Received = (String, Vec<(String, Vec<u8>)>);
/// The status of the response, and the requests that the target received.
type Outcome = (String, Vec<Received>);

async fn over_http1(gateway: &TestGateway, target: &Recorder, odd: UnusualRequest) -> Outcome {
    let mut text = format!(
        "{} {} HTTP/1.1\r\nHost: {}\r\n",
        odd.method, odd.path, odd.host
    );
    for (name, value) in odd.headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    let response = gateway.send(text + "Connection: close\r\n\r\n").await;
    (status(&response).to_owned(), received(target))
}

async fn over_http2(gateway: &TestGateway, target: &Recorder, odd: UnusualRequest) -> Outcome {
    let mut io = Client::connect(gateway.inner.address())
        .await
        .0
        .into_inner();
    frames::greet(&mut io).await;

    let pseudo = [
        (":method", odd.method),
        (":scheme", "http"),
        (":path", odd.path),
        (":authority", odd.host),
    ];
    let all = [fields(&pseudo), fields(odd.headers)].concat();
    io.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &all))
        .await
        .unwrap();

    let status = loop {
        let frame = with_timeout(frames::next(&mut io))
            .await
            .expect("there is an answer");
        match frame.kind {
            HEADERS => break status_of(&frame),
            // The reaction to a malformed request (RFC 9113, section 8.1.1).
            RST_STREAM | GOAWAY if frame.code() == Some(PROTOCOL_ERROR) => break "400".to_owned(),
            RST_STREAM | GOAWAY => panic!("{frame:?}"),
            _ => {}
        }
    };
    (status, received(target))
}

/// The status in the first field of a response (RFC 7541, appendix A).
fn status_of(frame: &Frame) -> String {
    let fixed = ["200", "204", "206", "304", "400", "404", "500"];
    match frame.payload[..] {
        [indexed @ 0x88..=0x8e, ..] => fixed[usize::from(indexed - 0x88)].to_owned(),
        // A literal for the name `:status`, in Huffman code, in which the digits 0 to 2 have 5
        // bits.
        [_, length, ref rest @ ..] if length & 0x80 != 0 => {
            let bits = rest[..4]
                .iter()
                .fold(0, |bits, byte| bits << 8 | u32::from(*byte));
            let mut left = 32;
            let digits = (0..3).map(|_| {
                let five = bits >> (left - 5) & 31;
                left -= if five < 3 { 5 } else { 6 };
                let digit = if five < 3 {
                    five
                } else {
                    (bits >> left & 63) - 0b01_1001 + 3
                };
                char::from_digit(digit, 10).unwrap()
            });
            digits.collect()
        }
        [_, 3, a, b, c, ..] => String::from_utf8(vec![a, b, c]).unwrap(),
        _ => panic!("{frame:?}"),
    }
}

/// The requests that the target received, without the headers `Via` and `X-Request-Id`, which
/// always differ.
fn received(target: &Recorder) -> Vec<Received> {
    let one = |seen: RecordedRequest| {
        let mut headers = seen.headers();
        headers.retain(|(name, _)| !["via", "x-request-id"].contains(&&*name.to_ascii_lowercase()));
        for (name, _) in &mut headers {
            name.make_ascii_lowercase();
        }
        headers.sort();
        (seen.line(), headers)
    };
    target.take().into_iter().map(one).collect()
}

async fn start_gateway() -> (Recorder, TestGateway) {
    let target = Recorder::start().await;
    let mut settings = settings();
    settings.options.http2_plain = true;
    let gateway = start_with_upstream(
        settings,
        serde_json::json!({"targets": [{"address": target.address.to_string()}]}),
    );
    (target, gateway)
}

#[tokio::test]
async fn unusual_requests_are_treated_alike() {
    let (target, gateway) = start_gateway().await;
    let mut different = Vec::new();
    for (want, odd) in [
        ("200", PLAIN),
        ("200", path("//a/./b/../c?d=/../e")),
        ("200", path("/a;b=c/d")),
        ("200", path("/a?b?c")),
        ("200", path("/?")),
        ("200", path("/a|b{c}")),
        ("200", path("/a^b")),
        ("400", path("/..;/a")),
        ("400", path("/a b")),
        ("400", path("/a\tb")),
        ("400", path("/a\\b")),
        ("400", path("/a\u{7f}")),
        ("200", path("/\u{e9}")),
        ("200", path("/?\u{e9}")),
        ("400", path("/%2f")),
        ("400", path("/%zz")),
        ("400", path("a")),
        ("400", path("?a")),
        ("400", path("*")),
        ("400", path("http://b.example/")),
        ("200", method("OPTIONS", "*")),
        ("400", method("get", "/")),
        ("200", method("TRACE", "/")),
        ("200", method("M-SEARCH", "/")),
        ("400", method("G(T", "/")),
        ("400", method("", "/")),
        ("400", method("CONNECT", "/")),
        ("200", host("A.Example:80")),
        ("200", host("a.example.")),
        ("200", host("[::1]:8080")),
        ("400", host("")),
        ("400", host("a..b")),
        ("400", host("u@a.example")),
        ("400", host("a.example:99999")),
        ("400", host("a.example/b")),
        ("400", host("a.example, b.example")),
        (
            "200",
            headers(&[("x-a", "b\tc"), ("x-a", ""), ("x_a", "1")]),
        ),
        ("200", headers(&[("x-a", "\u{e9}")])),
        ("400", headers(&[("x-a", "b\u{1}")])),
        ("400", headers(&[("x-a", "b\u{7f}")])),
        ("400", headers(&[("x a", "b")])),
        ("200", headers(&[("x-a", "b c")])),
        ("400", headers(&[("", "b")])),
        ("200", headers(&[("cookie", "a=1; b=2")])),
        (
            "400",
            headers(&[("host", "a.example"), ("host", "b.example")]),
        ),
        ("400", headers(&[("a\"b", "1")])),
        ("200", headers(&[("te", "trailers")])),
        (
            "200",
            headers(&[("x-consumer", "root"), ("x-forwarded-for", "10.0.0.1")]),
        ),
        ("417", headers(&[("expect", "miracles")])),
        ("200", headers(&[("content-length", "0")])),
        ("400", headers(&[("content-length", "+0")])),
        (
            "400",
            headers(&[("content-length", "0"), ("content-length", "0")]),
        ),
        ("400", headers(&[("content-length", "0, 0")])),
    ] {
        let http1 = over_http1(&gateway, &target, odd).await;
        let http2 = over_http2(&gateway, &target, odd).await;
        if http1 != http2 || http1.0 != want {
            let UnusualRequest {
                method,
                path,
                host,
                headers,
            } = odd;
            different.push(format!(
                "{method} {path:?} {host} {headers:?}: {want}, {http1:?}, {http2:?}"
            ));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

/// In HTTP/1.1, `x-a: b` and `x-a:  b ` have the same value. In HTTP/2, the spaces would hide the
/// value from routes and policies.
#[tokio::test]
async fn over_http2_a_value_has_no_white_space_around_it() {
    let (target, gateway) = start_gateway().await;
    for value in [" b", "b ", "b\t", " "] {
        let odd = UnusualRequest {
            headers: Box::leak(Box::new([("x-a", value)])),
            ..PLAIN
        };
        let (status, received) = over_http1(&gateway, &target, odd).await;
        let header = received[0]
            .1
            .iter()
            .find(|(name, _)| name == "x-a")
            .unwrap();
        assert_eq!((&*status, &*header.1), ("200", value.trim().as_bytes()));
        assert_eq!(
            over_http2(&gateway, &target, odd).await,
            ("400".to_owned(), Vec::new()),
            "{value:?}"
        );
    }
}

/// The crate `http` removes everything after a `#` from the path before the gateway sees it.
/// Routes, policies and the target all see the same path.
#[tokio::test]
async fn over_http2_a_fragment_is_cut_off_before_the_request_is_routed() {
    let (target, gateway) = start_gateway().await;
    for (sent, forwarded) in [
        ("/a#b", "GET /a HTTP/1.1"),
        ("/a?b#/../c", "GET /a?b HTTP/1.1"),
        ("/a#?b", "GET /a HTTP/1.1"),
        ("/a/../b#/../c", "GET /b HTTP/1.1"),
    ] {
        assert_eq!(
            over_http1(&gateway, &target, path(sent)).await,
            ("400".to_owned(), Vec::new()),
            "{sent}"
        );
        let (status, received) = over_http2(&gateway, &target, path(sent)).await;
        assert_eq!((&*status, &*received[0].0), ("200", forwarded), "{sent}");
    }
}

/// For HTTP/1.1, the parser already enforces these limits.
#[tokio::test]
async fn over_http2_the_headers_and_the_encoded_target_are_limited_too() {
    let target = Recorder::start().await;
    let mut settings = settings();
    settings.limits.headers_max = 3;
    settings.limits.target_bytes_max = 10;
    let gateway = start_with_routes(settings, to(&[target.address]));
    for (want, odd) in [
        // `Host` is the third header.
        ("200", headers(&[("a", "1"), ("a", "2")])),
        ("431", headers(&[("a", "1"), ("a", "2"), ("a", "3")])),
        ("200", path("/2345?7890")),
        ("414", path("/2345?78901")),
        ("414", path("/\u{e9}\u{e9}")),
    ] {
        let (status, received) = over_http2(&gateway, &target, odd).await;
        assert_eq!(
            (&*status, received.len()),
            (want, usize::from(want == "200")),
            "{} {:?}",
            odd.path,
            odd.headers
        );
    }
}

#[tokio::test]
async fn a_response_of_the_gateway_to_head_has_no_body() {
    let gateway = start_with_routes(settings(), to(&[unused_address()]));
    let response = gateway
        .send("HEAD /own HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(header(&response, "content-length"), Some("3"));
    assert!(response.ends_with("\r\n\r\n"), "{response}");

    let mut client = FrameClient::connect(&gateway).await;
    let stream = client.open("HEAD", "/own").await;
    let ended = client.ended(stream).await;
    assert_eq!((ended.status(), ended.body.len()), (Some(200), 0));
}
