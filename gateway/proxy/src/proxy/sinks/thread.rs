//! The thread that sends to all sinks. It starts and ends a task for each sink of the config.

use std::{collections::BTreeMap, io, rc::Rc, sync::Arc, time::Duration};

use gateway_core::support::timer;
use journal::DataDir;
use model::{Name, Revision};
use tokio::{runtime::LocalOptions, sync::mpsc, task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{QUIET_TICK, disk, sender::Sender, webhook::Post};
use crate::{
    plan::Plan,
    proxy::services::{Services, Shared, WorkerCounts},
};

/// The polling interval while no sink is configured.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How long a stopping node waits for its sinks to flush.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the thread looks for the spools of sinks that were deleted while the node was down.
const CLEANING_INTERVAL: Duration = Duration::from_secs(600);

/// Runs on this thread until `ending` is cancelled, and then flushes the queues. The thread counts
/// as the worker with this number.
pub(crate) fn run(
    number: usize,
    shared: Shared,
    counts: WorkerCounts,
    ending: CancellationToken,
    posts: mpsc::UnboundedReceiver<Post>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())?;
    let _log = shared
        .settings
        .log
        .as_ref()
        .map(tracing::dispatcher::set_default);
    runtime.block_on(async move {
        timer::refresh();
        // A trial has the data directory of the real gateway, but none of its sinks.
        let data = shared
            .settings
            .data
            .as_ref()
            .filter(|_| !shared.settings.is_trial);
        let spools = data.map(|data| data.subdirectory("spools"));
        let services = Services::new(number, shared, counts);
        Senders {
            services,
            spools,
            ending,
            posts,
            all: BTreeMap::new(),
        }
        .run()
        .await;
    });
    Ok(())
}

struct Senders {
    services: Rc<Services>,
    /// The directory with a spool for each sink.
    spools: Option<DataDir>,
    ending: CancellationToken,
    posts: mpsc::UnboundedReceiver<Post>,
    all: BTreeMap<Name, (Rc<Sender>, JoinHandle<()>)>,
}

impl Senders {
    async fn run(mut self) {
        let mut last_end = None;
        let mut cleaned_at = Instant::now();
        loop {
            let is_ending = self.ending.is_cancelled();
            timer::refresh();
            self.services.deadlines.tick();
            self.services.client.pools.sweep(timer::now());
            self.services.client.traffic.flush();

            let plan = self.services.plan();
            if self.sync_with(&plan) || cleaned_at.elapsed() >= CLEANING_INTERVAL {
                self.clean(&plan);
                cleaned_at = Instant::now();
            }
            drop(plan);
            if is_ending {
                let end = *last_end.get_or_insert_with(|| Instant::now() + SHUTDOWN_TIMEOUT);
                if Instant::now() >= end || self.all.values().all(|(_, task)| task.is_finished()) {
                    return;
                }
                tokio::time::sleep(timer::TICK).await;
            } else {
                let tick = match (self.all.is_empty(), self.services.deadlines.is_empty()) {
                    (true, true) => IDLE_TICK,
                    (false, true) => QUIET_TICK,
                    (_, false) => timer::TICK,
                };
                tokio::select! {
                    _ = tokio::time::timeout(tick, self.ending.cancelled()) => {}
                    Some(post) = self.posts.recv() => {
                        tokio::task::spawn_local(post.run(self.services.clone()));
                    }
                }
            }
        }
    }

    /// Starts, updates and stops senders to match the Plan. Returns true if a sink was deleted.
    fn sync_with(&mut self, plan: &Plan) -> bool {
        for sink in &*plan.sinks.all {
            if let Some((sender, _)) = self.all.get(&sink.name) {
                sender.sync_with(sink);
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
                self.ending.clone(),
            ));
            let sending = sender.clone();
            let task = tokio::task::spawn_local(panics::restart(move || sending.clone().run()));
            self.all.insert(sink.name.clone(), (sender, task));
        }

        let before = self.all.len();
        self.all.retain(|name, (_, task)| {
            let exists = plan.sinks.all.iter().any(|sink| sink.name == *name);
            if !exists {
                task.abort();
            }
            exists
        });
        self.all.len() < before
    }

    /// Deletes the spools of sinks that no longer exist, in the background.
    fn clean(&self, plan: &Plan) {
        // Without a revision, the node has no config that it can use, and does not know its sinks.
        if let Some(spools) = self
            .spools
            .clone()
            .filter(|_| plan.revision() > Revision::default())
        {
            let sinks: Vec<Name> = self.all.keys().cloned().collect();
            tokio::task::spawn_blocking(move || disk::remove_orphaned_spools(&spools, &sinks));
        }
    }
}
