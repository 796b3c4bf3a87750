//! Validates paths, and detects path regexes that can never match.
//!
//! The parameter `is_raw` is the route's `raw_path`. Such a route also gets paths with empty
//! segments, encoded slashes and encoded control characters.

use regex_syntax::hir::{Hir, HirKind};

use super::{Violations, foreign_syntax, text};
use crate::{
    Route,
    route::{Match, PathMatch, PathRewrite, class_contains},
    template::{self, Segment},
};

/// The maximum length of a path in bytes.
const PATH_BYTES_MAX: usize = 4_096;

/// Accepts a path in the normalised form that is used for matching: absolute, without empty
/// segments and dot segments. The paths of routes with `raw_path` may have empty segments.
pub(super) fn check_path(text: &str, is_raw: bool) -> Result<(), String> {
    if !text.starts_with('/') {
        return Err(format!("{text:?} must begin with /"));
    }
    if text.len() > PATH_BYTES_MAX {
        return Err(format!("is longer than {PATH_BYTES_MAX} bytes"));
    }

    let is_forbidden = |c: &char| !c.is_ascii_graphic() || "?#\\\"<>^`|".contains(*c);
    if let Some(character) = text.chars().find(is_forbidden) {
        return Err(format!(
            "{text:?} contains {character:?}, which never occurs in a normalised path"
        ));
    }

    if text.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(format!(
            "{text:?} has dot segments, which never occur in a normalised path"
        ));
    }

    if !is_raw && text.contains("//") {
        return Err(format!(
            "{text:?} has empty segments, which only occur in routes with raw_path"
        ));
    }
    Ok(())
}

/// Checks a path condition. `location` is its path within the route.
pub(super) fn check_match(
    location: &str,
    path: &PathMatch,
    route: &Route,
    violations: &mut Violations,
) {
    let is_raw = route.raw_path;
    let (field, mut result) = match path {
        PathMatch::Exact(path) => ("exact", check_path(path, is_raw)),
        PathMatch::Prefix(path) => ("prefix", check_path(path, is_raw)),
        PathMatch::Regex(regex) => ("regex", check_regex(regex, is_raw)),
        PathMatch::Template(path) => ("template", check_template(path, is_raw)),
    };

    // An error about the pattern syntax of another proxy replaces the general one. Routes from
    // Kubernetes are exempt: the Gateway API defines how its paths are read, and the controller
    // reports wildcards in a status.
    if route.kubernetes.is_none()
        && let Err(error) = foreign_syntax::check(path)
    {
        let regex = to_regex(path).filter(|regex| check_regex(regex, is_raw).is_ok());
        result = Err(match regex {
            Some(regex) => {
                let regex = regex.replace('\'', "''");
                format!("{error}. If it is meant as written, use `regex: '(?:{regex})'`")
            }
            None => error.to_string(),
        });
    }
    violations.report(format!("{location}.{field}"), result);
}

/// Returns a regex for the same paths, or `None` for an invalid template.
fn to_regex(path: &PathMatch) -> Option<String> {
    Some(match path {
        PathMatch::Exact(path) => escape(path),
        PathMatch::Prefix(path) => format!("{}(/.*)?", escape(path.trim_end_matches('/'))),
        PathMatch::Regex(regex) => regex.clone(),
        PathMatch::Template(path) => {
            let mut regex = String::new();
            for segment in template::parse(path).ok()? {
                regex.push('/');
                regex.push_str(&match segment {
                    Segment::Literal(text) => escape(text),
                    Segment::Variable(name) => format!("(?<{name}>[^/]+)"),
                    Segment::Rest(name) => format!("(?<{name}>.*)"),
                });
            }
            regex
        }
    })
}

