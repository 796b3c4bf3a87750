//! Compressed bodies, and bodies in other charsets. The first byte of the input selects the
//! `Content-Encoding`, or the `Content-Type` if its highest bit is set.

use bytes::Bytes;
use gateway_core::message::decoding::{BodyEncoding, DecodeError, Decompression, decompress};
use http::{HeaderMap, HeaderValue, header};

/// Large enough for a result that is decompressed twice.
const BYTES_MAX: usize = 160 << 10;
/// Small enough for a short text to exceed it.
const TEXT_BYTES_MAX: usize = 256;

const COMPRESSIONS: [&str; 4] = ["gzip", "deflate", "br", "zstd"];
const CONTENT_TYPES: [&str; 4] = [
    "text/xml",
    "text/xml; charset=latin1",
    "text/xml; charset=\"utf-16\"",
    "text/xml; charset=shift_jis",
];

pub(super) fn fuzz(data: &[u8]) {
    let Some((first, body)) = data.split_first() else {
        return;
    };
    let body = Bytes::copy_from_slice(body);
    let index = usize::from(*first) % 4;
    if *first < 0x80 {
        check_compression(COMPRESSIONS[index], &body);
    } else {
        check_charset(CONTENT_TYPES[index], body);
    }
}

fn check_compression(name: &'static str, body: &Bytes) {
    let name = HeaderValue::from_static(name);
    let whole = decompress(Some(&name), body.clone(), BYTES_MAX);

    let encoding =
        BodyEncoding::from_headers(&HeaderMap::from_iter([(header::CONTENT_ENCODING, name)]));
    let start = || encoding.decompression(body.clone(), BYTES_MAX);
    let is_truncated = body.len().is_multiple_of(2);
    let partial = finish(start().partial(is_truncated));
    let Ok(whole) = whole else { return };
    assert!(whole.len() <= BYTES_MAX, "the result is too large");

    assert!(
        is_truncated || partial.as_ref() == Ok(&whole),
        "a partial decompression gives another result"
    );
    if let Ok(strict) = finish(start().strict()) {
        assert_eq!(strict, whole, "a strict decompression gives another result");
    }
}

fn finish(mut decompression: Decompression) -> Result<Bytes, DecodeError> {
    loop {
        if let Some(body) = decompression.step()? {
            return Ok(body);
        }
    }
}

fn check_charset(content_type: &'static str, body: Bytes) {
    let content_type = HeaderValue::from_static(content_type);
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, content_type)]);
    // A body that needs no conversion is returned whatever its size.
    let bytes_max = TEXT_BYTES_MAX.max(body.len());
    if let Ok(text) = BodyEncoding::from_headers(&headers).decode_xml(body, bytes_max) {
        assert!(text.len() <= bytes_max, "the text is too large");
    }
}
