//! Parses the head of a request from a client (RFC 9112, section 3).
//!
//! To prevent request smuggling, the gateway refuses requests with
//!
//! - malformed line ends, header lines or chunks,
//! - a `Content-Length` that is repeated, signed, not a number, or next to a `Transfer-Encoding`,
//! - a `Transfer-Encoding` that is repeated, not exactly `chunked`, or in HTTP/1.0,
//! - no `Host` header, two of them, an invalid one, or a different host than in the URL,
//! - the method CONNECT, a method with lower-case letters or more than 64 bytes, or a TRACE with a
//!   body,
//! - `#`, a space, a control character or invalid UTF-8 in the URL.

use bytes::{Buf, Bytes, BytesMut};
use http::{Method, Request, Uri, Version, request::Parts};
use memchr::{memchr, memrchr};
use percent_encoding::percent_encode_byte;

use super::{
    ParseError,
    decoder::Decoder,
    fields::{self, START_LINES},
    lines::Lines,
};
use crate::support::limits::Limits;

/// The maximum number of empty lines before a request line. Some buggy clients send them (RFC 9112,
/// section 2.2).
const EMPTY_LINES_MAX: u8 = 4;
/// The maximum length of a method. Registered methods have up to 17 bytes.
const METHOD_BYTES_MAX: usize = 64;
/// The number of header lines that the gateway may add before it forwards a request.
pub(crate) const ADDED_LINES: usize = 6;

/// A parsed head, with the framing of the body and the options of the connection.
#[derive(Debug)]
pub struct Head {
    /// Boxed because it is moved often.
    pub parts: Box<Parts>,
    /// The decoder for the body that follows.
    pub decoder: Decoder,
    /// True if the client may send another request on the connection.
    pub keep_alive: bool,
    /// True if the client waits for a 100 response before it sends the body.
    pub expects: bool,
    /// True if the client accepts trailers.
    pub trailers: bool,
}

/// Parses the heads of a connection.
#[derive(Debug, Default)]
pub struct Reader {
    lines: Lines,
    empty_lines: u8,
}

impl Reader {
    /// Removes a head from `buf`, or returns `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the head is invalid or ambiguous, or exceeds a limit. The connection can't carry
    /// another request then.
    pub fn read(
        &mut self,
        buf: &mut BytesMut,
        limits: &Limits,
    ) -> Result<Option<Head>, ParseError> {
        self.skip_empty_lines(buf)?;
        if buf.is_empty() {
            return Ok(None);
        }

        let lines_max = limits.headers_max + START_LINES;
        let end = match self.lines.scan(buf, limits.head_bytes_max, lines_max) {
            Ok(Some(end)) => end,
            Ok(None) => return Ok(None),
            Err(ParseError::HeadTooLarge) => return Err(self.size_limit_error(buf, limits)),
            Err(error) => return Err(error),
        };

        let bytes = buf.split_to(end).freeze();
        let head = parse(&bytes, &self.lines, limits);
        self.lines.clear();
        self.empty_lines = 0;
        head.map(Some)
    }

    /// Removes the empty lines before a request line.
    fn skip_empty_lines(&mut self, buf: &mut BytesMut) -> Result<(), ParseError> {
        while self.lines.count() == 0 && buf.starts_with(b"\r\n") {
            self.empty_lines += 1;
            if self.empty_lines > EMPTY_LINES_MAX {
                return Err(ParseError::HeadTooLarge);
            }
            buf.advance(2);
            self.lines.clear();
        }
        Ok(())
    }

    /// Returns the error for a head that exceeds the size limit.
    fn size_limit_error(&self, head: &[u8], limits: &Limits) -> ParseError {
        let line_bytes = match self.lines.bounds().next() {
            Some(request_line) => request_line.end,
            // The request line alone exceeds the limit.
            None => limits.head_bytes_max + 1,
        };
        let is_method_too_long =
            line_bytes > METHOD_BYTES_MAX && memchr(b' ', &head[..=METHOD_BYTES_MAX]).is_none();
        if is_method_too_long {
            ParseError::MethodTooLong
        } else if line_bytes > limits.head_bytes_max {
            ParseError::TargetTooLong
        } else {
            ParseError::HeadTooLarge
        }
    }
}

/// Parses a complete head.
fn parse(head: &Bytes, lines: &Lines, limits: &Limits) -> Result<Head, ParseError> {
    let RequestLine {
        method,
        uri,
        version,
    } = parse_request_line(head, lines, limits)?;
    let (headers, framing) = fields::read(head, lines, START_LINES, ADDED_LINES)?;
    if framing.chunked && version == Version::HTTP_10 {
        return Err(ParseError::TransferEncoding);
    }

    let decoder = if framing.chunked {
        Decoder::chunked(limits.head_bytes_max)
    } else {
        Decoder::Length(framing.length.unwrap_or(0))
    };
    let keep_alive = framing.allows_keep_alive(version);
    let expects = framing.expects && version == Version::HTTP_11 && !decoder.is_done();

    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = method;
    parts.uri = uri;
    parts.version = version;
    parts.headers = headers;
    Ok(Head {
        parts: Box::new(parts),
        decoder,
        keep_alive,
        expects,
        trailers: framing.trailers,
    })
}

