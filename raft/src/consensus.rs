//! The Raft group as the rest of the node uses it.
//!
//! [`Consensus`] wraps openraft. This file starts it, and gives access to the applied state. Its
//! other methods are in the child modules: `call` for changes and reads, `status` for the leader
//! and the voters, `health` for disk faults, and `removal` for removing a member.

mod base_level;
mod call;
mod chunk_transfer;
mod compaction;
mod distance;
mod edit;
mod failover;
pub(crate) mod forward;
mod forward_service;
mod health;
mod incoming;
mod leader;
mod levels;
mod member_probe;
mod membership;
mod message_validation;
mod network;
mod outgoing;
mod probe;
pub(crate) mod proposer;
mod queries;
mod removal;
mod report;
pub(crate) mod service;
mod settings;
mod shutdown;
mod status;
mod stopped;
mod unconfirmed;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use cluster_proto::{
    MESSAGE_BYTES_MAX, REPLY_BYTES_MAX,
    common::KnownMember,
    forward::forward_server::ForwardServer,
    raft::{raft_client::RaftClient, raft_server::RaftServer},
};
use futures::{FutureExt, future::BoxFuture};
use model::{
    Config, NodeId, Usage,
    cluster::{Cluster, ClusterChange, ClusterOutcome},
};
use openraft::{Raft, async_runtime::WatchReceiver};
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

pub(crate) use self::call::{USAGE_ITEMS_MAX, random, usage_request};
pub use self::{
    base_level::MembersTooOld,
    compaction::DiskUsage,
    distance::Ping,
    edit::{Admission, Edit, Expect},
    health::{Fault, Outdated},
    probe::Followers,
    settings::Settings,
    status::{Role, Status},
};
use self::{
    chunk_transfer::REPAIR_WAIT, failover::Contact, incoming::Incoming, levels::Levels,
    proposer::Proposer, service::Service,
};
use crate::{
    Error,
    peer::{
        addresses::{Addresses, SUGGESTED_MAX, is_host_port},
        authenticate::Authenticator,
        authorize::{Authorized, OnRefusal},
        budget::Budgets,
        dial::{Channel, Dial, TlsDial},
        directory::{Directory, PublicKeys},
        peers::{Identity, PeerTls, Peers},
        serve,
        transfer::{inbox::Inbox, send::Uploader},
    },
    runtime::blocking,
    state::{
        history::{Past, Unconfirmed},
        types::{PeerNode, Types},
    },
    storage::{
        Storage, backup::Backup, log::Log, snapshot::Snapshots, state_machine::StateMachine,
        sync::SyncCounts,
    },
};

/// Time limit for committing the first entry of a cluster.
const FORM_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for each attempt to commit that entry.
const FORM_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The state that all clones of a [`Consensus`] share.
struct Inner {
    raft: Raft<Types, StateMachine>,
    peers: Peers,
    /// The large messages that other members upload in parts.
    inbox: Inbox,
    /// Per-member memory budgets for large queries and their replies. See [`queries`].
    queries: Budgets,
    /// The round trip to the farthest member that has answered the last member probe.
    round_trip_ms: AtomicU64,
    state_machine: StateMachine,
    snapshots: Snapshots,
    log: Log,
    proposer: Proposer,
    settings: Settings,
    /// The last message of a leader. `None` if this process has received none.
    contact: watch::Sender<Option<Contact>>,
    /// The error that has stopped Raft, if any.
    fatal: watch::Receiver<Option<String>>,
    stop: CancellationToken,
    tasks: tokio::sync::Mutex<JoinSet<()>>,
    /// The public keys by which members are authenticated.
    directory: Directory,
    /// Further addresses to try for members that have moved.
    addresses: Addresses,
    /// The feature level that each member supports.
    levels: Levels,
    probe_times: stopped::ProbeTimes,
    health: health::Health,
    /// On the leader: the stopped members that may exit, because no change of the voters is due.
    dismissed: watch::Sender<BTreeSet<NodeId>>,
}

/// A change that waits for its confirmation.
#[derive(Debug)]
pub struct PendingChange {
    /// The change, which is reverted unless it is confirmed in time.
    pub change: Unconfirmed,
    /// The time that is left to confirm it.
    pub time_left: Duration,
}

/// This node's membership in the Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

