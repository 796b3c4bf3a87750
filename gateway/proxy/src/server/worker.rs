//! A worker: a thread with its own runtime, listeners and connections. Workers share as little as
//! possible.
//!
//! A connection passes `accept`, `admit`, `serve` and `spawn_connection`. Its task then runs in
//! `connection.rs`, or in `tcp.rs` if it may be passed through.

use std::{
    cell::Cell,
    io,
    net::{IpAddr, SocketAddr},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use base::{
    budget::{Permit, ResourceBudget},
    log_limit::LogLimit,
};
use futures::FutureExt;
use gateway_core::{
    client::{connection::Connection, proxy_protocol},
    support::{
        addresses::{ConnectionSlot, ConnectionsByAddress},
        helper,
        limits::Limit,
        socket, task, timer,
    },
};
use gateway_routes::CompiledConfig;
use model::tcp_route::PROXY_TLS;
use panics::Operation;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::LocalOptions,
    sync::{Notify, watch},
    task::JoinHandle,
};
use upstream::health::active;

use crate::{
    proxy::services::{self, Services, WorkerCounts},
    server::{
        admission::{Connections, OpenConnection},
        connection,
        handover::LocalConnections,
        listeners::{BACKLOG, ListenerKind, Listeners},
        tcp,
    },
};

/// The number of ticks between sweeps of connections and pools.
const TICKS_PER_SWEEP: u32 = 10;
/// With this many responses in a tick, the access log and the samples wait for the next sweep.
const BUSY_RESPONSES: u64 = 3;
/// The number of tasks that tokio runs before it checks for I/O events. This is tokio's default,
/// with which the benchmarks were made.
const EVENT_INTERVAL: u32 = 61;
/// The backoff after a connection could not be accepted, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The minimum time between two warnings that `connections_max` is reached.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// State that all workers share.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) services: services::Shared,
    /// Counts the client connections of all workers.
    pub(crate) connections: Arc<ResourceBudget>,
    /// The number of connections of each client address, if it is limited.
    pub(crate) addresses: Option<Arc<ConnectionsByAddress>>,
    /// When the next tick of each worker is due, by [`timer::now`].
    pub(crate) ticks_due_ms: Arc<[AtomicU64]>,
    /// True if the batches of writes are submitted with io_uring.
    pub(crate) has_io_uring: bool,
    /// The phase of the shutdown.
    pub(crate) phase: watch::Receiver<Phase>,
}

/// The phases of the shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Accept connections and serve requests.
    Serve,
    /// Keep accepting connections and serving requests, but announce that connections will close.
    Announce,
    /// Accept no more connections, and finish the requests in flight.
    Drain,
    /// End now, even with requests in flight.
    Stop,
}

impl Phase {
    /// True if the worker accepts no more connections.
    fn is_ending(self) -> bool {
        matches!(self, Self::Drain | Self::Stop)
    }
}

/// Warns that the node closes new connections, at most once per [`WARNING_INTERVAL`].
fn warn_about_refused_connections(connections_max: usize) {
    static LIMIT: LogLimit = LogLimit::new(1, WARNING_INTERVAL);
    if LIMIT.admit() {
        tracing::warn!(
            connections_max,
            "new connections are closed, because the node has reached connections_max or its \
             limit of open files. Raise the limit, or add nodes"
        );
    }
}

/// The listener that accepted a connection.
#[derive(Debug, Clone)]
struct ListenerInfo {
    kind: ListenerKind,
    port: u16,
}

/// A worker: one thread, its listeners, and the client connections that it has accepted.
struct Worker {
    services: Rc<Services>,
    connections: Connections,
    /// `None` if the node holds no floating IPs.
    local_connections: Option<LocalConnections>,
    next_connection_id: Cell<u64>,
    /// How often the node had run out of file descriptors at the last sweep.
    descriptor_shortages: Cell<usize>,
    /// Notified when a connection is added or removed.
    connections_changed: Notify,
    shared: Shared,
}

