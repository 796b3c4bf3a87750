//! Functions that only the fuzz targets in `fuzz/` need.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use gateway_core::{
    client::proxy_protocol::{self, Parsed, ProxyProtocol},
    message::{
        decoding, forwarded,
        h1::{
            self,
            decoder::{Decoded, Decoder},
        },
        headers,
    },
    support::limits::Limits,
    tls::tickets::{ClientAuthContext, Tickets},
};
use http::{HeaderMap, HeaderValue, Method, Version};
pub use rustls::server::ProducesTickets;

/// Removes request headers that are not forwarded. Returns whether the client requests an upgrade,
/// and whether it accepts trailers.
pub fn clean_request(headers: &mut HeaderMap, trusts_addresses: bool, trusts_identity: bool) -> (bool, bool) {
    let trust = headers::Trust { addresses: trusts_addresses, identity: trusts_identity };
    let headers::HopInfo { upgrade, trailers, .. } = headers::clean_request(headers, trust);
    (upgrade, trailers)
}

/// Removes request trailers that are not forwarded.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    headers::clean_trailers(trailers);
}

/// Removes response trailers that are not forwarded.
pub fn clean_response_trailers(trailers: &mut HeaderMap) {
    headers::clean_response_trailers(trailers);
}

/// Removes response headers that are not forwarded.
pub fn clean_response(response: &mut HeaderMap, upgrade: bool) {
    headers::clean_response(response, upgrade);
}

/// True if the framing headers of a response are invalid or ambiguous.
pub fn has_ambiguous_framing(response: &HeaderMap) -> bool {
    headers::has_ambiguous_framing(response)
}

/// Adds the headers that inform a target about the client. Returns `false` if the request is in a
/// loop.
#[must_use]
pub fn add_forwarded(request: &mut HeaderMap, peer: &HeaderValue, trusted: bool) -> bool {
    forwarded::add(request, peer, trusted, None, Version::HTTP_11, false)
}

/// Reads response heads from these pieces of a target's stream. Returns `true` if the final head is
/// complete, and `None` if a head is invalid.
pub fn response_heads<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Option<bool> {
    let (mut buf, mut lines) = (BytesMut::new(), h1::lines::Lines::default());
    for piece in pieces {
        buf.extend_from_slice(piece);
        while let Some(head) = h1::response::read(&mut lines, &mut buf, &Method::GET, usize::MAX).ok()? {
            if !head.is_interim() {
                return Some(true);
            }
        }
    }
    Some(false)
}

/// Reads the stream of a client like a connection.
#[derive(Debug)]
pub struct Stream {
    buf: BytesMut,
    reader: h1::request::Reader,
    decoder: Decoder,
    limits: Limits,
}

/// An item of a stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// A request head: method, target and header lines.
    Head(String, String, Vec<(String, Vec<u8>)>),
    /// Data of the body.
    Data(Vec<u8>),
    /// An invalid message, with the description for the client. Nothing follows.
    Refused(&'static str),
}

impl Stream {
    /// Creates the reader for a new stream.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "a stream has a beginning and no default")]
    pub fn new() -> Self {
        Self {
            buf: BytesMut::new(),
            reader: h1::request::Reader::default(),
            decoder: Decoder::Length(0),
            limits: Limits::default(),
        }
    }

    /// Reads more bytes of the stream.
    pub fn feed(&mut self, bytes: &[u8]) -> Vec<Item> {
        self.buf.extend_from_slice(bytes);
        let mut items = Vec::new();
        loop {
            let item = if self.decoder.is_done() { self.head() } else { self.body() };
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
        let Some(head) = self.reader.read(&mut self.buf, &self.limits)? else { return Ok(None) };
        self.decoder = head.decoder;
        let line =
            |(name, value): (&http::HeaderName, &HeaderValue)| (name.to_string(), value.as_bytes().to_vec());
        let lines = head.parts.headers.iter().map(line).collect();
        Ok(Some(Item::Head(head.parts.method.to_string(), head.parts.uri.to_string(), lines)))
    }

    fn body(&mut self) -> Result<Option<Item>, h1::ParseError> {
        Ok(match self.decoder.decode(&mut self.buf)? {
            Decoded::Data(data) => Some(Item::Data(data.to_vec())),
            Decoded::Trailers(_) | Decoded::End => Some(Item::Data(Vec::new())),
            Decoded::More => None,
        })
    }
}

/// The result of parsing the beginning of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyHeader {
    /// The header is incomplete.
    Incomplete,
    /// The length of the header, and the client's address if it contains one.
    Complete(usize, Option<SocketAddr>),
    /// The connection does not begin with an accepted header.
    None,
}

/// Parses the PROXY header at the beginning of these bytes.
#[must_use]
pub fn proxy_header(bytes: &[u8], accepted: ProxyProtocol) -> ProxyHeader {
    match proxy_protocol::parse(bytes, accepted) {
        Ok(Parsed::Incomplete) => ProxyHeader::Incomplete,
        Ok(Parsed::Header(length, source)) => ProxyHeader::Complete(length, source),
        Err(_) => ProxyHeader::None,
    }
}

/// Reads the ClientHello at the beginning of a client's stream. Returns the host name or the reason
/// for an error, and the number of bytes read.
pub fn client_hello<'p>(
    pieces: impl IntoIterator<Item = &'p [u8]>,
) -> (Result<Option<String>, &'static str>, usize) {
    crate::server::tcp::hello::read_pieces(pieces)
}

/// Returns a ticketer for TLS sessions with a fixed secret.
#[must_use]
pub fn ticketer() -> impl ProducesTickets {
    let tickets = Tickets::new(true);
    tickets.set_secret(Some(&[7; 32]));
    tickets.for_context(ClientAuthContext::NO_CLIENT)
}

/// Returns a body without its compression.
pub fn decompress(encoding: &'static str, body: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (encoding, body) = (HeaderValue::from_static(encoding), Bytes::copy_from_slice(body));
    decoding::decompress(Some(&encoding), body, bytes_max).ok().map(Vec::from)
}
