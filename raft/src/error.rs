//! Errors of Raft and its storage.

use std::{io, path::PathBuf, time::Duration};

use model::{Code, Revision, Violation, feature::TooOld, gate::Losses};

/// An error of Raft or its storage.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A file is damaged, belongs to something else, or lacks acknowledged data. The node must not
    /// start.
    #[error("{}: {location}: {reason}", file.display())]
    Storage {
        /// The file.
        file: PathBuf,
        /// The position in the file.
        location: String,
        /// The problem.
        reason: String,
    },
    /// A newer version wrote the data, and this one can't read it. Nothing is damaged.
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// A file can't be read or written.
    #[error("{}: {reason}", file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        reason: String,
    },
    /// No leader has a quorum. Nothing was proposed.
    #[error("no quorum: no leader is supported by a majority of the voters. Nothing was changed")]
    NoQuorum,
    /// The leader has a quorum, but had no time for the change. Nothing was proposed.
    #[error(
        "the leader is busy with the check of other changes. Nothing was changed: try again later, \
         or with a longer timeout"
    )]
    Busy,
    /// There was no answer in time. The change may have happened, or may still happen.
    #[error(
        "no answer within {0:?}: the change may have happened, or may still happen. To find out, \
         send it again with the same idempotency key"
    )]
    TimedOut(Duration),
    /// The change violates rules. Nothing was proposed.
    #[error("{}", describe_violations(.0))]
    Invalid(Vec<Violation>),
    /// The change ends a protection, and its sender has not confirmed that. Nothing was proposed.
    #[error(transparent)]
    Unprotected(Losses),
    /// An object or the config is not at the expected revision. Nothing was changed.
    #[error("{what}; the config is at revision {current}")]
    Conflict {
        /// The expectation that was not met.
        what: String,
        /// The current revision of the config.
        current: Revision,
    },
    /// Another change must be confirmed first. Nothing was changed.
    #[error("{0}")]
    Unconfirmed(String),
    /// The change can't be made for another reason.
    #[error("{reason}")]
    Refused {
        /// The kind of error.
        code: Code,
        /// The reason, for the user.
        reason: String,
    },
    /// Raft has stopped on this node. The process must end.
    #[error("consensus has stopped: {0}")]
    Fatal(String),
}

impl Error {
    /// The code for the admin API.
    pub fn code(&self) -> Code {
        match self {
            Self::Storage { .. }
            | Self::TooOld(_)
            | Self::Io { .. }
            | Self::NoQuorum
            | Self::Busy
            | Self::Fatal(_) => Code::Unavailable,
            Self::TimedOut(_) => Code::Timeout,
            Self::Invalid(_) | Self::Unprotected(_) => Code::Invalid,
            Self::Conflict { .. } | Self::Unconfirmed(_) => Code::Conflict,
            Self::Refused { code, .. } => *code,
        }
    }

    pub(crate) fn io(file: impl Into<PathBuf>, error: &io::Error) -> Self {
        Self::Io {
            file: file.into(),
            reason: error.to_string(),
        }
    }

    /// Returns the error for a record in `file` that can't be read.
    pub(crate) fn bad_record(
        file: impl Into<PathBuf>,
        location: impl Into<String>,
        error: BadRecord,
    ) -> Self {
        match error {
            BadRecord::TooOld(error) => Self::TooOld(error),
            error => Self::damaged(file, location, error.to_string()),
        }
    }

    pub(crate) fn damaged(
        file: impl Into<PathBuf>,
        location: impl Into<String>,
        reason: impl Into<String>,
    ) -> Self {
        Self::Storage {
            file: file.into(),
            location: location.into(),
            reason: reason.into(),
        }
    }
}

/// Returns the first violation, and the number of the others.
fn describe_violations(violations: &[Violation]) -> String {
    match violations {
        [] => "the change is invalid".to_owned(),
        [only] => only.to_string(),
        [first, others @ ..] => format!("{first} (and {} more)", others.len()),
    }
}

impl From<journal::Error> for Error {
    fn from(error: journal::Error) -> Self {
        match error {
            journal::Error::Damaged {
                file,
                location,
                reason,
            } => Self::Storage {
                file,
                location,
                reason,
            },
            journal::Error::Io { file, reason } => Self::Io { file, reason },
            journal::Error::TooLarge { ref file, .. } => {
                Self::damaged(file, "a new record", error.to_string())
            }
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Why a record can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadRecord {
    #[error(transparent)]
    Damaged(#[from] journal::BadRecord),
    #[error("the record can't be read: {0}")]
    Payload(String),
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

impl BadRecord {
    pub(crate) fn payload(reason: impl ToString) -> Self {
        Self::Payload(reason.to_string())
    }
}

impl From<cluster_proto::convert::Error> for BadRecord {
    fn from(error: cluster_proto::convert::Error) -> Self {
        match error {
            cluster_proto::convert::Error::TooOld(error) => Self::TooOld(error),
            error => Self::Payload(error.to_string()),
        }
    }
}