impl Worker {
    fn new(worker_index: usize, shared: Shared, counts: WorkerCounts) -> Self {
        let handovers = shared.services.settings.handovers.clone();
        Self {
            services: Services::new(worker_index, shared.services.clone(), counts),
            connections: Connections::new(shared.connections.clone()),
            local_connections: handovers.map(LocalConnections::new),
            next_connection_id: Cell::new(0),
            descriptor_shortages: Cell::new(0),
            connections_changed: Notify::new(),
            shared,
        }
    }

    fn is_empty(&self) -> bool {
        self.connections.count() == 0
    }

    /// Serves a client connection, unless the limit of connections is reached.
    fn admit(self: &Rc<Self>, stream: TcpStream, peer: SocketAddr, listener: &ListenerInfo) {
        self.services.metrics.connections_total.add(1);
        timer::refresh();
        if !self.services.client.admit_socket(&stream) {
            self.count_refusal();
            return;
        }
        let Some(permit) = self.acquire(peer.ip()) else {
            return;
        };

        let id = self.next_connection_id.get();
        self.next_connection_id.set(id + 1);
        let guard = ConnectionGuard {
            worker: self.clone(),
            id,
            slot: None,
        };
        self.services.metrics.connections.add(1);

        if let Some(version) = self.services.settings.options.proxy_protocol
            && self.is_trusted_proxy(peer.ip())
        {
            // Until the header has arrived, the connection belongs to the proxy.
            let connection = Rc::new(self.new_connection(peer, listener));
            let serving = self.clone().serve_behind_proxy(
                version,
                guard,
                stream,
                connection.clone(),
                listener.clone(),
            );
            let task = task::spawn(Operation::Connection, serving);
            self.register(id, connection, permit, &task);
        } else {
            self.serve(guard, permit, stream, peer, listener);
        }
    }

    /// Returns the permit for a connection from this address, or counts its refusal.
    fn acquire(&self, peer: IpAddr) -> Option<Permit> {
        let client = (!self.is_trusted_proxy(peer)).then_some(peer);
        let permit = self.connections.acquire(client);
        if permit.is_none() {
            self.count_refusal();
        }
        permit
    }

    fn count_refusal(&self) {
        self.services.metrics.connections_refused.add(1);
        self.services.metrics.count_limit(Limit::Connections);
        warn_about_refused_connections(self.services.settings.limits.connections_max);
    }

    fn new_connection(&self, peer: SocketAddr, listener: &ListenerInfo) -> Connection {
        let trusted = self.is_trusted_proxy(peer.ip());
        let rate_min = self.services.settings.limits.client_rate_min;
        let secure = matches!(listener.kind, ListenerKind::Tls);
        Connection::new(peer, trusted, rate_min, secure)
    }

    /// Adds a connection, which `task` serves, to the open connections.
    fn register(&self, id: u64, connection: Rc<Connection>, permit: Permit, task: &JoinHandle<()>) {
        let open = OpenConnection {
            connection,
            permit,
            task: task.abort_handle(),
        };
        self.connections.insert(id, open);
        self.connections_changed.notify_waiters();
    }

    fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        self.services.trusted_proxies.contains(peer)
    }

    /// Serves a connection after reading the client's address from the header of the PROXY
    /// protocol.
    async fn serve_behind_proxy(
        self: Rc<Self>,
        version: proxy_protocol::ProxyProtocol,
        guard: ConnectionGuard,
        mut stream: TcpStream,
        connection: Rc<Connection>,
        listener: ListenerInfo,
    ) {
        let proxy = connection.peer;
        let reading = Box::pin(connection.unless_ended(proxy_protocol::read(&mut stream, version)));
        let timeout = self.services.settings.limits.header_timeout;
        let header = self.services.deadlines.within(timeout, reading).await;
        match header {
            Some(Some(Ok(source))) => {
                let peer = source.unwrap_or(proxy);
                self.connections.remove(guard.id);
                if let Some(permit) = self.acquire(peer.ip()) {
                    self.serve(guard, permit, stream, peer, &listener);
                }
            }
            // The connection had to end.
            Some(None) => {}
            Some(Some(Err(error))) => {
                self.services.metrics.proxy_header_failures.add(1);
                tracing::debug!(
                    %proxy,
                    %error,
                    "a trusted proxy sent no valid PROXY protocol header"
                );
            }
            None => {
                self.services.metrics.proxy_header_failures.add(1);
                self.services.metrics.count_limit(Limit::HeaderTimeout);
            }
        }
    }

    /// Serves a connection of this client address, unless the address has too many connections.
    fn serve(
        self: &Rc<Self>,
        mut guard: ConnectionGuard,
        permit: Permit,
        stream: TcpStream,
        peer: SocketAddr,
        listener: &ListenerInfo,
    ) {
        let mut connection = self.new_connection(peer, listener);
        // A trusted proxy carries many clients, so the limit for each address does not apply.
        if !connection.trusted
            && let Some(addresses) = &self.shared.addresses
        {
            let Some(slot) = addresses.acquire(peer.ip()) else {
                self.services.metrics.connections_refused.add(1);
                self.services
                    .metrics
                    .count_limit(Limit::ConnectionsByAddress);
                return;
            };
            guard.slot = Some(slot);
        }

        let identity_proxies = &self.services.trusted_identity_proxies;
        connection.is_identity_trusted = identity_proxies.contains(peer.ip());

        let compiled = self.services.compiled_config();
        // The local address costs a system call, so it is read only if something needs it.
        if compiled.proxy_protocol_upstreams > 0 || self.local_connections.is_some() {
            connection.local = stream.local_addr().ok();
        }
        connection.port = listener.port;
        if *self.shared.phase.borrow() == Phase::Announce {
            connection.end_soon();
        }

        let connection = Rc::new(connection);
        let id = guard.id;
        let task =
            self.spawn_connection(guard, stream, connection.clone(), &listener.kind, &compiled);
        if let Some(local_connections) = &self.local_connections {
            local_connections.insert(id, connection.clone(), task.abort_handle());
        }
        self.register(id, connection, permit, &task);
    }

    /// Spawns the task that serves a connection. Each kind of listener has its own future, so that
    /// small futures don't pay for the size of the largest.
    fn spawn_connection(
        &self,
        guard: ConnectionGuard,
        stream: TcpStream,
        connection: Rc<Connection>,
        kind: &ListenerKind,
        compiled: &CompiledConfig,
    ) -> JoinHandle<()> {
        let services = self.services.clone();
        match kind {
            ListenerKind::Plain => spawn(guard, connection::serve(services, stream, connection)),
            ListenerKind::Tls if compiled.tcp.for_listener(PROXY_TLS).is_some() => {
                spawn(guard, tcp::serve_tls(services, stream, connection))
            }
            ListenerKind::Tls => spawn(guard, connection::serve_tls(services, stream, connection)),
            ListenerKind::Tcp(name) => spawn(
                guard,
                tcp::serve(services, stream, connection, name.clone()),
            ),
        }
    }

    /// Runs periodic work: deadlines at every tick, idle connections and pools less often. Sleeps
    /// while there are no connections.
    async fn run_periodic_work(&self, worker_index: usize) {
        let due_ms = &self.shared.ticks_due_ms[worker_index];
        let mut ticks = 0_u32;
        let mut earlier_responses = 0;
        loop {
            if self.is_empty() && self.services.deadlines.is_empty() {
                // The next connection wakes this task. The pools still need a check from time to
                // time.
                let idle_interval = TICKS_PER_SWEEP * 2 * timer::TICK;
                due_ms.store(timer::after(idle_interval).as_millis(), Relaxed);
                let _ =
                    tokio::time::timeout(idle_interval, self.connections_changed.notified()).await;
                // The count 0 causes a sweep below.
                ticks = 0;
            } else {
                due_ms.store(timer::after(timer::TICK).as_millis(), Relaxed);
                tokio::time::sleep(timer::TICK).await;
            }

            self.tick();
            let is_sweep_due = ticks.is_multiple_of(TICKS_PER_SWEEP);
            if is_sweep_due {
                self.sweep();
            }

            // A flush wakes a thread and takes a lock, so a busy worker collects larger batches.
            let responses = self.services.metrics.responses();
            let is_busy = responses - earlier_responses >= BUSY_RESPONSES && !self.is_empty();
            earlier_responses = responses;
            if is_sweep_due || !is_busy {
                self.services.sampler.flush();
                self.services.access.flush();
            }
            ticks = ticks.wrapping_add(1);
        }
    }

    /// Fires the expired deadlines, makes room for new connections, and flushes the failures,
    /// the statistics and the sinks.
    fn tick(&self) {
        let services = &self.services;
        timer::refresh();
        services.deadlines.tick();
        let evicted = self.connections.tick();
        services.metrics.connections_evicted.add(evicted);
        services.failures.flush();
        services.client.traffic.flush();
        services.sinks.flush(&services.compiled_config().sinks);
        services.taps.close_unread(timer::now());

        // Also releases an old compiled config that a worker without requests would keep.
        services.end_revoked_streams();
    }

    /// Enforces the timeouts of client connections and of pooled connections.
    fn sweep(&self) {
        for OpenConnection { connection, .. } in self.connections.open().values() {
            if let Some(limit) = connection.sweep(&self.services.settings.limits) {
                self.services.metrics.count_limit(limit);
            }
        }

        let client = &self.services.client;
        client.pools.sweep(timer::now());

        // If the node has run out of file descriptors since the last sweep, empty the pools.
        let shortages = client.descriptor_shortages();
        if shortages != self.descriptor_shortages.get() {
            self.descriptor_shortages.set(shortages);
            while client.pools.close_oldest() {}
        }
    }

    /// Accepts connections until the shutdown begins.
    async fn accept(
        self: Rc<Self>,
        listener: TcpListener,
        kind: ListenerKind,
        mut phase: watch::Receiver<Phase>,
    ) {
        let info = ListenerInfo {
            kind,
            port: listener.local_addr().map_or(0, |address| address.port()),
        };
        let mut ending = std::pin::pin!(phase.wait_for(|phase| phase.is_ending()));
        loop {
            let accepted = tokio::select! {
                // The shutdown comes first, because a busy listener is always ready.
                biased;
                _ = &mut ending => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => self.admit(stream, peer, &info),
                Err(error) if concerns_one_connection(&error) => {}
                Err(error) => {
                    self.services.client.free_descriptor();
                    tracing::warn!(%error, "can't accept connections; trying again");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }

            if self.connections.is_crowded() {
                // A connection that has made room keeps its socket and memory until its task runs.
                tokio::task::yield_now().await;
            }
        }
        self.accept_queued(listener, &info);
    }

    /// Accepts the connections that are still in the kernel's queue, because closing the listener
    /// would reset them.
    fn accept_queued(self: &Rc<Self>, listener: TcpListener, info: &ListenerInfo) {
        // tokio may not have noticed these connections yet.
        let Ok(listener) = listener.into_std() else {
            return;
        };

        // Clients can refill the queue, so take no more than it holds.
        for _ in 0..=BACKLOG {
            let Ok((stream, peer)) = listener.accept() else {
                break;
            };
            if stream.set_nonblocking(true).is_ok()
                && let Ok(stream) = TcpStream::from_std(stream)
            {
                self.admit(stream, peer, info);
            }
        }
    }

    /// Ends the connections to floating IPs that move to other nodes. Never returns.
    async fn follow_handovers(&self) {
        match &self.local_connections {
            Some(local_connections) => local_connections.follow().await,
            None => std::future::pending().await,
        }
    }

    /// Notifies the clients of all connections that the node will stop soon. Never returns.
    async fn announce_end(&self, mut phase: watch::Receiver<Phase>) {
        if phase.wait_for(|phase| *phase != Phase::Serve).await.is_ok() {
            for open in self.connections.open().values() {
                open.connection.end_soon();
            }
        }
        std::future::pending().await
    }

    /// Closes connections as they become idle. Returns when all are closed or the grace period has
    /// ended.
    async fn close_connections(&self, phase: &mut watch::Receiver<Phase>) {
        loop {
            for OpenConnection { connection, .. } in self.connections.open().values() {
                if connection.expects_request() {
                    connection.end_soon();
                } else {
                    connection.finish();
                }
            }
            if self.is_empty() {
                return;
            }
            tokio::select! {
                () = self.connections_changed.notified() => {}
                () = tokio::time::sleep(timer::TICK) => {}
                _ = phase.wait_for(|phase| *phase == Phase::Stop) => {
                    let connections = self.connections.count();
                    tracing::warn!(
                        connections,
                        "the grace period is over; closing the remaining connections"
                    );
                    return;
                }
            }
        }
    }
}

