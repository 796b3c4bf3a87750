//! The interface through which a compression policy finds already encoded bodies in a cache.

use super::body::ResponseBody;

/// A content encoding and its compression level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Form {
    /// The value of `Content-Encoding`.
    pub encoding: &'static str,
    /// The level of the compression.
    pub level: u8,
}

/// The encoded forms of a body that a cache stores.
pub trait EncodedBodies {
    /// Returns the body in this form, if the cache has it. The body may still be streaming.
    fn find(&self, form: Form) -> Option<ResponseBody>;

    /// Stores the body in this form in the cache. Returns the encoded body for the client.
    fn keep(&self, form: Form, body: ResponseBody) -> ResponseBody;
}
