//! CORS preflights, with which a browser asks whether a page may send a request (Fetch standard,
//! section 3.2.2).

use http::{HeaderMap, HeaderValue, Method, header};

/// Returns the method that a preflight asks for, or `None` if the request is not a preflight.
#[inline]
pub fn requested_method<'h>(method: &Method, headers: &'h HeaderMap) -> Option<&'h HeaderValue> {
    if *method != Method::OPTIONS || !headers.contains_key(header::ORIGIN) {
        return None;
    }
    headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)
}
