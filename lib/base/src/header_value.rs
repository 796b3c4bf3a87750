//! Conversions between header values and texts that may contain UTF-8.

use std::borrow::Cow;

use http::{HeaderValue, header::InvalidHeaderValue};

/// Converts a text to a header value, and keeps its bytes. A `String` is not copied.
///
/// Claims, cookies and configs contain UTF-8, which HTTP allows as `obs-text` (RFC 9110, section
/// 5.5). All conversions from texts in the crate `http` refuse it, also `parse` and the `header`
/// of its builders.
///
/// # Errors
///
/// Fails if the text has an ASCII control character other than a tab.
pub fn from_text<'a>(text: impl Into<Cow<'a, str>>) -> Result<HeaderValue, InvalidHeaderValue> {
    match text.into() {
        Cow::Borrowed(text) => HeaderValue::from_bytes(text.as_bytes()),
        Cow::Owned(text) => text.into_bytes().try_into(),
    }
}

/// Returns the text of a header value, with U+FFFD for bytes that are not UTF-8.
///
/// `HeaderValue::to_str` fails for any byte outside ASCII. So with it, one such byte hides all
/// other elements of a list.
pub fn to_text(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_8_is_kept() {
        let text = "Zoë\t東京";
        assert_eq!(from_text(text).unwrap().as_bytes(), text.as_bytes());
        assert_eq!(from_text(text.to_owned()).unwrap(), text.as_bytes());
    }

    #[test]
    fn control_characters_are_refused() {
        for text in ["a\r\nb", "a\0", "\x7f"] {
            assert!(from_text(text).is_err());
            assert!(from_text(text.to_owned()).is_err());
        }
    }
}
