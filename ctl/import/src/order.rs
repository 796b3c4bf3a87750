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
mod folders;
mod literals;
mod regexes;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, HashMap, HashSet},
};

use model::HostPattern;

use crate::{
    host,
    output::Output,
    overlaps::Overlaps,
    path::{Path, Rank},
    report::{Effect, Origin, Report},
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

    remove_idle_placeholders(&mut rules);
    boundary::resolve(&mut rules, output);
    literals::preserve(&mut rules, output);
    solve_conflicts(&mut rules, &mut output.findings);

    rules.retain(|rule| !rule.conditions.is_empty());
    rules.sort_by_key(|rule| rule.rank);
    regexes::pad(&mut rules);
    remove_repeats(merge(rules), output)
}

/// Removes the placeholders whose requests no later route would take.
fn remove_idle_placeholders(rules: &mut Vec<Rule>) {
    for index in (0..rules.len()).rev() {
        let rule = &rules[index];
        let takes_requests = |later: &Rule| {
            let overlaps = |condition: &Condition| condition.may_overlap(&rule.conditions[0]);
            !later.is_placeholder
                && later.shares_host(rule)
                && later.conditions.iter().any(overlaps)
        };
        if rule.is_placeholder && !rules[index + 1..].iter().any(takes_requests) {
            rules.remove(index);
        }
    }
}

/// Solves the conflicts between all pairs of rules. A solution can add or change rules, and so
/// cause new conflicts. The search therefore repeats until a pass finds none.
fn solve_conflicts(rules: &mut Vec<Rule>, findings: &mut Report) {
    let mut solved = HashSet::new();
    let mut overlaps = Overlaps::new(rules);
    for _ in 0..PASSES_MAX {
        let mut has_changed = false;
        for winner in 0..rules.len() {
            let count = rules.len();
            let mut losers = overlaps.find(&rules[winner]);
            while let Some(loser) = losers.pop_first()
                && loser < count
            {
                while let Some(conflict) = Conflict::find(rules, winner, loser, &solved) {
                    let conditions = rules[winner].conditions.clone();
                    solved.insert(conflict.key(rules));
                    conflict.solve(rules, findings);
                    has_changed = true;

                    overlaps.update(loser, &rules[loser]);
                    overlaps.add_appended(rules);
                    if rules[winner].conditions != conditions {
                        overlaps.update(winner, &rules[winner]);
                        losers = overlaps.find(&rules[winner]).split_off(&(loser + 1));
                    }
                }
            }
        }
        if !has_changed {
            break;
        }
    }
}

/// Merges rules that come from the same route and differ only in their conditions.
fn merge(rules: Vec<Rule>) -> Vec<Rule> {
    let mut merged: Vec<Rule> = Vec::new();
    let mut indexes_by_origin = BTreeMap::<Origin, Vec<usize>>::new();
    for mut rule in rules {
        let indexes = indexes_by_origin.entry(rule.origin()).or_default();
        let Some(&index) = indexes
            .iter()
            .find(|&&index| can_merge(&merged[index], &rule))
        else {
            indexes.push(merged.len());
            merged.push(rule);
            continue;
        };

        let earlier = &mut merged[index];
        rule.conditions
            .retain(|condition| !earlier.conditions.contains(condition));
        earlier.conditions.extend(rule.conditions);
        earlier.is_synthetic &= rule.is_synthetic;
        earlier.notes.extend(rule.notes);
        earlier.notes.dedup();
    }
    merged
}

fn can_merge(left: &Rule, right: &Rule) -> bool {
    left.hosts == right.hosts && left.has_same_handling(right)
}

