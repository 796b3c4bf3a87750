//! The state of a running node, as the admin API and the doctor see it.

pub(crate) mod crashes;
mod gate;
mod key_rotation;
pub(crate) mod logins;
mod policy_cluster;
pub(crate) mod queries;
pub(crate) mod refusals;
pub(crate) mod served;
pub(crate) mod sources;
pub(crate) mod wait;

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use gateway_proxy::{Catalog, ConfigFreshness, Gateway};
use journal::DataDir;
use model::{
    Code, Config, Revision,
    api::{JoinResult, NewCluster},
    cluster::REJOIN_ADVICE,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::{
    crashes::KnownCrashes, logins::Logins, refusals::Refusals, served::Served,
    sources::StoredSources,
};
use crate::{
    auth_failures::AuthFailures,
    background::Tasks,
    backup::schedule::BackupStatus,
    cluster::{
        clocks::Clocks,
        floating_ips::FloatingIps,
        gossip::NodeMetadata,
        handle::{ClusterHandle, Membership},
        leases::Renewals,
    },
    identity::{self, NodeInfo},
    os::{data_dir::SOCKET_FILE, descriptors::Descriptors},
    settings::{Bootstrap, Settings},
    traffic::Traffic,
};

/// The error message for a component that has already shut down.
const STOPPING: &str = "the node is stopping";

/// How long a new process delays readiness while it waits for a quorum to confirm its config.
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

/// Forms or joins a cluster. This starts further parts of the node, so `run` implements it.
pub(crate) trait Formation: Send + Sync {
    /// See [`Node::form`].
    fn form(
        self: Arc<Self>,
        advertise: Option<String>,
    ) -> BoxFuture<'static, Result<NewCluster, identity::Error>>;

    /// See [`Node::join`].
    fn join<'a>(
        &'a self,
        address: &'a str,
        token: &'a str,
        advertise: Option<String>,
    ) -> BoxFuture<'a, Result<JoinResult, identity::Error>>;
}

/// A running node.
pub(crate) struct Node {
    pub(crate) settings: Settings,
    /// The data directory with its cipher, for all files that may contain a secret.
    pub(crate) data: DataDir,
    /// The policy types of this build.
    pub(crate) catalog: Catalog,
    /// The registry of the metrics.
    pub(crate) registry: gateway_proxy::Registry,
    pub(crate) descriptors: Descriptors,
    pub(crate) auth_failures: Arc<AuthFailures>,
    pub(crate) refusals: Refusals,
    pub(crate) logins: Logins,
    pub(crate) renewals: Renewals,
    pub(crate) traffic: Arc<Traffic>,
    /// When earlier processes of this node have crashed.
    pub(crate) crashes: watch::Sender<KnownCrashes>,
    pub(crate) backups: BackupStatus,
    pub(crate) registry_failures: discovery::Failures,
    /// The state of the files that `gwnode serve` follows.
    pub(crate) served: Mutex<Served>,
    pub(crate) floating: Arc<FloatingIps>,
    /// `None` once the node drains.
    pub(crate) gateway: Mutex<Option<Gateway>>,
    pub(crate) sources: StoredSources,
    /// The newest committed config.
    pub(crate) config: watch::Receiver<Arc<Config>>,
    /// The revision that the data plane serves.
    pub(crate) installed: watch::Receiver<Revision>,
    /// The number of the newest purge that this node has applied.
    pub(crate) purged: watch::Receiver<u64>,
    /// When a majority last confirmed that the served config is the newest.
    pub(crate) freshness: Arc<ConfigFreshness>,
    pub(crate) cluster: Membership,
    /// How far the time of this process can be trusted.
    pub(crate) clocks: watch::Sender<Clocks>,
    /// The address at which other members reach this node, once it is in a cluster.
    pub(crate) advertised: OnceLock<String>,
    /// The discriminant of a [`Phase`].
    pub(crate) phase: AtomicU8,
    pub(crate) formation: Weak<dyn Formation>,
    /// The listeners of the admin API, and all background tasks.
    pub(crate) tasks: Tasks,
}

impl Node {
    pub(crate) fn phase(&self) -> Phase {
        const STARTING: u8 = Phase::Starting as u8;
        const READY: u8 = Phase::Ready as u8;

        match self.phase.load(Ordering::SeqCst) {
            STARTING => Phase::Starting,
            READY => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// The address at which other members reach this node, or an empty string if it is unknown.
    pub(crate) fn advertised(&self) -> String {
        self.advertised
            .get()
            .or(self.settings.advertise.as_ref())
            .cloned()
            .unwrap_or_default()
    }

    /// Cancelled when the node's listeners must close.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        self.tasks.stopping()
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::SeqCst);
    }

    /// Calls `inspect` with the data plane.
    ///
    /// # Errors
    /// Fails once the node drains.
    pub(crate) fn with_gateway<T>(&self, inspect: impl FnOnce(&Gateway) -> T) -> Result<T, String> {
        let gateway = self.gateway.lock();
        gateway
            .as_ref()
            .map(inspect)
            .ok_or_else(|| STOPPING.to_owned())
    }

