//! Hints for unknown names. Most are unquoted strings, or names with a hyphen.

use super::{Compiler, Embedding};
use crate::{Name, failure::Span, suggest::nearest};

impl Compiler<'_> {
    /// Describes an unknown name, and suggests a similar one.
    pub(super) fn unknown_name(&self, name: &str, at: Span) -> String {
        let before = &self.text[..at.start.into()];
        let after = &self.text[at.end.into()..];
        let start = before.trim_end_matches(is_in_word).len();
        let end = self.text.len() - after.trim_start_matches(is_in_word).len();

        // The whole word, such as `first-name`, which the parser reads as a subtraction.
        let word = &self.text[start..end];
        if let Some(object) = before[..start].strip_suffix('.')
            && word.contains('-')
        {
            let object = &object[object
                .rfind(|own| !is_in_word(own) && own != '.')
                .map_or(0, |at| at + 1)..];
            return format!("names with a hyphen need brackets: write {object}['{word}']");
        }

        let names = self.scope.names();
        let roots = names.iter().map(Name::root);
        // A bare `id` is more often a variable of the path than the id of the request.
        let is_member =
            |full: &&str| full.rsplit('.').next() == Some(name) && *full != "request.id";
        let member = names.iter().map(Name::as_str).find(is_member);
        if let Some(meant) = nearest(name, self.variables.iter().copied().chain(roots)).or(member) {
            return format!("unknown name `{name}`; did you mean `{meant}`?");
        }

        let has_member = after.starts_with(['.', '[']);
        if self.embedding == Embedding::Field && !has_member {
            return if looks_like_unquoted_string(self.text) && self.names.is_empty() {
                format!("unknown name `{}`; {}", self.text, quoting_hint(self.text))
            } else {
                format!("unknown name `{word}`; a text needs quotes: '{word}'")
            };
        }
        if !has_member && names.iter().any(|known| known.as_str() == "request.params") {
            return format!(
                "unknown name `{name}`; for a variable of the path, write request.params.{name}; \
                 {}",
                self.known_names()
            );
        }
        format!("unknown name `{name}`; {}", self.known_names())
    }

    /// Lists the names that can be used here.
    fn known_names(&self) -> String {
        let mut known: Vec<&str> = Vec::new();
        for name in self
            .variables
            .iter()
            .copied()
            .chain(self.scope.names().iter().map(Name::root))
        {
            if !known.contains(&name) {
                known.push(name);
            }
        }
        if known.is_empty() {
            "no names are known here".to_owned()
        } else {
            format!("known here: {}", known.join(", "))
        }
    }
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '-')
}

/// True if an expression looks like an unquoted string, such as `blue pen` or `application/json`.
pub(crate) fn looks_like_unquoted_string(text: &str) -> bool {
    text.starts_with(char::is_alphabetic)
        && text.chars().all(|own| {
            is_in_word(own) || matches!(own, ' ' | '.' | '/' | ':' | ',' | ';' | '+' | '@' | '!')
        })
}

/// Returns a hint on how to quote a string. YAML strips the outer quotes.
pub(crate) fn quoting_hint(text: &str) -> String {
    format!("a text needs two pairs of quotes in YAML: \"'{text}'\"")
}
