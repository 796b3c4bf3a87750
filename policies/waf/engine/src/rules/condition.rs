//! Prefilters: necessary conditions for a pattern to match. A condition is much faster to check
//! than its pattern, and has few false positives.
//!
//! For example, a match of `union\s+select` must contain both `union` and `select`. A condition is
//! built bottom-up from the syntax tree: exact literals are tracked while there are few of them
//! ([`Matches`]), and are then reduced to a [`Condition`].

use regex_syntax::hir::{Class, Hir, HirKind};

use super::{
    budget::Budget,
    bytes::ByteSet,
    operator::{Operator, TextTest},
};

/// The maximum number of alternatives that are tracked as exact literals.
const ALTERNATIVES_MAX: usize = 800;
/// The maximum size of a character class that is expanded into alternatives.
const CLASS_SIZE_MAX: usize = 12;
/// The maximum number of alternatives of an optional part, such as `(?:a|b)?`.
const OPTIONAL_ALTERNATIVES_MAX: usize = 4;
/// Shorter literals occur everywhere, so only their rarest byte is checked.
const LITERAL_BYTES_MIN: usize = 3;
/// The frequency of a condition that every value satisfies. Frequencies are per million values.
const FREQUENCY_MAX: u32 = 1_000_000;
/// A condition is useless if at least this many of a million typical values satisfy it.
const USELESS_FREQUENCY_MIN: u32 = 700_000;
/// A byte is rare if at most this many of a million typical values contain it.
const RARE_BYTE_FREQUENCY_MAX: u32 = 59_000;
/// The estimated frequency of a literal before its length is considered.
const LITERAL_BASE_FREQUENCY: u32 = 64_000;
/// Each byte of a literal makes it four times as rare, up to this length.
const LITERAL_SIGNIFICANT_BYTES: usize = 6;

/// A necessary condition for a match. Literals are in lower case, and their case is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    /// Nothing is known.
    Always,
    Literal(Vec<u8>),
    /// Any byte of this set.
    Byte(ByteSet),
    All(Vec<Condition>),
    Any(Vec<Condition>),
}

/// The possible matches of a part of a pattern.
#[derive(Clone)]
enum Matches {
    /// Each match equals a listed lower-case literal, or contains a byte of the set.
    ///
    /// Patterns against shell commands allow punctuation between any two letters, as in `w"h"o`. So
    /// a match is `who`, or contains such punctuation.
    Texts(Vec<Vec<u8>>, ByteSet),
    /// Too many matches to list. Each satisfies the condition.
    Many(Condition),
}

impl Condition {
    /// Returns the condition for a match of an operator. It is weaker once the budget is used up.
    pub(super) fn from_operator(operator: &Operator, budget: &Budget) -> Self {
        match operator {
            Operator::Regex(pattern) => match pattern.tree() {
                Ok(tree) => Self::from_pattern(&tree, budget),
                Err(_) => Self::Always,
            },
            Operator::Phrases(list) => {
                let literals = list
                    .phrases
                    .iter()
                    .map(|phrase| phrase.to_ascii_lowercase());
                Self::any(literals.map(Self::from_text).collect())
            }
            // With `@within`, the value is a part of the parameter, and need not contain it.
            Operator::Text(test, parameter) if *test != TextTest::Within => {
                match parameter.constant() {
                    Some(text) => Self::from_text(text.to_ascii_lowercase()),
                    None => Self::Always,
                }
            }
            Operator::OnlyBytes(allowed) => Self::Byte(allowed.complement()),
            Operator::Sql => {
                // SQL injection needs a byte that is not alphanumeric.
                let letters = ByteSet::range(b'a', b'z').union(ByteSet::range(b'A', b'Z'));
                Self::Byte(letters.union(ByteSet::range(b'0', b'9')).complement())
            }
            // A script needs a tag or an attribute.
            Operator::Script => Self::Byte(ByteSet::from_const(b"<=")),
            Operator::UrlEncoding => Self::Byte(ByteSet::from_const(b"%")),
            Operator::Utf8 => Self::Byte(ByteSet::range(0x80, 0xff)),
            Operator::Text(..)
            | Operator::Number(..)
            | Operator::ClientIn(_)
            | Operator::Always => Self::Always,
        }
    }

    pub(super) fn from_pattern(pattern: &Hir, budget: &Budget) -> Self {
        Matches::from_hir(pattern, budget).into_condition()
    }

    /// Returns the condition that a value contains this lower-case literal.
    fn from_text(text: Vec<u8>) -> Self {
        if text.len() >= LITERAL_BYTES_MIN {
            return Self::Literal(text);
        }
        match text.into_iter().min_by_key(|byte| byte_frequency(*byte)) {
            Some(byte) => Self::Byte(ByteSet::EMPTY.with(byte).with(byte.to_ascii_uppercase())),
            None => Self::Always,
        }
    }

    /// Returns the conjunction, without the conditions that most values satisfy.
    fn all(mut conditions: Vec<Self>) -> Self {
        conditions.retain(|condition| condition.frequency() < USELESS_FREQUENCY_MIN);
        conditions.dedup();
        match conditions.len() {
            0 => Self::Always,
            1 => conditions.remove(0),
            _ => Self::All(conditions),
        }
    }

