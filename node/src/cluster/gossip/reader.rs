//! The task that reads the gossip socket. It decrypts and checks datagrams, and passes them to the
//! failure detector, chitchat, the rate limit counters or the health checks. It also sends
//! heartbeats, counters and the results of health checks.

use std::{io, net::SocketAddr, sync::Arc, time::Instant};

use chitchat::ChitchatMessage;
use model::{NodeId, usage::NodeProcess};
use tokio::{sync::mpsc, time::sleep_until};

use super::{
    confirm::{Ask, Confirmations},
    contact::{Contact, HEARTBEAT_INTERVAL},
    content::{Content, Start},
    heartbeats::{Heartbeat, Heartbeats},
    open::Opener,
    removed::RemovedSenderLog,
    seal::{DropReason, Head, Kind},
    transport::{
        DATAGRAM_BYTES_MAX, DatagramSender, GossipSocket, Members, Messages, is_transient,
    },
};
use crate::cluster::{counters::Counters, floating_ips::FloatingIps, health_gossip::HealthGossip};

/// The capacity of chitchat's message queue. Excess messages are dropped, which gossip tolerates.
const MESSAGES_MAX: usize = 1024;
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
    messages: mpsc::Sender<(NodeId, ChitchatMessage)>,
    heartbeats: Heartbeats,
    heartbeats_due_at: Instant,
    heartbeat_outlet: DatagramSender,
    outlet: DatagramSender,
    health_outlet: DatagramSender,
    counters: Counters,
    health: HealthGossip,
    floating: Arc<FloatingIps>,
    buffer: Vec<u8>,
}

impl Reader {
    /// Returns the reader of this socket, and the receiver of chitchat's messages.
    pub(super) fn new(
        port: &Arc<GossipSocket>,
        cluster_id: &str,
        ask: Ask,
        removed_senders: RemovedSenderLog,
        (counters, health, floating): (Counters, HealthGossip, Arc<FloatingIps>),
    ) -> (Box<Self>, Messages) {
        let (messages, taken) = mpsc::channel(MESSAGES_MAX);
        let reader = Self {
            port: port.clone(),
            outlet: DatagramSender::new(Kind::Counters, port),
            health_outlet: DatagramSender::new(Kind::Health, port),
            version: 0,
            opener: Opener::default(),
            confirmations: Confirmations::new(ask),
            removed_senders,
            content: Content::new(
                cluster_id,
                Start {
                    node: port.node,
                    started_ms: port.boot.boot.started_ms,
                },
            ),
            messages,
            heartbeats: Heartbeats::new(port.node, Instant::now()),
            heartbeats_due_at: Instant::now(),
            heartbeat_outlet: DatagramSender::new(Kind::Heartbeat, port),
            counters,
            health,
            floating,
            buffer: vec![0; DATAGRAM_BYTES_MAX + 1],
        };
        (Box::new(reader), taken)
    }

    /// Reads and sends until the socket fails, and returns its error.
    pub(super) async fn run(&mut self) -> io::Error {
        let rates = self.counters.rates().clone();
        let checks = self.health.checks().clone();
        loop {
            let at = self.send_due();
            let mut first = None;
            tokio::select! {
                received = self.port.socket.recv_from(&mut self.buffer) => first = Some(received),
                (node, session) = self.confirmations.next() => self.opener.confirm(node, session),
                () = rates.due() => self.counters.make_due(),
                () = checks.is_urgent() => self.health.make_due(),
                () = self.floating.heartbeat_due.notified() => self.heartbeats_due_at = Instant::now(),
                () = sleep_until(at.into()) => {}
            }

            // Always read first. If this process was paused, the other members only seem silent.
            for _ in 0..READ_BATCH_MAX {
                match first
                    .take()
                    .unwrap_or_else(|| self.port.socket.try_recv_from(&mut self.buffer))
                {
                    // Catch panics, because anyone can send a datagram. Dropping a caught panic
                    // reports it.
                    Ok((length, from)) => drop(panics::catch(|| self.take(length, from))),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // An ICMP error about a datagram sent earlier. The socket still works.
                    Err(error) if is_transient(&error) => {}
                    Err(error) => return error,
                }
            }
        }
    }

    /// Handles a datagram, or counts the reason for dropping it.
    fn take(&mut self, length: usize, from: SocketAddr) {
        match self.open(length, from) {
            Ok(()) => self.port.metrics.received.inc(),
            Err(reason) => {
                self.port.metrics.drop(reason);
                tracing::debug!(%from, reason = reason.as_ref(), "a gossip datagram was dropped");
            }
        }
    }

