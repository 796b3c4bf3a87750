//! An external processor that a test drives message by message. It writes Protobuf by hand, so that
//! it shares no field numbers with the policy.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Response};
use tokio::{net::TcpListener, sync::mpsc};

use crate::support::with_timeout;

/// The fields of `ProcessingRequest`. The field of the answer in `ProcessingResponse` is one lower.
pub(super) const REQUEST_HEADERS: u8 = 2;
pub(super) const RESPONSE_HEADERS: u8 = 3;
pub(super) const REQUEST_BODY: u8 = 4;
pub(super) const RESPONSE_BODY: u8 = 5;

/// Encodes a field with bytes or a message.
pub(super) fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = vec![(number << 3) | 2];
    let mut length = content.as_ref().len();
    while length >= 128 {
        bytes.push(u8::try_from(length % 128 + 128).unwrap());
        length /= 128;
    }
    bytes.push(u8::try_from(length).unwrap());
    bytes.extend(content.as_ref());
    bytes
}

/// Returns the content of a message's only field.
fn content(message: &[u8]) -> &[u8] {
    let length_end = message[1..].iter().position(|byte| *byte < 128).unwrap();
    &message[length_end + 2..]
}

/// Encodes the field of `CommonResponse` or `ImmediateResponse` that sets these headers.
pub(super) fn set_headers(lines: &[(&str, &str)]) -> Vec<u8> {
    let option = |(name, value): &(&str, &str)| {
        field(1, field(1, [field(1, name), field(3, value)].concat()))
    };
    field(2, lines.iter().flat_map(option).collect::<Vec<u8>>())
}

/// Encodes the field of `CommonResponse` that replaces the body.
pub(super) fn set_body(body: &str) -> Vec<u8> {
    field(3, field(1, body))
}

/// Encodes the answer to a message of this kind.
pub(super) fn answer(kind: u8, common: &[u8]) -> Vec<u8> {
    field(kind - 1, field(1, common))
}

pub(super) struct Processor {
    pub(super) address: SocketAddr,
    calls: mpsc::UnboundedReceiver<Call>,
}

impl Processor {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, calls) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let sender = sender.clone();
                tokio::spawn(async move {
                    let Ok(mut connection) = h2::server::handshake(stream).await else {
                        return;
                    };
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        let input = request.into_body();
                        let _ = sender.send(Call {
                            input,
                            buffer: Vec::new(),
                            respond,
                            output: None,
                        });
                    }
                });
            }
        });
        Self { address, calls }
    }

    pub(super) async fn call(&mut self) -> Call {
        with_timeout(self.calls.recv()).await.unwrap()
    }
}

/// The stream for one request. As in gRPC, the response begins with its first message.
pub(super) struct Call {
    input: RecvStream,
    buffer: Vec<u8>,
    respond: SendResponse<Bytes>,
    output: Option<SendStream<Bytes>>,
}

impl Call {
    /// Returns the next message, which must have this kind, as lossy text.
    pub(super) async fn expect(&mut self, kind: u8) -> String {
        String::from_utf8_lossy(&self.message(kind).await).into_owned()
    }

    /// Returns the length of the next part of a body, which must not be the last part.
    pub(super) async fn part_length(&mut self, kind: u8) -> usize {
        content(content(&self.message(kind).await)).len()
    }

    async fn message(&mut self, kind: u8) -> Vec<u8> {
        loop {
            if let Some(&[_, a, b, c, d]) = self.buffer.first_chunk::<5>() {
                let end = 5 + usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap();
                if self.buffer.len() >= end {
                    let frame: Vec<u8> = self.buffer.drain(..end).collect();
                    assert_eq!(frame[5] >> 3, kind);
                    return frame[5..].to_vec();
                }
            }
            let chunk = with_timeout(self.input.data()).await.unwrap().unwrap();
            self.input
                .flow_control()
                .release_capacity(chunk.len())
                .unwrap();
            self.buffer.extend_from_slice(&chunk);
        }
    }

    /// Answers the next message, which must have this kind, and returns that message.
    pub(super) async fn reply(&mut self, kind: u8, common: &[u8]) -> String {
        let message = self.expect(kind).await;
        self.send(&answer(kind, common));
        message
    }

    pub(super) fn send(&mut self, message: &[u8]) {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        self.output()
            .send_data([&[0_u8][..], &length[..], message].concat().into(), false)
            .unwrap();
    }

    /// Ends the stream with this gRPC status.
    pub(super) fn end(&mut self, status: u16) {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from(status));
        self.output().send_trailers(trailers).unwrap();
    }

    /// Waits until the gateway ends the stream, which must have no more messages. Returns the code
    /// if the gateway has reset the stream.
    pub(super) async fn reset_code(&mut self) -> Option<Reason> {
        while let Some(chunk) = with_timeout(self.input.data()).await {
            match chunk {
                Ok(chunk) => assert_eq!(chunk.len(), 0),
                Err(error) => return Some(error.reason().unwrap()),
            }
        }
        assert_eq!(self.buffer.len(), 0);
        None
    }

    fn output(&mut self) -> &mut SendStream<Bytes> {
        self.output.get_or_insert_with(|| {
            self.respond
                .send_response(Response::new(()), false)
                .unwrap()
        })
    }
}