    /// Returns the disjunction. Nested alternatives are flattened, and byte sets are merged.
    fn any(conditions: Vec<Self>) -> Self {
        let mut bytes = ByteSet::EMPTY;
        let mut alternatives = Vec::new();
        for condition in conditions {
            match condition {
                Self::Always => return Self::Always,
                Self::Byte(set) => bytes = bytes.union(set),
                Self::Any(children) => alternatives.extend(children),
                other => alternatives.push(other),
            }
        }

        if bytes != ByteSet::EMPTY {
            alternatives.push(Self::Byte(bytes));
        }
        if alternatives.len() == 1 {
            alternatives.remove(0)
        } else {
            Self::Any(alternatives)
        }
    }

    /// Estimates how many of a million typical texts satisfy the condition.
    fn frequency(&self) -> u32 {
        match self {
            Self::Always => FREQUENCY_MAX,
            Self::Literal(text) => {
                LITERAL_BASE_FREQUENCY >> (2 * text.len().min(LITERAL_SIGNIFICANT_BYTES))
            }
            Self::Byte(set) => set
                .iter()
                .map(byte_frequency)
                .sum::<u32>()
                .min(FREQUENCY_MAX - 1),
            Self::All(children) => children
                .iter()
                .map(Self::frequency)
                .min()
                .unwrap_or(FREQUENCY_MAX),
            Self::Any(children) => children
                .iter()
                .map(Self::frequency)
                .fold(0, u32::saturating_add)
                .min(FREQUENCY_MAX),
        }
    }

    pub(super) fn has_literal(&self) -> bool {
        match self {
            Self::Always | Self::Byte(_) => false,
            Self::Literal(_) => true,
            Self::All(children) | Self::Any(children) => children.iter().any(Self::has_literal),
        }
    }

    /// Returns the length of the shortest match of an operator.
    pub(super) fn shortest_match(operator: &Operator) -> usize {
        match operator {
            Operator::Regex(pattern) => pattern.shortest,
            Operator::Phrases(phrases) => phrases
                .phrases
                .iter()
                .map(Vec::len)
                .min()
                .unwrap_or_default(),
            _ => 0,
        }
    }

    /// Appends the condition's key: rare literals and bytes. Every match contains at least one.
    pub(super) fn collect_key<'a>(&'a self, literals: &mut Vec<&'a [u8]>, bytes: &mut ByteSet) {
        match self {
            Self::Always => *bytes = ByteSet::ALL,
            Self::Literal(text) => literals.push(text),
            Self::Byte(set) => *bytes = bytes.union(*set),
            Self::Any(children) => {
                for alternative in children {
                    alternative.collect_key(literals, bytes);
                }
            }
            Self::All(children) => {
                // A match satisfies all children, so the key of one is enough.
                if let Some(rarest) = children.iter().min_by_key(|part| part.frequency()) {
                    rarest.collect_key(literals, bytes);
                }
            }
        }
    }
}

/// Estimates in how many of a million typical texts a byte occurs.
fn byte_frequency(byte: u8) -> u32 {
    match byte {
        b'a'..=b'z' => 400_000,
        b'0'..=b'9' | b'A'..=b'Z' | b'.' | b'/' | b'-' => 200_000,
        b' ' | b'_' | b'=' | b':' | b',' | b';' => 60_000,
        b'(' | b')' | b'"' | b'?' | b'&' | b'+' | b'%' => 20_000,
        _ => 3_000,
    }
}

/// Returns every concatenation of a prefix and a suffix.
fn join(prefixes: &[Vec<u8>], suffixes: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut joined = Vec::with_capacity(prefixes.len() * suffixes.len());
    for prefix in prefixes {
        for suffix in suffixes {
            joined.push([prefix.as_slice(), suffix.as_slice()].concat());
        }
    }
    joined
}

/// Returns the memory that [`join`] needs for these lists.
fn joining_cost(prefixes: &[Vec<u8>], suffixes: &[Vec<u8>]) -> usize {
    let bytes = |texts: &[Vec<u8>]| {
        texts
            .iter()
            .map(|text| size_of::<Vec<u8>>() + text.len())
            .sum::<usize>()
    };
    bytes(prefixes) * suffixes.len() + bytes(suffixes) * prefixes.len()
}

impl Matches {
    fn from_hir(pattern: &Hir, budget: &Budget) -> Self {
        match pattern.kind() {
            HirKind::Empty | HirKind::Look(_) => Self::from_literal(Vec::new()),
            HirKind::Literal(literal) => Self::from_literal(literal.0.to_ascii_lowercase()),
            HirKind::Class(class) => Self::from_class(class),
            HirKind::Capture(capture) => Self::from_hir(&capture.sub, budget),
            HirKind::Repetition(repetition) => {
                let repeated = Self::from_hir(&repetition.sub, budget);
                match (repetition.min, repetition.max) {
                    (0, max) => repeated.into_optional(max),
                    // Exactly once.
                    (_, Some(1)) => repeated,
                    // At least once, so the condition of one repetition still holds.
                    _ => Self::Many(repeated.into_condition()),
                }
            }
            HirKind::Concat(parts) => Self::from_sequence(parts, budget),
            HirKind::Alternation(parts) => Self::from_alternatives(parts, budget),
        }
    }

