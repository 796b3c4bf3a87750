//! Turns a request into gRPC messages.

use std::{fmt, sync::Arc};

use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, Value};
use serde_json::value::RawValue;

use crate::{
    HTTP_BODY,
    binding::{Binding, Body},
    field, frame, mistake,
    reply::{Format, Reply},
};

/// A request for a gRPC method.
#[derive(Debug, Clone)]
pub struct Call {
    binding: Arc<Binding>,
    /// The values of the variables in the path.
    values: Vec<String>,
}

/// Why a request doesn't fit its method, in a sentence for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidRequest(String);

impl fmt::Display for InvalidRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidRequest {}

/// What happens to query parameters that the method lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownQuery {
    /// The request is refused.
    Refuse,
    /// The parameters are left out.
    Ignore,
}

impl Call {
    pub(crate) fn new(binding: &Arc<Binding>, path: &[&str]) -> Self {
        let template = &binding.template;
        let values = template.variables.iter().map(|variable| template.value(variable, path)).collect();
        Self { binding: binding.clone(), values }
    }

    /// Returns the path of the gRPC request: `/package.Service/Method`.
    pub fn path(&self) -> &str {
        &self.binding.path
    }

    /// True if the response has any number of messages.
    pub fn streams_reply(&self) -> bool {
        self.binding.method.is_server_streaming()
    }

    /// Returns the body of the gRPC request: a message, or a stream of messages from a JSON list or
    /// from JSON lines. `content_type` belongs to the request.
    ///
    /// # Errors
    ///
    /// If a value has the wrong type, or the method lacks it.
    pub fn request(
        &self,
        query: Option<&str>,
        content_type: &str,
        body: &[u8],
        unknown: UnknownQuery,
    ) -> Result<Vec<u8>, InvalidRequest> {
        let input = self.binding.method.input();
        let mut messages = self.read_body(&input, content_type, body)?;
        // The path and the query belong to the first message of a stream.
        let has_values = !self.values.is_empty() || query.is_some_and(|query| !query.is_empty());
        if messages.is_empty() && has_values {
            messages.push(DynamicMessage::new(input.clone()));
        }
        if let Some(message) = messages.first_mut() {
            self.set_query(message, query.unwrap_or_default(), unknown)?;
            for ((fields, value), variable) in
                self.binding.variables.iter().zip(&self.values).zip(&self.binding.template.variables)
            {
                set(message, fields, value, &format!("`{}` in the path", variable.field))?;
            }
        }
        let mut frames = Vec::with_capacity(body.len() + 64);
        messages.iter().for_each(|message| frame::write(message, &mut frames));
        Ok(frames)
    }

    /// Returns the reader of the response.
    ///
    /// - `format` applies to streams.
    /// - With `has_defaults`, members that have their default value are written.
    /// - A message may have at most `message_max` bytes.
    pub fn reply(&self, format: Format, has_defaults: bool, message_max: usize) -> Reply {
        Reply::new(&self.binding, format, has_defaults, message_max)
    }

    fn read_body(
        &self,
        input: &MessageDescriptor,
        content_type: &str,
        body: &[u8],
    ) -> Result<Vec<DynamicMessage>, InvalidRequest> {
        let is_stream = self.binding.method.is_client_streaming();
        let field = match &self.binding.body {
            Body::None => return Ok(vec![DynamicMessage::new(input.clone())]),
            Body::Whole => None,
            Body::Field(field) => Some(field),
        };
        let part = field.map_or_else(|| Some(input.clone()), |field| field.kind().as_message().cloned());
        let is_list = field.is_some_and(FieldDescriptor::is_list);
        if let Some(part) = part.filter(|part| part.full_name() == HTTP_BODY && !is_list) {
            let raw = http_body(&part, content_type, body);
            return Ok(vec![field.map_or_else(
                || raw.clone(),
                |field| {
                    let mut message = DynamicMessage::new(input.clone());
                    message.set_field(field, Value::Message(raw.clone()));
                    message
                },
            )]);
        }
        if body.trim_ascii().is_empty() {
            return Ok(if is_stream { Vec::new() } else { vec![DynamicMessage::new(input.clone())] });
        }
        if !is_stream {
            return Ok(vec![parse(input, field, body)?]);
        }
        let parts: Result<Vec<&RawValue>, _> = if body.trim_ascii_start().starts_with(b"[") {
            serde_json::from_slice(body)
        } else {
            serde_json::Deserializer::from_slice(body).into_iter().collect()
        };
        let parts = parts.map_err(|error| not_json(&error))?;
        parts.into_iter().map(|part| parse(input, field, part.get().as_bytes())).collect()
    }