impl Consensus {
    /// Starts Raft on this node. Other members can reach it only while [`Consensus::serve`] runs
    /// too. `announced` is the member list that this node received when it joined.
    ///
    /// # Errors
    /// Fails if the settings are invalid, or if Raft can't load its state.
    pub fn start(
        storage: Storage,
        identity: Identity,
        tls: &PeerTls,
        mut announced: PublicKeys,
        admission: Arc<dyn Admission>,
        settings: Settings,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        // Ids grow with each admission, so the members at the time of joining have no higher id
        // than this node. A malicious leader could invent higher ones, and the log can't disprove
        // them.
        announced.retain(|node, _| *node <= identity.node_id);
        let directory = Directory::following(&storage, announced);
        let addresses = Addresses::default();
        let dial = Arc::new(TlsDial::new(
            &identity.cluster_id,
            &tls.client,
            directory.clone(),
            addresses.clone(),
        ));
        // Boxed, so that openraft is compiled here and not in each caller.
        Box::pin(Self::start_with_dial(
            storage,
            identity,
            dial,
            (directory, addresses),
            admission,
            settings,
        ))
    }

    /// Like [`Consensus::start`], but connects through `dial`, so that tests can replace TLS.
    pub(crate) async fn start_with_dial(
        storage: Storage,
        identity: Identity,
        dial: Arc<dyn Dial>,
        (directory, addresses): (Directory, Addresses),
        admission: Arc<dyn Admission>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let identity = Arc::new(identity);
        let config = Arc::new(settings.openraft(&identity.cluster_id)?);
        let peers = Peers::new(identity.clone(), dial);
        let state_machine = storage.state_machine.clone();
        let log = storage.log.clone();

        let cutoff = compaction::Cutoff::default();
        let cluster = state_machine.cluster();
        let probe_times = stopped::ProbeTimes::default();
        let network = network::Network {
            peers: peers.clone(),
            cutoff: cutoff.clone(),
            cluster,
            probe_times: probe_times.clone(),
            chunks: state_machine.chunks().clone(),
            snapshots: storage.snapshots.clone(),
        };
        let raft = Raft::new(
            identity.node_id.0,
            config,
            network,
            storage.log,
            storage.state_machine,
        )
        .await
        .map_err(|error| Error::Fatal(error.to_string()))?;

        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let levels = Levels::new(identity.node_id, settings.feature_level);
        let (proposer, proposer_task) = Proposer::new(
            raft.clone(),
            state_machine.clone(),
            levels.clone(),
            admission,
            settings.election_max,
            stop.clone(),
        );
        tasks.spawn(proposer_task);

        let (fatal_sender, fatal) = watch::channel(None);
        tasks.spawn(watch_fatal(raft.clone(), fatal_sender, stop.clone()));

        let inner = Inner {
            raft,
            peers,
            inbox: Inbox::default(),
            queries: Budgets::default(),
            round_trip_ms: AtomicU64::new(0),
            state_machine,
            snapshots: storage.snapshots,
            log,
            proposer,
            settings,
            contact: watch::Sender::default(),
            fatal,
            stop,
            tasks: tokio::sync::Mutex::new(tasks),
            directory,
            addresses,
            levels,
            probe_times,
            health: health::Health::new(storage.disk, storage.syncer),
            dismissed: watch::Sender::default(),
        };
        let consensus = Self {
            inner: Arc::new(inner),
        };
        consensus.spawn_background_tasks(cutoff).await;
        Ok(consensus)
    }

    /// Starts the tasks that run until consensus stops.
    async fn spawn_background_tasks(&self, cutoff: compaction::Cutoff) {
        let background_tasks = [
            member_probe::repeat(self.clone()).boxed(),
            failover::watch_leader(self.clone()).boxed(),
            compaction::run(self.clone(), cutoff).map(drop).boxed(),
            health::run(self.clone()).boxed(),
            report::log_changes(self.clone()).boxed(),
            membership::reconcile(self.clone()).boxed(),
        ];

        let mut tasks = self.inner.tasks.lock().await;
        for task in background_tasks {
            let stop = self.inner.stop.clone();
            tasks.spawn(stop.run_until_cancelled_owned(task).map(drop));
        }
    }