    fn from_literal(text: Vec<u8>) -> Self {
        Self::Texts(vec![text], ByteSet::EMPTY)
    }

    fn from_class(class: &Class) -> Self {
        let Class::Bytes(class) = class else {
            return Self::Many(Condition::Always);
        };
        let ranges = class
            .ranges()
            .iter()
            .map(|range| ByteSet::range(range.start(), range.end()));
        let set = ranges.fold(ByteSet::EMPTY, ByteSet::union);

        let mut texts: Vec<_> = set
            .iter()
            .map(|byte| vec![byte.to_ascii_lowercase()])
            .collect();
        texts.sort_unstable();
        texts.dedup();
        if texts.len() <= CLASS_SIZE_MAX {
            Self::Texts(texts, ByteSet::EMPTY)
        } else {
            Self::Many(Condition::Byte(set))
        }
    }

    fn from_alternatives(parts: &[Hir], budget: &Budget) -> Self {
        let mut texts = Vec::new();
        let mut rare_bytes = ByteSet::EMPTY;
        let mut conditions = Vec::new();
        for part in parts {
            match Self::from_hir(part, budget) {
                Self::Texts(more_texts, more_rare_bytes) => {
                    texts.extend(more_texts);
                    rare_bytes = rare_bytes.union(more_rare_bytes);
                }
                Self::Many(condition) => conditions.push(condition),
            }
        }

        texts.sort_unstable();
        texts.dedup();
        let texts = Self::Texts(texts, rare_bytes);
        if conditions.is_empty() {
            return texts;
        }
        conditions.push(texts.into_condition());
        Self::Many(Condition::any(conditions))
    }

    /// Concatenates adjacent literals, since long literals are rare in typical values.
    fn from_sequence(parts: &[Hir], budget: &Budget) -> Self {
        let mut conditions = Vec::new();
        // The possible texts of the current run of literals. A run begins with the empty text.
        let mut joined = vec![Vec::new()];
        let mut rare_bytes = ByteSet::EMPTY;
        for part in parts {
            let (next_texts, next_rare_bytes) = match Self::from_hir(part, budget) {
                Self::Texts(texts, more_rare_bytes) => {
                    let is_small = texts.len() * joined.len() <= ALTERNATIVES_MAX;
                    if is_small && budget.spend(joining_cost(&joined, &texts)).is_ok() {
                        joined = join(&joined, &texts);
                        rare_bytes = rare_bytes.union(more_rare_bytes);
                        continue;
                    }
                    (texts, more_rare_bytes)
                }
                Self::Many(condition) => {
                    conditions.push(condition);
                    (vec![Vec::new()], ByteSet::EMPTY)
                }
            };

            // This part can't be joined, so it ends the current run of literals.
            conditions.push(Self::Texts(joined, rare_bytes).into_condition());
            joined = next_texts;
            rare_bytes = next_rare_bytes;
        }

        let last = Self::Texts(joined, rare_bytes);
        if conditions.is_empty() {
            return last;
        }
        conditions.push(last.into_condition());
        Self::Many(Condition::all(conditions))
    }

    /// Returns the matches of zero to `max` repetitions of this part.
    fn into_optional(self, max: Option<u32>) -> Self {
        // The part is either absent or contains a rare byte, so its neighbours can still be joined.
        if let Some(rare_bytes) = self.rare_bytes() {
            return Self::Texts(vec![Vec::new()], rare_bytes);
        }
        match self {
            Self::Texts(mut texts, rare_bytes)
                if max == Some(1) && texts.len() < OPTIONAL_ALTERNATIVES_MAX =>
            {
                texts.push(Vec::new());
                Self::Texts(texts, rare_bytes)
            }
            _ => Self::Many(Condition::Always),
        }
    }

    /// Returns a set of rare bytes, if every match contains at least one such byte.
    fn rare_bytes(&self) -> Option<ByteSet> {
        let condition = self.clone().into_condition();
        let mut literals = Vec::new();
        let mut rare_bytes = ByteSet::EMPTY;
        condition.collect_key(&mut literals, &mut rare_bytes);
        if !literals.is_empty() {
            return None;
        }

        let is_rare = Condition::Byte(rare_bytes).frequency() <= RARE_BYTE_FREQUENCY_MAX;
        is_rare.then_some(rare_bytes)
    }

    fn into_condition(self) -> Condition {
        let (texts, rare_bytes) = match self {
            Self::Texts(texts, rare_bytes) => (texts, rare_bytes),
            Self::Many(condition) => return condition,
        };
        let mut alternatives: Vec<_> = texts.into_iter().map(Condition::from_text).collect();
        if rare_bytes != ByteSet::EMPTY {
            alternatives.push(Condition::Byte(rare_bytes));
        }
        Condition::any(alternatives)
    }
}
