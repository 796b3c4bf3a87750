//! Finds the callers who leave a group or a consumer that a `deny` rule names. That equals a
//! removed entry, and happens by accident if a document lacks a group that a command has added.

use std::collections::BTreeMap;

use model::{AccessList, Config, Consumer, Kind, Name, Op, PolicyCatalog};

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
        references.retain(|used| is_deny_list(&used.field));
        let departure = references.into_iter().find_map(|used| {
            let callers = departures.get(&(used.kind, &used.name))?;
            Some(format!("{callers} as {} {}", used.kind, used.name))
        });
        if let Some(departure) = departure
            && is_in_use(write.before, name)
        {
            let message = format!("would no longer refuse {departure}");
            losses.push((name.clone(), message));
        }
    }
    losses
}

/// The groups and consumers that lose callers, each with an example.
type Departures<'w> = BTreeMap<(Kind, &'w Name), String>;

fn find_departures(write: Write<'_>) -> Departures<'_> {
    let Write { before, after, .. } = write;
    let mut departures = Departures::new();
    for (kind, name) in write.ops.iter().map(Op::target) {
        match kind {
            Kind::Consumer if let Some(old) = before.consumers.get(name) => {
                add_departures_of_consumer(name, &old.spec, after, &mut departures);
            }
            Kind::Group
                if let Some(old) = before.groups.get(name)
                    && let Some(new) = after.groups.get(name) =>
            {
                let mut aliases = old.spec.aliases.iter();
                if let Some(alias) = aliases.find(|alias| !new.spec.aliases.contains(alias)) {
                    departures.insert((kind, name), format!("the callers in {alias:?}"));
                }
            }
            _ => {}
        }
    }
    departures
}

/// Compares a consumer with each consumer that has its name or an alias of it after the change.
fn add_departures_of_consumer<'w>(
    name: &'w Name,
    old: &'w Consumer,
    after: &Config,
    departures: &mut Departures<'w>,
) {
    let owner = after.owner(name.as_str());
    let aliases = old.aliases.iter().map(String::as_str);
    for alias in aliases.chain([name.as_str()]) {
        let Some((new_name, new)) = after
            .consumer(owner, alias)
            .filter(|(_, new)| !new.disabled)
        else {
            continue;
        };
        if new_name != name {
            departures.insert((Kind::Consumer, name), format!("the caller {alias:?}"));
        }

        let left: Vec<&Name> = old
            .groups
            .iter()
            .filter(|group| !new.groups.contains(group))
            .collect();
        // The swap of one group for another, such as a better plan, is no accident.
        let is_swap = left.len() == 1 && new.groups.len() == old.groups.len();
        if !is_swap {
            for group in left {
                departures.insert((Kind::Group, group), format!("consumer {new_name}"));
            }
        }
    }
}

fn is_in_use(config: &Config, policy: &Name) -> bool {
    config.routes.iter().any(|(name, entry)| {
        let mut policies = config.all_policies_of(name, &entry.spec);
        policies.any(|used| used == policy)
    })
}
