//! Translates `rewrite REGEX REPLACEMENT [FLAG]`.
//!
//! Two forms have an equivalent: a redirect, and `rewrite … break`, which changes the path that the
//! upstream receives. All other forms restart nginx's search for a location. They *close* the
//! affected rule, which then responds with 501 or forwards to the old gateway.
//!
//! A `rewrite` that matches all paths of its location changes the rule of that location. A
//! `rewrite` that matches only some paths becomes an additional rule, which takes precedence.

use super::{Nginx, Scope, directives, proxy, syntax::Directive};
use crate::{
    path::{self, Path},
    pattern,
    rule::{Condition, Rewrite, Rule},
    text,
};

/// Expressions that match every path.
const MATCH_ALL_REGEXES: [&str; 12] = [
    "^", "^/", "^.*$", ".*", "^/(.*)$", "^/(.*)", "/(.*)", "^/?(.*)$", "^(.*)$", "^(.*)", "(.*)",
    "^(/.*)$",
];
/// The highest group number that nginx can refer to, as `$9`.
const GROUP_NUMBER_MAX: usize = 9;
/// The directives that nginx runs in order, as the *script* of a block.
const SCRIPT: &str = "break if return rewrite set";
const ADVICE: &str =
    "this `rewrite` has no equivalent. Use `request.path` or `redirect` of a route";

/// True if the expression of a `rewrite` matches every path.
pub(super) fn matches_all_paths(rewrite: &Directive) -> bool {
    MATCH_ALL_REGEXES.contains(&rewrite.first())
}

/// Removes the part of each script that follows a `break`, because nginx never runs it.
pub(super) fn remove_after_break(directive: &mut Directive) {
    let mut has_ended = false;
    directive.block.retain(|child| {
        let is_unreachable = has_ended && directives::is_listed(SCRIPT, &child.name);
        has_ended |= child.name == "break";
        !is_unreachable
    });
    for child in &mut directive.block {
        remove_after_break(child);
    }
}

/// True if this directive may make nginx skip the rest of the script, and still serve the request.
pub(super) fn can_end_script(directive: &Directive) -> bool {
    match directive.name.as_str() {
        "rewrite" => parse_redirect(directive).is_none(),
        "if" => {
            let can_continue = |child: &&Directive| {
                let always_redirects = child.name == "rewrite"
                    && matches_all_paths(child)
                    && parse_redirect(child).is_some();
                child.name != "return" && !always_redirects
            };
            directive
                .block
                .iter()
                .take_while(can_continue)
                .any(can_end_script)
        }
        name => name == "break",
    }
}

/// Turns the named groups of each `location` and `rewrite` in a block into numbered ones, so that
/// later steps only handle numbers. `rewrite ^/(?<id>.*) /a/$id` becomes `rewrite ^/(.*) /a/$1`.
pub(super) fn number_groups(directive: &mut Directive) {
    for child in &mut directive.block {
        number_groups(child);
    }

    let source = match (directive.name.as_str(), &mut directive.arguments[..]) {
        ("location", [.., source]) | ("rewrite", [source, ..]) if source.contains("(?") => source,
        _ => return,
    };
    let Ok(regex) = regex::Regex::new(source) else {
        return;
    };

    // The first item is group 0, the whole match.
    let groups: Vec<(usize, &str)> = regex
        .capture_names()
        .enumerate()
        .take(GROUP_NUMBER_MAX + 1)
        .filter_map(|(number, name)| Some((number, name?)))
        .collect();
    for (_, name) in &groups {
        *source = source
            .replace(&format!("(?<{name}>"), "(")
            .replace(&format!("(?P<{name}>"), "(");
    }

    let child_arguments = directive
        .block
        .iter_mut()
        .filter(|child| can_use_location_groups(child))
        .flat_map(|child| &mut child.arguments);
    for argument in child_arguments.chain(&mut directive.arguments) {
        for (number, name) in &groups {
            // An otherwise empty scope expands only this one variable.
            *argument = Scope::new(&[])
                .with_variable(&format!("${name}"), &format!("${number}"))
                .expand_constants(argument);
        }
    }
}

