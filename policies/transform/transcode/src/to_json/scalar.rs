//! Writes numbers, strings and enums as JSON.

use std::fmt::Display;

use base::bulk_base64::STANDARD;
use base64::display::Base64Display;
use prost_reflect::Kind;
use serde::Serialize;

use super::{Decoder, Result, check_wire_type, decode_utf8};
use crate::{
    InvalidReply,
    budget::VALUE_WORK,
    types::Field,
    wire::{self, Record, WireType},
};

impl Decoder<'_, '_> {
    /// Appends the list elements in one record, each followed by a comma.
    pub(super) fn append_scalars(&mut self, field: &Field, record: Record<'_>) -> Result {
        let wire_type = field.kind.wire_type();
        if record.wire_type == wire_type {
            self.append_scalar(field, record)?;
            return self.push(b",");
        }

        // Any other wire type must be a packed list.
        let mut packed = check_wire_type(record, WireType::LengthDelimited)?.bytes;
        while !packed.is_empty() {
            self.output.spend(VALUE_WORK)?;
            let element = wire::read_value(field.number, wire_type, &mut packed);
            self.append_scalar(field, element.ok_or(InvalidReply::Message)?)?;
            self.push(b",")?;
        }
        Ok(())
    }

    /// Appends a value. Returns true if it is the default value.
    pub(super) fn append_scalar(&mut self, field: &Field, record: Record<'_>) -> Result<bool> {
        let bits = record.bits;
        let low = low_bits(bits);
        match &field.kind {
            Kind::Double => self.push_float(f64::from_bits(bits))?,
            Kind::Float => self.push_float(f32::from_bits(low))?,
            Kind::Int32 | Kind::Sfixed32 => self.output.push_json(low.cast_signed())?,
            Kind::Uint32 | Kind::Fixed32 => self.output.push_json(low)?,
            Kind::Sint32 => self.output.push_json(from_zigzag(low.into()))?,
            // 64-bit integers are written as strings, since JavaScript would round them.
            Kind::Int64 | Kind::Sfixed64 => self.push_quoted(bits.cast_signed())?,
            Kind::Uint64 | Kind::Fixed64 => self.push_quoted(bits)?,
            Kind::Sint64 => self.push_quoted(from_zigzag(bits))?,
            Kind::Bool => self.output.push_json(bits != 0)?,
            Kind::String => self.output.push_json(decode_utf8(record.bytes)?)?,
            Kind::Bytes => self.push_quoted(Base64Display::new(record.bytes, &*STANDARD))?,
            Kind::Enum(_) if field.is_null_value() => self.push(b"null")?,
            Kind::Enum(values) => match values.get_value(low.cast_signed()) {
                Some(value) => self.output.push_json(value.name())?,
                None => self.output.push_json(low.cast_signed())?,
            },
            Kind::Message(_) => return Err(InvalidReply::Message),
        }
        Ok(is_default(&field.kind, bits))
    }

    /// Appends a number. Infinity and NaN, which JSON lacks, become strings.
    fn push_float(&mut self, number: impl Into<f64> + Serialize + Copy) -> Result {
        let double: f64 = number.into();
        match double {
            f64::INFINITY => self.output.push_json("Infinity")?,
            f64::NEG_INFINITY => self.output.push_json("-Infinity")?,
            _ if double.is_nan() => self.output.push_json("NaN")?,
            _ => self.output.push_json(number)?,
        }
        Ok(())
    }

    /// Appends the text of a value as a JSON string.
    pub(super) fn push_quoted(&mut self, value: impl Display) -> Result {
        Ok(self.output.push_json(format_args!("{value}"))?)
    }
}

/// True if the bits of a record are the default value of a kind: zero, false or empty.
fn is_default(kind: &Kind, bits: u64) -> bool {
    match kind {
        Kind::Double => f64::from_bits(bits) == 0.0,
        Kind::Float => f32::from_bits(low_bits(bits)) == 0.0,
        Kind::Int32
        | Kind::Sfixed32
        | Kind::Uint32
        | Kind::Fixed32
        | Kind::Sint32
        | Kind::Enum(_) => low_bits(bits) == 0,
        _ => bits == 0,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "numbers with 32 bits ignore the other bits"
)]
fn low_bits(bits: u64) -> u32 {
    bits as u32
}

/// Decodes ZigZag encoding: 0, 1, 2, 3 become 0, -1, 1, -2.
fn from_zigzag(bits: u64) -> i64 {
    (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed()
}
