//! gRPC-Web bodies: the trailers frame, and optional Base64 encoding.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use base::{bulk_base64::STANDARD, grpc::PREFIX_BYTES};
use base64::Engine;
use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Body, Frame};
use policy::{
    BodyError, BodyFilter, ResponseBody,
    message::{BodyStream, grpc},
};

/// The flags byte of an uncompressed trailers frame (grpc/doc/PROTOCOL-WEB.md).
const TRAILERS: u8 = 0x80;
/// Base64 encodes each group of [`GROUP_BYTES`] as this many characters.
const GROUP_CHARS: usize = 4;
const GROUP_BYTES: usize = 3;

/// A response body that ends with the trailers as a frame.
#[derive(Debug)]
pub(super) struct GrpcWebBody<B> {
    inner: B,
    is_text: bool,
    /// The trailers, once their frame was sent.
    trailers: Option<HeaderMap>,
}

impl<B> GrpcWebBody<B> {
    pub(super) fn new(inner: B, is_text: bool) -> Self {
        Self {
            inner,
            is_text,
            trailers: None,
        }
    }
}

impl<B> Body for GrpcWebBody<B>
where
    B: Body<Data = Bytes, Error = BodyError> + Unpin,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.trailers.is_some() {
            return Poll::Ready(None);
        }
        let Some(frame) = ready!(Pin::new(&mut self.inner).poll_frame(cx)).transpose()? else {
            return Poll::Ready(None);
        };

        let bytes = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => match frame.into_trailers() {
                Ok(trailers) => trailers_frame(self.trailers.insert(trailers)),
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            },
        };

        // Each part is encoded separately, with padding, so that the client can decode it without
        // waiting for the next.
        let bytes = if self.is_text {
            Bytes::from(STANDARD.encode(&bytes))
        } else {
            bytes
        };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.trailers.is_some() || self.inner.is_end_stream()
    }
}

impl BodyStream for GrpcWebBody<grpc::WithStatus<ResponseBody>> {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        self.inner.inner()
    }

    fn embedded_trailers(&mut self) -> Option<&HeaderMap> {
        self.trailers.as_ref()
    }
}

/// Encodes the trailers as HTTP/1.1 header lines in a frame.
fn trailers_frame(trailers: &HeaderMap) -> Bytes {
    let mut frame = BytesMut::with_capacity(64);
    // The length is filled in below.
    frame.put_slice(&[TRAILERS, 0, 0, 0, 0]);
    for (name, value) in trailers {
        frame.put_slice(name.as_str().as_bytes());
        frame.put_slice(b": ");
        frame.put_slice(value.as_bytes());
        frame.put_slice(b"\r\n");
    }

    // Always fits, because the size of trailers is limited.
    let length = u32::try_from(frame.len() - PREFIX_BYTES).unwrap_or(u32::MAX);
    frame[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    frame.freeze()
}

/// A streaming Base64 decoder. Chunks can have any length, and each may end with padding.
#[derive(Debug, Default)]
pub(super) struct Base64Decoder {
    /// The beginning of an incomplete group of four characters.
    pending: Vec<u8>,
}

impl BodyFilter for Base64Decoder {
    const KEEPS_LENGTH: bool = false;

    /// Returns the bytes of all groups that this part completes.
    fn data(&mut self, text: Bytes) -> Result<Bytes, BodyError> {
        self.pending.extend_from_slice(&text);
        let complete_groups = self.pending.len() / GROUP_CHARS;
        let complete_chars = complete_groups * GROUP_CHARS;
        let mut bytes = BytesMut::with_capacity(complete_groups * GROUP_BYTES);

        let mut groups = &self.pending[..complete_chars];
        while !groups.is_empty() {
            // A group with padding ends a part that was encoded separately, as in `YQ==Yg==`.
            let end = groups
                .iter()
                .position(|byte| *byte == b'=')
                .map_or(groups.len(), |padding| {
                    (padding + 1).next_multiple_of(GROUP_CHARS)
                });
            let (part, rest) = groups.split_at(end);
            bytes.extend_from_slice(&STANDARD.decode(part).map_err(|_| BodyError::Base64)?);
            groups = rest;
        }
        self.pending.drain(..complete_chars);
        Ok(bytes.freeze())
    }

    /// Fails if a group is incomplete.
    fn check_end(&self) -> Result<(), BodyError> {
        if self.pending.is_empty() {
            Ok(())
        } else {
            Err(BodyError::Base64)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn base64_can_be_split_anywhere(
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..6),
            cut in 1_usize..9,
        ) {
            let text: String = parts.iter().map(|part| STANDARD.encode(part)).collect();
            let mut decoder = Base64Decoder::default();
            let mut bytes = Vec::new();
            for part in text.as_bytes().chunks(cut) {
                bytes.extend_from_slice(&decoder.data(Bytes::copy_from_slice(part)).unwrap());
            }
            decoder.check_end().unwrap();
            prop_assert_eq!(bytes, parts.concat());
        }
    }

    #[test]
    fn invalid_base64_is_an_error() {
        for bad in ["a*bc", "=abc", "ab=c", "===="] {
            assert!(Base64Decoder::default().data(bad.into()).is_err(), "{bad}");
        }
        let mut decoder = Base64Decoder::default();
        assert_eq!(decoder.data("YWI".into()).unwrap(), "");
        assert!(decoder.check_end().is_err());
    }

    #[test]
    fn trailers_are_encoded_as_header_lines() {
        let trailers = HeaderMap::from_iter([("grpc-status", "0"), ("grpc-message", "a b")].map(
            |(name, value)| {
                (
                    http::HeaderName::from_static(name),
                    http::HeaderValue::from_static(value),
                )
            },
        ));
        let frame = trailers_frame(&trailers);
        assert_eq!(frame[..5], [0x80, 0, 0, 0, 35]);
        assert_eq!(frame[5..], *b"grpc-status: 0\r\ngrpc-message: a b\r\n");
    }
}
