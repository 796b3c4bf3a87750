//! Locations, in the order in which nginx tries them.

use std::cmp::Reverse;

use serde_json::json;

use super::{Nginx, Scope, directives, syntax::Directive};
use crate::{
    path::Path,
    pattern,
    rule::{Condition, Rule, Treatment},
    text,
};

/// The sort key of a location.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    class: Class,
    prefix_len: Reverse<usize>,
    /// The order in the file.
    index: usize,
}

/// The kinds of locations in the order in which nginx tries them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Exact,
    /// `^~` prefixes, and regexes nested in a prefix. Both take precedence over the server's regex
    /// locations.
    Final,
    Regex,
    Prefix,
}

/// A rule of a location.
struct RankedRule {
    rank: Rank,
    rule: Rule,
    /// The prefix of the location or of its parent. Empty if there is none.
    prefix: String,
    /// The prefix of the parent location. Empty if there is none.
    parent: String,
}

/// How a location compares the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Prefix,
    /// A `^~` prefix, which takes precedence over regexes.
    Final,
    Regex {
        ignores_case: bool,
    },
}

/// True if the rule matches all paths and has no other conditions.
pub(super) fn is_for_all(rule: &Rule) -> bool {
    rule.conditions.iter().any(|condition| {
        let (Path::Start(path) | Path::Below(path)) = &condition.path else {
            return false;
        };
        path.trim_end_matches('/').is_empty()
            && condition.equals_except_path(&Condition::new(Path::ANY))
    })
}

/// Parses the modifier and pattern of a location. Returns `None` for a named location.
fn parse_location(location: &Directive) -> Option<(Kind, String)> {
    let text = location.arguments.join(" ");
    let modifiers = [
        ("~*", Kind::Regex { ignores_case: true }),
        (
            "~",
            Kind::Regex {
                ignores_case: false,
            },
        ),
        ("=", Kind::Exact),
        ("^~", Kind::Final),
    ];
    for (modifier, kind) in modifiers {
        if let Some(pattern) = text.strip_prefix(modifier) {
            return Some((kind, pattern.trim_start().to_owned()));
        }
    }
    text.starts_with('/').then_some((Kind::Prefix, text))
}

impl<'n> Nginx<'n> {
    /// Returns the rules for the locations of a server.
    pub(super) fn locations(
        &mut self,
        server: &'n Directive,
        base: &Rule,
        scope: &Scope<'n>,
    ) -> Vec<Rule> {
        let bare = Rule {
            conditions: vec![Condition::new(Path::ANY)],
            ..base.clone()
        };
        let mut whole = bare.clone();
        if let Some(reply) = scope.own_one("return") {
            self.translate_reply(reply, &mut whole, scope);
        }

        let mut rules = self.rewrites(&mut whole, &bare, &Path::ANY, scope);
        if whole.treatment.responds_directly() || scope.own_one("return").is_some() {
            rules.push(whole);
            return rules;
        }

        let base = Rule {
            problems: whole.problems,
            ..base.clone()
        };
        let mut ranked = Vec::new();
        self.collect(server, "", &base, scope, &mut ranked);
        close_ambiguous_prefixes(&mut ranked);
        ranked.sort_by_key(|location| location.rank);
        rules.extend(ranked.into_iter().map(|location| location.rule));
        rules
    }

    /// Adds the rules of all locations in a block, recursively.
    fn collect(
        &mut self,
        block: &'n Directive,
        parent: &str,
        base: &Rule,
        scope: &Scope<'n>,
        ranked: &mut Vec<RankedRule>,
    ) {
        for location in block.all("location") {
            let Some((kind, text)) = parse_location(location) else {
                continue;
            };
            let Some(mut rule) = self.begin_rule(location, kind, &text, base) else {
                continue;
            };

            let (class, prefix) = match kind {
                Kind::Exact => (Class::Exact, parent),
                Kind::Final => (Class::Final, text.as_str()),
                Kind::Regex { .. } if parent.is_empty() => (Class::Regex, ""),
                Kind::Regex { .. } => (Class::Final, parent),
                Kind::Prefix => (Class::Prefix, text.as_str()),
            };
            let path = condition(kind, &text, parent, &mut rule);
            let inner = scope.within(&location.block);
            let branches = self.translate_conditions(&mut rule, &path, &inner);
            rule.conditions = vec![Condition::new(path.clone())];
            let mut rules = branches.before;
            let inner = self.translate_body(location, &path, &mut rule, inner, &mut rules);

            if let Path::Start(start) = &path {
                if is_proxied(location) {
                    self.add_slash_redirect(block, start, &rule, ranked);
                }
                // Nested locations take precedence over their parent.
                self.collect(location, &text, base, &inner, ranked);
            } else if let Some(nested) = find_wider_child(location, &path) {
                let text = "this location is within a regular expression. Move it to the server";
                rule.close(&nested.position, text);
            } else {
                self.collect(location, parent, base, &inner, ranked);
            }

            for rule in rules.into_iter().chain([rule]).chain(branches.other_hosts) {
                let rank = Rank {
                    class,
                    prefix_len: Reverse(prefix.len()),
                    index: ranked.len(),
                };
                ranked.push(RankedRule {
                    rank,
                    rule,
                    prefix: prefix.to_owned(),
                    parent: parent.to_owned(),
                });
            }
        }
    }

