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

/// Copies of a running request and its response. They are dropped if no tap wants the request in
/// the end.
#[derive(Debug)]
pub struct Capture {
    request_headers: HeaderMap,
    response_headers: HeaderMap,
    /// The bodies of the request and the response, if a tap wants them.
    bodies: Option<[Rc<BodyCopy>; 2]>,
}

/// A captured message, before its credentials are redacted.
#[derive(Debug)]
pub(super) struct CapturedMessage {
    headers: Vec<(HeaderName, String)>,
    encoding: BodyEncoding,
    body: Vec<u8>,
    is_cut: bool,
}

impl Capture {
    pub(super) fn new(headers: &HeaderMap, body_bytes: usize, memory: &Arc<Memory>) -> Self {
        let copy = || Rc::new(BodyCopy::new(body_bytes, memory.reserve(None)));
        let bodies = (body_bytes > 0).then(|| [copy(), copy()]);
        Self {
            request_headers: headers.clone(),
            response_headers: HeaderMap::new(),
            bodies,
        }
    }

    /// Returns the buffer for the body of the request.
    pub fn request_body(&self) -> Option<&Rc<BodyCopy>> {
        self.bodies.as_ref().map(|[request, _]| request)
    }

    #[cold]
    pub(crate) fn read_response_head(&mut self, headers: &HeaderMap) {
        self.response_headers = headers.clone();
    }

    #[cold]
    pub(crate) fn copy_response_body(&self, part: &[u8]) {
        if let Some([_, response]) = &self.bodies {
            response.add(part);
        }
    }

    /// Returns the parts of the request and the response that a tap shows.
    pub(super) fn messages(&self, filter: &TapFilter) -> [CapturedMessage; 2] {
        [(0, &self.request_headers), (1, &self.response_headers)].map(
            |(at, headers): (usize, _)| {
                let bodies = self.bodies.as_ref().filter(|_| filter.body_bytes > 0);
                let (body, is_cut) = bodies
                    .map(|bodies| bodies[at].beginning(filter.body_bytes))
                    .unwrap_or_default();
                let shown = headers.iter().filter(|_| filter.headers);
                let shown = shown.map(|(name, value)| {
                    (
                        name.clone(),
                        String::from_utf8_lossy(value.as_bytes()).into_owned(),
                    )
                });
                CapturedMessage {
                    headers: shown.collect(),
                    encoding: BodyEncoding::from_headers(headers),
                    body,
                    is_cut,
                }
            },
        )
    }
}

impl CapturedMessage {
    /// Returns the approximate memory usage of the message.
    pub(super) fn bytes(&self) -> usize {
        let header = |(name, value): &(HeaderName, String)| 64 + name.as_str().len() + value.len();
        self.body.len() + self.headers.iter().map(header).sum::<usize>()
    }

    /// Redacts credentials, including the `credentials` headers, and decodes up to `body_bytes`.
    pub(super) fn show(self, body_bytes: usize, credentials: &[HeaderName]) -> TappedMessage {
        let mut shown = TappedMessage {
            body_cut: self.is_cut,
            ..TappedMessage::default()
        };
        for (name, value) in self.headers {
            let value = redact::header(&name, &value, redact::is_credential(&name, credentials));
            shown
                .headers
                .entry(name.as_str().to_owned())
                .or_default()
                .push(value.into_owned());
        }

        if self.body.is_empty() {
            return shown;
        }
        let decoded = self
            .encoding
            .decode(self.body.into(), DECODED_BYTES_MAX)
            .ok();
        shown.body_cut |= decoded
            .as_ref()
            .is_some_and(|decoded| decoded.len() > body_bytes);
        match decoded
            .as_ref()
            .and_then(|decoded| as_text(&decoded[..decoded.len().min(body_bytes)]))
        {
            Some(text) => text.clone_into(&mut shown.body),
            None => shown.body_binary = true,
        }
        shown
    }
}

/// Returns the bytes if they are text. The last character may be incomplete.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = match std::str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&bytes[..error.valid_up_to()])
        }
        other => other,
    };
    text.ok().filter(|text| {
        text.bytes()
            .all(|byte| byte >= b' ' || byte.is_ascii_whitespace())
    })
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
