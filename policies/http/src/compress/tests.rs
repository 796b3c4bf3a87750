use std::{
    collections::VecDeque,
    io::Read,
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context as Cx, Poll, Wake, Waker},
};

use base::clock::Timestamp;
use bytes::Bytes;
use http::HeaderName;
use http_body::Frame;
use policy::{BodyError, message::BodyStream};
use proptest::prelude::*;
use testkit::respond;

use super::*;
use crate::KIT;

static GET: Method = Method::GET;
static HEAD: Method = Method::HEAD;

const ALL: &str = r#"{"type": "compress"}"#;

/// A body that yields these frames. `None` stands for a pause.
struct Script(VecDeque<Option<Frame<Bytes>>>);

impl Body for Script {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Cx<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.0.pop_front() {
            Some(Some(frame)) => Poll::Ready(Some(Ok(frame))),
            Some(None) => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }
}

impl BodyStream for Script {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        None
    }
}

fn data(bytes: &[u8]) -> Option<Frame<Bytes>> {
    Some(Frame::data(Bytes::copy_from_slice(bytes)))
}

fn response(kind: &'static str, script: Vec<Option<Frame<Bytes>>>) -> Response<ResponseBody> {
    let mut body = ResponseBody::empty();
    body.wrap(|_| Script(script.into()));
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Returns the response that a client gets for a request with these headers.
fn run(
    doc: &str,
    method: &'static Method,
    request: &[(HeaderName, &'static str)],
    response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    let prepare = |exchange: &mut Exchange<'_>| {
        exchange.method = method;
        for (name, value) in request {
            exchange
                .headers
                .try_append(name, HeaderValue::from_static(value))
                .unwrap();
        }
    };
    respond(&KIT.policy(doc).unwrap(), prepare, response)
}

fn compress_for(
    encodings: &'static str,
    response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    run(ALL, &GET, &[(header::ACCEPT_ENCODING, encodings)], response)
}

fn header_of<'r>(response: &'r Response<ResponseBody>, name: &str) -> &'r str {
    response
        .headers()
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

/// Returns the next frame, and polls until there is one.
fn next(body: &mut ResponseBody) -> Option<Result<Frame<Bytes>, BodyError>> {
    loop {
        if let Poll::Ready(frame) =
            Pin::new(&mut *body).poll_frame(&mut Cx::from_waker(Waker::noop()))
        {
            return frame;
        }
    }
}

/// Returns the complete body and its trailers.
fn read(response: Response<ResponseBody>) -> (Vec<u8>, Option<HeaderMap>) {
    let mut body = response.into_body();
    let mut all = Vec::new();
    let mut trailers = None;
    while let Some(frame) = next(&mut body) {
        match frame.unwrap().into_data() {
            Ok(data) => all.extend_from_slice(&data),
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    (all, trailers)
}

/// Decodes as much as possible. The end of the data may be missing.
fn decode(encoding: &str, bytes: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    let mut buffer = [0; 4096];
    let mut from: Box<dyn Read> = match encoding {
        "gzip" => Box::new(flate2::read::GzDecoder::new(bytes)),
        "br" => Box::new(brotli::Decompressor::new(bytes, 4096)),
        "zstd" => Box::new(zstd::stream::read::Decoder::new(bytes).unwrap()),
        _ => panic!("{encoding:?}"),
    };
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        all.extend_from_slice(&buffer[..count]);
    }
    all
}

/// Counts how often it is woken.
#[derive(Default)]
struct Woken(AtomicUsize);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn the_headers_match_the_compressed_body() {
    let full = || {
        let mut full = response("text/html", vec![data(&[b'a'; 5000])]);
        for (name, value) in [
            (header::CONTENT_LENGTH, "5000"),
            (header::ETAG, "\"abc\""),
            (header::ACCEPT_RANGES, "bytes"),
            (HeaderName::from_static("content-digest"), "sha-256=:x:"),
        ] {
            full.headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        full
    };
    let encoded = compress_for("gzip, br;q=0.9", full());
    for (name, value) in [
        ("content-encoding", "gzip"),
        ("content-length", ""),
        ("etag", "W/\"abc;compressed\""),
        ("accept-ranges", ""),
        ("content-digest", ""),
        ("vary", "accept-encoding"),
    ] {
        assert_eq!(header_of(&encoded, name), value, "{name}");
    }

    let (bytes, _) = read(encoded);
    assert!(bytes.len() < 100);
    assert_eq!(decode("gzip", &bytes), [b'a'; 5000]);
    // A client without compression gets the original response, with a `Vary` header for caches.
    let plain = run(ALL, &GET, &[], full());
    for (name, value) in [
        ("content-encoding", ""),
        ("content-length", "5000"),
        ("etag", "\"abc\""),
        ("vary", "accept-encoding"),
    ] {
        assert_eq!(header_of(&plain, name), value, "{name}");
    }

    let head = run(ALL, &HEAD, &[(header::ACCEPT_ENCODING, "gzip")], full());
    assert_eq!(
        (
            header_of(&head, "content-encoding"),
            header_of(&head, "vary")
        ),
        ("gzip", "accept-encoding")
    );
}

#[test]
fn unsuitable_responses_are_not_compressed() {
    let long = || response("text/html", vec![data(&[b'a'; 5000])]);
    let with = |name: HeaderName, value: &'static str| {
        let mut response = long();
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
        response
    };
    let of_status = |status: u16| {
        let mut response = long();
        *response.status_mut() = StatusCode::from_u16(status).unwrap();
        response
    };
    let small = || Response::new(ResponseBody::full(Bytes::from_static(b"small")));
    for (what, response) in [
        ("encoded", with(header::CONTENT_ENCODING, "br")),
        ("a part", with(header::CONTENT_RANGE, "bytes 0-1/2")),
        (
            "not to be changed",
            with(header::CACHE_CONTROL, "public, No-Transform"),
        ),
        ("an image", with(header::CONTENT_TYPE, "image/png")),
        (
            "of unknown type",
            Response::new(ResponseBody::full(Bytes::from(vec![b'a'; 5000]))),
        ),
        ("small", with(header::CONTENT_LENGTH, "1023")),
        ("a tunnel", of_status(101)),
        ("known to be small", {
            let mut response = small();
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html"));
            response
        }),
    ] {
        let encoding = response.headers().get(header::CONTENT_ENCODING).cloned();
        let left = compress_for("gzip", response);
        assert_eq!(
            left.headers().get(header::CONTENT_ENCODING),
            encoding.as_ref(),
            "{what}"
        );
        assert_eq!(header_of(&left, "vary"), "", "{what}");
    }
    assert_eq!(
        header_of(&compress_for("gzip", long()), "content-encoding"),
        "gzip"
    );
    assert_eq!(
        header_of(&compress_for("gzip", of_status(404)), "content-encoding"),
        "gzip"
    );
}

#[test]
fn revalidation_returns_the_etag_of_the_cached_response() {
    let unchanged = || {
        let mut response = Response::new(ResponseBody::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
            .headers_mut()
            .insert(header::ETAG, HeaderValue::from_static("\"abc\""));
        response
    };
    let asked = |tags| run(ALL, &GET, &[(header::IF_NONE_MATCH, tags)], unchanged());
    assert_eq!(
        header_of(&asked("\"x\", W/\"abc;compressed\""), "etag"),
        "W/\"abc;compressed\""
    );
    assert_eq!(header_of(&asked("\"abc\""), "etag"), "\"abc\"");
    assert_eq!(header_of(&asked("\"abc\""), "vary"), "accept-encoding");
}

#[test]
fn an_etag_with_utf_8_is_restored() {
    let marked = base::header_value::from_text("W/\"menü;compressed\"").unwrap();
    let mut request = HeaderMap::from_iter([(header::IF_NONE_MATCH, marked)]);
    assert!(restore_etags(&mut request));
    assert_eq!(request[header::IF_NONE_MATCH], "\"menü\"".as_bytes());
}

#[test]
fn available_data_is_sent_while_the_target_pauses() {
    for encoding in ["gzip", "br", "zstd"] {
        let events: [&[u8]; 2] = [b"data: one\n\n", b"data: two\n\n"];
        let script = vec![data(events[0]), None, None, data(events[1]), None, None];
        let response = compress_for(encoding, response("text/event-stream", script));
        assert_eq!(header_of(&response, "content-encoding"), encoding);

        let mut body = response.into_body();
        let mut all = Vec::new();
        for event in 1..=2 {
            // The first poll only gives the source a chance to deliver more.
            assert!(
                Pin::new(&mut body)
                    .poll_frame(&mut Cx::from_waker(Waker::noop()))
                    .is_pending()
            );

            let Poll::Ready(Some(Ok(frame))) =
                Pin::new(&mut body).poll_frame(&mut Cx::from_waker(Waker::noop()))
            else {
                panic!("event {event} is held back");
            };
            all.extend_from_slice(frame.data_ref().unwrap());
            assert_eq!(
                decode(encoding, &all),
                events[..event].concat(),
                "{encoding}"
            );
        }
    }
}

#[test]
fn compressing_a_long_body_lets_other_tasks_run() {
    let bytes: Vec<u8> = (0..1 << 20)
        .map(|at: u32| (at.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    let mut body = compress_for("gzip", response("text/plain", vec![data(&bytes)])).into_body();
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(woken.clone());
    let mut pending = 0;
    let mut all = Vec::new();
    loop {
        match Pin::new(&mut body).poll_frame(&mut Cx::from_waker(&waker)) {
            Poll::Pending => pending += 1,
            Poll::Ready(Some(frame)) => all.extend_from_slice(frame.unwrap().data_ref().unwrap()),
            Poll::Ready(None) => break,
        }
    }
    assert!(pending >= 31, "{pending} turns");
    assert_eq!(
        woken.0.load(Ordering::Relaxed),
        pending,
        "each pause wakes the task"
    );
    assert_eq!(decode("gzip", &all), bytes);
}

#[test]
fn trailers_and_errors_of_the_body_are_kept() {
    let mut trailers = HeaderMap::new();
    trailers.insert("x-sum", HeaderValue::from_static("7"));
    let script = vec![data(b"some text"), Some(Frame::trailers(trailers.clone()))];
    let (bytes, received) = read(compress_for("zstd", response("text/plain", script)));
    assert_eq!(
        (decode("zstd", &bytes), received),
        (b"some text".to_vec(), Some(trailers))
    );

    struct Broken;
    impl Body for Broken {
        type Data = Bytes;
        type Error = BodyError;
        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Cx<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
            Poll::Ready(Some(Err(BodyError::Encode(
                std::io::ErrorKind::BrokenPipe.into(),
            ))))
        }
    }

    impl BodyStream for Broken {
        fn inner(&mut self) -> Option<&mut ResponseBody> {
            None
        }
    }

    let mut broken = response("text/plain", vec![]);
    broken.body_mut().wrap(|_| Broken);
    let mut body = compress_for("zstd", broken).into_body();
    assert!(matches!(next(&mut body), Some(Err(_))));
}

#[test]
fn without_enough_memory_a_cheaper_encoding_or_none_is_used() {
    let settings = Settings {
        encodings: vec![Encoding::Br, Encoding::Gzip],
        levels: Levels::default(),
        types: Types::default_types(),
        min_size: 0,
        budgets: Arc::new(Budgets::new(1 << 20, 1)),
    };
    let settings = Arc::new(settings);
    let counts = &settings.budgets.0[0].counts;
    let hook = || {
        let accepted = settings.encodings.iter().copied().collect();
        Box::new(CompressResponse {
            settings: settings.clone(),
            accepted,
            is_head: false,
            has_compressed_copy: false,
        })
    };
    let facts = ResponseFacts {
        problem: None,
        reason: None,
        replaced: &[],
        id: &HeaderValue::from_static("id"),
        rates: &policy::support::RateLimits::standalone(),
        now: &|| Timestamp::EPOCH,
        memory: &testkit::MEMORY,
        worker: 0,
        is_from_policy: false,
        is_failure: false,
        has_recovered: Default::default(),
        log_fields: Default::default(),
    };
    let mut responses: Vec<_> = (0..3)
        .map(|_| response("text/plain", vec![data(b"text")]))
        .collect();
    for response in &mut responses {
        hook().respond(response, &facts);
    }

    let encodings: Vec<&str> = responses
        .iter()
        .map(|response| header_of(response, "content-encoding"))
        .collect();
    assert_eq!(encodings, ["gzip", "gzip", ""]);
    assert_eq!(counts.skipped.get(), 1);
    assert_eq!(read(responses.pop().unwrap()).0, b"text");

    drop(responses);
    let mut after = response("text/plain", vec![data(b"text")]);
    hook().respond(&mut after, &facts);
    assert_eq!(header_of(&after, "content-encoding"), "gzip");
}

#[test]
fn errors_name_their_field() {
    for (doc, paths) in [
        (
            r#"{"type": "compress", "encodings": []}"#,
            &["policies.p.encodings"][..],
        ),
        (
            r#"{"type": "compress", "encodings": ["br", "br"]}"#,
            &["policies.p.encodings[1]"],
        ),
        (
            r#"{"type": "compress", "encodings": ["deflate"]}"#,
            &["policies.p.encodings[0]"],
        ),
        (
            r#"{"type": "compress", "types": ["html"]}"#,
            &["policies.p.types[0]"],
        ),
        (
            r#"{"type": "compress", "min_size": "1MB"}"#,
            &["policies.p.min_size"],
        ),
        (
            r#"{"type": "compress", "levels": {"gzip": 0, "br": 11, "zstd": 22}}"#,
            &[
                "policies.p.levels.br",
                "policies.p.levels.gzip",
                "policies.p.levels.zstd",
            ],
        ),
    ] {
        let found: Vec<String> = KIT
            .policy(doc)
            .unwrap_err()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(found, paths, "{doc}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    #[ignore = "sweeps many cases: run `cargo xtask test`"]
    fn the_client_decodes_exactly_what_the_target_sent(
        pieces in proptest::collection::vec(
            proptest::option::weighted(
                0.8,
                proptest::collection::vec(prop_oneof![Just(b'a'), any::<u8>()], 0..6000),
            ),
            0..24,
        ),
        encoding in prop_oneof![Just("gzip"), Just("br"), Just("zstd")],
        has_length in any::<bool>(),
    ) {
        let all = pieces
            .iter()
            .flatten()
            .flatten()
            .copied()
            .collect::<Vec<u8>>();
        let script = pieces
            .iter()
            .map(|piece| piece.as_deref().and_then(data))
            .collect();
        let mut response = response("text/plain", script);
        if has_length {
            response
                .headers_mut()
                .insert(header::CONTENT_LENGTH, HeaderValue::from(all.len()));
        }
        let doc = r#"{"type": "compress", "min_size": 0}"#;
        let response = run(doc, &GET, &[(header::ACCEPT_ENCODING, encoding)], response);
        prop_assert_eq!(header_of(&response, "content-encoding"), encoding);
        prop_assert_eq!(decode(encoding, &read(response).0), all);
    }
}
