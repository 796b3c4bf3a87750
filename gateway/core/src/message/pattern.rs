//! Compiled path patterns.
//!
//! A pattern consists of a [`Shape`] and literals. `/users/{id}` and `/orders/{id}` have the same
//! shape (a literal, then a wildcard), and differ in their literals. The router needs one look-up
//! for each shape, instead of trying every pattern.

mod coverage;
mod regex_shape;
mod spelling;

use std::{borrow::Cow, cmp::Reverse, fmt};

use base::regex::Regex;
use compact_str::CompactString;
use model::{
    route::{PathMatch, RegexSegment},
    template,
};

pub use self::{
    coverage::{Address, Coverage},
    regex_shape::RegexShape,
};
use super::matcher;
use crate::{
    message::path::{self, RawPath},
    support::violations::Violations,
};

/// The maximum number of segments of a prefix or template. With two bits for each segment, and two
/// zero bits that end the list, the shape of a template fits in 128 bits.
pub const SEGMENTS_MAX: usize = 63;

/// A condition for the normalised path. Short strings are stored inline, because a look-up among
/// 100,000 routes usually misses the CPU cache.
#[derive(Debug)]
pub enum PathPattern {
    /// The path must equal this string.
    Exact(CompactString),
    /// The path must begin with these segments. Has no trailing slash, so `/` is the empty string.
    Prefix(CompactString),
    /// The path must match these segments and wildcards.
    Template(Box<Template>),
    /// The complete path must match this regular expression.
    Regex(Box<PathRegex>),
}

/// A regular expression for the complete path.
#[derive(Debug)]
pub struct PathRegex {
    compiled: Regex,
    /// The same with `(?i)`, if it has words and capitals.
    any_case: Option<Regex>,
    /// The literal beginning, as returned by [`model::route::regex_prefix`].
    prefix: Box<str>,
    /// The first segments, as returned by [`model::route::regex_segments`].
    segments: Box<[RegexSegment]>,
}

/// The segments of a template.
#[derive(Debug)]
pub struct Template {
    /// The template as configured, with the names of its variables.
    text: Box<str>,
    segments: Box<[Segment]>,
}

#[derive(Debug, PartialEq, Eq)]
enum Segment {
    /// Exactly this string.
    Literal(Box<str>),
    /// Any non-empty segment.
    Wildcard,
    /// The rest of the path, which is at least the slash before it. Only valid as the last segment.
    Rest,
}

/// The shape of a pattern. The router finds all patterns of a shape with one look-up. The order of
/// shapes is their precedence, highest first, except that [`PathPattern::rank`] puts regular
/// expressions among the prefixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// The exact path.
    Exact,
    /// The positions of literals and wildcards in a template. Each segment has two bits, from the
    /// left: 1 is a literal, 2 a wildcard, 3 the rest. So `/users/{id}` is `01 10 00 …`, and among
    /// templates that match the same path, the one with earlier literals comes first.
    ///
    /// This is a number in big-endian bytes, because the alignment of `u128` would double the size
    /// of a shape.
    Template([u8; 16]),
    /// [`SEGMENTS_MAX`] minus the number of segments in the prefix, so that longer prefixes come
    /// first.
    Prefix(u8),
    /// The positions of the literals in a regular expression.
    Regex(RegexShape),
}

impl Shape {
    /// The [kind](Self::kinds) of a literal segment.
    pub const LITERAL: u8 = 1;
    /// The kind of a variable for one segment.
    pub const WILDCARD: u8 = 2;
    /// The kind of a variable for all remaining segments.
    pub const REST: u8 = 3;

    /// Returns the shape of a prefix with this many segments.
    pub(crate) fn prefix(depth: usize) -> Self {
        Self::Prefix(u8::try_from(SEGMENTS_MAX.saturating_sub(depth)).unwrap_or(0))
    }

    /// Returns the kind of each segment in a template's shape.
    pub fn kinds(code: [u8; 16]) -> impl Iterator<Item = u8> {
        let code = u128::from_be_bytes(code);
        (0..=SEGMENTS_MAX)
            .map(move |position| ((code >> kind_shift(position)) & 0b11) as u8)
            // The bits after the last segment are zero.
            .take_while(|kind| *kind != 0)
    }
}

/// Returns the offset of the two bits of a segment in the code of a [`Shape::Template`].
const fn kind_shift(position: usize) -> usize {
    2 * (SEGMENTS_MAX - position)
}

impl PathPattern {
    /// Matches every path.
    pub const ANY: Self = Self::Prefix(CompactString::const_new(""));

