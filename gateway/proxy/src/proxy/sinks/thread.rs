//! The thread that sends to all sinks. It starts and ends a task for each sink of the config.

use std::{collections::BTreeMap, io, rc::Rc, sync::Arc, time::Duration};

use gateway_core::support::timer;
use gateway_routes::CompiledConfig;
use journal::DataDir;
use model::{Kind, Name, Revision};
use tokio::{runtime::LocalOptions, sync::mpsc, task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{QUIET_TICK, disk, sender::Sender, webhook::Post};
use crate::proxy::services::{Services, Shared, WorkerCounts};

/// The polling interval while no sink is configured.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How long a stopping node waits for its sinks to flush.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the thread looks for the spools of sinks that were deleted while the node was down.
const CLEANING_INTERVAL: Duration = Duration::from_secs(600);

/// Runs on this thread until `shutdown` is cancelled, and then flushes the queues. The thread
/// counts as the worker `worker_index`. It also sends the requests that arrive in `webhook_posts`.
pub(crate) fn run(
    worker_index: usize,
    shared: Shared,
    counts: WorkerCounts,
    shutdown: CancellationToken,
    webhook_posts: mpsc::UnboundedReceiver<Post>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())?;
    let log = shared.settings.log.as_ref();
    let _log_guard = log.map(tracing::dispatcher::set_default);

    runtime.block_on(async move {
        timer::refresh();
        // A trial has the data directory of the real gateway, but none of its sinks.
        let spools = match &shared.settings.data {
            Some(data) if !shared.settings.is_trial => Some(data.subdirectory("spools")),
            _ => None,
        };
        let senders = Senders {
            services: Services::new(worker_index, shared, counts),
            spools,
            shutdown,
            webhook_posts,
            by_sink: BTreeMap::new(),
            cleaned_at: Instant::now(),
        };
        senders.run().await;
    });
    Ok(())
}

/// The sender of one sink, and the task that runs it.
struct RunningSender {
    sender: Rc<Sender>,
    task: JoinHandle<()>,
}

struct Senders {
    services: Rc<Services>,
    /// The directory with a spool for each sink.
    spools: Option<DataDir>,
    shutdown: CancellationToken,
    webhook_posts: mpsc::UnboundedReceiver<Post>,
    by_sink: BTreeMap<Name, RunningSender>,
    /// When orphaned spools were last removed, or else when the thread started.
    cleaned_at: Instant,
}

impl Senders {
    async fn run(mut self) {
        let mut shutdown_deadline = None;
        loop {
            let is_shutting_down = self.shutdown.is_cancelled();
            self.maintain_services();
            self.reconcile();

            if is_shutting_down {
                let deadline =
                    *shutdown_deadline.get_or_insert_with(|| Instant::now() + SHUTDOWN_TIMEOUT);
                if Instant::now() >= deadline || self.have_all_finished() {
                    return;
                }
                tokio::time::sleep(timer::TICK).await;
            } else {
                let tick = self.tick_interval();
                tokio::select! {
                    _ = tokio::time::timeout(tick, self.shutdown.cancelled()) => {}
                    Some(post) = self.webhook_posts.recv() => {
                        tokio::task::spawn_local(post.run(self.services.clone()));
                    }
                }
            }
        }
    }

    /// Advances this thread's clock and deadlines, sweeps its pools, and flushes its counts.
    fn maintain_services(&self) {
        timer::refresh();
        self.services.deadlines.tick();
        self.services.client.pools.sweep(timer::now());
        self.services.client.traffic.flush();
    }

    /// Brings the senders and their spools in line with the current compiled config.
    fn reconcile(&mut self) {
        let compiled = self.services.compiled_config();
        let has_deleted = self.sync_with(&compiled);
        if has_deleted || self.cleaned_at.elapsed() >= CLEANING_INTERVAL {
            self.remove_orphaned_spools(&compiled);
            self.cleaned_at = Instant::now();
        }
    }

    fn have_all_finished(&self) -> bool {
        self.by_sink
            .values()
            .all(|running| running.task.is_finished())
    }

    fn tick_interval(&self) -> Duration {
        if !self.services.deadlines.is_empty() {
            timer::TICK
        } else if self.by_sink.is_empty() {
            IDLE_TICK
        } else {
            QUIET_TICK
        }
    }

    /// Starts, updates and stops senders to match the compiled config. Returns true if a sink was
    /// deleted.
    fn sync_with(&mut self, compiled: &CompiledConfig) -> bool {
        for sink in &*compiled.sinks.queued {
            if let Some(running) = self.by_sink.get(&sink.name) {
                running.sender.sync_with(sink);
                continue;
            }

            let directory = self
                .spools
                .as_ref()
                .map(|spools| spools.subdirectory(sink.name.as_str()));
            let sender = Rc::new(Sender::new(
                self.services.clone(),
                Arc::clone(sink),
                directory,
                self.shutdown.clone(),
            ));
            let sending = sender.clone();
            let task = tokio::task::spawn_local(panics::restart(move || sending.clone().run()));
            self.by_sink
                .insert(sink.name.clone(), RunningSender { sender, task });
        }

        let before = self.by_sink.len();
        let exists = |name: &Name| compiled.sinks.queued.iter().any(|sink| sink.name == *name);
        for (_, removed) in self.by_sink.extract_if(.., |name, _| !exists(name)) {
            removed.task.abort();
        }
        self.by_sink.len() < before
    }

    /// Deletes the spools of sinks that no longer exist, in the background.
    fn remove_orphaned_spools(&self, compiled: &CompiledConfig) {
        // Without a revision, the node has no config that it can use, and does not know its sinks.
        if compiled.revision() > Revision::default()
            && let Some(spools) = self.spools.clone()
        {
            // A closed sink keeps its records until it is corrected.
            let closed = compiled.closed_objects().into_keys();
            let closed_sinks =
                closed.filter_map(|(kind, name)| (kind == Kind::Sink).then_some(name));
            let sinks: Vec<Name> = self.by_sink.keys().cloned().chain(closed_sinks).collect();
            tokio::task::spawn_blocking(move || disk::remove_orphaned_spools(&spools, &sinks));
        }
    }
}
