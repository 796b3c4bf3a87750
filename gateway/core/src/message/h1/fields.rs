//! Parses the header lines and trailers of a message (RFC 9112, section 5).

use std::ops::Range;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Version, header};

use super::{ParseError, buffers, lines::Lines};
use crate::message::{
    header_map::{self, AppendLine},
    headers::list_elements,
};

/// The maximum number of digits of `Content-Length`. Real lengths have far fewer, and this many
/// can't overflow.
const LENGTH_DIGITS_MAX: usize = 18;
/// The number of lines before the headers: the request line or the status line.
pub(super) const START_LINES: usize = 1;

/// The headers that control the message itself: its framing and its connection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Framing {
    /// The value of `Content-Length`.
    pub(crate) length: Option<u64>,
    /// True for `Transfer-Encoding: chunked`.
    pub(crate) chunked: bool,
    /// True if `Connection` contains `close`.
    pub(crate) close: bool,
    /// True if `Connection` contains `keep-alive`.
    pub(crate) keep_alive: bool,
    /// True for `Expect: 100-continue`.
    pub(crate) expects: bool,
    /// True if `TE` contains `trailers`.
    pub(crate) trailers: bool,
}

impl Framing {
    /// True if the sender keeps the connection open after this message (RFC 9112, section 9.3).
    pub(crate) fn allows_keep_alive(&self, version: Version) -> bool {
        !self.close && (version == Version::HTTP_11 || self.keep_alive)
    }
}

/// Parses the lines of `head` after the first `skipped_lines`, such as the request line. The map
/// has room for `spare_capacity` additional headers.
pub(crate) fn read(
    head: &Bytes,
    lines: &Lines,
    skipped_lines: usize,
    spare_capacity: usize,
) -> Result<(HeaderMap, Framing), ParseError> {
    let mut headers =
        buffers::take_headers(lines.count().saturating_sub(skipped_lines) + spare_capacity);
    let mut framing = Framing::default();
    for bounds in lines.bounds().skip(skipped_lines) {
        let (name, value) = parse_line(head, bounds)?;
        update_framing(&name, &value, &mut framing)?;
        headers.append_line(name, value);
    }
    if framing.chunked && framing.length.is_some() {
        return Err(ParseError::LengthAndEncoding);
    }
    Ok((headers, framing))
}

/// Parses trailers. They do not change the framing of the message.
pub(crate) fn read_trailers(trailers: &Bytes, lines: &Lines) -> Result<HeaderMap, ParseError> {
    let mut map = header_map::with_capacity(lines.count());
    for bounds in lines.bounds() {
        let (name, value) = parse_line(trailers, bounds)?;
        map.append_line(name, value);
    }
    Ok(map)
}

/// Parses the name and the value of a line.
#[inline(always)]
fn parse_line(head: &Bytes, bounds: Range<usize>) -> Result<(HeaderName, HeaderValue), ParseError> {
    let start = bounds.start;
    let line = &head[bounds];
    let colon = find_colon(line).ok_or_else(|| invalid_name_error(line))?;
    let name = parse_name(&line[..colon])?;

    let trimmed = trim_value(line, colon + 1);
    // The value shares the memory of the head.
    let bytes = head.slice(start + trimmed.start..start + trimmed.end);
    let value = HeaderValue::from_maybe_shared(bytes).map_err(|_| ParseError::Syntax)?;
    Ok((name, value))
}

/// Returns the position of the first colon. Names are so short that a call of `memchr` would cost
/// more than the search, so this function tests eight bytes at a time.
#[inline]
fn find_colon(line: &[u8]) -> Option<usize> {
    let mut start = 0;
    while let Some(word) = line[start..].first_chunk() {
        // Each colon becomes zero. The lowest zero byte is the first to borrow in the subtraction.
        let word = u64::from_le_bytes(*word) ^ u64::from_le_bytes([b':'; 8]);
        let borrows = word.wrapping_sub(0x0101_0101_0101_0101) & !word & 0x8080_8080_8080_8080;
        if borrows != 0 {
            return Some(start + borrows.trailing_zeros() as usize / 8);
        }
        start += 8;
    }
    (start..line.len()).find(|position| line[*position] == b':')
}

