//! HTTP/1.1 request framing. The gateway must find the same messages as another strict parser. The
//! first input byte is the read size, and the rest is the client's byte stream. A read size above
//! 128 also lowers the size limits, so that short inputs reach them.

use bytes::BytesMut;
use gateway_core::{
    message::h1::{
        self,
        decoder::{Decoded, Decoder},
    },
    support::limits::Limits,
};
use http::{HeaderName, HeaderValue};

use crate::Input;

const HEADERS_MAX: usize = 256;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let cut = usize::from(input.byte());
    let stream = input.0;
    let limits = if cut < 128 {
        Limits::default()
    } else {
        Limits {
            head_bytes_max: 256,
            target_bytes_max: 128,
            ..Limits::default()
        }
    };

    let whole = read(stream, stream.len().max(1), &limits);
    assert_eq!(
        read(stream, 1, &limits),
        whole,
        "the result differs if the stream arrives byte by byte"
    );
    assert_eq!(
        read(stream, cut + 1, &limits),
        whole,
        "the result differs if the stream arrives in pieces"
    );
    compare(stream, &whole);
}

/// Parses a client's byte stream in the same way as a connection does.
#[derive(Debug)]
struct Stream<'l> {
    buf: BytesMut,
    reader: h1::request::Reader,
    decoder: Decoder,
    limits: &'l Limits,
}

/// An item of a stream.
#[derive(Debug, PartialEq, Eq)]
enum Item {
    /// A request head: method, target and header lines.
    Head(String, String, Vec<(String, Vec<u8>)>),
    /// Body data.
    Data(Vec<u8>),
    /// An invalid message, with the description for the client. Nothing follows.
    Refused(&'static str),
}

impl<'l> Stream<'l> {
    /// Creates the reader for a new stream.
    fn new(limits: &'l Limits) -> Self {
        Self {
            buf: BytesMut::new(),
            reader: h1::request::Reader::default(),
            decoder: Decoder::Length(0),
            limits,
        }
    }

    /// Reads more bytes of the stream.
    fn feed(&mut self, bytes: &[u8]) -> Vec<Item> {
        self.buf.extend_from_slice(bytes);
        let mut items = Vec::new();
        loop {
            let item = if self.decoder.is_done() {
                self.head()
            } else {
                self.body()
            };
            match item {
                Ok(Some(item)) => items.push(item),
                Ok(None) => return items,
                Err(error) => {
                    items.push(Item::Refused(error.detail()));
                    return items;
                }
            }
        }
    }

    fn head(&mut self) -> Result<Option<Item>, h1::ParseError> {
        let Some(head) = self.reader.read(&mut self.buf, self.limits)? else {
            return Ok(None);
        };
        self.decoder = head.decoder;
        let line = |(name, value): (&HeaderName, &HeaderValue)| {
            (name.to_string(), value.as_bytes().to_vec())
        };
        let lines = head.parts.headers.iter().map(line).collect();
        Ok(Some(Item::Head(
            head.parts.method.to_string(),
            head.parts.uri.to_string(),
            lines,
        )))
    }

