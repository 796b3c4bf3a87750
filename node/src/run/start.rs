//! Starts a node: first the storage, then the data plane, then the admin API, the membership and
//! the background tasks.

use std::{
    ops::ControlFlow,
    sync::{Arc, OnceLock, Weak, atomic::AtomicU8},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Context;
use gateway::{Catalog, Gateway, Registry};
use parking_lot::Mutex;
use raft::Storage;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Runner, bootstrap, member::MemberParts, outage};
use crate::{
    admin,
    auth_failures::AuthFailures,
    backup::schedule::{BackupStatus, Scheduler},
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
        dns::{self, Dns},
        refusals::Refusals,
    },
    notify::{self, Notifier},
    os::{data_dir, descriptors::Descriptors},
    rollout::{self, Rollouts},
    settings::Settings,
    tasks::{acme, audit_log, certificates, drains, purges},
    tokens,
    traffic::{self, Traffic},
};

/// How often this node announces its state by gossip.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of rate limit keys that nodes count together. For any other key, each node
/// gets an equal part of the limit.
const SHARED_KEYS_MAX: usize = 8_192;

/// Opens the storage. While the disk accepts no writes, a member serves clients from its last
/// config. Returns `Break` if the process receives a signal to stop during that time.
pub(super) async fn open_storage(
    settings: &Settings,
    catalog: &Catalog,
    descriptors: Descriptors,
    identity: Option<&NodeIdentity>,
) -> anyhow::Result<ControlFlow<(), Storage>> {
    match identity {
        Some(_) => Storage::check_log_exists(&settings.data)?,
        None => bootstrap::must_be_first_init(settings)?,
    }
    let storage = match (Storage::open(&settings.data), identity) {
        (Err(error @ raft::Error::Io { .. }), Some(identity)) => {
            if outage::serve_last_config(settings, catalog, descriptors, identity, &error).await?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            Storage::open(&settings.data)?
        }
        (opened, _) => opened?,
    };
    let has_state = storage.cluster().borrow().founding.is_some() || storage.config().borrow().revision.0 > 0;
    anyhow::ensure!(
        identity.is_some() || !has_state,
        "{} has data of a cluster, but no identity of a node. If a restore has failed, move the directory away and \
         restore again",
        settings.data.display()
    );
    Ok(ControlFlow::Continue(storage))
}

