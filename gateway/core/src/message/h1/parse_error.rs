//! Errors in HTTP/1.1 messages.

use crate::support::limits::Limit;

/// An error in an HTTP/1.1 message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.detail())]
pub enum ParseError {
    /// A line ends with LF alone, or contains a CR.
    LineEnd,
    /// A header line begins with white space, or has white space before its colon.
    WhiteSpace,
    /// `Content-Length` is not a plain number, or appears more than once.
    ContentLength,
    /// `Transfer-Encoding` is not exactly `chunked`, appears more than once, or is used in
    /// HTTP/1.0.
    TransferEncoding,
    /// The message has both `Content-Length` and `Transfer-Encoding`.
    LengthAndEncoding,
    /// The size, an extension or the end of a chunk is invalid.
    Chunk,
    /// The request target contains `#`. This is invalid (RFC 9112, section 3.2), and some parsers
    /// ignore the rest.
    Fragment,
    /// The request target contains a space.
    TargetSpace,
    /// The request target contains a tab or another control character.
    TargetControl,
    /// The first line is invalid, or a header line has no name or an invalid character.
    Syntax,
    /// The version is neither HTTP/1.0 nor HTTP/1.1.
    Version,
    /// The request target contains bytes above 127 that are not UTF-8.
    NotUtf8,
    /// The method is too long.
    MethodTooLong,
    /// The request target is too long.
    TargetTooLong,
    /// The message has too many header lines.
    HeadersTooMany,
    /// The head or the trailers are too large.
    HeadTooLarge,
    /// The response begins with an HTTP/2 frame.
    Http2,
    /// The response begins with a TLS record.
    Tls,
    /// The client sent data after an upgrade request, before the response. The protocol of this
    /// data is unknown.
    DataBeforeUpgrade,
}

impl ParseError {
    /// Returns the limit that the message exceeds, or `None` if it violates a rule of HTTP.
    pub fn limit(self) -> Option<Limit> {
        match self {
            Self::HeadTooLarge => Some(Limit::HeadBytes),
            Self::HeadersTooMany => Some(Limit::Headers),
            Self::TargetTooLong => Some(Limit::TargetBytes),
            _ => None,
        }
    }

    /// Returns the description for the client.
    pub fn detail(self) -> &'static str {
        match self {
            Self::LineEnd => "A line of the head does not end with CR LF, or contains a CR",
            Self::WhiteSpace => {
                "A header line begins with white space, or has white space before its colon"
            }
            Self::ContentLength => {
                "Content-Length is not a plain number, or appears more than once"
            }
            Self::TransferEncoding => {
                "Transfer-Encoding is not exactly chunked, or is used in HTTP/1.0"
            }
            Self::LengthAndEncoding => "The message has both Content-Length and Transfer-Encoding",
            Self::Chunk => "The framing of the body is not valid",
            Self::Fragment => "The request target contains a #",
            Self::TargetSpace => "The request target contains a space. Write it as %20",
            Self::TargetControl => "The request target contains a tab or another control character",
            Self::Syntax => "The head is not valid HTTP/1.1",
            Self::Version => "The gateway does not support this version of HTTP",
            Self::NotUtf8 => "The request target is not UTF-8. Percent-encode it",
            Self::MethodTooLong => "The method is too long",
            Self::TargetTooLong => "The request target is too long",
            Self::HeadersTooMany => "The message has too many header lines",
            Self::HeadTooLarge => "The head is too large",
            Self::Http2 => "The response is HTTP/2",
            Self::Tls => "The response is TLS",
            Self::DataBeforeUpgrade => {
                "The client sent data before the response to its upgrade request"
            }
        }
    }
}
