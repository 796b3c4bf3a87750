//! Tracks the chunks that are missing or could not be read, until their repair.
//!
//! A start reads no contents, so each unreadable chunk gets a *marker*: an empty file next to it.
//! Only the check of a running member writes markers, so other readers change nothing.
//!
//! Why not move or delete the chunk: a failed read proves nothing. A wrong key looks like wrong
//! contents, and a bad sector like a transient error. A needless marker only costs one more read.

use std::{collections::BTreeSet, io, path::PathBuf};

use model::files::{Chunk, Contents, Holder};

use super::{ChunkId, ChunkStore, Needed, file_name};
use crate::Error;

/// Precedes the file name of a chunk in the name of its marker.
const MARKER_PREFIX: &str = "damaged-";

impl ChunkStore {
    /// Returns the chunks that are known to be missing or damaged. This does not block the thread.
    pub(crate) fn damaged(&self) -> BTreeSet<ChunkId> {
        self.damaged.lock().clone()
    }

    /// Reports that [`Self::find_damaged`] may have a new result.
    pub(crate) fn request_check(&self) {
        self.check_requested.notify_one();
    }

    /// Waits for [`Self::request_check`]. This does not block the thread.
    pub(crate) async fn check_requested(&self) {
        self.check_requested.notified().await;
    }

    /// Returns the chunks that the `newest` contents need, and that are missing or could not be
    /// read, also by an earlier process. It forgets the damage of useless chunks, and reads only
    /// lists.
    pub(crate) fn find_damaged(
        &self,
        newest: impl FnOnce() -> Contents,
    ) -> Result<Vec<ChunkId>, Error> {
        let marked = BTreeSet::from_iter(self.list_with_prefix(MARKER_PREFIX)?);
        self.damaged.lock().extend(marked.iter().cloned());

        // Both come before the contents: later ones can drop a chunk, or need a damaged one.
        let _pin = self.pin();
        let mut useless = Vec::from_iter(self.damaged());
        let needed = Needed::by(&newest());
        needed.remove_from(&mut useless);
        let listed = BTreeSet::from_iter(self.list()?);

        let mut damaged = self.damaged.lock();
        for id in &useless {
            damaged.remove(id);
        }
        let missing = needed.sizes.keys().filter(|id| !listed.contains(*id));
        damaged.extend(missing.cloned());
        let found = Vec::from_iter(damaged.iter().filter(|id| needed.contains(id)).cloned());
        // Each check finds the missing chunks again, so they need no marker.
        let unreadable = &*damaged & &listed;
        drop(damaged);

        // A full disk must not hide the damage. The next check tries again.
        if let Err(error) = self.replace_markers(&marked, &unreadable) {
            let error = self.io_error(&error);
            tracing::error!(%error, "can't record which chunks of files are damaged");
        }
        Ok(found)
    }

    /// Writes a chunk again, durably, because its log entry may have been purged.
    pub(crate) fn repair(&self, holder: &Holder, chunk: &Chunk) -> Result<(), Error> {
        let id = (holder.clone(), chunk.digest());
        self.put(holder, chunk, 0)?;
        self.sync()
            .and_then(|()| self.remove_marker(&id))
            .map_err(|error| self.io_error(&error))?;
        self.damaged.lock().remove(&id);

        // A repaired list can name further missing chunks, and lets a sweep cover its holder.
        self.request_check();
        *self.swept_at.lock() = None;
        Ok(())
    }

    fn marker_path(&self, id: &ChunkId) -> PathBuf {
        let name = format!("{MARKER_PREFIX}{}", file_name(id));
        self.folder.join(name)
    }

    /// Changes the chunks that have a marker from `old` to `new`, durably.
    fn replace_markers(&self, old: &BTreeSet<ChunkId>, new: &BTreeSet<ChunkId>) -> io::Result<()> {
        if old == new {
            return Ok(());
        }
        for id in old.difference(new) {
            self.remove_marker(id)?;
        }
        for id in new.difference(old) {
            self.stored.create(&self.marker_path(id))?;
        }
        self.stored.sync_folder(&self.folder)
    }

    fn remove_marker(&self, id: &ChunkId) -> io::Result<()> {
        match self.stored.remove(&self.marker_path(id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
