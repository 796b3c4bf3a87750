//! Regex translation. Other gateways search for a match anywhere in a string, but Phalanx matches
//! the whole string.

use base::regex::{Extent, Regex};

/// Converts an unanchored regex, as in nginx, to a regex for the whole path. Returns `None` if the
/// `regex` crate does not support the syntax.
///
/// `\.php$` becomes `.*\.php`, and `^/api` becomes `/api.*`.
pub(crate) fn to_full_match(pattern: &str, ignores_case: bool) -> Option<String> {
    if !is_supported(pattern) {
        return None;
    }
    let flags = if ignores_case { "(?i)" } else { "" };
    if has_alternation(pattern) {
        // An anchor applies to only one alternative, so it can't be removed.
        return Some(format!("{flags}.*(?:{pattern}).*"));
    }

    let has_start_anchor = pattern.starts_with('^');
    let mut body = pattern.strip_prefix('^').unwrap_or(pattern);
    let has_end_anchor = body.ends_with('$') && !is_escaped(body, body.len() - 1);
    if has_end_anchor {
        body = &body[..body.len() - 1];
    }

    // Drop a `.*` that would be doubled, unless it is part of something else, as in `\.*` or `.*?`.
    let is_still_valid = |shorter: &str| is_supported(shorter) && !shorter.ends_with('\\');
    if !has_start_anchor
        && let Some(shorter) = body.strip_prefix(".*")
        && is_still_valid(shorter)
    {
        body = shorter;
    }
    if !has_end_anchor
        && let Some(shorter) = body.strip_suffix(".*")
        && is_still_valid(shorter)
    {
        body = shorter;
    }

    let start = if has_start_anchor { "" } else { ".*" };
    let end = if has_end_anchor { "" } else { ".*" };
    let full_match = format!("{flags}{start}{body}{end}");
    is_supported(&full_match).then_some(full_match)
}

/// True if the gateway can compile the pattern.
pub(crate) fn is_supported(pattern: &str) -> bool {
    Regex::new(pattern, Extent::Part).is_ok()
}

/// Like [`to_full_match`], for a regex that is anchored only at the start, as in Kong.
pub(crate) fn from_start(pattern: &str) -> Option<String> {
    let anchored = if has_alternation(pattern) {
        format!("^(?:{pattern})")
    } else if pattern.starts_with('^') {
        pattern.to_owned()
    } else {
        format!("^{pattern}")
    };
    let ignores_case = false;
    to_full_match(&anchored, ignores_case)
}

