//! Backups: state snapshots that operators download.

use std::{io, sync::Arc};

use journal::OpenFile;
use model::{
    Config, PolicyCatalog, Revision,
    cluster::Cluster,
    files::{Chunk, Digest, Holder, ReadError},
    secrets::{self, StoredSecrets},
};

use crate::{
    Error,
    state::State,
    storage::{
        backup_files::FilesSection,
        chunks::ChunkPin,
        snapshot::{SnapshotFile, Snapshots},
    },
};

/// How many secrets of each kind a backup and a restore name.
pub(super) const NAMES_MAX: usize = 10;

/// A backup. Its state is in a temporary file that is deleted when this is dropped.
pub struct Backup {
    /// The revision of the config in the backup.
    pub revision: Revision,
    /// The size of the state.
    state_bytes: u64,
    files: FilesSection,
    config: Config,
    cluster: Arc<Cluster>,
    file: Arc<dyn OpenFile>,
    /// Deletes the temporary file when it is dropped.
    _snapshot: SnapshotFile,
}

impl Backup {
    /// Writes a backup of `state` next to the snapshots. Blocks the thread.
    pub(crate) fn write(
        mut state: State,
        snapshots: &Snapshots,
        pin: ChunkPin,
    ) -> Result<Self, Error> {
        state.config.contents = state.config.contents.without_uploads();
        let files = FilesSection::new(&state.config, pin);
        let snapshot = snapshots.write_temporary(&state)?;
        let io_error = |error: io::Error| Error::io(snapshot.path(), &error);
        let file = snapshot.open().map_err(io_error)?;
        let state_bytes = file.length().map_err(io_error)?;

        Ok(Self {
            revision: state.config.revision,
            state_bytes,
            files,
            config: state.config.clone(),
            cluster: state.cluster.clone(),
            file,
            _snapshot: snapshot,
        })
    }

    /// Returns the size of the backup.
    pub fn bytes(&self) -> u64 {
        self.state_bytes + self.files.bytes()
    }

    /// Adds the skipped chunks that were repaired since, and logs the others. Blocks the thread.
    pub(crate) fn with_repaired_chunks(mut self) -> Self {
        self.files.add_intact_chunks();
        let chunks = self.files.skipped;
        if chunks > 0 {
            tracing::error!(chunks, "a backup lacks damaged files: see `gwctl doctor`");
        }
        self
    }

    /// Returns the number of chunks that the backup lacks, because they are damaged.
    pub fn skipped_chunks(&self) -> usize {
        self.files.skipped
    }

    /// Leaves the chunks of the config's files out if they are large, and returns them with their
    /// sizes. The caller must put them into the folder with this name next to the backup.
    pub fn move_files_aside(&mut self, folder: &str) -> Vec<((Holder, Digest), u64)> {
        self.files.move_aside(folder)
    }

    /// Reads a chunk of the config's files.
    ///
    /// # Errors
    /// It is damaged on this node.
    pub fn read_chunk(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        self.files.read_chunk(holder, digest)
    }

    /// Lists the secrets in the backup, with the first 10 names of each kind.
    pub fn secrets(&self, catalog: &dyn PolicyCatalog) -> Vec<StoredSecrets> {
        secrets::list(&self.config, &self.cluster, catalog, NAMES_MAX)
    }

    /// Reads from byte `offset` on. Returns the number of bytes read, which is 0 at the end.
    ///
    /// # Errors
    /// The error of the operating system if the file can't be read.
    pub fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        match offset.checked_sub(self.state_bytes) {
            Some(offset) => self.files.read_at(bytes, offset),
            None => self.file.read_at(bytes, offset),
        }
    }
}
