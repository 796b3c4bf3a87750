//! The content coding `aws-chunked`, in which S3 clients upload objects. It has the syntax of
//! chunked transfer coding (RFC 9112, section 7.1), with signatures and a checksum.
//!
//! It is decoded like a compression. The lines around its chunks may contain no markup, because
//! applications that ignore the coding would read them.

use http::{HeaderMap, HeaderValue, header};

/// The minimum size of each chunk but the last, as in S3. It bounds the number of chunks.
const CHUNK_BYTES_MIN: usize = 8 << 10;
/// The maximum size of the line before a chunk, and of the trailers.
const METADATA_BYTES_MAX: usize = 1 << 10;

/// True if the headers announce this coding. Some clients omit it from `Content-Encoding`.
pub(super) fn is_announced(headers: &HeaderMap) -> bool {
    let digest = headers.get("x-amz-content-sha256");
    digest.is_some_and(|digest| digest.as_bytes().starts_with(b"STREAMING-"))
        || codings(headers).any(is_aws_chunked)
}

/// Returns the `Content-Encoding` of the object within the chunks, as the only header.
pub(super) fn object_headers(headers: &HeaderMap) -> HeaderMap {
    let others: Vec<&[u8]> = codings(headers)
        .filter(|coding| !is_aws_chunked(coding))
        .collect();
    let mut object_headers = HeaderMap::new();
    if !others.is_empty()
        && let Ok(value) = HeaderValue::from_bytes(&others.join(&b','))
    {
        object_headers.insert(header::CONTENT_ENCODING, value);
    }
    object_headers
}

fn codings(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers
        .get_all(header::CONTENT_ENCODING)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
}

fn is_aws_chunked(coding: &[u8]) -> bool {
    coding.eq_ignore_ascii_case(b"aws-chunked")
}

/// Returns the object within the chunks, or `None` if they are malformed. With `is_truncated`, the
/// body may end anywhere.
pub(super) fn decode(body: &[u8], is_truncated: bool) -> Option<Vec<u8>> {
    let mut object = Vec::with_capacity(body.len());
    let mut rest = body;
    let mut was_short = false;
    while let Some(line_end) = rest.iter().position(|byte| *byte == b'\n') {
        let (line, after_line) = rest.split_at(line_end + 1);
        let size = parse_size(line)?;
        if size == 0 {
            return is_metadata(after_line).then_some(object);
        }
        if was_short {
            return None;
        }
        was_short = size < CHUNK_BYTES_MIN;

        let (data, after_data) = after_line.split_at(size.min(after_line.len()));
        object.extend_from_slice(data);
        rest = match after_data {
            [b'\r', b'\n', next @ ..] => next,
            [] | [b'\r'] => &[],
            _ => return None,
        };
    }
    (is_truncated && is_metadata(rest)).then_some(object)
}

/// Parses a line such as `2000;chunk-signature=ad80`, with its line break.
fn parse_size(line: &[u8]) -> Option<usize> {
    if !is_metadata(line) {
        return None;
    }
    let line = std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?;
    let digits = line.split(';').next()?;
    usize::from_str_radix(digits, 16).ok()
}

/// True if the text can only be sizes, signatures and checksums. Rules don't see them, so they must
/// not hide a document from a target that ignores the coding.
fn is_metadata(text: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-=:;+/* \r\n".contains(byte);
    text.len() <= METADATA_BYTES_MAX && text.iter().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_body_has_the_beginning_of_the_object() {
        let first = "a".repeat(CHUNK_BYTES_MIN);
        let object = format!("{first}b\n");
        let body = format!(
            "2000;chunk-signature=ad80\r\n{first}\r\n2\r\nb\n\r\n\
             0\r\nx-amz-checksum-crc32:sOO8/Q==\r\n\r\n"
        );
        assert_eq!(decode(body.as_bytes(), false).unwrap(), object.as_bytes());
        for len in 0..body.len() {
            let beginning = decode(&body.as_bytes()[..len], true).unwrap();
            assert!(object.as_bytes().starts_with(&beginning), "{len}");
        }
    }

    #[test]
    fn nothing_can_hide_around_the_chunks() {
        for body in [
            "[\"a\"]",
            "1;<a/>\r\na\r\n0\r\n\r\n",
            "1\r\na<a/>\r\n0\r\n\r\n",
            "0\r\n<a/>\r\n\r\n",
            "1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
        ] {
            for is_truncated in [false, true] {
                assert_eq!(decode(body.as_bytes(), is_truncated), None, "{body:?}");
            }
        }
        assert_eq!(decode(b"2\r\na", false), None);
    }
}
