//! Runs a node. The functions are in the order in which a node uses them, from its start to its
//! end.

mod forming;
mod hangup;
mod outage;
pub(crate) mod refusals;
mod rejoin;

use std::{
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, bail};
use gateway::{Challenges, Gateway, Lease};
use model::{Revision, api::NewCluster};
use raft::Storage;
use tokio::{
    net::UnixListener,
    sync::{RwLock, mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    admin,
    auth_failures::RefusedLogins,
    cluster::{
        counters::{self, Counters},
        gossip::Facts,
        health_gossip::Findings,
        member::{Member, PeerPort, first_reason},
    },
    doctor::{self, Doctor},
    identity::{self, NodeIdentity},
    node::refusals::Refusals,
    os::{data_dir, descriptors::Descriptors, disk},
    settings::{Bootstrap, Settings},
    tasks::{acme, audit_log, certificates, logouts, purges, refreshes},
    tokens,
    traffic::{self, Traffic},
};

/// The name of the local socket in the data folder.
pub(crate) const SOCKET_FILE: &str = "admin.sock";

/// How often this node announces its state by gossip.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// The most keys of rate limits that nodes count together. For any other key, each node gets an
/// equal part of the limit.
const SHARED_KEYS_MAX: usize = 8_192;

/// How long a new process is not ready while it waits for a majority to confirm its config.
const FIRST_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The phases of a node's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Phase {
    /// The node serves its last config. It is in no cluster, or has not found the other members
    /// yet.
    Starting,
    /// The node takes part in the cluster.
    Ready,
    /// The node is stopping, and finishes open requests.
    Draining,
}

impl Phase {
    /// The name of the phase in the admin API.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Draining => "draining",
        }
    }
}

/// The parts that a [`Member`] takes over when the node is in a cluster.
pub(crate) struct MemberParts {
    pub(crate) storage: Storage,
    pub(crate) port: PeerPort,
    pub(crate) counters: Counters,
    pub(crate) findings: Findings,
    /// The revocations that logouts cause.
    pub(crate) logouts: mpsc::Receiver<gateway::Logout>,
}

/// The node, as its parts and the admin API see it.
pub(crate) struct Node {
    pub(crate) settings: Settings,
    pub(crate) registry: gateway::Registry,
    pub(crate) descriptors: Descriptors,
    pub(crate) logins: Arc<RefusedLogins>,
    pub(crate) refusals: Refusals,
    pub(crate) doctor: Doctor,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) challenges: Arc<Challenges>,
    pub(crate) failed_orders: acme::FailedOrders,
    /// `None` once the node drains.
    pub(crate) gateway: Mutex<Option<Gateway>>,
    pub(crate) installed: watch::Receiver<Revision>,
    /// The number of the newest purge that the cache of this node has applied.
    pub(crate) purged: watch::Receiver<u64>,
    /// When a majority last confirmed that the served config is the newest.
    pub(crate) lease: Arc<Lease>,
    pub(crate) member: RwLock<Option<Member>>,
    /// The parts of the member, until the node is in a cluster.
    member_parts: tokio::sync::Mutex<Option<MemberParts>>,
    /// The result of forming a cluster, until a caller has received it.
    formed: tokio::sync::Mutex<Option<NewCluster>>,
    /// The address at which other members reach this node, once it is in a cluster.
    advertised: OnceLock<String>,
    phase: AtomicU8,
    tasks: Mutex<JoinSet<()>>,
    failed: watch::Sender<Option<String>>,
    stop: CancellationToken,
}

