//! The framing of gRPC: each message follows a flag for compression, and its length.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use policy::{Memory, Permit};
use prost::Message;

use super::Fault;

/// The size of the prefix: one byte for the flag, and four for the big-endian length.
const PREFIX_BYTES: usize = 5;
/// The flag of a message that is not compressed.
const UNCOMPRESSED: u8 = 0;
/// Answers up to this size are not charged, so that large uploads can't block answers about
/// headers.
const UNCHARGED_BYTES_MAX: usize = 4096;

/// Returns the message with its prefix.
pub(super) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(PREFIX_BYTES + length);
    frame.push(UNCOMPRESSED);
    frame.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    // Can't fail, because a `Vec` grows.
    let _ = message.encode(&mut frame);
    frame.into()
}

/// One client's access to the memory budget for bodies.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) memory: Arc<Memory>,
    pub(crate) client: Option<IpAddr>,
}

impl Budget {
    /// Reserves memory until the permit is dropped.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Permit, Fault> {
        let mut permit = self.memory.reserve(self.client);
        if !permit.grow(bytes) {
            return Err(Fault::NoMemory);
        }
        Ok(permit)
    }
}

/// A frame that counts towards the budget as long as any part of it is in use.
struct ChargedFrame {
    bytes: Vec<u8>,
    _permit: Option<Permit>,
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Splits the body of the processor's response into messages.
#[derive(Debug)]
pub(crate) struct Decoder {
    bytes_max: usize,
    input: Bytes,
    /// The part of the next frame that has arrived.
    frame: Vec<u8>,
    permit: Option<Permit>,
}

impl Decoder {
    /// Creates a decoder for messages of up to this size.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            input: Bytes::new(),
            frame: Vec::new(),
            permit: None,
        }
    }

    /// Adds a chunk. Call this only after [`next_message`](Self::next_message) has returned `None`.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.input = chunk;
    }

    /// True if a message has begun and is not complete.
    pub(crate) fn is_in_message(&self) -> bool {
        !self.frame.is_empty()
    }

    /// Returns the next message, or `None` if it needs more chunks.
    pub(crate) fn next_message(&mut self, budget: &Budget) -> Result<Option<Bytes>, Fault> {
        if let Some(message) = self.take_small_message() {
            return Ok(Some(message));
        }
        if !self.fill(PREFIX_BYTES) {
            return Ok(None);
        }

        let Some(&[UNCOMPRESSED, length @ ..]) = self.frame.first_chunk::<PREFIX_BYTES>() else {
            return Err(Fault::Processor("the answer is compressed, or is not gRPC"));
        };
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > self.bytes_max {
            return Err(Fault::Processor("the answer is too large"));
        }

        if length > UNCHARGED_BYTES_MAX && self.permit.is_none() {
            self.permit = Some(budget.charge(length)?);
        }
        self.frame
            .reserve_exact(PREFIX_BYTES + length - self.frame.len());
        if !self.fill(PREFIX_BYTES + length) {
            return Ok(None);
        }

        let frame = ChargedFrame {
            bytes: std::mem::take(&mut self.frame),
            _permit: self.permit.take(),
        };
        Ok(Some(Bytes::from_owner(frame).slice(PREFIX_BYTES..)))
    }

    /// Takes a message without a copy, if the input has all of it and it needs no permit.
    fn take_small_message(&mut self) -> Option<Bytes> {
        // The length of a small message fits into its two low bytes.
        let Some(&[UNCOMPRESSED, 0, 0, high, low]) = self.input.first_chunk::<PREFIX_BYTES>()
        else {
            return None;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let end = PREFIX_BYTES + length;
        let fits = length <= UNCHARGED_BYTES_MAX.min(self.bytes_max) && end <= self.input.len();
        if !fits || self.is_in_message() {
            return None;
        }
        Some(self.input.split_to(end).slice(PREFIX_BYTES..))
    }

    /// Moves input to the frame until that has this length. Returns `false` if the input is too
    /// short.
    fn fill(&mut self, length: usize) -> bool {
        let moved = length
            .saturating_sub(self.frame.len())
            .min(self.input.len());
        self.frame.extend_from_slice(&self.input.split_to(moved));
        self.frame.len() >= length
    }
}
