//! Normalises the path of a request once, so that routes, policies and targets see the same bytes.
//!
//! Paths that some servers read differently are rejected. The rules come from known ways to bypass
//! the policies of other gateways. `gateway/proxy/tests/data_plane/messages/known_paths.rs` lists
//! them.
//!
//! A route with `raw_path` forwards the path as the client sent it. A *reading* is one way in
//! which a target may interpret a path.

mod raw;

use std::borrow::Cow;

use base::percent;
use percent_encoding::{AsciiSet, percent_decode_str, percent_encode_byte, utf8_percent_encode};

pub use raw::{
    RawPath, encode_unsafe_characters, fully_decoded, has_other_spelling, has_readings,
    original_position,
};

/// The length of an escape such as `%2F`.
const ESCAPE_BYTES: usize = 3;

/// The reason why a path is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadPath {
    /// The path does not begin with `/`.
    #[error("the path does not begin with /")]
    Relative,
    /// A `%` is not followed by two hexadecimal digits.
    #[error("the path has a % without two hexadecimal digits after it")]
    Escape,
    /// The path contains an encoded slash, backslash or control character, such as `%2F`, `%5C` or
    /// `%0A`. Servers treat them differently.
    #[error("the path has an encoded slash, backslash or control character")]
    Encoded,
    /// The path contains `%25` followed by two hexadecimal digits. A server could decode it twice.
    #[error("the path is encoded twice")]
    Double,
    /// The path contains a backslash, `#`, white space, a control character or a character that is
    /// not ASCII.
    #[error(
        "the path has a backslash, #, white space, control character or a character that is not \
         ASCII"
    )]
    Forbidden,
    /// A dot segment with a parameter, such as `..;` or `.;a=1`. Servlet containers remove the
    /// parameter first and then resolve the dots.
    #[error("the path has a . or .. segment with a parameter, such as ..;")]
    DotParameter,
    /// A segment that a target may treat as a dot segment, in a raw path.
    #[error("the path has a dot segment, such as .. or %2E%2E")]
    Dots,
    /// An overlong UTF-8 sequence, such as `%C0%AF` for `/` (RFC 3629, section 3). Lenient decoders
    /// accept it.
    #[error("the path has an overlong UTF-8 sequence, such as %C0%AF for /")]
    Overlong,
    /// The path contains `%00`. C programs treat it as the end of the path.
    #[error("the path has %00")]
    Null,
    /// A raw path has `%0A` at a position where regex engines disagree about it.
    #[error("the path has %0A at its end, or in a route with a regex")]
    LineFeed,
    /// A raw path has too many possible readings to check them all.
    #[error("the path mixes too many kinds of escapes and parameters")]
    TooManyReadings,
}

/// Percent-encodes the characters outside ASCII in a path and its query (RFC 3987, section 3.1).
/// They are not valid in a URL, but curl sends them in queries, and other proxies accept them.
pub fn encode_non_ascii(target: &str) -> Cow<'_, str> {
    utf8_percent_encode(target, &AsciiSet::EMPTY).into()
}

/// Normalises a path without query: decodes unreserved characters once, removes dot segments (RFC
/// 3986, section 5.2.4), merges slashes, and writes escapes in upper case. Allocates nothing if the
/// path is already normal, and has no bracket or similar character.
///
/// # Errors
///
/// Fails if the path is invalid, or if servers could read it differently.
pub fn normalise(path: &str) -> Result<Cow<'_, str>, BadPath> {
    let bytes = path.as_bytes();
    if bytes.first() != Some(&b'/') {
        return Err(BadPath::Relative);
    }
    if is_normal(bytes) {
        return Ok(Cow::Borrowed(path));
    }

    let decoded = decode(bytes)?;
    Ok(Cow::Owned(merge_slashes(&remove_dot_segments(&decoded))))
}

/// The class of a byte, for [`is_normal`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Plain,
    Slash,
    Dot,
    /// `%`, a forbidden character, or a character that should have an escape.
    Special,
}