    /// Returns a rule with the name and position of a location, or reports that the location is
    /// left out.
    fn begin_rule(
        &mut self,
        location: &Directive,
        kind: Kind,
        pattern: &str,
        base: &Rule,
    ) -> Option<Rule> {
        if is_challenge_folder(location, pattern) {
            let text =
                "the folder for ACME challenges is left out: the nodes answer their own challenges";
            self.output.report_change(&location.position, text);
            return None;
        }

        let mut rule = base.clone();
        rule.position = location.position.clone();
        let name = text::name(pattern);
        if !name.is_empty() {
            rule.name = format!("{}-{name}", base.name);
        }
        if !matches!(kind, Kind::Regex { .. }) && is_unreachable(pattern) {
            let text = format!("`location {pattern}` is left out: no normalised path matches it");
            self.output.skip(&location.position, &rule.name, &text);
            return None;
        }
        Some(rule)
    }

    /// Translates the directives of a location to `rule`, and adds the rules for entries of a `map`
    /// and for rewrites to `extra_rules`. Returns the scope with the default of the `map`.
    fn translate_body(
        &mut self,
        location: &'n Directive,
        path: &Path,
        rule: &mut Rule,
        scope: Scope<'n>,
        extra_rules: &mut Vec<Rule>,
    ) -> Scope<'n> {
        let bare = rule.clone();
        let (choices, scope) = self
            .choices(rule, path, &scope)
            .unwrap_or((Vec::new(), scope));
        for choice in choices {
            let mut chosen = bare.clone();
            self.content(location, &mut chosen, &choice.scope);
            let rewritten = self.rewrites(&mut chosen, &bare, path, &choice.scope);
            for candidate in rewritten.into_iter().chain([chosen]) {
                extra_rules.extend(choice.restrict(candidate));
            }
        }

        self.content(location, rule, &scope);
        extra_rules.extend(self.rewrites(rule, &bare, path, &scope));
        if scope.own_one("internal").is_none() {
            self.report_unread(&location.block, rule);
        }
        scope
    }

    /// nginx redirects `/a` to `/a/` if a location `/a/` forwards requests.
    fn add_slash_redirect(
        &self,
        block: &Directive,
        start: &str,
        rule: &Rule,
        ranked: &mut Vec<RankedRule>,
    ) {
        let path = start.trim_end_matches('/');
        let is_same = |location: &Directive| {
            parse_location(location)
                .is_some_and(|(kind, text)| !matches!(kind, Kind::Regex { .. }) && text == path)
        };
        if path.is_empty() || path == start || block.all("location").any(is_same) {
            return;
        }

        let mut redirect = Rule {
            is_synthetic: true,
            ..rule.clone()
        };
        redirect.name.push_str("-slash");
        redirect.conditions = vec![Condition::new(Path::Exact(path.to_owned()))];
        redirect.problems.clear();
        redirect.refused.clear();
        redirect.treatment = Treatment {
            https_redirect: rule.treatment.https_redirect,
            ..Treatment::default()
        };
        redirect
            .treatment
            .answer("redirect", json!({"status": 301, "path": {"full": start}}));

        let rank = Rank {
            class: Class::Exact,
            prefix_len: Reverse(0),
            index: ranked.len(),
        };
        ranked.push(RankedRule {
            rank,
            rule: redirect,
            prefix: String::new(),
            parent: String::new(),
        });
    }
}

