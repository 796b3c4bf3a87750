//! Serves range requests from a stored response (RFC 9110, section 14).

use std::ops::Range;

use http::{HeaderMap, header};

use crate::{single::single, update::is_strong};

/// The answer to a request for a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The client gets the whole body.
    Whole,
    /// The client gets these bytes, with the status 206.
    Bytes(Range<u64>),
    /// The range lies outside the body; the client gets a 416.
    Unsatisfiable,
}

/// Returns the part of a stored body of this length that the client asks for. Several ranges get
/// the whole body.
#[must_use]
pub fn requested(request: &HeaderMap, response: &HeaderMap, length: u64) -> Part {
    let Some(line) = single(request.get_all(header::RANGE)) else {
        return Part::Whole;
    };
    if let Some(condition) = request.get(header::IF_RANGE) {
        // `If-Range` needs a strong ETag: only that guarantees byte-identical content.
        if !is_strong(condition) || response.get(header::ETAG) != Some(condition) {
            return Part::Whole;
        }
    }
    line.to_str()
        .ok()
        .and_then(|line| parse(line, length))
        .unwrap_or(Part::Whole)
}

/// The `Content-Range` of a 206 response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentRange {
    /// The bytes that the response has.
    pub part: Range<u64>,
    /// The length of the whole body.
    pub length: u64,
}

/// Returns the bytes that a 206 has, and the length of the whole body (RFC 9110, section 14.4).
/// Returns `None` for several ranges, and if the length is unknown.
#[must_use]
pub fn received(response: &HeaderMap) -> Option<ContentRange> {
    let text = response
        .get(header::CONTENT_RANGE)?
        .to_str()
        .ok()?
        .strip_prefix("bytes ")?;
    let (range, length) = text.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    Some(ContentRange {
        part: first..last.checked_add(1)?,
        length: length.parse().ok()?,
    })
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-LENGTH`. Returns `None` for everything
/// else.
fn parse(line: &str, length: u64) -> Option<Part> {
    let (unit, range) = line.split_once('=')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return None;
    }

    let (first, last) = range.trim().split_once('-')?;
    let range = match (first.trim(), last.trim()) {
        ("", suffix) => match parse_offset(suffix)? {
            0 => return Some(Part::Unsatisfiable),
            suffix_length => length.saturating_sub(suffix_length)..length,
        },
        (first, "") => parse_offset(first)?..length,
        (first, last) => {
            let first = parse_offset(first)?;
            let last = parse_offset(last)?;
            if last < first {
                return None;
            }
            first..last.saturating_add(1).min(length)
        }
    };
    Some(if range.start >= length {
        Part::Unsatisfiable
    } else {
        Part::Bytes(range)
    })
}

/// Parses decimal digits. A number that is too large saturates.
fn parse_offset(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn part(lines: &[(&'static str, &'static str)], length: u64) -> Part {
        let mut request = HeaderMap::new();
        for (name, value) in lines {
            request
                .try_append(*name, HeaderValue::from_static(value))
                .unwrap();
        }
        let response = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("\"a\""))]);
        requested(&request, &response, length)
    }

    #[test]
    fn one_range_is_cut_from_the_body() {
        for (value, want) in [
            ("bytes=0-0", Part::Bytes(0..1)),
            ("Bytes=2-99", Part::Bytes(2..10)),
            ("bytes=9-", Part::Bytes(9..10)),
            ("bytes=-3", Part::Bytes(7..10)),
            ("bytes=-99999999999999999999", Part::Bytes(0..10)),
            ("bytes=0-18446744073709551615", Part::Bytes(0..10)),
            ("bytes=10-", Part::Unsatisfiable),
            ("bytes=10-11", Part::Unsatisfiable),
            ("bytes=-0", Part::Unsatisfiable),
            ("bytes=0-1,3-4", Part::Whole),
            ("bytes=3-1", Part::Whole),
            ("bytes=-", Part::Whole),
            ("bytes=a-b", Part::Whole),
            ("bytes=+1-2", Part::Whole),
            ("lines=0-1", Part::Whole),
        ] {
            assert_eq!(part(&[("range", value)], 10), want, "{value}");
        }
        assert_eq!(
            part(&[("range", "bytes=0-1"), ("range", "bytes=0-1")], 10),
            Part::Whole
        );
        assert_eq!(part(&[("range", "bytes=0-")], 0), Part::Unsatisfiable);
    }

    #[test]
    fn a_condition_needs_a_strong_etag() {
        for (condition, want) in [
            ("\"a\"", Part::Bytes(0..1)),
            ("\"b\"", Part::Whole),
            ("W/\"a\"", Part::Whole),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Part::Whole),
        ] {
            assert_eq!(
                part(&[("range", "bytes=0-0"), ("if-range", condition)], 10),
                want,
                "{condition}"
            );
        }
    }

    #[test]
    fn a_weak_etag_is_no_condition_even_if_the_response_has_it() {
        let weak = HeaderValue::from_static("W/\"a\"");
        let request = HeaderMap::from_iter([
            (header::RANGE, HeaderValue::from_static("bytes=0-0")),
            (header::IF_RANGE, weak.clone()),
        ]);
        let response = HeaderMap::from_iter([(header::ETAG, weak)]);
        assert_eq!(requested(&request, &response, 10), Part::Whole);
    }
}
