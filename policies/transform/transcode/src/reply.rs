//! Turns the messages of a gRPC response into JSON.

use std::sync::Arc;

use crate::{
    Call, InvalidReply, Style,
    binding::Binding,
    budget::{ConversionBudget, Output},
    field_number,
    frame::Frames,
    to_json::Decoder,
    wire,
};

/// [`Reply::convert`] starts no further message once its output has this many bytes.
const PART_BYTES: usize = 32 << 10;
/// The default content type of a `google.api.HttpBody`.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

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

/// Converts the response of a [`Call`], part by part.
#[derive(Debug)]
pub struct Reply {
    binding: Arc<Binding>,
    format: Format,
    style: Style,
    frames: Frames,
    /// The number of converted messages.
    converted_count: u64,
    /// The content type of a `google.api.HttpBody`.
    content_type: Option<String>,
}

impl Call {
    /// Returns the reader of the response.
    ///
    /// - `format` applies to streams.
    /// - A message may have at most `message_max` bytes.
    pub fn reply(&self, format: Format, style: Style, message_max: usize) -> Reply {
        Reply {
            binding: self.binding.clone(),
            format,
            style,
            frames: Frames::new(message_max),
            converted_count: 0,
            content_type: None,
        }
    }
}

impl Reply {
    /// Adds a part of the response.
    pub fn push(&mut self, bytes: &[u8]) {
        self.frames.push(bytes);
    }

    /// Returns the number of bytes that are not yet converted.
    pub fn pending_bytes(&self) -> usize {
        self.frames.pending_bytes()
    }

    /// True if [`convert`](Self::convert) has a complete message, or an error.
    pub fn is_ready(&self) -> bool {
        self.frames.peek() != Ok(None)
    }

    /// Converts the next complete message, and further ones while the result is short.
    ///
    /// # Errors
    ///
    /// If the next message can't be converted. It stays the next one, so a larger budget can be
    /// tried.
    pub fn convert(&mut self, budget: ConversionBudget<'_>) -> Result<Vec<u8>, InvalidReply> {
        let mut output = Output::new(budget);
        let count_before = self.converted_count;
        while self.is_ready() && output.len() < PART_BYTES {
            let start = output.len();
            if let Err(error) = self.convert_next(&mut output) {
                if self.converted_count == count_before {
                    return Err(error);
                }
                // The earlier messages are returned. The next call tries this one again.
                output.truncate(start);
                break;
            }
        }
        Ok(output.into_bytes())
    }

    fn convert_next(&mut self, output: &mut Output<'_>) -> Result<(), InvalidReply> {
        let Some(message) = self.frames.peek()? else {
            return Ok(());
        };
        let binding = &*self.binding;
        let length = message.len();
        let is_stream = binding.grpc_method.is_server_streaming();
        if self.converted_count > 0 && !is_stream {
            return Err(InvalidReply::Count);
        }

        output.spend(length)?;
        if self.is_http_body() {
            let mut decoder = Decoder::new(&binding.types, output, self.style);
            let mut content_type = decoder.write_raw(
                binding.response_type(),
                binding.response_field_index,
                message,
            )?;
            if content_type.is_empty() {
                content_type.push_str(DEFAULT_CONTENT_TYPE);
            }
            self.content_type.get_or_insert(content_type);
        } else {
            let (prefix, suffix): (&[u8], &[u8]) = match self.format {
                _ if !is_stream => (b"", b""),
                Format::List if self.converted_count == 0 => (b"[", b""),
                Format::List => (b",", b""),
                Format::Lines => (b"", b"\n"),
                Format::Events => (b"data: ", b"\n\n"),
            };
            output.push(prefix)?;
            let mut decoder = Decoder::new(&binding.types, output, self.style);
            decoder.write(
                binding.response_type(),
                binding.response_field_index,
                message,
            )?;
            output.push(suffix)?;
        }

        self.frames.remove(length);
        self.converted_count += 1;
        Ok(())
    }

    /// Finishes the response. Returns the closing bracket if the response is a list.
    ///
    /// # Errors
    ///
    /// If a message is missing, incomplete or not converted.
    pub fn finish(&self) -> Result<&'static [u8], InvalidReply> {
        if self.frames.peek()?.is_some() {
            return Err(InvalidReply::Count);
        }
        if self.pending_bytes() > 0 {
            return Err(InvalidReply::Frame);
        }
        if self.converted_count == 0 && !self.binding.grpc_method.is_server_streaming() {
            return Err(InvalidReply::Count);
        }

        if !self.has_format() || self.format != Format::List {
            return Ok(b"");
        }
        Ok(if self.converted_count == 0 {
            b"[]"
        } else {
            b"]"
        })
    }

    /// Returns the `Content-Type` of the converted response. It is known once the first message has
    /// begun.
    pub fn content_type(&self) -> &str {
        if let Some(content_type) = &self.content_type {
            return content_type;
        }
        if self.is_http_body() {
            return self.pending_content_type().unwrap_or(DEFAULT_CONTENT_TYPE);
        }

        let is_stream = self.binding.grpc_method.is_server_streaming();
        match self.format {
            Format::Lines if is_stream => "application/x-ndjson",
            Format::Events if is_stream => "text/event-stream",
            _ => "application/json",
        }
    }

    /// True if the response depends on the [`Format`].
    pub fn has_format(&self) -> bool {
        self.binding.grpc_method.is_server_streaming() && !self.is_http_body()
    }

    /// True if each message, or its field that is the response, is a `google.api.HttpBody`.
    fn is_http_body(&self) -> bool {
        self.binding.is_http_body(
            self.binding.response_type(),
            self.binding.response_field_index,
        )
    }

    /// Returns the content type at the start of a `google.api.HttpBody`, which may be incomplete.
    fn pending_content_type(&self) -> Option<&str> {
        let first = wire::read(&mut self.frames.beginning())?;
        if first.number != field_number::HTTP_BODY_CONTENT_TYPE
            || self.binding.response_field_index.is_some()
        {
            return None;
        }
        std::str::from_utf8(first.bytes).ok()
    }
}
