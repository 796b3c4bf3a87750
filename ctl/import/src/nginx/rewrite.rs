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
    directive.block.iter_mut().for_each(number_groups);
    let found = match (directive.name.as_str(), &mut directive.arguments[..]) {
        ("location", [.., found]) | ("rewrite", [found, ..]) if found.contains("(?") => found,
        _ => return,
    };
    let Ok(regex) = regex::Regex::new(found) else {
        return;
    };

    // nginx has only `$1` to `$9`.
    let groups = regex
        .capture_names()
        .enumerate()
        .take(10)
        .filter_map(|(at, name)| Some((at, name?)));
    let groups: Vec<(usize, &str)> = groups.collect();
    for (_, name) in &groups {
        *found = found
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
    for text in inner
        .flat_map(|inner| &mut inner.arguments)
        .chain(&mut directive.arguments)
    {
        for (at, name) in &groups {
            *text = Scope::new(&[])
                .with_variable(&format!("${name}"), &format!("${at}"))
                .expand_constants(text);
        }
    }
}

/// Returns the status and URL of a redirecting `rewrite`. The URL ends with `$is_args$args` if the
/// query is preserved.
pub(super) fn redirect(rewrite: &Directive) -> Option<(u16, String)> {
    let [found, url, flags @ ..] = &rewrite.arguments[..] else {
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
        if found.trim_start_matches('^').starts_with('(') {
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
fn matching_paths(found: &str, location: &Path) -> Option<Path> {
    let whole = Path::Regex(pattern::whole(found, false).filter(|_| found.starts_with('^'))?);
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
    fn parse(found: &'r str, to: &'r str) -> Option<Self> {
        // Matching pairs of a regex suffix and a replacement suffix.
        const ENDS: [(&str, &str); 6] = [
            ("(/|$)(.*)", "/$2"),
            ("/?(.*)", "/$1"),
            ("/(.*)", "/$1"),
            ("(/.*)", "$1"),
            ("(/.*)?", "$1"),
            ("(.*)", "$1"),
        ];

        let found = found.trim_start_matches('^').trim_end_matches('$');
        let is_plain = |text: &str| {
            (text.is_empty() || path::is_normal(text))
                && !text.ends_with('/')
                && !text.contains(['$', '(', '[', '*', '+', '{'])
        };
        ENDS.iter().find_map(|(end, new_end)| {
            let old = found.strip_suffix(end)?;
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
                let rewrite = match (location, format!("{new}{rest}")) {
                    (Path::Start(_), path) => {
                        Rewrite::Prefix(path.trim_end_matches('/').to_owned())
                    }
                    (_, path) => Rewrite::Full(if path.is_empty() {
                        "/".to_owned()
                    } else {
                        path
                    }),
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

/// Translates `rewrite … break`. Returns the affected paths of the location, the rewrite, and
/// whether all paths of the location are affected.
fn new_path(rewrite: &Directive, location: &Path) -> Option<(Path, Rewrite, bool)> {
    let [found, to, flag] = &rewrite.arguments[..] else {
        return None;
    };
    // With any other flag, nginx restarts the location search.
    if flag != "break" || to.ends_with('?') {
        return None;
    }
    if let Some((path, change)) =
        PrefixRewrite::parse(found, to).and_then(|prefixes| prefixes.within(location))
    {
        let is_all = path == *location || path.is_regex();
        return Some((path, change, is_all));
    }

    let parts = Rewrite::Parts(text::translate_replacement(to)?);
    if is_for_all(rewrite) && !to.contains('$') {
        return Some((location.clone(), parts, true));
    }

    let path = matching_paths(found, location).filter(|path| has_groups(path, to))?;
    let is_all = path == *location;
    Some((path, parts, is_all))
}

/// Sets the name and position of a rule that takes only the paths of a `rewrite`.
fn name_after(rewrite: &Directive, rule: &mut Rule) {
    rule.name.push_str("-rewrite");
    rule.position = rewrite.position.clone();
}

/// Returns a closed rule for the paths of a server's `rewrite`, so that its other paths stay open.
fn close_paths(rewrite: &Directive, bare: &Rule, scope: &Scope<'_>) -> Option<Rule> {
    let whole = pattern::whole(rewrite.first(), false).filter(|_| !is_for_all(rewrite))?;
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
        for rewrite in before_return
            .filter(|directive| directive.name == "rewrite")
            .map(Directive::mark)
        {
            let forwards =
                rule.treatment.action.contains_key("upstream") && !proxy::has_own_path(scope);
            let translated = match redirect(rewrite) {
                Some(_) => self.redirect_rule(rewrite, bare, location, scope),
                None => new_path(rewrite, location).filter(|_| forwards).map(
                    |(path, change, is_all)| {
                        let mut other = Rule {
                            conditions: vec![Condition::new(path)],
                            ..rule.clone()
                        };
                        other.treatment.rewrite = change;
                        if !is_all {
                            other.parents.push(rule.origin());
                            name_after(rewrite, &mut other);
                        }
                        (other, is_all)
                    },
                ),
            };
            match translated {
                Some((other, true)) => {
                    *rule = other;
                    break;
                }
                Some((other, false)) => rules.push(Rule {
                    is_synthetic: true,
                    ..other
                }),
                None => {
                    match close_paths(rewrite, bare, scope).filter(|_| *location == Path::ANY) {
                        Some(closed) => rules.push(closed),
                        None => {
                            rule.close(&rewrite.position, ADVICE);
                            break;
                        }
                    }
                }
            }
        }
        rules
    }

    /// Returns the rule for a redirecting `rewrite`, and whether it matches all paths of the
    /// location.
    fn redirect_rule(
        &mut self,
        rewrite: &Directive,
        bare: &Rule,
        location: &Path,
        scope: &Scope<'_>,
    ) -> Option<(Rule, bool)> {
        let is_all = is_for_all(rewrite);
        let path = if is_all {
            location.clone()
        } else {
            matching_paths(rewrite.first(), location)?
        };
        let mut rule = Rule {
            conditions: vec![Condition::new(path)],
            ..bare.clone()
        };
        if !is_all {
            name_after(rewrite, &mut rule);
        }
        self.reply(rewrite, &mut rule, scope);
        Some((rule, is_all))
    }
}
