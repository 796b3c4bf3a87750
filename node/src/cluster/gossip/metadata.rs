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
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use model::{Name, NodeId, Revision};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    address::virtual_address,
    content::{self, FACT_BYTES_MAX, FACTS, FORGET_AFTER, Start},
    transport::{GossipSocket, Messages, SealedTransport},
};
use crate::background::sleep_to_tick;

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

/// The newest metadata of each member.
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
        let shared = self.handle.chitchat();
        loop {
            sleep_to_tick(COPY_INTERVAL).await;
            let mut chitchat = shared.lock().await;
            let has_news = self.announcements.has_changed().unwrap_or(false);
            if has_news {
                for (key, value) in encode_metadata(&self.announcements.borrow_and_update()) {
                    chitchat.self_node_state().set(key, value);
                }
            }

            let states = chitchat.node_states();
            let members = self.port.members.load_full();
            let is_member = |node| members.addresses.contains_key(&node);
            let known = merge_metadata(&self.known.load_full(), states, is_member);
            self.known.store(Arc::new(known));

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

/// Returns the newest metadata of each member. A member keeps its `known` metadata if chitchat has
/// forgotten it. That happens if the member is down, or is rarely met in a large
/// cluster, because the detector ignores long gaps between heartbeats.
fn merge_metadata(
    known: &BTreeMap<NodeId, NodeMetadata>,
    states: &BTreeMap<ChitchatId, NodeState>,
    is_member: impl Fn(NodeId) -> bool,
) -> BTreeMap<NodeId, NodeMetadata> {
    let mut merged = known.clone();
    // States are ordered by node id and then by start time, so the last state of a node is the
    // newest.
    for (id, state) in states {
        if let Ok(node) = id.node_id.parse()
            && let Some(metadata) = decode_metadata(state)
        {
            merged.insert(NodeId(node), metadata);
        }
    }
    merged.retain(|node, _| is_member(*node));
    merged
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns chitchat's entry for a boot of node 7 that has announced this phase, if any.
    fn boot(started_ms: u64, phase: Option<&str>) -> (ChitchatId, NodeState) {
        let mut state = NodeState::for_test();
        if let Some(phase) = phase {
            state.set("phase", phase);
        }
        let start = Start {
            node: NodeId(7),
            started_ms,
        };
        (content::id(start), state)
    }

    #[test]
    fn a_member_keeps_its_metadata_until_it_announces_other_metadata_or_is_removed() {
        let mut known = BTreeMap::new();
        for (boots, is_member, expected) in [
            (vec![boot(9, Some("ready"))], true, Some("ready")),
            (vec![], true, Some("ready")),
            (vec![boot(10, None)], true, Some("ready")),
            (
                vec![boot(9, Some("ready")), boot(10, Some("starting"))],
                true,
                Some("starting"),
            ),
            (vec![], false, None),
        ] {
            let states: BTreeMap<_, _> = boots.into_iter().collect();
            known = merge_metadata(&known, &states, |_| is_member);
            let phase = known.get(&NodeId(7)).map(|known| known.phase.as_str());
            assert_eq!(phase, expected);
        }
    }
}