/// The class of each byte.
static CLASSES: [Class; 256] = {
    let mut classes = [Class::Plain; 256];
    let mut index = 0;
    while index < 256 {
        // Cast: the loop stops at 255.
        #[allow(clippy::cast_possible_truncation)]
        let byte = index as u8;
        if is_forbidden(byte) || byte == b'%' || raw::is_unsafe_character(byte) {
            classes[index] = Class::Special;
        }
        index += 1;
    }
    classes[b'/' as usize] = Class::Slash;
    classes[b'.' as usize] = Class::Dot;
    classes
};

/// True if the path is certainly normal. `false` means that it needs the complete check.
fn is_normal(bytes: &[u8]) -> bool {
    let mut previous = Class::Plain;
    let mut offset = 0;
    while let Some(&byte) = bytes.get(offset) {
        let class = CLASSES[usize::from(byte)];
        match class {
            Class::Plain => offset += 1,
            Class::Slash | Class::Dot => {
                // After a slash, this begins an empty segment or maybe a dot segment.
                if previous == Class::Slash && !starts_dotfile_name(&bytes[offset..]) {
                    return false;
                }
                offset += 1;
            }
            Class::Special if is_normal_escape(&bytes[offset..]) => offset += ESCAPE_BYTES,
            Class::Special => return false,
        }
        previous = class;
    }
    true
}

/// True if `rest` begins with a dot that certainly belongs to a name, such as `.well-known`.
fn starts_dotfile_name(rest: &[u8]) -> bool {
    let [b'.', next, ..] = *rest else {
        return false;
    };
    CLASSES[usize::from(next)] == Class::Plain && next != b';'
}

/// True if `rest` begins with an escape that is already in its normal form.
fn is_normal_escape(rest: &[u8]) -> bool {
    let [b'%', high, low, ..] = rest else {
        return false;
    };
    let Some(byte) = decode_hex(*high, *low) else {
        return false;
    };

    let is_upper_case = !high.is_ascii_lowercase() && !low.is_ascii_lowercase();
    // `%25` needs the complete check.
    let may_be_rejected = byte == b'%' || is_forbidden_encoded(byte) || is_overlong(rest);
    is_upper_case && !is_unreserved(byte) && !may_be_rejected
}

/// True if the path has a percent-encoded overlong UTF-8 sequence.
fn has_overlong(path: &str) -> bool {
    path.as_bytes().windows(2 * ESCAPE_BYTES).any(is_overlong)
}

/// True if `rest` begins with the first two bytes, both percent-encoded, of an overlong UTF-8
/// sequence.
fn is_overlong(rest: &[u8]) -> bool {
    let [b'%', high, low, b'%', next_high, next_low, ..] = rest else {
        return false;
    };
    // For each lead byte: the second bytes with which a shorter sequence would have sufficed.
    matches!(
        (decode_hex(*high, *low), decode_hex(*next_high, *next_low)),
        (Some(0xc0 | 0xc1), Some(0x80..=0xbf))
            | (Some(0xe0), Some(0x80..=0x9f))
            | (Some(0xf0), Some(0x80..=0x8f))
            // Sequences of five and more bytes, from before RFC 3629.
            | (Some(0xf8), Some(0x80..=0x87))
            | (Some(0xfc), Some(0x80..=0x83))
            | (Some(0xfe | 0xff), Some(0x80))
    )
}

/// True for a byte that a path must not contain without an escape.
const fn is_forbidden(byte: u8) -> bool {
    byte <= b' ' || byte >= 0x7f || matches!(byte, b'\\' | b'#' | b'?')
}

/// True for a byte that a path must not contain even as an escape.
fn is_forbidden_encoded(byte: u8) -> bool {
    byte.is_ascii_control() || matches!(byte, b'/' | b'\\')
}

/// True for an unreserved character (RFC 3986, section 2.3).
fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

fn decode_hex(high: u8, low: u8) -> Option<u8> {
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    u8::try_from((high << 4) | low).ok()
}