    fn open(&mut self, length: usize, from: SocketAddr) -> Result<(), DropReason> {
        let members = self.port.members.load_full();
        let me = self.port.node;
        let is_member = |node| node != me && members.addresses.contains_key(&node);
        if members.version != self.version {
            self.version = members.version;
            self.opener.rekey(is_member);
            self.confirmations.retain(is_member);
            self.port.contacts.lock().retain(|node, _| is_member(*node));
        }

        let now = Instant::now();
        let datagram = &mut self.buffer[..length];
        let opened = match self.opener.open(&members.keyring, datagram, is_member, now) {
            Err(DropReason::Boot) => {
                self.confirmations
                    .request(Head::read(datagram, &members.keyring)?.node);
                self.counters.await_members(now);
                return Err(DropReason::Boot);
            }
            Err(DropReason::NotMember) => {
                self.removed_senders.report(
                    Head::read(datagram, &members.keyring)?.node,
                    from,
                    now,
                );
                return Err(DropReason::NotMember);
            }
            opened => opened?,
        };
        let sender = opened.from;
        let started_ms = opened.boot.started_ms;
        let mut heartbeat = None;
        match opened.kind {
            Kind::Counters => {
                let process = NodeProcess {
                    node: sender,
                    at_ms: started_ms,
                };
                self.counters
                    .receive(process, opened.body)
                    .map_err(|_| DropReason::Message)?;
            }
            Kind::Health => self
                .health
                .receive(sender, opened.body, now)
                .map_err(|_| DropReason::Message)?,
            Kind::Heartbeat => {
                let (decoded, report) =
                    Heartbeat::decode(opened.body).ok_or(DropReason::Message)?;
                self.floating
                    .receive(sender, report)
                    .map_err(|_| DropReason::Message)?;
                heartbeat = Some(decoded);
            }
            Kind::Gossip => {
                let message = self.content.check(
                    opened.body,
                    Start {
                        node: sender,
                        started_ms,
                    },
                    members.addresses.len(),
                    now,
                )?;
                self.messages
                    .try_send((sender, message))
                    .map_err(|_| DropReason::Busy)?;
            }
        }

        let mut contacts = self.port.contacts.lock();
        let contact = contacts
            .entry(sender)
            .or_insert_with(|| Contact::new(opened.boot, from, now));
        contact.record(opened.boot, from, now);
        contact.runs_checks = heartbeat
            .as_ref()
            .map_or(contact.runs_checks, Heartbeat::runs_checks);

        let mut heard = vec![(
            sender,
            started_ms,
            contact.timeout(),
            heartbeat.is_some() && contact.runs_checks,
        )];
        if let Some(heartbeat) = &heartbeat {
            self.heartbeats
                .receive(sender, heartbeat, &mut contacts, now, |node, contact| {
                    heard.push((
                        node,
                        contact.boot.started_ms,
                        contact.timeout(),
                        contact.runs_checks,
                    ));
                });
        }

        drop(contacts);
        for (node, boot_ms, timeout, runs_checks) in heard {
            self.counters.hear(node, boot_ms, timeout, now);
            if runs_checks {
                self.health.hear(node, now);
            }
        }
        Ok(())
    }

    /// Sends the datagrams that are due. Returns when to call this again.
    fn send_due(&mut self) -> Instant {
        let members = self.port.members.load_full();
        let now = Instant::now();
        let addresses = &members.addresses;
        if self.heartbeats_due_at <= now {
            self.send_heartbeats(&members, now);
        }

        let send_counters = |body: &[u8], to: &[NodeId]| self.outlet.try_send(&members, body, to);
        let send_health =
            |body: &[u8], to: &[NodeId]| self.health_outlet.try_send(&members, body, to);
        let counters_at = self.counters.send_due(addresses, now, send_counters);
        let health_at = self
            .health
            .send_due(self.port.node, addresses, now, send_health);
        health_at
            .into_iter()
            .fold(counters_at.min(self.heartbeats_due_at), Instant::min)
    }

    fn send_heartbeats(&mut self, members: &Members, now: Instant) {
        self.heartbeats.roles = self.counters.roles();
        self.heartbeats
            .set_runs_checks(self.health.checks().is_running(), now);
        let nodes = members.addresses.keys().copied();
        let may_hold_ips = self.floating.may_hold();
        let (mut heartbeat, receivers) =
            self.heartbeats
                .prepare(nodes, &self.port.contacts.lock(), may_hold_ips, now);
        self.floating.write_report(&mut heartbeat);
        self.heartbeat_outlet
            .try_send(members, &heartbeat, &receivers);
        self.heartbeats_due_at = now + HEARTBEAT_INTERVAL;
    }
}
