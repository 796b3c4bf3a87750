//! Starts the data plane, and keeps the handles through which the control plane reaches it.

use std::{
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Context;
use gateway_proxy::{
    AuditLog, AuditPositions, Challenges, ConfigFreshness, Gateway, Registry, SourceAnswers,
};
use journal::DataDir;
use raft::Storage;
use tokio::sync::watch;

use super::Process;
use crate::{
    cluster::{clocks::Clocks, counters::Counters, health_gossip::HealthGossip},
    floating_ips,
    node::sources,
    rollout::Rollouts,
    settings::Settings,
    tokens,
    traffic::{self, Traffic},
};

/// How long after a start requests with credentials wait for the newest config. Without a quorum,
/// the stored config decides after that.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// A running data plane, with the state that it shares with the control plane.
pub(super) struct DataPlane {
    pub(super) gateway: Gateway,
    pub(super) rollouts: Arc<Rollouts>,
    pub(super) freshness: Arc<ConfigFreshness>,
    pub(super) floating: Arc<floating_ips::Outputs>,
    pub(super) counters: Counters,
    pub(super) health: HealthGossip,
    pub(super) challenges: Arc<Challenges>,
    pub(super) audit_log: watch::Sender<AuditLog>,
    pub(super) audit_delivered: watch::Sender<AuditPositions>,
    pub(super) clocks: watch::Sender<Clocks>,
    pub(super) traffic: Arc<Traffic>,
    /// The thread that collects the traffic statistics.
    pub(super) collector: JoinHandle<()>,
    /// The addresses of targets that the previous process has stored.
    pub(super) source_answers: SourceAnswers,
}

impl DataPlane {
    /// Starts to serve clients from the stored config. This needs no other member.
    pub(super) fn start(
        process: &Process,
        data: &DataDir,
        storage: &Storage,
    ) -> anyhow::Result<Self> {
        let settings = &process.settings;
        let registry = &process.registry;

        let mut proxy = settings.data_plane(data, &process.descriptors);
        let freshness = proxy.freshness.clone();
        let challenges = proxy.challenges.clone();

        let floating = floating_ips::Outputs::new(registry).context("metrics of floating IPs")?;
        proxy.handovers = settings.announcer.is_some().then(|| floating.handovers());

        let counters = share_rate_limits(&mut proxy, settings, data, storage, registry)?;

        let audit_log = watch::Sender::new(AuditLog::default());
        let audit_delivered = proxy.audit_delivered.clone();
        proxy.audit_log = audit_log.subscribe();

        let clocks = watch::Sender::new(Clocks::default());
        let folder = settings.data.join(traffic::FOLDER);
        let traffic = Traffic::open(&folder, settings.traffic_disk, clocks.subscribe(), registry)
            .context("metrics of the traffic")?;
        let (to_collector, from_workers) = mpsc::sync_channel(traffic::WAITING_MAX);
        proxy.traffic = Some(to_collector);
        proxy.samples = traffic.samples.clone();

        let source_answers = sources::load(data);
        proxy.source_answers.clone_from(&source_answers);
        let health =
            HealthGossip::new(proxy.checks.clone(), registry).context("metrics of checks")?;

        let rollouts = Arc::new(Rollouts::new(storage.past()));
        freshness.begin_catch_up(CATCH_UP_MAX);
        let gateway = Gateway::start(proxy, process.catalog.clone(), rollouts.served(), registry)
            .context("serve clients")?;
        // The time to compile a large config does not count.
        freshness.begin_catch_up(CATCH_UP_MAX);
        log_listeners(&gateway, storage);

        let collector = traffic::start(
            traffic.clone(),
            from_workers,
            gateway.installed(),
            rollouts.served(),
        )
        .context("start the thread that collects the traffic")?;
        Ok(Self {
            gateway,
            rollouts,
            freshness,
            floating: Arc::new(floating),
            counters,
            health,
            challenges,
            audit_log,
            audit_delivered,
            clocks,
            traffic,
            collector,
            source_answers,
        })
    }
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
    view.load(data);

    proxy.rate_limits = rates;
    Ok(counters)
}

fn log_listeners(gateway: &Gateway, storage: &Storage) {
    for address in gateway.addresses_tls() {
        tracing::info!(%address, "serving clients over TLS");
    }
    for (listener, address) in gateway.addresses_tcp() {
        tracing::info!(%listener, %address, "serving clients of TCP routes");
    }
    let revision = storage.config().borrow().revision;
    for address in gateway.addresses() {
        tracing::info!(%address, %revision, "serving clients");
    }
}
