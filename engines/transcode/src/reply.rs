//! Turns the messages of a gRPC response into JSON.

use std::{borrow::Cow, collections::HashMap, fmt, sync::Arc};

use prost_reflect::{
    DynamicMessage, ReflectMessage, SerializeOptions, Value, prost::encoding::decode_varint,
};
use serde_json::value::RawValue;

use crate::{HTTP_BODY, binding::Binding, frame::Frames};

/// The type of a `google.api.HttpBody` that names none.
const UNKNOWN_TYPE: &str = "application/octet-stream";

/// The form of a stream of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A JSON list.
    List,
    /// A line of JSON for each message (`application/x-ndjson`).
    Lines,
    /// An event for each message (`text/event-stream`).
    Events,
}

/// Why the response of a service can't be converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidReply {
    /// The bytes are not gRPC messages, or the messages are compressed.
    Frame,
    /// A message has more bytes than allowed.
    TooLarge,
    /// A message doesn't fit its type in the schema.
    Message,
    /// The response has no message, or more than one although it is not a stream.
    Count,
}

impl fmt::Display for InvalidReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Frame => "the response is not gRPC, or is compressed",
            Self::TooLarge => "a message of the response is too large",
            Self::Message => "a message of the response doesn't fit the schema",
            Self::Count => "the response has the wrong number of messages",
        })
    }
}

impl std::error::Error for InvalidReply {}

/// Converts the response of a [`Call`](crate::Call), part by part.
#[derive(Debug)]
pub struct Reply {
    binding: Arc<Binding>,
    format: Format,
    options: SerializeOptions,
    frames: Frames,
    /// The number of converted messages.
    count: u64,
    /// The type of a `google.api.HttpBody`.
    content_type: Option<String>,
}

impl Reply {
    pub(crate) fn new(
        binding: &Arc<Binding>,
        format: Format,
        has_defaults: bool,
        message_max: usize,
    ) -> Self {
        Self {
            binding: binding.clone(),
            format,
            options: SerializeOptions::new().skip_default_fields(!has_defaults),
            frames: Frames::new(message_max),
            count: 0,
            content_type: None,
        }
    }

    /// Converts a part of the response. Appends all messages that are complete.
    ///
    /// # Errors
    ///
    /// If the response can't be converted. Nothing must follow then.
    pub fn push(&mut self, bytes: &[u8], json: &mut Vec<u8>) -> Result<(), InvalidReply> {
        self.frames.push(bytes);
        while let Some(message) = self.frames.next()? {
            let is_stream = self.binding.method.is_server_streaming();
            if self.count > 0 && !is_stream {
                return Err(InvalidReply::Count);
            }
            let message = DynamicMessage::decode(self.binding.method.output(), message);
            let message = message.map_err(|_| InvalidReply::Message)?;
            if !self.push_raw(&message, json) {
                let (before, after): (&[u8], &[u8]) = match self.format {
                    _ if !is_stream => (b"", b""),
                    Format::List if self.count == 0 => (b"[", b""),
                    Format::List => (b",", b""),
                    Format::Lines => (b"", b"\n"),
                    Format::Events => (b"data: ", b"\n\n"),
                };
                json.extend_from_slice(before);
                self.write(&message, json)?;
                json.extend_from_slice(after);
            }
            self.count += 1;
        }
        Ok(())
    }

    /// Ends the response. Appends the end of a list.
    ///
    /// # Errors
    ///
    /// If a message is missing or incomplete.
    pub fn finish(&mut self, json: &mut Vec<u8>) -> Result<(), InvalidReply> {
        if !self.frames.is_empty() {
            return Err(InvalidReply::Frame);
        }
        match (self.binding.method.is_server_streaming(), self.format) {
            (false, _) if self.count == 0 => Err(InvalidReply::Count),
            (true, Format::List) if self.content_type.is_none() && !self.is_raw() => {
                json.extend_from_slice(if self.count == 0 { b"[]" } else { b"]" });
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns the `Content-Type` of the converted response. It is known once the first message has
    /// begun.
    pub fn content_type(&self) -> &str {
        match (&self.content_type, self.format) {
            (Some(own), _) => own,
            (None, _) if self.is_raw() => first_text(self.frames.beginning()).unwrap_or(UNKNOWN_TYPE),
            (None, Format::Lines) if self.binding.method.is_server_streaming() => "application/x-ndjson",
            (None, Format::Events) if self.binding.method.is_server_streaming() => "text/event-stream",
            (None, _) => "application/json",
        }
    }

    /// True if each message is a `google.api.HttpBody`.
    fn is_raw(&self) -> bool {
        self.binding.reply.is_none() && self.binding.method.output().full_name() == HTTP_BODY
    }

    /// Appends the bytes of a `google.api.HttpBody`. Returns false for other messages.
    fn push_raw(&mut self, message: &DynamicMessage, bytes: &mut Vec<u8>) -> bool {
        let field = self.binding.reply.as_ref().map(|field| message.get_field(field));
        let part = field.as_deref().map_or(Some(message), Value::as_message);
        let Some(part) = part.filter(|part| part.descriptor().full_name() == HTTP_BODY) else { return false };
        if let Some(data) = part.get_field_by_name("data") {
            bytes.extend_from_slice(data.as_bytes().map_or(&[][..], |data| data));
        }
        if self.content_type.is_none() {
            let own = part.get_field_by_name("content_type");
            let own = own.as_deref().and_then(Value::as_str).filter(|own| !own.is_empty());
            self.content_type = Some(own.unwrap_or(UNKNOWN_TYPE).to_owned());
        }
        true
    }

    /// Appends a message, or the field of it that is the response.
    fn write(&self, message: &DynamicMessage, json: &mut Vec<u8>) -> Result<(), InvalidReply> {
        let Some(field) = &self.binding.reply else { return serialize(message, &self.options, json) };
        let mut part = DynamicMessage::new(message.descriptor());
        let mut options = Cow::Borrowed(&self.options);
        if message.has_field(field) {
            part.set_field(field, message.get_field(field).into_owned());
        } else {
            options = Cow::Owned(SerializeOptions::new().skip_default_fields(false));
        }
        // Only whole messages can be written.
        let mut object = Vec::new();
        serialize(&part, &options, &mut object)?;
        let members: HashMap<Cow<'_, str>, &RawValue> =
            serde_json::from_slice(&object).map_err(|_| InvalidReply::Message)?;
        let value = members.get(field.json_name()).map_or("{}", |value| value.get());
        json.extend_from_slice(value.as_bytes());
        Ok(())
    }
}

/// Returns the text in field 1 if a message begins with this field. The message may be incomplete.
fn first_text(message: &[u8]) -> Option<&str> {
    let mut rest = message.strip_prefix(&[0x0a])?;
    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    std::str::from_utf8(rest.get(..length)?).ok()
}

/// Appends a message as JSON.
fn serialize(
    message: &DynamicMessage,
    options: &SerializeOptions,
    json: &mut Vec<u8>,
) -> Result<(), InvalidReply> {
    let mut writer = serde_json::Serializer::new(json);
    message.serialize_with_options(&mut writer, options).map_err(|_| InvalidReply::Message)
}