    /// Compiles a condition. `is_raw` is true for a route with `raw_path`.
    pub fn compile(
        spec: Option<&PathMatch>,
        is_raw: bool,
        config_path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let (field, parsed) = match spec {
            None => return Some(Self::ANY),
            Some(PathMatch::Exact(text)) => ("exact", Self::parse_exact(text, is_raw)),
            Some(PathMatch::Prefix(text)) => ("prefix", Self::parse_prefix(text, is_raw)),
            Some(PathMatch::Template(text)) => ("template", Self::parse_template(text, is_raw)),
            Some(PathMatch::Regex(text)) => {
                let compiled = matcher::regex(text, &format!("{config_path}.regex"), violations)?;
                return Some(Self::Regex(Box::new(PathRegex::new(compiled))));
            }
        };
        match parsed {
            Ok(pattern) => Some(pattern),
            Err(message) => {
                violations.add(format!("{config_path}.{field}"), message);
                None
            }
        }
    }

    fn parse_exact(text: &str, is_raw: bool) -> Result<Self, String> {
        let normal = comparable_form(text, is_raw).map_err(|error| error.to_string())?;
        Ok(Self::Exact(CompactString::from(&*normal)))
    }

    fn parse_prefix(text: &str, is_raw: bool) -> Result<Self, String> {
        let normal = comparable_form(text, is_raw).map_err(|error| error.to_string())?;
        let prefix = normal.strip_suffix('/').unwrap_or(&normal);
        if depth(prefix) > SEGMENTS_MAX {
            return Err(format!("has more than {SEGMENTS_MAX} segments"));
        }
        Ok(Self::Prefix(CompactString::from(prefix)))
    }

    fn parse_template(text: &str, is_raw: bool) -> Result<Self, String> {
        let template = Template::parse(text, is_raw)?;
        Ok(Self::Template(Box::new(template)))
    }

    /// Returns the shape by which the router finds this pattern.
    pub fn shape(&self) -> Shape {
        match self {
            Self::Exact(_) => Shape::Exact,
            Self::Template(template) => Shape::Template(template.code()),
            Self::Prefix(prefix) => Shape::prefix(depth(prefix)),
            Self::Regex(regex) => Shape::Regex(RegexShape::new(regex)),
        }
    }

    /// Returns the rank among patterns that match the same path. The lowest rank wins. A regular
    /// expression ranks like a prefix of its literal beginning. In a tie, the longest expression
    /// comes first, and the prefix last.
    pub fn rank(&self) -> impl Ord + use<> {
        // All prefixes and regular expressions get the same shape here, so their lengths decide.
        let shared_shape = Shape::prefix(0);
        let (shape, prefix_len, regex_len) = match self {
            Self::Exact(_) | Self::Template(_) => (self.shape(), 0, 0),
            Self::Prefix(prefix) => (shared_shape, prefix.len(), 0),
            Self::Regex(regex) => (
                shared_shape,
                regex.prefix.len(),
                regex.compiled.as_str().len(),
            ),
        };
        (shape, Reverse(prefix_len), Reverse(regex_len))
    }

    /// Returns the literals, which are the look-up key among patterns with the same shape.
    pub fn literals(&self) -> Vec<&str> {
        match self {
            Self::Exact(text) | Self::Prefix(text) => vec![text],
            Self::Template(template) => template
                .segments
                .iter()
                .filter_map(Segment::literal)
                .collect(),
            Self::Regex(regex) => RegexShape::literals(regex),
        }
    }

    /// True if the text of the pattern contains this character.
    pub fn contains(&self, character: char) -> bool {
        match self {
            Self::Regex(regex) => regex.compiled.as_str().contains(character),
            _ => self.literals().iter().any(|text| text.contains(character)),
        }
    }

    /// True if the normalised path matches.
    pub fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(expected) => expected == path,
            Self::Prefix(expected) => path
                .strip_prefix(expected.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            Self::Template(template) => template.matches(path, str::eq),
            Self::Regex(regex) => regex.compiled.is_match(path),
        }
    }

    /// Returns the still percent-encoded value of a variable in a matching path. The variables of a
    /// regular expression are its named and numbered groups.
    pub fn variable<'p>(&self, name: &str, path: &'p str) -> Option<&'p str> {
        match self {
            Self::Template(template) => template::variables(&template.text)
                .find(|variable| variable.name == name)?
                .find(path),
            Self::Regex(regex) => capture_group(regex, name, path),
            Self::Exact(_) | Self::Prefix(_) => None,
        }
    }

    /// Returns the names and values of all variables for a matching path.
    pub fn variables<'s, 'p>(&'s self, path: &'p str) -> Vec<(Cow<'s, str>, &'p str)> {
        match self {
            Self::Template(template) => template::variables(&template.text)
                .filter_map(|variable| Some((Cow::Borrowed(variable.name), variable.find(path)?)))
                .collect(),
            Self::Regex(regex) => {
                let mut variables = Vec::new();
                // Group 0 is the whole match.
                for (number, name) in regex.compiled.capture_names().enumerate().skip(1) {
                    let name = match name {
                        Some(name) => Cow::Borrowed(name),
                        None => Cow::Owned(number.to_string()),
                    };
                    if let Some(value) = self.variable(&name, path) {
                        variables.push((name, value));
                    }
                }
                variables
            }
            Self::Exact(_) | Self::Prefix(_) => Vec::new(),
        }
    }

    /// Returns the prefix without trailing slash, or `None` for other patterns.
    pub fn prefix(&self) -> Option<&str> {
        if let Self::Prefix(prefix) = self {
            Some(prefix)
        } else {
            None
        }
    }

    /// Returns the first literal segment, to find similar patterns for an explanation.
    pub fn first_segment(&self) -> Option<&str> {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text.split('/').nth(1),
            Self::Template(template) => template.segments.first().and_then(Segment::literal),
            Self::Regex(regex) => regex.prefix.split('/').nth(1),
        }
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(text) => write!(f, "exact {text}"),
            Self::Prefix(text) if text.is_empty() => f.write_str("prefix /"),
            Self::Prefix(text) => write!(f, "prefix {text}"),
            Self::Template(template) => write!(f, "template {}", template.text),
            Self::Regex(regex) => write!(f, "regex {}", regex.compiled.as_str()),
        }
    }
}

