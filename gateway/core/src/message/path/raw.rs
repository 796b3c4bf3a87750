//! Paths that are forwarded exactly as the client sent them.
//!
//! Targets read such paths in different ways: some decode `%2F` or merge slashes, and some don't.
//! [`RawPath::readings`] returns their possible readings, so that none gets around the policies of
//! another route.
//!
//! Some targets also decode twice, and some drop parameters (`;v=1`) before or after decoding. For
//! a route with `raw_path`, the gateway takes or leaves out each such step, which gives up to 32
//! readings. A fixed list of readings would miss combinations such as `/%2F;a%2Fb/admin`.
//!
//! `%0A` is refused at the end of a path, and in a path that a regex matches, because regex engines
//! disagree about line feeds.

use std::borrow::Cow;

use super::{
    BadPath, ESCAPE_BYTES, decode_hex, has_overlong, is_forbidden, is_unreserved, merge_slashes,
    push_escape,
};

/// The maximum number of readings of a path. Each one costs a look-up of its route.
const READINGS_MAX: usize = 32;

/// Characters that a path may contain with or without an escape, and that are not unreserved (RFC
/// 3986, section 3.3). Most targets read both forms alike.
const DELIMITERS: &[u8] = b"!$&'()*+,;=:@";

/// The transformations that a target, or a proxy in front of it, may apply before routing. Each of
/// them is optional. Some are repeated, because decoding can reveal new escapes and parameters:
/// `%253B` becomes `%3B`, and then `;`.
const STEPS: [fn(&str) -> String; 10] = [
    remove_parameters,
    decode_delimiters,
    decode_slashes,
    remove_parameters,
    decode_double_escapes,
    decode_delimiters,
    decode_slashes,
    decode_backslashes,
    remove_parameters,
    merge_slashes,
];

/// The path of a request for a route with `raw_path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawPath {
    /// The path with unreserved characters decoded, and all other escapes in upper case.
    pub equivalent: String,
    /// The path as targets may read it.
    readings: Vec<String>,
}

impl RawPath {
    /// Reads a path without query.
    ///
    /// # Errors
    /// If the path is not valid, if it has `%00` or overlong UTF-8, or if a target could find a dot
    /// segment in it. Hardly any program needs these, and most attacks on paths do.
    pub fn read(path: &str) -> Result<Self, BadPath> {
        let equivalent = equivalent(path)?;
        let mut readings = vec![equivalent.clone()];
        // Apply each step to all readings so far, and keep the originals: this yields every subset
        // of the steps.
        for step in STEPS {
            for index in 0..readings.len() {
                let reading = step(&readings[index]);
                if !readings.contains(&reading) {
                    readings.push(reading);
                }
                if readings.len() > READINGS_MAX {
                    return Err(BadPath::TooManyReadings);
                }
            }
        }

        let has_dots = |path: &String| path.split('/').any(|segment| matches!(segment, "." | ".."));
        if readings.iter().any(has_dots) {
            return Err(BadPath::Dots);
        }
        Ok(Self {
            equivalent,
            readings,
        })
    }

    /// Returns the path as targets may read it, in the form that the patterns of routes have.
    pub fn readings(&self) -> impl Iterator<Item = &str> {
        self.readings.iter().map(String::as_str)
    }
}

/// True if a target may interpret the path as a different path.
pub fn has_readings(path: &str) -> bool {
    path.contains(['%', ';']) || path.contains("//")
}

/// Returns the path with all transformations applied, which is the same for all its spellings.
pub fn fully_decoded(path: &str) -> Cow<'_, str> {
    if !has_readings(path) {
        return path.into();
    }
    let Ok(mut plain) = equivalent(path) else {
        return path.into();
    };
    for step in STEPS {
        plain = step(&plain);
    }
    plain.into()
}

/// Returns an equivalent path for comparisons (RFC 3986, sections 6.2.2.1 and 6.2.2.2): unreserved
/// characters are decoded, and escapes are in upper case. It has the same segments.
pub(super) fn equivalent(path: &str) -> Result<String, BadPath> {
    if !path.starts_with('/') {
        return Err(BadPath::Relative);
    }

    let mut equivalent = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        match byte {
            b'%' => {
                match leading_hex(rest).ok_or(BadPath::Escape)? {
                    0 => return Err(BadPath::Null),
                    byte => push_byte(&mut equivalent, byte),
                }
                rest = &rest[2..];
            }
            byte if is_forbidden(byte) => return Err(BadPath::Forbidden),
            byte => equivalent.push(char::from(byte)),
        }
    }

    if has_overlong(&equivalent) {
        return Err(BadPath::Overlong);
    }
    Ok(equivalent)
}

