//! Locations, in the order in which nginx tries them.
//!
//! nginx first looks for an exact location, and then remembers the longest matching prefix. Unless
//! that prefix has `^~`, the first matching regex beats it. This module flattens that search,
//! including nested locations, into one list of rules in which the first match wins.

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
pub(super) fn matches_all_paths(rule: &Rule) -> bool {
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
    pub(super) fn translate_locations(
        &mut self,
        server: &'n Directive,
        base: &Rule,
        scope: &Scope<'n>,
    ) -> Vec<Rule> {
        // `return` and `rewrite` at server level run before nginx searches for a location.
        // `blank_rule` has no action yet, and is the template for the rules of rewrites.
        let blank_rule = Rule {
            conditions: vec![Condition::new(Path::ANY)],
            ..base.clone()
        };
        let mut server_rule = blank_rule.clone();
        if let Some(reply) = scope.find_local("return") {
            self.translate_reply(reply, &mut server_rule, scope);
        }

        let mut rules = self.translate_rewrites(&mut server_rule, &blank_rule, &Path::ANY, scope);
        if server_rule.treatment.responds_directly() || scope.find_local("return").is_some() {
            rules.push(server_rule);
            return rules;
        }

        // A problem at server level closes all locations.
        let base = Rule {
            problems: server_rule.problems,
            ..base.clone()
        };
        let mut ranked = Vec::new();
        self.collect_locations(server, "", &base, scope, &mut ranked);
        close_ambiguous_prefixes(&mut ranked);
        ranked.sort_by_key(|location| location.rank);
        rules.extend(ranked.into_iter().map(|location| location.rule));
        rules
    }

    /// Adds the rules of all locations in a block, recursively. `parent` is the prefix of the
    /// enclosing location, or empty at server level.
    fn collect_locations(
        &mut self,
        block: &'n Directive,
        parent: &str,
        base: &Rule,
        scope: &Scope<'n>,
        ranked: &mut Vec<RankedRule>,
    ) {
        for location in block.all("location") {
            let Some((kind, pattern_text)) = parse_location(location) else {
                continue;
            };
            let Some(mut rule) = self.begin_rule(location, kind, &pattern_text, base) else {
                continue;
            };

            let (class, prefix) = match kind {
                Kind::Exact => (Class::Exact, parent),
                Kind::Final => (Class::Final, pattern_text.as_str()),
                Kind::Regex { .. } if parent.is_empty() => (Class::Regex, ""),
                Kind::Regex { .. } => (Class::Final, parent),
                Kind::Prefix => (Class::Prefix, pattern_text.as_str()),
            };
            let path = translate_pattern(kind, &pattern_text, parent, &mut rule);
            let location_scope = scope.within(&location.block);
            let branches = self.translate_conditions(&mut rule, &path, &location_scope);
            rule.conditions = vec![Condition::new(path.clone())];
            let mut rules = branches.before;
            let location_scope =
                self.translate_body(location, &path, &mut rule, location_scope, &mut rules);

            if let Path::Start(start) = &path {
                if is_proxied(location) {
                    self.add_slash_redirect(block, start, &rule, ranked);
                }
                // Nested locations take precedence over their parent.
                self.collect_locations(location, &pattern_text, base, &location_scope, ranked);
            } else if let Some(nested) = find_wider_child(location, &path) {
                let text = "this location is within a regular expression. Move it to the server";
                rule.close(&nested.position, text);
            } else {
                self.collect_locations(location, parent, base, &location_scope, ranked);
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
        let blank_rule = rule.clone();
        let (choices, scope) = self
            .expand_map(rule, path, &scope)
            .unwrap_or((Vec::new(), scope));
        for choice in choices {
            let mut chosen = blank_rule.clone();
            self.translate_content(location, &mut chosen, &choice.scope);
            let rewritten = self.translate_rewrites(&mut chosen, &blank_rule, path, &choice.scope);
            for candidate in rewritten.into_iter().chain([chosen]) {
                extra_rules.extend(choice.restrict(candidate));
            }
        }

        self.translate_content(location, rule, &scope);
        extra_rules.extend(self.translate_rewrites(rule, &blank_rule, path, &scope));
        if scope.find_local("internal").is_none() {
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
        let has_same_path = |location: &Directive| {
            parse_location(location)
                .is_some_and(|(kind, text)| !matches!(kind, Kind::Regex { .. }) && text == path)
        };
        let has_trailing_slash = path != start;
        if path.is_empty() || !has_trailing_slash || block.all("location").any(has_same_path) {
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

/// The prefix of a [`Class::Final`] location.
struct FinalPrefix {
    prefix: String,
    /// True if the prefix equals the parent's prefix, as for a nested regex.
    is_nested: bool,
}

impl FinalPrefix {
    /// True if this location would wrongly take the requests of a longer `prefix`, which is nested
    /// in the prefix `parent`.
    fn shadows(&self, prefix: &str, parent: &str) -> bool {
        let is_longer = prefix.len() > self.prefix.len() && prefix.starts_with(&self.prefix);
        // A regex takes precedence over the prefixes in the same location.
        let is_sibling_regex = self.is_nested && parent.starts_with(&self.prefix);
        is_longer && !is_sibling_regex
    }
}

/// Closes ambiguous prefixes below a [`Class::Final`] location. Such a prefix beats that location,
/// but loses to the server's regexes. No linear order can express both, so the prefix is closed if
/// the server has regex locations.
fn close_ambiguous_prefixes(ranked: &mut [RankedRule]) {
    let has_regex = ranked
        .iter()
        .any(|location| location.rank.class == Class::Regex);
    let finals: Vec<FinalPrefix> = ranked
        .iter()
        .filter(|location| location.rank.class == Class::Final)
        .map(|location| FinalPrefix {
            prefix: location.prefix.clone(),
            is_nested: location.prefix == location.parent,
        })
        .collect();
    let has_nested = finals.iter().any(|prefix| prefix.is_nested);

    for location in ranked {
        let is_shadowed = location.rank.class == Class::Prefix
            && finals
                .iter()
                .any(|outer| outer.shadows(&location.prefix, &location.parent));
        if !is_shadowed {
            continue;
        }

        // Within one class, the longer prefix comes first.
        location.rank.class = Class::Final;
        let may_lose_to_regex = has_regex || (has_nested && !location.parent.is_empty());
        if may_lose_to_regex {
            let text = "a shorter location has `^~` or regular expressions of its own, and other \
                        expressions win against this one. Add `^~` here, and import again";
            location.rule.close_itself(text);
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
    pattern::to_full_match(&text, ignores_case)
        .is_some_and(|full_match| outer.covers(&Path::Regex(full_match)))
}

/// True if the location only serves the files of an ACME client (RFC 8555, section 8.3).
fn is_challenge_folder(location: &Directive, pattern: &str) -> bool {
    let handles_request = |directive: &Directive| {
        directives::is_listed("*_pass return rewrite deny", &directive.name)
    };
    let path = pattern.replace(['\\', '^'], "");
    path.starts_with("/.well-known/acme-challenge")
        && !path.contains('|')
        && !location.contains(&handles_request)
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

/// Translates the pattern of a location. Closes the rule if the pattern has no equivalent.
fn translate_pattern(kind: Kind, text: &str, parent: &str, rule: &mut Rule) -> Path {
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

    let mut full_match = pattern::to_full_match(text, ignores_case);
    if full_match.is_none() {
        rule.close_itself(format!(
            "the expression `{text}` uses look-around or back references. Write it without them"
        ));
        // The closed route must match at least the requests of the original.
        full_match = pattern::without_look_around(text)
            .and_then(|wider| pattern::to_full_match(&wider, ignores_case));
    }
    let Some(full_match) = full_match else {
        return Path::ANY;
    };

    // A nested regex without `^` only sees paths below its parent, so prepend the parent's prefix:
    // `\.php$` within `/app/` becomes `/app/.*\.php`.
    let is_unanchored = full_match.trim_start_matches("(?i)").starts_with(".*");
    Path::Regex(match parent.strip_suffix('/') {
        _ if !is_unanchored || parent.is_empty() => full_match,
        // The expression may match the last slash of the prefix.
        Some(parent) if text.starts_with('/') && !text.contains('|') => {
            regex::escape(parent) + &full_match.replacen(".*", "(?:/.*)?", 1)
        }
        _ => regex::escape(parent) + &full_match,
    })
}
