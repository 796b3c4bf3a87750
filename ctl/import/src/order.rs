//! Makes Phalanx choose the same route for each request as the old gateway.
//!
//! The old gateway tries its rules in a certain order. Phalanx prefers the most specific route: by
//! its host, then by its path (exact, template, longest prefix or literal beginning of a regular
//! expression), then by the other conditions. Where both orders differ, the rules are changed:
//!
//! - A prefix that must lose against a regular expression becomes one as well.
//! - A regular expression that must lose gets a `^?` in front, and so has no literal beginning.
//! - A rule that must win against a more specific one gets a copy that is more specific still.
//! - If neither is possible, the losing route refuses the requests of the other rule.

mod boundary;
mod literals;
mod regexes;

use std::collections::HashSet;

use crate::{
    host,
    output::Output,
    path::{Path, Rank},
    report::{Effect, Report},
    rule::{Condition, Rewrite, Rule},
};

/// The maximum number of passes. Each pass can only make rules more specific, so few are enough.
const PASSES_MAX: usize = 50;

/// Adjusts the rules so that Phalanx routes each request like the old gateway, which tries the
/// rules in the given order.
pub(crate) fn settle(mut rules: Vec<Rule>, output: &mut Output) -> Vec<Rule> {
    for (rank, rule) in rules.iter_mut().enumerate() {
        rule.rank = rank;
        if rule.conditions.is_empty() {
            rule.conditions.push(Condition::new(Path::ANY));
        }
    }
    boundary::resolve(&mut rules, output);
    for rule in &mut rules {
        literals::preserve(rule, output);
    }

    let mut solved = HashSet::new();
    for _ in 0..PASSES_MAX {
        let mut has_changed = false;
        for winner in 0..rules.len() {
            for loser in 0..rules.len() {
                while let Some(conflict) = Conflict::find(&rules, winner, loser, &solved) {
                    solved.insert(conflict.key(&rules));
                    conflict.solve(&mut rules, &mut output.findings);
                    has_changed = true;
                }
            }
        }
        if !has_changed {
            break;
        }
    }

    rules.retain(|rule| !rule.conditions.is_empty());
    rules.sort_by_key(|rule| rule.rank);
    regexes::pad(&mut rules);
    merge(rules)
}

/// Merges rules that come from the same route and differ only in their conditions.
fn merge(rules: Vec<Rule>) -> Vec<Rule> {
    let mut merged: Vec<Rule> = Vec::new();
    for rule in rules {
        let is_same = |other: &&mut Rule| {
            (&other.name, &other.position, &other.hosts, &other.refused)
                == (&rule.name, &rule.position, &rule.hosts, &rule.refused)
                && other.problems == rule.problems
                && other.treatment == rule.treatment
        };
        match merged.iter_mut().find(is_same) {
            Some(other) => {
                other.is_synthetic &= rule.is_synthetic;
                let new = rule
                    .conditions
                    .into_iter()
                    .filter(|condition| !other.conditions.contains(condition));
                let new: Vec<Condition> = new.collect();
                other.conditions.extend(new);
                other.notes.extend(rule.notes);
                other.notes.dedup();
            }
            None => merged.push(rule),
        }
    }
    merged
}

/// Two overlapping rules, of which Phalanx would pick the wrong one.
struct Conflict {
    winner: usize,
    loser: usize,
    /// The indexes of the overlapping conditions in the winner and the loser.
    conditions: (usize, usize),
    /// The intersection of both host patterns.
    host: String,
    /// True if Phalanx prefers the loser because its host is more specific.
    by_host: bool,
}

