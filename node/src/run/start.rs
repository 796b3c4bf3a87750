//! Starts a node: first the storage, then the data plane, then the admin API, the membership and
//! the background tasks.

use std::{
    ops::ControlFlow,
    sync::{Arc, OnceLock, Weak, atomic::AtomicU8},
    thread::JoinHandle,
};

use anyhow::Context;
use base::clock::Timestamp;
use gateway_proxy::{Catalog, Gateway, Registry};
use journal::DataDir;
use parking_lot::Mutex;
use raft::Storage;
use tokio::sync::watch;

use super::{Runner, bootstrap, member::MemberParts, outage};
use crate::{
    admin,
    auth_failures::AuthFailures,
    background::{Tasks, restarted},
    backup::schedule::BackupStatus,
    cluster::{
        clocks::{self, Clocks},
        counters::{self, Counters},
        health_gossip::HealthGossip,
        member::{Membership, PeerPort},
    },
    doctor::{self, Doctor},
    floating_ips,
    identity::NodeIdentity,
    node::{
        self, Node, Phase,
        logins::{self, Logins},
        refusals::Refusals,
        served::Served,
        sources::{self, StoredSources},
    },
    notify::{self, Notifier},
    os::{data_dir, descriptors::Descriptors},
    registries,
    rollout::{self, Rollouts},
    settings::Settings,
    tasks::{self, acme, purges},
    tokens,
    traffic::{self, Traffic},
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
        None => bootstrap::must_be_first_init(settings)?,
    }

    let storage = match (Storage::open(data), identity) {
        (Err(error @ raft::Error::Io { .. }), Some(identity)) => {
            if outage::serve_last_config(settings, data, catalog, descriptors, identity, &error)
                .await?
                .is_break()
            {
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
    /// `None` if the node is in no cluster.
    pub(super) identity: Option<NodeIdentity>,
    pub(super) served: Served,
}

/// Starts all parts. Also returns the thread that collects the traffic statistics.
pub(super) async fn start(
    settings: Settings,
    catalog: Catalog,
    registry: Registry,
    descriptors: Descriptors,
    stored: StoredState,
) -> anyhow::Result<(Arc<Runner>, JoinHandle<()>)> {
    let StoredState {
        data,
        storage,
        identity,
        served,
    } = stored;

    admin::check_operations(&catalog)?;
    admin::register_build_info(&registry).context("metrics of the build")?;
    let auth_failures = Arc::new(AuthFailures::new(&registry).context("metrics of logins")?);
    let refusals = Refusals::new(&registry).context("metrics of the admin API")?;
    let backups = BackupStatus::new(&registry).context("metrics of backups")?;
    let clock_offsets = tasks::clocks::register_metric(&registry).context("metrics of clocks")?;
    let doctor = Arc::new(Doctor::new(&registry).context("metrics of problems")?);
    let notifier = Arc::new(Notifier::new(doctor.clone(), &data));

    let mut proxy = settings.data_plane(&data, &descriptors);
    let floating =
        Arc::new(floating_ips::Outputs::new(&registry).context("metrics of floating IPs")?);
    proxy.handovers = settings.announcer.is_some().then(|| floating.handovers());

    let freshness = proxy.freshness.clone();
    let counters = share_rate_limits(&mut proxy, &settings, &data, &storage, &registry)?;
    let challenges = proxy.challenges.clone();
    let audit_log = watch::Sender::new(gateway_proxy::AuditLog::default());
    proxy.audit_log = audit_log.subscribe();

    let audit_delivered = proxy.audit_delivered.clone();
    let clocks = watch::Sender::new(Clocks::default());
    let traffic = Traffic::open(
        &settings.data.join(traffic::FOLDER),
        settings.traffic_disk,
        clocks.subscribe(),
        &registry,
    )
    .context("metrics of the traffic")?;
    let (sender, from_workers) = std::sync::mpsc::sync_channel(traffic::WAITING_MAX);
    proxy.traffic = Some(sender);
    proxy.samples = traffic.samples.clone();

    let source_answers = sources::load(&data);
    proxy.source_answers.clone_from(&source_answers);
    let health = HealthGossip::new(proxy.checks.clone(), &registry).context("metrics of checks")?;
    let rollouts = Arc::new(Rollouts::new(storage.past()));
    let gateway = Gateway::start(proxy, catalog.clone(), rollouts.served(), &registry)
        .with_context(|| format!("serve clients on {}", settings.proxy))?;
    log_listeners(&gateway, &storage);
    let collector = traffic::start(traffic.clone(), from_workers, gateway.installed())
        .context("start the thread that collects the traffic")?;

    let port = PeerPort::bind(&settings).await?;
    let mut newest = gateway.installed();
    let (install, installed) = watch::channel(newest.borrow().revision);
    let policy_state = gateway.policy_state();
    let known_purges = storage.purges();
    let mut policy_tasks = Vec::new();
    let mut purge_listeners = Vec::new();
    let (purge, purged) = watch::channel(known_purges.borrow().newest());
    let runner = Arc::new_cyclic(|runner: &Weak<Runner>| {
        let node = Arc::new(Node {
            settings,
            data,
            catalog,
            registry,
            descriptors,
            auth_failures,
            refusals,
            logins: Logins::default(),
            renewals: Default::default(),
            registry_failures: discovery::Failures::default(),
            traffic,
            backups,
            served: Mutex::new(served),
            floating: Arc::default(),
            sources: StoredSources::new(gateway.sources(), source_answers),
            gateway: Mutex::new(Some(gateway)),
            config: storage.config(),
            installed,
            purged,
            freshness,
            member: Membership::default(),
            clocks,
            advertised: OnceLock::new(),
            phase: AtomicU8::new(Phase::Starting as u8),
            formation: Weak::<Runner>::clone(runner),
            tasks: Tasks::default(),
        });
        let control = node.catalog.connect(&policy_state, &(node.clone() as _));
        if let Some(sso) = control.sso {
            node.logins.sso.get_or_init(|| sso);
        }

        let mut responders = control.responders;
        policy_tasks = control.tasks;
        purge_listeners = control.purge_listeners;
        node::questions::add_responders(&mut responders, &node);
        doctor::add_responders(&mut responders, &doctor, &node);
        floating_ips::reach::add_responders(&mut responders, &node);
        notify::add_responders(&mut responders, &notifier, &node);
        rollout::add_responders(&mut responders, &rollouts, &node);
        admin::api::add_responders(&mut responders, &node);
        traffic::add_responders(&mut responders, &node.traffic, &node.member);
        clocks::add_responders(&mut responders);
        counters::add_responders(&mut responders, &counters.view());
        acme::add_responders(
            &mut responders,
            &challenges,
            node.settings.options.connector(),
        );

        let parts = MemberParts {
            storage,
            port,
            counters,
            health,
            responders,
        };
        Runner {
            node,
            member_parts: tokio::sync::Mutex::new(Some(parts)),
            formed: tokio::sync::Mutex::default(),
            failed: watch::Sender::new(None),
            audit_delivered,
            audit_log,
            floating,
            clock_offsets,
            doctor,
            notifier: notifier.clone(),
            rollouts: rollouts.clone(),
        }
    });
    let node = &runner.node;
    let tasks = &runner.node.tasks;
    tasks.spawn(async move {
        while newest.changed().await.is_ok() {
            install.send_replace(newest.borrow_and_update().revision);
        }
    });
    tasks.spawn(restarted(node, move |node| {
        rollout::serve(rollouts.clone(), node)
    }));

    // A clean shutdown removes the socket.
    let has_crashed = node.socket_path().exists();
    if has_crashed {
        runner
            .doctor
            .recovered_ms
            .get_or_init(|| Timestamp::now().as_millis());
    }

    let socket = data_dir::listen(&node.socket_path())?;
    tasks.spawn_graceful(admin::serve_socket(
        node.clone(),
        socket,
        node.stopping().clone(),
    ));
    match identity {
        Some(identity) => runner.resume(identity).await.inspect_err(|_| {
            // A failed start is no crash. But the next start must still report an earlier one.
            if !has_crashed {
                let _ = std::fs::remove_file(node.socket_path());
            }
        })?,
        None => runner.bootstrap(),
    }

    tasks.spawn(restarted(node, sources::keep_stored));
    tasks.spawn(restarted(node, logins::watch_providers));
    tasks.spawn(restarted(node, registries::follow));
    tasks.spawn(restarted(node, move |node| {
        notify::keep_stored(notifier.clone(), node)
    }));
    tasks.spawn(purges::follow(purge_listeners, known_purges, purge));
    for task in policy_tasks {
        tasks.spawn(task);
    }
    Ok((runner, collector))
}

/// Gives the data plane its rate limits. Returns the counters that gossip shares.
fn share_rate_limits(
    proxy: &mut gateway_proxy::Settings,
    settings: &Settings,
    data: &DataDir,
    storage: &Storage,
    registry: &Registry,
) -> anyhow::Result<Counters> {
    let seed = u64::from_be_bytes(tokens::random());
    let rates = gateway_proxy::RateLimits::new(limits::Settings {
        keys: settings.rate_limit_keys,
        seed,
    });
    let has_members = storage.cluster().borrow().nodes.len() > 1;
    let counters =
        Counters::new(rates.clone(), has_members, registry).context("metrics of rate limits")?;

    // These counts are on the disk, so they are known before clients are served.
    let view = counters.view();
    view.set_usage(storage.usage().borrow().clone());
    view.load_windows(data);

    proxy.rate_limits = rates;
    Ok(counters)
}

fn log_listeners(gateway: &Gateway, storage: &Storage) {
    if let Some(address) = gateway.address_tls() {
        tracing::info!(%address, "serving clients over TLS");
    }
    for (listener, address) in gateway.addresses_tcp() {
        tracing::info!(%listener, %address, "serving clients of TCP routes");
    }
    tracing::info!(
        address = %gateway.address(),
        revision = %storage.config().borrow().revision,
        "serving clients"
    );
}
