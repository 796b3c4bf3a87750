//! Names of the parts of a request, as in ModSecurity: `ARGS:comment`.

use regex::bytes::{Regex, RegexBuilder};

/// The maximum nesting depth of a regular expression. Compiling takes up to 14 KiB of stack for
/// each level. The Core Rule Set 4 needs about 40.
pub(crate) const REGEX_LEVELS_MAX: u32 = 64;

/// The maximum length of a name in a finding, in bytes.
const NAME_BYTES_MAX: usize = 100;

/// The kind of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variable {
    Path,
    Header,
    Cookie,
    CookieName,
    QueryArgument,
    QueryName,
    BodyArgument,
    BodyName,
    File,
    XmlText,
    XmlAttribute,
    /// The body as a whole, if it can't be read.
    Body,
    /// The head as a whole, if it has too many values.
    Head,
}

use Variable::{
    Body, BodyArgument, BodyName, Cookie, CookieName, File, Head, Header, Path, QueryArgument, QueryName,
    XmlAttribute, XmlText,
};

/// The variable names in exceptions. Findings use the first name listed for a variable.
const NAMES: [(&str, &[Variable]); 15] = [
    ("REQUEST_FILENAME", &[Path]),
    ("REQUEST_HEADERS", &[Header]),
    ("REQUEST_COOKIES", &[Cookie]),
    ("REQUEST_COOKIES_NAMES", &[CookieName]),
    ("ARGS", &[QueryArgument, BodyArgument]),
    ("ARGS_NAMES", &[QueryName, BodyName]),
    ("ARGS_GET", &[QueryArgument]),
    ("ARGS_GET_NAMES", &[QueryName]),
    ("ARGS_POST", &[BodyArgument]),
    ("ARGS_POST_NAMES", &[BodyName]),
    ("FILES", &[File]),
    ("XML:/*", &[XmlText]),
    ("XML://@*", &[XmlAttribute]),
    ("REQUEST_BODY", &[Body]),
    ("REQUEST_LINE", &[Head]),
];

impl Variable {
    /// Returns the name of a value in the syntax of exceptions.
    pub(crate) fn target(self, name: &[u8]) -> String {
        let variable =
            NAMES.iter().find(|(_, variables)| variables.contains(&self)).map_or("", |(name, _)| name);
        format_target(variable, name)
    }
}

/// Formats a target in exception syntax: `ARGS:comment`. A name that is long, is not UTF-8, or
/// would not parse back unchanged becomes a regex: `ARGS:/^\x27a$/`.
pub(crate) fn format_target(variable: &str, name: &[u8]) -> String {
    // A bare `ARGS` would exclude all arguments, and not only the unnamed ones.
    let has_names = matches!(variable, "ARGS" | "ARGS_GET" | "ARGS_POST" | "REQUEST_COOKIES" | "FILES");
    if name.is_empty() && !has_names {
        return variable.to_owned();
    }
    let is_long = name.len() > NAME_BYTES_MAX;
    let name = name.get(..NAME_BYTES_MAX).unwrap_or(name);
    let is_changed = |byte: Option<&u8>| matches!(byte, None | Some(b'\'' | b'/'));
    match std::str::from_utf8(name) {
        Ok(text) if !is_long && !is_changed(name.first()) && !is_changed(name.last()) => {
            format!("{variable}:{text}")
        }
        _ => {
            let escape = |byte: &u8| match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' => char::from(*byte).to_string(),
                _ => format!("\\x{byte:02x}"),
            };
            let end = if is_long { "" } else { "$" };
            format!("{variable}:/^{}{end}/", name.iter().map(escape).collect::<String>())
        }
    }
}

/// A set of values: `ARGS`, `ARGS:comment` or `ARGS:/^pref_/`.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    variables: &'static [Variable],
    selector: Selector,
}

/// The names of the values. Case is ignored.
#[derive(Debug, Clone)]
enum Selector {
    All,
    Name(Vec<u8>),
    Pattern(Regex),
}

impl Target {
    /// Parses a target, or returns an error message.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let find =
            |name: &str| NAMES.iter().find(|(known, _)| *known == name).map(|(_, variables)| *variables);
        if let Some(variables) = find(text) {
            return Ok(Self { variables, selector: Selector::All });
        }
        let (name, selector) = text.split_once(':').unwrap_or((text, ""));
        let Some(variables) = find(name) else {
            let known = NAMES.map(|(name, _)| name).join(", ");
            return Err(format!("{name:?} is not a part of a request: use one of {known}"));
        };
        let pattern = selector.strip_prefix('/').and_then(|rest| rest.strip_suffix('/'));
        let selector = match pattern {
            Some(pattern) => {
                let pattern = RegexBuilder::new(pattern)
                    .case_insensitive(true)
                    .unicode(false)
                    .size_limit(1 << 20)
                    .nest_limit(REGEX_LEVELS_MAX)
                    .build();
                Selector::Pattern(pattern.map_err(|error| format!("the pattern is not valid: {error}"))?)
            }
            // Other engines write the elements of JSON arrays as `json.items.array_0`.
            None if selector.starts_with("json.") => Selector::Name(selector.replace(".array_", ".").into()),
            None => Selector::Name(selector.into()),
        };
        Ok(Self { variables, selector })
    }

    /// True if a value belongs to the target.
    pub(crate) fn contains(&self, variable: Variable, name: &[u8]) -> bool {
        self.variables.contains(&variable)
            && match &self.selector {
                Selector::All => true,
                Selector::Name(expected) => name.eq_ignore_ascii_case(expected),
                Selector::Pattern(pattern) => pattern.is_match(name),
            }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unusual_names_become_patterns() {
        for (name, target) in [
            (&b"comment"[..], "ARGS:comment"),
            (b"it's", "ARGS:it's"),
            (b"'a'", r"ARGS:/^\x27a\x27$/"),
            (b"", "ARGS:/^$/"),
            (b"\xff/", r"ARGS:/^\xff\x2f$/"),
        ] {
            assert_eq!(Variable::QueryArgument.target(name), target);
        }
    }

    #[test]
    fn long_names_become_patterns_for_their_beginning() {
        let name = [b'a'; 100_000];
        let target = Variable::QueryArgument.target(&name);
        assert_eq!(target, format!("ARGS:/^{}/", "a".repeat(NAME_BYTES_MAX)));
        assert!(Target::parse(&target).unwrap().contains(Variable::QueryArgument, &name));
    }

    proptest! {
        #[test]
        fn an_exception_for_a_finding_covers_its_value(name in proptest::collection::vec(any::<u8>(), 1..9)) {
            let target = Target::parse(&Variable::QueryArgument.target(&name)).unwrap();
            prop_assert!(target.contains(Variable::QueryArgument, &name));
        }
    }
}
