//! Regexes for characters that nginx decodes, and that stay percent-encoded in Phalanx.
//!
//! `location ~ \s` matches `/a%20b`, but its route does not. So the whole server refuses these
//! escapes, which would otherwise reach a location with fewer checks.
//!
//! Such characters are a space, `#`, `<` or `é`, for example. Their escapes get 403.

use regex_syntax::hir::{Class, Hir, HirKind};

use super::{
    Nginx,
    condition::condition_text,
    search::{Kind, parse_location},
    syntax::Directive,
};
use crate::{Effect, pattern, rule::Rule, text};

/// Ranges of characters, each with a regex for the digits of its escapes. The gateway itself checks
/// the decoded form of all other characters.
const ESCAPES: [(char, char, &str); 10] = [
    ('\0', '\x1f', "[01]"),
    (' ', ' ', "20"),
    ('"', '"', "22"),
    ('#', '#', "23"),
    ('<', '<', "3c"),
    ('>', '>', "3e"),
    ('?', '?', "3f"),
    ('\\', '\\', "5c"),
    ('`', '`', "60"),
    ('\x7f', char::MAX, "7f|[89a-f]"),
];
/// The long s and the Kelvin sign, which `(?i)` adds to `s` and `k`.
const CASE_VARIANTS: [char; 2] = ['\u{17f}', '\u{212a}'];

impl Nginx<'_> {
    /// Makes `base` refuse the escapes of the characters that a regex for paths in `block` names.
    pub(super) fn refuse_escapes(&mut self, block: &[Directive], base: &mut Rule) {
        for directive in block {
            self.refuse_escapes(&directive.block, base);
            let Some(regex) = parse_path_regex(directive) else {
                continue;
            };

            let digits: Vec<&str> = ESCAPES
                .into_iter()
                .filter(|&(first, last, _)| names_range(&regex, first, last))
                .map(|(_, _, digits)| digits)
                .collect();
            if digits.is_empty() {
                continue;
            }

            let escapes = format!("(?i)%({})", digits.join("|"));
            let text = format!(
                "nginx decodes paths for this expression, and routes don't. So all paths of the \
                 server that match `{escapes}` get 403"
            );
            self.report(Effect::Breaking, directive, &text, base);
            let refusal = format!("request.path.matches({})", text::literal(&escapes));
            if !base.refused.contains(&refusal) {
                base.refused.push(refusal);
            }
        }
    }
}

/// Parses the regex with which a `location` or an `if` tests the decoded path.
fn parse_path_regex(directive: &Directive) -> Option<Hir> {
    let source = match directive.name.as_str() {
        "location" => match parse_location(directive)? {
            (Kind::Regex { .. }, source) => source,
            _ => return None,
        },
        "if" => {
            let text = condition_text(directive);
            let (subject, source) = text.split_once('~')?;
            if !matches!(subject.trim(), "$uri" | "$document_uri") {
                return None;
            }
            let source = source.trim_start_matches('*');
            source.strip_prefix(' ').unwrap_or(source).to_owned()
        }
        _ => return None,
    };
    base::regex::parse(&pattern::without_look_around(&source)?).ok()
}

/// True if a part of the regex matches a character from `first` to `last`, but not its escape.
fn names_range(regex: &Hir, first: char, last: char) -> bool {
    let ranges: Vec<(char, char)> = match regex.kind() {
        HirKind::Literal(literal) => {
            let mut chars = literal.0.iter().copied().map(char::from);
            return chars.any(|char| (first..=last).contains(&char));
        }
        HirKind::Class(Class::Unicode(class)) => class
            .iter()
            .map(|range| (range.start(), range.end()))
            .collect(),
        HirKind::Class(Class::Bytes(class)) => class
            .iter()
            .map(|range| (char::from(range.start()), char::from(range.end())))
            .collect(),
        other => {
            return other
                .subs()
                .iter()
                .any(|part| names_range(part, first, last));
        }
    };

    // A wide class such as `[^/]` also matches escapes.
    let is_wide = ranges
        .iter()
        .any(|&(start, end)| (start..=end).contains(&'%'));
    let overlaps = |&(start, end): &(char, char)| {
        start <= last && first <= end && !CASE_VARIANTS.contains(&end)
    };
    !is_wide && ranges.iter().any(overlaps)
}