    /// Forms a single-node cluster. The work continues if the caller gives up, for example on a
    /// slow disk. The next call then returns the result, with the only copy of the admin token.
    pub(crate) async fn form(
        &self,
        advertise: Option<String>,
    ) -> Result<NewCluster, identity::Error> {
        self.formation()?.form(advertise).await
    }

    /// Joins the cluster of the member at `address`.
    pub(crate) async fn join(
        &self,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<JoinResult, identity::Error> {
        self.formation()?.join(address, token, advertise).await
    }

    fn formation(&self) -> Result<Arc<dyn Formation>, identity::Error> {
        let stopping = || identity::Error::refused(Code::Unavailable, STOPPING);
        self.formation.upgrade().ok_or_else(stopping)
    }

    /// Describes this node for the list of members, with `advertise` as its peer address.
    pub(crate) fn info(&self, advertise: String) -> NodeInfo {
        NodeInfo {
            name: self.settings.name.clone(),
            advertise,
            admin: self.settings.admin_advertise.clone(),
            voting: self.settings.voting(),
        }
    }

    /// The path of the node's local socket.
    pub(crate) fn socket_path(&self) -> PathBuf {
        self.settings.data.join(SOCKET_FILE)
    }

    /// Fails with the reason if load balancers should not send clients to this node.
    pub(crate) fn ready(&self) -> Result<(), String> {
        if self.phase() == Phase::Draining {
            return Err("the node is draining".to_owned());
        }
        self.served.lock().check_ready()?;
        let Some(cluster) = self.cluster.get() else {
            let reason = if self.settings.bootstrap == Bootstrap::None {
                "the node is in no cluster yet: gwctl cluster init, or gwctl cluster join"
            } else {
                // Don't suggest `gwctl cluster init` here, because it would form a second cluster.
                "the node is in no cluster yet, and waits for the others. Its log says why"
            };
            return Err(reason.to_owned());
        };

        if cluster.consensus.was_removed_itself() {
            return Err(format!(
                "the node was removed from its cluster. {REJOIN_ADVICE}"
            ));
        }
        if self.freshness.is_leaving() {
            return Err("the node is being removed from its cluster".to_owned());
        }
        let has_no_config = *self.installed.borrow() == Revision::default();
        if has_no_config && cluster.consensus.config().borrow().revision > Revision::default() {
            return Err(
                "the node can't use the cluster's config. Its log contains the reason".to_owned(),
            );
        }

        // The node can also serve clients without the others, so it does not wait for long.
        if cluster.since.elapsed() < FIRST_CONFIRMATION_TIMEOUT {
            self.check_caught_up(&cluster)?;
        }
        if let Some(reason) = cluster.consensus.outdated() {
            return Err(reason.to_string());
        }
        if !self.sources.check_ready(cluster.since.elapsed()) {
            return Err(
                "the node has just started, and waits for the addresses of targets".to_owned(),
            );
        }
        Ok(())
    }

    /// Fails with the reason while a new process still waits for the other members.
    fn check_caught_up(&self, cluster: &ClusterHandle) -> Result<(), &'static str> {
        // Policies with `on_partition: deny` would refuse requests.
        if self.freshness.age().is_none() {
            return Err("the node has just started, and checks whether its config is the newest");
        }

        // Changes that wait for all nodes would not wait for this one.
        let cluster_state = cluster.consensus.cluster();
        if cluster_state.borrow().is_stopped(cluster.identity.node_id) {
            return Err("the node has just started, and the cluster still lists it as stopped");
        }

        if !cluster.limits.has_caught_up.load(Ordering::Relaxed) {
            return Err(
                "the node has just started, and asks the others for the counts of rate limits",
            );
        }
        Ok(())
    }

    /// The state of this node that gossip announces.
    pub(crate) fn metadata(&self, cluster: Option<&ClusterHandle>) -> NodeMetadata {
        let policy_types: Vec<_> = self.catalog.iter().map(|kind| kind.name).collect();
        NodeMetadata {
            phase: self.phase().as_str().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            applied: cluster
                .map(|cluster| cluster.consensus.config().borrow().revision)
                .unwrap_or_default(),
            installed: *self.installed.borrow(),
            certificate_expires_at_ms: cluster
                .map_or(0, |cluster| cluster.identity.certificate_expires_at_ms()),
            ca: cluster
                .map(|cluster| cluster.identity.ca_fingerprint())
                .unwrap_or_default(),
            admin_certificate: self.settings.admin_certificate.clone(),
            policy_types: policy_types.join(" "),
        }
    }

    /// Announces the current state of this node by gossip, and reports the revisions of the other
    /// members to consensus. Also ends the phase `Starting` once a leader is known.
    pub(crate) fn announce(&self, cluster: &ClusterHandle) {
        if self.phase() == Phase::Starting && cluster.consensus.status().leader.is_some() {
            self.set_phase(Phase::Ready);
        }
        cluster.gossip.announce(self.metadata(Some(cluster)));
        for peer in cluster.gossip.peers().iter() {
            if let Some(metadata) = &peer.metadata
                && let Some(heard) = peer.last_contact
            {
                cluster
                    .consensus
                    .record_gossip(peer.node_id, metadata.installed, heard);
            }
        }
    }
}