impl Conflict {
    fn find(rules: &[Rule], winner: usize, loser: usize, solved: &HashSet<String>) -> Option<Self> {
        let one = &rules[winner];
        let other = &rules[loser];
        if winner == loser
            || one.rank >= other.rank && other.excluded.is_empty()
            || one.treats_alike(other)
        {
            return None;
        }

        let hosts = one
            .patterns()
            .flat_map(|a| other.patterns().map(move |b| (a, b)));
        let hosts: Vec<_> = hosts
            .filter_map(|(a, b)| Some((a, b, host::intersect(a, b)?)))
            .collect();
        for (at, condition) in one
            .conditions
            .iter()
            .enumerate()
            .filter(|_| !hosts.is_empty())
        {
            for (other_at, other_condition) in other.conditions.iter().enumerate() {
                // A rule never wins on the paths that it excludes, regardless of its rank.
                let wins = match one.rank < other.rank {
                    true => !one.excludes(&other_condition.path),
                    false => other.excludes(&condition.path) && !condition.path.is_regex(),
                };
                if !wins || !condition.may_overlap(other_condition) {
                    continue;
                }
                for (a, b, both) in &hosts {
                    let conflict = Self {
                        winner,
                        loser,
                        conditions: (at, other_at),
                        host: (*both).to_owned(),
                        by_host: host::rank(a) < host::rank(b),
                    };
                    let is_right = host::rank(a) > host::rank(b)
                        || !conflict.by_host && is_preferred(condition, other_condition);
                    if !is_right && !solved.contains(&conflict.key(rules)) {
                        return Some(conflict);
                    }
                }
            }
        }
        None
    }

    fn conditions<'r>(&self, rules: &'r [Rule]) -> (&'r Condition, &'r Condition) {
        (
            &rules[self.winner].conditions[self.conditions.0],
            &rules[self.loser].conditions[self.conditions.1],
        )
    }

    fn key(&self, rules: &[Rule]) -> String {
        let (one, other) = self.conditions(rules);
        format!(
            "{} {} {} {} {one:?} {other:?}",
            rules[self.winner].rank, self.loser, self.host, self.by_host
        )
    }

    fn solve(&self, rules: &mut Vec<Rule>, findings: &mut Report) {
        let (winner, loser) = self.conditions(rules);
        let winner = winner.clone();
        let loser = loser.clone();
        if self.by_host {
            let mut copy = copy(&rules[self.winner]);
            copy.hosts = vec![self.host.clone()];
            copy.conditions = vec![winner];
            rules.push(copy);
            return;
        }
        if loser.path.is_regex() && loser.path.rank() > Rank::LOWEST_REGEX {
            regexes::lower(&mut rules[self.loser], self.conditions.1);
            return;
        }
        if winner.path.is_regex() || loser.path.is_regex() {
            // Two regexes can be put into any order.
            let converted = if winner.path.is_regex() {
                regexes::convert(&mut rules[self.loser], self.conditions.1)
            } else {
                regexes::convert(&mut rules[self.winner], self.conditions.0)
            };
            if converted.is_none() {
                self.refuse(rules, &winner, findings);
            }
            return;
        }

        if let (Path::Inside(inside), Path::Below(below)) = (&winner.path, &loser.path)
            && inside == below
            && winner.equals_except_path(&loser)
        {
            // Phalanx sees the same prefix in both, so the loser keeps only the exact path.
            let exact = Condition {
                path: Path::Exact(below.clone()),
                ..loser.clone()
            };
            rules[self.loser].conditions.remove(self.conditions.1);
            if let Some(mut copy) = narrow(&rules[self.loser], &loser, exact) {
                copy.is_synthetic =
                    rules[self.loser].is_synthetic || !rules[self.loser].conditions.is_empty();
                rules.push(copy);
            }
            return;
        }

        match intersect_conditions(&winner, &loser) {
            Some(condition) if condition == loser => self.remove(rules, findings),
            Some(condition) if condition.rank() > loser.rank() => {
                match narrow(&rules[self.winner], &winner, condition) {
                    Some(mut copy) => {
                        copy.hosts = if self.host == host::ANY {
                            Vec::new()
                        } else {
                            vec![self.host.clone()]
                        };
                        rules.push(copy);
                    }
                    None => self.refuse(rules, &winner, findings),
                }
            }
            // Both list methods, so they tie in Phalanx. Remove the shared methods from the loser.
            Some(condition)
                if condition
                    == (Condition {
                        methods: condition.methods.clone(),
                        ..loser
                    }) =>
            {
                let methods = &mut rules[self.loser].conditions[self.conditions.1].methods;
                methods.retain(|method| !condition.methods.contains(method));
            }
            _ => self.refuse(rules, &winner, findings),
        }
    }

    /// Removes a condition from the loser, because the winner shadows it on this host.
    fn remove(&self, rules: &mut Vec<Rule>, findings: &mut Report) {
        let condition = rules[self.loser].conditions.remove(self.conditions.1);
        let winner = &rules[self.winner];
        let loser = &rules[self.loser];
        let mut rest = Rule {
            conditions: vec![condition],
            ..loser.clone()
        };
        rest.hosts.retain(|host| *host != self.host);
        if !rest.hosts.is_empty() {
            rest.is_synthetic |= !loser.conditions.is_empty();
            rules.push(rest);
        } else if loser.conditions.is_empty() && !loser.is_synthetic {
            let text = format!(
                "`{}` is left out. It got no requests, because the named route took them",
                loser.name
            );
            findings.add_rule(Effect::Changed, &loser.position, &text, winner.origin());
        }
    }

    /// Makes the losing route refuse the requests that belong to the winner.
    fn refuse(&self, rules: &mut [Rule], winner: &Condition, findings: &mut Report) {
        let expression = winner.to_expression();
        let position = rules[self.winner].position.clone();
        let loser = &mut rules[self.loser];
        if loser.problems.is_empty() && !loser.refused.contains(&expression) {
            loser.refused.push(expression);
            let text = format!(
                "some requests for the route at {position} go to a route that Phalanx prefers. \
                 They get 403"
            );
            findings.add_rule(Effect::Changed, &loser.position, &text, loser.origin());
        }
    }
}

