//! Splits a rule file into directives.

use std::sync::Arc;

use super::{
    budget::Budget,
    problem::{Problem, SourceLocation},
};

/// The maximum length of a directive, with its continued lines. Parsing a regular expression takes
/// some 200 times its size.
const DIRECTIVE_BYTES_MAX: usize = 128 << 10;
/// The cost of a directive, and of each of its bytes.
const DIRECTIVE_COST: usize = 4 << 10;
const BYTE_COST: usize = 32;

/// One directive, such as `SecRule ARGS "@rx a" "id:1"`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Directive {
    pub location: SourceLocation,
    pub name: String,
    /// Without their quotes.
    pub arguments: Vec<String>,
}

/// Splits a file into its directives. A line that ends with `\` continues on the next line, and a
/// line that begins with `#` is a comment.
pub(super) fn directives(
    file: &str,
    text: &str,
    budget: &Budget,
) -> Result<Vec<Directive>, Vec<Problem>> {
    let file: Arc<str> = file.into();
    let mut directives = Vec::new();
    let mut problems = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((line, first)) = lines.next() {
        if first.trim_start().starts_with('#') || first.trim_start().is_empty() {
            continue;
        }
        let mut text = String::new();
        let mut part = first;
        while let Some(start) = part.strip_suffix('\\') {
            text.push_str(start);
            part = lines.next().map_or("", |(_, next)| next);
        }
        text.push_str(part);

        let location = SourceLocation {
            file: file.clone(),
            line,
        };
        budget
            .spend(DIRECTIVE_COST + text.len() * BYTE_COST)
            .map_err(|problem| vec![problem.at(&location)])?;
        match split(&text) {
            Ok(words) => {
                let mut words = words.into_iter();
                if let Some(name) = words.next() {
                    directives.push(Directive {
                        location,
                        name,
                        arguments: words.collect(),
                    });
                }
            }
            Err(problem) => problems.push(problem.at(&location)),
        }
    }

    if problems.is_empty() {
        Ok(directives)
    } else {
        Err(problems)
    }
}

/// Splits a line at spaces. A quoted word may contain spaces and backslash-escaped quotes.
fn split(text: &str) -> Result<Vec<String>, Problem> {
    if text.len() > DIRECTIVE_BYTES_MAX {
        return Err(Problem::new(
            "the directive is longer than 128 KiB; split it into several rules",
        ));
    }

    let mut words = Vec::new();
    let mut rest = text.trim();
    while let Some(first) = rest.chars().next() {
        if !matches!(first, '"' | '\'') {
            let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            words.push(word.to_owned());
            rest = after.trim_start();
            continue;
        }

        let mut word = String::new();
        let mut characters = rest.char_indices().skip(1).peekable();
        let end = loop {
            match characters.next() {
                None => {
                    let begin: String = rest.chars().take(30).collect();
                    return Err(Problem::new(format!(
                        "the text that begins with {begin} has no closing quote"
                    )));
                }
                Some((_, '\\')) if characters.next_if(|(_, next)| *next == first).is_some() => {
                    word.push(first)
                }
                Some((at, character)) if character == first => break at + 1,
                Some((_, character)) => word.push(character),
            }
        };
        words.push(word);
        rest = rest.get(end..).unwrap_or_default().trim_start();
    }
    Ok(words)
}
