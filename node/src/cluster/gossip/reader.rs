//! The task that reads the gossip socket. It decrypts and checks datagrams, and passes them to the
//! failure detector, chitchat, the rate limit counters or the health checks. It also sends
//! heartbeats, counters and the results of health checks.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chitchat::ChitchatMessage;
use model::{NodeId, usage::NodeProcess};
use tokio::{sync::mpsc, time::sleep_until};

use super::{
    Protocols,
    confirm::{Confirmations, SessionQuery},
    contact::{Contact, HEARTBEAT_INTERVAL},
    content::{Content, Start},
    heartbeats::{Heartbeat, Heartbeats},
    open::Opener,
    removed::RemovedSenderLog,
    seal::{Boot, DropReason, Head, Kind},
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

/// Evidence that a member is alive, copied from its [`Contact`] for use without the lock.
struct SignOfLife {
    node: NodeId,
    boot_ms: u64,
    timeout: Duration,
    runs_checks: bool,
}

impl SignOfLife {
    fn new(node: NodeId, contact: &Contact) -> Self {
        Self {
            node,
            boot_ms: contact.boot.started_ms,
            timeout: contact.timeout(),
            runs_checks: contact.runs_checks,
        }
    }
}

/// The state of the task that reads the gossip socket.
pub(super) struct Reader {
    port: Arc<GossipSocket>,
    /// The version of the member list for which `opener` has derived its keys.
    members_version: u64,
    opener: Opener,
    /// The pending requests for the sessions of members that have started or restarted.
    confirmations: Confirmations,
    removed_senders: RemovedSenderLog,
    /// Sanitizes the messages for chitchat.
    content: Content,
    messages: mpsc::Sender<(NodeId, ChitchatMessage)>,
    heartbeats: Heartbeats,
    heartbeats_due_at: Instant,
    heartbeat_sender: DatagramSender,
    counter_sender: DatagramSender,
    health_sender: DatagramSender,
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
        ask: SessionQuery,
        removed_senders: RemovedSenderLog,
        protocols: Protocols,
    ) -> (Box<Self>, Messages) {
        let (messages, receiver) = mpsc::channel(MESSAGES_MAX);
        let reader = Self {
            port: port.clone(),
            members_version: 0,
            opener: Opener::default(),
            confirmations: Confirmations::new(ask),
            removed_senders,
            content: Content::new(cluster_id, port.local_start()),
            messages,
            heartbeats: Heartbeats::new(port.node, Instant::now()),
            heartbeats_due_at: Instant::now(),
            heartbeat_sender: DatagramSender::new(Kind::Heartbeat, port),
            counter_sender: DatagramSender::new(Kind::Counters, port),
            health_sender: DatagramSender::new(Kind::Health, port),
            counters: protocols.counters,
            health: protocols.health,
            floating: protocols.floating,
            buffer: vec![0; DATAGRAM_BYTES_MAX + 1],
        };
        (Box::new(reader), receiver)
    }

    /// Reads and sends until the socket fails, and returns its error.
    pub(super) async fn run(&mut self) -> io::Error {
        let rates = self.counters.rates().clone();
        let checks = self.health.checks().clone();
        loop {
            let due_at = self.send_due();
            let mut first_datagram = None;
            tokio::select! {
                received = self.port.socket.recv_from(&mut self.buffer) => {
                    first_datagram = Some(received);
                }
                (node, session) = self.confirmations.next() => self.opener.confirm(node, session),
                () = rates.due() => self.counters.make_due(),
                () = checks.wait_for_urgent() => self.health.make_due(),
                () = self.floating.heartbeat_due.notified() => {
                    self.heartbeats_due_at = Instant::now();
                }
                () = sleep_until(due_at.into()) => {}
            }

            // Read before the next `send_due`. After a pause of this process, the members would
            // otherwise count as silent although their datagrams are waiting in the socket.
            for _ in 0..READ_BATCH_MAX {
                let received = match first_datagram.take() {
                    Some(received) => received,
                    None => self.port.socket.try_recv_from(&mut self.buffer),
                };
                match received {
                    Ok((length, from)) => {
                        // Catch panics, because anyone can send a datagram. Dropping a caught panic
                        // reports it.
                        let _ = panics::catch(|| self.receive(length, from));
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // An ICMP error about a datagram sent earlier. The socket still works.
                    Err(error) if is_transient(&error) => {}
                    Err(error) => return error,
                }
            }
        }
    }

    /// Handles a datagram, or counts the reason for dropping it.
    fn receive(&mut self, length: usize, from: SocketAddr) {
        match self.dispatch(length, from) {
            Ok(()) => self.port.metrics.received.inc(),
            Err(reason) => {
                self.port.metrics.count_drop(reason);
                tracing::debug!(%from, reason = reason.as_ref(), "a gossip datagram was dropped");
            }
        }
    }

    /// Decrypts the datagram in the buffer, and passes its body to the protocol of its kind.
    fn dispatch(&mut self, length: usize, from: SocketAddr) -> Result<(), DropReason> {
        let members = self.port.members.load_full();
        let me = self.port.node;
        let is_member = |node| node != me && members.addresses.contains_key(&node);
        if members.version != self.members_version {
            self.members_version = members.version;
            self.opener.rekey(is_member);
            self.confirmations.retain(is_member);
            self.port.contacts.lock().retain(|node, _| is_member(*node));
        }

        let now = Instant::now();
        let datagram = &mut self.buffer[..length];
        let opened = match self.opener.open(&members.keyring, datagram, is_member, now) {
            // The sender's boot is unknown here, so ask it for its current session.
            Err(DropReason::Boot) => {
                let head = Head::read(datagram, &members.keyring)?;
                self.confirmations.request(head.node);
                self.counters.extend_grace_period(now);
                return Err(DropReason::Boot);
            }
            Err(DropReason::NotMember) => {
                let head = Head::read(datagram, &members.keyring)?;
                self.removed_senders.report(head.node, from, now);
                return Err(DropReason::NotMember);
            }
            opened => opened?,
        };

        let node = opened.from;
        let boot = opened.boot;
        let body = opened.body;
        let started_ms = boot.started_ms;
        let mut heartbeat = None;
        match opened.kind {
            Kind::Counters => {
                let process = NodeProcess {
                    node,
                    at_ms: started_ms,
                };
                self.counters.receive(process, body)?;
            }
            Kind::Health => self.health.receive(node, body, now)?,
            Kind::Heartbeat => {
                let (decoded, report) = Heartbeat::decode(body).ok_or(DropReason::Message)?;
                self.floating
                    .receive(node, report)
                    .map_err(|_| DropReason::Message)?;
                heartbeat = Some(decoded);
            }
            Kind::Gossip => {
                let start = Start { node, started_ms };
                let member_count = members.addresses.len();
                let message = self.content.check(body, start, member_count, now)?;
                self.messages
                    .try_send((node, message))
                    .map_err(|_| DropReason::Busy)?;
            }
        }

        self.record_contact(node, boot, from, heartbeat.as_ref(), now);
        Ok(())
    }

    /// Records that the sender of a valid datagram is alive, and so are the members that its
    /// heartbeat vouches for.
    fn record_contact(
        &mut self,
        sender: NodeId,
        boot: Boot,
        from: SocketAddr,
        heartbeat: Option<&Heartbeat>,
        now: Instant,
    ) {
        let mut contacts = self.port.contacts.lock();
        let contact = contacts
            .entry(sender)
            .or_insert_with(|| Contact::new(boot, from, now));
        contact.record(boot, from, now);

        // Only a heartbeat says whether its sender runs health checks.
        let runs_checks = heartbeat.is_some_and(Heartbeat::runs_checks);
        let mut signs_of_life = vec![SignOfLife {
            runs_checks,
            ..SignOfLife::new(sender, contact)
        }];
        if let Some(heartbeat) = heartbeat {
            contact.runs_checks = runs_checks;
            self.heartbeats
                .receive(sender, heartbeat, &mut contacts, now, |node, contact| {
                    signs_of_life.push(SignOfLife::new(node, contact));
                });
        }
        drop(contacts);

        for sign in signs_of_life {
            self.counters
                .hear(sign.node, sign.boot_ms, sign.timeout, now);
            if sign.runs_checks {
                self.health.hear(sign.node, now);
            }
        }
    }

    /// Sends the datagrams that are due. Returns when to call this again.
    fn send_due(&mut self) -> Instant {
        let members = self.port.members.load_full();
        let addresses = &members.addresses;
        let me = self.port.node;
        let now = Instant::now();

        if self.heartbeats_due_at <= now {
            self.send_heartbeats(&members, now);
        }
        let counters_due_at = self.counters.send_due(addresses, now, |body, to| {
            self.counter_sender.try_send(&members, body, to);
        });
        let health_due_at = self.health.send_due(me, addresses, now, |body, to| {
            self.health_sender.try_send(&members, body, to);
        });

        let due_at = counters_due_at.min(self.heartbeats_due_at);
        health_due_at.map_or(due_at, |health_due_at| health_due_at.min(due_at))
    }

    fn send_heartbeats(&mut self, members: &Members, now: Instant) {
        self.heartbeats.roles = self.counters.roles();
        let runs_checks = self.health.checks().is_running();
        self.heartbeats.set_runs_checks(runs_checks, now);

        let nodes = members.addresses.keys().copied();
        let may_hold_ips = self.floating.may_hold();
        let contacts = self.port.contacts.lock();
        let (mut body, receivers) = self.heartbeats.prepare(nodes, &contacts, may_hold_ips, now);
        drop(contacts);

        self.floating.write_report(&mut body);
        self.heartbeat_sender.try_send(members, &body, &receivers);
        self.heartbeats_due_at = now + HEARTBEAT_INTERVAL;
    }
}