/// True if `$1` in this directive refers to a group of the enclosing location.
fn can_use_location_groups(directive: &Directive) -> bool {
    match directive.name.as_str() {
        // If a `rewrite` has groups itself, the numbers refer to those.
        "rewrite" => !directive.first().contains('('),
        name => matches!(name, "return" | "proxy_pass"),
    }
}

/// Returns the status and URL of a redirecting `rewrite`. The URL ends with `$is_args$args` if the
/// query is preserved.
pub(super) fn parse_redirect(rewrite: &Directive) -> Option<(u16, String)> {
    let [regex, url, flags @ ..] = &rewrite.arguments[..] else {
        return None;
    };
    let is_absolute = ["http://", "https://", "$scheme"]
        .iter()
        .any(|scheme| url.starts_with(scheme));
    let status = match flags.first().map(String::as_str) {
        Some("permanent") => 301,
        flag if flag == Some("redirect") || is_absolute => 302,
        _ => return None,
    };

    let mut url = url.clone();
    if matches_all_paths(rewrite) {
        // The group captures the request path: `^/(.*)` without its leading slash, `^(.*)` with it.
        url = url.replace("/$1", "$uri");
        let captures_leading_slash = regex.trim_start_matches('^').starts_with('(');
        if captures_leading_slash {
            url = url.replace("$1", "$uri");
        }
    }

    // nginx appends the request's query unless the replacement ends with `?`. `$request_uri`
    // already contains the query.
    match url.strip_suffix('?') {
        Some(url) => Some((status, url.to_owned())),
        None if url.ends_with("$request_uri") => Some((status, url)),
        None => Some((status, url + "$is_args$args")),
    }
}

/// Returns the paths of a location that a `rewrite` regex matches, or `None` if no condition can
/// express them.
fn matching_paths(regex: &str, location: &Path) -> Option<Path> {
    if !regex.starts_with('^') {
        return None;
    }
    let matched = Path::Regex(pattern::to_full_match(regex, false)?);
    (*location == Path::ANY || location.covers(&matched)).then_some(matched)
}

/// True if `path` has all capture groups that `replacement` refers to. For a missing
/// group, nginx uses an empty text, but a route would refuse the request.
pub(super) fn has_groups(path: &Path, replacement: &str) -> bool {
    let mut numbers = replacement
        .split('$')
        .skip(1)
        .filter_map(|rest| rest.get(..1)?.parse::<usize>().ok());
    numbers.all(|number| {
        path.is_regex()
            && regex::Regex::new(&path.to_regex()).is_ok_and(|regex| number < regex.captures_len())
    })
}

/// True if a part of a regex or replacement is empty or a plain path without a trailing slash.
fn is_literal_prefix(text: &str) -> bool {
    let is_path = text.is_empty() || path::is_normal(text);
    let has_special_chars = text.contains(['$', '(', '[', '*', '+', '{']);
    is_path && !text.ends_with('/') && !has_special_chars
}

/// A `rewrite` that replaces a prefix, such as `^/a/(.*)$ /b/$1`.
struct PrefixRewrite<'r> {
    old_prefix: &'r str,
    new_prefix: &'r str,
    /// True if the regex requires a slash after the old prefix, so it matches `/a/x` but not `/a`.
    needs_slash: bool,
}

impl<'r> PrefixRewrite<'r> {
    fn parse(regex: &'r str, replacement: &'r str) -> Option<Self> {
        // Matching pairs of a regex suffix and a replacement suffix.
        const SUFFIX_PAIRS: [(&str, &str); 6] = [
            ("(/|$)(.*)", "/$2"),
            ("/?(.*)", "/$1"),
            ("/(.*)", "/$1"),
            ("(/.*)", "$1"),
            ("(/.*)?", "$1"),
            ("(.*)", "$1"),
        ];

        let regex = regex.trim_start_matches('^').trim_end_matches('$');
        for (regex_suffix, replacement_suffix) in SUFFIX_PAIRS {
            if let Some(old_prefix) = regex.strip_suffix(regex_suffix)
                && let Some(new_prefix) = replacement.strip_suffix(replacement_suffix)
                && is_literal_prefix(old_prefix)
                && is_literal_prefix(new_prefix)
            {
                return Some(Self {
                    old_prefix,
                    new_prefix,
                    needs_slash: matches!(regex_suffix, "/(.*)" | "(/.*)"),
                });
            }
        }
        None
    }