    fn set_query(
        &self,
        message: &mut DynamicMessage,
        query: &str,
        unknown: UnknownQuery,
    ) -> Result<(), InvalidRequest> {
        let input = self.binding.method.input();
        let mut seen: Vec<Vec<FieldDescriptor>> = Vec::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let fields = field::resolve(&input, &name).filter(|fields| self.is_in_query(fields));
            let Some(fields) = fields else {
                if unknown == UnknownQuery::Ignore {
                    continue;
                }
                let name = mistake::shorten(&name);
                return Err(InvalidRequest(format!("The query parameter `{name}` is unknown.")));
            };
            let place = format!("The query parameter `{name}`");
            let is_list = fields.last().is_some_and(|field| field.is_list());
            if !is_list && seen.contains(&fields) {
                return Err(InvalidRequest(format!("{place} may occur only once.")));
            }
            set(message, &fields, &value, &place)?;
            if !is_list {
                seen.push(fields);
            }
        }
        Ok(())
    }

    /// True for a field that neither the path nor the body contains.
    fn is_in_query(&self, fields: &[FieldDescriptor]) -> bool {
        let is_in_body = match &self.binding.body {
            Body::None => false,
            Body::Whole => true,
            Body::Field(field) => fields.first() == Some(field),
        };
        !is_in_body
            && fields.last().is_some_and(field::takes_text)
            && !self.binding.variables.iter().any(|variable| variable == fields)
    }
}

/// Sets a field to the value of a text. `place` is for the error.
fn set(
    message: &mut DynamicMessage,
    fields: &[FieldDescriptor],
    text: &str,
    place: &str,
) -> Result<(), InvalidRequest> {
    if field::set(message, fields, text) {
        return Ok(());
    }
    let expected = fields.last().map(field::expected).unwrap_or_default();
    Err(InvalidRequest(format!("{place} must be {expected}.")))
}

/// Reads a message from JSON. With `field`, the JSON is the value of this field.
fn parse(
    input: &MessageDescriptor,
    field: Option<&FieldDescriptor>,
    json: &[u8],
) -> Result<DynamicMessage, InvalidRequest> {
    let Some(field) = field else {
        let mut reader = serde_json::Deserializer::from_slice(json);
        let message = DynamicMessage::deserialize(input.clone(), &mut reader);
        return message.and_then(|message| reader.end().map(|()| message)).map_err(|error| {
            match serde_json::from_slice(json) {
                Ok(value) => InvalidRequest(mistake::find(input, &value).unwrap_or_else(|| {
                    // Each value fits, but not all of them together.
                    "The body has values that exclude each other.".to_owned()
                })),
                Err(_) => not_json(&error),
            }
        });
    };
    let value: serde_json::Value = serde_json::from_slice(json).map_err(|error| not_json(&error))?;
    let mut message = DynamicMessage::new(input.clone());
    match field::from_json(field, value.clone()) {
        Some(value) => message.set_field(field, value),
        None => {
            let object = serde_json::json!({ field.json_name(): value });
            let found = mistake::find(input, &object);
            return Err(InvalidRequest(found.unwrap_or_else(|| "The body has the wrong type.".to_owned())));
        }
    }
    Ok(message)
}

fn not_json(error: &serde_json::Error) -> InvalidRequest {
    let (line, column) = (error.line(), error.column());
    InvalidRequest(format!("The body is not valid JSON: see line {line}, column {column}."))
}

/// Returns a `google.api.HttpBody` with these bytes.
fn http_body(message: &MessageDescriptor, content_type: &str, data: &[u8]) -> DynamicMessage {
    let mut body = DynamicMessage::new(message.clone());
    // A user can have an own file with this type, so its fields may differ.
    let _ = body.try_set_field_by_name("content_type", Value::String(content_type.to_owned()));
    let _ = body.try_set_field_by_name("data", Value::Bytes(data.to_vec().into()));
    body
}
