//! The metadata that each node announces about itself, and its exchange by chitchat.
//!
//! chitchat has one global lock, so only [`Exchange`] uses it. The rest of the node reads a copy.
//!
//! A node starts a round with all members within 200 ms after its metadata has changed, and with a
//! member whose metadata it lacks. chitchat's own rounds, one a second, repair losses.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use chitchat::{ChitchatConfig, ChitchatHandle, FailureDetectorConfig, NodeState, spawn_chitchat};
use model::{Name, NodeId, Revision};
use parking_lot::Mutex;
use tokio::{sync::watch, time::MissedTickBehavior};

use super::{
    address::virtual_address,
    content::{self, FACT_BYTES_MAX, FACTS, FORGET_AFTER, Start},
    transport::{GossipSocket, Messages, SealedTransport},
};

/// The time between chitchat's own rounds, each with three members. They only repair losses.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How often new metadata is sent to all members, and the state of chitchat is copied.
const COPY_INTERVAL: Duration = Duration::from_millis(200);

/// The metadata that a node announces about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeMetadata {
    /// `starting`, `ready` or `draining`.
    pub(crate) phase: String,
    /// The version of Phalanx.
    pub(crate) version: String,
    /// The config revision that the node's state machine has applied.
    pub(crate) applied: Revision,
    /// The config revision that the node's data plane has installed.
    pub(crate) installed: Revision,
    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub(crate) certificate_expires_at_ms: u64,
    /// The CA that signed the node's certificate: see [`identity::ca_fingerprint`].
    pub(crate) ca: String,
    /// The node's setting `admin_certificate`. Only admins may change that certificate.
    pub(crate) admin_certificate: Option<Name>,
    /// The policy types of the node's build, separated by spaces. Empty if they are unknown.
    pub(crate) policy_types: String,
}

/// The newest metadata of each node.
pub(super) type KnownMetadata = Arc<ArcSwap<BTreeMap<NodeId, NodeMetadata>>>;

/// Sends the metadata of this node to the other members, and collects theirs.
pub(super) struct Exchange {
    port: Arc<GossipSocket>,
    handle: ChitchatHandle,
    announcements: watch::Receiver<NodeMetadata>,
    pub(super) known: KnownMetadata,
}

impl Exchange {
    /// Starts chitchat. `address` is the local address of the socket.
    pub(super) async fn start(
        port: Arc<GossipSocket>,
        address: SocketAddr,
        cluster_id: &str,
        messages: Messages,
        mut announcements: watch::Receiver<NodeMetadata>,
    ) -> anyhow::Result<Self> {
        let config = ChitchatConfig {
            chitchat_id: content::id(port.local_start()),
            cluster_id: cluster_id.to_owned(),
            gossip_interval: ROUND_INTERVAL,
            listen_addr: address,
            seed_nodes: Vec::new(), // `sync_metadata` contacts members as they join
            // This detector only decides when chitchat forgets a boot. In a large cluster, two
            // members may not meet in many rounds.
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: 8.0,
                sampling_window_size: 200,
                max_interval: ROUND_INTERVAL * 30,
                initial_interval: ROUND_INTERVAL,
                dead_node_grace_period: FORGET_AFTER,
            },
            marked_for_deletion_grace_period: FORGET_AFTER,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };

        let transport = SealedTransport {
            port: port.clone(),
            messages: Mutex::new(Some(messages)),
        };
        let metadata = encode_metadata(&announcements.borrow_and_update());
        let handle = spawn_chitchat(config, metadata, &transport).await?;
        Ok(Self {
            port,
            handle,
            announcements,
            known: KnownMetadata::default(),
        })
    }

    /// Runs until chitchat fails, and returns the reason.
    pub(super) async fn run(&mut self) -> String {
        let ended = self.handle.termination_watcher();
        tokio::select! {
            never = self.sync_metadata() => never,
            result = ended => match result {
                Ok(()) => "it ended by itself".to_owned(),
                Err(error) => error.to_string(),
            },
        }
    }

    /// Stops chitchat.
    pub(super) async fn stop(self) {
        if let Err(error) = self.handle.shutdown().await {
            tracing::warn!(%error, "gossip did not end cleanly");
        }
    }

    /// At intervals, passes this node's metadata to chitchat, copies the metadata of the other
    /// members, and starts a round with each member that is out of date. Never returns.
    async fn sync_metadata<R>(&mut self) -> R {
        let mut ticks = tokio::time::interval(COPY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let shared = self.handle.chitchat();
        loop {
            ticks.tick().await;
            let mut chitchat = shared.lock().await;
            let has_news = self.announcements.has_changed().unwrap_or(false);
            if has_news {
                for (key, value) in encode_metadata(&self.announcements.borrow_and_update()) {
                    chitchat.self_node_state().set(key, value);
                }
            }

            // States are ordered by node id and then by start time, so the last state of a node is
            // the newest.
            let states = chitchat.node_states();
            let known = states.iter().filter_map(|(id, state)| {
                Some((NodeId(id.node_id.parse().ok()?), decode_metadata(state)?))
            });
            self.known.store(Arc::new(known.collect()));

            let now = Instant::now();
            let contacts = self.port.contacts.lock();
            for (node, contact) in contacts.iter() {
                let state = states.get(&content::id(Start {
                    node: *node,
                    started_ms: contact.boot.started_ms,
                }));
                let is_unknown = state.is_none_or(|state| state.max_version() == 0);
                if (has_news || is_unknown) && contact.health(now).is_reachable() {
                    // An error means that chitchat has ended, which `run` reports.
                    let _ = self.handle.gossip(virtual_address(*node));
                }
            }
        }
    }
}

/// Encodes the metadata as key-value pairs, with the keys in [`FACTS`].
fn encode_metadata(metadata: &NodeMetadata) -> Vec<(String, String)> {
    let values = [
        metadata.phase.clone(),
        metadata.version.clone(),
        metadata.applied.to_string(),
        metadata.installed.to_string(),
        metadata.certificate_expires_at_ms.to_string(),
        metadata.ca.clone(),
        metadata
            .admin_certificate
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        // Receivers would ignore a longer value. Empty means that the types are unknown.
        if metadata.policy_types.len() <= FACT_BYTES_MAX {
            metadata.policy_types.clone()
        } else {
            String::new()
        },
    ];
    FACTS.iter().map(ToString::to_string).zip(values).collect()
}

/// Decodes the metadata of a node. Returns `None` if it has not announced any.
fn decode_metadata(state: &NodeState) -> Option<NodeMetadata> {
    let phase = state.get("phase")?;
    let text = |name: &str| state.get(name).unwrap_or_default().to_owned();
    let number = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    Some(NodeMetadata {
        phase: phase.to_owned(),
        version: text("version"),
        applied: Revision(number("applied")),
        installed: Revision(number("installed")),
        certificate_expires_at_ms: number("certificate_expires_at_ms"),
        ca: text("ca"),
        admin_certificate: state
            .get("admin_certificate")
            .and_then(|name| Name::new(name).ok()),
        policy_types: text("policy_types"),
    })
}