/// Runs a node until it receives a signal to stop. Its parts add their metrics to `registry`.
pub(crate) async fn run(settings: Settings, registry: gateway::Registry) -> anyhow::Result<()> {
    // Start: first the data on the disk, then the clients.
    let hangups =
        tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).context("handle SIGHUP")?;
    let descriptors = Descriptors::claim();
    let _lock = lock(&settings)?;
    rejoin::set_old_data_aside(&settings.data)?;
    let identity = NodeIdentity::load(&settings.data)?;
    match identity {
        Some(_) => Storage::must_be_there(&settings.data)?,
        None => Node::must_be_first_init(&settings)?,
    }
    let storage = match Storage::open(&settings.data) {
        Ok(storage) => storage,
        Err(error) => match &identity {
            Some(identity) if matches!(error, raft::Error::Io { .. }) => {
                if outage::serve_last_config(&settings, descriptors, identity, &error).await?.is_break() {
                    return Ok(());
                }
                Storage::open(&settings.data)?
            }
            _ => return Err(error.into()),
        },
    };
    let has_state = storage.cluster().borrow().founding.is_some() || storage.config().borrow().revision.0 > 0;
    anyhow::ensure!(
        identity.is_some() || !has_state,
        "{} has data of a cluster, but no identity of a node. If a restore has failed, move the folder away and \
         restore again",
        settings.data.display()
    );
    admin::register_build_info(&registry).context("metrics of the build")?;
    let logins = Arc::new(RefusedLogins::new(&registry).context("metrics of logins")?);
    let refusals = Refusals::new(&registry).context("metrics of the admin API")?;
    let doctor = Doctor::new(&registry).context("metrics of problems")?;
    let mut proxy = proxy_settings(&settings, &descriptors);
    let lease = proxy.lease.clone();
    let (rates, pushers) = gateway::RateLimits::new(limits::Settings {
        keys: settings.rate_limit_keys,
        shared_keys: SHARED_KEYS_MAX.min(settings.rate_limit_keys),
        peers: counters::NUMBERS_MAX,
        seed: u64::from_be_bytes(tokens::random()),
    });
    let mut counters = Counters::new(rates.clone(), pushers, &registry).context("metrics of rate limits")?;
    // The usage of quotas is on the disk, so it is known before clients are served.
    counters.follow(storage.usage(), storage.cluster().borrow().nodes.len());
    proxy.rate_limits = rates;
    let challenges = proxy.challenges.clone();
    let (sender, logouts) = mpsc::channel(logouts::WAITING_MAX);
    proxy.logouts = sender;
    let (sender, refresh_jobs) = mpsc::channel(refreshes::WAITING_MAX);
    proxy.refreshes = sender;
    let (sender, changed_pages) = mpsc::channel(purges::WAITING_MAX);
    proxy.changed_pages = sender;
    let audit_log = watch::Sender::new(gateway::AuditLog::default());
    proxy.audit_log = audit_log.subscribe();
    let traffic = Traffic::open(&settings.data.join("traffic"), settings.traffic_disk, &registry)
        .context("metrics of the traffic")?;
    let (sender, from_workers) = std::sync::mpsc::sync_channel(traffic::WAITING_MAX);
    proxy.traffic = Some(sender);
    proxy.samples = traffic.samples.clone();
    let findings = Findings::new(proxy.checks.clone(), &registry).context("metrics of checks")?;
    let gateway = Gateway::start(proxy, gateway::standard_policies(), storage.config(), &registry)
        .with_context(|| format!("serve clients on {}", settings.proxy))?;
    if let Some(address) = gateway.address_tls() {
        tracing::info!(%address, "serving clients over TLS");
    }
    for (listener, address) in gateway.addresses_tcp() {
        tracing::info!(%listener, %address, "serving clients of TCP routes");
    }
    tracing::info!(address = %gateway.address(), revision = %storage.config().borrow().revision, "serving clients");
    let collecting = traffic::start(traffic.clone(), from_workers, gateway.installed())
        .context("start the thread that collects the traffic")?;
    let port = PeerPort::bind(&settings).await?;
    let mut newest = gateway.installed();
    let (install, installed) = watch::channel(newest.borrow().revision);
    let (cache, known_purges) = (gateway.cache().clone(), storage.purges());
    let (purge, purged) = watch::channel(known_purges.borrow().newest());
    let node = Arc::new(Node {
        settings,
        registry,
        descriptors,
        logins,
        refusals,
        doctor,
        traffic,
        challenges,
        failed_orders: acme::FailedOrders::default(),
        gateway: Mutex::new(Some(gateway)),
        installed,
        purged,
        lease,
        member: RwLock::new(None),
        member_parts: tokio::sync::Mutex::new(Some(MemberParts {
            storage,
            port,
            counters,
            findings,
            logouts,
        })),
        formed: tokio::sync::Mutex::default(),
        advertised: OnceLock::new(),
        phase: AtomicU8::new(Phase::Starting as u8),
        tasks: Mutex::new(JoinSet::new()),
        failed: watch::Sender::new(None),
        stop: CancellationToken::new(),
    });
    node.spawn(async move {
        // This task ends with the gateway.
        while newest.changed().await.is_ok() {
            install.send_replace(newest.borrow_and_update().revision);
        }
    });
    let socket = listen_locally(&node.socket_path())?;
    node.spawn(admin::serve_socket(node.clone(), socket, node.stop.clone()));
    match identity {
        Some(identity) => {
            let forming = identity::read_file(&node.forming_file())?;
            let admin = node.admin_listener().await?;
            node.become_member(identity.clone(), forming, admin, None).await?;
            identity::remove_file(&node.forming_file())?;
            if matches!(node.settings.bootstrap, Bootstrap::Auto(_)) {
                node.spawn(rejoin::end_if_removed(node.clone()));
            }
            let founder = node.clone();
            node.spawn(async move {
                tokio::select! {
                    () = founder.resume_init(&identity) => {}
                    () = founder.stop.cancelled() => {}
                }
            });
        }
        None => node.bootstrap(),
    }
    node.spawn(announce(node.clone()));
    node.spawn_restarted(certificates::watch);
    node.spawn_restarted(doctor::watch);
    node.spawn(audit_log::publish(node.clone(), audit_log));
    node.spawn(hangup::follow(node.clone(), hangups));
    node.spawn_restarted(traffic::keep_copies);
    node.spawn_restarted(acme::keep);
    node.spawn(refreshes::keep(node.clone(), refresh_jobs));
    node.spawn(purges::follow(node.clone(), cache, known_purges, purge));
    node.spawn(purges::announce(node.clone(), changed_pages));
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "systemd was not told that the node has started");
    }

    // Serve, until a signal or until something fails for good.
    let mut failed = node.failed.subscribe();
    let ended = tokio::select! {
        () = signal() => Ok(()),
        why = first_reason(&mut failed) => {
            // If the disk is full or broken, a restart would not help. So clients are served from
            // the present config.
            tracing::error!(
                why,
                "this node takes no part in the cluster any more. It still serves clients, and stops once the disk \
                 accepts writes, so that it can be restarted"
            );
            tokio::select! {
                () = signal() => {}
                () = disk::until_it_takes_writes(node.settings.data.clone()) => {}
            }
            Err(anyhow::anyhow!("{why}"))
        }
    };

    // Stop: announce that the node is not ready, and give load balancers time to notice. Then close
    // the listeners, finish open requests, hand over the leadership and close the storage.
    node.set_phase(Phase::Draining);
    node.announce().await;
    let stopping = async {
        if let Some(gateway) = &*node.gateway.lock().unwrap_or_else(std::sync::PoisonError::into_inner) {
            gateway.announce_end();
        }
        tokio::time::sleep(node.settings.shutdown_delay).await;
        let gateway = node.gateway.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        if let Some(gateway) = gateway {
            gateway.drain(node.settings.grace).await;
        }
        // The last minute is stored once all workers have ended.
        let _ = tokio::task::spawn_blocking(move || collecting.join()).await;
        traffic::hand_over_before_stop(&node).await;
        node.stop.cancel();
        if let Some(member) = node.member.write().await.take() {
            member.stop().await;
        }
        let mut tasks =
            std::mem::take(&mut *node.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner));
        while tasks.join_next().await.is_some() {}
    };
    tokio::select! {
        () = stopping => tracing::info!("stopped"),
        () = signal() => tracing::warn!("stopped immediately after a second signal"),
    }
    let _ = std::fs::remove_file(node.socket_path());
    ended
}

