//! Writes values as JSON.

use super::{Kind, Number, Value, number::DIGITS_MAX};
use crate::{
    EvalError,
    cost::Cost,
    json::{View, text_size, write_text},
};

/// The length of the longest double as JSON: `-2.2250738585072014e-308`.
const DOUBLE_LENGTH_MAX: usize = 24;

impl Value {
    /// Appends the value as JSON. Parts of a JSON document are copied unchanged, with their white
    /// space. Infinity and NaN, which JSON lacks, become null.
    pub fn write_json(&self, json: &mut Vec<u8>) {
        match &self.0 {
            Kind::Null | Kind::Optional(None) => json.extend_from_slice(b"null"),
            Kind::False => json.extend_from_slice(b"false"),
            Kind::True => json.extend_from_slice(b"true"),
            Kind::Double(value) if !value.is_finite() => json.extend_from_slice(b"null"),
            Kind::Int(value) => Number::Int(*value).write(json),
            Kind::Uint(value) => Number::Uint(*value).write(json),
            Kind::Double(value) => Number::Double(*value).write(json),
            Kind::Short(text) => write_text(text.as_bytes(), json),
            Kind::Long(text) => write_text(text.as_bytes(), json),
            Kind::Type(value_type) => write_text(value_type.name().as_bytes(), json),
            Kind::Bytes(bytes) => write_text(String::from_utf8_lossy(bytes).as_bytes(), json),
            Kind::List(elements) => {
                json.push(b'[');
                for (index, element) in elements.iter().enumerate() {
                    if index > 0 {
                        json.push(b',');
                    }
                    element.write_json(json);
                }
                json.push(b']');
            }
            Kind::Object(members) => {
                json.push(b'{');
                for (index, (key, value)) in members.iter().enumerate() {
                    if index > 0 {
                        json.push(b',');
                    }
                    key.write_name(json);
                    json.push(b':');
                    value.write_json(json);
                }
                json.push(b'}');
            }
            Kind::Json(index, document) => {
                json.extend_from_slice(View::new(document, *index).raw())
            }
            Kind::Optional(Some(value)) => value.write_json(json),
        }
    }

    /// Returns the value as JSON, as [`write_json`](Self::write_json) writes it.
    pub fn to_json(&self) -> Vec<u8> {
        let mut json = Vec::new();
        self.write_json(&mut json);
        json
    }

    /// Returns an upper bound for the value's size as JSON, without writing it. A value can
    /// reference the same large part many times.
    pub(crate) fn measure(&self, cost: &mut Cost<'_>) -> Result<usize, EvalError> {
        cost.spend(1)?;
        Ok(match &self.0 {
            Kind::Null | Kind::Optional(None) => "null".len(),
            Kind::True => "true".len(),
            Kind::False => "false".len(),
            Kind::Int(_) | Kind::Uint(_) => DIGITS_MAX,
            Kind::Double(value) => {
                cost.spend(Number::ticks_to_write(*value))?;
                DOUBLE_LENGTH_MAX
            }
            Kind::Short(text) => text_size(text.as_bytes()),
            Kind::Long(text) => {
                cost.spend_reading(text.len())?;
                text_size(text.as_bytes())
            }
            Kind::Type(value_type) => value_type.name().len() + 2,
            Kind::Bytes(bytes) => {
                cost.spend_reading(bytes.len())?;
                // An invalid UTF-8 byte becomes U+FFFD, which takes three bytes.
                text_size(bytes).saturating_add(bytes.len().saturating_mul(2))
            }
            Kind::Json(index, document) => View::new(document, *index).raw().len(),
            Kind::List(elements) => {
                let mut size = "[]".len();
                for element in elements.iter() {
                    size = size
                        .saturating_add(element.measure(cost)?)
                        .saturating_add(",".len());
                }
                size
            }
            Kind::Object(members) => {
                let mut size = "{}".len();
                for (key, value) in members.iter() {
                    let member_size = key.measure(cost)?.saturating_add(value.measure(cost)?);
                    // A colon, a comma, and the quotes for a name that is a number.
                    size = size.saturating_add(member_size).saturating_add(4);
                }
                size
            }
            Kind::Optional(Some(value)) => value.measure(cost)?,
        })
    }

    /// Appends the name of a member. Numbers and booleans become strings.
    pub(crate) fn write_name(&self, json: &mut Vec<u8>) {
        if self.raw_text().is_some() {
            self.write_json(json);
        } else {
            write_text(self.to_text().unwrap_or_default().as_bytes(), json);
        }
    }
}