/// Counts a connection until it is dropped.
struct ConnectionGuard {
    worker: Rc<Worker>,
    id: u64,
    /// The slot in the per-address connection limit, if there is one.
    slot: Option<ConnectionSlot>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.worker.connections.remove(self.id);
        if let Some(local_connections) = &self.worker.local_connections {
            local_connections.remove(self.id);
        }
        self.worker.services.metrics.connections.sub(1);
        self.worker.connections_changed.notify_waiters();
    }
}

/// Serves a connection in its own task.
fn spawn(guard: ConnectionGuard, serving: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    // An `async` block would store the future twice.
    task::spawn_unboxed(Operation::Connection, serving.map(|()| drop(guard)))
}

/// True if the error only concerns one connection, so that others can still be accepted.
fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

/// Runs a worker on this thread until it ends.
pub(crate) fn run(
    worker_index: usize,
    shared: Shared,
    counts: WorkerCounts,
    listeners: Listeners,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(helper::THREADS_MAX)
        .thread_stack_size(panics::STACK_BYTES)
        .enable_all()
        .event_interval(EVENT_INTERVAL)
        .build_local(LocalOptions::default())?;
    let log = shared.services.settings.log.as_ref();
    let _log_guard = log.map(tracing::dispatcher::set_default);
    runtime.block_on(serve_listeners(worker_index, shared, counts, listeners))
}

