//! How nginx chooses among locations.
//!
//! In each block, nginx first looks for an exact location, and then enters the longest matching
//! prefix. The first matching regex of the block beats that prefix, unless the prefix has `^~`, or
//! an exact location or a regex within it has matched.

use super::syntax::Directive;
use crate::{path::Path, pattern};

/// How a location compares the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Exact,
    Prefix,
    /// A `^~` prefix, which takes precedence over regexes.
    Final,
    Regex {
        ignores_case: bool,
    },
}

/// A location of a block. A *chain* of steps leads from the server to a nested location.
#[derive(Debug, Clone)]
pub(super) struct Step<'n> {
    pub(super) location: &'n Directive,
    pub(super) kind: Kind,
    pub(super) pattern: String,
    /// The order among the locations of the block.
    index: usize,
}

/// Parses the modifier and pattern of a location. Returns `None` for a named location.
pub(super) fn parse_location(location: &Directive) -> Option<(Kind, String)> {
    let text = location.arguments.join(" ");
    let modifiers = [
        ("~*", Kind::Regex { ignores_case: true }),
        (
            "~",
            Kind::Regex {
                ignores_case: false,
            },
        ),
        ("=", Kind::Exact),
        ("^~", Kind::Final),
    ];
    for (modifier, kind) in modifiers {
        if let Some(pattern) = text.strip_prefix(modifier) {
            return Some((kind, pattern.trim_start().to_owned()));
        }
    }
    text.starts_with('/').then_some((Kind::Prefix, text))
}

/// Returns the locations of a block, without the named ones.
pub(super) fn steps(block: &Directive) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for (index, location) in block.all("location").enumerate() {
        if let Some((kind, pattern)) = parse_location(location) {
            steps.push(Step {
                location,
                kind,
                pattern,
                index,
            });
        }
    }
    steps
}

/// Returns the chain of the location that nginx chooses for a path, or an empty chain. A regex with
/// unsupported syntax may be chosen although it does not match.
pub(super) fn find<'n>(block: &'n Directive, path: &str) -> Vec<Step<'n>> {
    let (regexes, others): (Vec<Step<'n>>, Vec<Step<'n>>) = steps(block)
        .into_iter()
        .filter(|step| match step.kind {
            Kind::Exact => step.pattern == path,
            Kind::Prefix | Kind::Final => path.starts_with(&step.pattern),
            Kind::Regex { ignores_case } => may_match(&step.pattern, ignores_case, path),
        })
        .partition(|step| matches!(step.kind, Kind::Regex { .. }));
    let enter = |step: Step<'n>| {
        let mut chain = find(step.location, path);
        chain.insert(0, step);
        chain
    };

    let longest = others
        .into_iter()
        .max_by_key(|step| (step.kind == Kind::Exact, step.pattern.len()));
    let chain = longest.map(enter).unwrap_or_default();
    match regexes.into_iter().next() {
        Some(regex) if !skips_regexes(&chain) => enter(regex),
        _ => chain,
    }
}

/// False if a regex of nginx does not match the path. False positives are possible.
pub(super) fn may_match(regex: &str, ignores_case: bool, path: &str) -> bool {
    pattern::without_look_around(regex)
        .and_then(|wider| pattern::to_full_match(&wider, ignores_case))
        .is_none_or(|full_match| Path::Regex(full_match).matches(path))
}

/// True if nginx prefers `chain` to `other` for a path that matches both.
pub(super) fn beats(chain: &[Step<'_>], other: &[Step<'_>]) -> bool {
    let shared = chain
        .iter()
        .zip(other)
        .take_while(|(left, right)| left.index == right.index)
        .count();
    let Some((own, rival)) = chain.get(shared).zip(other.get(shared)) else {
        // A nested location beats its parent.
        return chain.len() > other.len();
    };

    match (own.kind, rival.kind) {
        (Kind::Exact, _) => true,
        (_, Kind::Exact) => false,
        (Kind::Regex { .. }, Kind::Regex { .. }) => own.index < rival.index,
        (Kind::Regex { .. }, _) => !skips_regexes(&other[shared..]),
        (_, Kind::Regex { .. }) => skips_regexes(&chain[shared..]),
        _ => own.pattern.starts_with(&rival.pattern),
    }
}

/// True if nginx tries no regexes of the block in which this chain begins with a prefix.
fn skips_regexes(chain: &[Step<'_>]) -> bool {
    let ends_search = |step: &Step<'_>| matches!(step.kind, Kind::Exact | Kind::Regex { .. });
    chain.first().is_some_and(|step| step.kind == Kind::Final) || chain.iter().any(ends_search)
}
