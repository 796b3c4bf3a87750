//! Routers that repeat each other, as when both labels and a file describe a container.

use crate::{Effect, output::Output, overlaps::Overlaps, rule::Rule};

/// Removes from each rule the hosts that an earlier rule serves with the same conditions and
/// treatment. Drops a rule that has no hosts left. Phalanx refuses two routes for the same
/// requests.
pub(super) fn remove(rules: impl Iterator<Item = Rule>, output: &mut Output) -> Vec<Rule> {
    let mut unique: Vec<Rule> = Vec::new();
    let mut overlaps = Overlaps::default();
    for mut rule in rules {
        overlaps.add_appended(&unique);
        let mut served_hosts: Vec<&str> = Vec::new();
        for earlier in overlaps.select(&unique, &rule) {
            if earlier.conditions == rule.conditions && earlier.treats_alike(&rule) {
                served_hosts.extend(earlier.patterns());
            }
        }
        if rule.patterns().any(|host| !served_hosts.contains(&host)) {
            rule.hosts
                .retain(|host| !served_hosts.contains(&host.as_str()));
            unique.push(rule);
        } else if !rule.is_synthetic {
            let text = "the router is not needed, because another one does the same for its `rule`";
            output.report(Effect::Changed, &rule.position, text, &rule);
        }
    }
    unique
}
