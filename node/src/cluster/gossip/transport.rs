//! The gossip socket. Sends sealed datagrams to members, which are addressed by their node id.
//!
//! chitchat knows each node by one fixed socket address. The real address may change, and may be a
//! DNS name. So chitchat gets a virtual address that only holds the node id, and its transport
//! looks up the real address.

use std::{
    collections::{BTreeMap, HashMap},
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

use anyhow::Context as _;
use arc_swap::ArcSwap;
use async_trait::async_trait;
use chitchat::{
    ChitchatMessage, Serializable,
    transport::{Socket, Transport},
};
use gateway_proxy::Registry;
use model::NodeId;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, Opts};
use strum::VariantArray;
use tokio::{net::UdpSocket, sync::mpsc};

use super::{
    address::{node_of, virtual_address},
    contact::Contact,
    content::{Start, trim_digest},
    seal::{ADDED_BYTES, DropReason, Keyring, Kind, LocalBoot, Sealer},
};

/// The maximum size of a UDP datagram over IPv4.
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_507;

/// The members, their addresses and the gossip keys. Replaced as a whole after each change.
pub(super) struct Members {
    pub(super) keyring: Keyring,
    /// Increases with each new [`Keyring`].
    pub(super) version: u64,
    /// `None` for a member whose DNS name has not been resolved yet.
    pub(super) addresses: BTreeMap<NodeId, Option<SocketAddr>>,
}

/// The gossip socket, with the state that the reader shares with other tasks.
pub(super) struct GossipSocket {
    pub(super) socket: UdpSocket,
    pub(super) node: NodeId,
    pub(super) boot: LocalBoot,
    pub(super) members: Arc<ArcSwap<Members>>,
    pub(super) metrics: Metrics,
    /// The members from which a valid datagram has arrived.
    pub(super) contacts: Mutex<HashMap<NodeId, Contact>>,
}

impl GossipSocket {
    /// Returns the current boot of this node.
    pub(super) fn local_start(&self) -> Start {
        Start {
            node: self.node,
            started_ms: self.boot.boot.started_ms,
        }
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        let contacts = self.contacts.lock();
        contacts
            .get(&node)
            .is_some_and(|contact| contact.health(Instant::now()).is_reachable())
    }

    /// Returns the source address of the last valid datagram of a member.
    fn last_source_address(&self, node: NodeId) -> Option<SocketAddr> {
        let contacts = self.contacts.lock();
        contacts.get(&node).map(|contact| contact.from)
    }

    /// See [`Contact::new_address`].
    fn new_address(&self, node: NodeId, looked_up: SocketAddr) -> Option<SocketAddr> {
        let contacts = self.contacts.lock();
        contacts.get(&node)?.new_address(looked_up, Instant::now())
    }
}

/// Counts of datagrams, for `/metrics`.
#[derive(Clone)]
pub(super) struct Metrics {
    sent: IntCounter,
    pub(super) received: IntCounter,
    dropped: IntCounterVec,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            sent: IntCounter::new("phalanx_gossip_sent_total", "Gossip datagrams sent.")?,
            received: IntCounter::new(
                "phalanx_gossip_received_total",
                "Gossip datagrams accepted.",
            )?,
            dropped: IntCounterVec::new(
                Opts::new(
                    "phalanx_gossip_dropped_total",
                    "Gossip datagrams dropped. `boot` rises briefly after a node restarts. If \
                     `message` or `busy` keep rising, a member is faulty or compromised: the log \
                     names it at the level `debug`.",
                ),
                &["reason"],
            )?,
        };

        registry.register(Box::new(metrics.sent.clone()))?;
        registry.register(Box::new(metrics.received.clone()))?;
        registry.register(Box::new(metrics.dropped.clone()))?;
        // Start each series at 0, so that the first drop shows as an increase.
        for reason in DropReason::VARIANTS {
            metrics.dropped.with_label_values(&[reason]);
        }
        Ok(metrics)
    }

    pub(super) fn dropped(&self) -> Vec<(&'static str, u64)> {
        let count = |reason: &DropReason| self.dropped.with_label_values(&[reason]).get();
        DropReason::VARIANTS
            .iter()
            .map(|reason| (reason.as_ref(), count(reason)))
            .collect()
    }

    pub(super) fn count_drop(&self, reason: DropReason) {
        self.dropped.with_label_values(&[reason]).inc();
    }
}