impl Segment {
    /// Parses a literal segment of a template, which is normalised as a path of one segment.
    fn parse_literal(literal: &str, is_last: bool, is_raw: bool) -> Result<Self, String> {
        let as_path = format!("/{literal}");
        let normal = comparable_form(&as_path, is_raw).map_err(|error| error.to_string())?;

        // An empty last segment is a trailing slash, which is valid.
        let is_empty_inner_segment = normal == "/" && !is_last;
        if is_empty_inner_segment || matches!(literal, "." | "..") {
            return Err("has empty or dot segments".to_owned());
        }
        let without_slash = &normal[1..];
        Ok(Self::Literal(without_slash.into()))
    }

    fn literal(&self) -> Option<&str> {
        if let Self::Literal(text) = self {
            Some(text)
        } else {
            None
        }
    }
}

impl Template {
    fn parse(text: &str, is_raw: bool) -> Result<Self, String> {
        let parts = template::parse(text).map_err(|error| error.to_string())?;
        if parts.len() > SEGMENTS_MAX {
            return Err(format!("has more than {SEGMENTS_MAX} segments"));
        }

        let mut segments = Vec::with_capacity(parts.len());
        for (index, part) in parts.iter().enumerate() {
            segments.push(match part {
                template::Segment::Variable(_) => Segment::Wildcard,
                template::Segment::Rest(_) => Segment::Rest,
                template::Segment::Literal(literal) => {
                    let is_last = index + 1 == parts.len();
                    Segment::parse_literal(literal, is_last, is_raw)?
                }
            });
        }

        Ok(Self {
            text: text.into(),
            segments: segments.into(),
        })
    }

    /// Returns the code for [`Shape::Template`].
    fn code(&self) -> [u8; 16] {
        let mut code = 0_u128;
        for (position, segment) in self.segments.iter().enumerate() {
            let kind = match segment {
                Segment::Literal(_) => Shape::LITERAL,
                Segment::Wildcard => Shape::WILDCARD,
                Segment::Rest => Shape::REST,
            };
            code |= u128::from(kind) << kind_shift(position);
        }
        code.to_be_bytes()
    }

    fn matches(&self, path: &str, is_equal: impl Fn(&str, &str) -> bool) -> bool {
        let mut path_segments = path.split('/').skip(1);
        for segment in &self.segments {
            match (segment, path_segments.next()) {
                (Segment::Literal(expected), Some(actual)) if is_equal(expected, actual) => {}
                (Segment::Wildcard, Some(actual)) if !actual.is_empty() => {}
                (Segment::Rest, Some(_)) => return true,
                _ => return false,
            }
        }
        path_segments.next().is_none()
    }
}

/// Returns the capture of the group with this name or number. The capture is empty if the group did
/// not participate in the match.
fn capture_group<'p>(regex: &PathRegex, name: &str, path: &'p str) -> Option<&'p str> {
    let named = regex
        .compiled
        .capture_names()
        .position(|group| group == Some(name));
    let number = named.or_else(|| name.parse().ok())?;

    // A route with `raw_path` was chosen by the equivalent path, in which the groups can differ.
    let equivalent = path::equivalent(path);
    let capture = regex.capture(&equivalent, number)?;
    if equivalent.len() == path.len() {
        // No escape was decoded, so the positions are the same in both forms.
        return path.get(capture);
    }
    let start = path::original_position(path, capture.start);
    let end = path::original_position(path, capture.end);
    path.get(start..end)
}