/// Returns the settings of the data plane.
pub(crate) fn proxy_settings(settings: &Settings, descriptors: &Descriptors) -> gateway::Settings {
    let mut proxy = gateway::Settings::new(settings.proxy);
    proxy.name.clone_from(&settings.name);
    proxy.listen_tls = settings.proxy_tls;
    proxy.listen_tcp.clone_from(&settings.tcp);
    proxy.http2_plain = settings.http2_plain;
    proxy.underscores_in_headers = settings.underscores_in_headers;
    proxy.title_case_headers = settings.title_case_headers;
    proxy.tls_tickets = settings.tls_tickets;
    proxy.workers = settings.workers;
    proxy.trusted_proxies.clone_from(&settings.trusted_proxies);
    proxy.trusted_identity_proxies.clone_from(&settings.trusted_identity_proxies);
    proxy.zone.clone_from(&settings.zone);
    proxy.dns_servers.clone_from(&settings.dns_servers);
    proxy.proxy_protocol = settings.proxy_protocol;
    proxy.access_log.clone_from(&settings.access_log);
    proxy.route_log.json = settings.log_json;
    proxy.data = Some(settings.data.join("gateway"));
    proxy.limits.clone_from(&settings.limits);
    proxy.limits.connections_max = descriptors.clients(settings.limits.connections_max);
    proxy.limits.descriptors_end = descriptors.proxy_end;
    proxy
}

