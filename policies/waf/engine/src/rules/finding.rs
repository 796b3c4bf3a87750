//! The results of an inspection.

use std::sync::Arc;

/// The maximum number of findings stored per request. Further ones still add to the score.
pub const FINDINGS_MAX: usize = 100;
/// The maximum size of a value excerpt in a finding, in bytes.
pub const VALUE_MAX: usize = 200;
/// The maximum length of a name in a finding, in bytes.
const NAME_BYTES_MAX: usize = 100;

/// A rule that matched a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The id of the rule.
    pub rule: u32,
    /// The value, written as in exceptions: `ARGS:comment`. Empty if the rule didn't look at a
    /// value of the request.
    pub target: String,
    /// The start of the value. For a built-in rule, the part around the match.
    pub value: Vec<u8>,
    /// The start of the part that matched, after transformations.
    pub matched: Vec<u8>,
    /// The points that the rule adds to the score of the request.
    pub score: i64,
    /// The rule's `msg`, with its macros expanded.
    pub message: String,
    /// True if the `msg` has macros.
    pub has_macros: bool,
    /// The tags of the rule, such as `attack-sqli`.
    pub tags: Arc<[String]>,
}

/// Formats a target in exception syntax: `ARGS:comment`. A name that is long, is not UTF-8, or
/// would not parse back unchanged becomes a regex: `ARGS:/^\x27a$/`.
pub(crate) fn format_target(variable: &str, name: &[u8]) -> String {
    // A bare `ARGS` would exclude all arguments, and not only the unnamed ones.
    let has_names = matches!(
        variable,
        "ARGS" | "ARGS_GET" | "ARGS_POST" | "REQUEST_COOKIES" | "FILES"
    );
    if name.is_empty() && !has_names {
        return variable.to_owned();
    }

    let is_long = name.len() > NAME_BYTES_MAX;
    let name = name.get(..NAME_BYTES_MAX).unwrap_or(name);
    // A quote or a slash at either end would be parsed as the syntax of a selector.
    let is_plain_end = |byte: Option<&u8>| !matches!(byte, None | Some(b'\'' | b'/'));
    let parses_back = !is_long && is_plain_end(name.first()) && is_plain_end(name.last());
    if parses_back && let Ok(text) = std::str::from_utf8(name) {
        return format!("{variable}:{text}");
    }

    let pattern: String = name.iter().copied().map(escape_for_regex).collect();
    // A truncated name must match as a prefix.
    let end = if is_long { "" } else { "$" };
    format!("{variable}:/^{pattern}{end}/")
}

fn escape_for_regex(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || byte == b'_' {
        char::from(byte).to_string()
    } else {
        format!("\\x{byte:02x}")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        built_in::SQL,
        rules::{Exception, List},
    };

    fn covers(target: &str, name: &[u8]) -> bool {
        Exception::for_rules(&[SQL.id], Some(target))
            .unwrap()
            .covers(SQL, List::QueryArguments, name)
    }

    #[test]
    fn unusual_names_become_patterns() {
        for (name, target) in [
            (&b"comment"[..], "ARGS:comment"),
            (b"it's", "ARGS:it's"),
            (b"'a'", r"ARGS:/^\x27a\x27$/"),
            (b"", "ARGS:/^$/"),
            (b"\xff/", r"ARGS:/^\xff\x2f$/"),
        ] {
            assert_eq!(format_target("ARGS", name), target);
        }
    }

    #[test]
    fn long_names_become_patterns_for_their_beginning() {
        let name = [b'a'; 100_000];
        let target = format_target("ARGS", &name);
        assert_eq!(target, format!("ARGS:/^{}/", "a".repeat(NAME_BYTES_MAX)));
        assert!(covers(&target, &name));
    }

    proptest! {
        #[test]
        fn an_exception_for_a_finding_covers_its_value(
            name in proptest::collection::vec(any::<u8>(), 1..9),
        ) {
            prop_assert!(covers(&format_target("ARGS", &name), &name));
        }
    }
}
