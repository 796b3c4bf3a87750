//! Detects that a file or directory was deleted or replaced. Writes to an open file still succeed
//! then, but a restart would not find them.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::Error;

/// A file or directory that must stay at its path.
pub(super) struct PinnedPath {
    path: PathBuf,
    /// While this is open, no other file can get the same inode number.
    file: File,
}

impl PinnedPath {
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(|error| Error::io(path, &error))?;
        Ok(Self {
            path: path.to_owned(),
            file,
        })
    }

    /// Fails if the path leads to another file, or to none.
    pub(super) fn check(&self) -> Result<(), Error> {
        let is_in_place = match (fs::metadata(&self.path), self.file.metadata()) {
            (Ok(at_path), Ok(open)) => (at_path.dev(), at_path.ino()) == (open.dev(), open.ino()),
            // Other errors don't prove that the file is gone.
            (Err(error), _) | (_, Err(error)) => error.kind() != io::ErrorKind::NotFound,
        };
        if is_in_place {
            return Ok(());
        }

        let reason = "it was deleted or replaced while the node was running; replace this node";
        Err(Error::io(&self.path, &io::Error::other(reason)))
    }
}