    fn body(&mut self) -> Result<Option<Item>, h1::ParseError> {
        Ok(match self.decoder.decode(&mut self.buf)? {
            Decoded::Data(data) => Some(Item::Data(data.to_vec())),
            Decoded::Trailers(_) | Decoded::End => Some(Item::Data(Vec::new())),
            Decoded::More => None,
        })
    }
}

/// Parses a stream in reads of `piece` bytes. Each body is returned as one item.
fn read(stream: &[u8], piece: usize, limits: &Limits) -> Vec<Item> {
    let mut reader = Stream::new(limits);
    let mut items = Vec::new();
    for bytes in stream.chunks(piece) {
        for item in reader.feed(bytes) {
            match (item, items.last_mut()) {
                (Item::Data(more), Some(Item::Data(data))) => data.extend_from_slice(&more),
                (item, _) => items.push(item),
            }
        }
        if matches!(items.last(), Some(Item::Refused(_))) {
            break;
        }
    }
    items
}

/// Checks that httparse and the chunk parser below find the same messages.
fn compare(stream: &[u8], items: &[Item]) {
    let mut begin = 0;
    let mut items = items.iter().peekable();
    while let Some(Item::Head(..)) = items.next() {
        let data = items.next_if(|item| matches!(item, Item::Data(_)));
        let data = data.map_or(&[][..], |item| {
            if let Item::Data(data) = item {
                data
            } else {
                &[]
            }
        });
        let Some((length, body)) = head(&stream[begin..]) else {
            panic!("httparse finds no head at byte {begin}")
        };
        begin += length;

        let rest = &stream[begin..];
        let (want, length) = match body {
            Body::Length(length) => {
                let length = usize::try_from(length)
                    .unwrap_or(usize::MAX)
                    .min(rest.len());
                (rest[..length].to_vec(), Some(length))
            }
            Body::Chunked => match chunks(rest) {
                Some((want, length)) => (want, Some(length)),
                None => return,
            },
        };
        if matches!(items.peek(), Some(Item::Refused(_))) {
            // The error may be in this body. The data before it must be correct.
            assert!(
                want.starts_with(data) || data.starts_with(&want),
                "the bodies after byte {begin} differ"
            );
            return;
        }

        // An empty chunked body is returned as empty data.
        assert_eq!(data, want, "the bodies after byte {begin} differ");
        match length {
            Some(length) => begin += length,
            None => return,
        }
    }
}

enum Body {
    Length(u64),
    Chunked,
}

/// Returns the length of a head, and the framing of its body (RFC 9112, section 6.3).
fn head(stream: &[u8]) -> Option<(usize, Body)> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let httparse::Status::Complete(length) = request.parse(stream).ok()? else {
        return None;
    };

    let values = |name: &str| {
        let of = request
            .headers
            .iter()
            .filter(|header| header.name.eq_ignore_ascii_case(name));
        of.map(|header| header.value).collect::<Vec<_>>()
    };
    let body =
        match (
            &values("content-length")[..],
            &values("transfer-encoding")[..],
        ) {
            ([], []) => Body::Length(0),
            ([length], []) => {
                let digits = std::str::from_utf8(length)
                    .ok()
                    .filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
                let length = digits.and_then(|digits| digits.parse().ok());
                Body::Length(length.unwrap_or_else(|| {
                    panic!("an invalid Content-Length was accepted: {digits:?}")
                }))
            }
            ([], [encoding]) => {
                assert!(
                    encoding.eq_ignore_ascii_case(b"chunked"),
                    "an invalid Transfer-Encoding was accepted"
                );
                assert_eq!(
                    request.version,
                    Some(1),
                    "Transfer-Encoding was accepted in HTTP/1.0"
                );
                Body::Chunked
            }
            both => panic!("ambiguous framing was accepted: {both:?}"),
        };
    Some((length, body))
}

/// Returns the data of a chunked body, and its length including trailers. Returns `None` if it is
/// incomplete or invalid.
fn chunks(body: &[u8]) -> Option<(Vec<u8>, usize)> {
    let mut at = 0;
    let mut data = Vec::new();
    loop {
        let (begin, size) = match httparse::parse_chunk_size(&body[at..]) {
            Ok(httparse::Status::Complete(found)) => found,
            Ok(httparse::Status::Partial) => return None,
            Err(_) => return None,
        };
        at += begin;
        if size == 0 {
            break;
        }

        let size = usize::try_from(size).ok()?;
        let end = body.get(at.checked_add(size)?..)?.get(..2)?;
        if end != b"\r\n" {
            return None;
        }
        data.extend_from_slice(&body[at..at + size]);
        at += size + 2;
    }

    loop {
        let line = body[at..].windows(2).position(|pair| pair == b"\r\n")?;
        at += line + 2;
        if line == 0 {
            return Some((data, at));
        }
    }
}
