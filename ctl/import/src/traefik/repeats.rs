//! Routers that repeat each other, as when both labels and a file describe a container.

use crate::{Effect, output::Output, rule::Rule};

/// Removes the hosts for which an earlier rule has the same conditions and treatment, and the rules
/// that have no other hosts. A config can't have two routes for the same requests.
pub(super) fn remove(rules: impl Iterator<Item = Rule>, output: &mut Output) -> Vec<Rule> {
    let mut kept: Vec<Rule> = Vec::new();
    for mut rule in rules {
        let mut taken: Vec<&str> = Vec::new();
        for other in &kept {
            if other.conditions == rule.conditions && other.treats_alike(&rule) {
                taken.extend(other.patterns());
            }
        }
        if rule.patterns().any(|host| !taken.contains(&host)) {
            rule.hosts.retain(|host| !taken.contains(&host.as_str()));
            kept.push(rule);
        } else if !rule.is_synthetic {
            let text = "the router is not needed, because another one does the same for its `rule`";
            output.report(Effect::Changed, &rule.position, text, &rule);
        }
    }
    kept
}
