//! The changes of the [`Contents`]: the steps of an upload, and the effects of a revision.
//!
//! Applying a change reads no file. So the node that proposes to finish an upload verifies the
//! version, and names the *generation* of the holder's versions for which it has done that.

use std::{collections::BTreeSet, sync::Arc};

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Chunk, Contents, Digest, Holder, RecordKey, contents::Version, disk_bytes};

/// The maximum size of the chunks in one log entry. A revocation can wait for one such entry.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum number of chunks in one log entry.
pub const BATCH_CHUNKS_MAX: usize = 256;
/// The maximum number of uploads that one owner has in progress.
const UPLOADS_MAX: usize = 64;

/// The digest and size of the chunks that have arrived in one log entry.
pub(super) type Batch = Arc<[(Digest, u64)]>;

/// A version whose chunks are being uploaded. Sizes are in [`disk_bytes`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The room that the upload may fill.
    pub reserved_bytes: u64,
    /// The room that it has filled.
    pub received_bytes: u64,
    /// The time of its last step, in milliseconds since the Unix epoch.
    pub active_at_ms: u64,
}

/// A change of one holder's versions or uploads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContentsChange {
    /// Begins or resumes an upload.
    Begin {
        /// The version.
        digest: Digest,
        /// The room for the chunks that have not arrived yet.
        bytes: u64,
        /// The room for all uploads of the holder.
        room_bytes: u64,
    },
    /// Adds chunks to an upload.
    Store {
        /// The version.
        digest: Digest,
        /// The chunks. A log entry has them next to the JSON.
        #[serde(skip)]
        chunks: Vec<Chunk>,
    },
    /// Turns an upload into a version.
    Finish {
        /// The version.
        digest: Digest,
        /// The generation for which the version is known to be whole.
        generation: u64,
        /// See [`FileList::list_bytes`](super::FileList::list_bytes).
        list_bytes: usize,
        /// The versions that make room for it.
        evicted: Vec<Digest>,
    },
    /// Deletes uploads, and versions that are not in use.
    Drop {
        /// The uploads.
        uploads: Vec<Digest>,
        /// The versions.
        versions: Vec<Digest>,
    },
}

/// Why a [`ContentsChange`] has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The uploads of the holder need too much room.
    #[error(
        "other uploads of this owner have reserved the room for its files: try again when they \
         have ended. An interrupted upload ends after 10 minutes"
    )]
    NoRoom,
    /// The chunks exceed the reserved room.
    #[error("the upload has more bytes than it has announced")]
    Excess,
    /// The upload was never begun, or has ended.
    #[error("no such upload is in progress: begin it again")]
    NoUpload,
    /// The versions have changed since the change was planned.
    #[error("the files of this owner have changed in the meantime: try again")]
    Outdated,
}

impl Contents {
    /// Returns the generation of a holder's versions.
    pub fn generation(&self, holder: &Holder) -> u64 {
        self.generations.get(holder).copied().unwrap_or_default()
    }

