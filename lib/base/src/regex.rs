//! Builds the regular expressions of a config.
//!
//! They have the syntax of the crate `regex`. As in RE2, `\w`, `\d`, `\s` and `\b` know only ASCII,
//! while `.` and negated classes match all characters. After `(?u)`, all of them know Unicode.
//!
//! Routes, policies and expressions use this module. The check of a change measures the memory and
//! the worst search time of each regex. In doubt it builds the whole DFA, since the syntax alone
//! can't tell the fast `.*/[^/]{1,255}` from the slow `.*/.{1,255}`. Schemas and the WAF have other
//! dialects, and share only these estimates.
//!
//! In the `headers` and `query` of a match, `.` and negated classes also match bytes that are not
//! UTF-8. `gwnode check` and `apply` warn if a regex uses the ASCII classes on a text that can have
//! other characters, such as a header or a body.

mod ascii;
mod groups;
mod overlap;
mod time_limit;

use std::{ops::Range, sync::Arc};

use regex_automata::{
    PatternID,
    dfa::{StartKind, dense},
    meta,
    nfa::thompson,
};
use regex_syntax::{
    ast::parse::ParserBuilder,
    hir::{
        Capture, Class, ClassBytes, ClassBytesRange, ClassUnicode, Hir, HirKind, Look, Repetition,
        translate::Translator,
    },
};

pub use self::{
    overlap::steps_per_byte,
    time_limit::{with_time_left, with_time_limit},
};

/// The maximum nesting depth. Compiling takes up to 14 KiB of stack for each level.
const LEVELS_MAX: u32 = 64;
/// The maximum memory of an NFA. Stored configs need more than 1 MiB.
const NFA_BYTES_MAX: usize = 2 << 20;
/// The maximum memory of the DFA that each thread builds while it searches.
const DFA_BYTES_MAX: usize = 2 << 20;
/// The length of a long header or path.
const LONG_TEXT_BYTES: usize = 32 << 10;
/// The steps for each byte that finding groups may take. A DFA can't find them, but only the chosen
/// route needs its groups.
const GROUP_STEPS_MAX: usize = 640;

/// The warning about a regex for which [`depends_on_ascii`] is true.
pub const ASCII_WARNING: &str = "\\w, \\d, \\s, \\b and their negations know only ASCII since \
    0.4.0, so this rule can let in more requests with other characters. For Unicode, begin the \
    regex with (?u). For ASCII, write [[:word:]], [0-9], [[:space:]] or (?-u:\\b)";

/// Why a regular expression can't be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegexError {
    /// The syntax is invalid, for this reason.
    #[error("invalid regular expression: {0}")]
    Syntax(String),
    /// The compiled expression exceeds its memory.
    #[error(
        "the regular expression needs too much memory: write + instead of a large count, and \
         [a-z] instead of a Unicode class"
    )]
    TooLarge,
}

/// The part of a text that a regular expression must match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// The text from its beginning to its end.
    Whole,
    /// Any part.
    Part,
}

/// A compiled regular expression.
#[derive(Debug, Clone)]
pub struct Regex {
    source: Arc<str>,
    compiled: meta::Regex,
    /// At least 1, for a search with a DFA.
    steps_per_byte: usize,
}

impl Regex {
    /// Compiles a regular expression.
    ///
    /// # Errors
    /// If it is invalid or too large.
    pub fn new(source: &str, extent: Extent) -> Result<Self, RegexError> {
        let tree = parse(source)?;
        Ok(Self {
            source: source.into(),
            steps_per_byte: steps_per_byte(&tree, extent).max(1),
            compiled: compile(&prepare(tree, extent))?,
        })
    }

    /// Returns the expression as it was written.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// True if the expression matches its [`Extent`] of the text.
    #[inline]
    pub fn is_match(&self, text: &str) -> bool {
        let steps = self.steps_per_byte.saturating_mul(text.len());
        time_limit::run(steps, || self.compiled.is_match(text))
    }

    /// Returns the optional name of each group. Group 0 is the whole match.
    pub fn capture_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.compiled.group_info().pattern_names(PatternID::ZERO)
    }

    /// Returns the position of a group, which is empty if the group did not participate in the
    /// match. Returns `None` if the text does not match, or if there is no such group.
    pub fn capture(&self, text: &str, number: usize) -> Option<Range<usize>> {
        groups::find(self, text, number)
    }
}

/// What a regular expression needs if an attacker chooses the texts.
#[derive(Debug, Clone, Copy)]
pub struct RegexCost {
    /// The memory of the expression, and of the caches of one thread.
    pub bytes: usize,
    /// The [`steps_per_byte`] in a long text, or 0 if a DFA does the search.
    pub steps_per_byte: usize,
}