/// Converts a position in the equivalent form of a path to the position in the path itself.
pub fn original_position(path: &str, position: usize) -> usize {
    let mut offset = 0;
    for _ in 0..position {
        offset += match path.as_bytes().get(offset..) {
            // The equivalent form has one byte for this escape.
            Some([b'%', rest @ ..]) if leading_hex(rest).is_some_and(is_unreserved) => ESCAPE_BYTES,
            _ => 1,
        };
    }
    offset
}

/// True if the path has a character that targets read alike with and without an escape, such as
/// `%40` or `[`.
pub fn has_other_spelling(path: &str) -> bool {
    let mut escaped = path
        .split('%')
        .skip(1)
        .filter_map(|rest| leading_hex(rest.as_bytes()));
    escaped.any(|byte| DELIMITERS.contains(&byte) || is_unsafe_character(byte))
        || path.bytes().any(is_unsafe_character)
}

/// True for the characters that need an escape in a path (RFC 3986, section 3.3), but that clients
/// also send without one.
pub(super) const fn is_unsafe_character(byte: u8) -> bool {
    matches!(
        byte,
        b'[' | b']' | b'{' | b'}' | b'|' | b'^' | b'"' | b'<' | b'>' | b'`'
    )
}

/// Returns a path with escapes for its brackets and similar characters, or `None` if it has none.
pub fn encode_unsafe_characters(path: &str) -> Option<String> {
    if !path.bytes().any(is_unsafe_character) {
        return None;
    }

    let mut encoded = String::with_capacity(path.len() + 16);
    for byte in path.bytes() {
        if is_unsafe_character(byte) {
            push_escape(&mut encoded, byte);
        } else {
            encoded.push(char::from(byte));
        }
    }
    Some(encoded)
}

/// Parses the first two bytes as hexadecimal digits.
fn leading_hex(text: &[u8]) -> Option<u8> {
    decode_hex(*text.first()?, *text.get(1)?)
}

/// Appends a byte in the encoding that equivalent paths use.
fn push_byte(path: &mut String, byte: u8) {
    if is_unreserved(byte) {
        path.push(char::from(byte))
    } else {
        push_escape(path, byte)
    }
}

/// Calls `push` for each byte that is written as `prefix` and two hexadecimal digits, and copies
/// the rest of the path.
fn replace_escapes(path: &str, prefix: &str, push: impl Fn(&mut String, u8)) -> String {
    let mut parts = path.split(prefix);
    let mut replaced = String::with_capacity(path.len());
    replaced.extend(parts.next());
    for part in parts {
        if let Some(byte) = leading_hex(part.as_bytes()) {
            push(&mut replaced, byte);
            replaced.push_str(&part[2..]);
        } else {
            replaced.extend([prefix, part]);
        }
    }
    replaced
}

/// Decodes the [`DELIMITERS`], and brackets and similar characters: `%40` becomes `@`.
fn decode_delimiters(path: &str) -> String {
    replace_escapes(path, "%", |path, byte| {
        if DELIMITERS.contains(&byte) || is_unsafe_character(byte) {
            path.push(char::from(byte))
        } else {
            push_escape(path, byte)
        }
    })
}

/// Decodes `%2561` to `%61`, like a target that decodes twice.
fn decode_double_escapes(path: &str) -> String {
    replace_escapes(path, "%25", push_byte)
}

fn decode_slashes(path: &str) -> String {
    path.replace("%2F", "/")
}

/// Reads backslashes as slashes, as servers on Windows do.
fn decode_backslashes(path: &str) -> String {
    path.replace("%5C", "/")
}

