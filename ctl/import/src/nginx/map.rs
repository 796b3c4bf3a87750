//! A `map` that chooses the address of `proxy_pass`.
//!
//! A route can't compute its upstream, so each entry of such a map becomes a rule with the entry's
//! key as its condition. The rule of the location itself gets the default of the map.

use std::cmp::Reverse;

use model::HostPattern;

use super::{
    Nginx, Scope,
    condition::{self, Branch},
    syntax::Directive,
};
use crate::{
    Effect,
    path::Path,
    rule::{Condition, Rule},
};

/// The maximum number of entries of a `map` that become routes.
const ENTRIES_MAX: usize = 64;
/// The maximum number of routes from all maps. Ordering routes compares each pair of them.
const ROUTES_MAX: usize = 256;

/// An entry of a `map`.
pub(super) struct Choice<'n> {
    /// The scope in which the variable has the value of the entry.
    pub(super) scope: Scope<'n>,
    conditions: Vec<Condition>,
    host: Option<String>,
}

impl Choice<'_> {
    /// Restricts a rule to the requests of this entry. Returns `None` if the rule gets none of
    /// them.
    pub(super) fn restrict(&self, mut rule: Rule) -> Option<Rule> {
        if let Some(name) = &self.host {
            let hosts: Vec<String> = rule
                .patterns()
                .filter_map(|pattern| HostPattern::new(pattern).intersection(name))
                .map(str::to_owned)
                .collect();
            if hosts.is_empty() {
                return None;
            }
            rule.hosts = hosts;
        }

        let path = rule.conditions.first()?.path.clone();
        let with_path = |condition: &Condition| Condition {
            path: path.clone(),
            ..condition.clone()
        };
        rule.conditions = self.conditions.iter().map(with_path).collect();
        rule.parents.push(rule.origin());
        rule.name.push_str("-map");
        rule.is_synthetic = true;
        Some(rule)
    }
}

/// The kinds of keys in the order in which nginx tries them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyRank {
    Exact,
    /// The longest wildcard comes first.
    Wildcard(Reverse<usize>),
    Regex,
}

impl KeyRank {
    fn from_key(key: &str) -> Self {
        match key.chars().next() {
            Some('~') => Self::Regex,
            Some('*') => Self::Wildcard(Reverse(key.len())),
            _ => Self::Exact,
        }
    }
}

/// Splits a key into the operator and the value that an `if` would compare with.
fn split_key(key: &str) -> (&'static str, &str) {
    for operator in ["~*", "~"] {
        if let Some(regex) = key.strip_prefix(operator) {
            return (operator, regex);
        }
    }
    ("=", key)
}

/// True if a `map` is small enough to translate, and its variable occurs in `url`.
fn is_map_for(directive: &Directive, url: &str, scope: &Scope<'_>) -> bool {
    let [_, variable] = &directive.arguments[..] else {
        return false;
    };
    if directive.block.len() > ENTRIES_MAX || !url.contains(variable.trim_start_matches('$')) {
        return false;
    }
    // The URL uses the variable if giving it a value changes the URL.
    scope.with_variable(variable, "").expand_constants(url) != url
}

impl<'n> Nginx<'n> {
    /// Returns the entries of the `map` in `proxy_pass` in the order in which nginx tries them, and
    /// the scope for its default. Returns `None` without such a map, or if a key has no equivalent.
    /// Also returns `None`, and closes the rule, if maps would give too many routes.
    pub(super) fn expand_map(
        &mut self,
        rule: &mut Rule,
        path: &Path,
        scope: &Scope<'n>,
    ) -> Option<(Vec<Choice<'n>>, Scope<'n>)> {
        let url = scope.expand_constants(scope.find_local("proxy_pass")?.first());
        if !url.contains('$') {
            return None;
        }
        let http = self.http;
        let map = http
            .maps
            .iter()
            .copied()
            .find(|directive| is_map_for(directive, &url, scope))?;
        let [source, variable] = &map.arguments[..] else {
            return None;
        };

        let is_key = |entry: &&Directive| {
            !matches!(entry.name.as_str(), "default" | "hostnames" | "volatile")
        };
        let mut entries: Vec<&'n Directive> = map.block.iter().filter(is_key).collect();
        if self.map_routes + entries.len() > ROUTES_MAX {
            let text = format!(
                "maps would give more than {ROUTES_MAX} routes. Use this `map` in fewer locations"
            );
            rule.close(&map.position, text);
            return None;
        }

        // The sort is stable, so regexes keep their order.
        entries.sort_by_key(|entry| KeyRank::from_key(&entry.name));

        let mut choices = Vec::new();
        for entry in entries {
            let (operator, key) = split_key(&entry.name);
            // An `include` remains if its file is missing.
            if key.ends_with("include") {
                return None;
            }

            // Express the entry as the condition of an `if`, to reuse that parser.
            let test = format!("{source} {operator} {key}");
            let Some(Branch::Route { conditions, host }) = condition::parse(&test, path) else {
                return None;
            };

            let can_case_vary = host.is_none() && source != "$request_method";
            if operator == "=" && can_case_vary {
                let text = "`map` ignores the case of its keys. Here the case must match";
                self.report(Effect::Changed, map, text, rule);
            }
            choices.push(Choice {
                scope: scope.with_variable(variable, entry.first()),
                conditions,
                host,
            });
        }

        self.map_routes += choices.len();
        let default = map.all("default").next().map_or("", Directive::first);
        Some((choices, scope.with_variable(variable, default)))
    }
}
