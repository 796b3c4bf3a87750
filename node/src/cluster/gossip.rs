//! Gossip: tracks which members are alive, and some slowly changing facts about each. chitchat
//! sends them in encrypted datagrams.
//!
//! Members don't trust each other here: see ADR 0030. chitchat has one global lock, so only the
//! task in this file uses it. [`Gossip::peers`] reads a copy, and [`Gossip::announce`] queues new
//! facts for the task.

#[doc(hidden)]
pub mod address;
mod confirm;
#[doc(hidden)]
pub mod content;
mod directory;
#[doc(hidden)]
pub mod forge;
#[doc(hidden)]
pub mod open;
mod reader;
mod removed;
#[doc(hidden)]
pub mod seal;
mod transport;
#[doc(hidden)]
pub mod window;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use arc_swap::ArcSwap;
use base::clock;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use gateway::Registry;
use model::{NodeId, Revision, cluster::Cluster, usage::NodeProcess};
use tokio::{
    net::UdpSocket,
    sync::{oneshot, watch},
    task::JoinHandle,
    time::MissedTickBehavior,
};

use self::{
    address::virtual_address,
    content::{FACT_BYTES_MAX, FACTS, FORGET_AFTER},
    directory::Directory,
    reader::Reader,
    transport::{GossipSocket, Members, Metrics, Sealed},
};
pub(crate) use self::{
    confirm::Ask,
    removed::RemovedSenderLog,
    seal::{Boot, LocalBoot, Session},
};
use crate::{
    cluster::{counters::Counters, health_gossip::HealthGossip},
    identity,
};

/// The time between rounds. In each round a node gossips with three others.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often the state of chitchat is copied for [`Gossip::peers`].
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// A member that was silent for this long is down.
const DOWN_AFTER: Duration = Duration::from_secs(10);

/// The facts that a node announces about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    /// `starting`, `ready` or `draining`.
    pub(crate) phase: String,
    /// The version of Phalanx.
    pub(crate) version: String,
    /// The config revision that the node's state machine has applied.
    pub(crate) applied: Revision,
    /// The config revision that the node's data plane has installed.
    pub(crate) installed: Revision,
    /// The Raft leader, as the node sees it.
    pub(crate) leader: Option<NodeId>,
    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub(crate) certificate_expires_at_ms: u64,
    /// The CA that signed the node's certificate: see [`identity::ca_fingerprint`].
    pub(crate) ca: String,
    /// `host:port` at which other members reach the node.
    pub(crate) advertise: String,
    /// `host:port` of the node's admin API.
    pub(crate) admin: String,
    /// The policy types of the node's build, separated by spaces. Empty if they are unknown.
    pub(crate) policy_types: String,
}

/// The health of a member, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// Its messages arrive as often as expected.
    Healthy,
    /// Its messages are late, but one arrived within the last 10 seconds.
    Suspect,
    /// No message arrived within the last 10 seconds.
    Down,
}

impl Health {
    /// True if a message of the member arrived within the last 10 seconds.
    pub(crate) fn is_reachable(self) -> bool {
        self != Self::Down
    }
}

/// The state of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerFacts {
    pub(crate) node_id: NodeId,
    pub(crate) health: Health,
    /// When its last message arrived. `None` if there was none.
    pub(crate) last_contact: Option<Instant>,
    /// The facts that it announced last. `None` if it has not announced any.
    pub(crate) facts: Option<Facts>,
}

