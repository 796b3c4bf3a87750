//! Builds header maps without exceeding their capacity.
//!
//! A [`HeaderMap`] panics above 24,576 names, or above 6,553 if the sender makes their hashes
//! collide. The limits of its sources keep every message below that:
//!
//! - A client or target sends at most
//!   [`Limits::HEADERS_MAX`](crate::support::limits::Limits::HEADERS_MAX) lines.
//! - A route has at most 32 policies. The route and each policy add at most twice
//!   [`CONFIGURED_MAX`] names.
//!
//! Code that reads headers from any other source must limit their number first, as [`parse`] does.

use std::cell::RefCell;

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue, header::IntoHeaderName};

/// The maximum number of headers that one field of the config adds to a message.
pub const CONFIGURED_MAX: usize = 64;
/// The size of the blocks that the values from [`transient_value`] share.
const VALUE_BLOCK_BYTES: usize = 1_024;

thread_local! {
    /// The unused rest of the newest block.
    static VALUE_BLOCK: RefCell<BytesMut> = RefCell::default();
}

/// Creates a value for a single exchange, or returns `None` if `text` is not a valid value.
///
/// Many such values share one allocation, and a clone needs none. Don't store them, because each
/// keeps a block of 1 KiB alive.
pub fn transient_value(text: &[u8]) -> Option<HeaderValue> {
    let bytes = VALUE_BLOCK.with_borrow_mut(|block| {
        if block.capacity() < text.len() {
            *block = BytesMut::with_capacity(VALUE_BLOCK_BYTES.max(text.len()));
        }
        block.extend_from_slice(text);
        block.split().freeze()
    });
    HeaderValue::from_maybe_shared(bytes).ok()
}

/// Creates a map with capacity for this many names, or an empty one if that exceeds the maximum.
#[inline]
pub fn with_capacity(names: usize) -> HeaderMap {
    HeaderMap::try_with_capacity(names).unwrap_or_default()
}

/// Replaces [`HeaderMap::append`] for headers whose source has a limit.
pub trait AppendLine {
    /// Adds a line, and keeps other lines of this name. Returns `true` if there are any.
    ///
    /// # Panics
    /// If the map is full, because a source of headers lacks a limit. Leaving the line out could
    /// weaken a protection.
    fn append_line(&mut self, name: impl IntoHeaderName, value: HeaderValue) -> bool;
}

impl AppendLine for HeaderMap {
    #[inline]
    fn append_line(&mut self, name: impl IntoHeaderName, value: HeaderValue) -> bool {
        self.try_append(name, value)
            .expect("each source of headers has a limit")
    }
}

/// Why header lines are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseHeadersError {
    /// The number of lines exceeds the limit.
    #[error("there are {lines} header lines, but at most {lines_max} are allowed")]
    TooMany {
        /// The number of lines.
        lines: usize,
        /// The limit.
        lines_max: usize,
    },
    /// This name is not a token.
    #[error("{0:?} is not a valid header name")]
    InvalidName(String),
    /// A value has a forbidden character.
    #[error("header {name}: {value:?} is not a valid value")]
    InvalidValue {
        /// The name of the header.
        name: String,
        /// The refused value.
        value: String,
    },
}

/// Parses the header lines of a message that an admin has written.
///
/// # Errors
/// Fails if a line is invalid, or if there are more than `lines_max` lines.
pub fn parse(lines: &[(String, String)], lines_max: usize) -> Result<HeaderMap, ParseHeadersError> {
    if lines.len() > lines_max {
        return Err(ParseHeadersError::TooMany {
            lines: lines.len(),
            lines_max,
        });
    }

    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        let key = HeaderName::from_bytes(name.as_bytes())
            .map_err(|_| ParseHeadersError::InvalidName(name.clone()))?;
        let value =
            base::header_value::from_text(value).map_err(|_| ParseHeadersError::InvalidValue {
                name: name.clone(),
                value: value.clone(),
            })?;
        headers.append_line(key, value);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_values_keep_their_text_across_blocks() {
        let texts = [("a", 600), ("b", 400), ("c", 600), ("d", 3_000), ("e", 1)]
            .map(|(letter, length)| letter.repeat(length));
        let values = texts
            .each_ref()
            .map(|text| transient_value(text.as_bytes()).unwrap());
        assert_eq!(values, texts);
        assert_eq!(transient_value(b"a\r\nb"), None);
    }
}
