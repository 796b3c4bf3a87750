//! Reads media types, as in `Content-Type` (RFC 9110, section 8.3.1).

use http::{HeaderMap, header};

/// Returns the [`essence`] of the first `Content-Type`, whichever bytes its parameters have.
/// Returns `None` if the header is missing, or the essence is not UTF-8.
pub fn from_headers(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::CONTENT_TYPE)?;
    str::from_utf8(essence(value.as_bytes())).ok()
}

/// Returns `type/subtype` without parameters and white space. The case is unchanged.
pub fn essence(value: &[u8]) -> &[u8] {
    value
        .split(|byte| *byte == b';')
        .next()
        .unwrap_or_default()
        .trim_ascii()
}

/// Returns the [`essence`] in lower case.
pub fn lowercase_essence(value: &str) -> String {
    String::from_utf8_lossy(essence(value.as_bytes())).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_and_white_space_are_removed() {
        assert_eq!(essence(b" Text/HTML\t; charset=\xff; a=b"), b"Text/HTML");
        assert_eq!(lowercase_essence("Text/HTML"), "text/html");
        assert_eq!(lowercase_essence(";a=b"), "");
    }
}