/// Locks the data folder. Creates it if it is missing, and makes it private.
///
/// # Errors
/// Fails if another process uses the folder, or the folder can't be used.
pub(crate) fn lock(settings: &Settings) -> anyhow::Result<std::fs::File> {
    let data = &settings.data;
    let what = || format!("use the data folder {}", data.display());
    data_dir::make_private(data).with_context(what)?;
    let file = std::fs::File::create(data.join("lock")).with_context(what)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => bail!("{} is in use by another gwnode", data.display()),
        Err(std::fs::TryLockError::Error(error)) => Err(error).with_context(what),
    }
}

/// Opens the local socket for the admin API.
fn listen_locally(path: &Path) -> anyhow::Result<UnixListener> {
    let what = || format!("listen on {}", path.display());
    // A process that was killed leaves its socket behind. The lock shows that it no longer runs.
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path).with_context(what)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).with_context(what)?;
    Ok(listener)
}

/// Returns when the process receives a signal to stop.
pub(crate) async fn signal() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

async fn announce(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(ANNOUNCE_INTERVAL);
    let mut installed = node.installed.clone();
    loop {
        tokio::select! {
            () = node.stop.cancelled() => return,
            _ = ticks.tick() => {}
            changed = installed.changed() => if changed.is_err() { return },
        }
        node.announce().await;
    }
}

impl Node {
    /// The current phase of the node.
    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::SeqCst) {
            0 => Phase::Starting,
            1 => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// The address at which other members reach this node, or an empty text if it is unknown.
    pub(crate) fn advertised(&self) -> String {
        self.advertised.get().or(self.settings.advertise.as_ref()).cloned().unwrap_or_default()
    }

    /// Cancelled when the node's listeners must close.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::SeqCst);
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner).spawn(task);
    }

    /// Runs a task until the node stops, and starts it again after a panic.
    fn spawn_restarted<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, start: fn(Arc<Self>) -> F) {
        let node = self.clone();
        self.spawn(async move {
            node.stop.run_until_cancelled(panics::restart(|| start(node.clone()))).await;
        });
    }

    /// The path of the node's local socket.
    pub(crate) fn socket_path(&self) -> PathBuf {
        self.settings.data.join(SOCKET_FILE)
    }

    fn forming_file(&self) -> PathBuf {
        self.settings.data.join(forming::FORMING_FILE)
    }

    /// Fails with the reason if load balancers should not send clients to this node.
    pub(crate) async fn ready(&self) -> Result<(), String> {
        if self.phase() == Phase::Draining {
            return Err("the node is draining".to_owned());
        }
        match &*self.member.read().await {
            None if matches!(self.settings.bootstrap, Bootstrap::None) => {
                Err("the node is in no cluster yet: gwctl cluster init, or gwctl cluster join".to_owned())
            }
            // `gwctl cluster init` would form a second cluster.
            None => {
                Err("the node is in no cluster yet, and waits for the others. Its log says why".to_owned())
            }
            Some(member) if member.consensus.was_removed_itself() => {
                Err("the node was removed from its cluster: to use it again, empty its data folder and join"
                    .to_owned())
            }
            Some(member)
                if *self.installed.borrow() == Revision::default()
                    && member.consensus.config().borrow().revision > Revision::default() =>
            {
                Err("the node can't use the cluster's config. Its log contains the reason".to_owned())
            }
            // Until then, policies with `on_isolation: closed` would refuse requests. But the node
            // can also serve clients without the others, so it does not wait for long.
            Some(member)
                if self.lease.age().is_none() && member.since.elapsed() < FIRST_CONFIRMATION_TIMEOUT =>
            {
                Err("the node has just started, and checks whether its config is the newest".to_owned())
            }
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn facts(&self, member: Option<&Member>) -> Facts {
        Facts {
            phase: self.phase().as_str().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            applied: member.map(|member| member.consensus.config().borrow().revision).unwrap_or_default(),
            installed: *self.installed.borrow(),
            leader: member.and_then(|member| member.consensus.status().leader),
            certificate_expires_at_ms: member.map_or(0, |member| member.identity.certificate_expires_at_ms()),
            ca: member.map(|member| identity::ca_fingerprint(&member.identity.ca_pem())).unwrap_or_default(),
            advertise: self.advertised(),
            admin: self.settings.admin_advertise.clone(),
        }
    }

    /// Announces the current state of this node by gossip.
    async fn announce(&self) {
        if let Some(member) = &*self.member.read().await {
            if self.phase() == Phase::Starting && member.consensus.status().leader.is_some() {
                self.set_phase(Phase::Ready);
            }
            member.gossip.announce(self.facts(Some(member)));
        }
    }
}
