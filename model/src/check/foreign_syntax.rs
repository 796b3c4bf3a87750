//! Finds the wildcards and placeholders of other routers in matches, which Phalanx would read
//! differently. With `prefix: /admin/*`, the policies of a route would not protect `/admin/7`.
//!
//! Real paths have some of the same characters, and are accepted: `/v1/a:b`, `/$metadata`,
//! `/~user`, `/items(1)` and `/a[0]`.
//!
//! Similar mistakes in headers and parameters, such as `exact: "*"`, only cause a warning.

use std::sync::LazyLock;

use base::regex::{ASCII_WARNING, depends_on_ascii};
use regex::Regex;

use crate::{
    Route, TextOrSecret,
    route::{PathMatch, ValueMatch},
    template,
};

/// Matches the path parameters of other routers: `/:id`, `{id}`, `<id>` and `/[id]`. In Google's
/// APIs, `/-:search` is a custom method for all parents.
static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| compile(r"([/.]|[^/]-):[A-Za-z_]|[{}<>]|/\[+[A-Za-z_.]+\]+(/|$)"));
/// Anchors, classes, quantifiers and alternatives, and the `~` of nginx and Kong.
static REGEX_SYNTAX: LazyLock<Regex> = LazyLock::new(|| {
    compile(r"^~|[\^|\\]|\$$|\.[*+]|[\])][*+?]|\(\?|\(/|/\(|/\?$|\[[^/]*[0-9A-Za-z]-.*\]")
});
/// A `*` in a regex that repeats only a slash, or the last letter of a word.
static GLOB_IN_REGEX: LazyLock<Regex> =
    LazyLock::new(|| compile(r"/\*($|[$*/]|\\?\.[a-z])|[a-z]{2}\*\$?$"));
/// `/:id` in a regex.
static PLACEHOLDER_IN_REGEX: LazyLock<Regex> = LazyLock::new(|| compile("/:[A-Za-z_]+($|[$/(?])"));

/// A path condition seems to use the syntax of another router.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForeignSyntaxError {
    /// An exact path or a prefix looks like a pattern.
    #[error("{path:?} would be compared literally: {advice}")]
    Literal {
        /// The configured path.
        path: String,
        /// How to write the pattern.
        advice: String,
    },
    /// A literal segment of this template looks like a pattern.
    #[error(
        "{0:?} would be compared literally outside of braces: write {{name}} for one segment, and \
         {{name...}} for the rest of the path. Other patterns need a `regex`"
    )]
    Template(String),
    /// A regular expression probably matches other paths than intended.
    #[error("{regex:?} {advice}")]
    Regex {
        /// The configured expression.
        regex: String,
        /// The problem and the remedy.
        advice: &'static str,
    },
}

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// Checks a path condition of any kind.
pub(super) fn check(path: &PathMatch) -> Result<(), ForeignSyntaxError> {
    match path {
        PathMatch::Exact(path) | PathMatch::Prefix(path) => check_literal(path),
        PathMatch::Template(path) => check_template(path),
        PathMatch::Regex(regex) => check_regex(regex),
    }
}

/// True for the names with which other routers match all methods.
pub fn is_method_wildcard(method: &str) -> bool {
    matches!(method, "ANY" | "ALL")
}

/// Checks an exact path or a prefix.
///
/// # Errors
/// Names the right spelling if the path seems to be a pattern.
pub fn check_literal(path: &str) -> Result<(), ForeignSyntaxError> {
    // The path without a final wildcard such as `/*` or `/...`.
    let stem = path.trim_end_matches(['*', '.', '/']);
    let advice = if REGEX_SYNTAX.is_match(path) {
        "write a regular expression as `regex: /users/[0-9]+`. A `prefix` takes all paths below it"
            .to_owned()
    } else if PLACEHOLDER.is_match(path) {
        "write a path parameter as `template: /users/{id}`".to_owned()
    } else if stem.contains('*') {
        "for any one segment, write `template: /users/{id}/keys`. Other patterns need a `regex`"
            .to_owned()
    } else if path.contains('*') || path.ends_with("/...") {
        format!(
            "write `prefix: /{}`, which takes all paths below it",
            stem.trim_start_matches('/')
        )
    } else if path.contains('?') {
        "match a query parameter with `query: {page: {exact: \"1\"}}`".to_owned()
    } else if path.contains(",/") {
        "write one entry of `match` for each path".to_owned()
    } else {
        return Ok(());
    };
    Err(ForeignSyntaxError::Literal {
        path: path.to_owned(),
        advice,
    })
}

