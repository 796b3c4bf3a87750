//! Limits the number of objects. Each owner has the full limit, so that no team can use it up.

use std::collections::BTreeSet;

use super::Violations;
use crate::{
    Change, Config, Kind, Op, Owner, floating_ip::FLOATING_IPS_MAX, named_secret,
    registry::REGISTRIES_MAX, requirement::REQUIREMENTS_MAX, revocation, sink, sso,
    team::TEAMS_MAX,
};

/// The maximum number of objects of most kinds.
const OBJECTS_MAX: usize = 1_000_000;
/// The maximum number of objects of each kind with files. Each upload reads all their lists.
const OBJECTS_WITH_FILES_MAX: usize = 10_000;

/// Returns the maximum number of objects of a kind that one owner may have.
fn count_max(kind: Kind) -> usize {
    match kind {
        Kind::Secret => named_secret::SECRETS_MAX,
        Kind::Revocation => revocation::REVOCATIONS_MAX,
        kind if kind.has_files() => OBJECTS_WITH_FILES_MAX,
        Kind::Sink => sink::SINKS_MAX,
        Kind::Requirement => REQUIREMENTS_MAX,
        Kind::FloatingIp => FLOATING_IPS_MAX,
        Kind::Sso => sso::SSO_MAX,
        Kind::Registry => REGISTRIES_MAX,
        Kind::Team => TEAMS_MAX,
        _ => OBJECTS_MAX,
    }
}

/// Checks the number of objects for each kind and owner that a change writes.
pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    let mut checked = BTreeSet::new();
    for op in &change.ops {
        let (kind, name) = op.target();
        let count_max = count_max(kind);
        // Counting for one owner reads all objects, so the total comes first.
        if !matches!(op, Op::Put { .. }) || after.count(kind) <= count_max {
            continue;
        }
        let owner = after.owner_of(kind, name);
        if !checked.insert((kind, owner)) {
            continue;
        }

        let count = count_owned(after, kind, owner);
        if count > count_max {
            let plural = kind.plural();
            violations.object = plural.to_owned();
            violations.add(
                "",
                format!("{owner} would have {count} {plural}, but at most {count_max} are allowed"),
            );
        }
    }
}

fn count_owned(config: &Config, kind: Kind, owner: Owner<'_>) -> usize {
    let is_owned = |name: &str| config.owner(name) == owner;
    if kind == Kind::Key {
        let keys = config.keys.iter();
        return keys.filter(|key| is_owned(key.consumer.as_str())).count();
    }
    let names = config.names_after(kind, "");
    names.filter(|name| is_owned(name.as_str())).count()
}