    /// Returns the paths of `location` that are rewritten, and the rewrite.
    fn within(&self, location: &Path) -> Option<(Path, Rewrite)> {
        let Self {
            old_prefix,
            new_prefix,
            needs_slash,
        } = *self;
        match location {
            // `location /a` also takes `/a` and `/ab`, but only the paths below `/a/` are
            // rewritten.
            Path::Start(start) if start == old_prefix && needs_slash => Some((
                Path::Start(format!("{old_prefix}/")),
                Rewrite::Prefix(new_prefix.to_owned()),
            )),
            // The whole location is below the old prefix: `/a/x` becomes `/b/x`.
            Path::Start(start) | Path::Exact(start) => {
                let rest = start
                    .strip_prefix(old_prefix)
                    .filter(|rest| rest.starts_with('/') || (rest.is_empty() && !needs_slash))?;
                let path = format!("{new_prefix}{rest}");
                let rewrite = match location {
                    Path::Start(_) => Rewrite::Prefix(path.trim_end_matches('/').to_owned()),
                    _ => Rewrite::full_or_root(path),
                };
                Some((location.clone(), rewrite))
            }
            // A regex route has no prefix to replace, so capture everything after the old prefix.
            Path::Regex(regex) if location.start().starts_with(&format!("{old_prefix}/")) => {
                let rest = regex.strip_prefix(old_prefix)?.strip_prefix('/')?;
                let path = Path::Regex(format!("{old_prefix}/(?<rest>{rest})"));
                Some((
                    path,
                    Rewrite::Parts(format!("{new_prefix}/{}", text::group("rest"))),
                ))
            }
            _ => None,
        }
    }
}

/// The paths of a location that a `rewrite` affects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    AllPaths,
    SomePaths,
}

impl Coverage {
    fn from_paths(matched: &Path, location: &Path) -> Self {
        if matched == location {
            Self::AllPaths
        } else {
            Self::SomePaths
        }
    }
}

/// The translation of a `rewrite … break`.
struct PathChange {
    /// The affected paths of the location.
    path: Path,
    change: Rewrite,
    coverage: Coverage,
}

/// Translates `rewrite … break`. Returns `None` for other forms, or if no rewrite is equivalent.
fn translate_break(rewrite: &Directive, location: &Path) -> Option<PathChange> {
    let [regex, replacement, flag] = &rewrite.arguments[..] else {
        return None;
    };
    let restarts_location_search = flag != "break";
    let drops_query = replacement.ends_with('?');
    if restarts_location_search || drops_query {
        return None;
    }

    if let Some(prefixes) = PrefixRewrite::parse(regex, replacement)
        && let Some((path, change)) = prefixes.within(location)
    {
        let coverage = if path.is_regex() {
            // This is the location's regex with an added group, so it matches the same paths.
            Coverage::AllPaths
        } else {
            Coverage::from_paths(&path, location)
        };
        return Some(PathChange {
            path,
            change,
            coverage,
        });
    }

    let change = Rewrite::Parts(text::translate_replacement(replacement)?);
    let is_constant = !replacement.contains('$');
    if matches_all_paths(rewrite) && is_constant {
        return Some(PathChange {
            path: location.clone(),
            change,
            coverage: Coverage::AllPaths,
        });
    }

    let path = matching_paths(regex, location).filter(|path| has_groups(path, replacement))?;
    let coverage = Coverage::from_paths(&path, location);
    Some(PathChange {
        path,
        change,
        coverage,
    })
}

/// Returns a copy of `rule` that forwards the paths of a `rewrite … break`.
fn forwarding_rule(rewrite: &Directive, rule: &Rule, location: &Path) -> Option<(Rule, Coverage)> {
    let PathChange {
        path,
        change,
        coverage,
    } = translate_break(rewrite, location)?;
    let mut rewritten = Rule {
        conditions: vec![Condition::new(path)],
        ..rule.clone()
    };
    rewritten.treatment.rewrite = change;
    if coverage == Coverage::SomePaths {
        rewritten.parents.push(rule.origin());
        set_rewrite_origin(rewrite, &mut rewritten);
    }
    Some((rewritten, coverage))
}

