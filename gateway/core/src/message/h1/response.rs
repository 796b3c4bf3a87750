//! Parses the head of a response from a target (RFC 9112, section 4).
//!
//! A head is first parsed strictly. If that fails because of its line ends, white space or
//! `Content-Length`, it is repaired and parsed again, and the connection is not reused.

use bytes::{Bytes, BytesMut};
use http::{Method, Response, StatusCode, Version, response::Parts};

use super::{
    ParseError,
    decoder::Decoder,
    fields::{self, START_LINES},
    lines::Lines,
    repair,
};

/// The maximum number of header lines of a response.
pub const HEADERS_MAX: usize = 200;
/// The maximum number of lines of a head, including the status line.
const LINES_MAX: usize = HEADERS_MAX + START_LINES;
/// The number of header lines that the gateway may add before it forwards a response.
const ADDED_LINES: usize = 4;

/// A parsed head, with the framing of the body.
#[derive(Debug)]
pub struct Head {
    /// The status and the headers.
    pub parts: Parts,
    /// The decoder for the body that follows.
    pub decoder: Decoder,
    /// True if the connection can carry another request after this response.
    pub keep_alive: bool,
}

impl Head {
    /// True if another head follows this one (RFC 9110, section 15.2). After a 101 response, the
    /// connection carries another protocol.
    pub fn is_interim(&self) -> bool {
        self.parts.status.is_informational() && self.parts.status != StatusCode::SWITCHING_PROTOCOLS
    }
}

/// Removes a head from `buf`, or returns `None` if it is incomplete. `method` is the method of the
/// request. `lines` keeps the progress of the scan between calls for the same head.
///
/// # Errors
///
/// Fails if the head is too large, or is invalid and can't be repaired.
pub fn read(
    lines: &mut Lines,
    buf: &mut BytesMut,
    method: &Method,
    bytes_max: usize,
) -> Result<Option<Head>, ParseError> {
    // Every HTTP/1 response begins with `HTTP/`.
    if buf.first().is_some_and(|first| *first != b'H') {
        reject_other_protocols(buf)?;
    }

    let scanned = lines.scan(buf, bytes_max, LINES_MAX);
    let has_valid_line_ends = scanned != Err(ParseError::LineEnd);
    let end = if has_valid_line_ends {
        scanned?
    } else {
        // The lines may end with LF alone, which can be repaired.
        let search_len = buf.len().min(bytes_max.saturating_add(1));
        repair::end(&buf[..search_len])?
    };

    // While the head is incomplete, all buffered bytes belong to it.
    let head_len = end.unwrap_or(buf.len());
    if head_len > bytes_max {
        return Err(ParseError::HeadTooLarge);
    }
    let Some(end) = end else { return Ok(None) };

    let head = buf.split_to(end).freeze();
    let parsed = if has_valid_line_ends {
        parse(&head, lines, method, bytes_max)
    } else {
        Err(ParseError::LineEnd)
    };
    lines.clear();

    match parsed {
        Err(ParseError::LineEnd | ParseError::WhiteSpace | ParseError::ContentLength) => {
            repair_and_parse(&head, method, bytes_max).map(Some)
        }
        parsed => parsed.map(Some),
    }
}

fn repair_and_parse(head: &[u8], method: &Method, bytes_max: usize) -> Result<Head, ParseError> {
    let repaired = Bytes::from(repair::repair(head));
    let mut lines = Lines::default();
    // No size limit applies, because the repair may have added a CR to each line.
    lines.scan(&repaired, usize::MAX, LINES_MAX)?;

    let mut parsed = parse(&repaired, &lines, method, bytes_max)?;
    // Don't reuse the connection: the target's framing may be wrong too.
    parsed.keep_alive = false;
    Ok(parsed)
}

/// Recognises targets that speak another protocol than HTTP/1: an HTTP/2 server begins with a
/// SETTINGS or GOAWAY frame (RFC 9113, section 4.1), and a TLS server responds with an alert (RFC
/// 8446, section 5.1).
fn reject_other_protocols(bytes: &[u8]) -> Result<(), ParseError> {
    const ALERT: u8 = 21;
    const TLS_MAJOR_VERSION: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    match *bytes {
        [ALERT, TLS_MAJOR_VERSION, ..] => Err(ParseError::Tls),
        // The type of a frame follows three bytes with its length, which is small here.
        [0, 0, _, SETTINGS | GOAWAY, ..] => Err(ParseError::Http2),
        _ => Ok(()),
    }
}

