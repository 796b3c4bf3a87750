//! The state machine for openraft. It writes each batch of log entries atomically to the store, and
//! then publishes the new state.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::{Stream, StreamExt};
use model::{Config, Purges, Usage, cluster::Cluster};
use openraft::{
    OptionalSend, RaftSnapshotBuilder, SnapshotMeta as RaftSnapshotMeta,
    storage::{EntryResponder, RaftStateMachine, Snapshot},
};
use tokio::sync::watch;

use crate::{
    Error,
    runtime::blocking,
    state::{
        APPLIED, SPACES, State,
        history::Unconfirmed,
        key,
        record::Step,
        types::{CommittedLeaderId, LogId, Membership, Response, SnapshotMeta, StoredMembership, Types},
        waiting::PendingConfirmation,
    },
    storage::{
        snapshot::{SnapshotFile, Snapshots},
        store::Store,
        sync::{MarkUpdate, SyncCounts, Syncer},
    },
};

/// Maximum number of log entries in one batch.
const BATCH_ENTRIES_MAX: usize = 256;
/// Maximum number of records of a snapshot in one batch.
const INSTALL_BATCH: usize = 4_096;

/// A handle to the state machine.
#[derive(Clone)]
pub(crate) struct StateMachine {
    store: Arc<dyn Store>,
    syncer: Syncer,
    snapshots: Snapshots,
    state: Arc<Mutex<State>>,
    /// Held while a snapshot is built or installed. Otherwise a snapshot that was started before an
    /// install could replace the newer, installed one.
    own_snapshot: Arc<tokio::sync::Mutex<()>>,
    config: watch::Sender<Arc<Config>>,
    cluster: watch::Sender<Arc<Cluster>>,
    usage: watch::Sender<Usage>,
    purges: watch::Sender<Purges>,
    applied: watch::Sender<Option<u64>>,
    waiting: watch::Sender<Option<PendingConfirmation>>,
}

type RaftSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotFile>;

fn meta(state: &State) -> SnapshotMeta {
    RaftSnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() }
}