/// True if Phalanx prefers `one` over `other` on the same host, or if a later step can make it do
/// so.
fn is_preferred(one: &Condition, other: &Condition) -> bool {
    match (&one.path, &other.path) {
        (one, other) if one.is_regex() && other.is_regex() => one.rank() >= other.rank(),
        (Path::Template(_), Path::Template(_)) => true,
        _ => one.rank() > other.rank(),
    }
}

fn copy(rule: &Rule) -> Rule {
    Rule {
        is_synthetic: true,
        ..rule.clone()
    }
}

/// Returns a copy of the rule with the condition `to`, which is more specific than `from`. Returns
/// `None` if the copy can't preserve the path rewrite.
fn narrow(rule: &Rule, from: &Condition, to: Condition) -> Option<Rule> {
    let mut copy = copy(rule);
    let needs_path =
        matches!(rule.rewrite(), Rewrite::Parts(_)) || rule.rewrites_prefix_for_one_upstream();
    if needs_path && to.path != from.path {
        return None;
    }
    if let Rewrite::Prefix(prefix) = rule.rewrite() {
        let (Path::Below(old) | Path::Inside(old)) = &from.path else {
            return None;
        };
        copy.treatment.rewrite = match &to.path {
            Path::Below(path) | Path::Inside(path) => {
                Rewrite::Prefix(prefix.clone() + path.strip_prefix(old)?)
            }
            Path::Exact(path) => {
                let full = prefix.clone() + path.strip_prefix(old)?;
                Rewrite::Full(if full.is_empty() {
                    "/".to_owned()
                } else {
                    full
                })
            }
            _ => return None,
        };
    }
    copy.conditions = vec![to];
    Some(copy)
}

/// Returns a condition for the requests that match both. The path of `specific` is at least as
/// specific.
fn intersect_conditions(winner: &Condition, specific: &Condition) -> Option<Condition> {
    let is_within = match (&winner.path, &specific.path) {
        (one, other) if one == other => true,
        (Path::Below(_) | Path::Inside(_), Path::Below(path) | Path::Exact(path)) => {
            winner.path.matches(path)
        }
        (Path::Below(start) | Path::Inside(start), Path::Inside(path)) => {
            Path::Below(start.clone()).matches(path)
        }
        _ => false,
    };
    let mut both = specific.clone();
    if both.methods.is_empty() {
        both.methods.clone_from(&winner.methods);
    } else if !winner.methods.is_empty() {
        both.methods
            .retain(|method| winner.methods.contains(method));
    }
    both.scheme = both.scheme.or(winner.scheme);
    for (from, to) in [
        (&winner.headers, &mut both.headers),
        (&winner.query, &mut both.query),
    ] {
        for (name, value) in from {
            if to
                .insert(name.clone(), value.clone())
                .is_some_and(|old| old != *value)
            {
                return None;
            }
        }
    }
    is_within.then_some(both)
}
