//! Percent-encoding of URL components. For other sets of characters, use `percent_encoding`.

use std::borrow::Cow;

use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode_str, utf8_percent_encode,
};

/// All characters except the unreserved ones (RFC 3986, section 2.3).
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Encodes a path segment, or a name or value of a query or form. The result implements `Display`.
pub fn encode_component(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, COMPONENT)
}

/// Decodes a name or value of a query or form, where `+` is a space. Invalid escapes stay
/// unchanged. Unlike `form_urlencoded`, this keeps bytes that are not UTF-8.
pub fn decode_form(text: &str) -> Cow<'_, [u8]> {
    if text.contains('+') {
        Cow::Owned(percent_decode_str(&text.replace('+', " ")).collect())
    } else {
        percent_decode_str(text).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreserved_characters_stay_unencoded() {
        assert_eq!(
            encode_component("aZ0-._~ +/é").to_string(),
            "aZ0-._~%20%2B%2F%C3%A9"
        );
    }

    #[test]
    fn a_plus_is_a_space_and_invalid_escapes_stay() {
        assert_eq!(*decode_form("+a+%2b%FF%+1%4"), *b" a +\xff% 1%4");
    }
}
