//! Makes the node a member of its cluster, and starts the tasks that only members run.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use gateway_proxy::Gateway;
use model::{
    Kind, Visibility,
    cluster::{Cluster, ClusterChange},
};
use raft::{Consensus, OnRefusal, Storage};
use tokio::{
    net::TcpListener,
    sync::{SetOnce, watch},
};
use tokio_util::sync::CancellationToken;

use super::Runner;
use crate::{
    acme, admin,
    auth_failures::PEER_PORT,
    background::{Tasks, restarted, sleep_to_tick},
    backup::schedule::Scheduler,
    cluster::{
        address,
        admission::Checks,
        counters::{Counters, Roles},
        gossip::{self, Gossip, NodeMetadata, RemovedSenderLog},
        handle::{self, ClusterHandle, PeerPort},
        health_gossip::HealthGossip,
        join, peer_service,
        queries::Responders,
    },
    doctor, floating_ips,
    identity::{NodeIdentity, renew},
    node::{Node, crashes, sources},
    notify, registries, rollout,
    tasks::{
        audit_log, catch_up, certificates, clocks, drains, expired_limits, expiry, freshness,
        listing::Listing, private_keys, quotas, rotation,
    },
    traffic, uploads,
};

/// How often this node announces its state by gossip.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// The parts that a [`ClusterHandle`] takes over when the node is in a cluster.
pub(super) struct ClusterParts {
    pub(super) storage: Storage,
    pub(super) port: PeerPort,
    pub(super) counters: Counters,
    pub(super) health: HealthGossip,
    pub(super) responders: Responders,
}

impl Runner {
    /// Starts Raft and gossip, and serves the admin API on `admin_listener`. With `first_change`,
    /// this node is the founder and proposes that change. `advertise` is the address from gwctl.
    pub(super) async fn become_member(
        &self,
        identity: NodeIdentity,
        first_change: Option<ClusterChange>,
        admin_listener: TcpListener,
        advertise: Option<String>,
    ) -> anyhow::Result<Arc<ClusterHandle>> {
        let node = &self.node;
        let settings = &self.node.settings;
        let tls = identity.admin_tls()?;

        let parts = self.cluster_parts.lock().await.take();
        let parts = parts.context("this node is in a cluster already")?;
        self.choose_address(&parts.storage, &identity, advertise);

        // Boxed, because the future is large.
        let started = Box::pin(start_member(node, parts, identity, first_change)).await;
        if let Err(error) = &started {
            // The parts were consumed, so the process must exit. A restart resumes from
            // disk.
            self.fail(format!("become a member: {error:#}"));
        }
        let cluster = Arc::new(started?);
        tracing::info!(
            id = %cluster.identity.node_id,
            cluster = %cluster.identity.cluster_id,
            "in the cluster"
        );

        node.cluster.replace(Some(cluster.clone()));
        self.spawn_essential_tasks(&cluster);
        self.spawn_restarted_tasks(&cluster);

        let tls = match settings.admin_certificate.clone() {
            Some(name) => admin::with_public_certificate(&tls, name, cluster.consensus.config()),
            None => tls,
        };
        node.tasks.spawn_graceful(admin::serve_tls(
            node.clone(),
            admin_listener,
            tls,
            node.stopping().clone(),
        ));
        Ok(cluster)
    }

    /// Sets the address at which other members reach this node. `requested` comes from gwctl.
    fn choose_address(
        &self,
        storage: &Storage,
        identity: &NodeIdentity,
        requested: Option<String>,
    ) {
        let node = &self.node;
        let configured = node.settings.advertise.as_ref();
        let listed = listed_address(&storage.cluster().borrow(), identity);

        let chosen = address::choose(&node.data, requested, configured, listed);
        node.advertised.get_or_init(|| chosen.unwrap_or_default());
    }

