//! An index of rules by host and by the beginning of their paths, so that a rule is not compared
//! with all others.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound,
};

use model::HostPattern;

use crate::rule::Rule;

/// Finds the rules that may share requests with a rule. False positives are possible.
#[derive(Debug, Default)]
pub(crate) struct Overlaps {
    by_exact_host: HashMap<String, Starts>,
    /// The rules with a wildcard, or without hosts.
    wide: Starts,
    all: Starts,
    /// The number of rules that have been added.
    count: usize,
}

/// The indexes of rules, by the literal beginnings of their paths.
#[derive(Debug, Default)]
struct Starts(BTreeMap<String, BTreeSet<usize>>);

impl Starts {
    fn add(&mut self, starts: &[&str], index: usize) {
        for start in starts {
            self.0.entry((*start).to_owned()).or_default().insert(index);
        }
    }

    /// Adds the rules with a shorter, equal or longer beginning to `found`.
    fn find(&self, starts: &[&str], found: &mut BTreeSet<usize>) {
        for &start in starts {
            for (end, _) in start.char_indices() {
                found.extend(self.0.get(&start[..end]).into_iter().flatten());
            }
            let later = self
                .0
                .range::<str, _>((Bound::Included(start), Bound::Unbounded));
            for (_, indexes) in later.take_while(|(longer, _)| longer.starts_with(start)) {
                found.extend(indexes);
            }
        }
    }
}

/// Returns a literal beginning of each path. It has no final slash, so that it stays the same when
/// a string prefix becomes a prefix of segments.
fn starts_of(rule: &Rule) -> Vec<&str> {
    if rule.conditions.is_empty() {
        return vec![""];
    }
    let mut starts = Vec::new();
    for condition in &rule.conditions {
        // Some callers compare the plain start, and others the full one.
        let plain = condition.path.plain_start();
        let is_shared = condition.path.start().starts_with(plain);
        starts.push(if is_shared {
            plain.trim_end_matches('/')
        } else {
            ""
        });
    }
    starts
}

fn is_wide(rule: &Rule) -> bool {
    rule.patterns()
        .any(|host| !HostPattern::new(host).is_exact())
}

impl Overlaps {
    pub(crate) fn new(rules: &[Rule]) -> Self {
        let mut overlaps = Self::default();
        overlaps.add_appended(rules);
        overlaps
    }

    /// Adds the rules at the end of the list that the index lacks.
    pub(crate) fn add_appended(&mut self, rules: &[Rule]) {
        for (index, rule) in rules.iter().enumerate().skip(self.count) {
            self.update(index, rule);
        }
        self.count = rules.len();
    }

    /// Lets the index find a rule by its current hosts and paths too.
    pub(crate) fn update(&mut self, index: usize, rule: &Rule) {
        let starts = starts_of(rule);
        self.all.add(&starts, index);
        if is_wide(rule) {
            return self.wide.add(&starts, index);
        }
        for host in &rule.hosts {
            let of_host = self
                .by_exact_host
                .entry(host.to_ascii_lowercase())
                .or_default();
            of_host.add(&starts, index);
        }
    }

    /// Returns the indexes of the rules that may share requests with this one.
    pub(crate) fn find(&self, rule: &Rule) -> BTreeSet<usize> {
        let starts = starts_of(rule);
        let mut found = BTreeSet::new();
        if is_wide(rule) {
            self.all.find(&starts, &mut found);
            return found;
        }

        self.wide.find(&starts, &mut found);
        for host in &rule.hosts {
            if let Some(of_host) = self.by_exact_host.get(&host.to_ascii_lowercase()) {
                of_host.find(&starts, &mut found);
            }
        }
        found
    }

    /// Like [`Self::find`], but returns the rules themselves, in their order.
    pub(crate) fn select<'r>(&self, rules: &'r [Rule], rule: &Rule) -> Vec<&'r Rule> {
        let found = self.find(rule);
        found.into_iter().map(|index| &rules[index]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{path::Path, rule::Condition};

    fn rule(host: &str, path: Path) -> Rule {
        Rule {
            hosts: vec![host.to_owned()],
            conditions: vec![Condition::new(path)],
            ..Rule::default()
        }
    }

    #[test]
    fn each_overlap_is_found_but_no_rule_for_another_host_or_folder() {
        let paths = [
            Path::ANY,
            Path::Exact("/a/".to_owned()),
            Path::Start("/a".to_owned()),
            Path::Inside("/a".to_owned()),
            Path::Longer("/a".to_owned()),
            Path::below("/ab/c"),
            Path::Template("/a/{id}".to_owned()),
            Path::Regex("/a/b?|/c".to_owned()),
            Path::below("/c"),
        ];
        let mut rules = Vec::new();
        for host in ["a.example", "A.example", "b.example", "*.example", "*"] {
            rules.extend(paths.iter().map(|path| rule(host, path.clone())));
        }
        let overlaps = Overlaps::new(&rules);
        for own in &rules {
            let found = overlaps.find(own);
            for (index, other) in rules.iter().enumerate() {
                let shares_path = own.conditions[0].may_overlap(&other.conditions[0]);
                let is_overlap = own.shares_host(other) && shares_path;
                assert!(!is_overlap || found.contains(&index), "{own:?} {other:?}");
            }
        }

        let rules = [
            rule("a.example", Path::below("/a")),
            rule("b.example", Path::below("/a")),
            rule("*", Path::below("/b")),
        ];
        assert_eq!(Overlaps::new(&rules).find(&rules[0]), BTreeSet::from([0]));
    }
}
