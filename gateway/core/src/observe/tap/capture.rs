//! The headers and bodies of a request and its response, for taps.

use std::{rc::Rc, sync::Arc};

use http::{HeaderMap, HeaderName};
use model::api::{TapFilter, TappedMessage};

use crate::{
    message::{body_copy::BodyCopy, decoding::BodyEncoding},
    observe::redact,
    support::memory::Memory,
};

/// A compressed body is not shown if it expands to more than this many bytes.
const DECODED_BYTES_MAX: usize = 256 << 10;
/// The memory that a header needs besides its name and value.
const HEADER_OVERHEAD_BYTES: usize = 64;

/// Copies of a running request and its response. They are dropped if no tap wants the request in
/// the end.
#[derive(Debug)]
pub struct Capture {
    request_headers: HeaderMap,
    response_headers: HeaderMap,
    /// `None` if no tap wants the bodies.
    request_body: Option<Rc<BodyCopy>>,
    response_body: Option<Rc<BodyCopy>>,
}

/// A captured request with its response.
#[derive(Debug)]
pub(super) struct CapturedExchange {
    pub(super) request: CapturedMessage,
    pub(super) response: CapturedMessage,
}

impl CapturedExchange {
    /// Returns the approximate memory usage of both messages.
    pub(super) fn bytes(&self) -> usize {
        self.request.bytes() + self.response.bytes()
    }
}

/// A captured message, before its credentials are redacted.
#[derive(Debug)]
pub(super) struct CapturedMessage {
    headers: Vec<(HeaderName, String)>,
    encoding: BodyEncoding,
    body: Vec<u8>,
    is_truncated: bool,
}

impl Capture {
    pub(super) fn new(headers: &HeaderMap, body_bytes: usize, memory: &Arc<Memory>) -> Self {
        let copy = || Rc::new(BodyCopy::new(body_bytes, memory.reserve(None)));
        let wants_bodies = body_bytes > 0;
        Self {
            request_headers: headers.clone(),
            response_headers: HeaderMap::new(),
            request_body: wants_bodies.then(copy),
            response_body: wants_bodies.then(copy),
        }
    }

    /// Returns the buffer for the body of the request.
    pub fn request_body(&self) -> Option<&Rc<BodyCopy>> {
        self.request_body.as_ref()
    }

    #[cold]
    pub(crate) fn read_response_head(&mut self, headers: &HeaderMap) {
        self.response_headers = headers.clone();
    }

    #[cold]
    pub(crate) fn copy_response_body(&self, part: &[u8]) {
        if let Some(body) = &self.response_body {
            body.add(part);
        }
    }

    /// Returns the parts of the request and the response that a tap shows.
    pub(super) fn messages(&self, filter: &TapFilter) -> CapturedExchange {
        let request_body = self.request_body.as_deref();
        let response_body = self.response_body.as_deref();
        CapturedExchange {
            request: CapturedMessage::new(&self.request_headers, request_body, filter),
            response: CapturedMessage::new(&self.response_headers, response_body, filter),
        }
    }
}

impl CapturedMessage {
    fn new(headers: &HeaderMap, body: Option<&BodyCopy>, filter: &TapFilter) -> Self {
        let (body, is_truncated) = match body {
            Some(body) if filter.body_bytes > 0 => body.beginning(filter.body_bytes),
            _ => (Vec::new(), false),
        };

        let mut shown_headers = Vec::new();
        if filter.headers {
            for (name, value) in headers {
                let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
                shown_headers.push((name.clone(), value));
            }
        }

        Self {
            headers: shown_headers,
            encoding: BodyEncoding::from_headers(headers),
            body,
            is_truncated,
        }
    }

    /// Returns the approximate memory usage of the message.
    pub(super) fn bytes(&self) -> usize {
        let header_bytes: usize = self
            .headers
            .iter()
            .map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len())
            .sum();
        self.body.len() + header_bytes
    }

    /// Redacts credentials, including the `credentials` headers, and decodes up to `body_bytes`.
    pub(super) fn show(self, body_bytes: usize, credentials: &[HeaderName]) -> TappedMessage {
        let mut shown = TappedMessage {
            body_cut: self.is_truncated,
            ..TappedMessage::default()
        };
        for (name, value) in self.headers {
            let value = redact::header(&name, &value, redact::is_credential(&name, credentials));
            let values = shown.headers.entry(name.as_str().to_owned()).or_default();
            values.push(value.into_owned());
        }

        if self.body.is_empty() {
            return shown;
        }
        let Ok(decoded) = self.encoding.decode(self.body.into(), DECODED_BYTES_MAX) else {
            shown.body_binary = true;
            return shown;
        };

        shown.body_cut |= decoded.len() > body_bytes;
        match as_text(&decoded[..decoded.len().min(body_bytes)]) {
            Some(text) => text.clone_into(&mut shown.body),
            None => shown.body_binary = true,
        }
        shown
    }
}

/// Returns the bytes if they are text. The last character may be incomplete.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        // The body was cut in the middle of a character.
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_printable = |byte: u8| byte >= b' ' || byte.is_ascii_whitespace();
    text.bytes().all(is_printable).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_is_shown() {
        assert_eq!(as_text(b"a\r\n\tb\xc3"), Some("a\r\n\tb"));
        assert_eq!(
            (as_text(b"a\xffb"), as_text(b"\x1b[2J"), as_text(b"\0")),
            (None, None, None)
        );
    }
}