/// The gossip of this node.
pub(crate) struct Gossip {
    announced: watch::Sender<Facts>,
    peers: Arc<ArcSwap<Vec<PeerFacts>>>,
    metrics: Metrics,
    closed: watch::Receiver<Option<String>>,
    address: SocketAddr,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Gossip {
    /// Starts gossiping on this UDP socket with the members of the cluster, which may change at any
    /// time. Sends nothing while there is no gossip key. `ask` asks other members for their
    /// [`Session`]. Counters of rate limits and results of health checks use the same socket.
    #[expect(clippy::too_many_arguments, reason = "the parts that a node is made of")]
    pub(crate) async fn start(
        node_id: NodeId,
        cluster_id: &str,
        boot: LocalBoot,
        ask: Ask,
        removed_senders: RemovedSenderLog,
        socket: UdpSocket,
        cluster: watch::Receiver<Arc<Cluster>>,
        facts: Facts,
        (rates, health): (Counters, HealthGossip),
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        let metrics = Metrics::new(registry).context("gossip metrics")?;
        let address = socket.local_addr().context("the gossip socket")?;
        let mut directory = Directory::new(node_id, cluster_id, address, cluster);
        let started_ms = boot.boot.started_ms;
        rates.view().set_start(NodeProcess { node: node_id, at_ms: started_ms });
        let port = Arc::new(GossipSocket {
            socket,
            node: node_id,
            boot,
            members: directory.members.clone(),
            metrics: metrics.clone(),
            contacts: Mutex::default(),
        });
        let (reader, messages) = Reader::new(&port, cluster_id, ask, removed_senders, (rates, health));
        let transport = Sealed { port: port.clone(), messages: Mutex::new(Some(messages)) };
        let config = ChitchatConfig {
            chitchat_id: content::id((node_id, started_ms)),
            cluster_id: cluster_id.to_owned(),
            gossip_interval: INTERVAL,
            listen_addr: address,
            seed_nodes: Vec::new(), // the task below contacts members as they join
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: 8.0,
                sampling_window_size: 200,
                max_interval: Duration::from_secs(2),
                initial_interval: Duration::from_millis(200),
                dead_node_grace_period: FORGET_AFTER,
            },
            marked_for_deletion_grace_period: FORGET_AFTER,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let handle = spawn_chitchat(config, write(&facts), &transport).await?;
        let reading = tokio::spawn(reader.run());
        let peers = Arc::new(ArcSwap::from_pointee(Vec::new()));
        let (announced, announcements) = watch::channel(facts);
        let (closing, closed) = watch::channel(None);
        let (stop, stopped) = oneshot::channel();
        let mut task = Task { port, handle, announcements, peers: peers.clone() };
        let task = tokio::spawn(async move {
            let ended = task.handle.termination_watcher();
            tokio::select! {
                () = task.run(&mut directory) => {}
                _ = stopped => {
                    if let Err(error) = task.handle.shutdown().await {
                        tracing::warn!(%error, "gossip did not end cleanly");
                    }
                }
                why = ended => {
                    let why = why.err().map_or_else(|| "it ended by itself".to_owned(), |error| error.to_string());
                    tracing::error!(%why, "gossip has failed");
                    closing.send_replace(Some(why));
                }
            }
            // If chitchat has ended, the reader has ended too, and this does nothing.
            reading.abort();
        });
        Ok(Self { announced, peers, metrics, closed, address, stop, task })
    }

    /// Announces new facts about this node. Others receive them within a few hundred milliseconds.
    pub(crate) fn announce(&self, facts: Facts) {
        self.announced.send_if_modified(|announced| std::mem::replace(announced, facts) != *announced);
    }

    /// All other members, ordered by id. The data is up to 200 ms old.
    pub(crate) fn peers(&self) -> Arc<Vec<PeerFacts>> {
        self.peers.load_full()
    }

    /// How many datagrams were dropped, by reason.
    pub(crate) fn dropped(&self) -> Vec<(&'static str, u64)> {
        self.metrics.dropped()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a receiver for the error that ends gossip. Only a socket failure does that.
    pub(crate) fn failed(&self) -> watch::Receiver<Option<String>> {
        self.closed.clone()
    }

    /// Stops gossiping.
    pub(crate) async fn leave(self) {
        // An error means that the task has already ended, and has logged why.
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

/// Records a new boot in the data directory `data`.
///
/// # Errors
/// Fails if the boot time can't be stored.
pub(crate) fn record_start(data: &Path) -> anyhow::Result<LocalBoot> {
    Ok(LocalBoot::new(started_ms(data)?))
}

/// Returns the boot timestamp. It is always later than the previous one, even if the clock was set
/// back, because members treat the latest boot as the current one.
fn started_ms(data: &Path) -> anyhow::Result<u64> {
    let file = data.join("boot.json");
    // The file holds only a number that must grow, so a corrupt file is treated like a missing one.
    let last = identity::read_file::<u64>(&file).ok().flatten().unwrap_or(0);
    let started = clock::unix_ms().max(last.saturating_add(1));
    identity::write_file(&file, &started)?;
    Ok(started)
}

struct Task {
    port: Arc<GossipSocket>,
    handle: ChitchatHandle,
    announcements: watch::Receiver<Facts>,
    peers: Arc<ArcSwap<Vec<PeerFacts>>>,
}

impl Task {
    async fn run(&mut self, directory: &mut Directory) {
        let mut copy = tokio::time::interval(COPY_INTERVAL);
        copy.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let looking_up = directory.keep_updated();
        tokio::pin!(looking_up);
        loop {
            tokio::select! {
                never = &mut looking_up => never,
                _ = copy.tick() => {
                    let peers = self.copy(&self.port.members.load()).await;
                    self.introduce(&peers);
                    self.peers.store(Arc::new(peers));
                }
                Ok(()) = self.announcements.changed() => {
                    let facts = write(&self.announcements.borrow_and_update());
                    let chitchat = self.handle.chitchat();
                    let mut chitchat = chitchat.lock().await;
                    for (key, value) in facts {
                        chitchat.self_node_state().set(key, value);
                    }
                }
            }
        }
    }

    /// Sends gossip to members that chitchat has not heard from, because chitchat only knows nodes
    /// after their first message.
    fn introduce(&self, peers: &[PeerFacts]) {
        for peer in peers.iter().filter(|peer| peer.health != Health::Healthy) {
            // An error means that chitchat has ended, which `Gossip::failed` reports.
            let _ = self.handle.gossip(virtual_address(peer.node_id));
        }
    }

    async fn copy(&self, members: &Members) -> Vec<PeerFacts> {
        let chitchat = self.handle.chitchat();
        let chitchat = chitchat.lock().await;
        let now = Instant::now();
        let mut newest = BTreeMap::<NodeId, (&ChitchatId, &NodeState)>::new();
        for (id, state) in chitchat.node_states() {
            let Ok(node) = id.node_id.parse().map(NodeId) else { continue };
            // States are ordered by node id and then by start time, so the last one of a node is
            // the newest.
            newest.insert(node, (id, state));
        }
        let live: Vec<&ChitchatId> = chitchat.live_nodes().collect();
        let heard = self.port.contacts();
        let others = members.addresses.keys().filter(|node| **node != self.port.node);
        let peer = |node: &NodeId| {
            let state = newest.get(node);
            let alive = state.is_some_and(|(id, _)| live.contains(id));
            let last_contact = heard.get(node).map(|contact| contact.at);
            let recent = last_contact.is_some_and(|at| now.duration_since(at) < DOWN_AFTER);
            let health = match (alive, recent) {
                (true, true) => Health::Healthy,
                (false, true) => Health::Suspect,
                (_, false) => Health::Down,
            };
            let facts = state.and_then(|(_, state)| read(state));
            PeerFacts { node_id: *node, health, last_contact, facts }
        };
        others.map(peer).collect()
    }
}

/// Encodes the facts as key-value pairs, with the keys in [`FACTS`].
fn write(facts: &Facts) -> Vec<(String, String)> {
    let values = [
        facts.phase.clone(),
        facts.version.clone(),
        facts.applied.to_string(),
        facts.installed.to_string(),
        facts.leader.map(|leader| leader.to_string()).unwrap_or_default(),
        facts.certificate_expires_at_ms.to_string(),
        facts.ca.clone(),
        facts.advertise.clone(),
        facts.admin.clone(),
        if facts.policy_types.len() <= FACT_BYTES_MAX { facts.policy_types.clone() } else { String::new() },
    ];
    FACTS.iter().map(ToString::to_string).zip(values).collect()
}

fn read(state: &NodeState) -> Option<Facts> {
    let text = |name: &str| state.get(name).unwrap_or_default().to_owned();
    let number = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    state.get("phase")?;
    Some(Facts {
        phase: text("phase"),
        version: text("version"),
        applied: Revision(number("applied")),
        installed: Revision(number("installed")),
        leader: text("leader").parse().ok().map(NodeId),
        certificate_expires_at_ms: number("certificate_expires_at_ms"),
        ca: text("ca"),
        advertise: text("advertise"),
        admin: text("admin"),
        policy_types: text("policy_types"),
    })
}

#[cfg(test)]
mod tests;