/// The transport of one node, which chitchat opens once.
pub(super) struct SealedTransport {
    pub(super) port: Arc<GossipSocket>,
    /// The messages from the reader. Moved out when chitchat opens the transport.
    pub(super) messages: Mutex<Option<Messages>>,
}

/// Incoming messages for chitchat with their senders.
pub(super) type Messages = mpsc::Receiver<(NodeId, ChitchatMessage)>;

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let messages = self.messages.lock().take();
        let messages = messages.context("gossip is opened once")?;
        Ok(Box::new(SealedSocket {
            sender: DatagramSender::new(Kind::Gossip, &self.port),
            messages,
        }))
    }
}

struct SealedSocket {
    sender: DatagramSender,
    messages: Messages,
}

#[async_trait]
impl Socket for SealedSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let Some(node) = node_of(to) else {
            return Ok(());
        };
        let port = &self.sender.port;

        // chitchat would start rounds with a stopped member for minutes.
        if matches!(message, ChitchatMessage::Syn { .. }) && !port.is_reachable(node) {
            return Ok(());
        }

        let body = message.serialize_to_vec();
        let body = trim_digest(&body, [port.node, node]).unwrap_or(body);
        if body.len() + ADDED_BYTES > DATAGRAM_BYTES_MAX {
            self.sender.port.metrics.count_drop(DropReason::Size);
            return Ok(());
        }

        let members = self.sender.port.members.load_full();
        self.sender.try_send(&members, &body, &[node]);
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let (node, message) = self
            .messages
            .recv()
            .await
            .context("the socket is not read any more")?;
        Ok((virtual_address(node), message))
    }
}

/// Encrypts and sends datagrams of one kind.
pub(super) struct DatagramSender {
    port: Arc<GossipSocket>,
    sealer: Sealer,
    /// The version of the members that the sealer knows.
    version: u64,
}

impl DatagramSender {
    pub(super) fn new(kind: Kind, port: &Arc<GossipSocket>) -> Self {
        Self {
            port: port.clone(),
            sealer: Sealer::new(kind, port.node, port.boot.clone()),
            version: 0,
        }
    }

    /// Sends `body` to the members in `to`. A datagram that can't be sent now counts as lost: later
    /// ones replace it.
    pub(super) fn try_send(&mut self, members: &Members, body: &[u8], to: &[NodeId]) {
        for node in to {
            let Some((datagram, address)) = self.seal(members, *node, body) else {
                continue;
            };
            self.send_datagram(&datagram, *node, address);
            // Only a copy, because a source address may not be reachable.
            if let Some(new_address) = self.port.new_address(*node, address) {
                self.send_datagram(&datagram, *node, new_address);
            }
        }
    }

    fn send_datagram(&self, datagram: &[u8], node: NodeId, address: SocketAddr) {
        match self.port.socket.try_send_to(datagram, address) {
            Ok(_) => self.port.metrics.sent.inc(),
            // Gossip itself detects unreachable members, so this error is not reported.
            Err(error) => tracing::debug!(%node, %address, %error, "a datagram was not sent"),
        }
    }

    /// Returns the encrypted datagram for a member, and the member's address. Returns `None` if
    /// there is no gossip key, the name does not resolve, or the node was removed.
    fn seal(
        &mut self,
        members: &Members,
        node: NodeId,
        body: &[u8],
    ) -> Option<(Vec<u8>, SocketAddr)> {
        if members.version != self.version {
            self.version = members.version;
            self.sealer.rekey();
        }

        let looked_up = *members.addresses.get(&node)?;
        let address = looked_up.or_else(|| self.port.last_source_address(node))?;
        let datagram = self.sealer.seal(&members.keyring, node, body)?;
        Some((datagram, address))
    }
}

/// True if the socket still works after this error.
pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::HostUnreachable
            | ErrorKind::Interrupted
            | ErrorKind::NetworkDown
            | ErrorKind::NetworkUnreachable
            | ErrorKind::OutOfMemory
            | ErrorKind::PermissionDenied
    )
}
