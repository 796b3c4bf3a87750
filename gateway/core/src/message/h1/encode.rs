//! Writes heads and chunks.

use http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};

use super::date;

/// The framing of a message body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The message has no body, whatever its headers say (RFC 9110, section 6.4.1).
    None,
    /// A body of this many bytes.
    Length(u64),
    /// A chunked body.
    Chunked,
    /// A body that ends with the connection.
    Close,
}

/// The end of a chunked body without trailers.
pub(crate) const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// Which `Connection` header a response gets from the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    /// No header: the connection stays open by default.
    Implied,
    /// `keep-alive`: the connection stays open for an HTTP/1.0 client.
    KeepAlive,
    /// `close`: the connection ends after the response.
    Close,
}

fn write_status_line(out: &mut Vec<u8>, status: StatusCode) {
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(status.as_str().as_bytes());
    out.push(b' ');
    out.extend_from_slice(status.canonical_reason().unwrap_or_default().as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Writes the head of a response. `omitted_length` is the length of a body that is not sent, as in
/// a response to HEAD. A `Content-Length` in `headers` takes precedence over it.
pub fn response(
    out: &mut Vec<u8>,
    status: StatusCode,
    headers: &HeaderMap,
    framing: Framing,
    persistence: Persistence,
    mut omitted_length: Option<u64>,
) {
    if status == StatusCode::OK {
        // The most common status line needs only one copy.
        out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
    } else {
        write_status_line(out, status);
    }

    // A response to HEAD, for example, announces the length of a body that it does not have.
    let keeps_length =
        framing == Framing::None && status != StatusCode::NO_CONTENT && !status.is_informational();
    let mut has_date = false;
    let mut offers_upgrade = false;
    for (name, value) in headers {
        match *name {
            header::CONTENT_LENGTH if keeps_length => omitted_length = None,
            // The actual framing is written below.
            header::CONTENT_LENGTH | header::TRANSFER_ENCODING => continue,
            header::CONNECTION if persistence == Persistence::Close => {
                offers_upgrade |= value == "upgrade";
                continue;
            }
            header::DATE => has_date = true,
            _ => {}
        }
        write_field(out, name, value.as_bytes());
    }

    if !has_date {
        date::write(out);
    }
    write_framing(out, omitted_length.map_or(framing, Framing::Length));
    match persistence {
        Persistence::Implied => {}
        Persistence::KeepAlive => out.extend_from_slice(b"connection: keep-alive\r\n"),
        // In one line, because some clients read only the first `Connection` header.
        Persistence::Close if offers_upgrade => {
            out.extend_from_slice(b"connection: close, upgrade\r\n")
        }
        Persistence::Close => out.extend_from_slice(b"connection: close\r\n"),
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the head of an interim response, which has no body (RFC 9110, section 8.6; RFC 9112,
/// section 6.1).
pub fn interim(out: &mut Vec<u8>, status: StatusCode, headers: &HeaderMap) {
    write_status_line(out, status);
    for (name, value) in headers {
        if !matches!(*name, header::CONTENT_LENGTH | header::TRANSFER_ENCODING) {
            write_field(out, name, value.as_bytes());
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the head of a request, with its target in origin form. If there is no `Host` header,
/// writes one with this authority (RFC 9112, section 3.2).
pub fn request(
    out: &mut Vec<u8>,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    authority: &str,
    framing: Framing,
) {
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    out.extend_from_slice(method.as_str().as_bytes());
    out.push(b' ');
    out.extend_from_slice(target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");

    let mut has_host = false;
    for (name, value) in headers {
        match *name {
            // The actual framing is written below.
            header::CONTENT_LENGTH | header::TRANSFER_ENCODING => continue,
            header::HOST => has_host = true,
            _ => {}
        }
        write_field(out, name, value.as_bytes());
    }

    if !has_host {
        write_field(out, &header::HOST, authority.as_bytes());
    }
    write_framing(out, framing);
    out.extend_from_slice(b"\r\n");
}

/// Converts the header names of a complete head to title case (`Content-Length`), for legacy
/// software that compares them case-sensitively. A body after the head stays unchanged.
pub fn to_title_case(head: &mut [u8]) {
    let header_lines = head
        // The lines between the start line and the empty line.
        .split_mut(|byte| *byte == b'\n')
        .skip(1)
        .take_while(|line| **line != *b"\r");
    for line in header_lines {
        let colon = line.iter().position(|byte| *byte == b':').unwrap_or(0);
        name_to_title_case(&mut line[..colon]);
    }
}

fn name_to_title_case(name: &mut [u8]) {
    /// Names whose usual spelling is not plain title case. A final hyphen marks a prefix.
    const IRREGULAR: [&[u8]; 7] = [
        b"ETag",
        b"TE",
        b"WWW-Authenticate",
        b"Sec-WebSocket-",
        b"Content-MD5",
        b"SOAPAction",
        b"X-XSS-Protection",
    ];

    for word in name.split_mut(|byte| *byte == b'-') {
        if let Some(first) = word.first_mut() {
            first.make_ascii_uppercase();
        }
    }

    for spelling in IRREGULAR {
        let can_match = spelling.len() == name.len() || spelling.ends_with(b"-");
        if can_match
            && let Some(start) = name.get_mut(..spelling.len())
            && start.eq_ignore_ascii_case(spelling)
        {
            start.copy_from_slice(spelling);
            return;
        }
    }
}

#[inline(always)]
fn write_field(out: &mut Vec<u8>, name: &HeaderName, value: &[u8]) {
    out.extend_from_slice(name.as_str().as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn write_framing(out: &mut Vec<u8>, framing: Framing) {
    match framing {
        Framing::None | Framing::Close => {}
        Framing::Length(length) => {
            out.extend_from_slice(b"content-length: ");
            out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        Framing::Chunked => out.extend_from_slice(b"transfer-encoding: chunked\r\n"),
    }
}

/// Writes a chunk-size line: the length in hexadecimal digits, and CR LF.
pub(crate) fn chunk(out: &mut Vec<u8>, length: usize) {
    // The digits are filled in from the right. 16 are enough for 64 bits.
    let mut digits = [0; 16];
    let mut start = digits.len();
    let mut remaining = length;
    loop {
        start -= 1;
        digits[start] = b"0123456789abcdef"[remaining & 15];
        remaining >>= 4;
        if remaining == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[start..]);
    out.extend_from_slice(b"\r\n");
}

/// Writes the last chunk and the trailers.
pub(crate) fn trailers(out: &mut Vec<u8>, trailers: &HeaderMap) {
    out.extend_from_slice(b"0\r\n");
    for (name, value) in trailers {
        write_field(out, name, value.as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| {
                (
                    HeaderName::from_static(name),
                    HeaderValue::from_static(value),
                )
            })
            .collect()
    }

    #[test]
    fn a_response_has_only_the_headers_of_its_actual_framing() {
        let encode = |status, framing, persistence| {
            let lines = headers(&[
                ("content-length", "9"),
                ("transfer-encoding", "x"),
                ("date", "d"),
                ("a", "b"),
            ]);
            let mut out = Vec::new();
            response(&mut out, status, &lines, framing, persistence, None);
            String::from_utf8(out).unwrap()
        };
        let ok = StatusCode::OK;
        assert_eq!(
            encode(ok, Framing::Length(3), Persistence::Implied),
            "HTTP/1.1 200 OK\r\ndate: d\r\na: b\r\ncontent-length: 3\r\n\r\n"
        );
        assert_eq!(
            encode(ok, Framing::Chunked, Persistence::Close),
            "HTTP/1.1 200 OK\r\ndate: d\r\na: b\r\ntransfer-encoding: chunked\r\n\
             connection: close\r\n\r\n"
        );
        assert_eq!(
            encode(
                StatusCode::NOT_MODIFIED,
                Framing::None,
                Persistence::KeepAlive
            ),
            "HTTP/1.1 304 Not Modified\r\ncontent-length: 9\r\ndate: d\r\na: b\r\n\
             connection: keep-alive\r\n\r\n"
        );

        for bare in [StatusCode::NO_CONTENT, StatusCode::SWITCHING_PROTOCOLS] {
            assert!(
                !encode(bare, Framing::None, Persistence::Implied).contains("content-length"),
                "{bare}"
            );
        }
        assert!(
            encode(
                StatusCode::from_u16(299).unwrap(),
                Framing::None,
                Persistence::Implied
            )
            .starts_with("HTTP/1.1 299 \r\n")
        );
    }

    #[test]
    fn a_request_has_one_host_and_only_the_headers_of_its_actual_framing() {
        let stale = [("content-length", "9"), ("transfer-encoding", "x")];
        for (lines, framing, want) in [
            (&stale[..], Framing::None, "host: target\r\n"),
            (
                &stale[..],
                Framing::Length(3),
                "host: target\r\ncontent-length: 3\r\n",
            ),
            (
                &stale[..],
                Framing::Chunked,
                "host: target\r\ntransfer-encoding: chunked\r\n",
            ),
            (&[("host", "a")][..], Framing::None, "host: a\r\n"),
        ] {
            let uri = Uri::from_static("http://other/b?c");
            let mut out = Vec::new();
            request(
                &mut out,
                &Method::PUT,
                &uri,
                &headers(lines),
                "target",
                framing,
            );
            assert_eq!(
                String::from_utf8(out).unwrap(),
                format!("PUT /b?c HTTP/1.1\r\n{want}\r\n")
            );
        }
    }

    #[test]
    fn a_response_has_at_most_one_length_and_one_connection_header() {
        for (line, persistence, want) in [
            (
                ("a", "b"),
                Persistence::Implied,
                "a: b\r\ncontent-length: 5\r\n",
            ),
            (
                ("content-length", "9"),
                Persistence::Implied,
                "content-length: 9\r\n",
            ),
            (
                ("connection", "close"),
                Persistence::Close,
                "content-length: 5\r\nconnection: close\r\n",
            ),
            (
                ("connection", "upgrade"),
                Persistence::Close,
                "content-length: 5\r\nconnection: close, upgrade\r\n",
            ),
        ] {
            let lines = headers(&[("date", "d"), line]);
            let omitted_length = Some(5);
            let mut out = Vec::new();
            response(
                &mut out,
                StatusCode::OK,
                &lines,
                Framing::None,
                persistence,
                omitted_length,
            );
            assert_eq!(
                String::from_utf8(out).unwrap(),
                format!("HTTP/1.1 200 OK\r\ndate: d\r\n{want}\r\n")
            );
        }
    }

    #[test]
    fn header_names_can_have_upper_case_letters() {
        let mut head =
            b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\netag: \"a-b\"\r\nsec-websocket-key: x\r\nsoapaction: b-c\r\n\r\na: b"
                .to_vec();
        to_title_case(&mut head);
        assert_eq!(
            String::from_utf8(head).unwrap(),
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nETag: \"a-b\"\r\nSec-WebSocket-Key: x\r\n\
             SOAPAction: b-c\r\n\r\na: b"
        );
    }

    #[test]
    fn an_interim_response_has_no_framing_headers() {
        let lines = headers(&[
            ("link", "</a>"),
            ("content-length", "9"),
            ("transfer-encoding", "x"),
        ]);
        let mut out = Vec::new();
        interim(&mut out, StatusCode::from_u16(103).unwrap(), &lines);
        interim(
            &mut out,
            StatusCode::from_u16(199).unwrap(),
            &HeaderMap::new(),
        );

        let text = String::from_utf8(out).unwrap();
        assert_eq!(
            text,
            "HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 199 \r\n\r\n"
        );
    }

    #[test]
    fn a_missing_date_is_added() {
        let mut out = Vec::new();
        response(
            &mut out,
            StatusCode::OK,
            &HeaderMap::new(),
            Framing::Length(0),
            Persistence::Implied,
            None,
        );

        let text = String::from_utf8(out).unwrap();
        let date = text
            .lines()
            .find_map(|line| line.strip_prefix("date: "))
            .unwrap();
        assert!(httpdate::parse_http_date(date).is_ok(), "{date}");
    }

    #[test]
    fn a_chunk_begins_with_its_size() {
        for length in [1, 15, 16, 255, 65_536, usize::MAX] {
            let mut out = Vec::new();
            chunk(&mut out, length);
            assert_eq!(out, format!("{length:x}\r\n").into_bytes());
        }
    }

    #[test]
    fn a_name_that_only_begins_like_an_irregular_one_gets_plain_title_case() {
        let mut name = *b"test";
        name_to_title_case(&mut name);
        assert_eq!(&name, b"Test");
    }
}
