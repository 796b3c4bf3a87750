//! Reads the gossip socket: decrypts datagrams, checks them, and passes them to chitchat, to the
//! rate limit counters or to the health checks. Also sends the datagrams of the counters and the
//! health checks.

use std::{sync::Arc, time::Instant};

use chitchat::ChitchatMessage;
use model::NodeId;
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::sleep_until,
};

use super::{
    confirm::{Ask, Confirmations},
    content::Content,
    open::Opener,
    removed::RemovedSenderLog,
    seal::{Drop, Head, Kind},
    transport::{Contact, DATAGRAM_BYTES_MAX, DatagramSender, GossipSocket, Messages, is_transient},
};
use crate::cluster::{counters::Counters, health_gossip::HealthGossip};

/// The capacity of chitchat's message queue. Excess messages are dropped, which gossip tolerates.
const MESSAGES_MAX: usize = 256;
/// The maximum number of datagrams that are read in a row before counters and health checks are
/// sent.
const READ_BATCH_MAX: usize = 64;

pub(super) struct Reader {
    port: Arc<GossipSocket>,
    /// The version of the members that the opener knows.
    version: u64,
    opener: Opener,
    confirmations: Confirmations,
    removed_senders: RemovedSenderLog,
    content: Content,
    outlet: DatagramSender,
    health_outlet: DatagramSender,
    messages: mpsc::Sender<std::io::Result<(NodeId, ChitchatMessage)>>,
    counters: Counters,
    health: HealthGossip,
    buffer: Vec<u8>,
}

impl Reader {
    /// Returns the reader of this socket, and the receiver of chitchat's messages.
    pub(super) fn new(
        port: &Arc<GossipSocket>,
        cluster_id: &str,
        ask: Ask,
        removed_senders: RemovedSenderLog,
        (counters, health): (Counters, HealthGossip),
    ) -> (Self, Messages) {
        let (messages, taken) = mpsc::channel(MESSAGES_MAX);
        let reader = Self {
            port: port.clone(),
            outlet: DatagramSender::new(Kind::Counters, port),
            health_outlet: DatagramSender::new(Kind::Health, port),
            version: 0,
            opener: Opener::default(),
            confirmations: Confirmations::new(ask),
            removed_senders,
            content: Content::new(cluster_id, (port.node, port.boot.boot.started_ms)),
            messages,
            counters,
            health,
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
                received = self.port.socket.recv_from(&mut self.buffer) => {
                    let mut first = Some(received);
                    for _ in 0..READ_BATCH_MAX {
                        match first.take().unwrap_or_else(|| self.port.socket.try_recv_from(&mut self.buffer)) {
                            // Catch panics, because anyone can send a datagram. Dropping a caught
                            // panic reports it.
                            Ok((length, from)) => drop(panics::catch(|| self.take(length, from))),
                            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                            // An ICMP error about a datagram sent earlier. The socket still works.
                            Err(error) if is_transient(&error) => {}
                            Err(error) => {
                                // The error ends chitchat. If chitchat has already ended, sending
                                // fails, and that is fine.
                                let _ = self.messages.send(Err(error)).await;
                                return;
                            }
                        }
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
            Ok(()) => self.port.metrics.received.inc(),
            Err(reason) => {
                self.port.metrics.drop(reason);
                tracing::debug!(%from, reason = reason.as_ref(), "a gossip datagram was dropped");
            }
        }
    }

    fn open(&mut self, length: usize, from: std::net::SocketAddr) -> Result<(), Drop> {
        let members = self.port.members.load_full();
        let me = self.port.node;
        let is_member = |node| node != me && members.addresses.contains_key(&node);
        if members.version != self.version {
            self.version = members.version;
            self.opener.rekey(is_member);
            self.confirmations.retain(is_member);
            self.port.contacts().retain(|node, _| is_member(*node));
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
                self.counters.receive(sender, started_ms, opened.body, now).map_err(|_| Drop::Message)?
            }
            Kind::Health => self.health.receive(sender, opened.body, now).map_err(|_| Drop::Message)?,
            Kind::Gossip => {
                let start = (sender, started_ms);
                let message = self.content.check(opened.body, start, members.addresses.len(), now)?;
                if let Err(TrySendError::Full(_)) = self.messages.try_send(Ok((sender, message))) {
                    return Err(Drop::Busy);
                }
            }
        }
        self.port.contacts().insert(sender, Contact { at: now, from });
        Ok(())
    }

    /// Sends the counters and health check results that are due. Returns when to call this again.
    fn send_due(&mut self) -> Instant {
        let members = self.port.members.load_full();
        let (now, addresses) = (Instant::now(), &members.addresses);
        let send_counters = |body: &[u8], to: &[NodeId]| self.outlet.try_send(&members, body, to);
        let send_health = |body: &[u8], to: &[NodeId]| self.health_outlet.try_send(&members, body, to);
        let counters_at = self.counters.send_due(addresses, now, send_counters);
        counters_at.min(self.health.send_due(self.port.node, addresses, now, send_health))
    }
}
