//! Measures disk operations while they run, because a disk can hang instead of failing
//! (docs/design/membership.md#faults-and-readiness).
//!
//! Each operation is *due* when the slowest working disk would have finished it. Its *delay* is the
//! time by which it exceeds that.
//!
//! This covers the log, the high-water mark, snapshots and the store, at 8 MB/s. An idle disk is
//! probed every 10 s. No disk operation blocks a worker of the runtime, so the node can still
//! report.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use journal::{Files, OpenFile};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::blocking;

/// The throughput of the slowest working disk, in bytes per second. An operation is only late after
/// the time that this disk would need for its bytes.
const BYTES_PER_SECOND_MIN: f64 = 8e6;
/// The size of an operation that moves no file content, such as a rename. It is due at once.
const NO_BYTES: usize = 0;

/// The kind of a disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    Sync,
}

#[derive(Debug, Clone)]
struct Operation {
    access: Access,
    path: Arc<Path>,
    /// From this time on, the operation is late.
    due: Instant,
}

#[derive(Debug, Default)]
struct Operations {
    pending: BTreeMap<u64, Operation>,
    /// The number of operations so far. It provides the keys of `pending`.
    started_count: u64,
    /// How late the last two syncs were, the newest first.
    sync_delays: [Duration; 2],
    /// The last sync, and when it ended.
    last_sync: Option<(Operation, Instant)>,
    /// The error of the last probe, which is a test write to an idle disk.
    failure: Option<String>,
}

/// The state of a disk at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskState {
    /// The delay of the most overdue running operation, or the smaller delay of the last two syncs,
    /// whichever is longer. So a single slow sync in the past does not count.
    pub(crate) delay: Duration,
    /// Like `delay`, but one slow sync counts too.
    pub(crate) worst_delay: Duration,
    /// The operation that `delay` refers to, such as `a sync of /data/high-water`.
    pub(crate) operation: String,
    /// The time since the last sync. Zero while an operation runs.
    pub(crate) idle_for: Duration,
    /// The error of the last probe.
    pub(crate) failure: Option<String>,
}

/// Tracks the operations on the disk of a node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskWatch(Arc<Mutex<Operations>>);

/// A running operation. It ends when this is dropped.
pub(crate) struct Pending<'a> {
    watch: &'a DiskWatch,
    number: u64,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let mut operations = self.watch.0.lock();
        let ended = operations.pending.remove(&self.number);
        if let Some(sync) = ended
            && sync.access == Access::Sync
        {
            let [previous_delay, _] = operations.sync_delays;
            operations.sync_delays = [sync.due.elapsed(), previous_delay];
            operations.last_sync = Some((sync, Instant::now()));
        }
    }
}

impl DiskWatch {
    /// Begins an operation that moves `bytes` bytes.
    pub(crate) fn begin(&self, access: Access, path: Arc<Path>, bytes: usize) -> Pending<'_> {
        let due = Instant::now() + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN);

        let mut operations = self.0.lock();
        operations.started_count += 1;
        let number = operations.started_count;
        operations
            .pending
            .insert(number, Operation { access, path, due });
        Pending {
            watch: self,
            number,
        }
    }

    /// Runs an operation that moves `bytes` bytes. If it hangs, the other tasks of the runtime
    /// continue, so that the node can still report it.
    pub(crate) fn run<T>(
        &self,
        access: Access,
        path: impl Into<Arc<Path>>,
        bytes: usize,
        work: impl FnOnce() -> T,
    ) -> T {
        blocking::in_place(|| {
            let _pending = self.begin(access, path.into(), bytes);
            work()
        })
    }

    /// Records the error of a probe, or with `None` its success.
    pub(crate) fn set_failure(&self, failure: Option<String>) {
        self.0.lock().failure = failure;
    }

    pub(crate) fn state(&self) -> DiskState {
        let operations = self.0.lock();
        let most_overdue = operations
            .pending
            .values()
            .min_by_key(|operation| operation.due);
        let running_delay =
            most_overdue.map_or(Duration::ZERO, |operation| operation.due.elapsed());

        let [last, previous] = operations.sync_delays;
        let sustained_delay = last.min(previous);
        let last_sync = operations.last_sync.as_ref();
        let operation = if running_delay >= sustained_delay {
            most_overdue
        } else {
            last_sync.map(|(sync, _)| sync)
        };

        DiskState {
            delay: running_delay.max(sustained_delay),
            worst_delay: running_delay.max(last).max(previous),
            operation: operation.map(Operation::describe).unwrap_or_default(),
            idle_for: match most_overdue {
                Some(_) => Duration::ZERO,
                // A disk that was never synced counts as idle for any length of time.
                None => last_sync.map_or(Duration::MAX, |(_, ended)| ended.elapsed()),
            },
            failure: operations.failure.clone(),
        }
    }
}

