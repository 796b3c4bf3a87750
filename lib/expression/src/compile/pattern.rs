//! Estimates how long a regular expression takes, in *ticks* of about 25 ns, and finds its
//! literals.

use base::regex::{Extent, steps_per_byte};
use regex_syntax::hir::{Hir, HirKind};

use crate::compiled_expr::PathLiterals;

/// Up to this number of choices, the automaton of a regular expression is small.
const FEW_CHOICES: u64 = 8;
/// The cost of searching 16 bytes with a small automaton.
const SMALL_AUTOMATON_TICKS: u64 = 4;
/// The cost of searching 16 bytes with a large automaton, for each of its choices.
const TICKS_PER_CHOICE: u64 = 10;

/// Estimates the ticks to search 16 bytes. Most patterns need 1 ns per byte. A pattern such as
/// `a.{200}b`, which tracks many partial matches at once, needs up to 10 ns per partial match.
pub(super) fn ticks_for_16_bytes(pattern: &str) -> u64 {
    let choices = base::regex::parse(pattern).map_or(u64::MAX, |hir| {
        // `a{9000}b` has no choices, but tracks as many partial matches.
        let repeated = steps_per_byte(&hir, Extent::Part).saturating_sub(pattern.len());
        choices(&hir).max(repeated as u64)
    });
    if choices <= FEW_CHOICES {
        SMALL_AUTOMATON_TICKS
    } else {
        choices.saturating_mul(TICKS_PER_CHOICE)
    }
}

/// Counts the points at which the pattern branches. A repetition counts once per possible
/// iteration.
fn choices(hir: &Hir) -> u64 {
    let sum = |parts: &[Hir]| parts.iter().map(choices).fold(0, u64::saturating_add);
    match hir.kind() {
        HirKind::Empty | HirKind::Literal(_) | HirKind::Look(_) => 0,
        HirKind::Class(_) => 1,
        HirKind::Capture(capture) => choices(&capture.sub),
        HirKind::Concat(parts) => sum(parts),
        HirKind::Alternation(parts) => sum(parts).saturating_add(1),
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1);
            let mut per_iteration = choices(&repetition.sub);
            if repetition.max != Some(repetition.min) {
                // Whether to repeat once more is a choice itself.
                per_iteration = per_iteration.max(1);
            }
            per_iteration.saturating_mul(times.into())
        }
    }
}

/// Returns the literals of a regular expression for a path.
pub(super) fn path_literals(pattern: &str) -> PathLiterals {
    let mut texts = Vec::new();
    if let Ok(hir) = base::regex::parse(pattern) {
        collect_literals(&hir, &mut texts);
    }
    texts.retain(|text| text.bytes().any(|byte| byte.is_ascii_alphabetic()));
    texts.sort_by_key(String::len);

    let has_capitals = texts
        .iter()
        .any(|text| text.bytes().any(|byte| byte.is_ascii_uppercase()));
    PathLiterals {
        texts,
        has_capitals,
    }
}

fn collect_literals(hir: &Hir, texts: &mut Vec<String>) {
    if let HirKind::Literal(literal) = hir.kind() {
        texts.push(String::from_utf8_lossy(&literal.0).into_owned());
    }
    for part in hir.kind().subs() {
        collect_literals(part, texts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_patterns_with_many_possible_matches_are_expensive() {
        for pattern in [
            "^/orders/[0-9]+$",
            "blue|red|green",
            r"^[\w.+-]+@[\w-]+\.[a-z]{2,}$",
            "a{500}",
            r"^\d{8}$",
        ] {
            assert_eq!(ticks_for_16_bytes(pattern), 4, "{pattern}");
        }
        for (pattern, least) in [
            ("a[ab]{40}c", 400),
            ("a(.{10}){20}", 2_000),
            ("a{9000}b", 80_000),
            ("(a?){100}", 1_000),
            ("a..........b", 100),
        ] {
            assert!(ticks_for_16_bytes(pattern) >= least, "{pattern}");
        }
    }
}
