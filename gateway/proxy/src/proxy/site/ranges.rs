//! Range requests for a file (RFC 9110, section 14). Where the RFC leaves a choice, the result is
//! that of nginx.

use std::ops::Range;

use gateway_routes::site::SiteFile;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::body::Pieces;

const UNIT: &[u8] = b"bytes=";
/// A request with more ranges gets the whole file. Each range can cost the read of a chunk.
const RANGES_MAX: usize = 64;

/// The bytes of a file that a client gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Selection {
    Whole,
    /// At least one range. None is empty, and all are within the file.
    Ranges(Vec<Range<u64>>),
    Unsatisfiable,
}

/// Evaluates `Range` and `If-Range` for a file with this ETag and this length.
pub(super) fn select(request: &HeaderMap, etag: &HeaderValue, length: u64) -> Selection {
    let Some(line) = request.get(header::RANGE) else {
        return Selection::Whole;
    };
    if request.get(header::IF_RANGE).is_some_and(|tag| tag != etag) {
        return Selection::Whole;
    }
    match line.as_bytes().split_at_checked(UNIT.len()) {
        Some((unit, list)) if unit.eq_ignore_ascii_case(UNIT) && !list.is_empty() => {
            parse_list(&String::from_utf8_lossy(list), length)
        }
        _ => Selection::Whole,
    }
}

fn parse_list(list: &str, length: u64) -> Selection {
    let mut ranges = Vec::new();
    for text in list.split(',') {
        let Some(range) = parse_range(text, length) else {
            return Selection::Unsatisfiable;
        };
        if !range.is_empty() {
            ranges.push(range);
        } else if range.start == 0 {
            // The file is empty.
            return Selection::Whole;
        }
        if ranges.len() > RANGES_MAX {
            return Selection::Whole;
        }
    }

    let total: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    if ranges.is_empty() {
        Selection::Unsatisfiable
    } else if total > length {
        Selection::Whole
    } else {
        Selection::Ranges(ranges)
    }
}

/// Parses `FIRST-LAST`, `FIRST-` or `-LENGTH`. The result is empty if the file has none of the bytes.
fn parse_range(text: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = text.trim_matches(' ').split_once('-')?;
    if first.is_empty() {
        return Some(length.saturating_sub(parse_number(last)?)..length);
    }

    let start = parse_number(first.trim_end_matches(' '))?;
    let end = match last.trim_start_matches(' ') {
        "" => length,
        last => length.min(parse_number(last)? + 1),
    };
    Some(start..end)
}

/// Parses the digits of a number that fits into 63 bits.
fn parse_number(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    u64::try_from(text.parse::<i64>().ok()?).ok()
}

/// Adds the ranges of a file to the body of a 206, and describes them in its headers.
pub(super) fn add(
    file: &SiteFile,
    ranges: &[Range<u64>],
    headers: &mut HeaderMap,
    pieces: &mut Pieces,
) {
    let length = file.listed.bytes;
    let describe = |range: &Range<u64>| format!("bytes {}-{}/{length}", range.start, range.end - 1);
    if let [range] = ranges {
        insert_text(headers, header::CONTENT_RANGE, describe(range));
        pieces.add_range(&file.listed, range.clone());
        return;
    }

    // No file contains its own digest.
    let representation = file.representation();
    let boundary = representation.digest.to_string();
    let multipart = format!("multipart/byteranges; boundary={boundary}");
    insert_text(headers, header::CONTENT_TYPE, multipart);

    let content_type = base::header_value::to_text(&representation.content_type);
    for range in ranges {
        let head = format!(
            "\r\n--{boundary}\r\nContent-Type: {content_type}\r\nContent-Range: {}\r\n\r\n",
            describe(range)
        );
        pieces.add_bytes(head.into());
        pieces.add_range(&file.listed, range.clone());
    }
    pieces.add_bytes(format!("\r\n--{boundary}--\r\n").into());
}

/// Sets a header to a text of visible ASCII.
pub(super) fn insert_text(headers: &mut HeaderMap, name: HeaderName, text: String) {
    if let Ok(value) = base::header_value::from_text(text) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_ranges_are_read_as_nginx_reads_them() {
        let ranges = |pairs: &[(u64, u64)]| {
            Selection::Ranges(pairs.iter().map(|&(start, end)| start..end).collect())
        };
        for (list, length, expected) in [
            ("0-0", 10, ranges(&[(0, 1)])),
            ("2 - 99", 10, ranges(&[(2, 10)])),
            ("-3, 1-2,20-", 10, ranges(&[(7, 10), (1, 3)])),
            ("-99", 10, ranges(&[(0, 10)])),
            ("0-,1-1", 10, Selection::Whole),
            ("0-", 0, Selection::Whole),
            ("1-", 0, Selection::Unsatisfiable),
            ("10-", 10, Selection::Unsatisfiable),
            ("5-2", 10, Selection::Unsatisfiable),
            ("-0", 10, Selection::Unsatisfiable),
            ("- 1", 10, Selection::Unsatisfiable),
            ("0-1,", 10, Selection::Unsatisfiable),
            ("+0-1", 10, Selection::Unsatisfiable),
            ("0-9223372036854775808", 10, Selection::Unsatisfiable),
        ] {
            assert_eq!(parse_list(list, length), expected, "{list}");
        }
    }
}
