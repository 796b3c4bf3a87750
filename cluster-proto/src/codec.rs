//! Decodes messages of other nodes with a limit on their memory usage.
//!
//! An empty repeated message takes two bytes when it is encoded, and up to a hundred bytes when it
//! is decoded. Without a limit, a message of 70 MB could take several GB of memory.

use std::marker::PhantomData;

use bytes::Buf;
use prost::{Message, Name, encoding::WireType};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder},
};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The maximum number of fields in a message, including nested messages. A change with 100,000
/// routes has about 400,000 fields.
pub const FIELDS_MAX: usize = 1_000_000;
/// The maximum nesting depth that is counted. prost refuses messages that are nested too deeply.
const DEPTH_MAX: usize = 16;

/// For each message type, the fields that contain messages or packed numbers, by field number.
static SCHEMA: &[(&str, &[(u32, Content)])] = include!(concat!(env!("OUT_DIR"), "/schema.rs"));

/// The content type of a field.
#[derive(Debug, Clone, Copy)]
enum Content {
    /// A message of the type with this index in [`SCHEMA`].
    Message(usize),
    /// A packed list of numbers. Each byte counts as a field, because it can be an integer.
    Numbers,
}

/// The message has more than [`FIELDS_MAX`] fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message has more than {FIELDS_MAX} fields")]
pub struct TooManyFields;

/// Counts the fields of an encoded message of type `M`. Malformed messages are accepted here,
/// because decoding them returns an error.
///
/// # Errors
/// Fails if the message has more than [`FIELDS_MAX`] fields.
pub fn check<M: Name>(message: &[u8]) -> Result<(), TooManyFields> {
    let name = M::full_name();
    let Some(message_type) = SCHEMA.iter().position(|(type_name, _)| *type_name == name) else {
        return Ok(());
    };
    let mut remaining = FIELDS_MAX;
    count_fields(message, message_type, &mut remaining, DEPTH_MAX)
}

/// Encodes a message, for [`decode`].
pub fn encode(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

/// Checks the number of fields of a message and decodes it.
///
/// # Errors
/// Fails if the message is malformed, or has more than [`FIELDS_MAX`] fields.
pub fn decode<M: Name + Default>(message: &[u8]) -> Result<M, prost::DecodeError> {
    #[allow(deprecated)] // prost has no other constructor
    check::<M>(message).map_err(|error| prost::DecodeError::new(error.to_string()))?;
    M::decode(message)
}

/// Subtracts the number of fields in `message` from `remaining`.
fn count_fields(
    mut message: &[u8],
    message_type: usize,
    remaining: &mut usize,
    depth_left: usize,
) -> Result<(), TooManyFields> {
    let (_, nested_fields) = SCHEMA[message_type];
    while message.has_remaining() {
        *remaining = remaining.checked_sub(1).ok_or(TooManyFields)?;
        let Ok((number, wire_type)) = prost::encoding::decode_key(&mut message) else {
            return Ok(());
        };
        let Some(field) = take_field(&mut message, wire_type) else {
            return Ok(());
        };
        if wire_type != WireType::LengthDelimited {
            continue;
        }

        match nested_fields.iter().find(|(tag, _)| *tag == number) {
            Some((_, Content::Message(nested))) if depth_left > 0 => {
                count_fields(field, *nested, remaining, depth_left - 1)?
            }
            Some((_, Content::Numbers)) => {
                *remaining = remaining.checked_sub(field.len()).ok_or(TooManyFields)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Advances `message` past the value of a field. Returns the bytes of the value (none for a
/// varint), or `None` if the field is malformed.
fn take_field<'a>(message: &mut &'a [u8], wire_type: WireType) -> Option<&'a [u8]> {
    let length = match wire_type {
        WireType::Varint => {
            prost::encoding::decode_varint(message).ok()?;
            0
        }
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::LengthDelimited => prost::encoding::decode_varint(message).ok()?,
        // None of our messages contains groups, but prost skips them and decodes the rest.
        WireType::StartGroup | WireType::EndGroup => 0,
    };
    let (field, rest) = message.split_at_checked(usize::try_from(length).ok()?)?;
    *message = rest;
    Some(field)
}

/// A codec for tonic that counts the fields of messages with [`check`] before it decodes them.
#[derive(Debug, Clone)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for BoundedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Name + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder(ProstDecoder::default())
    }
}

/// The decoder of [`BoundedCodec`].
#[derive(Debug, Clone)]
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Name + Default> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic collects the whole message in one buffer.
        check::<U>(message.chunk())
            .map_err(|error| Status::resource_exhausted(error.to_string()))?;
        self.0.decode(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command, raft};

    #[test]
    fn messages_with_too_many_fields_are_refused() {
        let append = |entries| raft::AppendRequest {
            entries: vec![raft::Entry::default(); entries],
            ..raft::AppendRequest::default()
        };
        assert_eq!(
            check::<raft::AppendRequest>(&append(FIELDS_MAX).encode_to_vec()),
            Ok(())
        );
        assert_eq!(
            check::<raft::AppendRequest>(&append(FIELDS_MAX + 1).encode_to_vec()),
            Err(TooManyFields)
        );

        let counts = vec![command::UsageCount::default(); FIELDS_MAX];
        let used = vec![command::QuotaUsage {
            counts,
            ..command::QuotaUsage::default()
        }];
        let report = command::UsageReport { used };
        assert_eq!(
            check::<command::UsageReport>(&report.encode_to_vec()),
            Err(TooManyFields)
        );
    }

    #[test]
    fn an_unknown_field_does_not_hide_the_fields_after_it() {
        let entries = vec![raft::Entry::default(); FIELDS_MAX];
        let entries = raft::AppendRequest {
            entries,
            ..raft::AppendRequest::default()
        }
        .encode_to_vec();
        // The field 15 in each wire type. The last two are groups: one is empty, one is not.
        for unknown in [
            &b"\x78\x01"[..],
            b"\x79........",
            b"\x7a\x01.",
            b"\x7d....",
            b"\x7b\x7c",
            b"\x7b\x7b\x7c\x22\x01\xff\x7c",
        ] {
            assert_eq!(
                decode(unknown),
                Ok(raft::AppendRequest::default()),
                "{unknown:?}"
            );
            let message = [unknown, &entries].concat();
            assert_eq!(
                check::<raft::AppendRequest>(&message),
                Err(TooManyFields),
                "{unknown:?}"
            );
        }
    }

    #[test]
    fn the_numbers_in_a_list_are_counted() {
        let voters = |count| {
            raft::VoterSet {
                ids: vec![1; count],
            }
            .encode_to_vec()
        };
        assert_eq!(check::<raft::VoterSet>(&voters(FIELDS_MAX - 1)), Ok(()));
        assert_eq!(
            check::<raft::VoterSet>(&voters(FIELDS_MAX)),
            Err(TooManyFields)
        );
    }

    #[test]
    fn the_content_of_bytes_fields_is_not_counted() {
        let op = command::Op {
            doc: Some(vec![b' '; 4 * FIELDS_MAX].into()),
            ..command::Op::default()
        };
        assert_eq!(check::<command::Op>(&op.encode_to_vec()), Ok(()));
    }

    #[test]
    fn malformed_messages_are_refused_by_prost() {
        for bytes in [
            &b"\x22\xff"[..],
            b"\x0b",
            b"\x22\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
            b"\x09\x00",
        ] {
            assert_eq!(check::<raft::AppendRequest>(bytes), Ok(()));
            assert!(decode::<raft::AppendRequest>(bytes).is_err());
        }
    }
}
