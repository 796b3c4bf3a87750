//! The server: listeners, worker threads, and their shutdown.

mod admission;
mod connection;
mod handover;
mod handshake;
pub(crate) mod http1;
pub(crate) mod http2;
mod listeners;
mod stream;
pub(crate) mod tcp;
pub(crate) mod worker;

use std::{
    net::TcpListener,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::Duration,
};

use gateway_core::{
    message::error::Error,
    observe::{access, tap::Taps},
    support::{
        addresses::ConnectionsByAddress, cancellations::CancellationsByAddress, memory::Memory,
        socket, timer,
    },
};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    proxy::{
        services::{self, WorkerCounts},
        sinks::{self, webhook::Post},
    },
    server::{
        listeners::{Addresses, Listeners},
        worker::{Phase, Shared},
    },
    settings::Settings,
};

/// How long a stopped worker may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a server that ends waits for its access log, which may be blocked.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The workers' threads.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) addresses: Addresses,
    /// A descriptor of each listening socket, if the node can hold floating IPs.
    pub(crate) shared_listeners: Vec<TcpListener>,
    threads: Vec<JoinHandle<()>>,
    /// See [`Shared::ticks_due_ms`].
    ticks_due_ms: Arc<[AtomicU64]>,
    /// What the services of all workers share.
    pub(crate) shared: services::Shared,
    pub(crate) log_file: Option<Arc<access::LogFile>>,
    /// Requests to webhooks, for the sink thread.
    pub(crate) posts: mpsc::UnboundedSender<Post>,
    phase: watch::Sender<Phase>,
    /// Closed after all workers have exited and their last data has reached the sinks.
    ended: watch::Receiver<()>,
}

impl Server {
    /// Binds all listeners, then starts the workers. Each worker and the sink thread has its own
    /// counters.
    pub(crate) fn start(
        settings: Arc<Settings>,
        compiled: Arc<arc_swap::ArcSwap<gateway_routes::CompiledConfig>>,
        counts: &[WorkerCounts],
        sink_counts: WorkerCounts,
    ) -> Result<Self, Error> {
        let (addresses, listeners) = listeners::bind(&settings, counts.len())?;
        let shared_listeners = if settings.handovers.is_some() {
            duplicate_sockets(&listeners)?
        } else {
            Vec::new()
        };

        let (phase, phase_receiver) = watch::channel(Phase::Serve);
        // Nothing is sent on this channel. Each thread holds `running`, so it closes when all have
        // exited.
        let (running, ended) = watch::channel(());
        let running = Arc::new(running);

        let log = settings.access_log.as_ref().unwrap_or(&settings.route_log);
        let (access_log, log_file) = access::start(log)?;
        let taps = Arc::new(Taps::new(
            settings.access_log.is_some(),
            compiled.load().catalog.log_fields().to_vec(),
        ));
        // A limit of 0 means no limit.
        let by_address_max = settings.limits.connections_by_address_max;
        let by_address =
            (by_address_max > 0).then(|| Arc::new(ConnectionsByAddress::new(by_address_max)));

        let connections = admission::budget(settings.limits.connections_max);

        timer::refresh();
        let shared = Shared {
            ticks_due_ms: counts
                .iter()
                .map(|_| AtomicU64::new(timer::now().as_millis()))
                .collect(),
            has_io_uring: !settings.is_trial
                && choose_io_uring(settings.options.io_uring, counts.len())?,
            services: services::Shared {
                compiled,
                cancellations: Arc::new(CancellationsByAddress::new(
                    settings.limits.http2.resets_max.into(),
                )),
                access: access_log,
                taps,
                failures: Arc::default(),
                client: upstream::client::SharedState::new(&settings.limits),
                body_memory: Memory::new(settings.limits.body_memory),
                response_memory: Memory::new(settings.limits.body_memory),
                settings,
            },
            connections,
            addresses: by_address,
            phase: phase_receiver,
        };

        let (sink_guard, posts) =
            start_sinks(shared.services.clone(), sink_counts, running.clone())?;
        let mut threads = Vec::with_capacity(listeners.len());
        let workers = listeners.into_iter().zip(counts.iter().cloned());
        for (number, (listeners, counts)) in workers.enumerate() {
            let shared = shared.clone();
            let guards = (running.clone(), sink_guard.clone());
            let thread = spawn_thread(format!("gateway-{number}"), move || {
                let _guards = guards;
                if let Err(error) = worker::run(number, shared, counts, listeners) {
                    tracing::error!(%error, number, "a worker of the data plane has failed");
                }
            })?;
            threads.push(thread);
        }

        Ok(Self {
            addresses,
            shared_listeners,
            threads,
            ticks_due_ms: shared.ticks_due_ms,
            shared: shared.services,
            log_file,
            posts,
            phase,
            ended,
        })
    }