/// Starts all parts. Also returns the thread that collects the traffic statistics.
pub(super) async fn start(
    settings: Settings,
    catalog: Catalog,
    registry: Registry,
    descriptors: Descriptors,
    storage: Storage,
    identity: Option<NodeIdentity>,
) -> anyhow::Result<(Arc<Runner>, JoinHandle<()>)> {
    admin::check_operations(&catalog)?;
    admin::register_build_info(&registry).context("metrics of the build")?;
    let auth_failures = Arc::new(AuthFailures::new(&registry).context("metrics of logins")?);
    let refusals = Refusals::new(&registry).context("metrics of the admin API")?;
    let backups = BackupStatus::new(&registry).context("metrics of backups")?;
    let doctor = Arc::new(Doctor::new(&registry).context("metrics of problems")?);
    let notifier = Arc::new(Notifier::new(doctor.clone(), &settings.data));

    let mut proxy = settings.data_plane(&descriptors);
    let floating = Arc::new(floating_ips::Outputs::new(&registry).context("metrics of floating IPs")?);
    proxy.handovers = settings.announcer.is_some().then(|| floating.handovers());
    let lease = proxy.lease.clone();
    let counters = share_rate_limits(&mut proxy, &settings, &storage, &registry)?;
    let challenges = proxy.challenges.clone();
    let audit_log = watch::Sender::new(gateway::AuditLog::default());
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
    let dns_answers = dns::load(&settings.data);
    proxy.dns_answers.clone_from(&dns_answers);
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
    let (policy_state, known_purges) = (gateway.policy_state(), storage.purges());
    let (mut policy_tasks, mut purge_listeners) = (Vec::new(), Vec::new());
    let (purge, purged) = watch::channel(known_purges.borrow().newest());
    let runner = Arc::new_cyclic(|runner: &Weak<Runner>| {
        let node = Arc::new(Node {
            settings,
            catalog,
            registry,
            descriptors,
            auth_failures,
            refusals,
            traffic,
            backups,
            floating: Arc::default(),
            dns: Dns::new(gateway.names(), dns_answers),
            gateway: Mutex::new(Some(gateway)),
            config: storage.config(),
            unchecked: Mutex::default(),
            installed,
            purged,
            lease,
            member: Membership::default(),
            clocks,
            advertised: OnceLock::new(),
            phase: AtomicU8::new(Phase::Starting as u8),
            formation: Weak::<Runner>::clone(runner),
            stop: CancellationToken::new(),
        });
        let control = node.catalog.connect(&policy_state, &(node.clone() as _));
        let mut responders = control.responders;
        (policy_tasks, purge_listeners) = (control.tasks, control.purge_listeners);
        node::questions::add_responders(&mut responders, &node);
        doctor::add_responders(&mut responders, &doctor, &node);
        notify::add_responders(&mut responders, &notifier, &node);
        rollout::add_responders(&mut responders, &rollouts, &node);
        admin::api::add_responders(&mut responders, &node);
        traffic::add_responders(&mut responders, &node.traffic, &node.member);
        clocks::add_responders(&mut responders);
        counters::add_responders(&mut responders, &counters.view());
        purges::add_responders(&mut responders, &node.purged);
        acme::add_responders(&mut responders, &challenges, node.settings.options.connector());
        let parts = MemberParts { storage, port, counters, health, responders };
        Runner {
            node,
            member_parts: tokio::sync::Mutex::new(Some(parts)),
            formed: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
            failed: watch::Sender::new(None),
            audit_delivered,
            floating: floating.clone(),
        }
    });
    let node = &runner.node;
    runner.spawn(async move {
        // This task ends with the gateway.
        while newest.changed().await.is_ok() {
            install.send_replace(newest.borrow_and_update().revision);
        }
    });
    let serving = rollouts.clone();
    runner.spawn_restarted(move |node| rollout::serve(serving.clone(), node.clone()));
    let socket = data_dir::listen(&node.socket_path())?;
    runner.spawn(admin::serve_socket(node.clone(), socket, node.stop.clone()));
    match identity {
        Some(identity) => runner.resume(identity).await?,
        None => runner.bootstrap(),
    }

    runner.spawn_until_stop(announce(node.clone()));
    runner.spawn_restarted(move |node| floating_ips::run(floating.clone(), node.clone()));
    runner.spawn_restarted(|node| dns::keep_stored(node.clone()));
    runner.spawn_restarted(|node| dns::fill_missing(node.clone()));
    runner.spawn_restarted(|node| certificates::watch(node.member.clone()));
    runner.spawn_restarted(|node| expire_drains(node.clone()));
    runner.spawn_restarted(|node| write_backups(node.clone()));
    runner.spawn_restarted(move |node| rollout::lead_guards(rollouts.clone(), node.clone()));
    runner.spawn_restarted(|node| rollout::lead_canaries(node.clone()));
    let storing = notifier.clone();
    runner.spawn_restarted(move |node| notify::keep_stored(storing.clone(), node.clone()));
    runner.spawn_restarted(move |node| notify::run(notifier.clone(), node.clone()));
    runner.spawn_restarted(move |node| doctor::watch(doctor.clone(), node.clone()));
    runner.spawn_until_stop(audit_log::publish(
        node.member.clone(),
        audit_log,
        runner.audit_delivered.clone(),
    ));
    runner.spawn_restarted(|node| traffic::keep_copies(node.traffic.clone(), node.member.clone()));
    runner.spawn_until_stop(purges::follow(purge_listeners, known_purges, purge));
    policy_tasks.into_iter().for_each(|task| runner.spawn_until_stop(task));
    Ok((runner, collector))
}

/// Gives the data plane its rate limits. Returns the counters that gossip shares.
fn share_rate_limits(
    proxy: &mut gateway::Settings,
    settings: &Settings,
    storage: &Storage,
    registry: &Registry,
) -> anyhow::Result<Counters> {
    let keys = settings.rate_limit_keys;
    let (rates, pushers) = gateway::RateLimits::new(limits::Settings {
        keys,
        shared_keys: SHARED_KEYS_MAX.min(keys),
        peers: counters::NUMBERS_MAX,
        seed: u64::from_be_bytes(tokens::random()),
    });
    let mut counters = Counters::new(rates.clone(), pushers, registry).context("metrics of rate limits")?;
    // The usage of quotas is on the disk, so it is known before clients are served.
    counters.follow(storage.usage(), storage.cluster().borrow().nodes.len());
    counters.restore(&counters::windows::load(&settings.data));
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
    tracing::info!(address = %gateway.address(), revision = %storage.config().borrow().revision, "serving clients");
}

/// Ends the drains of addresses that have left their upstream.
async fn expire_drains(node: Arc<Node>) {
    let is_missing = |upstream: &model::Name, address: &str| {
        node.with_gateway(|gateway| gateway.find_targets(Some(upstream), Some(address)).targets) == Ok(0)
    };
    drains::expire(node.member.clone(), is_missing).await;
}

/// Writes the scheduled backups.
async fn write_backups(node: Arc<Node>) {
    let Node { settings, backups, member, traffic, .. } = &*node;
    Scheduler { settings, status: backups, member, traffic }.run().await;
}

/// Announces the state of the node at intervals, and after each installed revision.
async fn announce(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(ANNOUNCE_INTERVAL);
    let mut installed = node.installed.clone();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = installed.changed() => if changed.is_err() { return },
        }
        node.announce().await;
    }
}
