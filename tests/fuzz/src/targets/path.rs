//! Normalised paths. This is a second, different implementation of the rules in
//! gateway/core/src/message/path.rs.

use std::borrow::Cow;

use gateway_proxy::path::{RawPath, fully_decoded, normalise, original_position};

pub(super) fn fuzz(data: &[u8]) {
    let Ok(path) = std::str::from_utf8(data) else {
        return;
    };
    check_raw(path);

    let Ok(normal) = normalise(path) else { return };
    assert!(
        normal.starts_with('/') && normal.is_ascii() && !normal.contains("//"),
        "{normal:?}"
    );
    assert!(
        normal
            .split('/')
            .all(|segment| segment != "." && segment != ".."),
        "{normal:?}"
    );
    assert!(
        normal
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\\#?".contains(&byte)),
        "{normal:?}"
    );

    let is_hidden_dot = |segment: &str| {
        let name = segment
            .replace("%3B", ";")
            .split(';')
            .next()
            .map(str::to_owned);
        segment.contains([';', '%']) && matches!(name.as_deref(), Some("." | ".."))
    };
    assert!(
        !normal.split('/').any(is_hidden_dot),
        "{normal:?} has a dot segment with a parameter"
    );

    check_escapes(&normal);
    assert_eq!(
        normalise(&normal).as_deref(),
        Ok(&*normal),
        "normalising twice changes the path"
    );
    assert!(matches!(normal, Cow::Owned(_)) || normal == path);
    assert_eq!(
        decode(&normal),
        remove_dots(&decode(path)),
        "{path:?} became {normal:?}"
    );
}

/// Checks the readings of a path for a route with `raw_path`.
fn check_raw(path: &str) {
    let Ok(raw) = RawPath::read(path) else { return };
    assert_eq!(decode(&raw.equivalent), decode(path), "{raw:?}");
    assert_eq!(RawPath::read(&raw.equivalent).as_ref(), Ok(&raw));
    assert_eq!(original_position(path, raw.equivalent.len()), path.len());

    let decoded = fully_decoded(path);
    assert!(
        raw.readings().any(|reading| reading == &*decoded),
        "{decoded:?} is missing in {raw:?}"
    );
}

/// Checks that every percent-escape is upper case, necessary, and not double-encoded.
fn check_escapes(normal: &str) {
    for (at, _) in normal.match_indices('%') {
        let digits = &normal[at + 1..at + 3];
        assert_eq!(digits.to_ascii_uppercase(), digits, "{normal:?}");
        let byte = u8::from_str_radix(digits, 16).unwrap_or_else(|_| panic!("{normal:?}"));
        assert!(
            !byte.is_ascii_control() && !b"/\\".contains(&byte),
            "{normal:?}"
        );
        assert!(
            !byte.is_ascii_alphanumeric() && !b"-._~".contains(&byte),
            "{normal:?}"
        );

        let after = normal.get(at + 3..at + 5).unwrap_or_default();
        let twice =
            byte == b'%' && after.len() == 2 && after.bytes().all(|byte| byte.is_ascii_hexdigit());
        assert!(!twice, "{normal:?} is encoded twice");
    }
}

/// Decodes every escape once.
fn decode(path: &str) -> Vec<u8> {
    let mut parts = path.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte =
            u8::from_str_radix(&part[..2], 16).unwrap_or_else(|_| panic!("{path:?} was accepted"));
        bytes.push(byte);
        bytes.extend(&part.as_bytes()[2..]);
    }
    bytes
}

/// Removes dot segments and empty segments. The path contains no encoded slashes, because these are
/// rejected.
fn remove_dots(path: &[u8]) -> Vec<u8> {
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').skip(1).collect();
    let mut kept: Vec<&[u8]> = Vec::new();
    for segment in &segments {
        match *segment {
            b"." => {}
            b".." => {
                kept.pop();
            }
            _ => kept.push(segment),
        }
    }

    // The path ends with a slash unless its last segment is a name.
    let folder = matches!(segments.last(), Some(&b"" | &b"." | &b".."));
    kept.retain(|segment| !segment.is_empty());
    let mut path = b"/".to_vec();
    path.extend(kept.join(&b'/'));
    if folder && path.len() > 1 {
        path.push(b'/');
    }
    path
}