/// Sets the name and position of a rule that takes only the paths of a `rewrite`.
fn set_rewrite_origin(rewrite: &Directive, rule: &mut Rule) {
    rule.name.push_str("-rewrite");
    rule.position = rewrite.position.clone();
}

/// Returns a closed rule for the paths of a server's `rewrite`, so that its other paths stay open.
fn closed_rule(rewrite: &Directive, blank_rule: &Rule, scope: &Scope<'_>) -> Option<Rule> {
    if matches_all_paths(rewrite) {
        return None;
    }

    let regex = pattern::to_full_match(rewrite.first(), false)?;
    let mut rule = Rule {
        conditions: vec![Condition::new(Path::Regex(regex))],
        ..blank_rule.clone()
    };
    set_rewrite_origin(rewrite, &mut rule);

    // This rule has no policy `ip`, and the old gateway would see only the node's address.
    if scope.one("deny").is_some() {
        rule.close_without_fallback(&rewrite.position, ADVICE);
    } else {
        rule.close(&rewrite.position, ADVICE);
    }
    Some(rule)
}

impl Nginx<'_> {
    /// Translates the `rewrite` directives of the innermost block, which matches `location`.
    /// A rewrite of all paths changes `rule`. Returns extra rules for rewrites of only some paths.
    ///
    /// `blank_rule` is `rule` without the block's other directives. Redirects start from it,
    /// because nginx sends them before it runs any access checks.
    pub(super) fn translate_rewrites(
        &mut self,
        rule: &mut Rule,
        blank_rule: &Rule,
        location: &Path,
        scope: &Scope<'_>,
    ) -> Vec<Rule> {
        let mut rules = Vec::new();
        // nginx never reaches a `rewrite` after a `return`.
        let before_return = scope
            .local_block()
            .iter()
            .take_while(|directive| directive.name != "return");
        for rewrite in before_return.filter(|directive| directive.name == "rewrite") {
            rewrite.mark_read();
            let forwards_rewritten_path =
                rule.treatment.action.contains_key("upstream") && !proxy::has_own_path(scope);
            let translated = if parse_redirect(rewrite).is_some() {
                self.redirect_rule(rewrite, blank_rule, location, scope)
            } else if forwards_rewritten_path {
                forwarding_rule(rewrite, rule, location)
            } else {
                None
            };

            match translated {
                Some((rewritten, Coverage::AllPaths)) => {
                    *rule = rewritten;
                    break;
                }
                Some((rewritten, Coverage::SomePaths)) => rules.push(Rule {
                    is_synthetic: true,
                    ..rewritten
                }),
                None => match closed_rule(rewrite, blank_rule, scope) {
                    // Within a location, a rule for the regex could also take the paths of other
                    // locations. So the whole location is closed instead.
                    Some(closed) if *location == Path::ANY => rules.push(closed),
                    _ => {
                        rule.close(&rewrite.position, ADVICE);
                        break;
                    }
                },
            }
        }
        rules
    }

    /// Returns the rule for a redirecting `rewrite`.
    fn redirect_rule(
        &mut self,
        rewrite: &Directive,
        blank_rule: &Rule,
        location: &Path,
        scope: &Scope<'_>,
    ) -> Option<(Rule, Coverage)> {
        let (path, coverage) = if matches_all_paths(rewrite) {
            (location.clone(), Coverage::AllPaths)
        } else {
            (
                matching_paths(rewrite.first(), location)?,
                Coverage::SomePaths,
            )
        };
        let mut rule = Rule {
            conditions: vec![Condition::new(path)],
            ..blank_rule.clone()
        };
        if coverage == Coverage::SomePaths {
            set_rewrite_origin(rewrite, &mut rule);
        }
        self.translate_reply(rewrite, &mut rule, scope);
        Some((rule, coverage))
    }
}
