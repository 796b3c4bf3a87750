//! Sends this node's rate limit counters to the other members by gossip, and receives theirs.
//!
//! The crate `limits` does the arithmetic. This module puts its records into datagrams for all
//! other members and limits how many bytes per second it sends. A member that sent nothing within
//! its timeout is unreachable. If most voters are unreachable, this node may be the isolated
//! one. It then counts with the nodes that it still reaches, unless a policy has `on_partition: deny`.

mod metrics;
mod numbers;
mod quotas;
pub(crate) mod resets;
mod roles;
mod view;
pub(crate) mod windows;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use base::clock;
use gateway::{Pushers, RateLimits};
use limits::{Query, Reply, wire};
use model::{NodeId, Usage, usage::NodeProcess};
use tokio::sync::watch;

use self::{metrics::Metrics, numbers::ProcessNumbers, roles::Reachability};
pub(crate) use self::{
    numbers::NUMBERS_MAX,
    roles::Roles,
    view::{NamedKeyUsage, PERIOD_END_GRACE_S, View},
};
use super::questions::Responders;

/// On a good link, a member that sent nothing for this long is isolated or down.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same on the worst link. The failure detector chooses a timeout between the two.
pub(crate) const PEER_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// The minimum time between two updates of the reachable members and the names of keys.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum average send rate, in bytes per second. Above it, records are delayed and batched
/// into fewer datagrams.
const BYTES_PER_S_MAX: f64 = 4e6;
/// The per-datagram overhead of the UDP and IPv4 headers and the encryption, in bytes.
const DATAGRAM_BYTES: usize = 28 + 56;

/// Exchanges rate limit counters with other nodes. Owned by the task that reads the gossip socket.
pub(crate) struct Counters {
    rates: Arc<RateLimits>,
    pushers: Pushers,
    peers: BTreeMap<NodeId, Peer>,
    numbers: ProcessNumbers,
    view: Arc<View>,
    metrics: Metrics,
    /// The quota usage that is committed in the Raft log.
    usage: Option<watch::Receiver<Usage>>,
    /// The part of `usage` that the limiter already has.
    seeded: Usage,
    /// When the limiter was last seeded, in seconds since the Unix epoch. `None` if it needs all of
    /// `usage` again.
    seeded_at_s: Option<u64>,
    /// Peer processes that were assigned a number since the limiter was last seeded from `usage`.
    arrived: Vec<NodeProcess>,
    /// When this node began to listen.
    began_at: Instant,
    /// Until then, all members count as reachable, because their datagrams may not be readable yet.
    early_until: Instant,
    members: BTreeSet<NodeId>,
    /// The members that have stopped and are silent. They get no counters.
    stopped: Vec<NodeId>,
    roles: Box<dyn Fn() -> Roles + Send + Sync>,
    /// The replies to the queries of each member, until the next poll.
    replies: BTreeMap<NodeId, Vec<Reply>>,
    /// When the pushers must be polled next.
    poll_at: Option<Instant>,
    /// The pushers are not polled before this time, to stay below [`BYTES_PER_S_MAX`].
    not_before: Instant,
    update_at: Instant,
    /// When an update is needed at the latest. An idle node updates only with each heartbeat.
    wake_at: Instant,
}

/// Another member that has sent a datagram.
struct Peer {
    boot_ms: u64,
    /// Its number in the limiter. `None` if all numbers are in use.
    number: Option<usize>,
    heard_at: Instant,
    /// How long it may be silent.
    timeout: Duration,
}

/// The body of a datagram can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

