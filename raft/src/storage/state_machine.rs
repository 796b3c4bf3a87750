//! The state machine for openraft. It applies a batch of log entries, publishes the new state, and
//! then writes the remaining changes to the store.

use std::{io, sync::Arc};

use futures::{Stream, StreamExt};
use model::{Config, Purges, Usage, cluster::Cluster};
use openraft::{
    OptionalSend, RaftSnapshotBuilder, SnapshotMeta as RaftSnapshotMeta,
    storage::{EntryResponder, RaftStateMachine, Snapshot},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    Error,
    runtime::blocking,
    state::{
        State,
        history::{Past, Unconfirmed},
        record::Step,
        types::{
            CommittedLeaderId, Entry, LogId, Membership, Response, SnapshotMeta, StoredMembership,
            Types,
        },
        waiting::PendingConfirmation,
    },
    storage::{
        chunks::{ChunkStore, SweepBlocker},
        snapshot::{SnapshotFile, Snapshots},
        store::writer::StoreWriter,
        sync::{MarkUpdate, SyncCounts, Syncer},
    },
};

/// Maximum number of log entries in one batch.
const BATCH_ENTRIES_MAX: usize = 256;

/// A handle to the state machine.
#[derive(Clone)]
pub(crate) struct StateMachine {
    store: Arc<StoreWriter>,
    syncer: Syncer,
    snapshots: Snapshots,
    chunks: Arc<ChunkStore>,
    state: Arc<Mutex<State>>,
    /// Held while a snapshot is built or installed. Otherwise a snapshot that was started before an
    /// install could replace the newer, installed one.
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,

    // Each part of the state has its own channel, so that a subscriber wakes only for its part.
    config: watch::Sender<Arc<Config>>,
    past: watch::Sender<Past>,
    cluster: watch::Sender<Arc<Cluster>>,
    usage: watch::Sender<Usage>,
    purges: watch::Sender<Purges>,
    applied: watch::Sender<Option<u64>>,
    waiting: watch::Sender<Option<PendingConfirmation>>,
}

type RaftSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotFile>;

fn snapshot_meta(state: &State) -> SnapshotMeta {
    RaftSnapshotMeta {
        last_log_id: state.applied,
        last_membership: state.membership.clone(),
    }
}

