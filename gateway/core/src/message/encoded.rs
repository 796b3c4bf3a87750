//! How a policy that encodes response bodies finds the encoded bodies in a cache.

use super::body::ResponseBody;

/// A way to encode a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Form {
    /// The value of `Content-Encoding`.
    pub encoding: &'static str,
    /// The level of the compression.
    pub level: u8,
}

/// The encoded forms of a body that a cache stores.
pub trait EncodedBodies {
    /// Returns the body in this form, if the cache has it. It may still arrive.
    fn find(&self, form: Form) -> Option<ResponseBody>;

    /// Has the cache keep the body in this form. Returns the encoded body for the client.
    fn keep(&self, form: Form, body: ResponseBody) -> ResponseBody;
}
