//! Compressed bodies. The first byte of the input selects the `Content-Encoding`.

use bytes::Bytes;
use gateway_core::message::decoding::decompress;
use http::HeaderValue;

/// Large enough for a result that is decompressed twice.
const BYTES_MAX: usize = 160 << 10;

pub(super) fn fuzz(data: &[u8]) {
    let Some((first, body)) = data.split_first() else {
        return;
    };
    let encoding = ["gzip", "deflate", "br", "zstd"][usize::from(*first) % 4];
    let encoding = HeaderValue::from_static(encoding);
    let whole = decompress(Some(&encoding), Bytes::copy_from_slice(body), BYTES_MAX).ok();
    assert!(
        whole.is_none_or(|body| body.len() <= BYTES_MAX),
        "the result is too large"
    );
}