/// Parses a complete head whose `lines` have been scanned, and chooses the framing of the body.
fn parse(
    head: &Bytes,
    lines: &Lines,
    method: &Method,
    bytes_max: usize,
) -> Result<Head, ParseError> {
    let status_line = lines.bounds().next().ok_or(ParseError::Syntax)?;
    let (version, status) = parse_status_line(&head[status_line])?;
    let (headers, framing) = fields::read(head, lines, START_LINES, ADDED_LINES)?;
    // HTTP/1.0 has no transfer codings (RFC 9112, section 6.1).
    if framing.chunked && version == Version::HTTP_10 {
        return Err(ParseError::TransferEncoding);
    }

    // These responses have no body (RFC 9112, section 6.3).
    let has_no_body = *method == Method::HEAD
        || status.is_informational()
        || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let decoder = if status == StatusCode::SWITCHING_PROTOCOLS {
        // The upgraded protocol follows.
        Decoder::Close
    } else if has_no_body {
        Decoder::Length(0)
    } else if framing.chunked {
        Decoder::lenient_chunked(bytes_max)
    } else {
        framing.length.map_or(Decoder::Close, Decoder::Length)
    };

    // A 204 response that announces a body may really have one. The connection is not reused, so
    // that this body can't be taken for the next response (RFC 9110, section 8.6; RFC 9112,
    // section 6.1).
    let announces_body = framing.chunked || framing.length.is_some_and(|length| length > 0);
    let may_have_stray_body = status == StatusCode::NO_CONTENT && announces_body;
    let ends_with_close = matches!(decoder, Decoder::Close);
    let keep_alive = framing.allows_keep_alive(version) && !may_have_stray_body && !ends_with_close;

    // `Parts` has no public constructor.
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = status;
    parts.headers = headers;
    Ok(Head {
        parts,
        decoder,
        keep_alive,
    })
}