impl StateMachine {
    pub(crate) fn new(
        store: StoreWriter,
        syncer: Syncer,
        snapshots: Snapshots,
        chunks: Arc<ChunkStore>,
        state: State,
    ) -> Self {
        let unconfirmed = state.history.unconfirmed();
        let waiting = unconfirmed.map(PendingConfirmation::after_restart);
        Self {
            store: Arc::new(store),
            syncer,
            snapshots,
            chunks,
            snapshot_lock: Arc::default(),
            config: watch::Sender::new(Arc::new(state.config.clone())),
            past: watch::Sender::new(state.past()),
            cluster: watch::Sender::new(state.cluster.clone()),
            usage: watch::Sender::new(state.usage.clone()),
            purges: watch::Sender::new(state.purges.clone()),
            applied: watch::Sender::new(state.applied.as_ref().map(|id| id.index)),
            waiting: watch::Sender::new(waiting),
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub(crate) fn chunks(&self) -> &Arc<ChunkStore> {
        &self.chunks
    }

    pub(crate) fn config(&self) -> watch::Receiver<Arc<Config>> {
        self.config.subscribe()
    }

    pub(crate) fn past(&self) -> watch::Receiver<Past> {
        self.past.subscribe()
    }

    pub(crate) fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.cluster.subscribe()
    }

    pub(crate) fn usage(&self) -> watch::Receiver<Usage> {
        self.usage.subscribe()
    }

    pub(crate) fn purges(&self) -> watch::Receiver<Purges> {
        self.purges.subscribe()
    }

    /// The index of the last entry that is applied and published.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    /// Returns the disk sync counters.
    pub(crate) fn syncs(&self) -> SyncCounts {
        self.syncer.counts()
    }

    /// The size of the store on the disk.
    pub(crate) fn store_bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// True if a large change reaches the store only with the next snapshot.
    pub(crate) fn store_needs_snapshot(&self) -> bool {
        self.store.needs_snapshot()
    }

    /// The change that awaits confirmation, with its deadline.
    pub(crate) fn waiting(&self) -> watch::Receiver<Option<PendingConfirmation>> {
        self.waiting.subscribe()
    }

    /// Returns this change with its deadline.
    pub(crate) fn waiting_for(&self, change: &Unconfirmed) -> PendingConfirmation {
        PendingConfirmation::update(self.waiting.borrow().as_ref(), change.clone())
    }

    /// Returns the outcome that is stored under this idempotency key, or an error if the key was
    /// used for a different request.
    pub(crate) fn outcome(&self, key: &str, fingerprint: u32) -> Option<Result<Response, Error>> {
        self.state.lock().outcome(key, fingerprint)
    }

    /// The state after the last log entry that is applied on this node.
    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Replaces the state in memory, without storing or publishing it.
    #[cfg(test)]
    pub(crate) fn set_state(&self, state: State) {
        *self.state.lock() = state;
    }

    /// Durably records that this state is applied, and then publishes it to all subscribers. The
    /// next start must be able to load or rebuild the state.
    async fn publish(&self, state: State) -> Result<(), Error> {
        // Clients must not see a revision that could be lost in a power failure.
        let applied = state.applied.as_ref().map(|id| id.index);
        self.syncer.wait(MarkUpdate::Applied(applied)).await?;

        let config = Arc::new(state.config.clone());
        let cluster = state.cluster.clone();
        let usage = state.usage.clone();
        let purges = state.purges.clone();
        let unconfirmed = state.history.unconfirmed().cloned();
        let past = state.past();
        *self.state.lock() = state;

        self.publish_unconfirmed(unconfirmed);
        publish_if_changed(&self.cluster, cluster, |old, new| old == new);
        publish_if_changed(&self.config, config, |old, new| is_same_config(old, new));
        publish_if_changed(&self.past, past, |old, new| {
            is_same_config(&old.config, &new.config)
                && old.history.unconfirmed() == new.history.unconfirmed()
        });
        publish_if_changed(&self.usage, usage, Usage::is_same);
        publish_if_changed(&self.purges, purges, |old, new| {
            old.newest() == new.newest()
        });

        // The index comes last, so that a task that waits for it sees the new values.
        self.applied.send_replace(applied);
        Ok(())
    }

    /// Publishes the change that awaits confirmation, if it differs from the published one.
    fn publish_unconfirmed(&self, unconfirmed: Option<Unconfirmed>) {
        self.waiting.send_if_modified(|waiting| {
            let published = waiting.as_ref().map(|waiting| &waiting.change);
            if published == unconfirmed.as_ref() {
                return false;
            }
            *waiting =
                unconfirmed.map(|change| PendingConfirmation::update(waiting.as_ref(), change));
            true
        });
    }

    /// Installs a snapshot: makes it the node's newest, publishes its state, and replaces the
    /// store. If the node restarts in between, it finds that the snapshot is newer than its store,
    /// and uses the snapshot.
    async fn install(&self, file: SnapshotFile) -> Result<(), Error> {
        // On a blocking thread, because a large snapshot takes a while.
        let chunks = self.chunks.clone();
        let reading = move || {
            let mut state = file.read()?;
            // The leader has sent the chunks before the snapshot.
            chunks.sync_for(&state)?;
            state.config.contents.set_disk(chunks);
            Ok::<_, Error>((state, file))
        };
        let (state, file) = blocking::run(reading).await??;

        let _snapshot_guard = self.snapshot_lock.lock().await;
        self.snapshots.adopt(file)?;
        self.chunks
            .mark_outdated(state.applied.map_or(0, |id| id.index));
        self.publish(state.clone()).await?;
        // The leader may have lacked chunks.
        self.chunks.request_check();

        let store = self.store.clone();
        let chunks = self.chunks.clone();
        blocking::run(move || {
            chunks.sweep(&state, &state);
            store.replace(&state)
        })
        .await?
    }

    /// Deletes useless chunks if a sweep is due, or returns what prevents that.
    pub(crate) async fn try_sweep(&self) -> Result<Option<SweepBlocker>, Error> {
        // A node without a state may have the chunks of a snapshot that is still to come.
        if self.applied.borrow().is_none() || !self.chunks.is_sweep_due() {
            return Ok(None);
        }

        let _snapshot_guard = self.snapshot_lock.lock().await;
        let state = self.state();
        let chunks = self.chunks.clone();
        let snapshots = self.snapshots.clone();
        blocking::run(move || chunks.try_sweep(&state, || snapshots.last() == state.applied)).await
    }
}

/// The result of applying a batch of log entries.
struct AppliedBatch {
    state: State,
    /// One response for each entry.
    responses: Vec<Response>,
    /// The steps that are not in the store yet.
    steps: Vec<Step>,
}

/// Applies entries to `state`, and writes full batches to the store.
fn apply_entries(
    mut state: State,
    entries: Vec<Entry>,
    store: &StoreWriter,
    chunks: &ChunkStore,
) -> Result<AppliedBatch, Error> {
    let mut steps = Vec::new();
    let mut responses = Vec::with_capacity(entries.len());
    for entry in entries {
        // Write only between entries, so that the store always matches an applied index.
        if store.is_batch_full(&steps) {
            store.write(std::mem::take(&mut steps), &state)?;
        }
        responses.push(chunks.apply(&mut state, &entry, &mut steps)?);
    }
    // Compaction looks for a backlog when the state is published.
    if store.is_large(&steps) {
        store.write(std::mem::take(&mut steps), &state)?;
    }
    Ok(AppliedBatch {
        state,
        responses,
        steps,
    })
}

/// Compares the revision, and the parts of a config that change without a new revision.
fn is_same_config(old: &Config, new: &Config) -> bool {
    old.revision == new.revision
        && old.cluster_secrets == new.cluster_secrets
        && old.switches == new.switches
        && old.leases == new.leases
        && old.canaries == new.canaries
}

/// Replaces the value of a channel. Wakes the receivers only if the new value differs.
fn publish_if_changed<T>(channel: &watch::Sender<T>, new: T, is_same: impl FnOnce(&T, &T) -> bool) {
    channel.send_if_modified(|value| {
        let old = std::mem::replace(value, new);
        !is_same(&old, value)
    });
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let _snapshot_guard = self.snapshot_lock.lock().await;
        let state = self.state.lock().clone();
        let snapshots = self.snapshots.clone();
        let meta = snapshot_meta(&state);
        let machine = self.clone();
        let writing = move || {
            machine.chunks.sync_for(&state)?;
            let snapshot = snapshots.write(&state)?;
            machine.chunks.sweep(&state, &machine.state());
            Ok::<_, Error>(snapshot)
        };
        let snapshot = blocking::run(writing).await??;

        // The size of the snapshot shows how much of the store is live data.
        let store = self.store.clone();
        let snapshot_bytes = self.snapshots.bytes();
        blocking::run(move || {
            store.shrink(snapshot_bytes)?;
            store.write_deferred()
        })
        .await??;
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.state.lock();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.ready_chunks(BATCH_ENTRIES_MAX);
        while let Some(chunk) = entries.next().await {
            let chunk = chunk.into_iter().collect::<Result<Vec<_>, _>>()?;
            let (batch, responders): (Vec<_>, Vec<_>) = chunk.into_iter().unzip();

            // On a blocking thread, because a large change takes seconds.
            let state = self.state();
            let store = self.store.clone();
            let chunks = self.chunks.clone();
            let AppliedBatch {
                state,
                responses,
                steps,
            } = blocking::run(move || apply_entries(state, batch, &store, &chunks)).await??;

            self.publish(state.clone()).await?;
            for (responder, response) in responders.into_iter().zip(responses) {
                // Only entries that this node has proposed have a responder.
                if let Some(responder) = responder {
                    responder.send(response);
                }
            }

            // Clients don't wait for the store, which is only a copy.
            let store = self.store.clone();
            blocking::run(move || store.write(steps, &state)).await??;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        Ok(self.install(snapshot).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let Some(file) = self.snapshots.current() else {
            return Ok(None);
        };
        // The snapshot is checked, but not kept in memory. openraft requests it at every start and
        // before each attempt to send it, and a second copy of the state would double the memory.
        match blocking::run(move || file.check().map(|state| (state, file))).await? {
            Ok((state, file)) => Ok(Some(Snapshot {
                meta: snapshot_meta(&state),
                snapshot: file,
            })),
            // This node has the complete state, and the log may lack entries that only a snapshot
            // covers. So it writes a new snapshot.
            Err(error @ Error::Storage { .. }) => {
                tracing::error!(
                    %error,
                    "the snapshot of this node is damaged. It is written again from the current \
                     state"
                );
                Ok(Some(self.build_snapshot().await?))
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{Name, config::Secrets, lease::Lease};

    use super::*;

    #[test]
    fn new_secrets_drains_and_leases_are_published_without_a_revision() {
        let name = Name::new("a").unwrap();
        let lease = Lease {
            ttl: model::lease::TTL_DEFAULT,
            is_held: false,
        };
        let old = Config::default();
        let mut configs = [(); 3].map(|()| old.clone());
        assert!(is_same_config(&old, &configs[0]));

        configs[0].cluster_secrets = Some(Arc::new(Secrets::single([1; 32])));
        configs[1]
            .switches
            .drains
            .insert(name.clone(), "10.0.0.1:80".into());
        configs[2]
            .leases
            .insert(name, "10.0.0.1:80".parse().unwrap(), lease);
        assert!(configs.iter().all(|new| !is_same_config(&old, new)));
    }
}