impl Counters {
    /// Exchanges the counters of `rates`.
    ///
    /// # Errors
    /// Fails if `registry` already has metrics with these names.
    pub(crate) fn new(
        rates: Arc<RateLimits>,
        pushers: Pushers,
        registry: &gateway::Registry,
    ) -> Result<Self, prometheus::Error> {
        let now = Instant::now();
        Ok(Self {
            view: Arc::new(View::new(rates.clone())),
            rates,
            pushers,
            peers: BTreeMap::new(),
            numbers: ProcessNumbers::default(),
            metrics: Metrics::new(registry)?,
            usage: None,
            seeded: Usage::default(),
            seeded_at_s: None,
            arrived: Vec::new(),
            began_at: now,
            early_until: now + PEER_TIMEOUT,
            members: BTreeSet::new(),
            stopped: Vec::new(),
            roles: Box::new(Roles::default),
            replies: BTreeMap::new(),
            poll_at: None,
            not_before: now,
            update_at: now,
            wake_at: now,
        })
    }

    /// The rate limits that the worker threads apply.
    pub(crate) fn rates(&self) -> &Arc<RateLimits> {
        &self.rates
    }

    /// The view of the counters for the admin API.
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.clone()
    }

    /// Starts importing quota usage from the Raft log. Assumes that `nodes` nodes are reachable
    /// until the first datagrams have had time to arrive.
    pub(crate) fn follow(&mut self, usage: watch::Receiver<Usage>, nodes: usize) {
        self.usage = Some(usage);
        self.began_at = Instant::now();
        self.early_until = self.began_at + PEER_TIMEOUT;
        self.rates.limiter().set_nodes(u32::try_from(nodes).unwrap_or(u32::MAX), false);
        self.seed();
    }

    /// Sets the source of the members' roles, which decide whether this node is isolated.
    pub(crate) fn follow_roles(&mut self, roles: impl Fn() -> Roles + Send + Sync + 'static) {
        self.roles = Box::new(roles);
    }

    /// Returns the current roles of the members.
    pub(crate) fn roles(&self) -> Roles {
        (self.roles)()
    }

    /// Makes the next [`Self::send_due`] poll the pushers, because a worker has something urgent to
    /// send.
    pub(crate) fn make_due(&mut self) {
        self.poll_at = Some(Instant::now());
    }

    /// Merges the counters in a datagram from the member `from`, whose process started at
    /// `boot_ms`.
    ///
    /// # Errors
    /// [`Malformed`] if the body can't be decoded. The counters are unchanged then.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        boot_ms: u64,
        body: &[u8],
        now: Instant,
    ) -> Result<(), Malformed> {
        let body = wire::decode(body).map_err(|_| Malformed)?;
        let Some(number) = self.touch(from, boot_ms, now).number else { return Ok(()) };
        let now_us = clock::unix_us();
        let records = match &body {
            wire::Body::Records(records) => {
                records.iter().for_each(|record| self.pushers.counts.receive(number, record, now_us));
                records.len()
            }
            wire::Body::Gauges(records) => {
                records.iter().for_each(|record| self.pushers.in_flight.receive(from.0, record, now_us));
                records.len()
            }
            wire::Body::Queries(queries) => {
                let replies = queries.iter().map(|query| self.pushers.counts.reply(from.0, *query, now_us));
                self.replies.entry(from).or_default().extend(replies);
                queries.len()
            }
            wire::Body::Replies(replies) => {
                replies
                    .iter()
                    .for_each(|reply| self.pushers.counts.receive_reply(from.0, number, reply, now_us));
                replies.len()
            }
        };
        self.metrics.received.inc_by(records as u64);
        if records > 0 {
            self.poll_at = Some(now);
        }
        Ok(())
    }

    /// Records any valid datagram of a member, which then counts as reachable for `timeout`.
    pub(crate) fn hear(&mut self, from: NodeId, boot_ms: u64, timeout: Duration, now: Instant) {
        self.touch(from, boot_ms, now).timeout = timeout;
    }

    /// Records a datagram that can't be read until its sender has confirmed its boot, which takes
    /// several round trips. A node that has just started waits for that before it counts as
    /// isolated.
    pub(crate) fn await_members(&mut self, now: Instant) {
        if now < self.early_until {
            self.early_until = (now + PEER_TIMEOUT).min(self.began_at + PEER_TIMEOUT_MAX);
        }
    }

    /// Marks a member as heard, and assigns a number to its process if that is new.
    fn touch(&mut self, from: NodeId, boot_ms: u64, now: Instant) -> &mut Peer {
        if self.peers.get(&from).is_none_or(|peer| now >= peer.heard_at + peer.timeout) {
            self.wake_at = now;
        }
        let known = self.peers.get(&from).filter(|peer| peer.boot_ms == boot_ms);
        let number = match known {
            Some(peer) => peer.number,
            None => self.assign_number(NodeProcess { node: from, at_ms: boot_ms }, now),
        };
        if let Some(number) = number {
            self.numbers.touch(number, now);
        }
        let peer =
            self.peers.entry(from).or_insert(Peer { boot_ms, number, heard_at: now, timeout: PEER_TIMEOUT });
        (peer.boot_ms, peer.number, peer.heard_at) = (boot_ms, number, now);
        peer
    }

    /// Returns the number of a peer process in the limiter, or `None` if all numbers are in use.
    fn assign_number(&mut self, process: NodeProcess, now: Instant) -> Option<usize> {
        let (members, former) = (&self.members, self.numbers.latest(process.node));
        // Saved counts are restored before the members are known.
        let is_member = |node: NodeId| members.is_empty() || members.contains(&node);
        let assigned = self.numbers.assign(process.node, process.at_ms, is_member, now);
        let Some((number, is_reused)) = assigned else {
            tracing::warn!(node = %process.node, "too many nodes: the rate limit counters of this node are ignored");
            return None;
        };
        if is_reused {
            if former != Some(number) {
                self.pushers.counts.forget(number);
            }
            // The limiter drops the counts of the number's previous owner. Seed them again from the
            // committed usage.
            self.seeded_at_s = None;
        }
        // Answers to other members must know the number before counts move to it.
        self.view.update(self.numbers.starts(now.checked_sub(PEER_TIMEOUT)));
        if let Some(former) = former.filter(|former| is_reused || *former != number) {
            self.pushers.counts.replace_peer(former, number);
        }
        // From now on, committed usage of this process counts under its number, together with the
        // counters that it sends.
        self.arrived.push(process);
        Some(number)
    }

    /// Calls `send` with each body that is due and its receivers. Returns when to call this again,
    /// unless [`Self::make_due`] is called earlier.
    pub(crate) fn send_due(
        &mut self,
        members: &BTreeMap<NodeId, Option<SocketAddr>>,
        now: Instant,
        mut send: impl FnMut(&[u8], &[NodeId]),
    ) -> Instant {
        self.seed();
        self.take_learned(now);
        if now >= self.update_at {
            self.update_at = now + UPDATE_INTERVAL;
            self.update_reachable(members, now);
        }
        if self.poll_at.is_some_and(|at| at.max(self.not_before) <= now) {
            // The poll may find keys that must be seeded.
            self.wake_at = now;
            self.poll(members, now, &mut send);
        }
        let next_at = self.update_at.max(self.wake_at);
        self.poll_at.map_or(next_at, |poll_at| poll_at.max(self.not_before).min(next_at))
    }

    /// Polls the pushers, and sends their messages.
    fn poll(
        &mut self,
        members: &BTreeMap<NodeId, Option<SocketAddr>>,
        now: Instant,
        send: &mut impl FnMut(&[u8], &[NodeId]),
    ) {
        let (mut records, mut gauges, now_us) = (Vec::new(), Vec::new(), clock::unix_us());
        let mut queries = BTreeMap::<NodeId, Vec<Query>>::new();
        let next_us = [
            self.pushers
                .counts
                .exchange(now_us, |to, query| queries.entry(NodeId(to)).or_default().push(query)),
            self.pushers.counts.poll(now_us, |record| records.push(record)),
            self.pushers.in_flight.poll(now_us, |record| gauges.push(record)),
        ];
        let next_us = next_us.into_iter().flatten().min();
        self.poll_at = next_us.map(|next_us| now + Duration::from_micros(next_us.saturating_sub(now_us)));
        let totals = self.pushers.counts.window_totals();
        self.metrics.set_totals(totals.admitted, totals.excess);
        for (to, replies) in std::mem::take(&mut self.replies) {
            for batch in replies.chunks(wire::QUERIES_MAX) {
                self.send(&[to], now, &wire::encode_replies(batch), batch.len(), send);
            }
        }
        for (to, queries) in queries {
            for batch in queries.chunks(wire::QUERIES_MAX) {
                self.send(&[to], now, &wire::encode_queries(batch), batch.len(), send);
            }
        }
        let is_receiver = |node: &NodeId| *node != self.view.me() && !self.stopped.contains(node);
        let others: Vec<NodeId> = members.keys().copied().filter(is_receiver).collect();
        let records = records.chunks(wire::RECORDS_MAX).map(|batch| (wire::encode(batch), batch.len()));
        let gauges = gauges.chunks(wire::GAUGES_MAX).map(|batch| (wire::encode_gauges(batch), batch.len()));
        records.chain(gauges).for_each(|(body, records)| self.send(&others, now, &body, records, send));
    }

    /// Sends `body`, which holds `records` records.
    fn send(
        &mut self,
        to: &[NodeId],
        now: Instant,
        body: &[u8],
        records: usize,
        send: &mut impl FnMut(&[u8], &[NodeId]),
    ) {
        let bytes = to.len() * (body.len() + DATAGRAM_BYTES);
        self.not_before = self.not_before.max(now) + Duration::from_secs_f64(bytes as f64 / BYTES_PER_S_MAX);
        self.metrics.sent.inc_by((to.len() * records) as u64);
        self.metrics.sent_bytes.inc_by(bytes as u64);
        if !to.is_empty() {
            send(body, to);
        }
    }

    /// Updates the number of reachable members, and whether this node is isolated.
    fn update_reachable(&mut self, members: &BTreeMap<NodeId, Option<SocketAddr>>, now: Instant) {
        self.peers.retain(|node, _| members.contains_key(node));
        self.members = members.keys().copied().collect();
        let is_heard = |peer: &Peer| now.saturating_duration_since(peer.heard_at) < peer.timeout;
        let is_early = now < self.early_until;
        let is_reached = |node| is_early || self.peers.get(&node).is_some_and(is_heard);
        let roles = self.roles();
        let Reachability { nodes, is_isolated } =
            roles.reachability(self.view.me(), &self.members, is_reached);
        self.stopped = roles.stopped.into_iter().filter(|node| !is_reached(*node)).collect();
        self.rates.limiter().set_nodes(nodes, is_isolated);
        let me = self.view.me();
        let reached = self.members.iter().filter(|node| **node != me && is_reached(**node));
        self.pushers.counts.set_peers(me.0, reached.map(|node| node.0).collect());
        self.pushers.in_flight.set_nodes(self.view.me().0, nodes);
        self.metrics.set_reachable(nodes, is_isolated);
        let has_new_names = self.view.update(self.numbers.starts(now.checked_sub(PEER_TIMEOUT)));
        let deadlines =
            self.peers.values().map(|peer| peer.heard_at + peer.timeout).chain([self.early_until]);
        let deadline = deadlines.filter(|deadline| *deadline > now).min().unwrap_or(now + PEER_TIMEOUT);
        self.wake_at = if has_new_names { now } else { deadline };
    }
}

/// Adds the responders for the questions about counters.
pub(crate) fn add_responders(responders: &mut Responders, view: &Arc<View>) {
    responders.add(view, windows::respond);
    responders.add(view, resets::find_keys);
}

#[cfg(test)]
mod tests;