/// Parses a name. The most common names need no conversion to lower case and no validation. For
/// the names that the crate `http` lacks, this also saves an allocation.
#[inline(always)]
fn parse_name(text: &[u8]) -> Result<HeaderName, ParseError> {
    Ok(match text {
        b"Accept" => header::ACCEPT,
        b"Accept-Encoding" => header::ACCEPT_ENCODING,
        b"Accept-Language" => header::ACCEPT_LANGUAGE,
        b"Authorization" => header::AUTHORIZATION,
        b"Connection" => header::CONNECTION,
        b"Content-Length" => header::CONTENT_LENGTH,
        b"Content-Type" => header::CONTENT_TYPE,
        b"Cookie" => header::COOKIE,
        b"Date" => header::DATE,
        b"Host" => header::HOST,
        b"Origin" => header::ORIGIN,
        b"Referer" => header::REFERER,
        b"Server" => header::SERVER,
        b"User-Agent" => header::USER_AGENT,
        b"Keep-Alive" => const { HeaderName::from_static("keep-alive") },
        b"Priority" => const { HeaderName::from_static("priority") },
        b"Sec-Fetch-Dest" => const { HeaderName::from_static("sec-fetch-dest") },
        b"Sec-Fetch-Mode" => const { HeaderName::from_static("sec-fetch-mode") },
        b"Sec-Fetch-Site" => const { HeaderName::from_static("sec-fetch-site") },
        b"X-Api-Key" => const { HeaderName::from_static("x-api-key") },
        b"X-Forwarded-For" => const { HeaderName::from_static("x-forwarded-for") },
        b"X-Forwarded-Proto" => const { HeaderName::from_static("x-forwarded-proto") },
        _ => HeaderName::from_bytes(text).map_err(|_| invalid_name_error(text))?,
    })
}

/// Returns the error for an invalid header name.
fn invalid_name_error(name: &[u8]) -> ParseError {
    if matches!(name, [b' ' | b'\t', ..] | [.., b' ' | b'\t']) {
        ParseError::WhiteSpace
    } else {
        ParseError::Syntax
    }
}

/// Returns the bounds of a value without the optional white space at both ends: spaces and tabs
/// (RFC 9110, section 5.6.3).
fn trim_value(line: &[u8], mut start: usize) -> Range<usize> {
    let mut end = line.len();
    while start < end && matches!(line[start], b' ' | b'\t') {
        start += 1;
    }
    while start < end && matches!(line[end - 1], b' ' | b'\t') {
        end -= 1;
    }
    start..end
}

/// Evaluates a header that controls the message itself.
fn update_framing(
    name: &HeaderName,
    value: &HeaderValue,
    framing: &mut Framing,
) -> Result<(), ParseError> {
    match *name {
        header::CONTENT_LENGTH => {
            let length = parse_content_length(value.as_bytes()).ok_or(ParseError::ContentLength)?;
            if framing.length.is_some() {
                return Err(ParseError::ContentLength);
            }
            framing.length = Some(length);
        }
        header::TRANSFER_ENCODING => {
            if framing.chunked || !value.as_bytes().eq_ignore_ascii_case(b"chunked") {
                return Err(ParseError::TransferEncoding);
            }
            framing.chunked = true;
        }
        header::CONNECTION => {
            for option in list_elements(value) {
                framing.close |= option.eq_ignore_ascii_case(b"close");
                framing.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
            }
        }
        header::TE => {
            let mut codings = list_elements(value);
            framing.trailers |= codings.any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
        }
        header::EXPECT => framing.expects |= value.as_bytes().eq_ignore_ascii_case(b"100-continue"),
        _ => {}
    }
    Ok(())
}

