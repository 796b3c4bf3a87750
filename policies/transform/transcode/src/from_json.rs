//! Writes JSON, and the values in a path and a query, as a message in the wire format.
//!
//! Each field gets its value from one source. Otherwise a rule of the route could check one value,
//! while the service reads another.
//!
//! [`Parameters`] is the tree of the values from the path and the query. The [`Encoder`] walks it
//! together with the JSON. A *record* is one key and value on the wire.

mod parameters;
mod scalar;
mod tokens;
mod update_mask;
mod violation;
mod well_known;

use std::borrow::Cow;

use self::violation::{Violation, wrong_form};
pub(crate) use self::{
    parameters::{NO_PARAMETERS, Parameters},
    tokens::{Token, Tokens},
    violation::shorten,
};
use crate::{
    Options, UnknownNames,
    budget::{DEPTH_MAX, Exceeded, Output, SKIPPED_TOKEN_WORK, VALUE_WORK},
    field_number,
    types::{Field, Form, Message, Shape, Types},
    wire::{self, WireType},
};

type Result<T = ()> = std::result::Result<T, Violation>;

/// The body of a request, or one message of a stream.
pub(crate) enum Source<'s, 'j> {
    None,
    /// The value that begins with this token.
    Json(Token<'j>, &'s mut Tokens<'j>),
    /// The content of a `google.api.HttpBody`.
    Raw {
        content_type: &'s str,
        data: &'s [u8],
    },
}

/// A field that the request has named in a message.
struct SeenField {
    index: usize,
    /// False for a `null` that leaves the field unset.
    has_value: bool,
}

type SeenFields = Vec<SeenField>;

/// Converts the messages of one request.
pub(crate) struct Encoder<'e, 'b> {
    types: &'e Types,
    output: &'e mut Output<'b>,
    options: Options,
    depth: usize,
}

impl<'e, 'b> Encoder<'e, 'b> {
    pub(crate) fn new(types: &'e Types, output: &'e mut Output<'b>, options: Options) -> Self {
        Self {
            types,
            output,
            options,
            depth: 1,
        }
    }

    /// Appends a message. With `body_field`, the source is the value of the field with this index.
    pub(crate) fn write(
        &mut self,
        message: &Message,
        body_field: Option<usize>,
        source: Source<'_, '_>,
        parameters: &Parameters,
    ) -> Result {
        self.output.spend(VALUE_WORK)?;

        let mut seen = SeenFields::new();
        match (source, body_field) {
            (Source::None, _) => {}
            (Source::Json(token, json), None) => {
                return self.append_content(message, token, json, parameters);
            }
            (Source::Json(token, json), Some(index)) => {
                let result = self.append_member(message, index, token, json, parameters, &mut seen);
                result.map_err(|error| error.in_member(&message.fields[index].json_name))?;
            }
            (Source::Raw { content_type, data }, None) => {
                self.append_http_body(content_type, data)?
            }
            (Source::Raw { content_type, data }, Some(index)) => {
                self.append_nested(&message.fields[index], |this| {
                    this.append_http_body(content_type, data)
                })?;
            }
        }
        self.append_unseen_parameters(message, parameters, &mut seen)
    }

    /// Appends the content of a `google.api.HttpBody`.
    fn append_http_body(&mut self, content_type: &str, data: &[u8]) -> Result {
        if !content_type.is_empty() {
            wire::write_bytes(
                self.output,
                field_number::HTTP_BODY_CONTENT_TYPE,
                content_type.as_bytes(),
            )?;
        }
        if !data.is_empty() {
            wire::write_bytes(self.output, field_number::HTTP_BODY_DATA, data)?;
        }
        Ok(())
    }

    /// Appends the records of the message that begins with this token.
    fn append_content(
        &mut self,
        message: &Message,
        token: Token<'_>,
        json: &mut Tokens<'_>,
        parameters: &Parameters,
    ) -> Result {
        match (message.form, token) {
            (Form::Object | Form::Empty, Token::Object) => {
                let skips_type = false;
                self.append_members(message, json, parameters, skips_type)
            }
            (Form::Object | Form::Empty, _) => Err(wrong_form(message)),
            // The other forms have no members in JSON, so parameters can't be merged into them.
            _ if !parameters.is_empty() => Err(Violation::new("also has a value in the path")),
            (Form::Wrapper, token) => {
                let field = message.wrapped_field().ok_or_else(|| wrong_form(message))?;
                self.append_field(field, token, json, &NO_PARAMETERS)
            }
            (Form::Any, Token::Object) => self.append_any(message, json),
            (Form::Value, token) => self.append_json_value(message, token, json),
            (Form::Timestamp | Form::Duration, Token::Text(text)) => {
                self.append_time(message, &text)
            }
            (Form::FieldMask, Token::Text(text)) => self.append_field_mask(message, &text),
            _ => Err(wrong_form(message)),
        }
    }

