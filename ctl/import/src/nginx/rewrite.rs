//! `rewrite`: redirects and upstream path rewrites.

use super::{Nginx, Scope, proxy, syntax::Directive};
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
const ADVICE: &str =
    "this `rewrite` has no equivalent. Use `request.path` or `redirect` of a route";

/// True if the expression of a `rewrite` matches every path.
pub(super) fn is_for_all(rewrite: &Directive) -> bool {
    MATCH_ALL_REGEXES.contains(&rewrite.first())
}

/// Turns the named groups of each `location` and `rewrite` in a block into numbered ones, also
/// where a new path refers to them.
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

    // nginx has only `$1` to `$9`.
    let groups: Vec<(usize, &str)> = regex
        .capture_names()
        .enumerate()
        .take(10)
        .filter_map(|(number, name)| Some((number, name?)))
        .collect();
    for (_, name) in &groups {
        *source = source
            .replace(&format!("(?<{name}>"), "(")
            .replace(&format!("(?P<{name}>"), "(");
    }

    // In a `rewrite` with groups, numbers refer to its own groups.
    let inner = directive
        .block
        .iter_mut()
        .filter(|inner| match inner.name.as_str() {
            "rewrite" => !inner.first().contains('('),
            name => matches!(name, "return" | "proxy_pass"),
        });
    let inner_arguments = inner.flat_map(|inner| &mut inner.arguments);
    for text in inner_arguments.chain(&mut directive.arguments) {
        for (number, name) in &groups {
            *text = Scope::new(&[])
                .with_variable(&format!("${name}"), &format!("${number}"))
                .expand_constants(text);
        }
    }
}

/// Returns the status and URL of a redirecting `rewrite`. The URL ends with `$is_args$args` if the
/// query is preserved.
pub(super) fn redirect(rewrite: &Directive) -> Option<(u16, String)> {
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
    if is_for_all(rewrite) {
        url = url.replace("/$1", "$uri");
        if regex.trim_start_matches('^').starts_with('(') {
            url = url.replace("$1", "$uri");
        }
    }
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
    let whole = Path::Regex(pattern::whole(regex, false)?);
    (*location == Path::ANY || location.covers(&whole)).then_some(whole)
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

/// A `rewrite` that replaces a prefix, such as `^/a/(.*)$ /b/$1`.
struct PrefixRewrite<'r> {
    old: &'r str,
    new: &'r str,
    /// True if the expression matches only paths below the old prefix.
    needs_slash: bool,
}

impl<'r> PrefixRewrite<'r> {
    fn parse(regex: &'r str, to: &'r str) -> Option<Self> {
        // Matching pairs of a regex suffix and a replacement suffix.
        const ENDS: [(&str, &str); 6] = [
            ("(/|$)(.*)", "/$2"),
            ("/?(.*)", "/$1"),
            ("/(.*)", "/$1"),
            ("(/.*)", "$1"),
            ("(/.*)?", "$1"),
            ("(.*)", "$1"),
        ];

        let regex = regex.trim_start_matches('^').trim_end_matches('$');
        let is_plain = |text: &str| {
            (text.is_empty() || path::is_normal(text))
                && !text.ends_with('/')
                && !text.contains(['$', '(', '[', '*', '+', '{'])
        };
        ENDS.iter().find_map(|(end, new_end)| {
            let old = regex.strip_suffix(end)?;
            let new = to.strip_suffix(new_end)?;
            let needs_slash = matches!(*end, "/(.*)" | "(/.*)");
            (is_plain(old) && is_plain(new)).then_some(Self {
                old,
                new,
                needs_slash,
            })
        })
    }

