//! Reads and writes the records of the state.
//!
//! A large document is split into parts of [`PART_BYTES`]. Part 0 is in the object's own record,
//! and each further part has a record in the space [`PART`]. The history splits its old versions in
//! the same way, but has their parts in its own space.

use std::{collections::BTreeMap, sync::Arc};

use cluster_proto::command;
use model::{
    Kind, Name, Revision, Switches,
    config::{Difference, StoredObject},
};
use prost::Message;

use super::{
    APPLIED, CLUSTER, FILES, HISTORY, OBJECT, OUTCOME, PART, PART_BYTES, PURGE, State, USAGE,
    cluster::{
        changed_switch_parts, cluster_parts, insert_cluster_part, lease_part, login_part, secrets,
    },
    json, key, kind_from_byte, object_key, part_key, read_json,
};
use crate::{
    error::BadRecord,
    state::{
        record::{self, AppliedRecord, ObjectRecord, OutcomeRecord, Step},
        wire,
    },
};

/// Returns the numbered parts of a document that don't fit into its object's record.
pub(super) fn further_parts(kind: Kind, doc: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let is_split = kind.is_stored_in_parts(doc.len());
    let doc = if is_split { doc } else { &[] };
    doc.chunks(PART_BYTES).enumerate().skip(1)
}

/// Reassembles an object from its record and its buffered parts, whose keys begin with `object`.
pub(super) fn take_object(
    kind: Kind,
    object: &[u8],
    payload: &[u8],
    parts: &mut BTreeMap<Vec<u8>, Vec<u8>>,
) -> Result<StoredObject, BadRecord> {
    let ObjectRecord {
        created,
        changed,
        mut doc,
        bytes,
    } = record::decode(payload)?;

    // Part 0 is in the record itself.
    let mut number = 1;
    while (doc.len() as u64) < bytes {
        let Some(part) = parts.remove(&part_key(object, number)) else {
            return Err(BadRecord::payload("a part of a large object is missing"));
        };
        doc.extend(part);
        number += 1;
    }
    let stored = StoredObject::new(kind, Revision(created), Revision(changed), doc.into());
    Ok(stored)
}

/// The size of an object's name and document, or 0 if the object does not exist.
fn object_bytes(name: &Name, stored: Option<&StoredObject>) -> u64 {
    stored.map_or(0, |stored| name.as_str().len() + stored.original().len()) as u64
}

impl State {
    /// Adds the steps that store an object of a new config, or delete it.
    pub(super) fn add_object_steps(&mut self, difference: &Difference, steps: &mut Vec<Step>) {
        let kind = difference.kind;
        let name = &difference.name;
        let object = object_key(kind, name);
        let old = difference.before.as_ref();
        let stored = difference.after.as_ref();
        self.object_bytes += object_bytes(name, stored);
        self.object_bytes = self.object_bytes.saturating_sub(object_bytes(name, old));

        let key_of_part = |number| key(PART, &part_key(&object, number));
        // Delete all old parts first, because the new document may have fewer.
        if let Some(old) = old {
            for (number, _) in further_parts(kind, old.original()) {
                steps.push(Step::Delete(key_of_part(number)));
            }
        }
        if let Some(stored) = stored {
            for (number, part) in further_parts(kind, stored.original()) {
                steps.push(Step::set(key_of_part(number), Some(part)));
            }
        }

        let payload = stored.map(|stored| object_record(kind, stored).encode_to_vec());
        steps.push(Step::set(key(OBJECT, &object), payload));
    }

    /// The step that stores the index of the last applied entry.
    pub(crate) fn applied_step(&self) -> Step {
        Step::set(APPLIED.to_vec(), Some(self.applied_payload()))
    }

    /// Encodes the [`AppliedRecord`].
    pub(crate) fn applied_payload(&self) -> Vec<u8> {
        let record = AppliedRecord {
            last: self.applied.as_ref().map(wire::log_id_message),
            membership: Some(wire::stored_membership_message(&self.membership)),
            revision: self.config.revision.0,
            made_by: self.made_by,
        };
        record.encode_to_vec()
    }

    /// Creates a state from its applied record, without the other records.
    pub(crate) fn begin(applied: AppliedRecord) -> Result<Self, BadRecord> {
        let membership = wire::read_stored_membership(applied.membership.unwrap_or_default())
            .map_err(BadRecord::payload)?;
        let mut state = Self {
            applied: applied.last.map(wire::read_log_id),
            membership,
            made_by: applied.made_by,
            ..Self::default()
        };
        state.config.revision = Revision(applied.revision);
        Ok(state)
    }

