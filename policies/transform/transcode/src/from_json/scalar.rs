//! Writes numbers, strings and enums in the wire format.

use std::{borrow::Cow, str::FromStr, sync::LazyLock};

use base::bulk_base64::{self, BulkEngine};
use base64::{
    Engine,
    engine::{DecodePaddingMode, GeneralPurposeConfig},
};
use prost_reflect::Kind;

use super::{
    Encoder, Result, Token,
    violation::{Violation, expected},
};
use crate::{
    types::{Field, Form},
    wire::{self, WireType},
};

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
/// `bytes` fields accept standard and URL-safe base64, with or without padding.
static BASE64: LazyLock<[BulkEngine; 2]> = LazyLock::new(|| {
    [
        bulk_base64::standard(LENIENT),
        bulk_base64::url_safe(LENIENT),
    ]
});

impl Encoder<'_, '_> {
    /// Appends a value without its key. Returns true if it is the default value.
    pub(super) fn append_scalar(&mut self, field: &Field, token: &Token<'_>) -> Result<bool> {
        let wrong_type = || Violation::must_be(&expected(&field.kind));
        let wire_type = field.kind.wire_type();
        if wire_type == WireType::LengthDelimited {
            let bytes = parse_bytes(&field.kind, token).ok_or_else(wrong_type)?;
            wire::write_varint(self.output, bytes.len() as u64)?;
            self.output.push(&bytes)?;
            return Ok(bytes.is_empty());
        }

        let bits = parse_bits(field, token).ok_or_else(wrong_type)?;
        match wire_type {
            WireType::ThirtyTwoBit => self.output.push(&bits.to_le_bytes()[..4])?,
            WireType::SixtyFourBit => self.output.push(&bits.to_le_bytes())?,
            _ => wire::write_varint(self.output, bits)?,
        }
        Ok(bits == 0)
    }

    /// Converts a path variable, query value or map key to the JSON token for its field.
    pub(super) fn token_for_text<'t>(&self, field: &Field, text: &'t str) -> Token<'t> {
        let scalar_field = match self.types.message_type(field) {
            Some(message) if message.form == Form::Wrapper => {
                message.wrapped_field().unwrap_or(field)
            }
            _ => field,
        };
        match (&scalar_field.kind, text) {
            (Kind::Bool, "true" | "True") => Token::Bool(true),
            (Kind::Bool, "false" | "False") => Token::Bool(false),
            (Kind::Enum(_), _) if text.parse::<i32>().is_ok() => Token::Number(text),
            _ => Token::Text(text.into()),
        }
    }
}

/// Returns the content of a `string` or `bytes` field. Returns `None` if the token doesn't fit.
fn parse_bytes<'t>(kind: &Kind, token: &'t Token<'_>) -> Option<Cow<'t, [u8]>> {
    match (kind, token) {
        (Kind::String, Token::Text(text)) => Some(Cow::Borrowed(text.as_bytes())),
        (Kind::Bytes, Token::Text(text)) => BASE64
            .iter()
            .find_map(|engine| engine.decode(text.as_bytes()).ok())
            .map(Cow::Owned),
        _ => None,
    }
}

/// Returns the bits of a number, a boolean or an enum. Returns `None` if the token has another
/// type.
fn parse_bits(field: &Field, token: &Token<'_>) -> Option<u64> {
    Some(match (&field.kind, token) {
        (Kind::Double, _) => parse_float(token, f64::is_finite)?.to_bits(),
        (Kind::Float, _) => parse_float(token, f32::is_finite)?.to_bits().into(),
        (Kind::Bool, Token::Bool(value)) => (*value).into(),
        (Kind::Enum(_), Token::Null) if field.is_null_value() => 0,
        (Kind::Enum(values), Token::Text(name)) => {
            i64::from(values.get_value_by_name(name)?.number()).cast_unsigned()
        }
        (Kind::Int32 | Kind::Sfixed32 | Kind::Enum(_), _) => {
            i64::from(parse_integer::<i32>(token)?).cast_unsigned()
        }
        (Kind::Int64 | Kind::Sfixed64, _) => parse_integer::<i64>(token)?.cast_unsigned(),
        (Kind::Uint32 | Kind::Fixed32, _) => parse_integer::<u32>(token)?.into(),
        (Kind::Uint64 | Kind::Fixed64, _) => parse_integer(token)?,
        (Kind::Sint32, _) => zigzag(parse_integer::<i32>(token)?.into()),
        (Kind::Sint64, _) => zigzag(parse_integer(token)?),
        _ => return None,
    })
}

/// Maps 0, -1, 1, -2 to 0, 1, 2, 3, so that small negative numbers have short varints.
fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

/// Reads a floating-point number. Only strings can be infinite or NaN.
fn parse_float<F: FromStr + Copy>(token: &Token<'_>, is_finite: fn(F) -> bool) -> Option<F> {
    match token {
        Token::Number(number) => number.parse().ok().filter(|number| is_finite(*number)),
        Token::Text(text) => text.parse().ok(),
        _ => None,
    }
}

/// Reads an integer. JSON can also write it as `1.0` or `1e3`.
fn parse_integer<I: TryFrom<i128>>(token: &Token<'_>) -> Option<I> {
    let number: i128 = match token {
        Token::Number(number) => number.parse().ok().or_else(|| parse_whole_float(number))?,
        Token::Text(text) => text.parse().ok()?,
        _ => return None,
    };
    I::try_from(number).ok()
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "the cast saturates, which is out of every range"
)]
fn parse_whole_float(text: &str) -> Option<i128> {
    let number: f64 = text.parse().ok()?;
    (number.fract() == 0.0).then_some(number as i128)
}