/// Removes each match that an earlier rule has for the same host, and handles alike. Such rules are
/// in no conflict, but Phalanx refuses two routes with the same match.
fn remove_repeats(rules: Vec<Rule>, output: &mut Output) -> Vec<Rule> {
    let mut unique: Vec<Rule> = Vec::new();
    // The index in `unique` of the first rule for each host and match.
    let mut owners: HashMap<(String, String), usize> = HashMap::new();
    for mut rule in rules {
        let mut parts = Vec::new();
        for condition in std::mem::take(&mut rule.conditions) {
            let matching = condition.to_json().to_string();
            let is_repeat = |host: &str| {
                let owner = owners.get(&(host.to_owned(), matching.clone()));
                owner.is_some_and(|&index| are_interchangeable(&unique[index], &rule))
            };
            if !rule.patterns().any(is_repeat) {
                rule.conditions.push(condition);
                continue;
            }

            let mut part = synthetic_copy(&rule);
            part.hosts.retain(|host| !is_repeat(host));
            part.conditions = vec![condition];
            if !part.hosts.is_empty() {
                parts.push(part);
            }
        }

        if !rule.conditions.is_empty() {
            parts.insert(0, rule);
        } else if let Some(first) = parts.first_mut() {
            first.is_synthetic = rule.is_synthetic;
        } else if !rule.is_synthetic {
            let text = "the route is not needed, because another one does the same";
            output.report(Effect::Changed, &rule.position, text, &rule);
        }

        for part in parts {
            for condition in &part.conditions {
                let matching = condition.to_json().to_string();
                for host in part.patterns() {
                    let key = (host.to_owned(), matching.clone());
                    owners.entry(key).or_insert(unique.len());
                }
            }
            unique.push(part);
        }
    }
    unique
}

/// True if either rule can serve a match that both have. Copies of one old route can differ in
/// their refusals, but each copy has the refusals that its own matches need.
fn are_interchangeable(left: &Rule, right: &Rule) -> bool {
    let are_copies = left.rank == right.rank
        && left.problems == right.problems
        && left.treatment == right.treatment;
    are_copies || left.has_same_handling(right)
}

/// Returns the pairwise intersections of the host patterns of both rules. The ordering is
/// `Greater` if the pattern of `left` is more specific.
fn intersect_hosts<'r>(left: &'r Rule, right: &'r Rule) -> Vec<(&'r str, Ordering)> {
    let mut shared_hosts = Vec::new();
    for left_host in left.patterns() {
        for right_host in right.patterns() {
            if let Some(shared) = HostPattern::new(left_host).intersection(right_host) {
                let host_order = HostPattern::new(left_host)
                    .specificity()
                    .cmp(&HostPattern::new(right_host).specificity());
                shared_hosts.push((shared, host_order));
            }
        }
    }
    shared_hosts
}

/// Two overlapping rules, of which Phalanx would pick the wrong one.
struct Conflict {
    /// The index of the rule that the old gateway picks.
    winner: usize,
    /// The index of the rule that Phalanx would pick instead.
    loser: usize,
    /// The indexes of the overlapping conditions in the winner and the loser.
    winner_condition: usize,
    loser_condition: usize,
    /// The intersection of both host patterns.
    host: String,
    /// True if Phalanx prefers the loser because its host is more specific.
    by_host: bool,
}

impl Conflict {
    /// Returns an unsolved conflict between the rules with these indexes.
    fn find(rules: &[Rule], winner: usize, loser: usize, solved: &HashSet<String>) -> Option<Self> {
        let winning = &rules[winner];
        let losing = &rules[loser];
        let is_earlier = winning.rank < losing.rank;
        // A later rule wins only on paths that the earlier rule excludes.
        let can_win = is_earlier || !losing.excluded.is_empty();
        if winner == loser || !can_win || winning.treats_alike(losing) {
            return None;
        }

        let shared_hosts = intersect_hosts(winning, losing);
        if shared_hosts.is_empty() {
            return None;
        }

        for (winner_condition, winning_condition) in winning.conditions.iter().enumerate() {
            for (loser_condition, losing_condition) in losing.conditions.iter().enumerate() {
                // A rule never wins on the paths that it excludes, regardless of its rank.
                let wins = if is_earlier {
                    !winning.excludes(&losing_condition.path)
                } else {
                    losing.excludes(&winning_condition.path) && !winning_condition.path.is_regex()
                };
                if !wins || !winning_condition.may_overlap(losing_condition) {
                    continue;
                }

                for &(host, host_order) in &shared_hosts {
                    let conflict = Self {
                        winner,
                        loser,
                        winner_condition,
                        loser_condition,
                        host: host.to_owned(),
                        by_host: host_order.is_lt(),
                    };
                    let is_routed_correctly = match host_order {
                        Ordering::Greater => true,
                        Ordering::Equal => is_preferred(winning_condition, losing_condition),
                        Ordering::Less => false,
                    };
                    if !is_routed_correctly && !solved.contains(&conflict.key(rules)) {
                        return Some(conflict);
                    }
                }
            }
        }
        None
    }

