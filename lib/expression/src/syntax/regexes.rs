//! Finds regular expressions without compiling them, so that their memory can be limited first.

use std::borrow::Cow;

use super::lexer::{Kind, Lexer};
use crate::TEXT_MAX;

/// Returns the pattern of each call of `matches` in an expression or a template.
pub fn find_regexes(text: &str) -> Vec<String> {
    text.match_indices("matches")
        .filter_map(|(offset, name)| last_literal(&text[offset + name.len()..]))
        .collect()
}

/// Returns the last literal in the list of arguments with which `text` begins, if it is a string.
fn last_literal(text: &str) -> Option<String> {
    // The name before the arguments may be in backquotes.
    let mut lexer = Lexer::new(text.trim_start_matches('`'));
    let mut depth = 0;
    let mut last = None;
    loop {
        let token = lexer.next().ok().filter(|token| token.end <= TEXT_MAX)?;
        match token.kind {
            Kind::Symbol("(") => depth += 1,
            _ if depth == 0 => return None,
            Kind::Symbol(")") if depth == 1 => return last,
            Kind::Symbol(")") => depth -= 1,
            Kind::Literal(value) => last = value.as_text().map(Cow::into_owned),
            Kind::End => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_found_in_all_forms_of_a_call() {
        let text = r"it's {a.matches (r'\d)') || matches(f('x'), ('\\w'))}, and matches 'y'";
        assert_eq!(find_regexes(text), [r"\d)", r"\w"]);
    }
}
