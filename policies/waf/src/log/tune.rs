//! Suggests exceptions for false positives.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use http::HeaderValue;
use model::{Name, Revision, Visibility, api::SuggestedException, credential::HIDDEN};

use super::{AttackLog, Entry};

/// The maximum number of suggestions. They are sorted by the number of requests that they affect.
const SUGGESTIONS_MAX: usize = 100;

/// The matches that an exception for one target would suppress.
#[derive(Default)]
struct Matches {
    rules: BTreeSet<u32>,
    descriptions: BTreeMap<u32, String>,
    requests: HashSet<HeaderValue>,
}

impl Matches {
    fn add(&mut self, entry: &Entry) {
        let finding = &entry.finding;
        self.rules.insert(finding.rule);
        self.requests.insert(entry.inspection.id.clone());

        // A message with macros describes one request, and not the rule.
        if !finding.has_macros && !finding.message.is_empty() && finding.message != HIDDEN {
            self.descriptions
                .entry(finding.rule)
                .or_insert_with(|| finding.message.clone());
        }
    }
}

impl AttackLog {
    /// Returns the exceptions that would let the recent requests pass the visible policies, or
    /// only this policy. Requests before the revision `since` don't count.
    pub(crate) fn suggest(
        &self,
        policy: Option<&Name>,
        visibility: &Visibility,
        since: Revision,
    ) -> Vec<SuggestedException> {
        let mut by_target = BTreeMap::<(Name, String), Matches>::new();
        for entry in self.entries(since) {
            let name = &entry.inspection.policy;
            if !visibility.includes(name.as_str()) || policy.is_some_and(|policy| policy != name) {
                continue;
            }
            let target = generalize_array_indexes(&entry.finding.target);
            let key = (name.clone(), target);
            by_target.entry(key).or_default().add(&entry);
        }

        let mut suggested: Vec<SuggestedException> = by_target
            .into_iter()
            .map(|((policy, target), matches)| SuggestedException {
                policy,
                target,
                rules: matches.rules,
                descriptions: matches.descriptions,
                requests: matches.requests.len() as u64,
            })
            .collect();
        suggested.sort_by_key(|suggestion| std::cmp::Reverse(suggestion.requests));
        suggested.truncate(SUGGESTIONS_MAX);
        suggested
    }
}

/// Generalizes a target to all elements of a JSON array: `ARGS:json.items.0.name` becomes
/// `ARGS:/^json\.items\.\d+\.name$/`.
fn generalize_array_indexes(target: &str) -> String {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    match target.split_once(':') {
        Some((variable, name)) if name.starts_with("json.") && name.split('.').any(is_number) => {
            let parts = name.split('.').map(|part| {
                if is_number(part) {
                    r"\d+".to_owned()
                } else {
                    // A slash would end the pattern.
                    regex::escape(part).replace('/', r"\x2f")
                }
            });
            format!("{variable}:/^{}$/", parts.collect::<Vec<_>>().join(r"\."))
        }
        _ => target.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use waf_engine::rules::Exception;

    use super::*;

    #[test]
    fn elements_of_lists_share_an_exception() {
        for (target, wanted) in [
            ("ARGS:comment", "ARGS:comment"),
            ("ARGS:7", "ARGS:7"),
            ("ARGS:json.a.b", "ARGS:json.a.b"),
            ("ARGS:json.items.0.name", r"ARGS:/^json\.items\.\d+\.name$/"),
            ("ARGS:json.0.a/b+", r"ARGS:/^json\.\d+\.a\x2fb\+$/"),
        ] {
            assert_eq!(generalize_array_indexes(target), wanted);
            assert!(
                Exception::for_rules(&[942_100], Some(wanted))
                    .unwrap()
                    .check_built_in()
                    .is_ok(),
                "{wanted}"
            );
        }
    }
}