    /// Appends the members of an opened object. With `skips_type`, skips the `@type` of an `Any`.
    fn append_members(
        &mut self,
        message: &Message,
        json: &mut Tokens<'_>,
        parameters: &Parameters,
        mut skips_type: bool,
    ) -> Result {
        let mut seen = SeenFields::new();
        while let Some((name, token)) = self.next_member(json)? {
            if skips_type && name == well_known::TYPE && matches!(token, Token::Text(_)) {
                // Only the first one is skipped. A second `@type` is an unknown member.
                skips_type = false;
                continue;
            }

            let result = match message.find(&name, self.options.has_strict_names) {
                Some(index) => {
                    self.append_member(message, index, token, json, parameters, &mut seen)
                }
                None if self.options.unknown_members == UnknownNames::Ignore => {
                    let skipped = json.skip_value(&token);
                    self.output.spend(skipped * SKIPPED_TOKEN_WORK)?;
                    continue;
                }
                None => Err(Violation::new("is unknown")),
            };
            result.map_err(|error| error.in_member(&name))?;
        }
        self.append_unseen_parameters(message, parameters, &mut seen)
    }

    /// Returns the name of the next member and the first token of its value, or `None` at the end.
    fn next_member<'j>(
        &mut self,
        json: &mut Tokens<'j>,
    ) -> Result<Option<(Cow<'j, str>, Token<'j>)>> {
        // The name and the value each count.
        self.output.spend(2 * VALUE_WORK)?;
        let Some(name) = json.next() else {
            return Ok(None);
        };

        match (name, json.next()) {
            (Token::Text(name), Some(token)) => Ok(Some((name, token))),
            _ => Err(Violation::new(
                "has a member whose name is not valid Unicode",
            )),
        }
    }

    /// Appends the field with this index. `parameters` belong to its message.
    fn append_member(
        &mut self,
        message: &Message,
        index: usize,
        token: Token<'_>,
        json: &mut Tokens<'_>,
        parameters: &Parameters,
        seen: &mut SeenFields,
    ) -> Result {
        let field = &message.fields[index];
        let parameter = parameters.fields.get(&index);
        let has_value = token != Token::Null || self.stores_null(field);
        self.mark_seen(message, index, has_value || parameter.is_some(), seen)?;

        match parameter {
            None if !has_value => Ok(()),
            Some(parameter) if !has_value => self.append_parameter(field, parameter),
            Some(parameter) if !parameter.texts.is_empty() => {
                self.append_from_both(field, token, json, parameter)
            }
            // Any parameters here are for fields within this field's message.
            _ => self.append_field(field, token, json, parameter.unwrap_or(&NO_PARAMETERS)),
        }
    }

    /// True if `null` is a value of this field. For other fields, it means that they are unset.
    fn stores_null(&self, field: &Field) -> bool {
        if field.shape != Shape::Single {
            return false;
        }
        match self.types.message_type(field) {
            Some(message) => message.form == Form::Value,
            None => field.is_null_value(),
        }
    }

    /// Appends a field that is in both the path and the body. The body must have the same value,
    /// or the default value.
    fn append_from_both(
        &mut self,
        field: &Field,
        token: Token<'_>,
        json: &mut Tokens<'_>,
        parameter: &Parameters,
    ) -> Result {
        // Encode both values, compare their bytes, and keep only the first.
        let start = self.output.len();
        self.append_parameter(field, parameter)?;
        let end = self.output.len();
        self.append_field(field, token, json, &NO_PARAMETERS)?;

        let in_path = &self.output[start..end];
        let in_body = &self.output[end..];
        if !in_body.is_empty() && in_body != in_path {
            return Err(Violation::new("has another value in the path"));
        }
        self.output.truncate(end);
        Ok(())
    }

    /// Marks a field as seen. Rejects a second value for the field or its `oneof`.
    fn mark_seen(
        &mut self,
        message: &Message,
        index: usize,
        has_value: bool,
        seen: &mut SeenFields,
    ) -> Result {
        // Charges for the linear search below.
        self.output.spend(seen.len())?;

        let oneof = message.fields[index].oneof;
        let sets_oneof = has_value && oneof.is_some();
        for earlier in &*seen {
            if earlier.index == index {
                return Err(Violation::new("may occur only once"));
            }
            let earlier_field = &message.fields[earlier.index];
            if sets_oneof && earlier.has_value && earlier_field.oneof == oneof {
                let name = &earlier_field.json_name;
                return Err(Violation::new(format!("can't be combined with `{name}`")));
            }
        }

        seen.push(SeenField { index, has_value });
        Ok(())
    }

    /// Appends the parameters for the fields that the body has not named.
    fn append_unseen_parameters(
        &mut self,
        message: &Message,
        parameters: &Parameters,
        seen: &mut SeenFields,
    ) -> Result {
        for (&index, parameter) in &parameters.fields {
            if seen.iter().all(|field| field.index != index) {
                let has_value = true;
                self.mark_seen(message, index, has_value, seen)
                    .map_err(|error| error.about(&parameter.subject))?;
                self.append_parameter(&message.fields[index], parameter)?;
            }
        }
        Ok(())
    }

