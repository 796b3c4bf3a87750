//! Errors of journals.

use std::{io, path::PathBuf};

/// An error of a journal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A file is damaged.
    #[error("{}: {location}: {reason}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The position in the file.
        location: String,
        /// The problem.
        reason: String,
    },
    /// A file can't be read or written.
    #[error("{}: {reason}", file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        reason: String,
    },
    /// A record is larger than the journal allows.
    #[error("{}: a record of {bytes} bytes is too large; it may have {max}", file.display())]
    TooLarge {
        /// The file or directory.
        file: PathBuf,
        /// The size of the record.
        bytes: usize,
        /// The maximum size.
        max: u64,
    },
}

impl Error {
    pub(crate) fn io(file: impl Into<PathBuf>, error: &io::Error) -> Self {
        Self::Io {
            file: file.into(),
            reason: error.to_string(),
        }
    }

    pub(crate) fn damaged(
        file: impl Into<PathBuf>,
        location: impl Into<String>,
        reason: impl Into<String>,
    ) -> Self {
        Self::Damaged {
            file: file.into(),
            location: location.into(),
            reason: reason.into(),
        }
    }

    /// Damage at this byte offset of a file.
    pub(crate) fn damaged_at(
        file: impl Into<PathBuf>,
        offset: u64,
        reason: impl Into<String>,
    ) -> Self {
        Self::damaged(file, format!("byte {offset}"), reason)
    }
}