impl RegexCost {
    /// Measures the cost. If the syntax leaves a doubt, this builds the whole DFA, to see whether
    /// that fits into the cache.
    ///
    /// # Errors
    /// If the expression is invalid or too large.
    pub fn measure(source: &str, extent: Extent) -> Result<Self, RegexError> {
        let tree = parse(source)?;
        let text_bytes = match (extent, tree.properties().maximum_len()) {
            (Extent::Whole, Some(len)) => len.min(LONG_TEXT_BYTES),
            _ => LONG_TEXT_BYTES,
        };
        let steps = steps_per_byte(&tree, extent)
            .saturating_mul(text_bytes)
            .div_ceil(LONG_TEXT_BYTES);

        let tree = prepare(tree, extent);
        let compiled_bytes = compile(&tree)?.memory_usage();
        let nfa = thompson::Compiler::new()
            .build_from_hir(&tree)
            .map_err(|_| RegexError::TooLarge)?;
        // A search without a DFA has two tables with the offsets of all groups for each state.
        let offsets = 2 * nfa.states().len() * nfa.group_info().slot_len();

        let dfa_bytes = if steps == 0 {
            let transitions = nfa.states().len() * nfa.byte_classes().alphabet_len();
            Some(DFA_BYTES_MAX.min(transitions * size_of::<u32>()))
        } else {
            measure_dfa(&nfa)
        };
        let has_groups = tree.properties().explicit_captures_len() > 0;
        let is_slow = dfa_bytes.is_none() || (has_groups && steps > GROUP_STEPS_MAX);
        Ok(Self {
            bytes: compiled_bytes
                + offsets * size_of::<usize>()
                + dfa_bytes.unwrap_or(DFA_BYTES_MAX),
            steps_per_byte: if is_slow { steps } else { 0 },
        })
    }
}

/// Returns the memory of the whole DFA, or `None` if it does not fit into the cache.
fn measure_dfa(nfa: &thompson::NFA) -> Option<usize> {
    // A cache holds the transitions and the states, so each gets half of it.
    let config = dense::Config::new()
        .start_kind(StartKind::Unanchored)
        .accelerate(false)
        .dfa_size_limit(Some(DFA_BYTES_MAX / 2))
        .determinize_size_limit(Some(DFA_BYTES_MAX / 2));
    let dfa = dense::Builder::new().configure(config).build_from_nfa(nfa);
    Some(dfa.ok()?.memory_usage())
}

/// Returns the syntax tree of a regular expression, with the meaning that [`Regex`] gives it.
///
/// # Errors
/// If the syntax is invalid.
pub fn parse(source: &str) -> Result<Hir, RegexError> {
    let mut parser = ParserBuilder::new().nest_limit(LEVELS_MAX).build();
    let mut tree = parser
        .parse(source)
        .map_err(|error| RegexError::Syntax(error.kind().to_string()))?;
    ascii::rewrite(&mut tree, &mut false);
    Translator::new()
        .translate(source, &tree)
        .map_err(|error| RegexError::Syntax(error.kind().to_string()))
}

/// True if a valid regular expression would have another meaning after `(?u)`.
pub fn depends_on_ascii(source: &str) -> bool {
    source.contains('\\')
        && parse(source).is_ok_and(|tree| regex_syntax::parse(source).ok() != Some(tree))
}

/// Returns the tree from which the automata are built.
fn prepare(mut tree: Hir, extent: Extent) -> Hir {
    if !has_word_boundary(&tree) {
        tree = shrink(tree);
    }
    match extent {
        Extent::Whole => Hir::concat(vec![Hir::look(Look::Start), tree, Hir::look(Look::End)]),
        Extent::Part => tree,
    }
}

fn compile(tree: &Hir) -> Result<meta::Regex, RegexError> {
    let config = meta::Config::new()
        .nfa_size_limit(Some(NFA_BYTES_MAX))
        // Building a whole DFA in advance would take most of the time for a short expression.
        .dfa(false)
        .hybrid_cache_capacity(DFA_BYTES_MAX)
        .utf8_empty(has_word_boundary(tree));
    meta::Builder::new()
        .configure(config)
        .build_from_hir(tree)
        .map_err(|_| RegexError::TooLarge)
}

/// True if the tree has an assertion such as `\B`. Only these can match inside a character.
fn has_word_boundary(tree: &Hir) -> bool {
    tree.properties().look_set().contains_word()
}

/// Replaces classes such as `.` and `[^/]`, most of whose states only validate UTF-8.
fn shrink(tree: Hir) -> Hir {
    match tree.into_kind() {
        HirKind::Class(Class::Unicode(class)) => shrink_class(class),
        HirKind::Class(class) => Hir::class(class),
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) => Hir::literal(literal.0),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Concat(parts) => Hir::concat(parts.into_iter().map(shrink).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.into_iter().map(shrink).collect()),
        HirKind::Capture(capture) => Hir::capture(Capture {
            sub: Box::new(shrink(*capture.sub)),
            ..capture
        }),
        HirKind::Repetition(repetition) => Hir::repetition(Repetition {
            sub: Box::new(shrink(*repetition.sub)),
            ..repetition
        }),
    }
}

