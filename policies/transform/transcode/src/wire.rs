//! The [wire format of Protobuf](https://protobuf.dev/programming-guides/encoding/).

pub(crate) use prost_reflect::prost::encoding::WireType;
use prost_reflect::prost::encoding::{
    decode_key, decode_varint, encode_varint, encoded_len_varint,
};

use crate::budget::{DEPTH_MAX, Exceeded, Output};

/// The size of the longest varint, in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// One value of a field.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Record<'m> {
    /// The number of the field.
    pub(crate) number: u32,
    pub(crate) wire_type: WireType,
    /// The bits of a number, or the length of `bytes`.
    pub(crate) bits: u64,
    /// The content of a string, a message, a group or a packed list.
    pub(crate) bytes: &'m [u8],
}

/// Reads the next record. Returns `None` if it is malformed.
pub(crate) fn read<'m>(rest: &mut &'m [u8]) -> Option<Record<'m>> {
    let (number, wire_type) = decode_key(rest).ok()?;
    read_value(number, wire_type, rest)
}

/// Reads a value without a key, as in a packed list.
pub(crate) fn read_value<'m>(
    number: u32,
    wire_type: WireType,
    rest: &mut &'m [u8],
) -> Option<Record<'m>> {
    let mut bytes: &'m [u8] = &[];
    let bits = match wire_type {
        WireType::Varint => decode_varint(rest).ok()?,
        WireType::SixtyFourBit => u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?),
        WireType::ThirtyTwoBit => u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?).into(),
        WireType::LengthDelimited => {
            let length = decode_varint(rest).ok()?;
            bytes = rest.split_off(..usize::try_from(length).ok()?)?;
            length
        }
        WireType::StartGroup => {
            bytes = read_group(number, rest)?;
            bytes.len() as u64
        }
        WireType::EndGroup => return None,
    };
    Some(Record {
        number,
        wire_type,
        bits,
        bytes,
    })
}

/// Reads up to the end of a group, and returns its content.
fn read_group<'m>(number: u32, rest: &mut &'m [u8]) -> Option<&'m [u8]> {
    let start = *rest;
    let mut depth = 1;
    while depth <= DEPTH_MAX {
        let content = consumed(start, rest);
        match decode_key(rest).ok()? {
            (_, WireType::StartGroup) => depth += 1,
            (end_number, WireType::EndGroup) if depth == 1 => {
                return (end_number == number).then_some(content);
            }
            (_, WireType::EndGroup) => depth -= 1,
            (nested_number, wire_type) => {
                read_value(nested_number, wire_type, rest)?;
            }
        }
    }
    None
}

/// Returns the bytes that were read from `start`, given its unread `rest`.
pub(crate) fn consumed<'m>(start: &'m [u8], rest: &[u8]) -> &'m [u8] {
    &start[..start.len() - rest.len()]
}

/// Appends the key of a record: the field number, with the wire type in the low three bits.
pub(crate) fn write_key(
    output: &mut Output<'_>,
    number: u32,
    wire_type: WireType,
) -> Result<(), Exceeded> {
    write_varint(output, (u64::from(number) << 3) | wire_type as u64)
}

pub(crate) fn write_varint(output: &mut Output<'_>, value: u64) -> Result<(), Exceeded> {
    output.push(varint(value, &mut [0; VARINT_BYTES_MAX]))
}

/// Appends a record with a string or bytes.
pub(crate) fn write_bytes(
    output: &mut Output<'_>,
    number: u32,
    bytes: &[u8],
) -> Result<(), Exceeded> {
    write_key(output, number, WireType::LengthDelimited)?;
    write_varint(output, bytes.len() as u64)?;
    output.push(bytes)
}

/// Inserts a length prefix for the bytes from `start` on.
pub(crate) fn insert_length(output: &mut Output<'_>, start: usize) -> Result<(), Exceeded> {
    let length = output.len() - start;
    output.insert(start, varint(length as u64, &mut [0; VARINT_BYTES_MAX]))
}

fn varint(value: u64, buffer: &mut [u8; VARINT_BYTES_MAX]) -> &[u8] {
    encode_varint(value, &mut buffer.as_mut_slice());
    &buffer[..encoded_len_varint(value)]
}