/// True if the expression has a `|` outside of groups and classes.
fn has_alternation(pattern: &str) -> bool {
    let mut depth = 0_usize;
    let mut in_class = false;
    let mut follows_backslash = false;
    for char in pattern.chars() {
        match char {
            _ if follows_backslash => follows_backslash = false,
            '\\' => follows_backslash = true,
            ']' => in_class = false,
            _ if in_class => {}
            '[' => in_class = true,
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            '|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

/// True if the byte at `offset` follows an odd number of backslashes.
fn is_escaped(text: &str, offset: usize) -> bool {
    let backslashes = offset - text[..offset].trim_end_matches('\\').len();
    backslashes % 2 == 1
}

/// Removes the leading `^` and `^?`, which only change the rank of a regex.
fn without_padding(pattern: &str) -> &str {
    pattern.trim_start_matches(['^', '?'])
}

/// Returns a literal prefix of all matching strings. It may be empty.
pub(crate) fn literal_start(pattern: &str) -> String {
    let Ok(hir) = base::regex::parse(without_padding(pattern)) else {
        return String::new();
    };
    let mut start = String::new();
    append_literals(&hir, &mut start);
    start
}

/// Like [`literal_start`], but without parsing, so it ends at the first special character.
pub(crate) fn plain_start(pattern: &str) -> &str {
    let text = without_padding(pattern);
    // Another alternative may begin differently.
    if text.contains('|') {
        return "";
    }

    let end = text
        .find(|char: char| !char.is_ascii_alphanumeric() && !"/_-".contains(char))
        .unwrap_or(text.len());
    match text.as_bytes().get(end) {
        // A quantifier applies to the preceding character, so drop that character too.
        Some(b'?' | b'*' | b'+' | b'{') => &text[..end.saturating_sub(1)],
        _ => &text[..end],
    }
}

/// Appends the leading literals of a regex. Returns false once it reaches a non-literal.
fn append_literals(hir: &regex_syntax::hir::Hir, prefix: &mut String) -> bool {
    use regex_syntax::hir::HirKind;
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => true,
        HirKind::Literal(literal) => {
            prefix.push_str(&String::from_utf8_lossy(&literal.0));
            true
        }
        HirKind::Capture(capture) => append_literals(&capture.sub, prefix),
        HirKind::Concat(parts) => parts.iter().all(|part| append_literals(part, prefix)),
        HirKind::Class(_) | HirKind::Repetition(_) | HirKind::Alternation(_) => false,
    }
}

/// Removes look-around groups, so that the regex matches a superset of the original. Returns `None`
/// if the result is still unsupported.
pub(crate) fn without_look_around(pattern: &str) -> Option<String> {
    let mut rest = pattern.to_owned();
    while let Some(start) = find_look_around(&rest) {
        let end = find_group_end(&rest, start)?;
        rest.replace_range(start..end, "");
    }
    is_supported(&rest).then_some(rest)
}

fn find_look_around(pattern: &str) -> Option<usize> {
    ["(?=", "(?!", "(?<=", "(?<!"]
        .iter()
        .filter_map(|opening| pattern.find(opening))
        .min()
}

/// Returns the offset after the group that opens at `start`.
fn find_group_end(pattern: &str, start: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for (offset, char) in pattern[start..].char_indices() {
        let offset = start + offset;
        match char {
            '(' if !is_escaped(pattern, offset) => depth += 1,
            ')' if !is_escaped(pattern, offset) => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(offset + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn expressions_fit_the_whole_path() {
        for (found, whole_path) in [
            (r"\.php$", r".*\.php"),
            ("^/api/v[0-9]+/", "/api/v[0-9]+/.*"),
            ("^/a$", "/a"),
            ("^/a|^/b", ".*(?:^/a|^/b).*"),
            (r"^/a\$", r"/a\$.*"),
            ("^/(a|b)/.*$", "/(a|b)/.*"),
            ("^/x.*", "/x.*"),
        ] {
            assert_eq!(to_full_match(found, false).as_deref(), Some(whole_path));
        }
        assert_eq!(to_full_match("(?!a)b", false), None);
        assert_eq!(to_full_match("png$", true).as_deref(), Some("(?i).*png"));
        assert_eq!(from_start("/a|/b").as_deref(), Some("(?:/a|/b).*"));
    }

    #[test]
    fn look_around_is_removed() {
        assert_eq!(
            without_look_around(r"^/(?!(a|b)/)c(?=d)").as_deref(),
            Some("^/c")
        );
        assert_eq!(without_look_around(r"(a)\1"), None);
    }

    #[test]
    fn the_literal_start_is_part_of_every_match() {
        for (pattern, start) in [
            ("/api/.*", "/api/"),
            ("/a?b", "/"),
            ("(?i)/a", "/"),
            ("/a|/b", ""),
            (r"/v1\.0/x", "/v1.0/x"),
            (".*x", ""),
        ] {
            assert_eq!(literal_start(pattern), start, "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn a_whole_expression_fits_the_same_paths(
            found in "(\\^)?[/ab.*|()?+\\\\$]{0,8}(\\$)?", path in "/[ab/]{0,6}", ignores_case: bool
        ) {
            if let Some(whole) = to_full_match(&found, ignores_case) {
                let flags = if ignores_case { "(?i)" } else { "" };
                let finds = regex::Regex::new(&format!("{flags}{found}"))
                    .unwrap()
                    .is_match(&path);
                let fits = regex::Regex::new(&format!(r"\A(?:{whole})\z"))
                    .unwrap()
                    .is_match(&path);
                prop_assert_eq!(finds, fits, "{} {} {}", found, whole, path);
                prop_assert!(
                    !fits || path.starts_with(plain_start(&whole)),
                    "{} {}",
                    whole,
                    path
                );
            }
            drop(without_look_around(&found));
        }
    }
}