    /// Returns the paths of `location` that are rewritten, and the rewrite.
    fn within(&self, location: &Path) -> Option<(Path, Rewrite)> {
        let Self {
            old,
            new,
            needs_slash,
        } = *self;
        match location {
            Path::Start(start) if start == old && needs_slash => Some((
                Path::Start(format!("{old}/")),
                Rewrite::Prefix(new.to_owned()),
            )),
            Path::Start(start) | Path::Exact(start) => {
                let rest = start
                    .strip_prefix(old)
                    .filter(|rest| rest.starts_with('/') || rest.is_empty() && !needs_slash)?;
                let path = format!("{new}{rest}");
                let rewrite = match location {
                    Path::Start(_) => Rewrite::Prefix(path.trim_end_matches('/').to_owned()),
                    _ => Rewrite::full_or_root(path),
                };
                Some((location.clone(), rewrite))
            }
            Path::Regex(whole) if location.start().starts_with(&format!("{old}/")) => {
                let rest = whole.strip_prefix(old)?.strip_prefix('/')?;
                let path = Path::Regex(format!("{old}/(?<rest>{rest})"));
                Some((
                    path,
                    Rewrite::Parts(format!("{new}/{}", text::group("rest"))),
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

/// Translates `rewrite … break`. Returns the affected paths of the location, and their rewrite.
fn new_path(rewrite: &Directive, location: &Path) -> Option<(Path, Rewrite, Coverage)> {
    let [regex, to, flag] = &rewrite.arguments[..] else {
        return None;
    };
    // With any other flag, nginx restarts the location search.
    if flag != "break" || to.ends_with('?') {
        return None;
    }

    if let Some(prefixes) = PrefixRewrite::parse(regex, to)
        && let Some((path, change)) = prefixes.within(location)
    {
        let coverage = if path == *location || path.is_regex() {
            Coverage::AllPaths
        } else {
            Coverage::SomePaths
        };
        return Some((path, change, coverage));
    }

    let parts = Rewrite::Parts(text::translate_replacement(to)?);
    if is_for_all(rewrite) && !to.contains('$') {
        return Some((location.clone(), parts, Coverage::AllPaths));
    }

    let path = matching_paths(regex, location).filter(|path| has_groups(path, to))?;
    let coverage = if path == *location {
        Coverage::AllPaths
    } else {
        Coverage::SomePaths
    };
    Some((path, parts, coverage))
}

/// Returns a copy of `rule` that forwards the paths of a `rewrite … break`.
fn forwarding_rule(rewrite: &Directive, rule: &Rule, location: &Path) -> Option<(Rule, Coverage)> {
    let (path, change, coverage) = new_path(rewrite, location)?;
    let mut rewritten = Rule {
        conditions: vec![Condition::new(path)],
        ..rule.clone()
    };
    rewritten.treatment.rewrite = change;
    if coverage == Coverage::SomePaths {
        rewritten.parents.push(rule.origin());
        name_after(rewrite, &mut rewritten);
    }
    Some((rewritten, coverage))
}

/// Sets the name and position of a rule that takes only the paths of a `rewrite`.
fn name_after(rewrite: &Directive, rule: &mut Rule) {
    rule.name.push_str("-rewrite");
    rule.position = rewrite.position.clone();
}

/// Returns a closed rule for the paths of a server's `rewrite`, so that its other paths stay open.
fn close_paths(rewrite: &Directive, bare: &Rule, scope: &Scope<'_>) -> Option<Rule> {
    if is_for_all(rewrite) {
        return None;
    }

    let whole = pattern::whole(rewrite.first(), false)?;
    let mut rule = Rule {
        conditions: vec![Condition::new(Path::Regex(whole))],
        ..bare.clone()
    };
    name_after(rewrite, &mut rule);

    // The new path may lead to a location that checks the client's address.
    let is_deny = |directive: &Directive| directive.name == "deny";
    let checks_address = |location: &Directive| {
        location.contains(&is_deny)
            && location.contains(&|directive: &Directive| {
                directive.name == "allow" || is_deny(directive) && directive.first() != "all"
            })
    };
    if scope.one("deny").is_some() || scope.own().iter().any(checks_address) {
        rule.close_without_fallback(&rewrite.position, ADVICE);
    } else {
        rule.close(&rewrite.position, ADVICE);
    }
    Some(rule)
}

impl Nginx<'_> {
    /// Translates the `rewrite` directives of the innermost block, which matches `location`. `rule`
    /// includes the block's other directives, and `bare` does not. A rewrite of all paths changes
    /// `rule`. Returns extra rules for rewrites that affect only some paths.
    pub(super) fn rewrites(
        &mut self,
        rule: &mut Rule,
        bare: &Rule,
        location: &Path,
        scope: &Scope<'_>,
    ) -> Vec<Rule> {
        let mut rules = Vec::new();
        let before_return = scope
            .own()
            .iter()
            .take_while(|directive| directive.name != "return");
        for rewrite in before_return.filter(|directive| directive.name == "rewrite") {
            rewrite.mark();
            let forwards =
                rule.treatment.action.contains_key("upstream") && !proxy::has_own_path(scope);
            let translated = if redirect(rewrite).is_some() {
                self.redirect_rule(rewrite, bare, location, scope)
            } else if forwards {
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
                None => match close_paths(rewrite, bare, scope) {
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
        bare: &Rule,
        location: &Path,
        scope: &Scope<'_>,
    ) -> Option<(Rule, Coverage)> {
        let (path, coverage) = if is_for_all(rewrite) {
            (location.clone(), Coverage::AllPaths)
        } else {
            (
                matching_paths(rewrite.first(), location)?,
                Coverage::SomePaths,
            )
        };
        let mut rule = Rule {
            conditions: vec![Condition::new(path)],
            ..bare.clone()
        };
        if coverage == Coverage::SomePaths {
            name_after(rewrite, &mut rule);
        }
        self.translate_reply(rewrite, &mut rule, scope);
        Some((rule, coverage))
    }
}
