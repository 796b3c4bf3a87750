//! The objects that came from the served files. Only these are deleted when the files lose them.

use std::{collections::BTreeSet, path::Path};

use model::{
    Config, Consumer, Kind, Name, Op,
    document::{self, Document},
};

use crate::identity;

const FILE: &str = "served.json";

pub(super) type Objects = BTreeSet<(Kind, Name)>;

/// Returns the stored list, or `None` if the cluster does not follow files or the list is damaged.
pub(super) fn load(data: &Path) -> Option<Objects> {
    identity::read_file(&data.join(FILE)).ok().flatten()
}

pub(super) fn remove(data: &Path) -> Result<(), identity::Error> {
    identity::remove_file(&data.join(FILE))
}

pub(super) fn store(data: &Path, objects: &Objects) -> Result<(), identity::Error> {
    identity::write_file(&data.join(FILE), objects)
}

/// Returns the operations that apply `document`, and remove the `owned` objects that it lacks. A
/// consumer with keys is only disabled, so that a typo destroys no credentials. Also returns these
/// consumers.
pub(super) fn change(config: &Config, document: &Document, owned: &Objects) -> (Vec<Op>, Vec<Name>) {
    let mut ops = document.change(config, true).ops;
    ops.retain(|op| !matches!(op, Op::Delete { kind, name } if !owned.contains(&(*kind, name.clone()))));
    let mut disabled = Vec::new();
    let with_keys: BTreeSet<&Name> = config.keys.iter().map(|key| &key.consumer).collect();
    for op in &mut ops {
        if let Op::Delete { kind: Kind::Consumer, name } = op
            && with_keys.contains(name)
            && let Some(entry) = config.consumers.get(name)
        {
            // Its groups may be deleted, and another consumer may get its aliases.
            let consumer =
                Consumer { disabled: true, labels: entry.spec.labels.clone(), ..Consumer::default() };
            let doc = document::canonical(&serde_json::json!(consumer));
            disabled.push(name.clone());
            *op = Op::Put { kind: Kind::Consumer, name: name.clone(), doc };
        }
    }
    (ops, disabled)
}
