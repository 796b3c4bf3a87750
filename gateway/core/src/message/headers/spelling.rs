//! Spellings of header names. CGI, WSGI, Rack and PHP turn `x-user`, `x_user` and `x.user` into the
//! same variable (RFC 3875, section 4.1.18). Some servers do this for all punctuation.

use http::{HeaderMap, HeaderName};

/// The result of [`resembles_hyphen`] for each byte. A look-up is faster than four comparisons.
static RESEMBLES_HYPHEN: [bool; 256] = {
    let mut table = [true; 256];
    let mut byte = 0_u8;
    while byte.is_ascii() {
        table[byte as usize] = !byte.is_ascii_alphanumeric() && byte != b'-';
        byte += 1;
    }
    table
};

/// True for a character other than a hyphen that some servers treat like a hyphen.
pub(super) fn resembles_hyphen(byte: u8) -> bool {
    RESEMBLES_HYPHEN[usize::from(byte)]
}

/// True if the name has other characters than letters, digits and hyphens.
pub fn has_punctuation(name: &str) -> bool {
    name.bytes().any(resembles_hyphen)
}

/// True if some servers treat these two names alike, such as `x-user` and `x_user`. Both must be in
/// lower case.
pub fn is_same_in_any_spelling(name: impl AsRef<str>, other: impl AsRef<str>) -> bool {
    let name = name.as_ref();
    let other = other.as_ref();
    let is_same = |(a, b): (u8, u8)| {
        let are_both_punctuation = !a.is_ascii_alphanumeric() && !b.is_ascii_alphanumeric();
        a == b || are_both_punctuation
    };
    name.len() == other.len() && name.bytes().zip(other.bytes()).all(is_same)
}

/// True if some servers treat the name as if it began with `prefix`.
pub fn has_prefix_in_any_spelling(name: &str, prefix: &str) -> bool {
    name.get(..prefix.len())
        .is_some_and(|beginning| is_same_in_any_spelling(beginning, prefix))
}

/// Returns the headers that are not in `names`, but that some servers confuse with a listed name.
pub fn other_spellings<'h>(
    headers: &'h HeaderMap,
    names: &'h [HeaderName],
) -> impl Iterator<Item = &'h HeaderName> {
    let is_other = move |header: &&HeaderName| {
        names
            .iter()
            .any(|name| is_same_in_any_spelling(header, name))
            && !names.contains(header)
    };
    headers.keys().filter(is_other)
}

/// Removes the headers with these names, in every spelling.
pub fn remove_spellings(headers: &mut HeaderMap, names: &[HeaderName]) {
    super::remove_where(headers, |header| {
        names
            .iter()
            .any(|name| is_same_in_any_spelling(header, name))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_but_letters_digits_and_the_hyphen_resemble_a_hyphen() {
        for byte in 0..=u8::MAX {
            let is_plain = byte.is_ascii_alphanumeric() || byte == b'-';
            assert_eq!(resembles_hyphen(byte), !is_plain, "{byte}");
        }
    }

    #[test]
    fn names_are_the_same_if_they_differ_only_in_punctuation() {
        for (name, other, is_same) in [
            ("x-user", "x-user", true),
            ("x-user", "x_user", true),
            ("x_user", "x.user", true),
            ("x_user-id", "x-user~id", true),
            ("x-user", "xuser", false),
            ("x-user", "x1user", false),
            ("x-user", "x-user-", false),
        ] {
            assert_eq!(
                is_same_in_any_spelling(name, other),
                is_same,
                "{name} {other}"
            );
            assert_eq!(
                is_same_in_any_spelling(other, name),
                is_same,
                "{other} {name}"
            );
        }
    }
}
