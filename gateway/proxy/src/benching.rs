//! Functions that only the benchmarks in `bench/micro` need.
//!
//! They are not behind a cargo feature, because this crate would then be compiled twice.

use std::net::{IpAddr, Ipv4Addr};

use bytes::BytesMut;
use gateway_core::{
    message::{
        forwarded,
        h1::{
            encode::{self, Framing, Persistence},
            request::{self, Reader},
        },
        headers,
    },
    support::limits::Limits,
};
use http::{HeaderMap, HeaderValue, StatusCode, Version};
use upstream::{
    balance::Choice,
    compiled::{CompiledUpstream, affinity::Affinity},
};

/// Reads request heads like a client connection.
#[derive(Debug, Default)]
pub struct RequestHeads {
    buf: BytesMut,
    reader: Reader,
    limits: Limits,
}

impl RequestHeads {
    /// Reads a complete head. Returns the number of header lines, and whether another request may
    /// follow, or `None` if the head is invalid.
    pub fn read(&mut self, head: &[u8]) -> Option<(usize, bool)> {
        self.buf.extend_from_slice(head);
        let request::Head { parts, keep_alive, .. } =
            self.reader.read(&mut self.buf, &self.limits).ok()??;
        Some((parts.headers.len(), keep_alive))
    }
}

/// Removes and adds headers of an untrusted client, like the proxy before it forwards a request.
pub fn clean_request(headers: &mut HeaderMap, peer: &HeaderValue) -> bool {
    headers::clean_request(headers, headers::Trust::default());
    forwarded::add(headers, peer, false, None, Version::HTTP_11, false)
}

/// Removes response headers, like the proxy before it forwards a response. Returns `false` if their
/// framing is ambiguous.
pub fn clean_response(headers: &mut HeaderMap) -> bool {
    let is_valid = !headers::has_ambiguous_framing(headers);
    headers::clean_response(headers, false);
    is_valid
}

/// Writes the head of a 200 response with a body of this length.
pub fn write_response(out: &mut Vec<u8>, headers: &HeaderMap, length: u64) {
    encode::response(out, StatusCode::OK, headers, Framing::Length(length), Persistence::Implied, None);
}

/// Selects the first target for a request with these headers.
pub fn choose<'u>(upstream: &'u CompiledUpstream, headers: &HeaderMap) -> Option<&'u str> {
    let client = || IpAddr::V4(Ipv4Addr::LOCALHOST);
    let affinity =
        upstream.affinity.as_ref().map_or_else(Affinity::default, |rules| rules.read(headers, None, client));
    Choice::with_affinity(upstream, affinity).pick().map(|picked| &*picked.endpoint.label)
}