/// Checks the literal segments of a path template.
///
/// # Errors
/// Names the right spelling if a segment seems to be a pattern.
pub fn check_template(path: &str) -> Result<(), ForeignSyntaxError> {
    check_literal(&template::without_expressions(path))
        .map_err(|_| ForeignSyntaxError::Template(path.to_owned()))
}

/// Checks a regular expression for paths. A leading `(?:` skips this check.
///
/// # Errors
/// Names the right spelling if it seems to be a glob, or to match only the beginning of a path.
pub fn check_regex(regex: &str) -> Result<(), ForeignSyntaxError> {
    if regex.starts_with("(?:") {
        return Ok(());
    }

    // Recognizes `^/`, also when it is written as `^\/` or `^(/`.
    let has_start_anchor = regex
        .trim_start_matches("(?i)")
        .replace(['\\', '('], "")
        .starts_with("^/");
    let advice = if regex.starts_with("/^") {
        "has the slashes of a JavaScript literal: remove the first and the last one"
    } else if regex.starts_with('~') {
        "begins with the marker of nginx or Kong: remove it, and write `(?i)` for `~*`"
    } else if GLOB_IN_REGEX.is_match(regex) {
        "repeats only the character before `*`: write `.*` for any text, or `/?` for an optional \
         slash"
    } else if PLACEHOLDER_IN_REGEX.is_match(regex) {
        "has a literal colon: write `(?<id>[^/]+)` for a path parameter, or `[:]` for a colon"
    } else if regex.ends_with('/') || (has_start_anchor && !covers_end(regex)) {
        "must fit the whole path: append `.*` to take longer paths too, or `$` if the path ends \
         here"
    } else {
        return Ok(());
    };
    Err(ForeignSyntaxError::Regex {
        regex: regex.to_owned(),
        advice,
    })
}

/// Checks the path regex of a route that protects its requests, so that each missed path is a gap.
/// A leading `(?:` skips this check.
///
/// # Errors
/// Names the spellings of both meanings if the regex matches fewer paths than it seems to.
pub fn check_protected_regex(regex: &str) -> Result<(), ForeignSyntaxError> {
    if regex.starts_with("(?:") {
        return Ok(());
    }

    let advice = if super::path::has_dead_part(regex) {
        "has a part that fits no path, and so protects nothing: delete it, or spell it like a \
         normalised path. That begins with /, has escapes in upper case such as %20 and %C3%BC, \
         and never encodes letters, digits and - . _ ~"
    } else if is_for_hidden_files_at_root(regex) {
        "protects hidden files only at the root: begin it with `.*` for any depth, or write it as \
         `^…$` for the root alone"
    } else if ends_with_word(regex) && looks_like_prefix(regex) {
        "does not protect the paths below it: append `(/.*)?` to take them too, or `$` if the \
         path ends here"
    } else {
        return Ok(());
    };
    Err(ForeignSyntaxError::Regex {
        regex: regex.to_owned(),
        advice,
    })
}

/// True if the last segment of a path regex is a word, or a choice of words such as
/// `(admin|staff)`. In other proxies, such a regex also matches longer paths.
pub fn ends_with_word(regex: &str) -> bool {
    let Some((_, last_segment)) = regex.rsplit_once('/') else {
        return false;
    };
    let word = last_segment.trim_end_matches(r"\b").replace(r"\.", ".");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.(|)".contains(c);
    word.chars().all(is_plain) && word.contains(char::is_alphanumeric)
}

/// True if a regex anchors only its start, or has only words. With a wildcard and no anchor, as in
/// `/users/[^/]+/orders`, it describes a whole path like a template.
fn looks_like_prefix(regex: &str) -> bool {
    let text = regex.trim_start_matches("(?i)");
    text.starts_with('^') || !text.contains(['[', '*', '+', '{'])
}

