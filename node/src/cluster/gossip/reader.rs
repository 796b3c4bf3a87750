//! Reads the gossip socket: decrypts datagrams, checks them, and passes them to chitchat, to the
//! rate limit counters or to the health checks. Also sends the datagrams of the counters and the
//! health checks.

use std::{
    sync::{Arc, PoisonError},
    time::Instant,
};

use arc_swap::ArcSwap;
use chitchat::ChitchatMessage;
use model::NodeId;
use tokio::{
    net::UdpSocket,
    sync::mpsc::{self, error::TrySendError},
    time::sleep_until,
};

use super::{
    confirm::{Ask, Confirmations},
    content::Content,
    open::Opener,
    removed::RemovedSenderLog,
    seal::{Drop, Head, Kind, LocalBoot},
    transport::{self, Contact, DATAGRAM_BYTES_MAX, Heard, Members, Messages, Outlet, transient},
};
use crate::cluster::{counters::Counters, health_gossip::HealthGossip};

/// The maximum number of messages that wait for chitchat. Further ones are dropped, which gossip
/// tolerates.
const MESSAGES_MAX: usize = 256;
/// The maximum number of datagrams that are read in a row before counters and health checks are
/// sent.
const IN_A_ROW_MAX: usize = 64;

/// Reads the socket.
pub(super) struct Reader {
    socket: Arc<UdpSocket>,
    members: Arc<ArcSwap<Members>>,
    /// The version of the members that the opener knows.
    version: u64,
    opener: Opener,
    confirmations: Confirmations,
    removed_senders: RemovedSenderLog,
    content: Content,
    outlet: Outlet,
    health_outlet: Outlet,
    metrics: transport::Metrics,
    heard: Heard,
    messages: mpsc::Sender<std::io::Result<(NodeId, ChitchatMessage)>>,
    counters: Counters,
    health: HealthGossip,
    node: NodeId,
    buffer: Vec<u8>,
}

impl Reader {
    /// Returns the reader of this socket, and the receiver of chitchat's messages.
    #[expect(clippy::too_many_arguments, reason = "the parts that share the socket")]
    pub(super) fn new(
        socket: Arc<UdpSocket>,
        cluster_id: &str,
        (node, boot): (NodeId, &LocalBoot),
        ask: Ask,
        removed_senders: RemovedSenderLog,
        members: Arc<ArcSwap<Members>>,
        metrics: transport::Metrics,
        heard: Heard,
        (counters, health): (Counters, HealthGossip),
    ) -> (Self, Messages) {
        let (messages, taken) = mpsc::channel(MESSAGES_MAX);
        let reader = Self {
            outlet: Outlet::new(Kind::Counters, node, boot.clone(), socket.clone(), heard.clone()),
            health_outlet: Outlet::new(Kind::Health, node, boot.clone(), socket.clone(), heard.clone()),
            socket,
            members,
            version: 0,
            opener: Opener::default(),
            confirmations: Confirmations::new(ask),
            removed_senders,
            content: Content::new(cluster_id, (node, boot.boot.started_ms)),
            metrics,
            heard,
            messages,
            counters,
            health,
            node,
            buffer: vec![0; DATAGRAM_BYTES_MAX + 1],
        };
        (reader, taken)
    }

    /// Reads until the socket fails or chitchat has ended.
    pub(super) async fn run(mut self) {
        let (rates, checks) = (self.counters.rates().clone(), self.health.checks().clone());
        loop {
            let at = self.send_due();
            tokio::select! {
                received = self.socket.recv_from(&mut self.buffer) => {
                    let mut received = Some(received);
                    for _ in 0..IN_A_ROW_MAX {
                        match received.take() {
                            // Anyone can send a datagram. A panic is reported when it is dropped.
                            Some(Ok((length, from))) => drop(panics::catch(|| self.take(length, from))),
                            // An ICMP error about a datagram sent earlier. The socket still works.
                            Some(Err(error)) if transient(&error) => {}
                            Some(Err(error)) => {
                                // The error ends chitchat. If chitchat has already ended, sending
                                // fails, and that is fine.
                                let _ = self.messages.send(Err(error)).await;
                                return;
                            }
                            None => break,
                        }
                        received = match self.socket.try_recv_from(&mut self.buffer) {
                            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
                            other => Some(other),
                        };
                    }
                }
                (node, session) = self.confirmations.next() => self.opener.confirm(node, session),
                () = rates.due() => self.counters.make_due(),
                () = checks.is_urgent() => self.health.make_due(),
                () = sleep_until(at.into()) => {}
                () = self.messages.closed() => return,
            }
        }
    }

