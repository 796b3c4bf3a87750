//! Requests for a gRPC service, and its responses, as the policy `transcode` converts them.
//!
//! A request is its path and query, a line break, and its body. Each input is also parsed as a
//! response message, as a message stream, and as error details.

use std::sync::LazyLock;

use serde::de::IgnoredAny;
use serde_json::Value;
use transcode::{
    Call, ConversionBudget, Format, InvalidReply, Match, Options, Schema, Style, UnknownNames,
    fuzzing,
};

const BYTES_MAX: usize = 1 << 20;
const WORK_MAX: usize = 1 << 24;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files: [(&str, &str); 2] = [
        ("shop.proto", include_str!("transcode/shop.proto")),
        ("old.proto", include_str!("transcode/old.proto")),
    ];
    Schema::compile(&files).expect("the files are valid")
});

pub(super) fn fuzz(data: &[u8]) {
    check_request(data);
    for path in ["/items", "/tags/1"] {
        check_message(&find_call(path), data, path == "/items");
    }
    let _ = to_json(&find_call("/files"), &frame(data), false, usize::MAX);
    let copy = find_call("/copy");
    let whole = to_json(&copy, data, false, usize::MAX);
    let parts = to_json(&copy, data, false, 3);
    assert_eq!(
        whole.ok(),
        parts.ok(),
        "the result does not depend on packet boundaries"
    );
    let _ = SCHEMA.status(3, "", Some(data), Style::default());
}

fn check_request(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let target = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let body = lines.next().unwrap_or_default();
    for method in ["GET", "POST", "PATCH"] {
        let Match::Call(call) = SCHEMA.find(method, path) else {
            continue;
        };
        let mut options = Options {
            unknown_query: UnknownNames::Ignore,
            ..Options::default()
        };
        if method == "PATCH" {
            options.unknown_members = UnknownNames::Ignore;
        }
        let Some(frames) = to_frames(&call, query, body, options).filter(|_| path != "/files")
        else {
            continue;
        };

        let copy = find_call("/copy");
        if let Ok(json) = to_json(&copy, &frames, false, usize::MAX) {
            assert!(
                serde_json::from_slice::<IgnoredAny>(&json).is_ok(),
                "messages become JSON"
            );
        }
        if path == "/items"
            && let Some(expected) = fuzzing::from_json(&call, body)
        {
            let read = |message| parse(&fuzzing::to_json(&call, message, false)?);
            let both = read(&frames[5..]).zip(read(&expected));
            assert!(
                both.as_ref().is_none_or(|(own, other)| own == other),
                "the messages differ: {both:?}"
            );
        }
    }
}

/// Converts one message of a response, with and without default values. With `is_whole`, the JSON
/// is the whole message, and is compared with the output of prost-reflect.
pub(super) fn check_message(call: &Call, message: &[u8], is_whole: bool) {
    for has_defaults in [false, true] {
        let Ok(json) = to_json(call, &frame(message), has_defaults, usize::MAX) else {
            continue;
        };
        assert!(
            serde_json::from_slice::<IgnoredAny>(&json).is_ok(),
            "a message becomes JSON"
        );

        // prost-reflect writes NaN and infinity as `null` in a `FloatValue` or `DoubleValue`.
        let is_finite = !json.windows(3).any(|word| word == b"NaN" || word == b"Inf");
        if is_whole
            && is_finite
            && let Some(expected) = fuzzing::to_json(call, message, has_defaults)
        {
            let both = parse(&json).zip(parse(&expected));
            assert!(
                both.as_ref().is_none_or(|(own, other)| own == other),
                "the JSON differs: {both:?}"
            );
        }
    }
}

fn parse(json: &[u8]) -> Option<Value> {
    serde_json::from_slice(json).ok()
}

fn find_call(path: &str) -> Call {
    match SCHEMA.find("POST", path) {
        Match::Call(call) => call,
        other => panic!("{path}: {other:?}"),
    }
}

fn frame(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("inputs are short");
    [&[0], &length.to_be_bytes()[..], message].concat()
}

fn to_frames(call: &Call, query: &str, body: &[u8], options: Options) -> Option<Vec<u8>> {
    let budget = ConversionBudget {
        work: WORK_MAX,
        bytes: BYTES_MAX,
        meter: &mut |_| true,
    };
    call.request(query, "application/json", body, options, budget)
        .ok()
}

/// Converts a response that arrives in chunks of `size` bytes.
fn to_json(
    call: &Call,
    frames: &[u8],
    has_defaults: bool,
    size: usize,
) -> Result<Vec<u8>, InvalidReply> {
    let mut reply = call.reply(
        Format::List,
        Style {
            has_defaults,
            ..Style::default()
        },
        BYTES_MAX,
    );
    let mut json = Vec::new();
    for part in frames.chunks(size) {
        reply.push(part);
        while reply.is_ready() {
            json.extend(reply.convert(ConversionBudget {
                work: WORK_MAX,
                bytes: BYTES_MAX,
                meter: &mut |_| true,
            })?);
        }
    }
    json.extend(reply.finish()?);
    Ok(json)
}
