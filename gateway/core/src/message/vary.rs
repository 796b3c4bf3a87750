//! The `Vary` header, which lists the request headers on which a response depends (RFC 9110,
//! section 12.5.5).

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::message::header_map::AppendLine;

/// True if `Vary` lists this request header, or is `*`.
pub fn contains(response: &HeaderMap, name: &HeaderName) -> bool {
    response.get_all(header::VARY).iter().any(|value| {
        let mut tokens = value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        tokens.any(|token| token == b"*" || token.eq_ignore_ascii_case(name.as_str().as_bytes()))
    })
}

/// Adds a request header to `Vary`, unless it is already there.
pub fn add(response: &mut HeaderMap, name: &HeaderName) {
    if !contains(response, name) {
        response.append_line(header::VARY, HeaderValue::from(name.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_added_once() {
        let mut headers = HeaderMap::new();
        for _ in 0..2 {
            add(&mut headers, &header::ORIGIN);
            add(&mut headers, &header::ACCEPT_ENCODING);
        }
        let all = |headers: &HeaderMap| -> Vec<HeaderValue> {
            headers.get_all(header::VARY).iter().cloned().collect()
        };
        assert_eq!(all(&headers), ["origin", "accept-encoding"]);
        let mut headers = HeaderMap::new();
        headers.insert(header::VARY, HeaderValue::from_static("Cookie, ORIGIN"));
        add(&mut headers, &header::ORIGIN);
        assert_eq!(all(&headers), ["Cookie, ORIGIN"]);
        headers.insert(header::VARY, HeaderValue::from_static("*"));
        add(&mut headers, &header::ORIGIN);
        assert_eq!(all(&headers), ["*"]);
    }
}
