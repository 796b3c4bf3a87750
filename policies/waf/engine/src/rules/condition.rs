//! Prefilters: necessary conditions for a pattern to match. A condition is much faster to check
//! than its pattern, and has few false positives.

use regex_syntax::hir::{Class, Hir, HirKind};

use super::{budget::Budget, bytes::ByteSet, operator::Operator, operator::TextTest};

/// The maximum number of alternatives that are tracked as exact literals.
const ALTERNATIVES_MAX: usize = 800;
/// The maximum size of a character class that is expanded into alternatives.
const CLASS_MAX: usize = 12;
/// The maximum number of alternatives of an optional part, such as `(?:a|b)?`.
const OPTIONAL_MAX: usize = 4;
/// Shorter literals occur everywhere, so only one of their bytes is checked.
const LITERAL_MIN: usize = 3;
/// A condition is useless if at least this many of a million typical values satisfy it.
const USELESS_FREQUENCY_MIN: u32 = 700_000;
/// A byte is rare if at most this many of a million typical values contain it.
const RARE_BYTE_FREQUENCY_MAX: u32 = 59_000;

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
            Operator::Regex(pattern) => pattern
                .tree()
                .map_or(Self::Always, |tree| Self::from_pattern(&tree, budget)),
            Operator::Phrases(phrases) => Self::any(
                phrases
                    .phrases
                    .iter()
                    .map(|phrase| Self::from_text(phrase.to_ascii_lowercase()))
                    .collect(),
            ),
            Operator::Text(test, parameter) if *test != TextTest::Within => {
                match parameter.constant() {
                    Some(text) => Self::from_text(text.to_ascii_lowercase()),
                    None => Self::Always,
                }
            }
            Operator::OnlyBytes(allowed) => Self::Byte(allowed.complement()),
            Operator::Sql => {
                let letters = ByteSet::range(b'a', b'z').union(ByteSet::range(b'A', b'Z'));
                Self::Byte(letters.union(ByteSet::range(b'0', b'9')).complement())
            }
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
        if text.len() >= LITERAL_MIN {
            return Self::Literal(text);
        }
        let rarest = text
            .iter()
            .copied()
            .min_by_key(|byte| byte_frequency(*byte));
        rarest.map_or(Self::Always, |byte| {
            Self::Byte(ByteSet::EMPTY.with(byte).with(byte.to_ascii_uppercase()))
        })
    }

    fn all(conditions: Vec<Self>) -> Self {
        let is_useful = |one: &Self| one.frequency() < USELESS_FREQUENCY_MIN;
        let mut conditions: Vec<_> = conditions.into_iter().filter(is_useful).collect();
        conditions.dedup();
        match conditions.len() {
            0 => Self::Always,
            1 => conditions.remove(0),
            _ => Self::All(conditions),
        }
    }

    fn any(conditions: Vec<Self>) -> Self {
        let mut bytes = ByteSet::EMPTY;
        let mut others = Vec::new();
        for condition in conditions {
            match condition {
                Self::Always => return Self::Always,
                Self::Byte(set) => bytes = bytes.union(set),
                Self::Any(inner) => others.extend(inner),
                other => others.push(other),
            }
        }

        if bytes != ByteSet::EMPTY {
            others.push(Self::Byte(bytes));
        }
        if others.len() == 1 {
            others.remove(0)
        } else {
            Self::Any(others)
        }
    }

    /// Estimates how many of a million typical texts satisfy the condition.
    fn frequency(&self) -> u32 {
        match self {
            Self::Always => 1_000_000,
            Self::Literal(text) => 64_000 >> (text.len() * 2).min(12),
            Self::Byte(set) => set.iter().map(byte_frequency).sum::<u32>().min(999_999),
            Self::All(inner) => inner.iter().map(Self::frequency).min().unwrap_or(1_000_000),
            Self::Any(inner) => inner
                .iter()
                .map(Self::frequency)
                .fold(0, u32::saturating_add)
                .min(1_000_000),
        }
    }

    pub(super) fn has_literal(&self) -> bool {
        match self {
            Self::Always | Self::Byte(_) => false,
            Self::Literal(_) => true,
            Self::All(inner) | Self::Any(inner) => inner.iter().any(Self::has_literal),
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

    /// Appends the condition's key: rare literals and bytes, at least one of which must occur.
    pub(super) fn key<'a>(&'a self, literals: &mut Vec<&'a [u8]>, bytes: &mut ByteSet) {
        match self {
            Self::Always => *bytes = ByteSet::ALL,
            Self::Literal(text) => literals.push(text),
            Self::Byte(set) => *bytes = bytes.union(*set),
            Self::Any(inner) => {
                for one in inner.iter() {
                    one.key(literals, bytes);
                }
            }
            Self::All(inner) => {
                if let Some(rarest) = inner.iter().min_by_key(|one| one.frequency()) {
                    rarest.key(literals, bytes);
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

/// Returns the cost of appending each of `ends` to each of `starts`.
fn joining_cost(starts: &[Vec<u8>], ends: &[Vec<u8>]) -> usize {
    let bytes = |texts: &[Vec<u8>]| {
        texts
            .iter()
            .map(|text| size_of::<Vec<u8>>() + text.len())
            .sum::<usize>()
    };
    bytes(starts) * ends.len() + bytes(ends) * starts.len()
}

impl Matches {
    fn from_hir(pattern: &Hir, budget: &Budget) -> Self {
        match pattern.kind() {
            HirKind::Empty | HirKind::Look(_) => Self::text(Vec::new()),
            HirKind::Literal(literal) => Self::text(literal.0.to_ascii_lowercase()),
            HirKind::Class(class) => Self::from_class(class),
            HirKind::Capture(capture) => Self::from_hir(&capture.sub, budget),
            HirKind::Repetition(repetition) => {
                let inner = Self::from_hir(&repetition.sub, budget);
                if repetition.min > 0 {
                    let is_once = repetition.max == Some(1);
                    return if is_once {
                        inner
                    } else {
                        Self::Many(inner.into_condition())
                    };
                }
                match inner.rare_bytes() {
                    Some(rare_bytes) => Self::Texts(vec![Vec::new()], rare_bytes),
                    None => inner.into_optional(repetition.max),
                }
            }
            HirKind::Concat(parts) => Self::from_sequence(parts, budget),
            HirKind::Alternation(parts) => Self::from_alternatives(parts, budget),
        }
    }

    fn text(text: Vec<u8>) -> Self {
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
        if texts.len() <= CLASS_MAX {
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
                Self::Texts(more, more_rare_bytes) => {
                    texts.extend(more);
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
        let mut joined = vec![Vec::new()];
        let mut rare_bytes = ByteSet::EMPTY;
        for part in parts {
            let next = match Self::from_hir(part, budget) {
                Self::Texts(texts, more_rare_bytes)
                    if texts.len() * joined.len() <= ALTERNATIVES_MAX
                        && budget.spend(joining_cost(&joined, &texts)).is_ok() =>
                {
                    let join = |start: &Vec<u8>| {
                        texts
                            .iter()
                            .map(|end| [start.as_slice(), end].concat())
                            .collect::<Vec<_>>()
                    };
                    joined = joined.iter().flat_map(join).collect();
                    rare_bytes = rare_bytes.union(more_rare_bytes);
                    continue;
                }
                Self::Texts(texts, rare_bytes) => (texts, rare_bytes),
                Self::Many(condition) => {
                    conditions.push(condition);
                    (vec![Vec::new()], ByteSet::EMPTY)
                }
            };
            conditions.push(Self::Texts(joined, rare_bytes).into_condition());
            (joined, rare_bytes) = next;
        }

        let last = Self::Texts(joined, rare_bytes);
        if conditions.is_empty() {
            return last;
        }
        conditions.push(last.into_condition());
        Self::Many(Condition::all(conditions))
    }

    fn into_optional(self, max: Option<u32>) -> Self {
        match self {
            Self::Texts(mut texts, rare_bytes) if max == Some(1) && texts.len() < OPTIONAL_MAX => {
                texts.push(Vec::new());
                Self::Texts(texts, rare_bytes)
            }
            _ => Self::Many(Condition::Always),
        }
    }

    /// Returns a set of rare bytes, at least one of which occurs in every match.
    fn rare_bytes(&self) -> Option<ByteSet> {
        let condition = self.clone().into_condition();
        let mut literals = Vec::new();
        let mut rare_bytes = ByteSet::EMPTY;
        condition.key(&mut literals, &mut rare_bytes);
        (literals.is_empty() && Condition::Byte(rare_bytes).frequency() <= RARE_BYTE_FREQUENCY_MAX)
            .then_some(rare_bytes)
    }

    fn into_condition(self) -> Condition {
        let (texts, rare_bytes) = match self {
            Self::Texts(texts, rare_bytes) => (texts, rare_bytes),
            Self::Many(condition) => return condition,
        };
        let rare_bytes = (rare_bytes != ByteSet::EMPTY).then_some(Condition::Byte(rare_bytes));
        Condition::any(
            texts
                .into_iter()
                .map(Condition::from_text)
                .chain(rare_bytes)
                .collect(),
        )
    }
}
