//! Backups: their content, and the task that writes them to `backup_dir`.

mod folder;
pub(crate) mod schedule;
pub(crate) mod side_folder;

use std::{io, os::unix::fs::FileExt};

use crate::traffic::backup::Export;

/// How much of a backup is copied at once. A chunk of the config's files is read for each part.
pub(crate) const PART_BYTES: usize = model::files::CHUNK_BYTES + (1 << 10);

/// A backup that is not encrypted, in files of the data directory.
pub(crate) struct Content {
    /// The traffic statistics, which come first in the backup.
    pub(crate) traffic: Export,
    /// The replicated state, which follows them.
    pub(crate) state: raft::Backup,
}

impl Content {
    /// The size of the backup.
    pub(crate) fn bytes(&self) -> u64 {
        self.traffic.bytes + self.state.bytes()
    }

    /// Reads from byte `offset` on. Returns the number of bytes read, which is 0 at the end.
    pub(crate) fn read_at(&self, part: &mut [u8], offset: u64) -> io::Result<usize> {
        match offset.checked_sub(self.traffic.bytes) {
            Some(offset) => self.state.read_at(part, offset),
            None => self.traffic.file.read_at(part, offset),
        }
    }
}