struct RequestLine {
    method: Method,
    uri: Uri,
    version: Version,
}

/// Parses the first line of a head. The URI shares the memory of `head`.
#[inline]
fn parse_request_line(
    head: &Bytes,
    lines: &Lines,
    limits: &Limits,
) -> Result<RequestLine, ParseError> {
    let bounds = lines.bounds().next().ok_or(ParseError::Syntax)?;
    let line = &head[bounds];

    // There is exactly one space before and after the target. The URI parser rejects spaces in the
    // target.
    let method_end = memchr(b' ', line).ok_or(ParseError::Syntax)?;
    let target_end = memrchr(b' ', line).ok_or(ParseError::Syntax)?;
    // The line has only one space, or an empty target.
    if target_end <= method_end + 1 {
        return Err(ParseError::Syntax);
    }
    if method_end > METHOD_BYTES_MAX {
        return Err(ParseError::MethodTooLong);
    }

    let target = method_end + 1..target_end;
    if target.len() > limits.target_bytes_max {
        return Err(ParseError::TargetTooLong);
    }
    if memchr(b'#', &line[target.clone()]).is_some() {
        return Err(ParseError::Fragment);
    }

    let version = parse_version(&line[target_end + 1..])?;
    let method = Method::from_bytes(&line[..method_end]).map_err(|_| ParseError::Syntax)?;
    let uri = match Uri::from_maybe_shared(head.slice(target.clone())) {
        Ok(uri) => uri,
        Err(_) => encode_target(&line[target])?,
    };
    Ok(RequestLine {
        method,
        uri,
        version,
    })
}

/// Percent-encodes quotes and similar characters, which are not valid in a URL, but which scripts
/// send and which other proxies accept. Browsers encode them in the same way (WHATWG URL standard,
/// section 1.3). Fails if the target stays invalid.
#[cold]
fn encode_target(target: &[u8]) -> Result<Uri, ParseError> {
    if std::str::from_utf8(target).is_err() {
        return Err(ParseError::NotUtf8);
    }

    let mut encoded = Vec::with_capacity(target.len() + 32);
    for &byte in target {
        match byte {
            b'"' | b'<' | b'>' | b'`' => {
                encoded.extend_from_slice(percent_encode_byte(byte).as_bytes())
            }
            b' ' => return Err(ParseError::TargetSpace),
            byte if byte.is_ascii_control() => return Err(ParseError::TargetControl),
            byte => encoded.push(byte),
        }
    }
    Uri::from_maybe_shared(Bytes::from(encoded)).map_err(|_| ParseError::Syntax)
}

fn parse_version(text: &[u8]) -> Result<Version, ParseError> {
    match text {
        b"HTTP/1.1" => Ok(Version::HTTP_11),
        b"HTTP/1.0" => Ok(Version::HTTP_10),
        [b'H', b'T', b'T', b'P', b'/', major, b'.', minor]
            if major.is_ascii_digit() && minor.is_ascii_digit() =>
        {
            Err(ParseError::Version)
        }
        _ => Err(ParseError::Syntax),
    }
}

#[cfg(test)]
mod tests {
    use http::header;
    use proptest::prelude::*;

    use super::*;

    fn read(text: &[u8]) -> Result<Option<Head>, ParseError> {
        let limits = Limits {
            head_bytes_max: 8192,
            target_bytes_max: 64,
            headers_max: 4,
            ..Limits::default()
        };
        Reader::default().read(&mut BytesMut::from(text), &limits)
    }

    fn head(text: &str) -> Head {
        read(text.as_bytes()).unwrap().unwrap()
    }

    #[test]
    fn a_head_is_parsed_with_its_connection_options() {
        let parsed = head(
            "POST /a?b=c HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n",
        );
        assert_eq!(
            (
                parsed.parts.method.as_str(),
                parsed.parts.uri.to_string().as_str()
            ),
            ("POST", "/a?b=c")
        );
        assert_eq!(parsed.parts.headers[header::HOST], "a");
        assert!(parsed.keep_alive && parsed.expects && !parsed.decoder.is_done());
        assert!(!head("GET / HTTP/1.1\r\nConnection: close\r\n\r\n").keep_alive);
        assert!(!head("GET / HTTP/1.0\r\n\r\n").keep_alive);
        assert!(head("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n").keep_alive);
        assert!(
            !head("GET / HTTP/1.1\r\nExpect: 100-continue\r\n\r\n").expects,
            "there is no body to wait for"
        );
    }

