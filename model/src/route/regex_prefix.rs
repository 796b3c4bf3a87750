//! The literal beginning of a regular expression for paths, which decides its priority.

use regex_syntax::hir::{Class, Hir, HirKind};

/// Returns the text with which all paths of a regex begin, in lower case and without a trailing
/// slash. The regex has the same priority as this prefix. For example, `^/Users/[0-9]+` gives
/// `/users`, and `/` gives the empty string. Anchors, groups and `(?i)` make no difference.
pub fn regex_prefix(regex: &str) -> String {
    let mut prefix = String::new();
    if let Ok(expression) = base::regex::parse(regex) {
        append_beginning(&expression, &mut prefix);
    }
    prefix.trim_end_matches('/').to_owned()
}

/// Appends the literal beginning of an expression. Returns `true` if that is the whole expression.
fn append_beginning(expression: &Hir, prefix: &mut String) -> bool {
    match expression.kind() {
        HirKind::Empty | HirKind::Look(_) => true,
        HirKind::Literal(literal) => {
            prefix.push_str(&String::from_utf8_lossy(&literal.0).to_ascii_lowercase());
            true
        }
        HirKind::Class(class) => {
            let character = only_character(class);
            prefix.extend(character);
            character.is_some()
        }
        HirKind::Capture(capture) => append_beginning(&capture.sub, prefix),
        HirKind::Concat(parts) => {
            for part in parts {
                let is_literal = append_beginning(part, prefix);
                if !is_literal {
                    return false;
                }
            }
            true
        }
        HirKind::Repetition(repetition) => {
            if repetition.min > 0 {
                append_beginning(&repetition.sub, prefix);
            }
            false
        }
        HirKind::Alternation(choices) => {
            let beginnings = choices.iter().map(|choice| {
                let mut beginning = String::new();
                append_beginning(choice, &mut beginning);
                beginning
            });
            prefix.extend(beginnings.reduce(|left, right| common_prefix(&left, &right)));
            false
        }
    }
}

/// Returns `a` for a class such as `[Aa]`. Paths have only ASCII characters, so others don't count.
pub(super) fn only_character(class: &Class) -> Option<char> {
    let mut members = (0..=127)
        .filter(|byte| class_contains(class, *byte))
        .map(|byte| char::from(byte).to_ascii_lowercase());
    let first = members.next()?;
    members.all(|other| other == first).then_some(first)
}

/// True if a character class of a regular expression contains this ASCII character.
pub fn class_contains(class: &Class, byte: u8) -> bool {
    match class {
        Class::Unicode(class) => {
            let character = char::from(byte);
            // The ranges are sorted, so the search can stop early in a large Unicode class.
            class
                .iter()
                .find(|range| range.end() >= character)
                .is_some_and(|range| range.start() <= character)
        }
        Class::Bytes(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&byte)),
    }
}

fn common_prefix(left: &str, right: &str) -> String {
    left.chars()
        .zip(right.chars())
        .take_while(|(a, b)| a == b)
        .map(|(a, _)| a)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_does_not_depend_on_the_spelling_of_a_regex() {
        for (regex, prefix) in [
            ("/admin/.*", "/admin"),
            (r"^^\/admin(/.*)?$", "/admin"),
            ("(?i)/Tasks/.*", "/tasks"),
            ("/[Aa]dmin(/|$).*", "/admin"),
            ("(?<all>/(?:admin)/users)/[0-9]+", "/admin/users"),
            ("^/admin/users$|^/admin/keys/.*", "/admin"),
            ("/api/v[0-9]+/admin", "/api/v"),
            ("/users?", "/user"),
            ("(/admin)+/users", "/admin"),
            ("(/v1)?/admin", ""),
            ("/(admin|shop)/.*", ""),
            (r".*\.css", ""),
            ("(", ""),
        ] {
            assert_eq!(regex_prefix(regex), prefix, "{regex}");
        }
    }
}
