//! Exchanges rate limit counters with the other members, and tells the limiter which members are
//! reachable.
//!
//! The crate `limits` decides what to send, and when. A member that sent nothing within its timeout
//! is unreachable. If most voters are unreachable, this node may be the isolated one. It then
//! counts with the nodes that it still reaches, unless a policy has `on_partition: deny`.
//!
//! `gossip/reader.rs` owns the socket, and calls [`Counters::send_due`] and [`Counters::receive`].

mod metrics;
pub(crate) mod quotas;
pub(crate) mod resets;
mod roles;
pub(crate) mod snapshots;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use gateway_proxy::RateLimits;
use limits::{Datagram, NodeBoot, Peers, Pusher, ShortNodeId, Timestamp};
use model::{NodeId, usage::NodeProcess};

use self::metrics::Metrics;
pub(crate) use self::{
    roles::Roles,
    view::{KeyFilter, NamedKeyUsage, PendingLag, View},
};
use super::queries::Responders;

/// On a good link, a member that sent nothing for this long is isolated or down.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same timeout on the worst link. The failure detector chooses a value between the two.
pub(crate) const PEER_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// The minimum time between two updates of the reachable members.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);

/// Exchanges rate limit counters with other nodes. Owned by the task that reads the gossip socket.
pub(crate) struct Counters {
    rates: Arc<RateLimits>,
    /// Decides which counters to send, and merges the received ones.
    pusher: Pusher,
    view: Arc<View>,
    metrics: Metrics,
    /// Returns the current voters and stopped members. Set by [`Self::begin`].
    roles: Box<dyn Fn() -> Roles + Send + Sync>,
    peers: BTreeMap<NodeId, Peer>,
    /// The other members, except for stopped members that are silent.
    receivers: Vec<NodeId>,
    /// When this node began to listen.
    began_at: Instant,
    /// Until then, all members count as reachable, because their datagrams may not be readable yet.
    grace_until: Instant,
    /// When the pusher must be polled next.
    poll_at: Option<Instant>,
    /// The earliest time for the next update of the reachable members, which limits their rate.
    earliest_update_at: Instant,
    /// When an update is needed at the latest. An idle node updates only with each heartbeat.
    update_due_at: Instant,
}

/// Another member that has sent a datagram.
struct Peer {
    /// The start time of its process, in milliseconds since the Unix epoch.
    boot_ms: u64,
    /// When it becomes unreachable, unless it is heard again.
    expires_at: Instant,
}

/// The body of a datagram can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