    /// Handles a datagram, or counts the reason for dropping it.
    fn take(&mut self, length: usize, from: std::net::SocketAddr) {
        match self.open(length, from) {
            Ok(()) => self.metrics.received.inc(),
            Err(reason) => {
                self.metrics.drop(reason);
                tracing::debug!(%from, reason = reason.as_str(), "a gossip datagram was dropped");
            }
        }
    }

    fn open(&mut self, length: usize, from: std::net::SocketAddr) -> Result<(), Drop> {
        let members = self.members.load_full();
        let me = self.node;
        let is_member = |node| node != me && members.addresses.contains_key(&node);
        if members.version != self.version {
            self.version = members.version;
            self.opener.rekey(is_member);
            self.confirmations.retain(is_member);
            self.heard.lock().unwrap_or_else(PoisonError::into_inner).retain(|node, _| is_member(*node));
        }
        let now = Instant::now();
        let datagram = &mut self.buffer[..length];
        let opened = match self.opener.open(&members.keyring, datagram, is_member, now) {
            Err(Drop::Boot) => {
                self.confirmations.request(Head::read(datagram, &members.keyring)?.node);
                return Err(Drop::Boot);
            }
            Err(Drop::NotMember) => {
                self.removed_senders.report(Head::read(datagram, &members.keyring)?.node, from, now);
                return Err(Drop::NotMember);
            }
            opened => opened?,
        };
        let (sender, started_ms) = (opened.from, opened.boot.started_ms);
        match opened.kind {
            Kind::Counters => {
                let heard = self.counters.receive(sender, started_ms, opened.body, now);
                heard.map_err(|_| Drop::Message)?;
            }
            Kind::Health => {
                self.health.receive(sender, opened.body, now).map_err(|_| Drop::Message)?;
            }
            Kind::Gossip => {
                let start = (sender, started_ms);
                let message = self.content.check(opened.body, start, members.addresses.len(), now)?;
                match self.messages.try_send(Ok((sender, message))) {
                    Ok(()) | Err(TrySendError::Closed(_)) => {}
                    Err(TrySendError::Full(_)) => return Err(Drop::Busy),
                }
            }
        }
        let contact = Contact { at: now, from };
        self.heard.lock().unwrap_or_else(PoisonError::into_inner).insert(sender, contact);
        Ok(())
    }

    /// Sends the counters and health check results that are due. Returns when to call this again.
    fn send_due(&mut self) -> Instant {
        let members = self.members.load_full();
        let Self { counters, health, outlet, health_outlet, node, .. } = self;
        let now = Instant::now();
        let counters_at =
            counters.send_due(&members.addresses, now, |body, to| send(outlet, &members, body, to));
        let health_at = health
            .send_due(*node, &members.addresses, now, |body, to| send(health_outlet, &members, body, to));
        counters_at.min(health_at)
    }
}

/// Sends `body` to the members in `to`. A datagram that can't be sent now counts as lost: later
/// ones replace it.
fn send(outlet: &mut Outlet, members: &Members, body: &[u8], to: &[NodeId]) {
    for node in to {
        let Some((datagram, address)) = outlet.seal(members, *node, body) else { continue };
        if let Err(error) = outlet.socket.try_send_to(&datagram, address) {
            tracing::debug!(%node, %address, %error, "a datagram was not sent");
        }
    }
}
