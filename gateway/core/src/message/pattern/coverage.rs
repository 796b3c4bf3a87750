//! Compares a path pattern with another pattern, or with all paths of an operation of an API, such
//! as a gRPC method.

use http::Method;

use super::{PathPattern, Segment};
use crate::message::path;

/// The requests that call an operation.
#[derive(Debug, Clone)]
pub struct Address {
    /// `None` stands for all methods.
    pub method: Option<Method>,
    /// The paths without escapes, such as `/books/*:copy`. `*` is one segment, and `**` is any
    /// number of segments.
    pub paths: Box<str>,
}

/// Whether none, some or all requests of an [`Address`] meet a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// No request meets it.
    None,
    /// Some requests meet it, or that is not known.
    Part,
    /// Every request meets it.
    All,
}

impl PathPattern {
    /// Returns a text with which all matching paths begin, apart from its case.
    pub fn start(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
            Self::Template(template) => template.text.split(['{', '%']).next().unwrap_or_default(),
            Self::Regex(regex) => &regex.prefix,
        }
    }

    /// False if no path can match both patterns, in any spelling. `true` only means that one might.
    pub fn may_overlap(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Prefix(left), Self::Prefix(right)) => {
                self.matches_any_case(right) || other.matches_any_case(left)
            }
            (Self::Template(_), Self::Template(_)) => self.segments_may_agree(other),
            _ => {
                let mut pairs = self.start().bytes().zip(other.start().bytes());
                pairs.all(|(a, b)| a.eq_ignore_ascii_case(&b)) && self.segments_may_agree(other)
            }
        }
    }

    /// False if the patterns need different texts in a segment that both have.
    fn segments_may_agree(&self, other: &Self) -> bool {
        let mut pairs =
            (0..).map_while(|position| self.outline(position).zip(other.outline(position)));
        pairs.all(|(ours, theirs)| ours.may_equal(theirs))
    }

    /// Returns what the pattern needs in the segment at this position.
    fn outline(&self, position: usize) -> Option<Outline<'_>> {
        Some(match self {
            Self::Exact(text) | Self::Prefix(text) => {
                Outline::Whole(text.split('/').nth(position + 1)?)
            }
            Self::Template(template) => match template.segments.get(position)?.literal() {
                Some(text) => Outline::Whole(text),
                None => Outline::Ends("", ""),
            },
            Self::Regex(regex) => {
                let segment = regex.segments.get(position)?;
                match &segment.tail {
                    Some(tail) => Outline::Ends(&segment.head, tail),
                    None => Outline::Whole(&segment.head),
                }
            }
        })
    }

    /// Returns whether none, some or all of `paths` match. They have the form of
    /// [`Address::paths`].
    pub fn coverage(&self, paths: &str) -> Coverage {
        match self {
            Self::Exact(text) => compare(&literal_segments(text), Extent::WholePath, paths),
            Self::Prefix(text) => compare(&literal_segments(text), Extent::Prefix, paths),
            Self::Template(template) => compare(&template.segments, Extent::WholePath, paths),
            // An expression that accepts `*` as a segment is taken to accept any segment.
            Self::Regex(regex) if regex.compiled.is_match(paths) => Coverage::All,
            Self::Regex(regex) if may_begin_with(paths, &regex.prefix) => Coverage::Part,
            Self::Regex(_) => Coverage::None,
        }
    }
}

/// The literal parts of a segment.
#[derive(Clone, Copy)]
enum Outline<'p> {
    Whole(&'p str),
    /// The texts before and after a variable part.
    Ends(&'p str, &'p str),
}

impl<'p> Outline<'p> {
    /// False if no segment fits both outlines, in any case.
    fn may_equal(self, other: Self) -> bool {
        if let (Self::Whole(ours), Self::Whole(theirs)) = (self, other) {
            return ours.eq_ignore_ascii_case(theirs);
        }
        let [our_head, our_tail] = self.ends();
        let [their_head, their_tail] = other.ends();
        let mut heads = our_head.iter().zip(their_head);
        let mut tails = our_tail.iter().rev().zip(their_tail.iter().rev());
        heads.all(|(a, b)| a.eq_ignore_ascii_case(b))
            && tails.all(|(a, b)| a.eq_ignore_ascii_case(b))
    }

    fn ends(self) -> [&'p [u8]; 2] {
        match self {
            Self::Whole(text) => [text.as_bytes(); 2],
            Self::Ends(head, tail) => [head.as_bytes(), tail.as_bytes()],
        }
    }
}

fn literal_segments(path: &str) -> Vec<Segment> {
    path.split('/')
        .skip(1)
        .map(|text| Segment::Literal(text.into()))
        .collect()
}

/// True if `paths` have a wildcard, and the text before it does not contradict `prefix`.
fn may_begin_with(paths: &str, prefix: &str) -> bool {
    let Some((start, _)) = paths.split_once('*') else {
        return false;
    };
    // `paths` have no escapes, so only the prefix up to its first escape is comparable.
    let prefix = prefix.bytes().take_while(|byte| *byte != b'%');
    start
        .bytes()
        .zip(prefix)
        .all(|(have, want)| have.eq_ignore_ascii_case(&want))
}

/// How much of a path a pattern must match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    WholePath,
    Prefix,
}

/// Compares `paths` with a pattern, segment by segment.
fn compare(pattern: &[Segment], extent: Extent, paths: &str) -> Coverage {
    let mut segments = paths.split('/').skip(1);
    let mut coverage = Coverage::All;
    for want in pattern {
        match (want, segments.next()) {
            (_, None) | (Segment::Wildcard, Some("")) => return Coverage::None,
            (Segment::Rest, Some(_)) => return coverage,
            (_, Some(have)) if have.starts_with("**") => return Coverage::Part,
            (Segment::Wildcard, Some(_)) => {}
            (Segment::Literal(want), Some(have)) => {
                let want = path::decode_segment(want);
                match have.strip_prefix('*') {
                    // The literal `42:copy` is one of the segments that `*:copy` stands for.
                    Some(verb) if want.ends_with(verb.as_bytes()) => coverage = Coverage::Part,
                    None if *want == *have.as_bytes() => {}
                    _ => return Coverage::None,
                }
            }
        }
    }

    match segments.next() {
        None => coverage,
        Some(_) if extent == Extent::Prefix => coverage,
        Some(have) if have.starts_with("**") => Coverage::Part,
        Some(_) => Coverage::None,
    }
}
