//! Writes numbers, strings and enums in the wire format.

use std::{borrow::Cow, str::FromStr};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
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
const BASE64: [GeneralPurpose; 2] = [
    GeneralPurpose::new(&alphabet::STANDARD, LENIENT),
    GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT),
];

impl Encoder<'_, '_> {
    /// Appends a value without its key. Returns true if it is the default value.
    pub(super) fn scalar(&mut self, field: &Field, token: &Token<'_>) -> Result<bool> {
        let wrong = || Violation::must_be(&expected(&field.kind));
        let wire_type = field.kind.wire_type();
        if wire_type == WireType::LengthDelimited {
            let bytes = match (&field.kind, token) {
                (Kind::String, Token::Text(text)) => Cow::Borrowed(text.as_bytes()),
                (Kind::Bytes, Token::Text(text)) => {
                    let decoded = BASE64
                        .iter()
                        .find_map(|engine| engine.decode(text.as_bytes()).ok());
                    Cow::Owned(decoded.ok_or_else(wrong)?)
                }
                _ => return Err(wrong()),
            };
            wire::write_varint(self.output, bytes.len() as u64)?;
            self.output.push(&bytes)?;
            return Ok(bytes.is_empty());
        }

        let bits = bits(field, token).ok_or_else(wrong)?;
        match wire_type {
            WireType::ThirtyTwoBit => self.output.push(&bits.to_le_bytes()[..4])?,
            WireType::SixtyFourBit => self.output.push(&bits.to_le_bytes())?,
            _ => wire::write_varint(self.output, bits)?,
        }
        Ok(bits == 0)
    }

    /// Converts a path variable, query value or map key to the JSON token for its field.
    pub(super) fn token_for_text<'t>(&self, field: &Field, text: &'t str) -> Token<'t> {
        let wrapper = self
            .types
            .message_type(field)
            .filter(|message| message.form == Form::Wrapper);
        match (
            &wrapper
                .and_then(|wrapper| wrapper.field(1))
                .unwrap_or(field)
                .kind,
            text,
        ) {
            (Kind::Bool, "true" | "True") => Token::Bool(true),
            (Kind::Bool, "false" | "False") => Token::Bool(false),
            (Kind::Enum(_), _) if text.parse::<i32>().is_ok() => Token::Number(text),
            _ => Token::Text(text.into()),
        }
    }
}

/// Returns the bits of a number, a boolean or an enum. Returns `None` if the token has another
/// type.
fn bits(field: &Field, token: &Token<'_>) -> Option<u64> {
    let signed = |number: i64| number.cast_unsigned();
    let zigzag = |number: i64| ((number << 1) ^ (number >> 63)).cast_unsigned();
    Some(match (&field.kind, token) {
        (Kind::Double, _) => float(token, f64::is_finite)?.to_bits(),
        (Kind::Float, _) => float(token, f32::is_finite)?.to_bits().into(),
        (Kind::Bool, Token::Bool(value)) => (*value).into(),
        (Kind::Enum(_), Token::Null) if field.is_null_value() => 0,
        (Kind::Enum(values), Token::Text(name)) => {
            signed(values.get_value_by_name(name)?.number().into())
        }
        (Kind::Int32 | Kind::Sfixed32 | Kind::Enum(_), _) => signed(integer::<i32>(token)?.into()),
        (Kind::Int64 | Kind::Sfixed64, _) => signed(integer(token)?),
        (Kind::Uint32 | Kind::Fixed32, _) => integer::<u32>(token)?.into(),
        (Kind::Uint64 | Kind::Fixed64, _) => integer(token)?,
        (Kind::Sint32, _) => zigzag(integer::<i32>(token)?.into()),
        (Kind::Sint64, _) => zigzag(integer(token)?),
        _ => return None,
    })
}

/// Reads a floating-point number. Only strings can be infinite or NaN.
fn float<F: FromStr + Copy>(token: &Token<'_>, is_finite: fn(F) -> bool) -> Option<F> {
    match token {
        Token::Number(number) => number.parse().ok().filter(|number| is_finite(*number)),
        Token::Text(text) => text.parse().ok(),
        _ => None,
    }
}

/// Reads an integer. JSON can also write it as `1.0` or `1e3`.
fn integer<I: TryFrom<i128>>(token: &Token<'_>) -> Option<I> {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the cast saturates, which is out of every range"
    )]
    let whole = |number: f64| (number.fract() == 0.0).then_some(number as i128);
    let number: i128 = match token {
        Token::Number(number) => number
            .parse()
            .ok()
            .or_else(|| whole(number.parse().ok()?))?,
        Token::Text(text) => text.parse().ok()?,
        _ => return None,
    };
    I::try_from(number).ok()
}
