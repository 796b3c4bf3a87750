//! In-flight fetches, and the requests that wait for them.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ahash::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{Key, entry::Entry};

/// The number of lock shards.
const SHARDS: usize = 16;

/// The state of a fetch that other requests wait for.
#[derive(Debug, Clone)]
pub(crate) enum Progress {
    /// The target has not answered yet.
    Waiting,
    /// The response will be stored. Its body can already be read.
    Found(Arc<Entry>),
    /// The target has failed, and this stale response may replace the error.
    Failed(Arc<Entry>),
    /// The response is only for the request that caused it.
    NotShared,
}

/// The fetches of a node.
#[derive(Debug, Default)]
pub(crate) struct Fetches {
    shards: [Mutex<HashMap<Key, watch::Receiver<Progress>, RandomState>>; SHARDS],
    hasher: RandomState,
    /// The number of requests that wait.
    waiting: AtomicUsize,
}

/// The role of a request when several requests need the same response.
#[derive(Debug)]
pub(crate) enum FetchRole {
    /// This request fetches the response.
    First(Fetch),
    /// Another request fetches it, and this request can wait for the result.
    Later(watch::Receiver<Progress>),
}

/// A fetch. When it is dropped, a waiting request takes over, or finds the stored response.
#[derive(Debug)]
pub(crate) struct Fetch {
    fetches: Arc<Fetches>,
    key: Key,
    progress: watch::Sender<Progress>,
}

impl Fetches {
    fn lock_shard(
        &self,
        key: &[u8],
    ) -> MutexGuard<'_, HashMap<Key, watch::Receiver<Progress>, RandomState>> {
        let shard = usize::try_from(self.hasher.hash_one(key) % SHARDS as u64).unwrap_or(0);
        self.shards[shard].lock()
    }

    /// Begins a fetch, or joins one.
    pub(crate) fn join(self: &Arc<Self>, key: &[u8]) -> FetchRole {
        let mut shard = self.lock_shard(key);
        if let Some(fetch) = shard.get(key) {
            return FetchRole::Later(fetch.clone());
        }
        let (progress, receiver) = watch::channel(Progress::Waiting);
        shard.insert(key.into(), receiver);
        FetchRole::First(Fetch {
            fetches: self.clone(),
            key: key.into(),
            progress,
        })
    }

    /// Returns a fetch that another request has begun.
    pub(crate) fn find(&self, key: &[u8]) -> Option<watch::Receiver<Progress>> {
        self.lock_shard(key).get(key).cloned()
    }

    /// Returns the number of requests that wait.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// Waits until the target has answered. Returns `None` if the fetch has ended before.
    pub(crate) async fn wait(
        self: Arc<Self>,
        mut fetch: watch::Receiver<Progress>,
    ) -> Option<Progress> {
        self.waiting.fetch_add(1, Relaxed);
        let _guard = WaiterGuard(&self);
        let result = fetch
            .wait_for(|progress| !matches!(progress, Progress::Waiting))
            .await;
        result.ok().map(|progress| progress.clone())
    }
}

/// Decrements the number of waiting requests, also if the wait is cancelled.
struct WaiterGuard<'f>(&'f Fetches);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

impl Fetch {
    /// Notifies the waiting requests of the state of the fetch.
    pub(crate) fn notify(&self, progress: Progress) {
        self.progress.send_replace(progress);
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.fetches.lock_shard(&self.key).remove(&self.key);
    }
}
