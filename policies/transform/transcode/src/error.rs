//! The errors of conversions.

use crate::budget::Exceeded;

/// Why `.proto` files can't be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.join("; "))]
pub struct CompileError {
    /// Up to 20 problems, each with its file. Never empty.
    pub problems: Vec<String>,
}

/// Why a request can't be transcoded. Displays as a message for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// The request doesn't fit its method.
    #[error("{0}")]
    Content(String),
    /// The conversion has reached a limit.
    #[error("The request can't be converted: {0}.")]
    Exceeded(#[from] Exceeded),
}

/// Why the response of a service can't be converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReply {
    /// The bytes are not gRPC messages, or the messages are compressed.
    #[error("the response is not gRPC, or is compressed")]
    Frame,
    /// A message exceeds the size limit.
    #[error("a message of the response is too large")]
    TooLarge,
    /// A message doesn't fit its type in the schema.
    #[error("a message of the response doesn't fit the schema")]
    Message,
    /// A unary response has no message, or more than one.
    #[error("the response has the wrong number of messages")]
    Count,
    /// The conversion of a message has reached a limit.
    #[error("a message of the response can't be converted: {0}")]
    Exceeded(#[from] Exceeded),
}