fn push_escape(out: &mut String, byte: u8) {
    out.push_str(percent_encode_byte(byte));
}

/// Percent-encodes a string, so that it stays within one path segment, or within one query
/// parameter name or value.
pub fn encode(text: &str) -> Cow<'_, str> {
    percent::encode_component(text).into()
}

/// Returns a path in the form that all equivalent escapes share (RFC 3986, section 6.2.2). Only
/// paths of routes with `raw_path` can differ from it.
pub fn equivalent(path: &str) -> Cow<'_, str> {
    if path.contains('%')
        && let Ok(equivalent) = raw::equivalent(path)
    {
        return Cow::Owned(equivalent);
    }
    Cow::Borrowed(path)
}

/// Decodes all escapes of a segment of a normalized path.
pub(crate) fn decode_segment(segment: &str) -> Cow<'_, [u8]> {
    if segment.contains('%') {
        percent_decode_str(segment).into()
    } else {
        segment.as_bytes().into()
    }
}

/// Decodes unreserved characters once, and rejects invalid and ambiguous paths.
fn decode(bytes: &[u8]) -> Result<String, BadPath> {
    let mut out = String::with_capacity(bytes.len());
    let mut rest = bytes;
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        if byte == b'%' {
            let [high, low, tail @ ..] = rest else {
                return Err(BadPath::Escape);
            };
            let decoded = decode_hex(*high, *low).ok_or(BadPath::Escape)?;
            rest = tail;
            match decoded {
                0 => return Err(BadPath::Null),
                _ if is_forbidden_encoded(decoded) => return Err(BadPath::Encoded),
                _ if is_unreserved(decoded) => out.push(char::from(decoded)),
                _ => push_escape(&mut out, decoded),
            }
        } else if is_forbidden(byte) {
            return Err(BadPath::Forbidden);
        } else {
            out.push(char::from(byte));
        }
    }

    reject_ambiguous(&out)?;
    Ok(out)
}

/// Rejects a path that servers read differently. Unreserved characters must be decoded already, so
/// that `%25%32%66` is recognised as `%252f`.
fn reject_ambiguous(path: &str) -> Result<(), BadPath> {
    if path.as_bytes().windows("%252F".len()).any(is_encoded_twice) {
        return Err(BadPath::Double);
    }
    if has_overlong(path) {
        return Err(BadPath::Overlong);
    }
    if path.split('/').any(is_dot_segment_with_parameter) {
        return Err(BadPath::DotParameter);
    }
    Ok(())
}

fn is_encoded_twice(bytes: &[u8]) -> bool {
    matches!(bytes, [b'%', b'2', b'5', high, low] if decode_hex(*high, *low).is_some())
}

fn is_dot_segment_with_parameter(segment: &str) -> bool {
    let name = remove_parameter(segment);
    matches!(name, "." | "..") && name.len() < segment.len()
}

/// True if the path has a capital letter, or a slash at its end. Express, ASP.NET and others serve
/// the same page without them.
#[inline]
pub fn has_loose_readings(path: &str) -> bool {
    let has_trailing_slash = path.len() > 1 && path.ends_with('/');
    has_trailing_slash || has_capitals(path)
}