impl StateMachine {
    pub(crate) fn new(store: Arc<dyn Store>, syncer: Syncer, snapshots: Snapshots, state: State) -> Self {
        Self {
            store,
            syncer,
            snapshots,
            own_snapshot: Arc::default(),
            config: watch::Sender::new(Arc::new(state.config.clone())),
            cluster: watch::Sender::new(state.cluster.clone()),
            usage: watch::Sender::new(state.usage.clone()),
            purges: watch::Sender::new(state.purges.clone()),
            applied: watch::Sender::new(state.applied.as_ref().map(|id| id.index)),
            waiting: watch::Sender::new(state.history.unconfirmed().map(PendingConfirmation::after_restart)),
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub(crate) fn config(&self) -> watch::Receiver<Arc<Config>> {
        self.config.subscribe()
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

    /// The change that awaits confirmation, with its deadline.
    pub(crate) fn waiting(&self) -> watch::Receiver<Option<PendingConfirmation>> {
        self.waiting.subscribe()
    }

    /// Returns this change with its deadline.
    pub(crate) fn waiting_for(&self, change: &Unconfirmed) -> PendingConfirmation {
        let waiting = self.waiting.borrow().clone();
        waiting
            .filter(|waiting| waiting.change == *change)
            .unwrap_or_else(|| PendingConfirmation::from_now(change.clone()))
    }

    /// Returns the outcome that is stored under this idempotency key, or an error if the key was
    /// used for a different request.
    pub(crate) fn outcome(&self, key: &str, fingerprint: u32) -> Option<Result<Response, Error>> {
        self.lock().outcome(key, fingerprint)
    }

    /// The state after the last log entry that is applied on this node.
    pub(crate) fn state(&self) -> State {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Publishes a state whose records are already in the store.
    async fn publish(&self, state: State) -> Result<(), Error> {
        // Clients must not see a revision that could be lost in a power failure.
        let applied = state.applied.as_ref().map(|id| id.index);
        self.syncer.wait(MarkUpdate::Applied(applied)).await?;
        let (config, cluster) = (Arc::new(state.config.clone()), state.cluster.clone());
        let (usage, purges) = (state.usage.clone(), state.purges.clone());
        let unconfirmed = state.history.unconfirmed().cloned();
        *self.lock() = state;
        self.waiting.send_if_modified(|old| {
            let differs = old.as_ref().map(|old| &old.change) != unconfirmed.as_ref();
            if differs {
                *old = unconfirmed.map(PendingConfirmation::from_now);
            }
            differs
        });
        replace(&self.cluster, cluster, |old, new| old == new);
        replace(&self.config, config, |old, new| {
            old.revision == new.revision && old.cluster_secrets == new.cluster_secrets
        });
        replace(&self.usage, usage, Usage::is_same);
        replace(&self.purges, purges, |old, new| old.newest() == new.newest());
        self.applied.send_replace(applied);
        Ok(())
    }

    /// Deletes the records of all other generations.
    pub(crate) fn delete_other_generations(store: &dyn Store, generation: u32) -> Result<(), Error> {
        for space in SPACES {
            let older = (key(space, 0, b""), key(space, generation, b""));
            let newer = (generation_end(space, generation), vec![space + 1]);
            for (from, to) in [older, newer] {
                loop {
                    let pairs = store.scan(&from, &to).take(INSTALL_BATCH);
                    let steps =
                        pairs.map(|pair| Ok(Step::Delete(pair?.0))).collect::<Result<Vec<_>, Error>>()?;
                    if steps.is_empty() {
                        break;
                    }
                    store.apply(steps)?;
                }
            }
        }
        Ok(())
    }

    /// Installs a snapshot: makes it the node's newest, writes its records next to the current
    /// ones, switches to them in one step, and then deletes the old ones. If the node restarts in
    /// between, it finds that the snapshot is newer than its store, and uses the snapshot.
    async fn install(&self, file: SnapshotFile) -> Result<(), Error> {
        // On a blocking thread, because a large snapshot takes a while.
        let (mut state, file) = blocking::run(move || file.read().map(|state| (state, file))).await??;
        let own_snapshot = self.own_snapshot.lock().await;
        self.snapshots.adopt(file)?;
        drop(own_snapshot);
        let old = self.lock().generation;
        state.generation = old.wrapping_add(1);
        Self::delete_other_generations(&*self.store, old)?;
        Self::fill(&*self.store, &state)?;
        let generation = state.generation;
        self.publish(state).await?;
        Self::delete_other_generations(&*self.store, generation)
    }

    /// Writes the records of a state with its generation, and in the last step makes this
    /// generation the current one.
    pub(crate) fn fill(store: &dyn Store, state: &State) -> Result<(), Error> {
        let mut steps = Vec::with_capacity(INSTALL_BATCH);
        state.records(|space, rest, payload| {
            steps.push(Step::set(key(space, state.generation, rest), Some(payload)));
            if steps.len() == INSTALL_BATCH {
                return store.apply(std::mem::take(&mut steps));
            }
            Ok::<_, Error>(())
        })?;
        store.apply(steps)?;
        store.apply(vec![state.applied_step()])
    }

    /// Reads the state from the store.
    pub(crate) fn load(store: &dyn Store) -> Result<State, Error> {
        use crate::state::record::{self, AppliedRecord};
        let Some(applied) = store.get(APPLIED)? else { return Ok(State::default()) };
        let bad = |location: &str, error| Error::bad_record(store.file(), location, error);
        let applied: AppliedRecord =
            record::open_message(APPLIED, &applied).map_err(|error| bad("the applied record", error))?;
        let generation = applied.generation;
        let mut state = State::begin(applied).map_err(|error| bad("the applied record", error))?;
        for space in SPACES {
            for pair in store.scan(&key(space, generation, b""), &generation_end(space, generation)) {
                let (key, value) = pair?;
                let location = || format!("record {}", String::from_utf8_lossy(&key[5..]));
                let payload = record::open(&key, &value).map_err(|error| bad(&location(), error))?;
                state.load(space, &key[5..], payload).map_err(|error| bad(&location(), error))?;
            }
        }
        Ok(state)
    }
}

/// Replaces the value of a channel. Wakes the receivers only if the new value differs.
fn replace<T>(channel: &watch::Sender<T>, new: T, is_same: impl FnOnce(&T, &T) -> bool) {
    channel.send_if_modified(|value| !is_same(&std::mem::replace(value, new), value));
}

/// Returns the first key after the records of this generation.
fn generation_end(space: u8, generation: u32) -> Vec<u8> {
    generation.checked_add(1).map_or(vec![space + 1], |next| key(space, next, b""))
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let _own_snapshot = self.own_snapshot.lock().await;
        let state = self.lock().clone();
        let snapshots = self.snapshots.clone();
        let meta = meta(&state);
        let snapshot = blocking::run(move || snapshots.write(&state)).await??;
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.lock();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.ready_chunks(BATCH_ENTRIES_MAX);
        while let Some(chunk) = entries.next().await {
            let mut state = self.lock().clone();
            let mut steps = Vec::new();
            let mut answers = Vec::with_capacity(chunk.len());
            for item in chunk {
                let (entry, responder) = item?;
                let response = state.apply(&entry, &mut steps);
                answers.extend(responder.map(|responder| (responder, response)));
            }
            steps.push(state.applied_step());
            self.store.apply(steps)?;
            self.publish(state).await?;
            for (responder, response) in answers {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        Ok(self.install(snapshot).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let Some(file) = self.snapshots.current() else { return Ok(None) };
        // The snapshot is checked, but not kept in memory. openraft requests it at every start, and
        // a second copy of the state would double the memory.
        match blocking::run(move || file.check().map(|state| (state, file))).await? {
            Ok((state, file)) => Ok(Some(Snapshot { meta: meta(&state), snapshot: file })),
            // This node has the complete state, and the log may lack entries that only a snapshot
            // covers. So it writes a new snapshot.
            Err(error @ Error::Storage { .. }) => {
                tracing::error!(%error, "the snapshot of this node is damaged. It is written again from the current state");
                Ok(Some(self.build_snapshot().await?))
            }
            Err(error) => Err(error.into()),
        }
    }
}
