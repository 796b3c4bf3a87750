//! Locations, in the order in which nginx tries them.
//!
//! This module flattens the [search](super::search) of nginx, including nested locations, into one
//! list of rules in which the first match wins. It closes a rule for which no order is right.

use std::cmp::Reverse;

use serde_json::json;

use super::{
    Nginx, Scope, directives,
    search::{self, Kind, Step, parse_location},
    syntax::Directive,
};
use crate::{
    Effect,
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
struct RankedRule<'n> {
    rank: Rank,
    rule: Rule,
    /// The prefix of the location or of its parent. Empty if there is none.
    prefix: String,
    /// The location with its parents. Empty for a redirect that nginx sends by itself.
    chain: Vec<Step<'n>>,
    /// See [`LocationPaths::missed`].
    missed: Option<String>,
}

/// The paths of a location.
struct LocationPaths {
    matched: Path,
    /// An expression for all requests of the location, if `matched` may lack some of them.
    missed: Option<String>,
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
        for rule in rules.iter_mut().chain([&mut server_rule]) {
            self.check_internal_redirects(rule, scope);
        }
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
        self.collect_locations(server, &[], &base, scope, &mut ranked);
        promote_shadowed_prefixes(&mut ranked);
        ranked.sort_by_key(|location| location.rank);
        close_misplaced(&mut ranked);
        refuse_missed_requests(&mut ranked);
        rules.extend(ranked.into_iter().map(|location| location.rule));
        rules
    }

    /// Adds the rules of all locations in a block, recursively. `parents` is the chain of the
    /// block, which is empty for a server.
    fn collect_locations(
        &mut self,
        block: &'n Directive,
        parents: &[Step<'n>],
        base: &Rule,
        scope: &Scope<'n>,
        ranked: &mut Vec<RankedRule<'n>>,
    ) {
        let parent = parents
            .iter()
            .rfind(|step| matches!(step.kind, Kind::Prefix | Kind::Final))
            .map_or("", |step| step.pattern.as_str());
        for step in search::steps(block) {
            let location = step.location;
            let mut location_scope = scope.within(&location.block);
            if is_challenge_folder(location, &step.pattern) && !self.may_refuse(&location_scope) {
                let text = "the folder for ACME challenges is left out: the nodes answer their \
                            own challenges";
                self.output.report_change(&location.position, text);
                continue;
            }
            let Some(mut rule) = self.begin_rule(location, step.kind, &step.pattern, base) else {
                continue;
            };

            let (class, prefix) = match step.kind {
                Kind::Exact => (Class::Exact, parent),
                Kind::Final => (Class::Final, step.pattern.as_str()),
                Kind::Regex { .. } if parent.is_empty() => (Class::Regex, ""),
                Kind::Regex { .. } => (Class::Final, parent),
                Kind::Prefix => (Class::Prefix, step.pattern.as_str()),
            };
            let LocationPaths { matched, missed } = self.translate_paths(&step, parent, &mut rule);
            let matched = prefer_first_match(&step, matched);
            rule.conditions = vec![Condition::new(matched.clone())];

            let mut rules = Vec::new();
            let mut other_hosts = Vec::new();
            // Nested locations inherit `internal`, and nginx checks it before all other directives.
            if location_scope.one("internal").is_some() {
                self.translate_internal(location, &mut rule, &location_scope);
            } else {
                // For the other methods, nginx runs no `if`, `rewrite` or `return` of the location.
                self.translate_limit_except(&mut rule, &location_scope);
                let branches = self.translate_conditions(&mut rule, &matched, &location_scope);
                rules = branches.before;
                other_hosts = branches.other_hosts;
                location_scope =
                    self.translate_body(location, &matched, &mut rule, location_scope, &mut rules);
            }

            let mut chain = parents.to_vec();
            chain.push(step.clone());
            // Nested locations take precedence over their parent.
            if let Path::Start(start) = &matched {
                if is_proxied(location) {
                    self.add_slash_redirect(block, start, &rule, &location_scope, ranked);
                }
                self.collect_locations(location, &chain, base, &location_scope, ranked);
            } else if let Some(nested) = find_wider_child(location, &matched) {
                let text = "this location is within a regular expression. Move it to the server";
                for open in rules.iter_mut().chain([&mut rule]) {
                    open.close(&nested.position, text);
                }
            } else {
                self.collect_locations(location, &chain, base, &location_scope, ranked);
            }

            for mut rule in rules.into_iter().chain([rule]).chain(other_hosts) {
                self.check_internal_redirects(&mut rule, &location_scope);
                let rank = Rank {
                    class,
                    prefix_len: Reverse(prefix.len()),
                    index: ranked.len(),
                };
                ranked.push(RankedRule {
                    rank,
                    rule,
                    prefix: prefix.to_owned(),
                    chain: chain.clone(),
                    missed: missed.clone(),
                });
            }
        }
    }

    /// Returns the paths of a location within the prefix `parent`. A route can't match both a
    /// prefix and a regex, so a nested regex may get more or fewer requests than in nginx. These
    /// requests are refused.
    fn translate_paths(&mut self, step: &Step<'_>, parent: &str, rule: &mut Rule) -> LocationPaths {
        let matched = translate_pattern(step.kind, &step.pattern, rule);
        let is_confined = matches!(step.kind, Kind::Regex { .. }) && !matches!(parent, "" | "/");
        if !is_confined || !matched.is_regex() || matched.start().starts_with(parent) {
            return LocationPaths {
                matched,
                missed: None,
            };
        }

        let is_below = format!("request.path.startsWith({})", text::literal(parent));
        if let Some(paths) = prepend_prefix(&matched, parent, &is_below) {
            if paths.missed.is_some() {
                let text = "requests get 403 if this expression matches only together with the \
                            prefix of the outer location. To avoid that, begin it with `^` and \
                            that prefix";
                self.report(Effect::Changed, step.location, text, rule);
            }
            return paths;
        }

        rule.refused.push(format!("!{is_below}"));
        let text = "requests get 403 if they match this expression, but not the outer location. To \
                    avoid that, begin it with `^` and the prefix of that location";
        self.report(Effect::Changed, step.location, text, rule);
        LocationPaths {
            matched,
            missed: None,
        }
    }

    /// Translates a location that clients can't reach.
    fn translate_internal(&mut self, location: &Directive, rule: &mut Rule, scope: &Scope<'_>) {
        rule.is_synthetic = true;
        rule.treatment.answer("respond", json!({"status": 404}));
        if location.has_child("internal") {
            self.report_internal(location, rule, scope);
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
        self.report_unread(&location.block, rule);
        scope
    }

    /// nginx redirects `/a` to `/a/` if a location `/a/` forwards requests. If that location is
    /// `internal`, `/a` gets 404 instead.
    fn add_slash_redirect(
        &self,
        block: &Directive,
        start: &str,
        rule: &Rule,
        scope: &Scope<'_>,
        ranked: &mut Vec<RankedRule<'n>>,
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
        if scope.one("internal").is_some() {
            redirect.treatment.answer("respond", json!({"status": 404}));
        } else {
            let action = json!({"status": 301, "path": {"full": start}});
            redirect.treatment.answer("redirect", action);
        }

        let rank = Rank {
            class: Class::Exact,
            prefix_len: Reverse(0),
            index: ranked.len(),
        };
        ranked.push(RankedRule {
            rank,
            rule: redirect,
            prefix: String::new(),
            chain: Vec::new(),
            missed: None,
        });
    }
}

/// Moves each prefix before the [`Class::Final`] locations that would wrongly take its requests.
fn promote_shadowed_prefixes(ranked: &mut [RankedRule<'_>]) {
    for index in 0..ranked.len() {
        let location = &ranked[index];
        let shadows = |other: &RankedRule<'_>| {
            other.rank.class == Class::Final
                && location.prefix.starts_with(&other.prefix)
                && search::beats(&location.chain, &other.chain)
        };
        if location.rank.class == Class::Prefix && ranked.iter().any(shadows) {
            // Within one class, the longer prefix comes first.
            ranked[index].rank.class = Class::Final;
        }
    }
}

/// Closes each rule that may take requests for which nginx prefers a later rule. For example, a
/// prefix beats a shorter one with `^~`, but loses to regexes. No linear order can express both.
fn close_misplaced(ranked: &mut [RankedRule<'_>]) {
    for index in 0..ranked.len() {
        let location = &ranked[index];
        let is_preferred = |later: &&RankedRule<'_>| {
            search::beats(&later.chain, &location.chain) && may_overlap(&later.rule, &location.rule)
        };
        let is_open_location = !location.chain.is_empty() && location.rule.problems.is_empty();
        if is_open_location && let Some(winner) = ranked[index + 1..].iter().find(is_preferred) {
            let text = format!(
                "the location at {} wins against this one, but other locations prevent that \
                 order. Move this location to the server, add `^~` to a prefix, and import again",
                winner.rule.position
            );
            ranked[index].rule.close_itself(text);
        }
    }
}

fn may_overlap(left: &Rule, right: &Rule) -> bool {
    left.conditions.iter().any(|condition| {
        let mut others = right.conditions.iter();
        others.any(|other| condition.may_overlap(other))
    })
}

/// Makes the locations that lose against a nested regex refuse the requests that its rule misses.
fn refuse_missed_requests(ranked: &mut [RankedRule<'_>]) {
    for index in 0..ranked.len() {
        let Some(missed) = ranked[index].missed.clone() else {
            continue;
        };
        let chain = ranked[index].chain.clone();
        let parent = Condition::new(Path::Start(ranked[index].prefix.clone()));
        for loser in ranked.iter_mut() {
            let mut conditions = loser.rule.conditions.iter();
            let may_get_them = conditions.any(|condition| condition.may_overlap(&parent))
                && !loser.chain.is_empty()
                && search::beats(&chain, &loser.chain);
            if may_get_them && !loser.rule.refused.contains(&missed) {
                loser.rule.refused.push(missed.clone());
            }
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
    let handles_request =
        |directive: &Directive| directives::is_listed("*_pass return rewrite", &directive.name);
    let path = pattern.replace(['\\', '^'], "");
    path.starts_with("/.well-known/acme-challenge")
        && !path.contains('|')
        && !location.has_child("location")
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
fn translate_pattern(kind: Kind, text: &str, rule: &mut Rule) -> Path {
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
    full_match.map_or(Path::ANY, Path::Regex)
}

/// Makes the leading `.*` of a regex without `^` lazy if the location uses its groups. nginx takes
/// the first match: `/a/(.*)` captures `x/a/y` from `/a/x/a/y`, and not `y`.
fn prefer_first_match(step: &Step<'_>, matched: Path) -> Path {
    let has_group_number = |argument: &String| {
        let mut variables = argument.split('$').skip(1);
        variables.any(|name| name.starts_with(|char: char| char.is_ascii_digit()))
    };
    let uses_group = |directive: &Directive| directive.arguments.iter().any(has_group_number);
    let source = step.pattern.as_str();
    let is_greedy = source.starts_with(".*") && !source.starts_with(".*?");
    let needs_first_match = matches!(step.kind, Kind::Regex { .. })
        && !source.starts_with('^')
        && !is_greedy
        && step.location.block.iter().any(uses_group);
    match matched {
        Path::Regex(regex) if needs_first_match => {
            let lazy = regex.replacen(".*", ".*?", 1);
            // The gap after the prefix of an outer location is optional.
            Path::Regex(lazy.replacen("(?:/.*?)?", "(?:/.*?)??", 1))
        }
        other => other,
    }
}

/// Restricts a regex without `^` to the paths below `parent`: `\.php$` within `/app/` becomes
/// `/app/.*\.php`. Returns `None` for other regexes. `is_below` is the expression for `parent`.
fn prepend_prefix(path: &Path, parent: &str, is_below: &str) -> Option<LocationPaths> {
    let full_match = path.to_regex();
    let unanchored = full_match.trim_start_matches("(?i)").strip_prefix(".*")?;
    let start = pattern::literal_start(unanchored).to_ascii_lowercase();
    let (head, gap) = match parent.strip_suffix('/') {
        // The expression may match the last slash of the prefix.
        Some(head) if start.starts_with('/') => (head, "(?:/.*)?"),
        _ => (parent, ".*"),
    };

    // The new regex misses a match that begins within the prefix, such as that of `/app/admin`.
    let prefix = parent.to_ascii_lowercase();
    let can_begin_in_prefix = head.char_indices().any(|(offset, _)| {
        let rest = &prefix[offset..];
        rest.starts_with(&start) || start.starts_with(rest)
    });
    let missed = path
        .to_expression()
        .filter(|_| can_begin_in_prefix)
        .map(|matches| format!("{is_below} && {matches}"));
    Some(LocationPaths {
        matched: Path::Regex(regex::escape(head) + &full_match.replacen(".*", gap, 1)),
        missed,
    })
}