/// Parses one or more digits and nothing else (RFC 9112, section 6.3).
fn parse_content_length(value: &[u8]) -> Option<u64> {
    if value.is_empty() || value.len() > LENGTH_DIGITS_MAX {
        return None;
    }

    let mut length = 0;
    for digit in value {
        if !digit.is_ascii_digit() {
            return None;
        }
        length = length * 10 + u64::from(digit - b'0');
    }
    Some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &'static str) -> Result<(HeaderMap, Framing), ParseError> {
        let mut lines = Lines::default();
        lines
            .scan(text.as_bytes(), usize::MAX, usize::MAX)
            .unwrap()
            .unwrap();
        read(&Bytes::from_static(text.as_bytes()), &lines, 0, 0)
    }

    #[test]
    fn names_and_values_are_parsed() {
        let (headers, framing) = fields("Host: a\r\nX-A:\t b c \t\r\nx-a:\r\n\r\n").unwrap();
        assert_eq!(headers["host"], "a");
        assert_eq!(
            headers.get_all("x-a").iter().collect::<Vec<_>>(),
            ["b c", ""]
        );
        assert_eq!(framing, Framing::default());
    }

    #[test]
    fn the_first_colon_is_found_among_any_other_bytes() {
        for filler in 0..=u8::MAX {
            for colon in 0..20 {
                let mut line = [filler; 22];
                line[colon] = b':';
                line[colon + 2] = b':';
                for length in 0..=line.len() {
                    let line = &line[..length];
                    assert_eq!(find_colon(line), memchr::memchr(b':', line), "{line:?}");
                }
            }
        }
    }

    #[test]
    fn common_names_are_parsed_like_all_others() {
        let names = "Accept Accept-Encoding Accept-Language Authorization Connection \
                     Content-Length Content-Type Cookie Date Host Origin Referer Server \
                     User-Agent Keep-Alive Priority Sec-Fetch-Dest Sec-Fetch-Mode Sec-Fetch-Site \
                     X-Api-Key X-Forwarded-For X-Forwarded-Proto";
        for name in names.split(' ') {
            for text in [name.to_owned(), name.to_uppercase(), format!("{name}s")] {
                assert_eq!(
                    parse_name(text.as_bytes()).unwrap().as_str(),
                    text.to_lowercase()
                );
            }
        }
    }

    #[test]
    fn framing_headers_are_parsed_strictly() {
        let length = |text| fields(text).map(|(_, framing)| framing.length);
        assert_eq!(length("content-length: 007 \r\n\r\n"), Ok(Some(7)));
        assert_eq!(
            length("content-length: 123456789012345678\r\n\r\n"),
            Ok(Some(123_456_789_012_345_678))
        );
        assert_eq!(
            length("content-length: 0\r\ncontent-length: 1\r\n\r\n"),
            Err(ParseError::ContentLength)
        );
        for bad in [
            "+1",
            "1a",
            "-1",
            "1,1",
            "1 1",
            "",
            "0x1",
            "1234567890123456789",
        ] {
            let text = format!("content-length: {bad}\r\n\r\n").leak();
            assert_eq!(length(text), Err(ParseError::ContentLength), "{bad}");
        }
        assert_eq!(
            length("content-length: 1\r\ncontent-length: 1\r\n\r\n"),
            Err(ParseError::ContentLength)
        );
        assert!(
            fields("transfer-encoding: Chunked\r\n\r\n")
                .unwrap()
                .1
                .chunked
        );

        for bad in [
            "gzip, chunked",
            "chunked, chunked",
            "chunked\r\ntransfer-encoding: chunked",
            "chunked;q=1",
            "identity",
            "",
            "xchunked",
            "\"chunked\"",
        ] {
            let text = format!("transfer-encoding: {bad}\r\n\r\n").leak();
            assert_eq!(
                fields(text).map(drop),
                Err(ParseError::TransferEncoding),
                "{bad}"
            );
        }
        for both in [
            "content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n",
            "content-length: 0\r\ntransfer-encoding: chunked\r\n\r\n",
            "transfer-encoding: chunked\r\ncontent-length: 1\r\n\r\n",
        ] {
            assert_eq!(
                fields(both).map(drop),
                Err(ParseError::LengthAndEncoding),
                "{both:?}"
            );
        }
    }

    #[test]
    fn invalid_header_lines_are_rejected() {
        for (bad, error) in [
            (" folded: 1\r\n\r\n", ParseError::WhiteSpace),
            ("a: 1\r\n\t2\r\n\r\n", ParseError::WhiteSpace),
            ("a : 1\r\n\r\n", ParseError::WhiteSpace),
            ("a\t: 1\r\n\r\n", ParseError::WhiteSpace),
            ("a: \x0c1\r\n\r\n", ParseError::Syntax),
            ("a: 1\x0c\r\n\r\n", ParseError::Syntax),
            ("a\r\n\r\n", ParseError::Syntax),
            (": 1\r\n\r\n", ParseError::Syntax),
            ("a(: 1\r\n\r\n", ParseError::Syntax),
            ("a: \0\r\n\r\n", ParseError::Syntax),
            ("a: \x7f\r\n\r\n", ParseError::Syntax),
        ] {
            assert_eq!(fields(bad).map(drop), Err(error), "{bad:?}");
        }
    }

    #[test]
    fn connection_options_are_recognised_in_lists() {
        let framing = fields("connection: X-A , CLOSE\r\nconnection: keep-alive\r\n\r\n")
            .unwrap()
            .1;
        assert!(framing.close && framing.keep_alive);
        assert!(!fields("connection: closed\r\n\r\n").unwrap().1.close);
    }

    #[test]
    fn each_option_sets_only_its_own_flag_and_later_values_do_not_clear_it() {
        let none = Framing::default();
        for (text, want) in [
            (
                "connection: Close, x\r\nconnection: y\r\n\r\n",
                Framing {
                    close: true,
                    ..none
                },
            ),
            (
                "connection: Keep-Alive, x\r\nconnection: y\r\n\r\n",
                Framing {
                    keep_alive: true,
                    ..none
                },
            ),
            (
                "te: gzip, Trailers, x\r\nte: y\r\n\r\n",
                Framing {
                    trailers: true,
                    ..none
                },
            ),
            (
                "expect: 100-Continue\r\nexpect: y\r\n\r\n",
                Framing {
                    expects: true,
                    ..none
                },
            ),
            ("connection: x\r\nte: x\r\nexpect: x\r\n\r\n", none),
        ] {
            assert_eq!(fields(text).unwrap().1, want, "{text:?}");
        }
    }

    #[test]
    fn close_wins_over_keep_alive_in_both_versions() {
        let (_, framing) = fields("connection: keep-alive, close\r\n\r\n").unwrap();
        assert!(!framing.allows_keep_alive(Version::HTTP_10));
        assert!(!framing.allows_keep_alive(Version::HTTP_11));
    }
}
