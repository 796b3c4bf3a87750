//! Tracks which objects came from the served files. Only these are deleted when they are removed
//! from the files.
//!
//! Likewise, the files enable only the consumers that they have disabled themselves. A consumer
//! that an operator has disabled is *blocked*, and stays disabled across saves.
//!
//! `served.json` in the data directory lists the objects. The list is not in the Raft log, because
//! it ends when a second node joins. `served-save.json` lists the consumers that the files have
//! disabled, so its loss ends no block. It also has the digest of the last save, so that a restart
//! does not apply the same files again.

use std::{collections::BTreeSet, sync::Arc};

use journal::DataDir;
use model::{
    Config, Consumer, Kind, Name, Op, Owner, Revision,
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
    /// The revision of the config after the save.
    pub(super) revision: Revision,
    /// The consumers that the files have disabled. An operator has blocked all other disabled ones.
    pub(super) disabled: BTreeSet<Name>,
}

impl LastSave {
    /// Returns the stored record. If it is missing or damaged, the default keeps all blocks.
    pub(super) fn load(data: &DataDir) -> Self {
        identity::read_file(data, LAST_SAVE_FILE)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    pub(super) fn store(&self, data: &DataDir) -> Result<(), identity::Error> {
        identity::write_file(data, LAST_SAVE_FILE, self)
    }

    /// True if the files have disabled this consumer, and nobody has changed it since.
    fn has_disabled(&self, config: &Config, name: &Name) -> bool {
        self.disabled.contains(name)
            && config
                .consumers
                .get(name)
                .is_some_and(|entry| entry.changed <= self.revision)
    }

    /// True if an operator has disabled this consumer.
    fn is_blocked(&self, config: &Config, name: &Name) -> bool {
        config
            .consumers
            .get(name)
            .is_some_and(|entry| entry.spec.disabled)
            && !self.has_disabled(config, name)
    }
}

/// The effect of a save on the config.
#[derive(Default)]
pub(super) struct SaveEffect {
    pub(super) ops: Vec<Op>,
    /// The next value of [`LastSave::disabled`].
    pub(super) disabled: BTreeSet<Name>,
    /// The consumers that stay blocked, although the files don't disable them.
    pub(super) blocked: Vec<Name>,
    /// The consumers that were removed from the files, but are disabled instead of deleted.
    pub(super) retained: Vec<Name>,
}

impl SaveEffect {
    /// Plans to apply `document`, and to remove the `owned` objects that it lacks.
    pub(super) fn new(
        config: &Config,
        mut document: Document,
        owned: &Objects,
        last: &LastSave,
    ) -> Self {
        let disabled = last
            .disabled
            .iter()
            .filter(|name| last.has_disabled(config, name))
            .cloned()
            .collect();
        let mut effect = Self {
            disabled,
            ..Self::default()
        };
        effect.keep_blocks(config, &mut document, last);

        let mut deletions = document.prune(config, Owner::Platform, &[]);
        deletions.retain(|op| owned.contains(&(op.kind(), op.name().clone())));
        effect.ops = document.change(config).ops;
        effect.ops.extend(deletions);
        effect.keep_consumers(config, last);
        effect
    }

    /// Disables each consumer of `document` that an operator has blocked.
    fn keep_blocks(&mut self, config: &Config, document: &mut Document, last: &LastSave) {
        let consumers = document
            .objects
            .iter_mut()
            .filter(|((kind, _), _)| *kind == Kind::Consumer);
        for ((_, name), doc) in consumers {
            let Ok(mut consumer) = serde_json::from_slice::<Consumer>(doc) else {
                continue;
            };
            if consumer.disabled {
                self.disabled.insert(name.clone());
            } else if last.is_blocked(config, name) {
                self.blocked.push(name.clone());
                consumer.disabled = true;
                *doc = to_doc(&consumer);
            } else {
                self.disabled.remove(name);
            }

            // Keep the stored text of an equal consumer. Unblocking leaves an explicit
            // `disabled: false` there, which would otherwise count as a change.
            if let Some(old) = config.consumers.get(name)
                && *old.spec == consumer
            {
                *doc = Arc::clone(&old.doc);
            }
        }
    }

    /// Disables consumers with keys or with a block instead of deleting them, so that a typo
    /// destroys no credentials and ends no block.
    fn keep_consumers(&mut self, config: &Config, last: &LastSave) {
        let with_keys: BTreeSet<&Name> = config.keys.iter().map(|key| &key.consumer).collect();
        for op in &mut self.ops {
            let Op::Delete {
                kind: Kind::Consumer,
                name,
            } = &*op
            else {
                continue;
            };
            let Some(old) = config.consumers.get(name) else {
                continue;
            };

            // Drop the groups, which this save may delete. Also free the aliases for other
            // consumers, unless the block must still cover them.
            let mut consumer = Consumer {
                disabled: true,
                labels: old.spec.labels.clone(),
                ..Consumer::default()
            };
            if last.is_blocked(config, name) {
                consumer.aliases.clone_from(&old.spec.aliases);
            } else if with_keys.contains(name) {
                self.disabled.insert(name.clone());
            } else {
                continue;
            }
            self.retained.push(name.clone());
            *op = Op::Put {
                kind: Kind::Consumer,
                name: name.clone(),
                doc: to_doc(&consumer),
            };
        }
    }
}

fn to_doc(consumer: &Consumer) -> Arc<[u8]> {
    document::canonical(&serde_json::json!(consumer))
}