    /// Appends a field that is set only by the path or the query.
    fn append_parameter(&mut self, field: &Field, parameter: &Parameters) -> Result {
        // Each parameter is a single token, so no JSON follows.
        let json = &mut Tokens::default();
        let result = match (&*parameter.texts, self.types.message_type(field)) {
            // Only fields within this message have values, as in `?book.id=1`.
            ([], Some(message)) => self.append_nested(field, |this| {
                this.append_unseen_parameters(message, parameter, &mut SeenFields::new())
            }),
            ([text], _) if field.shape == Shape::Single => self.append_value(
                field,
                self.token_for_text(field, text),
                json,
                &NO_PARAMETERS,
            ),
            (texts, _) => {
                // Collected, because `append_list` borrows `self` mutably.
                let mut tokens = texts
                    .iter()
                    .map(|text| self.token_for_text(field, text))
                    .collect::<Vec<_>>()
                    .into_iter();
                self.append_list(field, json, |_| tokens.next())
            }
        };
        result.map_err(|error| error.about(&parameter.subject))
    }

    /// Appends all records of a field, whose JSON value begins with this token.
    fn append_field(
        &mut self,
        field: &Field,
        token: Token<'_>,
        json: &mut Tokens<'_>,
        parameters: &Parameters,
    ) -> Result {
        match (field.shape, token) {
            (Shape::Single, token) => self.append_value(field, token, json, parameters),
            (Shape::List, Token::List) => self.append_list(field, json, Tokens::next),
            (Shape::List, _) => Err(Violation::must_be("a list")),
            (Shape::Map, Token::Object) => self.append_map(field, json),
            (Shape::Map, _) => Err(Violation::must_be("an object")),
        }
    }

    /// Appends a single value, or an element of a list, with its key.
    fn append_value(
        &mut self,
        field: &Field,
        token: Token<'_>,
        json: &mut Tokens<'_>,
        parameters: &Parameters,
    ) -> Result {
        if let Some(message) = self.types.message_type(field) {
            return self.append_nested(field, |this| {
                this.append_content(message, token, json, parameters)
            });
        }

        let start = self.output.len();
        wire::write_key(self.output, field.number, field.kind.wire_type())?;
        let is_default = self.append_scalar(field, &token)?;
        // Without presence tracking, the wire format omits default values.
        if is_default && !field.has_presence && field.shape == Shape::Single {
            self.output.truncate(start);
        }
        Ok(())
    }

    /// Appends the elements of a list. `next` returns the first token of each.
    fn append_list<'j>(
        &mut self,
        field: &Field,
        json: &mut Tokens<'j>,
        mut next: impl FnMut(&mut Tokens<'j>) -> Option<Token<'j>>,
    ) -> Result {
        let mut index = 0;
        let mut packed_start = None;
        while let Some(token) = next(json) {
            self.output.spend(VALUE_WORK)?;
            // A packed list is one record. It begins with the first element, so an empty list has
            // none.
            if field.is_packed && packed_start.is_none() {
                wire::write_key(self.output, field.number, WireType::LengthDelimited)?;
                packed_start = Some(self.output.len());
            }

            let result = match packed_start {
                Some(_) => self.append_scalar(field, &token).map(drop),
                None => self.append_value(field, token, json, &NO_PARAMETERS),
            };
            result.map_err(|error| error.in_element(index))?;
            index += 1;
        }

        if let Some(start) = packed_start {
            wire::insert_length(self.output, start)?;
        }
        Ok(())
    }

    /// Appends map entries from an opened object. For a repeated key, the service takes the last
    /// value, as JSON parsers do.
    fn append_map(&mut self, field: &Field, json: &mut Tokens<'_>) -> Result {
        let entry = self.types.message_type(field);
        let Some((key_field, value_field)) = entry.and_then(Message::map_key_and_value) else {
            return Err(Violation::new("is not a valid map in the schema"));
        };

        while let Some((name, token)) = self.next_member(json)? {
            let result = self.append_nested(field, |this| {
                let key_token = this.token_for_text(key_field, &name);
                this.append_value(key_field, key_token, &mut Tokens::default(), &NO_PARAMETERS)
                    .map_err(Violation::in_key)?;
                this.append_value(value_field, token, json, &NO_PARAMETERS)
            });
            result.map_err(|error| error.in_member(&name))?;
        }
        Ok(())
    }

    /// Appends a record with a message, whose content `write` appends.
    fn append_nested(&mut self, field: &Field, write: impl FnOnce(&mut Self) -> Result) -> Result {
        wire::write_key(self.output, field.number, field.message_wire_type())?;
        let start = self.output.len();
        self.descend(write)?;

        if field.is_group {
            wire::write_key(self.output, field.number, WireType::EndGroup)?;
        } else {
            wire::insert_length(self.output, start)?;
        }
        Ok(())
    }

    /// Calls `write` one level deeper.
    fn descend(&mut self, write: impl FnOnce(&mut Self) -> Result) -> Result {
        if self.depth == DEPTH_MAX {
            return Err(Exceeded::Depth.into());
        }

        self.output.spend(VALUE_WORK)?;
        self.depth += 1;
        let result = write(self);
        self.depth -= 1;
        result
    }
}
