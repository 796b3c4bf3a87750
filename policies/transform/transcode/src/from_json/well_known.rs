//! Reads the well-known types that have a special JSON form.

use std::borrow::Cow;

use prost_reflect::{DynamicMessage, prost::Message as _};
use serde::de::value::{self, StrDeserializer};

use super::{
    Encoder, NO_PARAMETERS, Result, Token, Tokens,
    violation::{Violation, wrong_form},
};
use crate::{
    budget::{SKIPPED_TOKEN_WORK, VALUE_WORK},
    field_number,
    types::{Form, Message},
    wire::{self, WireType},
};

/// The member of a `google.protobuf.Any` that names its type.
pub(super) const TYPE: &str = "@type";
/// The work for parsing a `Timestamp` or a `Duration`.
const TIME_WORK: usize = 16 * VALUE_WORK;

impl Encoder<'_, '_> {
    /// Appends the content of a `google.protobuf.Any`, whose object has begun.
    pub(super) fn append_any(&mut self, any: &Message, json: &mut Tokens<'_>) -> Result {
        let is_empty = json.clone().next().is_none();
        if is_empty {
            // Skips the closing brace.
            json.next();
            return Ok(());
        }

        let url = self
            .find_type(json.clone())?
            .ok_or_else(|| wrong_form(any))?;
        let message = self.types.by_url(&url).ok_or_else(|| wrong_form(any))?;
        wire::write_bytes(self.output, field_number::ANY_TYPE_URL, url.as_bytes())?;
        wire::write_key(
            self.output,
            field_number::ANY_VALUE,
            WireType::LengthDelimited,
        )?;

        let start = self.output.len();
        self.descend(|this| match message.form {
            Form::Object => {
                let skips_type = true;
                this.append_members(message, json, &NO_PARAMETERS, skips_type)
            }
            _ => this.append_wrapped(message, json),
        })?;
        Ok(wire::insert_length(self.output, start)?)
    }

    /// Looks ahead for the type of an `Any`, which can be any of its members.
    fn find_type<'j>(&mut self, mut json: Tokens<'j>) -> Result<Option<Cow<'j, str>>> {
        loop {
            let unread = json.unread();
            let Some(name) = json.next() else {
                return Ok(None);
            };
            let Some(value) = json.next() else {
                return Ok(None);
            };

            // The name and the first token of the value count too.
            let tokens = 2 + json.skip_value(&value);
            let bytes = unread - json.unread();
            self.output.spend(bytes + tokens * SKIPPED_TOKEN_WORK)?;

            if let (Token::Text(name), Token::Text(url)) = (name, value)
                && name == TYPE
            {
                return Ok(Some(url));
            }
        }
    }

    /// Appends a well-known type in an `Any`, where it is the member `value`.
    fn append_wrapped(&mut self, message: &Message, json: &mut Tokens<'_>) -> Result {
        let mut has_type = false;
        let mut has_value = false;
        while let Some((name, token)) = self.next_member(json)? {
            match &*name {
                TYPE if !has_type && matches!(token, Token::Text(_)) => has_type = true,
                "value" if !has_value => {
                    has_value = true;
                    self.append_content(message, token, json, &NO_PARAMETERS)
                        .map_err(|error| error.in_member(&name))?;
                }
                TYPE | "value" => {
                    return Err(Violation::new("may occur only once").in_member(&name));
                }
                _ => return Err(Violation::new("is unknown").in_member(&name)),
            }
        }

        if has_value || message.form == Form::Empty {
            Ok(())
        } else {
            Err(Violation::new("lacks `value`"))
        }
    }

    /// Appends the content of a `google.protobuf.Value`.
    pub(super) fn append_json_value(
        &mut self,
        value: &Message,
        token: Token<'_>,
        json: &mut Tokens<'_>,
    ) -> Result {
        let number = match token {
            Token::Null => field_number::NULL_VALUE,
            Token::Number(_) => field_number::NUMBER_VALUE,
            Token::Text(_) | Token::Invalid => field_number::STRING_VALUE,
            Token::Bool(_) => field_number::BOOL_VALUE,
            Token::Object => field_number::STRUCT_VALUE,
            Token::List => field_number::LIST_VALUE,
        };
        let field = value.field(number).ok_or_else(|| wrong_form(value))?;
        self.append_value(field, token, json, &NO_PARAMETERS)
    }

    /// Appends the content of a `Timestamp` or a `Duration`.
    pub(super) fn append_time(&mut self, message: &Message, text: &str) -> Result {
        self.output.spend(TIME_WORK)?;
        let text = StrDeserializer::<value::Error>::new(text);
        let time = DynamicMessage::deserialize(message.descriptor.clone(), text)
            .map_err(|_| wrong_form(message))?;
        Ok(self.output.push(&time.encode_to_vec())?)
    }

    /// Appends the content of a `FieldMask`. `aB,c` has the paths `a_b` and `c`.
    pub(super) fn append_field_mask(&mut self, mask: &Message, text: &str) -> Result {
        // In JSON, the paths must be in camelCase.
        if text.contains('_') {
            return Err(wrong_form(mask));
        }

        for path in text.split(',').filter(|path| !path.is_empty()) {
            self.output.spend(VALUE_WORK)?;
            wire::write_key(
                self.output,
                field_number::FIELD_MASK_PATHS,
                WireType::LengthDelimited,
            )?;

            let start = self.output.len();
            for byte in path.bytes() {
                if byte.is_ascii_uppercase() {
                    self.output.push(&[b'_', byte.to_ascii_lowercase()])?;
                } else {
                    self.output.push(&[byte])?;
                }
            }
            wire::insert_length(self.output, start)?;
        }
        Ok(())
    }
}