impl Operation {
    fn describe(&self) -> String {
        let access = match self.access {
            Access::Read => "a read of",
            Access::Write => "a write to",
            Access::Sync => "a sync of",
        };
        format!("{access} {}", self.path.display())
    }
}

/// Files whose operations a [`DiskWatch`] tracks.
#[derive(Debug)]
pub(crate) struct WatchedFiles<F> {
    pub(crate) files: F,
    pub(crate) watch: DiskWatch,
}

impl<F> WatchedFiles<F> {
    /// Tracks the operations on an open file. `unsynced` is the number of bytes that its first sync
    /// has to write.
    fn wrap(&self, file: Arc<dyn OpenFile>, path: &Path, unsynced: usize) -> Arc<dyn OpenFile> {
        Arc::new(WatchedFile {
            file,
            path: path.into(),
            watch: self.watch.clone(),
            unsynced: unsynced.into(),
        })
    }
}

impl<F: Files> Files for WatchedFiles<F> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        let file = self
            .watch
            .run(Access::Write, path, NO_BYTES, || self.files.create(path))?;
        Ok(self.wrap(file, path, 0))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        let file = self
            .watch
            .run(Access::Read, path, NO_BYTES, || self.files.open(path))?;
        // The whole file may have been written through another handle, and not synced yet.
        let length = self
            .watch
            .run(Access::Read, path, NO_BYTES, || file.length())?;
        Ok(self.wrap(file, path, usize::try_from(length).unwrap_or_default()))
    }

    fn exists(&self, path: &Path) -> bool {
        self.watch
            .run(Access::Read, path, NO_BYTES, || self.files.exists(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.watch
            .run(Access::Write, to, NO_BYTES, || self.files.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.watch
            .run(Access::Write, path, NO_BYTES, || self.files.remove(path))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.watch
            .run(Access::Read, folder, NO_BYTES, || self.files.list(folder))
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.watch.run(Access::Sync, folder, NO_BYTES, || {
            self.files.sync_folder(folder)
        })
    }

    fn free_space(&self, folder: &Path) -> io::Result<u64> {
        self.watch.run(Access::Read, folder, NO_BYTES, || {
            self.files.free_space(folder)
        })
    }
}

struct WatchedFile {
    file: Arc<dyn OpenFile>,
    path: Arc<Path>,
    watch: DiskWatch,
    /// The number of bytes that the next sync has to write.
    unsynced: AtomicUsize,
}

impl OpenFile for WatchedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = bytes.len();
        self.watch.run(Access::Read, self.path.clone(), length, || {
            self.file.read_at(bytes, offset)
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced.fetch_add(bytes.len(), Ordering::Relaxed);
        self.watch
            .run(Access::Write, self.path.clone(), bytes.len(), || {
                self.file.write_at(bytes, offset)
            })
    }

    fn sync(&self) -> io::Result<()> {
        let bytes = self.unsynced.swap(0, Ordering::Relaxed);
        self.watch
            .run(Access::Sync, self.path.clone(), bytes, || self.file.sync())
    }

    fn length(&self) -> io::Result<u64> {
        self.watch
            .run(Access::Read, self.path.clone(), NO_BYTES, || {
                self.file.length()
            })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn sync(watch: &DiskWatch, bytes: usize, seconds: u64) {
        let _pending = watch.begin(Access::Sync, Path::new("log").into(), bytes);
        advance(Duration::from_secs(seconds)).await;
    }

    fn delays(watch: &DiskWatch) -> (u64, u64) {
        (
            watch.state().delay.as_secs(),
            watch.state().worst_delay.as_secs(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn an_operation_counts_before_it_ends() {
        let watch = DiskWatch::default();
        let pending = watch.begin(Access::Write, Path::new("store").into(), 0);
        advance(Duration::from_secs(7)).await;
        sync(&watch, 0, 0).await;
        assert_eq!(
            (delays(&watch), watch.state().operation.as_str()),
            ((7, 7), "a write to store")
        );
        drop(pending);
        assert_eq!(delays(&watch), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_sync_or_a_large_one_is_not_a_slow_disk() {
        let watch = DiskWatch::default();
        sync(&watch, 800_000_000, 90).await;
        assert_eq!(delays(&watch), (0, 0));
        sync(&watch, 0, 9).await;
        assert_eq!(delays(&watch), (0, 9));
        sync(&watch, 0, 6).await;
        assert_eq!(
            (delays(&watch), watch.state().operation.as_str()),
            ((6, 9), "a sync of log")
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_an_operation_hangs() {
        let watch = DiskWatch::default();
        let (release, released) = std::sync::mpsc::channel();
        let hanging = tokio::spawn(async move {
            watch.run(Access::Write, Path::new("log"), 0, move || {
                tokio::spawn(async move { release.send(()) });
                released.recv()
            })
        });
        hanging.await.unwrap().unwrap();
    }
}
