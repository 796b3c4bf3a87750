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

/// The sort key of a location: class, then longest first, then position in the file.
type Rank = (Class, Reverse<usize>, usize);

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
    let is_any = |condition: &Condition| {
        matches!(&condition.path, Path::Start(path) | Path::Below(path) if path.trim_end_matches('/').is_empty())
            && condition.equals_except_path(&Condition::new(Path::ANY))
    };
    rule.conditions.iter().any(is_any)
}

/// Parses the modifier and pattern of a location. Returns `None` for a named location.
fn parse_location(location: &Directive) -> Option<(Kind, String)> {
    let text = location.arguments.join(" ");
    let rest = |modifier: &str| Some(text.strip_prefix(modifier)?.trim_start().to_owned());
    let insensitive = || Some((Kind::Regex { ignores_case: true }, rest("~*")?));
    let sensitive = || {
        Some((
            Kind::Regex {
                ignores_case: false,
            },
            rest("~")?,
        ))
    };
    let exact = || Some((Kind::Exact, rest("=")?));
    let last = || Some((Kind::Final, rest("^~")?));
    let found = insensitive()
        .or_else(sensitive)
        .or_else(exact)
        .or_else(last);
    found.or_else(|| text.starts_with('/').then(|| (Kind::Prefix, text.clone())))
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
            self.reply(reply, &mut whole, scope);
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
        let mut found = Vec::new();
        self.collect(server, "", &base, scope, &mut found);
        close_ambiguous_prefixes(&mut found);
        found.sort_by_key(|location| location.rank);
        rules.extend(found.into_iter().map(|location| location.rule));
        rules
    }

    /// Adds the rules of all locations in a block, recursively.
    fn collect(
        &mut self,
        block: &'n Directive,
        parent: &str,
        base: &Rule,
        scope: &Scope<'n>,
        found: &mut Vec<RankedRule>,
    ) {
        for location in block
            .block
            .iter()
            .filter(|directive| directive.name == "location")
        {
            let Some((kind, text)) = parse_location(location) else {
                continue;
            };
            if is_challenge_folder(location, &text) {
                let text = "the folder for ACME challenges is left out: the nodes answer their \
                            own challenges";
                self.output.report_change(&location.position, text);
                continue;
            }

            let mut rule = base.clone();
            rule.position = location.position.clone();
            let name = text::name(&text);
            if !name.is_empty() {
                rule.name = format!("{}-{name}", base.name);
            }
            if !matches!(kind, Kind::Regex { .. }) && is_unreachable(&text) {
                let text = format!("`location {text}` is left out: no normalised path matches it");
                self.output.skip(&location.position, &rule.name, &text);
                continue;
            }

            let (class, prefix) = match kind {
                Kind::Exact => (Class::Exact, parent),
                Kind::Final => (Class::Final, text.as_str()),
                Kind::Regex { .. } if parent.is_empty() => (Class::Regex, ""),
                Kind::Regex { .. } => (Class::Final, parent),
                Kind::Prefix => (Class::Prefix, text.as_str()),
            };
            let path = condition(kind, &text, parent, &mut rule);
            let inner = scope.within(&location.block);
            let (mut rules, other_hosts) = self.translate_conditions(&mut rule, &path, &inner);
            rule.conditions = vec![Condition::new(path.clone())];

            let bare = rule.clone();
            let (choices, inner) = self
                .choices(&mut rule, &path, &inner)
                .unwrap_or((Vec::new(), inner));
            for choice in choices {
                let mut chosen = bare.clone();
                self.content(location, &mut chosen, &choice.scope);
                let rewritten = self.rewrites(&mut chosen, &bare, &path, &choice.scope);
                rules.extend(
                    rewritten
                        .into_iter()
                        .chain([chosen])
                        .filter_map(|one| choice.restrict(one)),
                );
            }

            self.content(location, &mut rule, &inner);
            rules.extend(self.rewrites(&mut rule, &bare, &path, &inner));
            if inner.own_one("internal").is_none() {
                self.report_unread(&location.block, &rule);
            }
            if let (Path::Start(start), true) = (&path, is_proxied(location)) {
                self.add_slash_redirect(block, start, &rule, found);
            }
            if matches!(path, Path::Start(_)) {
                // Nested locations take precedence over their parent.
                self.collect(location, &text, base, &inner, found);
            } else if let Some(nested) = location
                .all("location")
                .find(|nested| !is_within(nested, &path))
            {
                let text = "this location is within a regular expression. Move it to the server";
                rule.close(&nested.position, text);
            } else {
                self.collect(location, parent, base, &inner, found);
            }

            for rule in rules.into_iter().chain([rule]).chain(other_hosts) {
                let rank = (class, Reverse(prefix.len()), found.len());
                found.push(RankedRule {
                    rank,
                    rule,
                    prefix: prefix.to_owned(),
                    parent: parent.to_owned(),
                });
            }
        }
    }

    /// nginx redirects `/a` to `/a/` if a location `/a/` forwards requests.
    fn add_slash_redirect(
        &self,
        block: &Directive,
        start: &str,
        rule: &Rule,
        found: &mut Vec<RankedRule>,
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

        let rank = (Class::Exact, Reverse(0), found.len());
        found.push(RankedRule {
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
fn close_ambiguous_prefixes(found: &mut [RankedRule]) {
    let has_regex = found.iter().any(|location| location.rank.0 == Class::Regex);
    let finals = found
        .iter()
        .filter(|location| location.rank.0 == Class::Final);
    let finals: Vec<(String, bool)> = finals
        .map(|last| (last.prefix.clone(), last.prefix == last.parent))
        .collect();
    let has_nested = finals.iter().any(|(_, is_nested)| *is_nested);
    for RankedRule {
        rank,
        rule,
        prefix,
        parent,
    } in found
        .iter_mut()
        .filter(|location| location.rank.0 == Class::Prefix)
    {
        // A regex takes precedence over the prefixes in the same location.
        let is_below = |(last, is_nested): &(String, bool)| {
            prefix.len() > last.len()
                && prefix.starts_with(last)
                && !(*is_nested && parent.starts_with(last))
        };
        if !finals.iter().any(is_below) {
            continue;
        }
        rank.0 = Class::Final;
        if has_regex || has_nested && !parent.is_empty() {
            let text = "a shorter location has `^~` or regular expressions of its own, and other \
                        expressions win against this one. Add `^~` here, and import again";
            rule.close_itself(text);
        }
    }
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
            return Path::Regex(
                match_spellings(text) + if kind == Kind::Exact { "" } else { ".*" },
            );
        }
        return if kind == Kind::Exact {
            Path::Exact(text.to_owned())
        } else {
            Path::Start(text.to_owned())
        };
    };

    let whole = pattern::whole(text, ignores_case).or_else(|| {
        rule.close_itself(format!(
            "the expression `{text}` uses look-around or back references. Write it without them"
        ));
        pattern::whole(&pattern::without_look_around(text)?, ignores_case)
    });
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