    /// Adds one record to the state. `rest` is the part of its key after `space`.
    pub(crate) fn load(&mut self, space: u8, rest: &[u8], payload: &[u8]) -> Result<(), BadRecord> {
        let key_as_number = || {
            rest.try_into()
                .map(u64::from_be_bytes)
                .map_err(|_| journal::BadRecord::Short)
        };
        match space {
            OBJECT => self.load_object(rest, payload)?,
            PART => {
                self.parts.insert(rest.to_vec(), payload.to_vec());
            }
            CLUSTER => {
                insert_cluster_part(Arc::make_mut(&mut self.cluster), rest, payload)?;
                // The config has copies of these parts of the cluster.
                self.config.cluster_secrets = secrets(&self.cluster);
                self.config.switches = self.cluster.switches.clone();
                self.config.leases = self.cluster.leases.clone();
                self.config.canaries = self.cluster.canaries.clone();
                self.config.team_starts_s = Arc::new(self.cluster.team_starts_s.clone());
            }
            OUTCOME => {
                let index = key_as_number()?;
                let outcome = record::decode::<OutcomeRecord>(payload)?;
                self.outcomes
                    .insert(index, outcome.try_into().map_err(BadRecord::payload)?);
            }
            USAGE => {
                let used: command::QuotaUsage = record::decode(payload)?;
                if rest != used.key.to_be_bytes() {
                    return Err(BadRecord::payload("a usage record has the wrong key"));
                }
                self.usage.insert(used.into());
            }
            PURGE => self.purges.insert(key_as_number()?, read_json(payload)?),
            FILES => {
                let loaded = self.config.contents.load(read_json(rest)?, payload);
                loaded.map_err(BadRecord::payload)?;
            }
            HISTORY => self.history.load(rest, payload)?,
            _ => {
                return Err(BadRecord::payload(
                    "a record of a kind that this version does not know",
                ));
            }
        }
        Ok(())
    }

    /// Adds an object to the config. Its key is the byte of its kind, followed by its name.
    fn load_object(&mut self, key: &[u8], payload: &[u8]) -> Result<(), BadRecord> {
        let (kind, name) = key.split_first().ok_or(journal::BadRecord::Short)?;
        let kind = kind_from_byte(*kind)?;
        let name = read_name(name)?;

        let stored = take_object(kind, key, payload, &mut self.parts)?;
        self.object_bytes += object_bytes(&name, Some(&stored));
        self.config.insert(kind, name, stored);
        Ok(())
    }

    /// Calls `emit` with every record of the state: its space, the rest of its key, and
    /// the payload.
    pub(crate) fn records<E>(
        &self,
        mut emit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut parts = cluster_parts(&self.cluster);
        for (id, login) in self.cluster.logins.iter() {
            parts.insert(login_part(id), json(login));
        }
        for lease @ (upstream, address, _) in self.cluster.leases.iter() {
            parts.insert(lease_part(upstream, address), json(&lease));
        }
        for (part, value) in changed_switch_parts(&Switches::default(), &self.cluster.switches) {
            parts.insert(part, value.unwrap_or_default());
        }
        for (part, value) in parts {
            emit(CLUSTER, &part, &value)?;
        }

        for kind in Kind::ALL {
            // Every name sorts after the empty string.
            for name in self.config.names_after(kind, "") {
                let Some(stored) = self.config.get(kind, &name) else {
                    continue;
                };
                let object = object_key(kind, &name);
                // The parts come first, because loading the object consumes them.
                for (number, part) in further_parts(kind, stored.original()) {
                    emit(PART, &part_key(&object, number), part)?;
                }
                let payload = object_record(kind, &stored).encode_to_vec();
                emit(OBJECT, &object, &payload)?;
            }
        }

        let contents = &self.config.contents;
        for record in contents.record_keys() {
            let payload = contents.record(&record).unwrap_or_default();
            emit(FILES, &json(&record), &payload)?;
        }
        for (index, outcome) in self.outcomes.iter() {
            let payload = OutcomeRecord::from(outcome).encode_to_vec();
            emit(OUTCOME, &index.to_be_bytes(), &payload)?;
        }
        for used in self.usage.iter() {
            let payload = command::QuotaUsage::from(&**used).encode_to_vec();
            emit(USAGE, &used.key.to_be_bytes(), &payload)?;
        }
        for (number, purge) in self.purges.iter() {
            emit(PURGE, &number.to_be_bytes(), &json(purge))?;
        }
        for part in self.history.keys() {
            let payload = self.history.payload(&part).unwrap_or_default();
            emit(HISTORY, &part.to_bytes(), &payload)?;
        }
        Ok(())
    }
}

/// Reads the name of an object in a key.
pub(super) fn read_name(bytes: &[u8]) -> Result<Name, BadRecord> {
    let text = str::from_utf8(bytes).map_err(BadRecord::payload)?;
    Name::new(text).map_err(BadRecord::payload)
}

/// Returns the record of an object, with the first part of its original document.
pub(super) fn object_record(kind: Kind, stored: &StoredObject) -> ObjectRecord {
    let doc = stored.original();
    // `bytes` is the size of the complete document, or 0 if the document is not split.
    let (doc, bytes) = match doc.get(..PART_BYTES) {
        Some(first) if kind.is_stored_in_parts(doc.len()) => (first, doc.len() as u64),
        _ => (&**doc, 0),
    };
    ObjectRecord {
        created: stored.created.0,
        changed: stored.changed.0,
        doc: doc.to_vec(),
        bytes,
    }
}