/// True if the text has a capital letter of ASCII.
#[inline]
pub fn has_capitals(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// Returns the path in lower case, or `None` if it has no capital letter.
pub fn to_lower_case(path: &str) -> Option<String> {
    // `equivalent` puts the escapes back into upper case.
    has_capitals(path).then(|| equivalent(&path.to_ascii_lowercase()).into_owned())
}

/// Removes the slash at the end of a path, or adds one. Returns `None` for `/`.
pub fn toggle_final_slash(path: &str) -> Option<String> {
    match path.strip_suffix('/') {
        Some("") => None,
        Some(rest) => Some(rest.to_owned()),
        None => Some([path, "/"].concat()),
    }
}

/// Returns the paths that remain without a suffix of the last segment: `/a/b` and `/a/b.tar` for
/// `/a/b.tar.gz`. Rails, Django REST framework and Spring take such a suffix for the name of a
/// format.
#[inline]
pub fn stems(path: &str) -> impl Iterator<Item = &str> {
    /// The name of a page has fewer dots.
    const DOTS_MAX: usize = 8;

    let page = path.strip_suffix('/').unwrap_or(path);
    let start = page.rfind('/').map_or(0, |slash| slash + 1);
    let dots = page[start..].match_indices('.').take(DOTS_MAX);
    // `/.well-known` is no form of `/`.
    dots.map(move |(dot, _)| &path[..start + dot])
        .filter(|stem| stem.len() > 1)
}

/// Returns a segment without its parameters, for example `a` for `a;v=1` (RFC 3986, section 3.3).
/// An encoded `;` counts too, because a proxy in front of the target may decode it.
fn remove_parameter(segment: &str) -> &str {
    let end = segment.find(';').unwrap_or(segment.len());
    let name = &segment[..end];
    name.find("%3B").map_or(name, |end| &name[..end])
}

/// Returns the path as a servlet container reads it, without parameters: `/a/b` for `/a;v=1/;x/b`.
/// Returns `None` if the path has no parameters.
pub fn without_parameters(path: &str) -> Option<String> {
    if !path.contains(';') && !path.contains("%3B") {
        return None;
    }
    let names: Vec<&str> = path.split('/').map(remove_parameter).collect();
    Some(merge_slashes(&names.join("/")))
}

/// Removes dot segments from a path that begins with `/` (RFC 3986, section 5.2.4).
fn remove_dot_segments(path: &str) -> String {
    let mut out = String::with_capacity(path.len());
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => out.truncate(out.rfind('/').unwrap_or(0)),
            _ => {
                out.push('/');
                out.push_str(segment);
            }
        }
    }

    // A final dot segment names a directory: `/a/b/..` becomes `/a/`.
    if path.ends_with("/.") || path.ends_with("/..") {
        out.push('/');
    }
    out
}