    /// Returns the uploads of a holder.
    pub fn uploads_of(&self, holder: &Holder) -> impl Iterator<Item = (Digest, Upload)> + use<'_> {
        let uploads = self.uploads.range(holder.keys());
        uploads.map(|((_, digest), upload)| (*digest, *upload))
    }

    pub(super) fn batches_of(
        &self,
        holder: &Holder,
        digest: Digest,
    ) -> impl Iterator<Item = (Digest, &Batch)> + use<'_> {
        let keys = (holder.clone(), digest, Digest::MIN)..=(holder.clone(), digest, Digest::MAX);
        let batches = self.batches.range(keys);
        batches.map(|((_, _, first), batch)| (*first, batch))
    }

    /// Returns the contents without the uploads in progress, for a backup.
    #[must_use]
    pub fn without_uploads(&self) -> Self {
        let mut contents = self.clone();
        contents.uploads.clear();
        contents.batches.clear();
        contents
    }

    /// True if chunks that `older` needs may no longer be needed.
    pub fn has_dropped_since(&self, older: &Self) -> bool {
        if self.versions.ptr_eq(&older.versions) && self.uploads.ptr_eq(&older.uploads) {
            return false;
        }
        let mut keys = older.versions.keys().chain(older.uploads.keys());
        keys.any(|key| !self.versions.contains_key(key) && !self.uploads.contains_key(key))
    }

    /// Applies the change in the log entry `index`. No version that is `in_use` is dropped. Returns
    /// the records that have changed.
    ///
    /// # Errors
    /// The change does not fit the contents, which then stay unchanged.
    pub fn apply(
        &mut self,
        holder: &Holder,
        change: &ContentsChange,
        in_use: impl FnOnce() -> BTreeSet<Digest>,
        (index, at): (u64, Timestamp),
    ) -> Result<Vec<RecordKey>, Refusal> {
        let mut touched = Vec::new();
        match change {
            ContentsChange::Begin {
                digest,
                bytes,
                room_bytes,
            } => {
                self.begin(holder, *digest, *bytes, *room_bytes, at)?;
                touched.push(RecordKey::Upload(holder.clone(), *digest));
            }
            ContentsChange::Store { digest, chunks } => {
                self.store(holder, *digest, chunks, at, &mut touched)?;
            }
            ContentsChange::Finish {
                digest,
                generation,
                list_bytes,
                evicted,
            } => {
                // The deletion of a team ends its uploads, and resets its generation.
                if !self.uploads.contains_key(&(holder.clone(), *digest)) {
                    return Err(Refusal::NoUpload);
                }
                let in_use = in_use();
                let is_outdated = *generation != self.generation(holder)
                    || evicted.iter().any(|evicted| in_use.contains(evicted));
                if is_outdated {
                    return Err(Refusal::Outdated);
                }
                self.drop_upload(holder, *digest, &mut touched);
                for evicted in evicted {
                    self.drop_version(holder, *evicted, &mut touched);
                }
                let version = Version {
                    used_at_ms: at.as_millis(),
                    list_bytes: *list_bytes,
                };
                self.versions.insert((holder.clone(), *digest), version);
                touched.push(RecordKey::Version(holder.clone(), *digest));
                self.prune_withdrawn(holder, at, &mut touched);
                self.set_generation(holder, index, &mut touched);
            }
            ContentsChange::Drop { uploads, versions } => {
                let in_use = in_use();
                for digest in uploads {
                    self.drop_upload(holder, *digest, &mut touched);
                }
                for digest in versions.iter().filter(|digest| !in_use.contains(digest)) {
                    self.drop_version(holder, *digest, &mut touched);
                }
                self.prune_withdrawn(holder, at, &mut touched);
                self.set_generation(holder, index, &mut touched);
            }
        }
        Ok(touched)
    }

    fn begin(
        &mut self,
        holder: &Holder,
        digest: Digest,
        bytes: u64,
        room_bytes: u64,
        at: Timestamp,
    ) -> Result<(), Refusal> {
        let key = (holder.clone(), digest);
        let mut upload = self.uploads.get(&key).copied().unwrap_or_default();
        upload.reserved_bytes = upload
            .received_bytes
            .saturating_add(bytes)
            .max(upload.reserved_bytes);
        upload.active_at_ms = at.as_millis();

        let others = Vec::from_iter(
            self.uploads_of(holder)
                .filter(|(other, _)| *other != digest),
        );
        let reserved_bytes: u64 = others.iter().map(|(_, other)| other.reserved_bytes).sum();
        if others.len() >= UPLOADS_MAX
            || reserved_bytes.saturating_add(upload.reserved_bytes) > room_bytes
        {
            return Err(Refusal::NoRoom);
        }
        self.uploads.insert(key, upload);
        Ok(())
    }

    fn store(
        &mut self,
        holder: &Holder,
        digest: Digest,
        chunks: &[Chunk],
        at: Timestamp,
        touched: &mut Vec<RecordKey>,
    ) -> Result<(), Refusal> {
        let key = (holder.clone(), digest);
        let mut upload = self.uploads.get(&key).copied().ok_or(Refusal::NoUpload)?;
        let Some(first) = chunks.first() else {
            return Ok(());
        };

        // A repeated entry counts once.
        let batch_key = (holder.clone(), digest, first.digest());
        let mut batch = self
            .batches
            .get(&batch_key)
            .map_or_default(|batch| batch.to_vec());
        for chunk in chunks {
            let sized = (chunk.digest(), chunk.data().len() as u64);
            if !batch.contains(&sized) {
                upload.received_bytes += disk_bytes(sized.1);
                batch.push(sized);
            }
        }
        if upload.received_bytes > upload.reserved_bytes || batch.len() > 2 * BATCH_CHUNKS_MAX {
            return Err(Refusal::Excess);
        }

        upload.active_at_ms = at.as_millis();
        self.uploads.insert(key, upload);
        self.batches.insert(batch_key, batch.into());
        touched.push(RecordKey::Upload(holder.clone(), digest));
        touched.push(RecordKey::Batch(holder.clone(), digest, first.digest()));
        Ok(())
    }

    fn set_generation(&mut self, holder: &Holder, index: u64, touched: &mut Vec<RecordKey>) {
        self.generations.insert(holder.clone(), index);
        touched.push(RecordKey::Generation(holder.clone()));
    }

    fn drop_upload(&mut self, holder: &Holder, digest: Digest, touched: &mut Vec<RecordKey>) {
        for first in Vec::from_iter(self.batches_of(holder, digest).map(|(first, _)| first)) {
            self.batches.remove(&(holder.clone(), digest, first));
            touched.push(RecordKey::Batch(holder.clone(), digest, first));
        }
        self.uploads.remove(&(holder.clone(), digest));
        touched.push(RecordKey::Upload(holder.clone(), digest));
    }

    fn drop_version(&mut self, holder: &Holder, digest: Digest, touched: &mut Vec<RecordKey>) {
        self.versions.remove(&(holder.clone(), digest));
        touched.push(RecordKey::Version(holder.clone(), digest));
    }

    /// Records that an object has named a version until the time `at`.
    pub(crate) fn mark_used(
        &mut self,
        holder: Holder,
        digest: Digest,
        at: Timestamp,
        touched: &mut Vec<RecordKey>,
    ) {
        if let Some(version) = self.versions.get_mut(&(holder.clone(), digest)) {
            version.used_at_ms = at.as_millis();
            touched.push(RecordKey::Version(holder, digest));
        }
    }

    /// Deletes the files of a deleted team, so that a new team with its name does not get them.
    pub(crate) fn drop_holder(&mut self, holder: &Holder, touched: &mut Vec<RecordKey>) {
        for (digest, _) in Vec::from_iter(self.uploads_of(holder)) {
            self.drop_upload(holder, digest, touched);
        }
        for (digest, _) in Vec::from_iter(self.versions_of(holder)) {
            self.drop_version(holder, digest, touched);
        }
        if self.generations.remove(holder).is_some() {
            touched.push(RecordKey::Generation(holder.clone()));
        }
    }
}