    /// Serves the Raft calls of other members and the services in `extra` on this listener, until
    /// `shutdown`.
    pub fn serve<'a>(
        &self,
        listener: TcpListener,
        tls: &'a PeerTls,
        extra: tonic::service::Routes,
        on_refusal: OnRefusal,
        shutdown: CancellationToken,
    ) -> BoxFuture<'a, ()> {
        let services = self.services(extra, on_refusal);
        Box::pin(serve::serve(
            listener,
            tls,
            services,
            self.inner.settings.descriptors_end,
            shutdown,
        ))
    }

    /// The services of the peer port: the Raft calls, and the services in `extra`.
    pub(crate) fn services(
        &self,
        extra: tonic::service::Routes,
        on_refusal: OnRefusal,
    ) -> Authorized {
        let service = Service {
            consensus: self.clone(),
            incoming: Incoming::default(),
            budgets: Arc::default(),
        };
        let budgets = service.budgets.clone();
        let raft_server = RaftServer::new(service.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let forward_server = ForwardServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let routes = extra.add_service(raft_server).add_service(forward_server);

        let consensus = self.clone();
        let authenticator = Authenticator {
            cluster_id: self.identity().cluster_id.as_str().into(),
            directory: self.inner.directory.clone(),
            probe: Arc::new(move || {
                let consensus = consensus.clone();
                Box::pin(async move { consensus.ask_members().await })
            }),
            probed_at: Arc::default(),
        };
        Authorized::new(authenticator, routes, budgets, on_refusal)
    }

    /// Forms a single-node group, which others will reach at `address`, and proposes its first
    /// `change`. A repeated call resumes where the previous one stopped.
    ///
    /// # Errors
    /// Fails if the change is refused or not committed in time, or if Raft has stopped.
    pub async fn form(&self, address: &str, change: ClusterChange) -> Result<(), Error> {
        let raft = &self.inner.raft;
        let is_initialized = raft
            .is_initialized()
            .await
            .map_err(|error| Error::Fatal(error.to_string()))?;
        if !is_initialized {
            let node = PeerNode {
                address: address.to_owned(),
            };
            let members = BTreeMap::from([(self.identity().node_id.0, node)]);
            raft.initialize(members)
                .await
                .map_err(|error| Error::Fatal(error.to_string()))?;
        }

        // On a slow disk, even a node alone needs a while to commit an entry.
        let deadline = Instant::now() + FORM_TIMEOUT;
        let outcome = loop {
            let committing =
                self.cluster_change(change.clone(), "init", None, FORM_ATTEMPT_TIMEOUT);
            match committing.await {
                Err(Error::NoQuorum | Error::TimedOut(_)) if Instant::now() < deadline => {}
                outcome => break outcome?,
            }
        };
        match outcome {
            ClusterOutcome::Done | ClusterOutcome::Admitted(_) | ClusterOutcome::Purged(_) => {
                Ok(())
            }
            // An earlier call has already committed the change.
            ClusterOutcome::Refused { .. } if self.is_formed() => Ok(()),
            ClusterOutcome::Refused { code, reason } => Err(Error::Refused { code, reason }),
        }
    }

    /// True if the first change of this cluster is applied.
    fn is_formed(&self) -> bool {
        let cluster = self.cluster().borrow().clone();
        cluster
            .founding
            .as_ref()
            .is_some_and(|founding| founding.cluster_id == self.identity().cluster_id)
    }

    /// Returns the mTLS channel to a member. It connects lazily, on the first call.
    ///
    /// # Errors
    /// Fails if this node knows no valid address of the member.
    pub fn channel(&self, node: NodeId) -> Result<Channel, Error> {
        self.inner.peers.channel(node, &self.address_of(node)?)
    }

    /// Returns a client for the calls to a member whose replies are small.
    fn client(&self, node: NodeId) -> Result<RaftClient<Channel>, Error> {
        Ok(RaftClient::new(self.channel(node)?).max_decoding_message_size(REPLY_BYTES_MAX))
    }

    /// Prepares uploads to a member that don't depend on this node being the leader.
    fn uploader(&self, node: NodeId) -> Result<Uploader, Error> {
        let no_term = 0;
        self.inner
            .peers
            .uploader(node, &self.address_of(node)?, no_term)
    }

    /// Returns the address of a member. The fallbacks are for members that the applied state does
    /// not list.
    fn address_of(&self, node: NodeId) -> Result<String, Error> {
        self.address_in_state(node)
            .or_else(|| self.address_in_raft(node))
            .or_else(|| self.inner.addresses.self_reported(node))
            .ok_or_else(|| Error::Refused {
                code: model::Code::NotFound,
                reason: format!("node {node} is not a member of the cluster"),
            })
    }

    fn address_in_state(&self, node: NodeId) -> Option<String> {
        let cluster = self.cluster();
        let cluster = cluster.borrow();
        Some(cluster.nodes.get(&node)?.address.clone())
    }

    fn address_in_raft(&self, node: NodeId) -> Option<String> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Some(membership.get_node(&node.0)?.address.clone())
    }

    /// The header of a request to this member.
    pub fn header(&self, to: NodeId) -> cluster_proto::common::Header {
        self.inner.peers.header(to)
    }

    /// The error that stopped consensus, or `None` while it runs. After an error, the process must
    /// exit.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal.clone()
    }

    /// The applied config.
    pub fn config(&self) -> watch::Receiver<Arc<Config>> {
        self.inner.state_machine.config()
    }

    /// The applied state of the cluster, such as its members.
    pub fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.inner.state_machine.cluster()
    }

    /// The applied usage of quotas.
    pub fn usage(&self) -> watch::Receiver<Usage> {
        self.inner.state_machine.usage()
    }

    /// Returns the disk sync counters of this process.
    pub fn syncs(&self) -> SyncCounts {
        self.inner.state_machine.syncs()
    }

    /// The applied config with its history.
    pub fn past(&self) -> Past {
        self.state().past()
    }

    /// Returns the change that waits for its confirmation, if any, and the time that is left.
    pub fn unconfirmed(&self) -> Option<PendingChange> {
        let waiting = self.inner.state_machine.waiting();
        waiting.borrow().as_ref().map(|waiting| PendingChange {
            change: waiting.change.clone(),
            time_left: waiting.time_left(),
        })
    }

    /// Writes a backup of the state that is applied on this node.
    ///
    /// # Errors
    /// [`Error::Io`] if the data directory has no space for the backup.
    pub async fn backup(&self) -> Result<Backup, Error> {
        let pin = self.inner.state_machine.chunks().pin();
        let state = self.state();
        let snapshots = self.inner.snapshots.clone();
        let backup = blocking::run(move || Backup::write(state, &snapshots, pin)).await??;
        if backup.skipped_chunks() == 0 {
            return Ok(backup);
        }
        tokio::time::sleep(REPAIR_WAIT).await;
        blocking::run(move || backup.with_repaired_chunks()).await
    }

    /// Returns the free space on the disk of this node, in bytes.
    ///
    /// # Errors
    /// The error of the operating system.
    pub async fn free_space(&self) -> Result<u64, Error> {
        let snapshots = self.inner.snapshots.clone();
        let free = blocking::run(move || snapshots.free_space()).await?;
        free.map_err(|error| Error::io("the data directory", &error))
    }

    /// The members in the applied state, with their public keys and the addresses at which this
    /// node reaches them.
    pub fn known_members(&self) -> Vec<KnownMember> {
        let cluster = self.cluster().borrow().clone();
        let addresses = &self.inner.addresses;
        cluster
            .nodes
            .iter()
            .map(|(id, node)| KnownMember {
                node_id: id.0,
                public_key: node.public_key.clone(),
                address: addresses
                    .self_reported(*id)
                    .unwrap_or_else(|| node.address.clone()),
            })
            .collect()
    }

    /// Probes the other members now, which updates [`Consensus::was_removed_itself`].
    pub async fn ask_members(&self) {
        member_probe::ask(self).await;
    }

    /// Adds addresses at which to look for the other members, and probes the members. This reunites
    /// a cluster in which every address has changed. Returns the members that answer.
    ///
    /// # Errors
    /// An address is not `host:port`, or there are too many.
    pub async fn reconnect(&self, addresses: Vec<String>) -> Result<Vec<NodeId>, Error> {
        let invalid = |reason| {
            Err(Error::Refused {
                code: model::Code::Invalid,
                reason,
            })
        };
        if addresses.len() > SUGGESTED_MAX {
            return invalid(format!(
                "give at most {SUGGESTED_MAX} addresses: members pass on the others"
            ));
        }
        if let Some(malformed) = addresses.iter().find(|address| !is_host_port(address)) {
            return invalid(format!(
                "{malformed:?} is not an address such as 10.0.0.2:7000"
            ));
        }

        self.inner.addresses.suggest(addresses);
        Ok(member_probe::ask(self).await.answered)
    }

    /// Returns the feature level that a member supports, or `None` if the member has not reported
    /// it since this process started.
    pub fn feature_level(&self, node: NodeId) -> Option<u32> {
        self.inner.levels.get(node)
    }

    pub(crate) fn identity(&self) -> &Identity {
        self.inner.peers.identity()
    }

    pub(crate) fn proposer(&self) -> &Proposer {
        &self.inner.proposer
    }

    pub(crate) fn state(&self) -> crate::state::State {
        self.inner.state_machine.state()
    }
}

/// Sends the reason to `fatal` if Raft stops before `stop` is cancelled.
async fn watch_fatal(
    raft: Raft<Types, StateMachine>,
    fatal: watch::Sender<Option<String>>,
    stop: CancellationToken,
) {
    let mut metrics = raft.metrics();
    loop {
        if let Err(error) = &metrics.borrow_watched().running_state {
            if !stop.is_cancelled() {
                fatal.send_replace(Some(error.to_string()));
            }
            return;
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = WatchReceiver::changed(&mut metrics) => if changed.is_err() {
                let reason = "Raft has stopped without an error, most likely because of a panic";
                fatal.send_replace(Some(reason.to_owned()));
                return;
            },
        }
    }
}