    #[test]
    fn only_an_http_1_1_client_that_asks_for_it_waits_for_a_100_response() {
        for (version, line, expects) in [
            ("1.1", "Expect: 100-Continue", true),
            ("1.0", "Expect: 100-continue", false),
            ("1.1", "Expect: 100", false),
            ("1.1", "X: 100-continue", false),
        ] {
            let text = format!("POST / HTTP/{version}\r\n{line}\r\nContent-Length: 1\r\n\r\n");
            assert_eq!(head(&text).expects, expects, "{text:?}");
        }
    }

    #[test]
    fn a_chunked_body_is_read_strictly_and_its_trailers_may_be_as_large_as_a_head() {
        let decode = |body: &str| {
            let mut decoder = head("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n").decoder;
            decoder.decode(&mut BytesMut::from(body)).map(drop)
        };
        let trailers = |bytes: usize| format!("0\r\na:{}\r\n\r\n", "b".repeat(bytes - 6));
        assert_eq!(decode(&trailers(8192)), Ok(()));
        assert_eq!(decode(&trailers(8193)), Err(ParseError::HeadTooLarge));
        assert_eq!(decode("0 \r\n\r\n"), Err(ParseError::Chunk));
    }

    #[test]
    fn characters_that_scripts_forget_to_encode_are_accepted() {
        for (target, encoded) in [
            ("/x?filter={\"a\":1}", "/x?filter={%22a%22:1}"),
            ("/x?a=<b>&c=`", "/x?a=%3Cb%3E&c=%60"),
            ("/<a>`\"?b|^", "/%3Ca%3E%60%22?b|^"),
        ] {
            let head = head(&format!("GET {target} HTTP/1.1\r\n\r\n"));
            assert_eq!(head.parts.uri.to_string(), encoded, "{target}");
        }
    }

    #[test]
    fn each_character_in_a_target_passes_or_is_named() {
        for char in (0..128)
            .map(char::from)
            .filter(|char| !matches!(char, '\r' | '\n'))
        {
            for start in ["/a", "/a?b"] {
                let outcome =
                    read(format!("GET {start}{char}c HTTP/1.1\r\n\r\n").as_bytes()).map(drop);
                assert_ne!(outcome, Err(ParseError::Syntax), "{start}{char:?}");
            }
        }
    }

    #[test]
    fn invalid_request_lines_are_rejected() {
        for (bad, error) in [
            ("GET /\r\n\r\n", ParseError::Syntax),
            ("GET  / HTTP/1.1\r\n\r\n", ParseError::TargetSpace),
            ("GET / /b HTTP/1.1\r\n\r\n", ParseError::TargetSpace),
            ("GET /?a\tb HTTP/1.1\r\n\r\n", ParseError::TargetControl),
            ("GET / HTTP/1.1 \r\n\r\n", ParseError::Syntax),
            (" GET / HTTP/1.1\r\n\r\n", ParseError::Syntax),
            ("GET\t/ HTTP/1.1\r\n\r\n", ParseError::Syntax),
            ("GET / http/1.1\r\n\r\n", ParseError::Syntax),
            ("GET / HTTP/1.10\r\n\r\n", ParseError::Syntax),
            ("G(T / HTTP/1.1\r\n\r\n", ParseError::Syntax),
            ("GET  HTTP/1.1\r\n\r\n", ParseError::Syntax),
            ("GET / HTTP/x.1\r\n\r\n", ParseError::Syntax),
            ("GET / HTTP/1.x\r\n\r\n", ParseError::Syntax),
            ("GET /\x7f HTTP/1.1\r\n\r\n", ParseError::TargetControl),
            ("GET / HTTP/0.9\r\n\r\n", ParseError::Version),
            ("GET / HTTP/2.0\r\n\r\n", ParseError::Version),
            ("GET / HTTP/1.2\r\n\r\n", ParseError::Version),
            ("G\u{e9}T / HTTP/1.1\r\n\r\n", ParseError::Syntax),
            ("PRI * HTTP/2.0\r\n\r\n", ParseError::Version),
            ("GET /a#b HTTP/1.1\r\n\r\n", ParseError::Fragment),
            ("GET / HTTP/1.1\n\r\n", ParseError::LineEnd),
            (
                "POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n",
                ParseError::TransferEncoding,
            ),
        ] {
            assert_eq!(read(bad.as_bytes()).map(drop), Err(error), "{bad:?}");
        }
        assert_eq!(
            read(b"GET /?\xe9 HTTP/1.1\r\n\r\n").map(drop),
            Err(ParseError::NotUtf8)
        );
    }

