//! Checks that the author of a change owns its objects (docs/design/config.md#owners).

use super::Violations;
use crate::{
    Config, Kind, Name, Op, Owner, Violation,
    document::Document,
    owner::{CONTROLLER_PREFIX, team_prefix},
};

/// The maximum number of objects in one change of a team, without API keys.
pub(super) const TEAM_OBJECTS_MAX: usize = 5_000;
/// The maximum size of their JSON, without schemas and rule sets.
const TEAM_BYTES_MAX: usize = 2 << 20;
/// The maximum number of operations in a change. Nodes decode no log entry with more than a million
/// fields, and an operation has four.
const OPS_MAX: usize = 240_000;
/// The maximum size of a change, a little below that of a message between nodes.
const BYTES_MAX: usize = 70 << 20;
/// The size of an operation in a log entry, besides its name and its document.
const OP_BYTES: usize = 32;

/// Returns the violations of these rules:
///
/// - A team or controller changes only its own objects. The platform may also change a team's.
/// - A change has one owner.
/// - No object gets another owner, as it would if a team with its prefix were created or deleted.
/// - A change fits into one log entry.
/// - The change of a team is small, because no revocation overtakes it while it is stored.
pub fn ownership(config: &Config, ops: &[Op], author: Owner<'_>) -> Vec<Violation> {
    if let Some(violation) = check_size(ops) {
        return vec![violation];
    }

    let owner = match ops.iter().find(|op| !op.kind().is_about_api_keys()) {
        Some(first) if author == Owner::Platform => {
            let team = config.owner(first.name().as_str()).team();
            team.map_or(author, Owner::Team)
        }
        _ => author,
    };

    let mut violations = Violations::default();
    for op in ops {
        let (kind, name) = op.target();
        // The cluster deletes the expired keys of all owners at once.
        if kind == Kind::Key && author == Owner::Platform {
            continue;
        }

        let names = config.deciding_names(op);
        let mut owners = names.iter().map(|name| config.owner(name.as_str()));
        let checked = match owners.find(|actual| *actual != owner) {
            Some(actual) => Err(describe_foreign(kind, owner, actual)),
            None if kind == Kind::Team && owner == Owner::Platform => check_prefix(config, ops, op),
            None => Ok(()),
        };
        if let Err(message) = checked {
            violations.set_object(kind, name);
            violations.add("", message);
        }
    }

    if author.team().is_some()
        && let Some(op) = find_excess(ops)
    {
        violations.set_object(op.kind(), op.name());
        violations.add(
            "",
            format!(
                "does not fit: a team may change {TEAM_OBJECTS_MAX} objects with {} MiB at once. \
                 Make the change in several parts. Unchanged objects don't count",
                TEAM_BYTES_MAX >> 20
            ),
        );
    }
    violations.list
}

/// Returns the violation of a change that does not fit into one log entry.
fn check_size(ops: &[Op]) -> Option<Violation> {
    let mut bytes = 0;
    for op in ops {
        bytes += OP_BYTES + op.name().as_str().len();
        if let Op::Put { doc, .. } = op {
            bytes += doc.len();
        }
    }
    if ops.len() <= OPS_MAX && bytes <= BYTES_MAX {
        return None;
    }

    let message = format!(
        "a change may have {OPS_MAX} objects with {} MiB, and this one has {} with {} MiB: make it \
         in several parts",
        BYTES_MAX >> 20,
        ops.len(),
        bytes >> 20
    );
    Some(Violation::new("", message))
}

/// Returns the first operation with which a change is too large for a team.
fn find_excess(ops: &[Op]) -> Option<&Op> {
    let mut objects = 0;
    let mut bytes = 0;
    for op in ops.iter().filter(|op| !op.kind().is_about_api_keys()) {
        match op {
            Op::Put { kind, doc, .. } if !kind.has_texts() => bytes += doc.len(),
            Op::Put { .. } | Op::Delete { .. } => {}
            Op::SetCreated { .. } => continue,
        }
        objects += 1;
        if objects > TEAM_OBJECTS_MAX || bytes > TEAM_BYTES_MAX {
            return Some(op);
        }
    }
    None
}

/// Returns a violation for each object in a document of `owner` that has another owner. That
/// includes unchanged objects, so that nobody can probe for their content.
pub fn foreign_objects(config: &Config, document: &Document, owner: Owner<'_>) -> Vec<Violation> {
    let mut violations = Violations::default();
    for (kind, name) in document.objects.keys() {
        let actual = config.owner(name.as_str());
        let is_closed_kind = owner.team().is_some() && !kind.is_for_teams();
        if actual != owner || is_closed_kind {
            violations.set_object(*kind, name);
            violations.add("", describe_foreign(*kind, owner, actual));
        }
    }
    violations.list
}

/// Returns the error for an object of `actual` in a change of `owner`. A team does not learn who
/// the other owner is.
fn describe_foreign(kind: Kind, owner: Owner<'_>, actual: Owner<'_>) -> String {
    match (owner, actual) {
        (Owner::Team(_), _) if !kind.is_for_teams() => {
            format!("only the platform can have {}", kind.plural())
        }
        (Owner::Team(team), _) => {
            format!("team {team} owns only the names that begin with `{team}.`")
        }
        (Owner::Controller(registry), _) => format!(
            "this controller may only change names that begin with `{CONTROLLER_PREFIX}{registry}.`"
        ),
        (Owner::Platform, Owner::Team(team)) => format!(
            "belongs to team {team}, and a change has one owner: put it into a document of that \
             team, and apply that with `--team {team}`"
        ),
        (Owner::Platform, _) => format!(
            "names that begin with `{CONTROLLER_PREFIX}` belong to controllers: make the change in \
             Kubernetes, or choose another name"
        ),
    }
}

/// Fails if `op` creates or deletes a team whose prefix an object has, before or after `ops`.
fn check_prefix(config: &Config, ops: &[Op], op: &Op) -> Result<(), String> {
    let team = op.name();
    let exists = config.teams.contains_key(team);
    match op {
        Op::Put { .. } if !exists && let Some(object) = find_with_prefix(config, ops, team) => {
            Err(format!(
                "the prefix `{team}.` is in use by {object}: create the team without such objects, \
                 and then apply them with `--team {team}`"
            ))
        }
        Op::Delete { .. } if exists && let Some(object) = find_with_prefix(config, ops, team) => {
            Err(format!(
                "still owns {object}: delete all objects of the team first"
            ))
        }
        _ => Ok(()),
    }
}

/// Returns a stored or written object whose name begins with `TEAM.`, as `route pay.cards`.
fn find_with_prefix(config: &Config, ops: &[Op], team: &Name) -> Option<String> {
    for kind in Kind::ALL {
        if let Some(name) = config.names_with_prefix(kind, team).next() {
            return Some(format!("{kind} {name}"));
        }
    }
    ops.iter()
        .map(Op::target)
        .find(|(_, name)| team_prefix(name.as_str()) == Some(team.as_str()))
        .map(|(kind, name)| format!("{kind} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_no_node_could_decode_is_refused() {
        let fits = |count: usize, bytes: usize| {
            let op = Op::Put {
                kind: Kind::Key,
                name: Name::min(),
                doc: vec![b' '; bytes].into(),
            };
            ownership(&Config::default(), &vec![op; count], Owner::Platform).is_empty()
        };
        assert!(fits(OPS_MAX, 2) && !fits(OPS_MAX + 1, 2));
        assert!(fits(69, 1 << 20) && !fits(70, 1 << 20));
    }
}
