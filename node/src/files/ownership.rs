//! Tracks which objects came from the served files. Only these are deleted when they are removed
//! from the files.
//!
//! `served.json` in the data directory lists the objects. The list is not in the Raft log, because
//! it ends when a second node joins. `served-save.json` has the digest of the last save, so that a
//! restart does not apply the same files again.

use std::{cell::LazyCell, collections::BTreeSet};

use journal::DataDir;
use model::{
    Config, Consumer, Kind, Name, Op, Owner, block,
    document::{self, Document},
};
use serde::{Deserialize, Serialize};

use crate::identity;

const FILE: &str = "served.json";
const LAST_SAVE_FILE: &str = "served-save.json";

pub(super) type Objects = BTreeSet<(Kind, Name)>;

/// Returns the stored list, or `None` if the cluster does not follow files or the list is damaged.
pub(super) fn load(data: &DataDir) -> Option<Objects> {
    identity::read_file(data, FILE).ok().flatten()
}

pub(super) fn remove(data: &DataDir) -> Result<(), identity::Error> {
    identity::remove_file(&data.path().join(LAST_SAVE_FILE))?;
    identity::remove_file(&data.path().join(FILE))
}

pub(super) fn store(data: &DataDir, objects: &Objects) -> Result<(), identity::Error> {
    identity::write_file(data, FILE, objects)
}

/// The last save that was applied.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LastSave {
    /// The SHA-256 of the merged document.
    pub(super) digest: String,
}

impl LastSave {
    /// Returns the stored record, or an empty one if it is missing or damaged.
    pub(super) fn load(data: &DataDir) -> Self {
        identity::read_file(data, LAST_SAVE_FILE)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    pub(super) fn store(&self, data: &DataDir) -> Result<(), identity::Error> {
        identity::write_file(data, LAST_SAVE_FILE, self)
    }
}

/// The effect of a save on the config.
pub(super) struct SaveEffect {
    pub(super) ops: Vec<Op>,
    /// True if the save needs `--unprotect all-objects`, because the files may be cut off.
    pub(super) prunes_all: bool,
    /// The consumers that stay blocked, whatever the files say.
    pub(super) blocked: Vec<Name>,
    /// The consumers that were removed from the files, but are disabled instead of deleted.
    pub(super) retained: Vec<Name>,
    /// The owned objects that are gone afterwards.
    pub(super) deleted: Objects,
}

impl SaveEffect {
    /// Plans to apply `document`, and to remove the `owned` objects that it lacks.
    pub(super) fn new(config: &Config, mut document: Document, owned: &Objects) -> Self {
        // `owned` protects the sites, schemas and rule sets of other sources, so no key has to.
        document
            .sections
            .extend(owned.iter().map(|(kind, _)| *kind));

        let mut ops = document.change(config).ops;
        let mut deletions = document.prune(config, Owner::Platform, &[]);
        deletions.retain(|op| owned.contains(&(op.kind(), op.name().clone())));

        let retained = retain_consumers(config, &ops, &mut deletions);
        ops.extend(deletions);
        let blocked = block::keep(config, &mut ops);

        let after = config.with_ops(&ops);
        let mut deleted = owned.clone();
        deleted.retain(|(kind, name)| after.get(*kind, name).is_none());
        Self {
            prunes_all: crate::admin::prunes_all(&document, &ops),
            ops,
            blocked,
            retained,
            deleted,
        }
    }
}

/// Disables consumers with keys instead of deleting them, so that a typo destroys no credentials.
/// Returns their names, and those of blocked consumers that stay because `puts` don't rename them.
fn retain_consumers(config: &Config, puts: &[Op], deletions: &mut [Op]) -> Vec<Name> {
    let all_deletions = deletions.to_vec();
    let planned = LazyCell::new(|| config.with_ops(puts).with_ops(&all_deletions));
    let is_renamed = |name: &Name| planned.consumer(Owner::Platform, name.as_str()).is_some();

    let mut retained = Vec::new();
    for op in deletions {
        let name = op.name().clone();
        if op.kind() != Kind::Consumer {
            continue;
        }
        let Some(old) = config.consumers.get(&name) else {
            continue;
        };
        let has_keys = config.keys.of_consumer(&name).next().is_some();
        let must_stay = has_keys || (block::is_blocked(config, &name) && !is_renamed(&name));
        if !must_stay {
            continue;
        }

        // Drop the groups, which this save or a later one may delete. Also free the aliases for
        // other consumers. A block gets them back.
        let consumer = Consumer {
            disabled: true,
            labels: old.spec.labels.clone(),
            ..Consumer::default()
        };
        retained.push(name.clone());
        *op = Op::Put {
            kind: Kind::Consumer,
            name,
            doc: block::mark(&document::canonical(&serde_json::json!(consumer))),
        };
    }
    retained
}
