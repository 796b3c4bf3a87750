//! The `Vary` header, which lists the request headers on which a response depends (RFC 9110,
//! section 12.5.5).

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::message::{header_map::AppendLine, headers::list_elements};

/// True if `Vary` lists this request header, or is `*`.
pub fn contains(response: &HeaderMap, name: &HeaderName) -> bool {
    tokens(response)
        .any(|token| token == b"*" || token.eq_ignore_ascii_case(name.as_str().as_bytes()))
}

/// True if `Vary` is `*`. Such a response never matches another request (RFC 9111, section 4.1).
pub fn is_wildcard(response: &HeaderMap) -> bool {
    tokens(response).any(|token| token == b"*")
}

fn tokens(response: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = response.get_all(header::VARY).into_iter();
    lines.flat_map(list_elements)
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
