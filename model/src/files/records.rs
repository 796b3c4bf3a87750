//! The records in which the store and the snapshots have the [`Contents`]. Keys and values are JSON.

use serde::{Deserialize, Serialize};
use serde_json::{from_slice, to_vec};

use super::{Contents, Digest, Holder};
use crate::Name;

/// The key of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordKey {
    /// The generation of a holder's versions.
    Generation(Holder),
    /// A version.
    Version(Holder, Digest),
    /// An upload.
    Upload(Holder, Digest),
    /// The batch of an upload that begins with this chunk.
    Batch(Holder, Digest, Digest),
    /// An earlier version of the site with this name.
    Earlier(Name, Digest),
    /// A withdrawn version of the site with this name.
    Withdrawn(Holder, Name, Digest),
}

impl Contents {
    /// Returns the keys of all records.
    pub fn record_keys(&self) -> impl Iterator<Item = RecordKey> {
        let generations = self.generations.keys().cloned();
        let versions = self.versions.keys().cloned();
        let uploads = self.uploads.keys().cloned();
        let batches = self.batches.keys().cloned();
        let earlier = self.earlier.keys().cloned();
        let withdrawn = self.withdrawn.keys().cloned();
        generations
            .map(RecordKey::Generation)
            .chain(versions.map(|(holder, digest)| RecordKey::Version(holder, digest)))
            .chain(uploads.map(|(holder, digest)| RecordKey::Upload(holder, digest)))
            .chain(batches.map(|(holder, digest, first)| RecordKey::Batch(holder, digest, first)))
            .chain(earlier.map(|(site, digest)| RecordKey::Earlier(site, digest)))
            .chain(
                withdrawn.map(|(holder, site, digest)| RecordKey::Withdrawn(holder, site, digest)),
            )
    }

    /// Returns the value of a record, or `None` if it does not exist.
    pub fn record(&self, key: &RecordKey) -> Option<Vec<u8>> {
        let json = match key.clone() {
            RecordKey::Generation(holder) => to_vec(self.generations.get(&holder)?),
            RecordKey::Version(holder, digest) => to_vec(self.versions.get(&(holder, digest))?),
            RecordKey::Upload(holder, digest) => to_vec(self.uploads.get(&(holder, digest))?),
            RecordKey::Batch(holder, digest, first) => {
                to_vec(&**self.batches.get(&(holder, digest, first))?)
            }
            RecordKey::Earlier(site, digest) => to_vec(self.earlier.get(&(site, digest))?),
            RecordKey::Withdrawn(holder, site, digest) => {
                to_vec(self.withdrawn.get(&(holder, site, digest))?)
            }
        };
        Some(json.expect("the records are plain JSON"))
    }

    /// Adds a record.
    ///
    /// # Errors
    /// The value does not fit the key.
    pub fn load(&mut self, key: RecordKey, value: &[u8]) -> Result<(), serde_json::Error> {
        match key {
            RecordKey::Generation(holder) => {
                self.generations.insert(holder, from_slice(value)?);
            }
            RecordKey::Version(holder, digest) => {
                self.versions.insert((holder, digest), from_slice(value)?);
            }
            RecordKey::Upload(holder, digest) => {
                self.uploads.insert((holder, digest), from_slice(value)?);
            }
            RecordKey::Batch(holder, digest, first) => {
                let batch: Vec<(Digest, u64)> = from_slice(value)?;
                self.batches.insert((holder, digest, first), batch.into());
            }
            RecordKey::Earlier(site, digest) => {
                self.earlier.insert((site, digest), from_slice(value)?);
            }
            RecordKey::Withdrawn(holder, site, digest) => {
                self.withdrawn
                    .insert((holder, site, digest), from_slice(value)?);
            }
        }
        Ok(())
    }
}