/// The main task of a worker. Returns after a shutdown has closed all connections.
async fn serve_listeners(
    worker_index: usize,
    shared: Shared,
    counts: WorkerCounts,
    listeners: Listeners,
) -> io::Result<()> {
    timer::refresh();
    tokio::task::spawn_local(socket::batch_writes(shared.has_io_uring));
    let mut phase = shared.phase.clone();
    let worker = Rc::new(Worker::new(worker_index, shared, counts));
    let metrics = worker.services.metrics.clone();
    socket::pipe::enable(
        worker.services.client.worker_count,
        worker.services.settings.limits.descriptors_end,
        move |bytes| metrics.spliced_bytes.add(bytes),
    );

    let mut accept_tasks = Vec::new();
    for (listener, kind) in listeners {
        let listener = TcpListener::from_std(listener)?;
        let accepting = worker.clone().accept(listener, kind, phase.clone());
        accept_tasks.push(tokio::task::spawn_local(accepting));
    }

    let serving = async {
        for task in accept_tasks {
            task.await?;
        }
        worker.close_connections(&mut phase).await;
        Ok(())
    };
    // Only `serving` ends. The first worker also runs the health checks for the whole node.
    tokio::select! {
        served = serving => served,
        () = worker.run_periodic_work(worker_index) => Ok(()),
        () = worker.announce_end(worker.shared.phase.clone()) => Ok(()),
        () = worker.follow_handovers() => Ok(()),
        () = check_targets(&worker.services), if worker_index == 0 => Ok(()),
    }
}

/// Runs the active health checks of the node.
async fn check_targets(services: &Services) {
    let checked_upstreams = || services.compiled_config().checked().cloned().collect();
    active::run(
        services.client.clone(),
        services.settings.checks.clone(),
        checked_upstreams,
    )
    .await;
}