impl Counters {
    /// Exchanges the counters of `rates`. `has_members` is true if the cluster has other members.
    ///
    /// # Errors
    /// Fails if `registry` already has metrics with these names.
    pub(crate) fn new(
        rates: Arc<RateLimits>,
        has_members: bool,
        registry: &gateway_proxy::Registry,
    ) -> Result<Self, prometheus::Error> {
        let mut pusher = Pusher::new(rates.limiter().clone());
        let peers = Peers {
            has_members,
            ..Peers::default()
        };
        pusher.set_peers(peers, Timestamp::now());

        let now = Instant::now();
        Ok(Self {
            view: Arc::new(View::new(rates.limiter().clone())),
            rates,
            pusher,
            metrics: Metrics::new(registry)?,
            roles: Box::new(Roles::default),
            peers: BTreeMap::new(),
            receivers: Vec::new(),
            began_at: now,
            grace_until: now + PEER_TIMEOUT,
            poll_at: None,
            earliest_update_at: now,
            update_due_at: now,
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

    /// Begins to listen for the other members. Their `roles` decide whether this node is isolated.
    pub(crate) fn begin(&mut self, roles: impl Fn() -> Roles + Send + Sync + 'static) {
        self.roles = Box::new(roles);
        self.began_at = Instant::now();
        self.grace_until = self.began_at + PEER_TIMEOUT;
        self.make_due();
    }

    /// Returns the current roles of the members.
    pub(crate) fn roles(&self) -> Roles {
        (self.roles)()
    }

    /// Makes the next [`Self::send_due`] poll the pusher.
    pub(crate) fn make_due(&mut self) {
        self.poll_at = Some(Instant::now());
    }

    /// Merges the counters in a datagram from another process.
    ///
    /// # Errors
    /// [`Malformed`] if the body can't be decoded. The counters are unchanged then.
    pub(crate) fn receive(&mut self, from: NodeProcess, body: &[u8]) -> Result<(), Malformed> {
        self.pusher
            .receive(to_boot(from), body, Timestamp::now())
            .map_err(|_| Malformed)?;
        self.make_due();
        Ok(())
    }

    /// Records any valid datagram of a member, which then counts as reachable for `timeout`.
    pub(crate) fn hear(&mut self, from: NodeId, boot_ms: u64, timeout: Duration, now: Instant) {
        let peer = Peer {
            boot_ms,
            expires_at: now + timeout,
        };
        let previous = self.peers.insert(from, peer);

        // A member that is new, is back or has restarted changes the set of reachable processes.
        if previous.is_none_or(|peer| peer.expires_at <= now || peer.boot_ms != boot_ms) {
            self.update_due_at = now;
        }
    }

    /// Extends the grace period after the start, because a datagram has arrived that can't be
    /// decrypted yet. Fetching its sender's session takes several round trips, and this node must
    /// not consider itself isolated meanwhile.
    pub(crate) fn extend_grace_period(&mut self, now: Instant) {
        if now < self.grace_until {
            self.grace_until = (now + PEER_TIMEOUT).min(self.began_at + PEER_TIMEOUT_MAX);
        }
    }

    /// Calls `send` with each datagram body that is due and its receivers. Returns when to call
    /// this again, unless [`Self::make_due`] is called earlier.
    pub(crate) fn send_due(
        &mut self,
        members: &BTreeMap<NodeId, Option<SocketAddr>>,
        now: Instant,
        send: impl FnMut(&[u8], &[NodeId]),
    ) -> Instant {
        if now >= self.earliest_update_at {
            self.earliest_update_at = now + UPDATE_INTERVAL;
            self.update_reachable(members, now);
            self.poll_at = Some(now);
        }
        if self.poll_at.is_some_and(|poll_at| poll_at <= now) {
            self.poll(now, send);
        }

        let next_update_at = self.earliest_update_at.max(self.update_due_at);
        self.poll_at
            .map_or(next_update_at, |poll_at| poll_at.min(next_update_at))
    }

    /// Polls the pusher, and sends its datagrams.
    fn poll(&mut self, now: Instant, mut send: impl FnMut(&[u8], &[NodeId])) {
        let delay = self.pusher.poll(Timestamp::now(), |datagram: Datagram| {
            // A datagram is for one member or for all. One for a member that has left goes nowhere.
            let receivers = match datagram.to {
                Some(to) => {
                    let receiver = self
                        .receivers
                        .iter()
                        .find(|id| ShortNodeId::from_id(id.0) == to);
                    receiver.map(std::slice::from_ref).unwrap_or_default()
                }
                None => &self.receivers,
            };
            self.metrics.count_sent(&datagram, receivers.len());
            send(&datagram.body, receivers);
        });
        self.poll_at = delay.map(|delay| now + delay);

        for lag in self.pusher.take_lags() {
            self.view.record_lag(lag, now);
        }
    }

    /// Tells the pusher which members are reachable, and whether this node is isolated.
    fn update_reachable(&mut self, members: &BTreeMap<NodeId, Option<SocketAddr>>, now: Instant) {
        self.peers.retain(|node, _| members.contains_key(node));
        let me = self.view.me();
        let roles = self.roles();
        let member_ids: BTreeSet<NodeId> = members.keys().copied().collect();

        let mut reachable = Vec::new();
        self.receivers.clear();
        for node in member_ids.iter().copied().filter(|node| *node != me) {
            let is_reachable = self.is_reachable(node, now);
            if is_reachable {
                // During the grace period, a member may not have been heard yet. Its boot time is 0
                // then.
                let at_ms = self.peers.get(&node).map_or(0, |peer| peer.boot_ms);
                reachable.push(to_boot(NodeProcess { node, at_ms }));
            }
            if is_reachable || !roles.is_stopped(node) {
                self.receivers.push(node);
            }
        }

        let peers = Peers {
            me: ShortNodeId::from_id(me.0),
            reachable: reachable.clone(),
            has_members: member_ids.iter().any(|node| *node != me),
            is_isolated: roles.is_isolated(me, &member_ids, |node| self.is_reachable(node, now)),
        };
        self.pusher.set_peers(peers, Timestamp::now());
        *self.view.reachable.lock() = reachable;
        self.metrics
            .update(&self.view.limiter, self.pusher.totals());
        self.update_due_at = self.next_expiry(now).unwrap_or(now + PEER_TIMEOUT);
    }

    /// True if the member was heard within its timeout, or this node has only just started.
    fn is_reachable(&self, node: NodeId, now: Instant) -> bool {
        let peer = self.peers.get(&node);
        now < self.grace_until || peer.is_some_and(|peer| now < peer.expires_at)
    }

    /// Returns the next time at which a member may become unreachable.
    fn next_expiry(&self, now: Instant) -> Option<Instant> {
        self.peers
            .values()
            .map(|peer| peer.expires_at)
            .chain([self.grace_until])
            .filter(|deadline| *deadline > now)
            .min()
    }
}

/// Converts the id of a process to the limiter's type.
pub(crate) fn to_boot(process: NodeProcess) -> NodeBoot {
    let started_at = Timestamp::EPOCH + Duration::from_millis(process.at_ms);
    NodeBoot {
        node: ShortNodeId::from_id(process.node.0),
        started_at,
    }
}

/// Adds the responders for the queries about counters.
pub(crate) fn add_responders(responders: &mut Responders, view: &Arc<View>) {
    responders.add(view, snapshots::respond);
    responders.add(view, quotas::respond);
    responders.add(view, resets::respond);
}

#[cfg(test)]
mod tests;