    #[test]
    fn each_exceeded_limit_has_its_own_error() {
        let long = |target: usize| format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(target));
        assert!(read(long(63).as_bytes()).is_ok());
        assert_eq!(
            read(long(64).as_bytes()).map(drop),
            Err(ParseError::TargetTooLong)
        );
        assert_eq!(
            read(&[b'a'; 8193]).map(drop),
            Err(ParseError::MethodTooLong)
        );
        assert_eq!(
            read(format!("GET /{}", "a".repeat(8192)).as_bytes()).map(drop),
            Err(ParseError::TargetTooLong)
        );

        // The error does not depend on how much of the head has arrived.
        assert_eq!(
            read(long(8192).as_bytes()).map(drop),
            Err(ParseError::TargetTooLong)
        );

        let method = format!("{} / HTTP/1.1\r\nHost: a\r\n\r\n", "A".repeat(8192));
        assert_eq!(
            read(method.as_bytes()).map(drop),
            Err(ParseError::MethodTooLong)
        );

        let lines = |count| format!("GET / HTTP/1.1\r\n{}\r\n", "a: 1\r\n".repeat(count));
        assert!(read(lines(4).as_bytes()).is_ok());
        assert_eq!(
            read(lines(5).as_bytes()).map(drop),
            Err(ParseError::HeadersTooMany)
        );

        let large = format!("GET / HTTP/1.1\r\na: {}", "b".repeat(8192));
        assert_eq!(
            read(large.as_bytes()).map(drop),
            Err(ParseError::HeadTooLarge)
        );
    }

    #[test]
    fn a_method_and_a_head_may_reach_their_limits_but_not_exceed_them() {
        for (method_bytes, head_bytes, want) in [
            (64, 8192, Ok(true)),
            (65, 8192, Err(ParseError::MethodTooLong)),
            (64, 8193, Err(ParseError::HeadTooLarge)),
            (65, 8193, Err(ParseError::MethodTooLong)),
        ] {
            let start = format!("{} / HTTP/1.1\r\na: ", "M".repeat(method_bytes));
            let value = "b".repeat(head_bytes - start.len() - 4);
            let parsed = read(format!("{start}{value}\r\n\r\n").as_bytes());
            assert_eq!(
                parsed.map(|head| head.is_some()),
                want,
                "{method_bytes} {head_bytes}"
            );
        }
    }

    #[test]
    fn empty_lines_are_counted_across_reads_and_anew_for_each_request() {
        let limits = Limits::default();
        let mut reader = Reader::default();
        let mut read = |text: &str| {
            let parsed = reader.read(&mut BytesMut::from(text), &limits);
            parsed.map(|head| head.is_some())
        };
        for _ in 0..2 {
            assert_eq!(read("\r\n\r\n\r\n\r\nGET / HTTP/1.1\r\n\r\n"), Ok(true));
        }
        for _ in 0..4 {
            assert_eq!(read("\r\n"), Ok(false));
        }
        assert_eq!(read("\r\n"), Err(ParseError::HeadTooLarge));
    }

    #[test]
    fn a_few_empty_lines_before_a_request_are_ignored() {
        assert!(read(b"\r\n\r\nGET / HTTP/1.1\r\n\r\n").unwrap().is_some());
        assert_eq!(
            read(&b"\r\n".repeat(5)).map(drop),
            Err(ParseError::HeadTooLarge)
        );
    }

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_packet_boundaries(
            text in "(GET|POST|\\PC{0,4}) (/[a-z%#]{0,4}|\\*) HTTP/1.[01]\r\n\
                     ([a-zA-Z-]{0,8}:? ?[a-z0-9]{0,4}\r?\n){0,3}\r\n",
            cut in 0_usize..60,
        ) {
            let text = text.as_bytes();
            let whole = read(text);
            let limits = Limits {
                head_bytes_max: 8192,
                target_bytes_max: 64,
                headers_max: 4,
                ..Limits::default()
            };
            let mut reader = Reader::default();
            let mut buf = BytesMut::from(&text[..cut.min(text.len())]);
            let mut pieces = reader.read(&mut buf, &limits);
            if matches!(pieces, Ok(None)) {
                buf.extend_from_slice(&text[cut.min(text.len())..]);
                pieces = reader.read(&mut buf, &limits);
            }
            match (whole, pieces) {
                (Ok(Some(whole)), Ok(Some(pieces))) => {
                    prop_assert_eq!(whole.parts.headers, pieces.parts.headers)
                }
                (whole, pieces) => prop_assert_eq!(
                    whole.map(|head| head.is_some()),
                    pieces.map(|head| head.is_some())
                ),
            }
        }
    }
}
