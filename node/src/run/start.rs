//! Starts a node: first the storage, then the data plane, then the admin API, the membership and
//! the background tasks.

use std::{
    ops::ControlFlow,
    sync::{Arc, OnceLock, Weak, atomic::AtomicU8},
    thread::JoinHandle,
};

use anyhow::Context;
use base::clock::Timestamp;
use futures::future::BoxFuture;
use gateway_proxy::{Catalog, Challenges, Registry};
use journal::DataDir;
use parking_lot::Mutex;
use prometheus::GaugeVec;
use raft::Storage;
use tokio::sync::watch;

use super::{Process, Runner, bootstrap, data_plane::DataPlane, member::ClusterParts, outage};
use crate::{
    acme, admin,
    auth_failures::AuthFailures,
    background::{Tasks, restarted},
    backup::schedule::BackupStatus,
    cluster::{
        clocks,
        counters::{self, Counters},
        handle::{Membership, PeerPort},
        leases::Renewals,
        queries::Responders,
    },
    doctor::{self, Doctor},
    floating_ips,
    identity::NodeIdentity,
    node::{
        self, Node, Phase, crashes,
        logins::{self, Logins},
        refusals::Refusals,
        served::Served,
        sources::{self, StoredSources},
    },
    notify::{self, Notifier},
    os::{data_dir, descriptors::Descriptors},
    registries, rollout,
    settings::Settings,
    tasks::{self, purges},
    traffic,
};

/// Opens the storage. While the disk accepts no writes, a member serves clients from its last
/// config. Returns `Break` if the process receives a signal to stop during that time.
pub(super) async fn open_storage(
    settings: &Settings,
    data: &DataDir,
    catalog: &Catalog,
    descriptors: Descriptors,
    identity: Option<&NodeIdentity>,
) -> anyhow::Result<ControlFlow<(), Storage>> {
    match identity {
        Some(_) => Storage::check_log_exists(&settings.data)?,
        None => bootstrap::ensure_first_init(settings)?,
    }

    let storage = match (Storage::open(data), identity) {
        (Err(error @ raft::Error::Io { .. }), Some(identity)) => {
            let next =
                outage::serve_last_config(settings, data, catalog, descriptors, identity, &error)
                    .await?;
            if next.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            Storage::open(data)?
        }
        (opened, _) => opened?,
    };

    let has_state =
        storage.cluster().borrow().founding.is_some() || storage.config().borrow().revision.0 > 0;
    anyhow::ensure!(
        identity.is_some() || !has_state,
        "{} has data of a cluster, but no identity of a node. If a restore has failed, move the \
         directory away and restore again",
        settings.data.display()
    );
    Ok(ControlFlow::Continue(storage))
}

/// The data directory, and the state that was loaded from it.
pub(super) struct StoredState {
    pub(super) data: DataDir,
    pub(super) storage: Storage,
    pub(super) served: Served,
}

/// Starts all parts. `identity` is `None` if the node is in no cluster. Also returns the thread
/// that collects the traffic statistics.
pub(super) async fn start(
    process: Process,
    stored: StoredState,
    identity: Option<NodeIdentity>,
) -> anyhow::Result<(Arc<Runner>, JoinHandle<()>)> {
    admin::check_operations(&process.catalog)?;
    let monitoring = Monitoring::register(&process.registry, &stored.data)?;
    let data_plane = DataPlane::start(&process, &stored.data, &stored.storage)?;
    let port = PeerPort::bind(&process.settings).await?;

    // Boxed, because the future is large.
    let Assembled {
        runner,
        collector,
        policy_tasks,
    } = Box::pin(assemble(process, stored, monitoring, data_plane, port)).await;

    runner.spawn_rollouts();
    runner.start_control_plane(identity).await?;
    runner.spawn_local_tasks(policy_tasks);
    Ok((runner, collector))
}