/// Removes parameters such as `;v=1`, as servlet containers do.
fn remove_parameters(path: &str) -> String {
    let names: Vec<&str> = path
        .split('/')
        .filter_map(|segment| segment.split(';').next())
        .collect();
    names.join("/")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::path::decode_segment;

    #[test]
    fn valid_paths_keep_their_segments() {
        for (path, equivalent) in [
            (
                "/api/v4/projects/group%2fproject",
                "/api/v4/projects/group%2Fproject",
            ),
            ("/@scope%2Fname", "/@scope%2Fname"),
            ("/bucket/a%2520b.txt", "/bucket/a%2520b.txt"),
            ("/bucket/dir//two.txt", "/bucket/dir//two.txt"),
            (
                "/unsafe/300x200/https://example.com/a.png",
                "/unsafe/300x200/https://example.com/a.png",
            ),
            ("/lib%2Fclass%2Erb", "/lib%2Fclass.rb"),
            ("/Icon%0D", "/Icon%0D"),
            ("/a%5Cb;c/", "/a%5Cb;c/"),
            ("//", "//"),
        ] {
            assert_eq!(
                RawPath::read(path).unwrap().equivalent,
                equivalent,
                "{path}"
            );
        }
    }

    #[test]
    fn paths_with_which_attacks_begin_are_refused() {
        for (path, why) in [
            ("a", BadPath::Relative),
            ("/a b", BadPath::Forbidden),
            ("/a\\b", BadPath::Forbidden),
            ("/%zz", BadPath::Escape),
            ("/a%00", BadPath::Null),
            ("/..%c0%af", BadPath::Overlong),
            ("/a/../b", BadPath::Dots),
            ("/a/%2e%2E/b", BadPath::Dots),
            ("/a/..%2Fb", BadPath::Dots),
            ("/a%2F..", BadPath::Dots),
            ("/a%5C..%5Cb", BadPath::Dots),
            ("/a/..;x=1/b", BadPath::Dots),
            ("/a/..%3B/b", BadPath::Dots),
            ("/a/%252e%252e/b", BadPath::Dots),
            ("/a%252F..%252Fb", BadPath::Dots),
            ("/a/%252e%252e/b/%FF", BadPath::Dots),
            (
                "/a;b%2Fc/%3Bd%2Fe//%40%5C%252F%2540%253Bf",
                BadPath::TooManyReadings,
            ),
        ] {
            assert_eq!(RawPath::read(path), Err(why), "{path}");
        }
    }

    #[test]
    fn targets_may_take_any_of_the_steps() {
        for (path, reading) in [
            ("/a%2Fb//c;x/%252Fd%20", "/a/b/c/d%20"),
            ("/%2561/%FF", "/a/%FF"),
            ("/%2F;a%2Fb/c", "/c"),
            ("/a%3Bb%2Fc/d", "/a/d"),
            ("/a%5Cb%2Fc", "/a%5Cb/c"),
            ("/;a%2Fb", "/;a/b"),
            ("/%40a/b%2Fc", "/@a/b%2Fc"),
            ("/a%2F%2Fb", "/a//b"),
            ("/a%252Fb", "/a%2Fb"),
        ] {
            assert!(
                RawPath::read(path)
                    .unwrap()
                    .readings()
                    .any(|one| one == reading),
                "{path}"
            );
        }
    }

    #[test]
    fn names_with_all_kinds_of_characters_are_accepted() {
        for path in [
            "/bucket//a%40b%5Cc%2520d%3Be",
            "/unsafe/filters:blur(1);x/https%3A%2F%2Fa.example%2Fb%2520c.png",
        ] {
            assert!(RawPath::read(path).is_ok(), "{path}");
        }
    }

    proptest! {
        #[test]
        fn the_equivalent_path_has_the_same_text_in_each_segment(
            path in "/([ab.;]|/|%2[fF5eE]|%5[cC]|%61|%[cC]3%[aA]9){0,12}",
        ) {
            if let Ok(raw) = RawPath::read(&path) {
                let decoded = |path: &str| {
                    path.split('/')
                        .map(|part| decode_segment(part).into_owned())
                        .collect::<Vec<_>>()
                };
                prop_assert_eq!(decoded(&path), decoded(&raw.equivalent));
                prop_assert_eq!(&RawPath::read(&raw.equivalent), &Ok(raw.clone()));
                prop_assert_eq!(original_position(&path, raw.equivalent.len()), path.len());
            }
        }
    }
}