fn merge_slashes(path: &str) -> String {
    let mut out = String::with_capacity(path.len());
    for character in path.chars() {
        let is_repeated_slash = character == '/' && out.ends_with('/');
        if !is_repeated_slash {
            out.push(character);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_normalised() {
        for (path, normal) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/a/b/", "/a/b/"),
            ("/%61%7Eb", "/a~b"),
            ("/a%20b%c3%a9", "/a%20b%C3%A9"),
            ("/a/./b/../c", "/a/c"),
            ("/a/%2e%2E/b", "/b"),
            ("/..", "/"),
            ("/../../a", "/a"),
            ("/a/..", "/"),
            ("/a/.", "/a/"),
            ("/a/b/..", "/a/"),
            ("//", "/"),
            ("//a///b//", "/a/b/"),
            ("/a//../b", "/a/b"),
            ("/.well-known/x", "/.well-known/x"),
            ("/...", "/..."),
            ("/a/.../b", "/a/.../b"),
            ("/a..b/.c", "/a..b/.c"),
            ("/100%25", "/100%25"),
            ("/%25zz", "/%25zz"),
            ("/a;b=c,d", "/a;b=c,d"),
            ("/a;v=1/b", "/a;v=1/b"),
            ("/a;/b;x/...;y", "/a;/b;x/...;y"),
            ("/.a;b/..c;d", "/.a;b/..c;d"),
            // Text in UTF-8 and Latin-1.
            (
                "/%E0%A4%B9/%F0%9F%99%82/%c3%80",
                "/%E0%A4%B9/%F0%9F%99%82/%C3%80",
            ),
            ("/%C0%20propos", "/%C0%20propos"),
        ] {
            assert_eq!(normalise(path).as_deref(), Ok(normal), "{path}");
        }
    }

    #[test]
    fn ambiguous_paths_are_rejected() {
        for (path, why) in [
            ("", BadPath::Relative),
            ("a", BadPath::Relative),
            ("*", BadPath::Relative),
            ("/%", BadPath::Escape),
            ("/%2", BadPath::Escape),
            ("/%zz", BadPath::Escape),
            ("/%+1", BadPath::Escape),
            ("/a%2fb", BadPath::Encoded),
            ("/a%5Cb", BadPath::Encoded),
            ("/a%00", BadPath::Null),
            ("/a%0d%0a", BadPath::Encoded),
            ("/%7f", BadPath::Encoded),
            ("/%252f", BadPath::Double),
            ("/%25%32%66", BadPath::Double),
            ("/%2541", BadPath::Double),
            ("/a\\b", BadPath::Forbidden),
            ("/a#b", BadPath::Forbidden),
            ("/a b", BadPath::Forbidden),
            ("/a\tb", BadPath::Forbidden),
            ("/a\u{7f}", BadPath::Forbidden),
            ("/a?b", BadPath::Forbidden),
            ("/é", BadPath::Forbidden),
            ("/.;", BadPath::DotParameter),
            ("/a/..;/b", BadPath::DotParameter),
            ("/a/..;x=1/b", BadPath::DotParameter),
            ("/a/%2e%2E;/b", BadPath::DotParameter),
            ("/a/.%2e%3b/b", BadPath::DotParameter),
            ("/a/.%3Bx/b", BadPath::DotParameter),
            ("/..%3b", BadPath::DotParameter),
            ("/a/..%253b/b", BadPath::Double),
            ("/a/..;\\b", BadPath::Forbidden),
            ("/..%c0%af", BadPath::Overlong),
            ("/%C0%AE%C0%AE/a", BadPath::Overlong),
            ("/%F8%80%80%80%AFadmin", BadPath::Overlong),
            ("/%fc%80%80%80%80%afadmin", BadPath::Overlong),
            ("/%FE%80%80%80%80%80%AFadmin", BadPath::Overlong),
            ("/%C1%9C", BadPath::Overlong),
            ("/%E0%80%AF", BadPath::Overlong),
            ("/%F0%80%80%AF", BadPath::Overlong),
            ("/%u002e%u002e/a", BadPath::Escape),
        ] {
            assert_eq!(normalise(path), Err(why), "{path:?}");
        }
    }

    #[test]
    fn a_normal_path_is_borrowed() {
        for path in [
            "/",
            "/a/b/c.d",
            "/.well-known",
            "/a%20b",
            "/%C3%A9/x",
            "/a;v=1/%E0%A4%B9",
        ] {
            assert!(matches!(normalise(path), Ok(Cow::Borrowed(_))), "{path}");
        }
    }

    #[test]
    fn parameters_are_removed_like_in_servlet_containers() {
        for (path, plain) in [
            ("/a;v=1/b", Some("/a/b")),
            ("/;x/a", Some("/a")),
            ("/a/;/;x/b/;y", Some("/a/b/")),
            ("/a%3Bb;c%3B/d", Some("/a/d")),
            ("/;", Some("/")),
            ("/a%20b/c", None),
            ("/a/b", None),
        ] {
            assert_eq!(without_parameters(path).as_deref(), plain, "{path}");
        }
    }

    proptest! {
        #[test]
        fn normalising_twice_changes_nothing(
            path in "/(([ab.%/;]|%2[eEfF5]|%3[bB]|%[26]1|%C[03]|%AF|\\.\\.|//){0,12})",
        ) {
            if let Ok(once) = normalise(&path) {
                let twice = normalise(&once);
                prop_assert_eq!(twice.as_deref(), Ok(&*once));
                prop_assert!(once.starts_with('/') && !once.contains("//") && once.is_ascii());
                prop_assert!(
                    once.split('/')
                        .all(|segment| segment != "." && segment != ".."),
                    "{}",
                    once
                );
                prop_assert!(!once.contains("/..;") && !once.contains("/.;"), "{}", once);
                if once == path {
                    prop_assert!(matches!(decode(path.as_bytes()), Ok(decoded) if decoded == path));
                }
            }
        }

        #[test]
        fn nothing_panics(path in ".*") {
            let _ = normalise(&path);
        }
    }
}