    /// Starts the tasks whose panic aborts the process.
    fn spawn_essential_tasks(&self, cluster: &Arc<ClusterHandle>) {
        let node = &self.node;
        let tasks = &self.node.tasks;
        let consensus = &cluster.consensus;

        tasks.spawn(keep_listed(
            node.clone(),
            cluster.clone(),
            self.failed.clone(),
        ));
        tasks.spawn(raise_to_base_level(
            consensus.clone(),
            self.members_too_old.clone(),
        ));
        tasks.spawn(announce(node.clone(), cluster.clone()));
        tasks.spawn(renew::keep_renewed(
            cluster.identity.clone(),
            consensus.cluster(),
        ));

        tasks.spawn(freshness::renew_periodically(
            consensus.clone(),
            node.installed.clone(),
            node.freshness.clone(),
        ));
        tasks.spawn(freshness::follow_removal(
            consensus.clone(),
            node.freshness.clone(),
            node.settings.shutdown_delay,
        ));
        tasks.spawn(clocks::keep_time(
            cluster.clone(),
            node.clocks.clone(),
            self.clock_offsets.clone(),
        ));

        tasks.spawn(quotas::report_periodically(
            cluster.clone(),
            node.clocks.subscribe(),
        ));
        tasks.spawn(quotas::backlog::report(cluster.clone(), node.data.clone()));
        tasks.spawn(quotas::follow(consensus.usage(), cluster.limits.clone()));
        tasks.spawn(catch_up::run(
            cluster.clone(),
            node.data.clone(),
            node.clocks.subscribe(),
        ));

        tasks.spawn(audit_log::publish(
            cluster.clone(),
            self.audit_log.clone(),
            self.audit_delivered.clone(),
        ));
        tasks.spawn(audit_log::commit_progress(
            consensus.clone(),
            self.audit_delivered.subscribe(),
        ));

        if let Some(secret) = node.settings.join_secret.clone() {
            tasks.spawn(join::keep_calling(
                cluster.clone(),
                node.settings.join.clone(),
                secret.clone(),
            ));
            tasks.spawn(join::keep_invitation(cluster.clone(), secret));
        }

        if let Some(size) = node.settings.cluster_size {
            tasks.spawn(join::remove_surplus(
                cluster.clone(),
                size,
                node.settings.remove_after,
            ));
        }
    }

    /// Starts the tasks that restart after a panic. They read the config, so a config that triggers
    /// a bug would otherwise crash all nodes, or each new leader.
    fn spawn_restarted_tasks(&self, cluster: &Arc<ClusterHandle>) {
        let tasks = &self.node.tasks;
        tasks.spawn(restarted(cluster, certificates::watch));
        tasks.spawn(restarted(cluster, expired_limits::free_periodically));

        let shared = (self.rollouts.clone(), self.doctor.clone());
        self.spawn_restarted(cluster, move |node, cluster| {
            rollout::lead(shared.clone(), node, cluster)
        });

        let outputs = self.floating.clone();
        self.spawn_restarted(cluster, move |node, cluster| {
            floating_ips::run(outputs.clone(), node, cluster)
        });

        let doctor = self.doctor.clone();
        self.spawn_restarted(cluster, move |node, cluster| {
            doctor::watch(doctor.clone(), node, cluster)
        });

        let notifier = self.notifier.clone();
        self.spawn_restarted(cluster, move |node, cluster| {
            notify::run(notifier.clone(), node, cluster)
        });

        self.spawn_restarted(cluster, floating_ips::reach::watch);
        self.spawn_restarted(cluster, sources::fill_missing);
        self.spawn_restarted(cluster, crashes::follow_members);
        self.spawn_restarted(cluster, crashes::report_own);
        self.spawn_restarted(cluster, rollout::end_expired_changes);
        self.spawn_restarted(cluster, expire_drains);
        self.spawn_restarted(cluster, expire_leases);
        self.spawn_restarted(cluster, registries::controller::lead);
        self.spawn_restarted(cluster, registries::setting::keep_controller_on);
        self.spawn_restarted(cluster, write_backups);
        self.spawn_restarted(cluster, |_, cluster| private_keys::erase_once(cluster));

        self.spawn_restarted(cluster, |node, cluster| {
            traffic::keep_copies(node.traffic.clone(), cluster)
        });
        self.spawn_restarted(cluster, |node, cluster| {
            expiry::remove_periodically(cluster, node.clocks.subscribe())
        });
        self.spawn_restarted(cluster, uploads::migration::run_on_leader);
        let rollouts = self.rollouts.clone();
        let doctor = self.doctor.clone();
        self.spawn_restarted(cluster, move |_, cluster| {
            let rollouts = rollouts.clone();
            let doctor = doctor.clone();
            let config = cluster.consensus.config();
            let reinstall = move || rollouts.reinstall();
            uploads::repair::run(cluster, reinstall, move |damaged| {
                let config = config.borrow().clone();
                doctor.set_damaged_chunks(&config, damaged);
            })
        });
        self.spawn_restarted(cluster, |node, cluster| {
            uploads::expiry::drop_periodically(cluster, node.clocks.subscribe())
        });
        self.spawn_restarted(cluster, |node, cluster| {
            rotation::rotate_periodically(cluster, node.catalog.clone(), node.clocks.subscribe())
        });

        let handles = acme::Handles {
            consensus: cluster.consensus.clone(),
            cluster: self.node.clone(),
            connector: self.node.settings.options.connector(),
        };
        tasks.spawn(restarted(&handles, acme::order_and_renew));
    }

