//! The frames of gRPC messages (grpc/doc/PROTOCOL-HTTP2.md): a flag, the length, and the message.

use prost_reflect::{
    DynamicMessage,
    bytes::{Bytes, BytesMut},
    prost::Message,
};

use crate::reply::InvalidReply;

/// The length of the flag and of the length.
const HEAD: usize = 5;

/// Appends a message as a frame.
pub(crate) fn write(message: &DynamicMessage, frames: &mut Vec<u8>) {
    let message = message.encode_to_vec();
    // Bodies are far shorter than 4 GiB.
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    frames.push(0);
    frames.extend_from_slice(&length.to_be_bytes());
    frames.extend_from_slice(&message);
}

/// Collects received bytes until messages are complete.
#[derive(Debug)]
pub(crate) struct Frames {
    pending: BytesMut,
    message_max: usize,
}

impl Frames {
    /// Returns a reader for messages with at most `message_max` bytes.
    pub(crate) fn new(message_max: usize) -> Self {
        Self { pending: BytesMut::new(), message_max }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the next complete message.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, InvalidReply> {
        let Some((head, _)) = self.pending.split_first_chunk::<HEAD>() else { return Ok(None) };
        let [flag, length @ ..] = *head;
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if flag != 0 {
            return Err(InvalidReply::Frame);
        }
        if length > self.message_max {
            return Err(InvalidReply::TooLarge);
        }
        if self.pending.len() < HEAD + length {
            return Ok(None);
        }
        Ok(Some(self.pending.split_to(HEAD + length).freeze().slice(HEAD..)))
    }

    /// Returns the beginning of the next message.
    pub(crate) fn beginning(&self) -> &[u8] {
        self.pending.get(HEAD..).unwrap_or_default()
    }

    /// True if no message has begun.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}
