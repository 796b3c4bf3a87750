//! Decides whether a regex of nginx can tell a folder from its `index.html`, for any folder.
//!
//! The regex runs backwards over the known end of the path, the *tail*. Before the tail, all text
//! counts as a match. So false positives are possible, but no false negatives.

use regex_syntax::hir::{Class, Hir, HirKind, Look, Repetition};

use crate::pattern;

/// A set of offsets in the tail, with one bit for each.
type Offsets = u16;

/// The offset 0, which also stands for all offsets before the tail.
const BEFORE_TAIL: Offsets = 1;
/// The offset after the slash with which each tail begins.
const AFTER_SLASH: Offsets = 1 << 1;

/// Endings that accept any rest of a path, each with an equivalent that does not consume the rest.
const OPEN_ENDS: [(&str, &str); 7] = [
    ("(/.*)?$", "(/|$)"),
    ("(/.*)$", "/"),
    ("(/.*)", "/"),
    ("(.*)$", ""),
    ("(.*)", ""),
    (".*$", ""),
    (".*", ""),
];

/// False if the regex matches `FOLDER/index.html` only if it also matches `FOLDER/`.
pub(super) fn may_match_only_index(regex: &str, ignores_case: bool) -> bool {
    let tail = format!("/{}", super::INDEX);
    let in_name: Offsets = (2..=tail.len()).map(|offset| 1_u16 << offset).sum();
    parse(regex, ignores_case).is_none_or(|hir| find_starts(&hir, in_name, tail.as_bytes()) != 0)
}

/// False if the regex matches `FOLDER/` only if it also matches `FOLDER/index.html`.
pub(super) fn may_miss_index(regex: &str, ignores_case: bool) -> bool {
    parse(regex, ignores_case).is_none_or(|hir| {
        let tests_end = !hir.properties().look_set().remove(Look::Start).is_empty();
        tests_end && find_starts(&hir, AFTER_SLASH, b"/") != 0
    })
}

fn parse(regex: &str, ignores_case: bool) -> Option<Hir> {
    let regex = pattern::without_look_around(regex)?;
    let (body, end) = OPEN_ENDS
        .into_iter()
        .find_map(|(open, closed)| Some((regex.strip_suffix(open)?, closed)))
        .unwrap_or((regex.as_str(), ""));
    let flags = if ignores_case { "(?i)" } else { "" };
    base::regex::parse(&format!("{flags}{body}{end}")).ok()
}

/// Returns the offsets at which a match may start if it stops at an offset in `ends`.
fn find_starts(regex: &Hir, ends: Offsets, tail: &[u8]) -> Offsets {
    if ends == 0 {
        return 0;
    }
    match regex.kind() {
        HirKind::Empty => ends,
        HirKind::Look(Look::Start) => ends & BEFORE_TAIL,
        HirKind::Look(Look::End) => ends & (1 << tail.len()),
        HirKind::Look(_) => BEFORE_TAIL,
        HirKind::Literal(literal) => literal.0.iter().rfold(ends, |ends, wanted| {
            step_back(ends, tail, |byte| byte == *wanted)
        }),
        HirKind::Class(Class::Unicode(class)) => step_back(ends, tail, |byte| {
            let mut ranges = class.iter();
            ranges.any(|range| (range.start()..=range.end()).contains(&char::from(byte)))
        }),
        HirKind::Class(Class::Bytes(class)) => step_back(ends, tail, |byte| {
            let mut ranges = class.iter();
            ranges.any(|range| (range.start()..=range.end()).contains(&byte))
        }),
        HirKind::Capture(capture) => find_starts(&capture.sub, ends, tail),
        HirKind::Concat(parts) => parts
            .iter()
            .rfold(ends, |ends, part| find_starts(part, ends, tail)),
        HirKind::Alternation(parts) => parts
            .iter()
            .fold(0, |starts, part| starts | find_starts(part, ends, tail)),
        HirKind::Repetition(repetition) => find_repeated_starts(repetition, ends, tail),
    }
}

fn find_repeated_starts(repetition: &Repetition, ends: Offsets, tail: &[u8]) -> Offsets {
    let part = &*repetition.sub;
    let mut starts = find_starts(part, ends, tail);
    if starts != 0 && repetition.max != Some(1) {
        if part.kind().subs().is_empty() {
            for _ in tail {
                starts |= find_starts(part, starts, tail);
            }
        } else {
            // Nested loops would take exponential time.
            starts |= BEFORE_TAIL;
        }
    }

    if repetition.min == 0 {
        starts |= ends;
    }
    starts
}

/// Moves each offset over the byte before it, and drops the offset unless `accepts` that byte.
fn step_back(ends: Offsets, tail: &[u8], accepts: impl Fn(u8) -> bool) -> Offsets {
    let mut starts = ends & BEFORE_TAIL;
    for (offset, byte) in tail.iter().enumerate() {
        if accepts(*byte) {
            starts |= (ends >> 1) & (1 << offset);
        }
    }
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_regex_that_can_end_in_the_name_may_match_only_the_index() {
        for regex in [
            r"\.html$",
            r"^/a/b/.*\.HTML?$",
            "^/a/.+",
            "/ind",
            r"^/a/\b",
            "/(i|n|d)+ex",
            "(",
        ] {
            assert!(may_match_only_index(regex, true), "{regex}");
        }
        for regex in [
            r"/\.",
            r"/\.(?!well-known).*",
            r"\.(css|js)$",
            "^/api/(.*)$",
            "^/api(/.*)?$",
            r"^/users/\w+$",
            "~$",
        ] {
            assert!(!may_match_only_index(regex, true), "{regex}");
        }
    }

    #[test]
    fn a_regex_that_ends_at_a_slash_may_miss_the_index() {
        for regex in ["/$", "^/docs/[^.]*$"] {
            assert!(may_miss_index(regex, false), "{regex}");
        }
        for regex in ["^/(a|b)/", "^/a/.*$", r"\.(css|js)$"] {
            assert!(!may_miss_index(regex, false), "{regex}");
        }
    }
}