    /// Spawns the task that `start` returns, and calls `start` again after each panic.
    fn spawn_restarted<S, F>(&self, cluster: &Arc<ClusterHandle>, start: S)
    where
        S: Fn(Arc<Node>, Arc<ClusterHandle>) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let handles = (self.node.clone(), cluster.clone());
        let task = restarted(&handles, move |(node, cluster)| start(node, cluster));
        self.node.tasks.spawn(task);
    }
}

/// Returns this node's peer address in the list of members.
pub(super) fn listed_address(cluster: &Cluster, identity: &NodeIdentity) -> Option<String> {
    let entry = cluster.nodes.get(&identity.node_id)?;
    Some(entry.address.clone())
}

/// Starts consensus, the peer port and gossip.
async fn start_member(
    node: &Arc<Node>,
    parts: ClusterParts,
    identity: NodeIdentity,
    first_change: Option<ClusterChange>,
) -> anyhow::Result<ClusterHandle> {
    let ClusterParts {
        storage,
        port: PeerPort { tcp, udp },
        mut counters,
        health,
        responders,
    } = parts;
    let metadata = NodeMetadata {
        certificate_expires_at_ms: identity.certificate_expires_at_ms(),
        ..node.metadata(None)
    };
    let cluster = storage.cluster();

    let tls = identity.peer_tls()?;
    let consensus = start_consensus(node, storage, &identity, &tls).await?;

    let boot = gossip::record_start(&node.data)?;
    let routes = peer_service::routes(
        &consensus,
        &identity,
        boot.clone(),
        responders.clone(),
        node.auth_failures.clone(),
        node.settings.join_secret.clone(),
    );
    let server = serve_peer_port(node, consensus.clone(), tcp, tls, routes);

    if let Some(change) = first_change {
        consensus
            .form(&node.advertised(), change)
            .await
            .context("form the cluster")?;
    }

    let limits = counters.view();
    let consensus_for_roles = consensus.clone();
    counters.begin(move || Roles::read(&consensus_for_roles));

    let consensus_for_log = consensus.clone();
    let gossip_parts = gossip::GossipParts {
        node_id: identity.node_id,
        cluster_id: &identity.cluster_id,
        boot: boot.clone(),
        ask: handle::session_query(&consensus, &boot),
        removed_senders: RemovedSenderLog::new(move |id| consensus_for_log.is_gone(id)),
        socket: udp,
        cluster,
        metadata,
        protocols: gossip::Protocols {
            counters,
            health,
            floating: node.floating.clone(),
        },
    };
    let starting = Gossip::start(gossip_parts, &node.registry);
    // Boxed, because the future is large.
    let gossip = Box::pin(starting).await.context("start gossip")?;
    tracing::info!(address = %gossip.address(), "gossiping");

    Ok(ClusterHandle {
        consensus,
        identity,
        gossip,
        limits,
        since: Instant::now(),
        boot,
        responders,
        draining: CancellationToken::new(),
        server,
    })
}

