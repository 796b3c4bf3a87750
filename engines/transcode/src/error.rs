//! The errors of conversions.

use std::fmt;

use crate::budget::Exceeded;

/// Why a request can't be converted. It is displayed as a sentence for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InvalidRequest {
    /// The request doesn't fit its method.
    Content(String),
    /// The conversion has reached a limit.
    Exceeded(Exceeded),
}

impl fmt::Display for InvalidRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content(sentence) => f.write_str(sentence),
            Self::Exceeded(limit) => write!(f, "The request can't be converted: {limit}."),
        }
    }
}

impl std::error::Error for InvalidRequest {}

impl From<Exceeded> for InvalidRequest {
    fn from(limit: Exceeded) -> Self {
        Self::Exceeded(limit)
    }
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
    /// The conversion of a message has reached a limit.
    Exceeded(Exceeded),
}

impl From<Exceeded> for InvalidReply {
    fn from(limit: Exceeded) -> Self {
        Self::Exceeded(limit)
    }
}

impl fmt::Display for InvalidReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Frame => "the response is not gRPC, or is compressed",
            Self::TooLarge => "a message of the response is too large",
            Self::Message => "a message of the response doesn't fit the schema",
            Self::Count => "the response has the wrong number of messages",
            Self::Exceeded(limit) => {
                return write!(f, "a message of the response can't be converted: {limit}");
            }
        })
    }
}

impl std::error::Error for InvalidReply {}
