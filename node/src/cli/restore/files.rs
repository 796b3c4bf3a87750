//! Restores the files of the config: schemas, rule sets and sites.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use journal::DataDir;
use model::files::{CHUNK_BYTES, Chunk, Digest, Holder};
use raft::{BackupChunk, RestoreSource};

use super::{Key, not_restored};
use crate::backup::side_folder;

/// The part of a backup that follows its state.
pub(super) struct BackupFiles {
    path: PathBuf,
    input: Box<dyn Read>,
}

impl BackupFiles {
    pub(super) fn new(path: &Path, input: impl Read + 'static) -> Self {
        Self {
            path: path.to_owned(),
            input: Box::new(input),
        }
    }

    /// Verifies each chunk, also those beside a scheduled backup.
    pub(super) fn check(self, state: &RestoreSource, key: &Key) -> anyhow::Result<()> {
        let unreadable = self.read(state, key, |_, _| Ok(()))?;
        ensure!(
            unreadable.is_empty(),
            "a restore would work, but would leave out the files of the config with these \
             chunks:\n{}",
            unreadable.join("\n")
        );
        Ok(())
    }

    /// Passes each valid chunk to `write`. Returns the errors of the chunks that are missing or
    /// damaged.
    fn read(
        self,
        state: &RestoreSource,
        key: &Key,
        write: impl Fn(&Holder, &Chunk) -> Result<(), raft::Error>,
    ) -> anyhow::Result<Vec<String>> {
        let Self { path, input } = self;
        let mut unreadable = Vec::new();
        let mut left_out = Vec::new();
        let mut has_chunk = false;
        let read = state.read_files(&path, input, |holder, chunk| {
            let chunk = match chunk {
                BackupChunk::Inline(chunk) => Ok(chunk),
                BackupChunk::Aside(folder, digest) => {
                    read_aside(&find_side_folder(&path, folder)?, key, holder, digest)
                }
                BackupChunk::Damaged(digest) => {
                    left_out.push(format!("chunk {digest} was damaged before this backup"));
                    return Ok(());
                }
            };
            match chunk {
                Ok(chunk) => {
                    write(holder, &chunk)?;
                    has_chunk = true;
                }
                Err(error) => unreadable.push(format!("{error:#}")),
            }
            anyhow::Ok(())
        });
        read.map_err(|error| not_restored(format!("{error:#}")))?;

        // The cause is then no damage, but an empty copy, a missing key or missing permissions.
        if !has_chunk && let Some(first) = unreadable.first() {
            let reason = format!("no file in the folder beside the backup can be read: {first}");
            return Err(not_restored(reason));
        }
        unreadable.append(&mut left_out);
        Ok(unreadable)
    }
}

fn find_side_folder(backup: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let folder = backup.with_file_name(name);
    ensure!(
        folder.is_dir(),
        "the backup has its files in the folder {}, which is missing: copy it from backup_dir",
        folder.display()
    );
    Ok(folder)
}

fn read_aside(folder: &Path, key: &Key, holder: &Holder, digest: Digest) -> anyhow::Result<Chunk> {
    let path = side_folder::chunk_path(folder, holder, digest);
    let mut data = Vec::new();
    let mut input = key.open(&path)?.take(CHUNK_BYTES as u64 + 1);
    let read = input.read_to_end(&mut data);
    read.with_context(|| format!("can't read {}", path.display()))?;

    let chunk = Chunk::new(data);
    ensure!(chunk.digest() == digest, "{} is damaged", path.display());
    Ok(chunk)
}

/// Writes the files to the new data directory. Without `backup`, they come from the data directory
/// of a member. After a failure, no file is left.
pub(super) fn restore(
    state: &RestoreSource,
    backup: Option<BackupFiles>,
    key: &Key,
    data: &DataDir,
) -> anyhow::Result<()> {
    let restored = match backup {
        Some(files) => files.read(state, key, RestoreSource::chunk_writer(data)),
        None => copy_from_member(state, data),
    };
    let unreadable = restored.inspect_err(|_| RestoreSource::discard_chunks(data))?;

    // A damaged file must not prevent the recovery of the cluster.
    for error in unreadable {
        let _ = writeln!(
            io::stderr(),
            "A file of the config was not restored: {error}"
        );
    }
    Ok(())
}

/// Returns the errors of the chunks that can't be read.
fn copy_from_member(state: &RestoreSource, data: &DataDir) -> anyhow::Result<Vec<String>> {
    let unreadable = state.copy_files(data).map_err(not_restored)?;
    Ok(unreadable.iter().map(ToString::to_string).collect())
}