/// Starts this node's part of the Raft group.
async fn start_consensus(
    node: &Arc<Node>,
    storage: Storage,
    identity: &NodeIdentity,
    tls: &raft::PeerTls,
) -> anyhow::Result<Consensus> {
    let settings = raft::Settings {
        promote_after: node.settings.promote_after,
        descriptors_end: node.descriptors.peer_end,
        ..raft::Settings::default()
    };
    let raft_identity = identity.raft_identity(node.advertised());
    let members = (*identity.members).clone();
    // The node owns the consensus, which must not keep the node alive.
    let weak_node = Arc::downgrade(node);
    let installed = move || {
        weak_node
            .upgrade()?
            .with_gateway(Gateway::compiled_config)
            .ok()
    };
    let checks = Arc::new(Checks::new(
        node.catalog.clone(),
        node.cluster.clone(),
        node.settings.admin_certificate.clone(),
        Box::new(installed),
    ));

    let consensus =
        Consensus::start(storage, raft_identity, tls, members, checks, settings).await?;
    consensus.follow_installed(node.installed.clone());
    Ok(consensus)
}

/// Serves Raft and `routes` to other nodes, until the returned tasks are stopped.
fn serve_peer_port(
    node: &Node,
    consensus: Consensus,
    listener: TcpListener,
    tls: raft::PeerTls,
    routes: tonic::service::Routes,
) -> Tasks {
    let failures = node.auth_failures.clone();
    let on_refusal: OnRefusal =
        Arc::new(move |address, reason| failures.refuse(PEER_PORT, address, None, reason));

    let server = Tasks::default();
    let stop = server.stopping().clone();
    server.spawn_graceful(async move {
        consensus
            .serve(listener, &tls, routes, on_refusal, stop)
            .await;
    });
    server
}

/// Keeps the node's entry in the list of members up to date until the node drains. Sends the reason
/// to `failed` once the member has failed permanently, or another process uses its identity.
async fn keep_listed(
    node: Arc<Node>,
    cluster: Arc<ClusterHandle>,
    failed: watch::Sender<Option<String>>,
) {
    let listing = Listing {
        cluster: cluster.clone(),
        info: node.info(node.advertised()),
    };
    let updating = Box::pin(listing.keep_updated());
    let reason = tokio::select! {
        reason = cluster.failure() => reason,
        Some(duplicate) = cluster.draining.run_until_cancelled(updating) => duplicate.to_string(),
    };
    failed.send_replace(Some(reason));
}

/// Has the cluster raised to the lowest feature level of this version, or sets `too_old`.
async fn raise_to_base_level(consensus: Consensus, too_old: Arc<SetOnce<raft::MembersTooOld>>) {
    if let Err(error) = consensus.raise_to_base_level().await {
        let _ = too_old.set(error);
    }
}

/// Ends the leases that were not renewed, while this node is the leader.
async fn expire_leases(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    node.renewals.expire(&cluster).await;
}

/// Ends the drains of addresses that have left their upstream.
async fn expire_drains(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let is_missing = |upstream: &model::Name, address: &str| {
        let is_missing = node.with_gateway(|gateway| {
            // A closed upstream has no targets until it is corrected.
            let closed = gateway.compiled_config().closed_objects();
            let found = gateway.find_targets(&Visibility::ALL, Some(upstream), Some(address));
            found.targets == 0 && !closed.contains_key(&(Kind::Upstream, upstream.clone()))
        });
        is_missing == Ok(true)
    };
    drains::expire(&cluster, is_missing).await;
}

/// Writes the scheduled backups.
async fn write_backups(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let list_crashes = || crashes::list_known(&node, &cluster);
    let scheduler = Scheduler {
        settings: &node.settings,
        status: &node.backups,
        cluster: &cluster,
        traffic: &node.traffic,
        list_crashes: &list_crashes,
    };
    scheduler.run().await;
}

/// Announces the state of the node at intervals, and after each installed revision.
async fn announce(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let mut installed = node.installed.clone();
    loop {
        node.announce(&cluster);
        tokio::select! {
            () = sleep_to_tick(ANNOUNCE_INTERVAL) => {}
            changed = installed.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}
