//! Compacts the log by bytes (docs/design/consensus.md#compaction). openraft itself only counts
//! entries.
//!
//! By default, a snapshot is due after 10,000 entries or 32 MiB of entries. The threshold in bytes
//! is at least half of the last snapshot (Ongaro, "Consensus: Bridging Theory and Practice",
//! section 5.1.2). A snapshot is also due when the state has lost half of its size, and at least 32
//! MiB, when chunks are useless, and after a very large change. At most 1,000 entries and 16 MiB
//! remain before the snapshot.
//!
//! openraft reads all entries that are committed together into memory before it applies them. So a
//! follower that catches up can hold about as much as the leader's log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;

use super::{Consensus, Settings};
use crate::{runtime::blocking, storage::chunks::SweepBlocker};

/// After this time without a new snapshot, the request for one is repeated. openraft ignores a
/// request while it builds a snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_secs(60);

/// The disk space that the replicated state needs on this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The size of the log's segment files, without preallocated space.
    pub log_bytes: u64,
    /// The size of the newest snapshot, or 0 if there is none.
    pub snapshot_bytes: u64,
    /// The size of the store with the applied state.
    pub store_bytes: u64,
}

impl Consensus {
    /// The disk space that the replicated state needs on this node. Never waits for the disk.
    pub fn disk_usage(&self) -> DiskUsage {
        DiskUsage {
            log_bytes: self.inner.log.journal().bytes(),
            snapshot_bytes: self.inner.snapshots.bytes(),
            store_bytes: self.inner.state_machine.store_bytes(),
        }
    }
}

/// The index below which the leader sends no entries, because its snapshot is smaller. openraft
/// does not purge entries that it is sending, so a slow follower would let the leader's log grow.
#[derive(Debug, Clone, Default)]
pub(super) struct Cutoff(Arc<AtomicU64>);

impl Cutoff {
    /// True if a follower that lacks this entry gets the snapshot.
    pub(super) fn covers(&self, index: u64) -> bool {
        index < self.0.load(Ordering::Relaxed)
    }
}

/// The sizes that decide whether a snapshot is due, in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Sizes {
    snapshot: u64,
    /// The applied entries after the snapshot.
    new_entries: u64,
    /// The current size of the state.
    state: u64,
    /// The largest size of the state since the snapshot.
    state_peak: u64,
}

impl Sizes {
    /// True if the log has grown enough, or the state has lost half of its size. The threshold
    /// rises with the snapshot, so that snapshots write at most twice as much as the log.
    fn is_snapshot_due(self, settings: &Settings) -> bool {
        let threshold = |total: u64| settings.snapshot_after_bytes.max(total / 2);
        let shrunk_by = self.state_peak.saturating_sub(self.state);
        let has_log_grown = self.new_entries >= threshold(self.snapshot);
        let has_state_shrunk = shrunk_by >= threshold(self.state_peak);
        self.new_entries > 0 && (has_log_grown || has_state_shrunk)
    }
}

/// The measurements of the log that compaction needs.
struct LogExtent {
    /// The size of the applied entries after the snapshot.
    new_bytes: u64,
    /// The last entry to purge, if the log is too large.
    purge_upto: Option<u64>,
    /// The index for the [`Cutoff`].
    first_sent: u64,
}

/// Returns the index that follows an entry, or 0 if there is no entry.
fn index_after(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// Requests snapshots, purges and sweeps after changes. Returns only when Raft has stopped, with
/// `None`.
pub(super) async fn run(consensus: Consensus, cutoff: Cutoff) -> Option<()> {
    let inner = &*consensus.inner;
    let mut applied = inner.state_machine.applied();
    let mut seen_snapshot = inner.raft.metrics().borrow_watched().snapshot;
    let mut requested_purge = None;
    let mut state = 0;
    let mut state_peak = inner.snapshots.bytes();
    loop {
        let applied_index = *applied.borrow_and_update();
        let newest_snapshot = inner.raft.metrics().borrow_watched().snapshot;
        if newest_snapshot != seen_snapshot {
            // The snapshot may be older than the changes since the last round.
            seen_snapshot = newest_snapshot;
            state_peak = state;
        }
        state = consensus.state().bytes();
        state_peak = state_peak.max(state);

        let journal = inner.log.journal().clone();
        let kept_bytes = inner.settings.log_kept_bytes;
        let snapshot_bytes = inner.snapshots.bytes();
        // On a blocking thread, because the journal is locked while a write waits for the disk.
        let reading = blocking::run(move || {
            let snapshot_end = index_after(newest_snapshot.map(|id| id.index));
            let sent_bytes_max = kept_bytes.max(snapshot_bytes);
            LogExtent {
                new_bytes: journal.entry_bytes(snapshot_end, index_after(applied_index)),
                purge_upto: journal.last_index_to_purge(snapshot_end, kept_bytes),
                first_sent: index_after(journal.last_index_to_purge(snapshot_end, sent_bytes_max)),
            }
        });
        let log = reading.await.ok()?;

        if let Some(upto) = log.purge_upto
            && Some(upto) > requested_purge
        {
            requested_purge = Some(upto);
            inner.raft.trigger().purge_log(upto).await.ok()?;
        }
        // Raise the cutoff only after requesting the purge. Otherwise openraft would keep trying to
        // send the entries below the cutoff.
        cutoff.0.fetch_max(log.first_sent, Ordering::Relaxed);

        let sizes = Sizes {
            snapshot: snapshot_bytes,
            new_entries: log.new_bytes,
            state,
            state_peak,
        };
        let blocker = inner.state_machine.try_sweep().await.ok()?;
        let frees_files = sizes.new_entries > 0 && blocker == Some(SweepBlocker::OldSnapshot);
        let fills_store = sizes.new_entries > 0 && inner.state_machine.store_needs_snapshot();
        if sizes.is_snapshot_due(&inner.settings) || frees_files || fills_store {
            inner.raft.trigger().snapshot().await.ok()?;
            let wait = inner.raft.wait(Some(REQUEST_INTERVAL));
            // After a timeout, the next round repeats the request.
            let _ = wait
                .metrics(
                    move |metrics| metrics.snapshot != newest_snapshot,
                    "a new snapshot",
                )
                .await;
        } else {
            let chunks = inner.state_machine.chunks();
            tokio::select! {
                biased;
                changed = applied.changed() => changed.ok()?,
                () = chunks.unpinned(), if blocker == Some(SweepBlocker::Pin) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_when_the_log_has_grown_or_the_state_has_shrunk() {
        let settings = Settings {
            snapshot_after_bytes: 30,
            ..Settings::default()
        };
        for (snapshot, new_entries, state_peak, state, is_due) in [
            (0, 29, 0, 29, false),
            (0, 30, 0, 30, true),
            // A large state is not written again for each few changes.
            (1_000, 499, 1_000, 1_000, false),
            (1_000, 500, 1_000, 1_000, true),
            (1_000, 1, 1_000, 501, false),
            (1_000, 1, 1_000, 500, true),
            (20, 1, 20, 0, false),
            // The snapshot is up to date.
            (1_000, 0, 1_000, 0, false),
        ] {
            let sizes = Sizes {
                snapshot,
                new_entries,
                state,
                state_peak,
            };
            assert_eq!(sizes.is_snapshot_due(&settings), is_due, "{sizes:?}");
        }
    }
}