/// Returns a regex for a literal text, as it is encoded in a path.
fn escape(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if is_path_byte(byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    regex_syntax::escape(&encoded)
}

fn check_template(path: &str, is_raw: bool) -> Result<(), String> {
    // Check the characters of `/{id}/{rest...}` as if it were the plain path `/id/rest_`.
    let without_braces: String = path.chars().filter(|c| !"{}".contains(*c)).collect();
    check_path(&without_braces.replace("...", "_"), is_raw)?;
    template::parse(path)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Checks a rewritten path, which may contain expressions and a query.
pub(super) fn check_rewrite(
    location: &str,
    rewrite: Option<&PathRewrite>,
    route: &Route,
    violations: &mut Violations,
) {
    match rewrite {
        None => {}
        Some(PathRewrite::Full(text)) => {
            check_full_rewrite(&format!("{location}.full"), text, route, violations);
        }
        Some(PathRewrite::Prefix(path)) => {
            check_prefix_rewrite(&format!("{location}.prefix"), path, route, violations);
        }
    }
}

fn check_full_rewrite(location: &str, text: &str, route: &Route, violations: &mut Violations) {
    let template::PathAndQuery { path, query } = template::split_query(text);
    let path = template::without_expressions(path);
    violations.report(location, check_path(&path, route.raw_path));
    violations.report(location, check_placeholders(text, route));
    if !route.raw_path && inserts_whole_path(text) {
        let message = "can't contain request.path, whose slashes would be encoded: write `prefix` \
                       instead of `full`. The rest of the path and the query then follow";
        violations.add(location, message);
    }

    let query = template::without_expressions(query.unwrap_or_default());
    let needs_encoding = |c: &char| !c.is_ascii_graphic() || "#\"<>".contains(*c);
    if let Some(character) = query.chars().find(needs_encoding) {
        let message = format!("{text:?} contains {character:?}, which must be percent-encoded");
        violations.add(location, message);
    }
}

fn check_prefix_rewrite(location: &str, path: &str, route: &Route, violations: &mut Violations) {
    violations.report(location, check_path(path, route.raw_path));

    let has_variables = path.contains('{') || check_placeholders(path, route).is_err();
    if has_variables && route.kubernetes.is_none() {
        let message = "can't have variables: the rest of the path follows by itself. For \
                       expressions, write `full`. Percent-encode a literal character, as %3A";
        violations.add(location, message);
    }

    let is_prefix = |matching: &Match| matches!(matching.path, None | Some(PathMatch::Prefix(_)));
    if !route.matches.iter().all(is_prefix) {
        violations.add(
            location,
            "replaces the matched prefix, so every match of the route must have a prefix path",
        );
    }
}

/// True if a new path has the whole old path before its query, as `/v2{request.path}` does.
fn inserts_whole_path(text: &str) -> bool {
    let path = template::split_query(text).path;
    let path = path.replace(' ', "");
    path.contains("{request.path}") || path.contains("{request.path+")
}

/// Refuses `$1`, `:id` and `*` in a new path, which other proxies replace with parts of the old
/// path.
pub(super) fn check_placeholders(text: &str, route: &Route) -> Result<(), String> {
    // In the Gateway API, all values are literal.
    if route.kubernetes.is_some() {
        return Ok(());
    }

    // Rewrite `${1}` and `${id}` to begin with `$1` and `$id`. Otherwise their braces would be
    // removed as an expression.
    let literal = template::without_expressions(&text.replace("${", "$"));
    check_numbered_groups(&literal)
        .map_err(|error| format!("{error}, or %24 for a dollar sign"))?;

    let path = template::split_query(&literal).path;
    // For example `*`, `:id`, or `v$id` if the route has a parameter `id`.
    let is_placeholder = |segment: &&str| {
        let mut after_dollars = segment.split('$').skip(1);
        segment.starts_with(['*', ':'])
            || after_dollars.any(|rest| starts_with_parameter(rest, route))
    };
    if let Some(segment) = path.split('/').find(is_placeholder) {
        return Err(format!(
            "{segment} is not replaced: write {{request.params.NAME}} for a variable of the \
             match's template, or percent-encode the character"
        ));
    }
    Ok(())
}

/// True if the first word of `text` is the name of a path parameter of the route.
fn starts_with_parameter(text: &str, route: &Route) -> bool {
    let name = text
        .split(|char: char| !char.is_ascii_alphanumeric() && char != '_')
        .next()
        .unwrap_or(text);
    route.matches.iter().any(|matching| match &matching.path {
        Some(PathMatch::Template(path)) => {
            template::variables(path).any(|variable| variable.name == name)
        }
        // A named group is written `(?<name>…)` or `(?P<name>…)`.
        Some(PathMatch::Regex(regex)) => regex.contains(&format!("<{name}>")),
        _ => false,
    })
}

/// Refuses `$1` to `$9` in a text whose expressions are removed.
pub(super) fn check_numbered_groups(literal: &str) -> Result<(), String> {
    let Some(digit) = find_numbered_group(literal) else {
        return Ok(());
    };
    Err(format!(
        "${digit} is not replaced: write {{request.params['{digit}']}} for a group of the match's \
         regex"
    ))
}

/// Returns the digit of the first `$1` to `$9`, the capture group syntax of other proxies.
fn find_numbered_group(text: &str) -> Option<char> {
    text.split('$')
        .skip(1)
        .find_map(|rest| rest.chars().next().filter(|next| matches!(next, '1'..='9')))
}

/// Accepts a regular expression that matches at least one path.
fn check_regex(regex: &str, is_raw: bool) -> Result<(), String> {
    let parsed = text::parse_regex(regex)?;

    let matches_raw_path = || {
        let is_raw = true;
        PathMatches::from_hir(&parsed, is_raw).is_some()
    };
    match PathMatches::from_hir(&parsed, is_raw) {
        None if matches_raw_path() => Err(format!(
            "{regex:?} fits no path: double slashes, encoded slashes and encoded control \
             characters only occur in routes with raw_path"
        )),
        None => Err(format!(
            "{regex:?} fits no path: paths have spaces, characters outside ASCII and \\ # ? < > ` \
             only in their encoded form, such as %20 and %C3%BC. Escapes are in upper case, and \
             letters, digits and - . _ ~ are never encoded"
        )),
        Some(PathMatches {
            is_absolute: false, ..
        }) => Err(format!(
            "{regex:?} fits no path: it must fit the whole path, which begins with /"
        )),
        Some(_) => Ok(()),
    }
}

/// True if a part of a regular expression matches no path, as in `/(admin|a b)` or `/a|b`.
pub(super) fn has_dead_part(regex: &str) -> bool {
    let Ok(parsed) = text::parse_regex(regex) else {
        return false;
    };
    let is_relative = |branch: &Hir| {
        let is_raw = true;
        PathMatches::from_hir(branch, is_raw).is_some_and(|matches| !matches.is_absolute)
    };
    let has_relative_branch = match parsed.kind() {
        HirKind::Alternation(branches) => branches.iter().any(is_relative),
        _ => false,
    };
    !regex.is_ascii() || has_relative_branch || has_dead_text(&parsed)
}

/// True if a literal or a class occurs in no path. The `?` of an optional query is harmless, and so
/// is a text that only routes with `raw_path` get.
fn has_dead_text(expression: &Hir) -> bool {
    let is_raw = true;
    match expression.kind() {
        HirKind::Literal(literal) if *literal.0 == *b"?" => false,
        HirKind::Class(class) if class_contains(class, b'?') => false,
        HirKind::Literal(_) | HirKind::Class(_) => {
            PathMatches::from_hir(expression, is_raw).is_none()
        }
        kind => kind.subs().iter().any(has_dead_text),
    }
}

/// Describes the path fragments that a regular expression can match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PathMatches {
    /// True if it matches the empty string.
    is_optional: bool,
    /// True if it matches a string that starts with a slash.
    is_absolute: bool,
}

impl PathMatches {
    /// Returns `None` if the expression matches no part of any path.
    fn from_hir(expression: &Hir, is_raw: bool) -> Option<Self> {
        const EMPTY: PathMatches = PathMatches {
            is_optional: true,
            is_absolute: false,
        };
        match expression.kind() {
            HirKind::Empty | HirKind::Look(_) => Some(EMPTY),
            HirKind::Literal(literal) => {
                let is_absolute = literal.0.first() == Some(&b'/');
                is_part_of_path(&literal.0, is_raw).then_some(Self {
                    is_optional: false,
                    is_absolute,
                })
            }
            HirKind::Class(class) => {
                let has_path_byte =
                    (0..=u8::MAX).any(|byte| is_path_byte(byte) && class_contains(class, byte));
                has_path_byte.then(|| Self {
                    is_optional: false,
                    is_absolute: class_contains(class, b'/'),
                })
            }
            HirKind::Repetition(repetition) => match Self::from_hir(&repetition.sub, is_raw) {
                Some(sub) => Some(Self {
                    is_optional: sub.is_optional || repetition.min == 0,
                    ..sub
                }),
                // An impossible expression still matches if it may occur zero times.
                None => (repetition.min == 0).then_some(EMPTY),
            },
            HirKind::Capture(capture) => Self::from_hir(&capture.sub, is_raw),
            HirKind::Concat(parts) => {
                let mut sequence = EMPTY;
                for part in parts {
                    let part = Self::from_hir(part, is_raw)?;
                    // A part can only begin the match if all earlier parts are optional.
                    sequence.is_absolute |= sequence.is_optional && part.is_absolute;
                    sequence.is_optional &= part.is_optional;
                }
                Some(sequence)
            }
            HirKind::Alternation(parts) => parts
                .iter()
                .filter_map(|part| Self::from_hir(part, is_raw))
                .reduce(|left, right| Self {
                    is_optional: left.is_optional || right.is_optional,
                    is_absolute: left.is_absolute || right.is_absolute,
                }),
        }
    }
}

/// True if these bytes can occur in a normalised path.
fn is_part_of_path(text: &[u8], is_raw: bool) -> bool {
    let has_empty_segment = text.windows(2).any(|pair| pair == b"//");
    if has_empty_segment && !is_raw {
        return false;
    }

    let has_impossible_escape = text
        .windows(3)
        .any(|window| is_impossible_escape(window, is_raw));
    !has_impossible_escape && text.iter().all(|byte| is_path_byte(*byte))
}

/// True if three bytes are a percent escape that no normalised path contains.
fn is_impossible_escape(window: &[u8], is_raw: bool) -> bool {
    let Some(byte) = decode_escape(window) else {
        return false;
    };

    // Normalisation writes escapes in upper case, and decodes unreserved characters.
    let is_lowercase = window.iter().any(u8::is_ascii_lowercase);
    let is_unreserved = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let needs_raw = byte.is_ascii_control() || b"/\\".contains(&byte);
    is_lowercase || is_unreserved || (needs_raw && !is_raw)
}

fn decode_escape(escape: &[u8]) -> Option<u8> {
    let digits = str::from_utf8(escape.strip_prefix(b"%")?).ok()?;
    u8::from_str_radix(digits, 16).ok()
}

/// True if this byte can occur in a request path.
fn is_path_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"\\#?<>`".contains(&byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_expression_that_fits_no_path_is_refused() {
        for good in [
            "/v[0-9]+/.*",
            "/a|/b",
            ".*",
            "(?i)/Users/(.+)",
            "/a b|/c",
            "/?/a",
            "^/x$",
            "/b%C3%BC/.*",
            "(/a)?",
        ] {
            assert_eq!(check_regex(good, false), Ok(()), "{good}");
        }
        for (bad, why) in [
            ("/b\u{fc}/.*", "encoded form"),
            ("/a b", "encoded form"),
            ("/a\\?b=.*", "encoded form"),
            ("/[\u{e4}\u{f6}]", "encoded form"),
            ("/b%c3%bc", "upper case"),
            ("/%7Eann", "never encoded"),
            ("/a%2Fb", "raw_path"),
            ("/a//b", "raw_path"),
            ("v[0-9]+", "begins with /"),
            ("", "begins with /"),
            ("(", "is not a regular expression"),
        ] {
            assert!(
                check_regex(bad, false).is_err_and(|error| error.contains(why)),
                "{bad}"
            );
        }
        assert_eq!(check_regex("/a%2Fb//.*", true), Ok(()));
    }

    #[test]
    fn a_group_in_the_notation_of_other_proxies_is_refused() {
        for (path, is_refused) in [
            ("/v2/$1", true),
            ("/v2?user=$2", true),
            ("/$metadata/%241", false),
        ] {
            let route =
                serde_json::json!({"match": [{"path": {"regex": "/(.+)/(.+)"}}], "upstream": "u"});
            let route = serde_json::from_value(route).unwrap();
            let mut violations = Violations {
                list: Vec::new(),
                object: String::new(),
            };
            check_rewrite(
                "request.path",
                Some(&PathRewrite::Full(path.to_owned())),
                &route,
                &mut violations,
            );

            let has_remedy = violations
                .list
                .iter()
                .any(|one| one.message.contains("request.params["));
            assert_eq!(has_remedy, is_refused, "{path}");
        }
    }

    proptest! {
        #[test]
        fn an_expression_that_fits_a_path_is_accepted(
            regex in "(/|a|b|\\.|\\(/?a\\)\\?|\\[/b\\]|é|\\|){1,8}",
            path in "/[ab/]{0,4}",
        ) {
            if let Ok(whole) = regex::Regex::new(&format!("\\A(?:{regex})\\z")) {
                let is_accepted = check_regex(&regex, true).is_ok();
                prop_assert!(!whole.is_match(&path) || is_accepted, "{} {}", regex, path);
            }
        }
    }
}