/// Returns a path in the form in which paths of requests are compared.
fn comparable_form(path: &str, is_raw: bool) -> Result<Cow<'_, str>, path::BadPath> {
    if is_raw {
        RawPath::read(path).map(|path| path.equivalent.into())
    } else {
        path::normalise(path)
    }
}

/// Returns the number of segments in a prefix without trailing slash.
fn depth(prefix: &str) -> usize {
    prefix.bytes().filter(|byte| *byte == b'/').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> Result<PathPattern, String> {
        let mut violations = Violations::default();
        let spec = serde_json::from_str(text).unwrap();
        PathPattern::compile(Some(&spec), false, "p", &mut violations)
            .ok_or_else(|| violations.into_vec().remove(0).to_string())
    }

    #[test]
    fn each_kind_of_pattern_matches_the_right_paths() {
        for (text, takes, rejects) in [
            (
                r#"{"exact":"/a/%7eb"}"#,
                &["/a/~b"][..],
                &["/a/~b/", "/a"][..],
            ),
            (
                r#"{"prefix":"/a"}"#,
                &["/a", "/a/", "/a/b"],
                &["/ab", "/", "/b/a"],
            ),
            (r#"{"prefix":"/a/"}"#, &["/a", "/a/", "/a/b"], &["/ab"]),
            (r#"{"prefix":"/"}"#, &["/", "/x"], &[]),
            (
                r#"{"template":"/a/{id}"}"#,
                &["/a/1"],
                &["/a", "/a/", "/a/1/", "/a/1/2", "/b/1"],
            ),
            (
                r#"{"template":"/a/{id}/b"}"#,
                &["/a/1/b"],
                &["/a/1", "/a//b"],
            ),
            (
                r#"{"template":"/a/{rest...}"}"#,
                &["/a/", "/a/1", "/a/1/2/"],
                &["/a", "/b/1"],
            ),
            (r#"{"template":"/a/{id}/"}"#, &["/a/1/"], &["/a/1"]),
            (
                r#"{"regex":"/v[0-9]+/.*"}"#,
                &["/v1/", "/v22/x"],
                &["/a/v1/", "/v1"],
            ),
            (r#"{"regex":"/a|/b"}"#, &["/a", "/b"], &["/ab", "/x/b"]),
        ] {
            let pattern = pattern(text).unwrap();
            for path in takes {
                assert!(pattern.matches(path), "{text} {path}");
            }
            for path in rejects {
                assert!(!pattern.matches(path), "{text} {path}");
            }
        }
    }

    #[test]
    fn variables_are_parts_of_the_path() {
        let pattern = pattern(r#"{"template":"/a/{id}/{rest...}"}"#).unwrap();
        let variable = |name| pattern.variable(name, "/a/7/b/c%20d");
        assert_eq!(
            [variable("id"), variable("rest"), variable("a")],
            [Some("7"), Some("b/c%20d"), None]
        );
        let pattern = self::pattern(r#"{"regex":"/a/(?<id>[0-9]+)/(.*)"}"#).unwrap();
        assert_eq!(
            pattern.variables("/a/7/b/c"),
            [("id".into(), "7"), ("2".into(), "b/c")],
            "groups have a name or a number"
        );
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for text in [
            r#"{"exact":"a"}"#,
            r#"{"prefix":"/a%2fb"}"#,
            r#"{"template":"a"}"#,
            r#"{"template":"/a/{id}.json"}"#,
            r#"{"template":"/{rest...}/a"}"#,
            r#"{"template":"/{a}/{a}"}"#,
            r#"{"template":"/a//b"}"#,
            r#"{"template":"/a/../b"}"#,
            r#"{"template":"/{}"}"#,
            r#"{"regex":"("}"#,
        ] {
            assert!(pattern(text).unwrap_err().starts_with("p."), "{text}");
        }
        assert!(pattern(&format!(r#"{{"prefix":"{}"}}"#, "/a".repeat(63))).is_ok());
        assert!(pattern(&format!(r#"{{"prefix":"{}"}}"#, "/a".repeat(64))).is_err());
        assert!(pattern(&format!(r#"{{"template":"{}"}}"#, "/a".repeat(64))).is_err());
    }

    #[test]
    fn shapes_are_ordered_by_precedence() {
        let shapes: Vec<Shape> = [
            r#"{"exact":"/a"}"#,
            r#"{"template":"/a/b"}"#,
            r#"{"template":"/a/{x}"}"#,
            r#"{"template":"/a/{x...}"}"#,
            r#"{"template":"/{x}/b"}"#,
            r#"{"prefix":"/a/b"}"#,
            r#"{"prefix":"/a"}"#,
            r#"{"prefix":"/"}"#,
        ]
        .iter()
        .map(|text| pattern(text).unwrap().shape())
        .collect();
        assert!(shapes.is_sorted_by(|a, b| a < b), "{shapes:?}");
    }
}