/// True for a regex such as `/\.env$`. In other proxies, it matches at any depth.
fn is_for_hidden_files_at_root(regex: &str) -> bool {
    regex.starts_with(r"/\.") && !regex.starts_with(r"/\.well-known")
}

/// Returns warnings for valid paths, headers and parameters that mean something else in other
/// proxies. They don't quote the values, which can be secret.
pub fn value_warnings(route: &Route) -> Vec<String> {
    let mut warnings = Vec::new();
    for matching in &route.matches {
        if let Some(PathMatch::Regex(regex)) = &matching.path
            && is_for_hidden_files_at_root(regex)
        {
            let advice =
                "fits hidden files only at the root: begin it with `.*` for any depth, or with `^`";
            warnings.push(format!("its regex {advice}"));
        }
    }

    let conditions = route
        .matches
        .iter()
        .flat_map(|matching| matching.headers.iter().chain(&matching.query));
    for (name, value) in conditions {
        if matches!(value, ValueMatch::Regex(regex) if depends_on_ascii(regex)) {
            warnings.push(format!("in the match for {name}, {ASCII_WARNING}"));
        }
        let advice = match value {
            ValueMatch::Exact(text) if text == "*" => {
                "takes only a literal `*`: write `present: true` for any value, or `regex: '[*]'`"
            }
            ValueMatch::Regex(regex) if seems_to_search(name, regex) => {
                "must fit the whole value: write `.*(…).*` to find a part, or append `$`"
            }
            _ => continue,
        };
        warnings.push(format!("the match for {name} {advice}"));
    }

    let request_headers = &route.request.headers.set;
    let response_headers = &route.response.headers.set;
    for (name, value) in request_headers.iter().chain(response_headers) {
        if matches!(value, TextOrSecret::Text(text) if text.is_empty()) {
            warnings.push(format!(
                "an empty value does not remove header {name}: use `remove`, or \"{{''}}\" to \
                 send it empty"
            ));
        }
    }
    warnings
}

/// True if a regex seems to describe only a part of the header or parameter `name`.
fn seems_to_search(name: &str, regex: &str) -> bool {
    let has_long_values = matches!(
        name.to_ascii_lowercase().as_str(),
        "user-agent" | "referer" | "cookie"
    );
    let has_start_anchor = regex.trim_start_matches("(?i)").starts_with('^');
    (has_long_values || has_start_anchor) && !covers_end(regex)
}