    /// Returns the overlapping conditions of the winner and of the loser.
    fn conditions<'r>(&self, rules: &'r [Rule]) -> (&'r Condition, &'r Condition) {
        (
            &rules[self.winner].conditions[self.winner_condition],
            &rules[self.loser].conditions[self.loser_condition],
        )
    }

    /// Identifies the conflict, so that it is solved only once. The key has the winner's rank
    /// instead of its index, so that copies of the winner share the key.
    fn key(&self, rules: &[Rule]) -> String {
        let (winner, loser) = self.conditions(rules);
        format!(
            "{} {} {} {} {winner:?} {loser:?}",
            rules[self.winner].rank, self.loser, self.host, self.by_host
        )
    }

    /// Applies the first remedy from the module's documentation that fits.
    fn solve(&self, rules: &mut Vec<Rule>, findings: &mut Report) {
        let (winner, loser) = self.conditions(rules);
        let winner = winner.clone();
        let loser = loser.clone();
        if self.by_host {
            // Repeat the winner for the loser's host, so that the paths decide.
            let mut copy = synthetic_copy(&rules[self.winner]);
            copy.hosts = vec![self.host.clone()];
            copy.conditions = vec![winner];
            rules.push(copy);
            return;
        }

        if loser.path.is_regex() && loser.path.rank() > Rank::LOWEST_REGEX {
            regexes::lower(&mut rules[self.loser], self.loser_condition);
            return;
        }
        if winner.path.is_regex() || loser.path.is_regex() {
            // Two regexes can be put into any order.
            let converted = if winner.path.is_regex() {
                regexes::convert(rules, self.loser, self.loser_condition)
            } else {
                regexes::convert(rules, self.winner, self.winner_condition)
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
            // Phalanx sees the same prefix in both, so the loser keeps only the exact path on the
            // hosts of the winner.
            let mut for_other_hosts = synthetic_copy(&rules[self.loser]);
            for_other_hosts.conditions = vec![loser.clone()];
            for_other_hosts
                .hosts
                .retain(|host| !rules[self.winner].hosts.contains(host));
            if !for_other_hosts.hosts.is_empty() {
                rules.push(for_other_hosts);
            }

            let exact = Condition {
                path: Path::Exact(below.clone()),
                ..loser.clone()
            };
            rules[self.loser].conditions.remove(self.loser_condition);
            if let Some(mut copy) = narrow(&rules[self.loser], &loser, exact) {
                // Exactly one rule must count as the old route. The copy takes over if the loser
                // has no conditions left.
                copy.is_synthetic =
                    rules[self.loser].is_synthetic || !rules[self.loser].conditions.is_empty();
                rules.push(copy);
            }
            return;
        }

        self.solve_overlap(rules, &winner, &loser, findings);
    }

    /// Gives the requests that match both conditions to the winner.
    fn solve_overlap(
        &self,
        rules: &mut Vec<Rule>,
        winner: &Condition,
        loser: &Condition,
        findings: &mut Report,
    ) {
        let Some(shared) = intersect_conditions(winner, loser) else {
            return self.refuse(rules, winner, findings);
        };
        if shared == *loser {
            return self.remove(rules, findings);
        }

        if shared.rank() > loser.rank() {
            let Some(mut copy) = narrow(&rules[self.winner], winner, shared) else {
                return self.refuse(rules, winner, findings);
            };
            copy.hosts = if self.host == host::ANY {
                Vec::new()
            } else {
                vec![self.host.clone()]
            };
            rules.push(copy);
            return;
        }

        let with_shared_methods = Condition {
            methods: shared.methods.clone(),
            ..loser.clone()
        };
        if shared == with_shared_methods {
            // Both list methods, so they tie in Phalanx. Remove the shared methods from the loser.
            let methods = &mut rules[self.loser].conditions[self.loser_condition].methods;
            methods.retain(|method| !shared.methods.contains(method));
        } else {
            self.refuse(rules, winner, findings);
        }
    }

    /// Removes a condition from the loser, because the winner shadows it on this host.
    fn remove(&self, rules: &mut Vec<Rule>, findings: &mut Report) {
        let condition = rules[self.loser].conditions.remove(self.loser_condition);
        let winner = &rules[self.winner];
        let loser = &rules[self.loser];
        let mut for_other_hosts = Rule {
            conditions: vec![condition],
            ..loser.clone()
        };
        for_other_hosts.hosts.retain(|host| *host != self.host);
        if !for_other_hosts.hosts.is_empty() {
            for_other_hosts.is_synthetic |= !loser.conditions.is_empty();
            rules.push(for_other_hosts);
        } else if loser.conditions.is_empty() && !loser.is_synthetic {
            let (effect, reason) = if winner.is_placeholder {
                (Effect::Missing, "The named placeholder takes its requests")
            } else {
                (
                    Effect::Changed,
                    "It got no requests, because the named route took them",
                )
            };
            let text = format!("`{}` is left out. {reason}", loser.name);
            findings.add_rule(effect, &loser.position, &text, winner.origin());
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

/// True if Phalanx prefers `winner` on the same host, or if a later step can make it do so.
fn is_preferred(winner: &Condition, loser: &Condition) -> bool {
    match (&winner.path, &loser.path) {
        (winner, loser) if winner.is_regex() && loser.is_regex() => winner.rank() >= loser.rank(),
        (Path::Template(winner), Path::Template(loser)) if winner != loser => true,
        _ => winner.rank() > loser.rank(),
    }
}

/// Returns a copy that doesn't count as a route of the old config.
fn synthetic_copy(rule: &Rule) -> Rule {
    Rule {
        is_synthetic: true,
        ..rule.clone()
    }
}

/// Returns a copy of the rule with the condition `to`, which is more specific than `from`. Returns
/// `None` if the copy can't preserve the path rewrite.
fn narrow(rule: &Rule, from: &Condition, to: Condition) -> Option<Rule> {
    let mut copy = synthetic_copy(rule);
    let needs_path =
        matches!(rule.rewrite(), Rewrite::Parts(_)) || rule.rewrites_prefix_for_one_upstream();
    if needs_path && to.path != from.path {
        return None;
    }

    if let Some(folder) = folders::find_top_folder(rule, &from.path)
        && matches!(&to.path, Path::Exact(path) if path == folder)
    {
        folders::redirect_to_slash(&mut copy, folder);
    } else if let Some(prefix) = rule.new_prefix() {
        match narrow_rewrite(prefix, &from.path, &to.path) {
            Some(rewrite) => copy.treatment.rewrite = rewrite,
            None if rule.problems.is_empty() => return None,
            // A closed rule rewrites nothing yet.
            None => {}
        }
    }
    copy.conditions = vec![to];
    Some(copy)
}

/// Returns the rewrite for the path `to` that has the same result as replacing `from` by `prefix`.
fn narrow_rewrite(prefix: &str, from: &Path, to: &Path) -> Option<Rewrite> {
    let (Path::Below(old) | Path::Inside(old)) = from else {
        return None;
    };
    match to {
        Path::Below(path) | Path::Inside(path) => {
            Some(Rewrite::Prefix(prefix.to_owned() + path.strip_prefix(old)?))
        }
        Path::Exact(path) => Some(Rewrite::full_or_root(
            prefix.to_owned() + path.strip_prefix(old)?,
        )),
        _ => None,
    }
}

/// Returns a condition for the requests that match both conditions. Returns `None` unless the path
/// of `specific` lies within the path of `winner`, and their headers and query parameters agree.
fn intersect_conditions(winner: &Condition, specific: &Condition) -> Option<Condition> {
    let is_within = match (&winner.path, &specific.path) {
        _ if winner.path == specific.path => true,
        (Path::Below(_) | Path::Inside(_), Path::Below(path) | Path::Exact(path)) => {
            winner.path.matches(path)
        }
        (Path::Below(start) | Path::Inside(start), Path::Inside(path)) => {
            Path::Below(start.clone()).matches(path)
        }
        _ => false,
    };

    let mut shared = specific.clone();
    if shared.methods.is_empty() {
        shared.methods.clone_from(&winner.methods);
    } else if !winner.methods.is_empty() {
        shared
            .methods
            .retain(|method| winner.methods.contains(method));
    }
    shared.scheme = shared.scheme.or(winner.scheme);

    for (required, matchers) in [
        (&winner.headers, &mut shared.headers),
        (&winner.query, &mut shared.query),
    ] {
        for (name, value) in required {
            let old = matchers.insert(name.clone(), value.clone());
            if old.is_some_and(|old| old != *value) {
                return None;
            }
        }
    }
    is_within.then_some(shared)
}
