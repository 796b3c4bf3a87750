//! Finds the callers who leave a group or a consumer that a `deny` rule names, or a group that an
//! expression restricts. That equals a removed entry, and happens by accident if a document lacks a
//! group that a command has added. The same holds for a label that a `deny` rule reads.

use std::collections::BTreeMap;

use model::{Config, Consumer, Kind, Name, Op, Policy, policy::Reference};
use policy::Catalog;
use serde_json::Value;

use super::Write;
use crate::affected::denying_references;

/// Returns the policies in use whose `deny` list loses callers, each with a message.
pub(super) fn find(catalog: &Catalog, write: Write<'_>) -> Vec<(Name, String)> {
    let departures = find_departures(write);
    let lost_labels = find_lost_labels(write);
    if departures.is_empty() && lost_labels.is_empty() {
        return Vec::new();
    }

    let mut losses = Vec::new();
    for (name, entry) in &write.after.policies {
        let policy = &entry.spec;
        if policy.is_shadow() {
            continue;
        }
        let references = denying_references(catalog, policy);
        let listed = references.iter().find_map(|used| {
            let mut callers = departures.get(&(used.kind, &used.name))?.iter();
            let freed =
                callers.find(|callers| !is_still_denied(callers, used, &references, policy))?;
            Some(format!(
                "refuse {} as {} {}",
                freed.example, used.kind, used.name
            ))
        });
        let find_tested = || {
            let groups = (catalog.get(&policy.kind)?.restricted_groups)(policy);
            let ((_, group), callers) = departures.iter().find(|((kind, group), _)| {
                *kind == Kind::Group && groups.iter().any(|tested| tested == group.as_str())
            })?;
            Some(format!("restrict {} as group {group}", callers[0].example))
        };
        let find_labelled = || {
            let owner = write.after.owner(name.as_str());
            let (label, consumer) = lost_labels.iter().find(|(label, consumer)| {
                write.after.belongs_to(owner, consumer.as_str()) && denies_by_label(policy, label)
            })?;
            Some(format!("test consumer {consumer} by its old label {label}"))
        };
        if let Some(departure) = listed.or_else(find_tested).or_else(find_labelled)
            && is_in_use(write.before, name)
        {
            let message = format!("would no longer {departure}");
            losses.push((name.clone(), message));
        }
    }
    losses
}

/// Returns the labels that enabled consumers lose or change, each with one such consumer.
fn find_lost_labels(write: Write<'_>) -> BTreeMap<&Name, &Name> {
    let mut lost = BTreeMap::new();
    for (kind, name) in write.ops.iter().map(Op::target) {
        if kind == Kind::Consumer
            && let Some(old) = write.before.consumers.get(name)
            && let Some(new) = write.after.consumers.get(name)
            && !new.spec.disabled
        {
            for (label, text) in &old.spec.labels {
                if new.spec.labels.get(label) != Some(text) {
                    lost.insert(label, name);
                }
            }
        }
    }
    lost
}

/// True if the condition of a `deny` rule reads the caller's labels, and names this one.
fn denies_by_label(policy: &Policy, label: &Name) -> bool {
    let rules = policy.body.get("deny").and_then(Value::as_array);
    let mut conditions = rules
        .into_iter()
        .flatten()
        .filter_map(|rule| rule.get("when")?.as_str());
    conditions.any(|text| {
        let mut later_parts = text.split("caller.labels").skip(1);
        let names_label = |part: &str| {
            let member = part.trim_start_matches(['.', '?', '[', '\'', '"']);
            member.starts_with(label.as_str())
        };
        // `'NAME' in caller.labels` names the label first.
        let is_quoted = ['\'', '"']
            .iter()
            .any(|quote| text.contains(&format!("{quote}{label}{quote} in caller.labels")));
        is_quoted || later_parts.any(names_label)
    })
}

/// Callers who leave a group or a consumer.
struct Callers<'w> {
    example: String,
    /// Their consumer and their groups after the change, as far as the config shows them.
    consumer: Option<&'w Name>,
    groups: &'w [Name],
}

/// The groups and consumers that lose callers.
type Departures<'w> = BTreeMap<(Kind, &'w Name), Vec<Callers<'w>>>;

/// True if another entry names the callers: in the list that they leave, or in a rule that has no
/// other condition.
fn is_still_denied(
    callers: &Callers<'_>,
    left: &Reference,
    denied: &[Reference],
    policy: &Policy,
) -> bool {
    fn list(entry: &Reference) -> Option<&str> {
        Some(entry.field.rsplit_once('[')?.0)
    }
    let is_whole_rule = |entry: &Reference| {
        let (field, rest) = entry.field.split_once('[')?;
        let index: usize = rest.split_once("].")?.0.parse().ok()?;
        Some(policy.body.get(field)?.get(index)?.as_object()?.len() == 1)
    };
    denied.iter().any(|entry| {
        let names_callers = match entry.kind {
            Kind::Group => callers.groups.contains(&entry.name),
            Kind::Consumer => callers.consumer == Some(&entry.name),
            _ => false,
        };
        names_callers && (list(entry) == list(left) || is_whole_rule(entry) == Some(true))
    })
}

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
                    departures.entry((kind, name)).or_default().push(Callers {
                        example: format!("the callers in {alias:?}"),
                        consumer: None,
                        groups: &[],
                    });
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
    after: &'w Config,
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
        let mut add = |left, example| {
            let groups = &new.groups;
            departures.entry(left).or_default().push(Callers {
                example,
                consumer: Some(new_name),
                groups,
            });
        };
        if new_name != name {
            add((Kind::Consumer, name), format!("the caller {alias:?}"));
        }

        for group in old
            .groups
            .iter()
            .filter(|group| !new.groups.contains(group))
        {
            add((Kind::Group, group), format!("consumer {new_name}"));
        }
    }
}

fn is_in_use(config: &Config, policy: &Name) -> bool {
    !config.routes_with_policies(&[policy].into()).is_empty()
}
