//! Checks that the aliases of consumers and groups are unique.
//!
//! Teams have no aliases, and a policy finds only its owner's names. So the names of teams never
//! conflict with an alias.

use super::Violations;
use crate::{Change, Config, Kind, Name, Op, Owner, config::Aliases};

pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    for op in &change.ops {
        let Op::Put { kind, name, .. } = op else {
            continue;
        };
        if !after.belongs_to(Owner::Platform, name.as_str()) {
            continue;
        }
        let (aliases, all_aliases) = match kind {
            Kind::Consumer if let Some(entry) = after.consumers.get(name) => {
                (&entry.spec.aliases, &after.consumer_aliases)
            }
            Kind::Group if let Some(entry) = after.groups.get(name) => {
                (&entry.spec.aliases, &after.group_aliases)
            }
            _ => continue,
        };
        let is_name = |text: &str| match kind {
            Kind::Consumer => after.consumers.contains_key(text),
            _ => after.groups.contains_key(text),
        };

        violations.set_object(*kind, name);
        if let Some(holder) = find_other_holder(all_aliases, name.as_str(), name) {
            violations.add("", format!("the name is an alias of the {kind} {holder}"));
        }
        for (index, alias) in aliases.iter().enumerate() {
            let location = format!("aliases[{index}]");
            if alias.contains(char::is_control) {
                violations.add(location, "must have no line breaks or control characters");
            } else if let Some(holder) = find_other_holder(all_aliases, alias, name) {
                violations.add(
                    location,
                    format!("{alias:?} is an alias of the {kind} {holder} already"),
                );
            } else if is_name(alias) && after.owner(alias).team().is_none() {
                violations.add(location, format!("{alias:?} is the name of a {kind}"));
            }
        }
    }
}

/// Returns the other object that has this alias.
fn find_other_holder<'k>(all_aliases: &'k Aliases, alias: &str, name: &Name) -> Option<&'k Name> {
    all_aliases
        .holders(alias)
        .iter()
        .find(|holder| *holder != name)
}