/// Turns a class with all characters outside ASCII into a first byte and any continuation bytes.
fn shrink_class(class: ClassUnicode) -> Hir {
    let last = class.ranges().last();
    if !last.is_some_and(|range| range.start() <= '\u{80}' && range.end() == char::MAX) {
        return Hir::class(Class::Unicode(class));
    }

    let to_byte = |character: char| u8::try_from(character).unwrap_or(u8::MAX);
    let ranges = class
        .iter()
        .map(|range| ClassBytesRange::new(to_byte(range.start()), to_byte(range.end())));
    let continuation = ClassBytes::new([ClassBytesRange::new(0x80, 0xbf)]);
    let mut first = ClassBytes::new(ranges);
    first.difference(&continuation);
    let rest = Hir::repetition(Repetition {
        min: 0,
        max: None,
        greedy: true,
        sub: Box::new(Hir::class(Class::Bytes(continuation))),
    });
    Hir::concat(vec![Hir::class(Class::Bytes(first)), rest])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorthands_are_ascii_and_other_classes_match_all_text() {
        for (source, matching, other) in [
            (r"\w\d\s", "a1 ", "é1 "),
            (r"[\d-]", "1", "٣"),
            (r"[a[\s&&[^b]]]", " ", "\u{a0}"),
            (r"\W\D\S", "é٣\u{a0}", "a٣\u{a0}"),
            (r"[^\w][\W]", "é語", "é"),
            (r".\ba", "éa", "ba"),
            (r".[^/]", "é😀", "語"),
            (r"(?i)é\p{L}\w", "ÉüA", "Éüü"),
            (r"(?u)a|(\w)", "é", "-"),
            (r"(?u:\w)((?u)\w)\w", "ééa", "ééé"),
            (r"(?x) a | b # comment", "b", "ab"),
        ] {
            let regex = Regex::new(source, Extent::Whole).unwrap();
            assert!(regex.is_match(matching), "{source}");
            assert!(!regex.is_match(other), "{source}");
        }
    }

    #[test]
    fn shrunk_classes_find_the_same_matches_and_groups() {
        let parts = [".", "[^a]*?", ".{2}", "é", "^", "(?:.|$)", r"(?u:\B)"];
        for first in parts {
            for second in parts {
                let source = format!("({first}){second}");
                let regex = Regex::new(&source, Extent::Part).unwrap();
                let reference = meta::Regex::new(&source).unwrap();
                for text in ["", "a", "é", "語a", "a😀é", "\né"] {
                    let groups = reference.captures_iter(text).next();
                    let expected = groups.map(|groups| groups.get_group(1).unwrap().range());
                    assert_eq!(regex.is_match(text), expected.is_some(), "{source} {text}");
                    assert_eq!(regex.capture(text, 1), expected, "{source} {text}");
                }
            }
        }
    }

    #[test]
    fn ordinary_expressions_are_small_and_fast() {
        for (source, kib_max) in [
            (r"/o/[\w-]{36}", 24),
            (r"\w{64}", 24),
            (r".*/[^/]{1,255}", 128),
            (r".{1,256}", 192),
        ] {
            let cost = RegexCost::measure(source, Extent::Whole).unwrap();
            assert!(
                cost.bytes < kib_max << 10 && cost.steps_per_byte == 0,
                "{source} {cost:?}"
            );
        }
    }

    #[test]
    fn only_parts_that_can_begin_at_several_offsets_take_steps() {
        for (source, steps) in [
            (r"(?i)^/orders/[\w-]{36}/.*", 0),
            ("^/v[0-9]+/users/[^/]+", 0),
            ("^a.{400}", 0),
            ("a.{400}", 401),
            ("(?i)googlebot|bingbot", 2),
        ] {
            let tree = parse(source).unwrap();
            assert_eq!(steps_per_byte(&tree, Extent::Part), steps, "{source}");
        }
    }

    #[test]
    fn a_slow_expression_is_recognised_but_still_compiles() {
        for source in [
            ".*a.{400}c",
            "[ab]*a([ab]{20}){20}",
            r"(?u)(.*\b){200}",
            "(.*){1000}",
        ] {
            let cost = RegexCost::measure(source, Extent::Whole).unwrap();
            assert!(cost.steps_per_byte >= 400, "{source} {cost:?}");
            assert!(Regex::new(source, Extent::Whole).is_ok());
        }
    }

    #[test]
    fn an_explicit_class_or_flag_does_not_depend_on_ascii() {
        for source in [r"\w", r"[^\S]", r"a\B", r"\<a", r"(?u:a)\D"] {
            assert!(depends_on_ascii(source), "{source}");
        }
        for source in [r"(?u)\w", r"(?-u:\b)[[:word:]]", r"\\d", r"[\s\S]", r"\w("] {
            assert!(!depends_on_ascii(source), "{source}");
        }
    }
}