/// Closes ambiguous prefixes below a [`Class::Final`] location. Such a prefix beats that location,
/// but loses to the server's regexes. No linear order can express both, so the prefix is closed if
/// the server has regex locations.
fn close_ambiguous_prefixes(ranked: &mut [RankedRule]) {
    let has_regex = ranked
        .iter()
        .any(|location| location.rank.class == Class::Regex);
    let finals: Vec<(String, bool)> = ranked
        .iter()
        .filter(|location| location.rank.class == Class::Final)
        .map(|last| (last.prefix.clone(), last.prefix == last.parent))
        .collect();
    let has_nested = finals.iter().any(|(_, is_nested)| *is_nested);

    for location in ranked {
        let RankedRule {
            rank,
            rule,
            prefix,
            parent,
        } = location;
        // A regex takes precedence over the prefixes in the same location.
        let is_below = |(last, is_nested): &(String, bool)| {
            prefix.len() > last.len()
                && prefix.starts_with(last)
                && !(*is_nested && parent.starts_with(last))
        };
        if rank.class != Class::Prefix || !finals.iter().any(is_below) {
            continue;
        }

        rank.class = Class::Final;
        if has_regex || has_nested && !parent.is_empty() {
            let text = "a shorter location has `^~` or regular expressions of its own, and other \
                        expressions win against this one. Add `^~` here, and import again";
            rule.close_itself(text);
        }
    }
}

/// Returns a nested location that may match more than `path`, the condition of its parent.
fn find_wider_child<'n>(location: &'n Directive, path: &Path) -> Option<&'n Directive> {
    location
        .all("location")
        .find(|nested| !is_within(nested, path))
}

/// True if `location` is a regex whose paths are all matched by `outer`.
fn is_within(location: &Directive, outer: &Path) -> bool {
    let Some((Kind::Regex { ignores_case }, text)) = parse_location(location) else {
        return false;
    };
    pattern::whole(&text, ignores_case).is_some_and(|whole| outer.covers(&Path::Regex(whole)))
}

/// True if the location only serves the files of an ACME client (RFC 8555, section 8.3).
fn is_challenge_folder(location: &Directive, pattern: &str) -> bool {
    let decides = |directive: &Directive| {
        directives::is_listed("*_pass return rewrite deny", &directive.name)
    };
    let path = pattern.replace(['\\', '^'], "");
    path.starts_with("/.well-known/acme-challenge")
        && !path.contains('|')
        && !location.contains(&decides)
}

fn is_proxied(location: &Directive) -> bool {
    location
        .block
        .iter()
        .any(|directive| directive.name.ends_with("_pass"))
}

/// True if no request has this path after it was normalised, however it is encoded.
fn is_unreachable(path: &str) -> bool {
    !path.starts_with('/')
        || ["//", "/./", "/../", "\\"]
            .iter()
            .any(|part| path.contains(part))
        || path.contains(char::is_control)
}

/// Returns a regex for a path that `exact` and `prefix` don't accept. nginx compares decoded paths,
/// so the regex also matches percent-encoded bytes.
fn match_spellings(path: &str) -> String {
    let spell = |byte: u8| match byte {
        b'/' => "/".to_owned(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ if byte.is_ascii_graphic() => format!("(?:\\x{byte:02X}|(?i:%{byte:02X}))"),
        _ => format!("(?i:%{byte:02X})"),
    };
    path.bytes().map(spell).collect()
}

/// Returns the condition of a location.
fn condition(kind: Kind, text: &str, parent: &str, rule: &mut Rule) -> Path {
    let Kind::Regex { ignores_case } = kind else {
        if !rule.check_path(text) {
            let suffix = if kind == Kind::Exact { "" } else { ".*" };
            return Path::Regex(match_spellings(text) + suffix);
        }
        return if kind == Kind::Exact {
            Path::Exact(text.to_owned())
        } else {
            Path::Start(text.to_owned())
        };
    };

    let mut whole = pattern::whole(text, ignores_case);
    if whole.is_none() {
        rule.close_itself(format!(
            "the expression `{text}` uses look-around or back references. Write it without them"
        ));
        whole = pattern::without_look_around(text)
            .and_then(|wider| pattern::whole(&wider, ignores_case));
    }
    let Some(whole) = whole else { return Path::ANY };

    let is_floating = whole.trim_start_matches("(?i)").starts_with(".*");
    Path::Regex(match parent.strip_suffix('/') {
        _ if !is_floating || parent.is_empty() => whole,
        // The expression may match the last slash of the prefix.
        Some(parent) if text.starts_with('/') && !text.contains('|') => {
            regex::escape(parent) + &whole.replacen(".*", "(?:/.*)?", 1)
        }
        _ => regex::escape(parent) + &whole,
    })
}
