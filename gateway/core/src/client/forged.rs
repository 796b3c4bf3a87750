//! Strips client-supplied values from the request headers that the gateway sets or removes.

use http::{HeaderMap, HeaderName};

use crate::{client::upload::Upload, message::headers};

/// Removes these headers from a request in every spelling, such as `X_User` for `X-User`. Also
/// removes trailers with these names, because some servers merge trailers with the headers
/// (RFC 9110, section 6.5.1).
pub fn remove(headers: &mut HeaderMap, body: Option<&Upload>, names: &[HeaderName]) {
    if names.is_empty() {
        return;
    }
    headers::remove_spellings(headers, names);
    if let Some(body) = body {
        body.withhold_trailers(names);
    }
}