/// The parts that observe the node, and report to operators.
struct Monitoring {
    auth_failures: Arc<AuthFailures>,
    refusals: Refusals,
    backups: BackupStatus,
    clock_offsets: GaugeVec,
    doctor: Arc<Doctor>,
    notifier: Arc<Notifier>,
}

impl Monitoring {
    /// Creates the parts, and adds their metrics to `registry`.
    fn register(registry: &Registry, data: &DataDir) -> anyhow::Result<Self> {
        admin::register_build_info(registry).context("metrics of the build")?;
        let auth_failures = Arc::new(AuthFailures::new(registry).context("metrics of logins")?);
        let refusals = Refusals::new(registry).context("metrics of the admin API")?;
        let backups = BackupStatus::new(registry).context("metrics of backups")?;
        let clock_offsets =
            tasks::clocks::register_metric(registry).context("metrics of clocks")?;
        let doctor = Arc::new(Doctor::new(registry).context("metrics of problems")?);
        let notifier = Arc::new(Notifier::new(doctor.clone(), data));

        Ok(Self {
            auth_failures,
            refusals,
            backups,
            clock_offsets,
            doctor,
            notifier,
        })
    }
}

/// A node that serves clients, but has no admin API and is no member yet.
struct Assembled {
    runner: Arc<Runner>,
    /// The thread that collects the traffic statistics.
    collector: JoinHandle<()>,
    /// The background tasks of the policy types, which are not spawned yet.
    policy_tasks: Vec<BoxFuture<'static, ()>>,
}

/// Builds the node from its parts, and connects the policy types to it.
async fn assemble(
    process: Process,
    stored: StoredState,
    monitoring: Monitoring,
    data_plane: DataPlane,
    port: PeerPort,
) -> Assembled {
    let policy_state = data_plane.gateway.policy_state();
    let mut installations = data_plane.gateway.installed();
    let (installed_sender, installed) = watch::channel(installations.borrow().revision);
    let purge_log = stored.storage.purges();
    let (purged_sender, purged) = watch::channel(purge_log.borrow().newest());

    // The node refers back to its runner, through which the admin API forms or joins a cluster.
    let runner = Arc::new_cyclic(|runner: &Weak<Runner>| Runner {
        node: Arc::new(Node {
            settings: process.settings,
            catalog: process.catalog,
            registry: process.registry,
            descriptors: process.descriptors,
            crashes: watch::Sender::new(crashes::load(&stored.data)),
            data: stored.data,
            served: Mutex::new(stored.served),
            config: stored.storage.config(),
            auth_failures: monitoring.auth_failures,
            refusals: monitoring.refusals,
            backups: monitoring.backups,
            sources: StoredSources::new(data_plane.gateway.sources(), data_plane.source_answers),
            gateway: Mutex::new(Some(data_plane.gateway)),
            traffic: data_plane.traffic,
            freshness: data_plane.freshness,
            clocks: data_plane.clocks,
            installed,
            purged,
            logins: Logins::default(),
            renewals: Renewals::default(),
            registry_failures: discovery::Failures::default(),
            floating: Arc::default(),
            cluster: Membership::default(),
            advertised: OnceLock::new(),
            phase: AtomicU8::new(Phase::Starting as u8),
            formation: Weak::<Runner>::clone(runner),
            tasks: Tasks::default(),
        }),
        cluster_parts: tokio::sync::Mutex::default(),
        formed: tokio::sync::Mutex::default(),
        failed: watch::Sender::new(None),
        members_too_old: Arc::default(),
        audit_delivered: data_plane.audit_delivered,
        audit_log: data_plane.audit_log,
        floating: data_plane.floating,
        rollouts: data_plane.rollouts,
        clock_offsets: monitoring.clock_offsets,
        doctor: monitoring.doctor,
        notifier: monitoring.notifier,
    });

    let node = &runner.node;
    let mut policies = node.catalog.connect(&policy_state, &(node.clone() as _));
    if let Some(sso) = policies.sso {
        node.logins.sso.get_or_init(|| sso);
    }
    let purging = purges::follow(policies.purge_listeners, purge_log, purged_sender);
    policies.tasks.insert(0, Box::pin(purging));

    let mut responders = policies.responders;
    runner.add_responders(
        &mut responders,
        &data_plane.counters,
        &data_plane.challenges,
    );
    let parts = ClusterParts {
        storage: stored.storage,
        port,
        counters: data_plane.counters,
        health: data_plane.health,
        responders,
    };
    *runner.cluster_parts.lock().await = Some(parts);

    // Forward only the revision of each installation to `Node::installed`.
    node.tasks.spawn(async move {
        while installations.changed().await.is_ok() {
            installed_sender.send_replace(installations.borrow_and_update().revision);
        }
    });
    Assembled {
        runner,
        collector: data_plane.collector,
        policy_tasks: policies.tasks,
    }
}

