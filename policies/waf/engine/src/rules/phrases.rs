//! Phrase lists for `@pm` and `@pmFromFile`, which match if any phrase occurs, ignoring case.

use std::ops::{ControlFlow, Range};

use super::{error::RuleError, literals::Literals};
use crate::work::{WorkMeter, Yielded};

#[derive(Debug)]
pub(super) struct Phrases {
    pub phrases: Vec<Vec<u8>>,
    searcher: Literals,
}

impl Phrases {
    /// Parses space-separated phrases. `|41 42|` stands for bytes in hexadecimal.
    pub(super) fn parse(text: &str) -> Result<Self, RuleError> {
        let mut phrases = Vec::new();
        let mut phrase = Vec::new();
        for (index, part) in text.split('|').enumerate() {
            let is_between_bars = index % 2 == 1;
            if is_between_bars {
                phrase.extend(parse_hexadecimal(part)?);
                continue;
            }
            for (index, word) in part.split(' ').enumerate() {
                if index > 0 {
                    phrases.push(std::mem::take(&mut phrase));
                }
                phrase.extend(word.bytes());
            }
        }
        phrases.push(phrase);
        Self::new(phrases)
    }

    /// Makes a list from the lines of a file. Lines that begin with `#` are comments.
    pub(super) fn from_lines(lines: &[&[u8]]) -> Result<Self, RuleError> {
        let phrases = lines
            .iter()
            .map(|line| line.trim_ascii())
            .filter(|line| !line.starts_with(b"#"))
            .map(<[u8]>::to_vec)
            .collect();
        Self::new(phrases)
    }

    fn new(mut phrases: Vec<Vec<u8>>) -> Result<Self, RuleError> {
        phrases.retain(|phrase| !phrase.is_empty());
        let searcher = Literals::new(&phrases)
            .map_err(|error| RuleError::new(format!("the phrases are too long: {error}")))?;
        Ok(Self { phrases, searcher })
    }

    /// Returns the phrase that ends first in a value, as ModSecurity does. If the search yields,
    /// `position` is the offset at which it resumes.
    pub(super) fn find(
        &self,
        value: &[u8],
        position: &mut usize,
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        let mut first = None;
        self.searcher.search(value, position, work, |occurrence| {
            first = Some(occurrence.start..occurrence.end);
            ControlFlow::Break(())
        })?;
        let Some(mut first) = first else {
            return Ok(None);
        };

        // Another phrase may lie inside this one, and so end earlier.
        let before_last_byte = value.get(..first.end - 1).unwrap_or_default();
        let mut nested_start = first.start + 1;
        self.searcher.search(
            before_last_byte,
            &mut nested_start,
            &mut WorkMeter::unlimited(),
            |occurrence| {
                if occurrence.end < first.end {
                    first = occurrence.start..occurrence.end;
                }
                ControlFlow::Continue(())
            },
        )?;
        Ok(Some(first))
    }
}

/// Parses `41 42`.
fn parse_hexadecimal(text: &str) -> Result<Vec<u8>, RuleError> {
    text.split_ascii_whitespace()
        .map(|byte| u8::from_str_radix(byte, 16))
        .collect::<Result<Vec<u8>, _>>()
        .map_err(|_| RuleError::new(format!("|{text}| must have bytes such as |41 42|")))
}
