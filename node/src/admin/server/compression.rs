//! Decompresses request bodies with `Content-Encoding: zstd`, as `gwctl` sends them for uploads.

use std::io::{self, Read};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};

use super::{memory::BodyReservation, reply::ApiError};

/// The binary logarithm of the largest window, which is 8 MiB (RFC 9659, section 3).
const WINDOW_BITS: u32 = 23;
/// How many bytes are decompressed before they are counted, and other tasks get a turn.
const STEP_BYTES: u64 = 64 << 10;

/// Returns the body, decompressed if the headers say so. The result has at most `bytes_max`, and
/// `reservation` grows by its size.
pub(crate) async fn decompress(
    headers: &HeaderMap,
    body: Bytes,
    bytes_max: usize,
    reservation: &mut BodyReservation<'_>,
) -> Result<Bytes, ApiError> {
    let is_compressed = headers
        .get(header::CONTENT_ENCODING)
        .is_some_and(|coding| coding.as_bytes().eq_ignore_ascii_case(b"zstd"));
    if !is_compressed {
        return Ok(body);
    }

    let compressed_bytes = body.len();
    let mut decoder = zstd::Decoder::with_buffer(io::Cursor::new(body)).map_err(malformed)?;
    decoder.window_log_max(WINDOW_BITS).map_err(malformed)?;

    let mut plain = Vec::new();
    loop {
        let read = decoder.by_ref().take(STEP_BYTES).read_to_end(&mut plain);
        if read.map_err(malformed)? == 0 {
            return Ok(plain.into());
        }
        if plain.len() > bytes_max {
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too_large",
                format!("the body has more than {bytes_max} bytes after decompression"),
            ));
        }
        reservation.grow_to(compressed_bytes + plain.len()).await?;
        tokio::task::yield_now().await;
    }
}

fn malformed(error: io::Error) -> ApiError {
    ApiError::invalid(format!(
        "the body has Content-Encoding: zstd, but can't be decompressed: {error}"
    ))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures::FutureExt;
    use http::HeaderValue;

    use super::*;
    use crate::admin::server::memory::BodyMemory;

    const BYTES_MAX: usize = 1 << 20;

    fn zstd_headers() -> HeaderMap {
        HeaderMap::from_iter([(header::CONTENT_ENCODING, HeaderValue::from_static("zstd"))])
    }

    /// Returns a frame that does not declare its size.
    fn compress_zeros(bytes: usize, window_bits: u32) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_bits).unwrap();
        encoder.write_all(&vec![0; bytes]).unwrap();
        encoder.finish().unwrap()
    }

    /// Returns the decompressed body, or the detail of the refusal.
    async fn read(body: Vec<u8>) -> Result<Bytes, String> {
        let memory = BodyMemory::new(BYTES_MAX);
        let mut reservation = memory.empty_reservation();
        let result = decompress(&zstd_headers(), body.into(), BYTES_MAX, &mut reservation).await;
        result.map_err(|error| error.into_violations().unwrap_err())
    }

    #[tokio::test]
    async fn the_limit_of_a_body_applies_after_decompression() {
        let full = compress_zeros(BYTES_MAX, WINDOW_BITS);
        assert_eq!(read(full.clone()).await.unwrap(), vec![0; BYTES_MAX]);

        let bomb = full.repeat(10_000);
        assert!(bomb.len() < BYTES_MAX);
        for body in [compress_zeros(BYTES_MAX + 1, WINDOW_BITS), bomb] {
            assert_eq!(
                read(body).await.unwrap_err(),
                "the body has more than 1048576 bytes after decompression"
            );
        }
    }

    #[tokio::test]
    async fn a_broken_stream_or_a_large_window_is_refused() {
        let whole = compress_zeros(BYTES_MAX, WINDOW_BITS);
        for (case, body) in [
            ("truncated", whole[..whole.len() - 1].to_vec()),
            ("trailing bytes", [&whole[..], &b"trailing"[..]].concat()),
            ("not compressed", br#"{"chunks": []}"#.to_vec()),
            ("large window", compress_zeros(BYTES_MAX, WINDOW_BITS + 1)),
        ] {
            let detail = read(body).await.expect_err(case);
            assert!(detail.contains("can't be decompressed"), "{case}: {detail}");
        }
    }

    #[tokio::test]
    async fn decompressed_bytes_count_towards_the_memory_for_bodies() {
        let memory = BodyMemory::new(1_000);
        let mut reservation = memory.empty_reservation();
        let body = compress_zeros(BYTES_MAX, WINDOW_BITS);
        decompress(&zstd_headers(), body.into(), BYTES_MAX, &mut reservation)
            .await
            .unwrap();

        let mut next = memory.empty_reservation();
        assert!(next.grow_to(BYTES_MAX).now_or_never().is_none());
    }
}
