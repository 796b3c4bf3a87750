//! Reads media types, as in `Content-Type` (RFC 9110, section 8.3.1).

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
