//! Conditions for the path of a request.
//!
//! Other gateways compare prefixes as strings, but Phalanx compares whole segments. The variants
//! of [`Path`] describe the difference:
//!
//! | condition      | `/a` | `/a/b` | `/ab` |
//! |----------------|------|--------|-------|
//! | `Start("/a")`  | yes  | yes    | yes   |
//! | `Below("/a")`  | yes  | yes    | no    |
//! | `Inside("/a")` | no   | yes    | no    |
//! | `Longer("/a")` | no   | no     | yes   |

use base::regex::{Extent, Regex};
use model::route::regex_prefix;
use serde_json::{Value, json};

use crate::{pattern, text::literal};

/// A condition for the normalised path of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Path {
    /// Exactly this path.
    Exact(String),
    /// A string prefix: `/a` also matches `/ab`. [`crate::order`] replaces it with other
    /// conditions.
    Start(String),
    /// This path and everything below it. Has no trailing slash, so an empty string matches all.
    Below(String),
    /// Everything below this path, but not the path itself. In Phalanx, this is also a prefix.
    Inside(String),
    /// The paths that [`Path::Start`] matches but [`Path::Below`] does not: `/ab` for `/a`.
    Longer(String),
    /// A path template of Phalanx.
    Template(String),
    /// A regex that must match the whole path.
    Regex(String),
}

impl Path {
    /// All paths.
    pub(crate) const ANY: Self = Self::Below(String::new());

    /// Creates a condition for all paths that begin with these segments.
    pub(crate) fn below(path: &str) -> Self {
        Self::Below(path.trim_end_matches('/').to_owned())
    }

    /// The path as JSON, or `None` for all paths.
    pub(crate) fn to_json(&self) -> Option<Value> {
        match self {
            Self::Below(path) if path.is_empty() => None,
            Self::Below(path) | Self::Inside(path) | Self::Start(path) => {
                Some(json!({"prefix": path}))
            }
            Self::Exact(path) => Some(json!({"exact": path})),
            Self::Template(path) => Some(json!({"template": path})),
            Self::Longer(_) | Self::Regex(_) => Some(json!({"regex": self.to_regex()})),
        }
    }

    /// Returns an equivalent regex for the whole path.
    pub(crate) fn to_regex(&self) -> String {
        match self {
            Self::Exact(path) => regex::escape(path),
            Self::Start(path) => regex::escape(path) + ".*",
            Self::Below(path) if path.is_empty() => "/.*".to_owned(),
            Self::Below(path) => regex::escape(path) + "(/.*)?",
            Self::Inside(path) => regex::escape(path) + "/.*",
            Self::Longer(path) => regex::escape(path) + "[^/].*",
            Self::Template(template) => template_to_regex(template),
            Self::Regex(pattern) => pattern.clone(),
        }
    }

    /// A condition in the expression language, or `None` for all paths.
    pub(crate) fn to_expression(&self) -> Option<String> {
        // In a comparison, `authorize` takes these characters for a mistake.
        let is_plain = |path: &str| !path.contains(['*', '?', '#', '%', '{', ':', ' ']);
        match self {
            Self::Below(path) if path.is_empty() => None,
            Self::Exact(path) if is_plain(path) => {
                Some(format!("request.path == {}", literal(path)))
            }
            Self::Start(path) if is_plain(path) => {
                Some(format!("request.path.startsWith({})", literal(path)))
            }
            _ => Some(format!(
                "request.path.matches({})",
                literal(&format!("^(?:{})$", self.to_regex()))
            )),
        }
    }

    /// True if this becomes a regex match.
    pub(crate) fn is_regex(&self) -> bool {
        matches!(self, Self::Regex(_) | Self::Longer(_))
    }

