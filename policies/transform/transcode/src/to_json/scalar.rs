//! Writes numbers, strings and enums as JSON.

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use prost_reflect::Kind;

use super::{Decoder, Result, expect, text};
use crate::{
    InvalidReply,
    budget::VALUE_WORK,
    types::Field,
    wire::{self, Record, WireType},
};

impl Decoder<'_, '_> {
    /// Appends the list elements in one record, each followed by a comma.
    pub(super) fn scalars(&mut self, field: &Field, record: Record<'_>) -> Result {
        let wire_type = field.kind.wire_type();
        if record.wire_type == wire_type {
            self.scalar(field, record)?;
            return self.push(b",");
        }
        let mut packed = expect(record, WireType::LengthDelimited)?.bytes;
        while !packed.is_empty() {
            self.output.spend(VALUE_WORK)?;
            let element = wire::read_value(field.number, wire_type, &mut packed);
            self.scalar(field, element.ok_or(InvalidReply::Message)?)?;
            self.push(b",")?;
        }
        Ok(())
    }

    /// Appends a value. Returns true if it is the default value.
    pub(super) fn scalar(&mut self, field: &Field, record: Record<'_>) -> Result<bool> {
        let output = &mut *self.output;
        let long = record.bits;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "numbers with 32 bits ignore the other bits"
        )]
        let short = long as u32;
        let (written, is_default) = match &field.kind {
            Kind::Double | Kind::Float => {
                let is_short = matches!(field.kind, Kind::Float);
                let number = if is_short {
                    f32::from_bits(short).into()
                } else {
                    f64::from_bits(long)
                };
                let written = match number {
                    f64::INFINITY => output.push_json("Infinity"),
                    f64::NEG_INFINITY => output.push_json("-Infinity"),
                    _ if number.is_nan() => output.push_json("NaN"),
                    _ if is_short => output.push_json(f32::from_bits(short)),
                    _ => output.push_json(number),
                };
                (written, number == 0.0)
            }
            Kind::Int32 | Kind::Sfixed32 => (output.push_json(short.cast_signed()), short == 0),
            Kind::Uint32 | Kind::Fixed32 => (output.push_json(short), short == 0),
            Kind::Sint32 => (output.push_json(from_zigzag(short.into())), short == 0),
            // 64-bit integers are written as strings, since JavaScript would round them.
            Kind::Int64 | Kind::Sfixed64 => (
                output.push_json(format_args!("{}", long.cast_signed())),
                long == 0,
            ),
            Kind::Uint64 | Kind::Fixed64 => (output.push_json(format_args!("{long}")), long == 0),
            Kind::Sint64 => (
                output.push_json(format_args!("{}", from_zigzag(long))),
                long == 0,
            ),
            Kind::Bool => (output.push_json(long != 0), long == 0),
            Kind::String => (output.push_json(text(record.bytes)?), long == 0),
            Kind::Bytes => (
                output.push_json(format_args!(
                    "{}",
                    Base64Display::new(record.bytes, &STANDARD)
                )),
                long == 0,
            ),
            Kind::Enum(_) if field.is_null_value() => (output.push(b"null"), short == 0),
            Kind::Enum(values) => match values.get_value(short.cast_signed()) {
                Some(value) => (output.push_json(value.name()), short == 0),
                None => (output.push_json(short.cast_signed()), short == 0),
            },
            Kind::Message(_) => return Err(InvalidReply::Message),
        };
        written?;
        Ok(is_default)
    }
}

fn from_zigzag(bits: u64) -> i64 {
    (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed()
}