/// True if a regex says where the text ends, or accepts any text somewhere.
fn covers_end(regex: &str) -> bool {
    regex.ends_with('$') || regex.contains(".*") || regex.contains(".+")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::check::Violations;

    /// Returns the messages of all checks of a route.
    fn errors(mut route: Value) -> Vec<String> {
        route["upstream"] = json!("u");
        let mut violations = Violations {
            list: Vec::new(),
            object: String::new(),
        };
        crate::check::route::check(&serde_json::from_value(route).unwrap(), &mut violations);
        violations
            .list
            .into_iter()
            .map(|violation| violation.message)
            .collect()
    }

    #[test]
    fn a_pattern_of_another_router_is_refused_with_the_right_spelling() {
        for (field, paths, advice) in [
            (
                "prefix",
                "/admin/* /admin* /admin/** /admin/...",
                "`prefix: /admin`",
            ),
            ("exact", "* /*", "`prefix: /`"),
            (
                "prefix",
                "/a/:id /a/:id? /a.:type /a/{id} /a/<int:id> /a/[id] /a/*/b /*.php",
                "`template: ",
            ),
            (
                "prefix",
                "/a/(.*) /a/.+ ~/a ^/a /a$ /v[0-9] /(a|b) /a/?",
                "`regex: ",
            ),
            ("exact", "/a?b=c", "`query: "),
            ("prefix", "/a,/b", "for each path"),
            ("template", "/a/:id /a/{id}/* /a/<id>", "{name...}"),
            (
                "regex",
                "/admin/* ^/admin/*$ /admin* /a/*/b /a/** /*.php",
                "`.*` for any text",
            ),
            ("regex", r"/^\/admin.*/ /^\/admin/i", "JavaScript"),
            ("regex", "~/a/.* ~*/a", "nginx or Kong"),
            ("regex", "/a/:id", "(?<id>"),
            (
                "regex",
                "^/admin (?i)^/admin ^/admin(/|$) /v[0-9]+/",
                "whole path",
            ),
        ] {
            for path in paths.split(' ') {
                let found = errors(json!({"match": [{"path": {field: path}}]}));
                assert!(
                    found.len() == 1 && found[0].contains(advice),
                    "{path}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn real_paths_with_the_same_characters_are_accepted() {
        for (field, paths) in [
            (
                "prefix",
                "/ /v1/a:b /$metadata /~user /items(1) /a[0] /c++ /@me /.well-known /a,b /c/+/1",
            ),
            (
                "template",
                "/{id}/a:b /{id}/-:search /a/{rest...} /{id}/$value",
            ),
            (
                "regex",
                r"/a/\* /a/[:]id ^/a/.* ^/a/$ /a/\d* /a/[^/]* /a/? /v[0-9]+/admin (?:/a/*)",
            ),
        ] {
            for path in paths.split(' ') {
                assert_eq!(
                    errors(json!({"match": [{"path": {field: path}}]})),
                    [""; 0],
                    "{path}"
                );
            }
        }
    }

    #[test]
    fn the_error_has_an_accepted_regex_for_the_literal_path() {
        for (field, path, request) in [
            ("exact", "/a/:b", "/a/:b"),
            ("exact", "/a/<b>", "/a/%3Cb%3E"),
            ("prefix", "/logs-*", "/logs-*/_search"),
            ("prefix", "/(S(1))", "/(S(1))"),
            ("template", "/{id}/*/{rest...}", "/7/*/a/b"),
            ("regex", "/a/:b", "/a/:b"),
        ] {
            let error = errors(json!({"match": [{"path": {field: path}}]})).concat();
            let regex = error.rsplit('\'').nth(1).unwrap();
            let found = errors(json!({"match": [{"path": {"regex": regex}}]}));
            assert_eq!(found, [""; 0], "{error}");
            let whole = regex::Regex::new(&format!("^{regex}$")).unwrap();
            assert!(whole.is_match(request), "{error}");
        }
    }

    #[test]
    fn a_value_that_means_something_else_in_other_proxies_gets_a_warning() {
        let header = |name: &str, value: Value| json!({"match": [{"headers": {name: value}}]});
        for (route, count) in [
            (header("User-Agent", json!({"regex": "(?i)curl|wget"})), 1),
            (header("User-Agent", json!({"regex": ".*curl.*"})), 0),
            (header("a", json!({"regex": "^Bearer "})), 1),
            (header("a", json!({"regex": "gold|silver"})), 0),
            (header("a", json!({"regex": r"\S+"})), 1),
            (header("a", json!({"regex": r"(?u)\S+"})), 0),
            (json!({"match": [{"path": {"regex": r"/\w+"}}]}), 0),
            (header("a", json!({"exact": "*"})), 1),
            (json!({"match": [{"path": {"regex": r"/\.env$"}}]}), 1),
            (json!({"match": [{"path": {"regex": r".*/\.env$"}}]}), 0),
            (
                json!({"response": {"headers": {"set": {"a": "", "b": "{''}"}}}}),
                1,
            ),
        ] {
            let found = super::value_warnings(&serde_json::from_value(route.clone()).unwrap());
            assert_eq!(found.len(), count, "{route}");
        }
    }

    #[test]
    fn a_placeholder_in_a_new_path_is_refused() {
        let rewrite = |path: &str| {
            errors(json!({
                "match": [{"path": {"template": "/{id}"}}],
                "request": {"path": {"full": path}},
            }))
        };
        for path in ["/$1", "/${1}", "/a?b=$2", "/:id", "/a/*", "/$id"] {
            assert_eq!(rewrite(path).len(), 1, "{path}");
        }
        for path in [
            "/$metadata?$top=1&q=*",
            "/logs-*/_search",
            "/{request.params.id}:cancel",
        ] {
            assert_eq!(rewrite(path), [""; 0], "{path}");
        }
        for prefix in ["/$1", "/a/*", "/{id}"] {
            assert_eq!(
                errors(json!({"request": {"path": {"prefix": prefix}}})).len(),
                1,
                "{prefix}"
            );
        }
    }
}