    /// True if the path matches.
    pub(crate) fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == path,
            Self::Start(start) => path.starts_with(start),
            Self::Below(start) => path
                .strip_prefix(start)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            Self::Inside(start) => path
                .strip_prefix(start)
                .is_some_and(|rest| rest.starts_with('/')),
            Self::Longer(start) => path
                .strip_prefix(start)
                .is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/')),
            Self::Template(_) | Self::Regex(_) => {
                Regex::new(&self.to_regex(), Extent::Whole).is_ok_and(|regex| regex.is_match(path))
            }
        }
    }

    /// True if every path that matches `other` also matches this condition. False negatives are
    /// possible.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        match self {
            _ if self == other => true,
            Self::Start(start) => other.start().starts_with(start),
            // Such a regex also matches every extension of a matching path.
            Self::Regex(regex) if regex.ends_with(".*") && !regex.contains(['$', '\\']) => {
                self.matches(&other.start())
            }
            _ => false,
        }
    }

    /// Returns a literal prefix of all matching paths.
    pub(crate) fn start(&self) -> String {
        match self {
            Self::Exact(path) | Self::Start(path) | Self::Below(path) | Self::Longer(path) => {
                path.clone()
            }
            Self::Inside(path) => format!("{path}/"),
            Self::Template(path) => path.split('{').next().unwrap_or_default().to_owned(),
            Self::Regex(pattern) => pattern::literal_start(pattern),
        }
    }

    /// Like [`Path::start`], but faster, and possibly shorter.
    pub(crate) fn plain_start(&self) -> &str {
        match self {
            Self::Exact(path)
            | Self::Start(path)
            | Self::Below(path)
            | Self::Inside(path)
            | Self::Longer(path) => path,
            Self::Template(path) => path.split('{').next().unwrap_or_default(),
            Self::Regex(pattern) => pattern::plain_start(pattern),
        }
    }

    /// False if no path matches both conditions. False positives are possible.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        // Decide most pairs without parsing a regex.
        let left = self.plain_start();
        let right = other.plain_start();
        if !left.starts_with(right) && !right.starts_with(left) {
            return false;
        }

        match (self, other) {
            (Self::Exact(path), condition) | (condition, Self::Exact(path)) => {
                condition.matches(path)
            }
            (Self::Below(left) | Self::Inside(left), Self::Below(right) | Self::Inside(right)) => {
                Self::Below(left.clone()).matches(right) || Self::Below(right.clone()).matches(left)
            }
            (Self::Longer(longer), Self::Below(below) | Self::Inside(below))
            | (Self::Below(below) | Self::Inside(below), Self::Longer(longer)) => {
                // For `Longer("/a")`, these are prefixes such as `/ab` and `/`, but not `/a`
                // itself.
                let contains_prefix = Self::Longer(longer.clone()).matches(below);
                let is_within_prefix =
                    Self::Below(below.clone()).matches(longer) && below != longer;
                is_within_prefix || contains_prefix
            }
            _ => {
                let left = self.start();
                let right = other.start();
                left.starts_with(&right) || right.starts_with(&left)
            }
        }
    }

    /// Returns the precedence of this condition in Phalanx routing. Higher ranks win.
    pub(crate) fn rank(&self) -> Rank {
        match self {
            Self::Exact(_) => Rank::Exact,
            Self::Template(_) => Rank::Template,
            Self::Below(path) | Self::Inside(path) | Self::Start(path) => Rank::Prefix {
                len: path.len(),
                is_regex: false,
            },
            Self::Longer(_) | Self::Regex(_) => Rank::Prefix {
                len: regex_prefix(&self.to_regex()).len(),
                is_regex: true,
            },
        }
    }
}

/// Converts a path template to a regex: `/a/{id}/{rest...}` becomes `/a/[^/]+/.*`.
fn template_to_regex(template: &str) -> String {
    let segments: Vec<String> = template
        .split('/')
        .map(|segment| match segment.strip_prefix('{') {
            Some(variable) if variable.ends_with("...}") => ".*".to_owned(),
            Some(_) => "[^/]+".to_owned(),
            None => regex::escape(segment),
        })
        .collect();
    segments.join("/")
}

/// The precedence of a path condition, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// A prefix, or a regex with a literal beginning, of this length in bytes.
    Prefix {
        len: usize,
        is_regex: bool,
    },
    Template,
    Exact,
}

impl Rank {
    /// The rank of a regex without a literal beginning. Only the prefix `/` ranks lower.
    pub(crate) const LOWEST_REGEX: Self = Self::Prefix {
        len: 0,
        is_regex: true,
    };
}

/// True if path normalization leaves this path unchanged.
pub(crate) fn is_normal(path: &str) -> bool {
    let has_plain_chars = path
        .chars()
        .all(|char| char.is_ascii_graphic() && !"?#\\\"<>^`|".contains(char));
    let has_redundant_segment =
        path.contains("//") || path.split('/').any(|segment| matches!(segment, "." | ".."));
    path.starts_with('/') && has_plain_chars && !has_redundant_segment
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn path() -> impl Strategy<Value = Path> {
        let text = || "(/[ab]{1,2}){1,2}";
        prop_oneof![
            text().prop_map(Path::Exact),
            text().prop_map(Path::Below),
            text().prop_map(Path::Inside),
            text().prop_map(Path::Longer),
            text().prop_map(Path::Start),
            Just(Path::ANY),
            text().prop_map(|path| Path::Regex(path + ".*")),
            text().prop_map(|path| Path::Template(path + "/{id}")),
        ]
    }

    proptest! {
        #[test]
        fn paths_that_fit_both_conditions_overlap(
            one in path(),
            other in path(),
            text in "(/[ab]{1,3}){1,3}/?",
        ) {
            if one.matches(&text) && other.matches(&text) {
                prop_assert!(one.may_overlap(&other), "{:?} {:?} {}", one, other, text);
            }
            let regex = regex::Regex::new(&format!(r"\A(?:{})\z", one.to_regex())).unwrap();
            prop_assert_eq!(
                regex.is_match(&text),
                one.matches(&text),
                "{:?} {}",
                one,
                text
            );
        }
    }
}
