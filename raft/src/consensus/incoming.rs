//! Receives snapshots from the leader.
//!
//! Any member can send a snapshot, so a member must not be able to fill this node's disk: only the
//! current leader's snapshots are written, one at a time, and only if enough of the disk stays
//! free.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use cluster_proto::raft::SnapshotChunk;
use futures::{Stream, StreamExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    Error,
    runtime::blocking,
    storage::snapshot::{SnapshotFile, Snapshots},
};

/// Maximum size of a received snapshot, in bytes.
const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;
/// A snapshot may take at most a quarter of the free disk space, so that its file and the store's
/// copy together leave half of the space free.
const FREE_SPACE_DIVISOR: u64 = 4;
/// The transfer fails if the sender is idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives one snapshot at a time. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Incoming {
    /// Held while a snapshot is received or installed, until its temporary file is gone.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Cancels the most recent transfer.
    latest: Arc<Mutex<CancellationToken>>,
}

impl Incoming {
    /// Receives and verifies a snapshot of `bytes` bytes that starts with `chunk`. Cancels any
    /// earlier transfer, so the caller must have checked that the sender is the current leader.
    pub(crate) async fn receive(
        &self,
        snapshots: &Snapshots,
        bytes: u64,
        mut chunk: SnapshotChunk,
        mut chunks: impl Stream<Item = Result<SnapshotChunk, Status>> + Unpin,
    ) -> Result<SnapshotFile, Status> {
        let replaced = CancellationToken::new();
        let earlier = {
            let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *latest, replaced.clone())
        };
        earlier.cancel();
        let aborted = || Status::aborted("the leader has begun to send a newer snapshot");
        let permit = tokio::select! {
            permit = self.lock.clone().lock_owned() => permit,
            () = replaced.cancelled() => return Err(aborted()),
        };
        check_size(bytes, snapshots.free_space().map_err(|error| not_stored(&error))?)?;
        let snapshot = snapshots.temporary().with_permit(permit);
        let file = snapshot.create().map_err(|error| not_stored(&error))?;
        let mut received = 0;
        loop {
            let at = received;
            received += chunk.data.len() as u64;
            if received > bytes {
                return Err(Status::invalid_argument("the snapshot is longer than its header says"));
            }
            let to = file.clone();
            let written = blocking::run(move || to.write_at(&chunk.data, at)).await;
            written.map_err(|error| internal(&error))?.map_err(|error| not_stored(&error))?;
            let next = tokio::select! {
                next = timeout(IDLE_TIMEOUT, chunks.next()) => next,
                () = replaced.cancelled() => return Err(aborted()),
            };
            let idle = |_| Status::deadline_exceeded("the sender of the snapshot sent nothing for 30 s");
            match next.map_err(idle)? {
                Some(next) => chunk = next?,
                None => break,
            }
        }
        if received < bytes {
            return Err(Status::data_loss("the snapshot is shorter than its header says"));
        }
        let synced = blocking::run(move || file.sync()).await;
        synced.map_err(|error| internal(&error))?.map_err(|error| not_stored(&error))?;
        // Verify the snapshot first, because openraft treats a corrupt one as fatal.
        let checked = blocking::run(move || snapshot.check().map(|_| snapshot)).await;
        checked.map_err(|error| internal(&error))?.map_err(|error| Status::data_loss(error.to_string()))
    }
}

/// Checks that a snapshot of `bytes` bytes is not too large for a disk with `free` free bytes.
fn check_size(bytes: u64, free: u64) -> Result<(), Status> {
    let reason = if bytes > SNAPSHOT_BYTES_MAX {
        format!("a snapshot may have at most 4 GiB; this one has {bytes} bytes")
    } else if bytes > free / FREE_SPACE_DIVISOR {
        format!(
            "a snapshot of {bytes} bytes needs {} bytes of free disk space on the node that receives it; that \
             node has {free}",
            bytes * FREE_SPACE_DIVISOR
        )
    } else {
        return Ok(());
    };
    tracing::warn!(reason, "a snapshot was refused");
    Err(Status::resource_exhausted(reason))
}

fn internal(error: &Error) -> Status {
    Status::internal(error.to_string())
}

fn not_stored(error: &std::io::Error) -> Status {
    Status::internal(format!("the snapshot can't be stored: {error}"))
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use futures::{FutureExt, stream};
    use journal::SystemFiles;
    use tonic::Code;

    use super::*;

    fn chunk() -> SnapshotChunk {
        SnapshotChunk { head: None, data: vec![0; 10].into() }
    }

    fn files(folder: &Path) -> usize {
        fs::read_dir(folder).unwrap().count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_newer_snapshot_replaces_the_one_in_progress_and_silent_senders_time_out() {
        let folder = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(Arc::new(SystemFiles), folder.path().to_owned()).unwrap();
        let incoming = Incoming::default();
        let mut first = Box::pin(incoming.receive(&snapshots, 100, chunk(), stream::pending()));
        assert!(first.as_mut().now_or_never().is_none());
        assert_eq!(files(folder.path()), 1);

        let mut second = Box::pin(incoming.receive(&snapshots, 100, chunk(), stream::pending()));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!(files(folder.path()), 1, "two snapshots are on the disk at a time");
        assert_eq!(first.await.unwrap_err().code(), Code::Aborted);
        assert_eq!(files(folder.path()), 0);

        assert_eq!(second.await.unwrap_err().code(), Code::DeadlineExceeded);
        assert_eq!(files(folder.path()), 0);
    }

    #[tokio::test]
    async fn the_file_of_a_failed_snapshot_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(Arc::new(SystemFiles), folder.path().to_owned()).unwrap();
        let incoming = Incoming::default();
        for (bytes, code) in [(5, Code::InvalidArgument), (10, Code::DataLoss), (20, Code::DataLoss)] {
            let received = incoming.receive(&snapshots, bytes, chunk(), stream::empty()).await;
            assert_eq!(received.unwrap_err().code(), code, "{bytes} bytes");
            assert_eq!(files(folder.path()), 0, "{bytes} bytes");
        }
        // The caller hangs up.
        let mut receiving = Box::pin(incoming.receive(&snapshots, 100, chunk(), stream::pending()));
        assert!(receiving.as_mut().now_or_never().is_none());
        drop(receiving);
        assert_eq!(files(folder.path()), 0);
    }

    #[test]
    fn a_snapshot_leaves_disk_space_free() {
        assert!(check_size(25, 100).is_ok());
        assert!(check_size(26, 100).is_err());
        assert!(check_size(SNAPSHOT_BYTES_MAX, u64::MAX).is_ok());
        assert!(check_size(SNAPSHOT_BYTES_MAX + 1, u64::MAX).is_err());
    }
}
