//! Compares a pattern with the other spellings of its paths: in another case, and with or without a
//! slash at the end. Express, ASP.NET and others serve the same page for all of them.

use std::ops::Range;

use base::regex::{Extent, Regex};
use model::route::{regex_prefix, regex_segments};

use super::{PathPattern, PathRegex};
use crate::message::path;

impl PathPattern {
    /// Returns the path, the prefix without trailing slash, the template or the regex.
    pub fn text(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
            Self::Template(template) => &template.text,
            Self::Regex(regex) => regex.compiled.as_str(),
        }
    }

    /// True if the pattern may match a path, but not the same path in lower case.
    pub fn has_capitals(&self) -> bool {
        match self {
            Self::Template(_) => self.literals().into_iter().any(path::has_capitals),
            _ => path::has_capitals(self.text()),
        }
    }

    /// True if only classes have capitals, as in `/orders/[A-Z0-9]+`.
    pub fn has_capitals_only_in_classes(&self) -> bool {
        matches!(self, Self::Regex(_))
            && self.has_capitals()
            && !literal_characters(self.text()).any(|letter| letter.is_ascii_uppercase())
    }

    /// Returns the number of segments with a literal word: 1 for `/users/{id}`.
    pub fn word_count(&self) -> usize {
        let mut count = 0;
        let mut is_counted = false;
        for character in literal_characters(self.text()) {
            if character == '/' {
                is_counted = false;
            } else if character.is_ascii_alphabetic() && !is_counted {
                is_counted = true;
                count += 1;
            }
        }
        count
    }

    /// True if the pattern itself ends with a slash.
    pub fn ends_with_slash(&self) -> bool {
        self.text().trim_end_matches('$').ends_with('/')
    }

    /// True if the pattern may name paths that end with a slash, as `/admin/` and `/admin/.*` do.
    pub fn names_final_slash(&self) -> bool {
        let text = self.text().trim_end_matches('$');
        let may_end_with_slash = match self {
            Self::Prefix(_) => false,
            Self::Exact(_) | Self::Template(_) => text.ends_with('/') || text.ends_with("...}"),
            Self::Regex(_) => !text.ends_with(|last: char| last.is_ascii_alphanumeric()),
        };
        may_end_with_slash && names_word(text)
    }

    /// Like [`Self::matches`], for a target that ignores case.
    pub fn matches_any_case(&self, path: &str) -> bool {
        match self {
            Self::Exact(expected) => expected.eq_ignore_ascii_case(path),
            Self::Prefix(expected) => {
                path.split_at_checked(expected.len())
                    .is_some_and(|(start, rest)| {
                        expected.eq_ignore_ascii_case(start)
                            && (rest.is_empty() || rest.starts_with('/'))
                    })
            }
            Self::Template(template) => template.matches(path, str::eq_ignore_ascii_case),
            Self::Regex(regex) => regex
                .try_cases(path, |regex, path| regex.is_match(path).then_some(()))
                .is_some(),
        }
    }

    /// Returns a path in the pattern's own spelling. Only its literal segments and its last slash
    /// change. Returns `None` if that is not enough, as for a regex with capitals after a class.
    pub fn proper_spelling(&self, path: &str) -> Option<String> {
        let mut own_segments = self.text().trim_start_matches('^').split('/');
        let segments = path.split('/').map(|segment| {
            own_segments
                .next()
                .filter(|own| own.eq_ignore_ascii_case(segment))
                .unwrap_or(segment)
        });
        let respelled = segments.collect::<Vec<_>>().join("/");
        let toggled = path::toggle_final_slash(&respelled);
        [respelled]
            .into_iter()
            .chain(toggled)
            .find(|path| self.matches(&path::equivalent(path)))
    }

    /// True if the patterns differ in case, and in nothing else.
    pub fn is_respelling_of(&self, other: &Self) -> bool {
        if self.shape() != other.shape() {
            return false;
        }
        let [ours, theirs] = [self, other].map(|pattern| match pattern {
            Self::Template(_) => pattern.literals().join("/"),
            _ => pattern.text().to_owned(),
        });
        ours != theirs && ours.eq_ignore_ascii_case(&theirs)
    }
}

impl PathRegex {
    pub(super) fn new(compiled: Regex) -> Self {
        let text = compiled.as_str();
        // Without a word, as in `/[A-Z]{2}/.*`, the capitals are what the regex is about.
        let any_case = if path::has_capitals(text) && names_word(text) {
            // The checks refuse a regex for which this fails.
            Regex::new(&format!("(?i){text}"), Extent::Whole).ok()
        } else {
            None
        };
        Self {
            prefix: regex_prefix(text).into(),
            segments: regex_segments(text).into(),
            compiled,
            any_case,
        }
    }

    /// Returns the position of a group in a path that matches in some spelling.
    pub(super) fn capture(&self, path: &str, number: usize) -> Option<Range<usize>> {
        let capture = |regex: &Regex, path: &str| regex.capture(path, number);
        let range = self
            .try_cases(path, capture)
            .or_else(|| self.try_cases(&path::toggle_final_slash(path)?, capture))
            .or_else(|| path::stems(path).find_map(|stem| self.try_cases(stem, capture)))?;
        Some(range.start.min(path.len())..range.end.min(path.len()))
    }

    /// Returns the first result of a search: as written, in any case, or in the lower case path.
    fn try_cases<T>(&self, path: &str, search: impl Fn(&Regex, &str) -> Option<T>) -> Option<T> {
        search(&self.compiled, path)
            .or_else(|| search(self.any_case.as_ref()?, path))
            .or_else(|| search(&self.compiled, &path::to_lower_case(path)?))
    }
}

fn names_word(text: &str) -> bool {
    literal_characters(text).any(|character| character.is_ascii_alphabetic())
}

/// Returns the characters of a regex or template outside of classes, escapes, flags and names.
fn literal_characters(text: &str) -> impl Iterator<Item = char> {
    let mut characters = text.chars();
    std::iter::from_fn(move || {
        loop {
            match characters.next()? {
                '\\' => characters.next(),
                '[' => characters.find(|end| *end == ']'),
                '{' => characters.find(|end| *end == '}'),
                '(' if characters.as_str().starts_with('?') => {
                    characters.find(|end| matches!(end, ')' | ':' | '>'))
                }
                character => return Some(character),
            };
        }
    })
}
