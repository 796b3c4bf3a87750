//! The room of an owner for its files, and which versions must leave it.

use std::{cmp::Reverse, collections::BTreeSet};

use base::clock::Timestamp;
use model::{
    Code,
    files::{Contents, Digest, Holder, Inventory, UNNAMED_MAX},
    size,
};
use raft::Past;

use super::UploadError;

/// The versions of a holder that must stay. All methods block the thread.
pub(super) struct Room<'p> {
    contents: &'p Contents,
    holder: &'p Holder,
    staying: BTreeSet<Digest>,
    /// The chunks of `staying`.
    inventory: Inventory<'p>,
    bytes_max: u64,
}

impl<'p> Room<'p> {
    /// Finds the versions that are in use at the time `now`. Those `alongside` stay too.
    pub(super) fn new(
        past: &'p Past,
        holder: &'p Holder,
        alongside: &[Digest],
        bytes_max: u64,
        now: Timestamp,
    ) -> Self {
        let contents = &past.config.contents;
        let mut staying = past.versions_in_use(holder, now);
        staying.extend(alongside);
        staying.retain(|digest| contents.has(holder, *digest));

        let mut inventory = Inventory::new(contents, holder);
        for digest in &staying {
            // A damaged version must not prevent the upload that replaces it.
            let _ = inventory.add_version(*digest);
        }
        Self {
            contents,
            holder,
            staying,
            inventory,
            bytes_max,
        }
    }

    /// Fails unless new chunks of this size fit. Returns the room for all uploads of the holder.
    pub(super) fn check_fits(&self, bytes: u64) -> Result<u64, UploadError> {
        let used_bytes = self.inventory.disk_bytes();
        let needed_bytes = used_bytes.saturating_add(bytes);
        if needed_bytes <= self.bytes_max {
            return Ok(self.bytes_max - used_bytes);
        }

        let setting = match self.holder.0 {
            Some(_) => "team_files_bytes_max",
            None => "files_bytes_max",
        };
        let reason = format!(
            "with these files, {} would need {} KiB, but may have {}. The files that are in use \
             count too, also the assets of earlier releases. Delete a site, shorten its `keep`, or \
             raise the setting {setting}",
            self.holder,
            needed_bytes >> 10,
            size::format(self.bytes_max)
        );
        Err(UploadError::refused(Code::Invalid, reason))
    }

    /// Returns the versions to evict for a new version, the least recently used first.
    pub(super) fn evict_for(mut self, new: Digest) -> Result<Vec<Digest>, UploadError> {
        self.inventory.add_version(new)?;
        self.check_fits(0)?;

        let mut others = Vec::from_iter(self.contents.versions_of(self.holder));
        others.retain(|(digest, _)| !self.staying.contains(digest));
        others.sort_by_key(|(_, used_at)| Reverse(*used_at));

        let mut evicted = Vec::new();
        for (index, (digest, _)) in others.into_iter().enumerate() {
            let is_kept = index < UNNAMED_MAX
                && self.inventory.add_version(digest).is_ok()
                && self.inventory.disk_bytes() <= self.bytes_max;
            if !is_kept {
                evicted.push(digest);
            }
        }
        Ok(evicted)
    }
}