    /// Returns by how much the most overdue tick of a worker is late.
    pub(crate) fn longest_stall(&self) -> Duration {
        timer::refresh();
        let earliest_ms = self
            .ticks_due_ms
            .iter()
            .map(|due_ms| due_ms.load(Relaxed))
            .min();
        let Some(due_ms) = earliest_ms else {
            return Duration::ZERO;
        };
        Duration::from_millis(timer::now().as_millis().saturating_sub(due_ms))
    }

    /// Announces to clients that their connections will close soon. Requests are served as before.
    pub(crate) fn announce_end(&self) {
        self.phase.send_replace(Phase::Announce);
    }

    /// Closes the listeners, waits up to `grace` for requests to finish, and ends the threads.
    pub(crate) async fn drain(mut self, grace: Duration) {
        self.shared_listeners.clear();
        self.phase.send_replace(Phase::Drain);
        if !self.wait_for_workers(grace).await {
            self.phase.send_replace(Phase::Stop);
            self.wait_for_workers(STOP_TIMEOUT).await;
        }

        let access_log = self.shared.access.clone();
        let _ = tokio::task::spawn_blocking(move || access_log.flush(FLUSH_TIMEOUT)).await;
        // A stuck worker is not joined, because that would block the shutdown.
        for thread in self.threads.drain(..).filter(JoinHandle::is_finished) {
            if thread.join().is_err() {
                tracing::error!("a worker of the data plane has panicked");
            }
        }
    }

    /// Waits until all workers have exited. Returns `false` after a timeout.
    async fn wait_for_workers(&mut self, timeout: Duration) -> bool {
        // `changed` fails once all senders are dropped.
        let exited = async { while self.ended.changed().await.is_ok() {} };
        tokio::time::timeout(timeout, exited).await.is_ok()
    }
}

/// Returns a second descriptor for each listening socket of each worker.
fn duplicate_sockets(listeners: &[Listeners]) -> Result<Vec<TcpListener>, Error> {
    listeners
        .iter()
        .flatten()
        .map(|(socket, _)| socket.try_clone().map_err(Error::Worker))
        .collect()
}

fn spawn_thread(
    name: String,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, Error> {
    std::thread::Builder::new()
        .name(name)
        .stack_size(panics::STACK_BYTES)
        .spawn(run)
        .map_err(Error::Worker)
}

/// Returns whether workers use io_uring, and logs the choice. `None` uses it if it is available.
fn choose_io_uring(wanted: Option<bool>, workers: usize) -> Result<bool, Error> {
    if wanted == Some(false) {
        tracing::info!(workers, "using epoll alone: the setting io_uring is off");
        return Ok(false);
    }

    // Check on another thread: closing a ring interrupts a later system call there (EINTR).
    let checked = panics::with_stack(
        "io-uring-check",
        panics::STACK_BYTES,
        socket::check_io_uring,
    );
    match checked {
        Ok(()) => {
            tracing::info!(workers, "using io_uring");
            Ok(true)
        }
        Err(error) if wanted.is_some() => Err(Error::IoUring(error)),
        Err(error) => {
            tracing::info!(
                workers,
                %error,
                "using epoll alone: seccomp or sysctl forbids io_uring, or Linux is older than 6.1"
            );
            Ok(false)
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.phase.send_replace(Phase::Stop);
    }
}

/// Starts the thread that sends to sinks. It sends its last data after all workers have dropped the
/// returned guard, and then drops `running`. Also returns the channel for requests to webhooks.
fn start_sinks(
    shared: services::Shared,
    counts: WorkerCounts,
    running: Arc<watch::Sender<()>>,
) -> Result<(Arc<DropGuard>, mpsc::UnboundedSender<Post>), Error> {
    let (post_sender, post_receiver) = mpsc::unbounded_channel();
    let ending = CancellationToken::new();
    let sink_guard = ending.clone().drop_guard();
    spawn_thread("gateway-sinks".into(), move || {
        let _running = running;
        let number = shared.settings.worker_count();
        if let Err(error) = sinks::thread::run(number, shared, counts, ending, post_receiver) {
            tracing::error!(%error, "the thread that sends to sinks has failed");
        }
    })?;
    Ok((Arc::new(sink_guard), post_sender))
}
