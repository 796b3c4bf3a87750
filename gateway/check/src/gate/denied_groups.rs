//! Finds the callers who leave a group that a `deny` rule names. That equals a removed `deny` entry,
//! and happens by accident if a document lacks the group that a command has given to a consumer.

use std::collections::BTreeMap;

use model::{AccessList, Config, Kind, Name, Op, PolicyCatalog};

use super::Write;

/// Returns the policies in use whose `deny` list loses callers, each with a message.
pub(super) fn find(catalog: &dyn PolicyCatalog, write: Write<'_>) -> Vec<(Name, String)> {
    let departures = find_departures(write);
    if departures.is_empty() {
        return Vec::new();
    }

    let mut losses = Vec::new();
    for (name, entry) in &write.after.policies {
        let policy = &entry.spec;
        let Some(schema) = catalog.schema(&policy.kind).filter(|_| !policy.is_shadow()) else {
            continue;
        };
        let is_deny_list = |path: &str| {
            let field = path.split(['[', '.']).next().unwrap_or_default();
            let list = policy.body.get(field);
            list.is_some_and(|list| schema.access_list(field, list) == Some(AccessList::Deny))
        };
        let mut references = catalog.references(policy).unwrap_or_default();
        references.retain(|used| used.kind == Kind::Group && is_deny_list(&used.field));
        let departure = references
            .iter()
            .find_map(|used| departures.get_key_value(&used.name));
        if let Some((group, callers)) = departure
            && is_in_use(write.before, name)
        {
            let message = format!("would no longer refuse {callers} as group {group}");
            losses.push((name.clone(), message));
        }
    }
    losses
}

/// Returns the groups that lose callers, each with an example. A consumer that moves to another
/// group, such as a better plan, does so on purpose.
fn find_departures(
    Write {
        before, after, ops, ..
    }: Write<'_>,
) -> BTreeMap<&Name, String> {
    let mut departures = BTreeMap::new();
    for (kind, name) in ops.iter().map(Op::target) {
        match kind {
            Kind::Consumer
                if let Some(old) = before.consumers.get(name)
                    && let Some(new) = after.consumers.get(name) =>
            {
                let old = &old.spec.groups;
                let groups = &new.spec.groups;
                if new.spec.disabled || groups.iter().any(|group| !old.contains(group)) {
                    continue;
                }
                for group in old.iter().filter(|group| !groups.contains(group)) {
                    departures.insert(group, format!("consumer {name}"));
                }
            }
            Kind::Group
                if let Some(old) = before.groups.get(name)
                    && let Some(new) = after.groups.get(name) =>
            {
                let mut aliases = old.spec.aliases.iter();
                if let Some(alias) = aliases.find(|alias| !new.spec.aliases.contains(alias)) {
                    departures.insert(name, format!("the callers in {alias:?}"));
                }
            }
            _ => {}
        }
    }
    departures
}

fn is_in_use(config: &Config, policy: &Name) -> bool {
    config.routes.iter().any(|(name, entry)| {
        let mut policies = config.all_policies_of(name, &entry.spec);
        policies.any(|used| used == policy)
    })
}