impl Runner {
    /// Adds the responders of all parts, which answer the queries of other members.
    fn add_responders(
        &self,
        responders: &mut Responders,
        counters: &Counters,
        challenges: &Arc<Challenges>,
    ) {
        let node = &self.node;
        node::queries::add_responders(responders, node);
        doctor::add_responders(responders, &self.doctor, node);
        floating_ips::reach::add_responders(responders, node);
        registries::setting::add_responders(responders, node);
        notify::add_responders(responders, &self.notifier, node);
        rollout::add_responders(responders, &self.rollouts, node);
        admin::api::add_responders(responders, node);
        traffic::add_responders(responders, &node.traffic, &node.cluster);
        clocks::add_responders(responders);
        crate::uploads::add_responders(responders, node);
        crate::tasks::quotas::removal::add_responders(responders, node);
        counters::add_responders(responders, &counters.view());
        acme::add_responders(responders, challenges, node.settings.options.connector());
    }

    /// Starts to pass new revisions to the data plane.
    fn spawn_rollouts(&self) {
        let rollouts = self.rollouts.clone();
        self.node.tasks.spawn(restarted(&self.node, move |node| {
            rollout::serve(rollouts.clone(), node)
        }));
    }

    /// Opens the local admin socket. Then a member resumes, and a new node starts its bootstrap.
    async fn start_control_plane(
        self: &Arc<Self>,
        identity: Option<NodeIdentity>,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let socket_path = node.socket_path();

        // A clean shutdown removes the socket.
        let has_crashed = socket_path.exists();
        if has_crashed {
            self.doctor
                .recovered_ms
                .get_or_init(|| Timestamp::now().as_millis());
        }

        let socket = data_dir::listen(&socket_path)?;
        let stop = node.stopping().clone();
        node.tasks
            .spawn_graceful(admin::serve_socket(node.clone(), socket, stop));

        let Some(identity) = identity else {
            self.bootstrap();
            return Ok(());
        };
        let resumed = self.resume(identity).await;
        // Remove the socket after a failed start, so that the next start reports no crash. Keep it
        // if there was an earlier crash, which is still unreported.
        if resumed.is_err() && !has_crashed {
            let _ = std::fs::remove_file(socket_path);
        }
        resumed
    }

    /// Starts the background tasks that also run outside a cluster.
    fn spawn_local_tasks(&self, policy_tasks: Vec<BoxFuture<'static, ()>>) {
        let node = &self.node;
        let tasks = &node.tasks;
        tasks.spawn(restarted(node, crashes::keep_stored));
        tasks.spawn(restarted(node, sources::keep_stored));
        tasks.spawn(restarted(node, logins::watch_providers));
        tasks.spawn(restarted(node, registries::follow));

        let notifier = self.notifier.clone();
        tasks.spawn(restarted(node, move |node| {
            notify::keep_stored(notifier.clone(), node)
        }));

        for task in policy_tasks {
            tasks.spawn(task);
        }
    }
}