/// Parses version and status. The reason phrase is ignored (RFC 9112, section 4). It may be
/// missing, together with the space before it.
fn parse_status_line(line: &[u8]) -> Result<(Version, StatusCode), ParseError> {
    const VERSION_BYTES: usize = "HTTP/1.1 ".len();
    const STATUS_DIGITS: usize = 3;

    let (version, rest) = line
        .split_at_checked(VERSION_BYTES)
        .ok_or(ParseError::Syntax)?;
    let version = match version {
        b"HTTP/1.1 " => Version::HTTP_11,
        b"HTTP/1.0 " => Version::HTTP_10,
        _ => return Err(ParseError::Version),
    };

    let (status, reason) = rest
        .split_at_checked(STATUS_DIGITS)
        .ok_or(ParseError::Syntax)?;
    let is_reason_byte = |byte: &u8| matches!(byte, b'\t' | b' '..=b'~' | 0x80..);
    let is_separated = matches!(reason.first(), None | Some(b' '));
    if !is_separated || !reason.iter().all(is_reason_byte) {
        return Err(ParseError::Syntax);
    }
    let status = StatusCode::from_bytes(status).map_err(|_| ParseError::Syntax)?;
    Ok((version, status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_to(method: Method, text: &str) -> Result<Option<Head>, ParseError> {
        read(
            &mut Lines::default(),
            &mut BytesMut::from(text),
            &method,
            8192,
        )
    }

    fn head(text: &str) -> Head {
        read_to(Method::GET, text).unwrap().unwrap()
    }

    #[test]
    fn targets_that_speak_another_protocol_are_recognised() {
        let read = |bytes: &[u8]| {
            read(
                &mut Lines::default(),
                &mut BytesMut::from(bytes),
                &Method::GET,
                8192,
            )
        };
        assert_eq!(
            read(b"\0\0\x12\x04\0\0\0\0\0").unwrap_err(),
            ParseError::Http2
        );
        assert_eq!(
            read(b"\x15\x03\x01\0\x02\x02\x46").unwrap_err(),
            ParseError::Tls
        );
        assert_eq!(
            read(b"\0\0\x08\x07\0\0\0\0\0").unwrap_err(),
            ParseError::Http2
        );
        assert!(read(b"\0\0").unwrap().is_none());
    }

    #[test]
    fn the_number_of_lines_is_limited_whatever_their_ends() {
        for (first, end) in [("\r\n", "\r\n"), ("\r\n", "\n"), ("\n", "\n")] {
            let read = |line: &str, count| {
                let text = format!(
                    "HTTP/1.1 200 OK{first}{}{end}",
                    format!("{line}{end}").repeat(count)
                );
                read(
                    &mut Lines::default(),
                    &mut BytesMut::from(&*text),
                    &Method::GET,
                    1 << 20,
                )
            };
            assert_eq!(
                read("a: 1", HEADERS_MAX)
                    .unwrap()
                    .unwrap()
                    .parts
                    .headers
                    .len(),
                HEADERS_MAX
            );
            assert_eq!(
                read("a: 1", HEADERS_MAX + 1).unwrap_err(),
                ParseError::HeadersTooMany
            );
            // A `HeaderMap` with room for 30,000 headers would panic.
            assert_eq!(read("a", 30_000).unwrap_err(), ParseError::HeadersTooMany);
        }
    }

    #[test]
    fn the_head_determines_the_framing_of_the_body() {
        let decoder = |text| head(text).decoder;
        assert!(matches!(
            decoder("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n"),
            Decoder::Length(5)
        ));
        assert!(matches!(
            decoder("HTTP/1.1 200\r\ntransfer-encoding: chunked\r\n\r\n"),
            Decoder::Chunked(_)
        ));
        assert!(matches!(decoder("HTTP/1.1 200 OK\r\n\r\n"), Decoder::Close));

        for text in [
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 304 \r\ncontent-length: 5\r\n\r\n",
        ] {
            assert!(decoder(text).is_done(), "{text}");
        }

        let text = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n";
        assert!(
            read_to(Method::HEAD, text)
                .unwrap()
                .unwrap()
                .decoder
                .is_done()
        );
    }

    #[test]
    fn only_some_statuses_rule_out_the_announced_body() {
        for (status, body_bytes, is_interim, keep_alive) in [
            (100, Some(0), true, true),
            (103, Some(0), true, true),
            (101, None, false, false),
            (200, Some(5), false, true),
            (204, Some(0), false, false),
            (205, Some(5), false, true),
            (304, Some(0), false, true),
        ] {
            let head = head(&format!("HTTP/1.1 {status}\r\ncontent-length: 5\r\n\r\n"));
            assert_eq!(
                (head.decoder.left(), head.is_interim(), head.keep_alive),
                (body_bytes, is_interim, keep_alive),
                "{status}"
            );
        }
    }

    #[test]
    fn the_size_of_a_head_is_limited_whatever_its_line_ends() {
        for text in [
            "HTTP/1.1 200 OK\r\na: 1\r\n\r\n",
            "HTTP/1.1 200 OK\na: 1\n\n",
        ] {
            let with_body = format!("{text}body");
            let incomplete = &text[..text.len() - 1];
            for (arrived, bytes_max, want) in [
                (with_body.as_str(), text.len(), Ok(true)),
                (
                    with_body.as_str(),
                    text.len() - 1,
                    Err(ParseError::HeadTooLarge),
                ),
                (incomplete, incomplete.len(), Ok(false)),
                (
                    incomplete,
                    incomplete.len() - 1,
                    Err(ParseError::HeadTooLarge),
                ),
            ] {
                let mut buf = BytesMut::from(arrived);
                let parsed = read(&mut Lines::default(), &mut buf, &Method::GET, bytes_max);
                assert_eq!(
                    parsed.map(|head| head.is_some()),
                    want,
                    "{arrived:?} {bytes_max}"
                );
            }
        }
    }

    #[test]
    fn trailers_may_be_as_large_as_a_head() {
        for end in ["\r\n", "\n"] {
            for (bytes, want) in [(8192, Ok(())), (8193, Err(ParseError::HeadTooLarge))] {
                let text = format!("HTTP/1.1 200 OK{end}transfer-encoding: chunked{end}{end}");
                let body = format!("0\r\na:{}\r\n\r\n", "b".repeat(bytes - 6));
                let decoded = head(&text).decoder.decode(&mut BytesMut::from(&*body));
                assert_eq!(decoded.map(drop), want, "{end:?} {bytes}");
            }
        }
    }

    #[test]
    fn connections_are_kept_alive_when_possible() {
        let keep = |text| head(text).keep_alive;
        assert!(keep("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"));
        assert!(!keep(
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        ));
        assert!(!keep("HTTP/1.1 200 OK\r\n\r\n"));
        assert!(!keep("HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n"));
        assert!(keep(
            "HTTP/1.0 200 OK\r\ncontent-length: 0\r\nconnection: keep-alive\r\n\r\n"
        ));
        assert!(keep("HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n"));
        assert!(!keep(
            "HTTP/1.1 204 No Content\r\ncontent-length: 1\r\n\r\n"
        ));
        assert!(!keep(
            "HTTP/1.1 204 No Content\r\ntransfer-encoding: chunked\r\n\r\n"
        ));
    }

    #[test]
    fn responses_with_harmless_mistakes_are_accepted() {
        for text in [
            "HTTP/1.1 200 OK\nContent-Length: 2\n\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\n\n",
            "HTTP/1.1 200 OK\r\nContent-Length : 2\r\nA: b\r\n c\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\n",
        ] {
            let read = head(text);
            assert!(
                matches!(read.decoder, Decoder::Length(2)) && !read.keep_alive,
                "{text:?}"
            );
            for end in 0..text.len() {
                let part = read_to(Method::GET, &text[..end]);
                assert!(part.is_ok_and(|head| head.is_none()), "{:?}", &text[..end]);
            }
        }
    }

    #[test]
    fn invalid_responses_are_rejected() {
        for (status_line, error) in [
            ("HTTP/2.0 200 OK", ParseError::Version),
            ("HTTP/1.2 200 OK", ParseError::Version),
            ("ICY 200 OK", ParseError::Version),
            ("HTTP/1.1 20 OK", ParseError::Syntax),
            ("HTTP/1.1 2000 OK", ParseError::Syntax),
            ("HTTP/1.1 200OK", ParseError::Syntax),
            ("HTTP/1.1  200 OK", ParseError::Syntax),
            ("HTTP/1.1 099 OK", ParseError::Syntax),
            ("HTTP/1.1 200 O\0K", ParseError::Syntax),
            ("HTTP/1.1 200 O\x7fK", ParseError::Syntax),
        ] {
            let parsed = read_to(Method::GET, &format!("{status_line}\r\n\r\n"));
            assert_eq!(parsed.map(drop), Err(error), "{status_line:?}");
        }

        for (version, lines, error) in [
            (
                "1.1",
                "content-length: 1\r\ntransfer-encoding: chunked",
                ParseError::LengthAndEncoding,
            ),
            (
                "1.1",
                "content-length: 1\r\ncontent-length: 2",
                ParseError::ContentLength,
            ),
            ("1.1", "a: b\rc", ParseError::LineEnd),
            (
                "1.1",
                "transfer-encoding: gzip",
                ParseError::TransferEncoding,
            ),
            (
                "1.0",
                "transfer-encoding: chunked",
                ParseError::TransferEncoding,
            ),
            // A repair makes no ambiguous framing valid.
            (
                "1.1",
                "content-length: 1\r\ntransfer-encoding : chunked",
                ParseError::LengthAndEncoding,
            ),
            ("1.1", "content-length: 1\r\n 2", ParseError::ContentLength),
            (
                "1.0",
                "transfer-encoding : chunked",
                ParseError::TransferEncoding,
            ),
        ] {
            let text = format!("HTTP/{version} 200 OK\r\n{lines}\r\n\r\n");
            assert_eq!(
                read_to(Method::GET, &text).map(drop),
                Err(error),
                "{text:?}"
            );
        }
        assert!(read_to(Method::GET, "HTTP/1.1 200 O").unwrap().is_none());
    }
}
