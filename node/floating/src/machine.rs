//! The state of one node: its inputs and its outputs.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use base::{clock, handover::HandoverStep};

use crate::{
    address::{Address, Context, Owner, Packet, Trouble},
    peers::Peers,
    placement::{HeldAddress, Placement},
    report::{NodeId, Obstacle, Report},
};

/// The time between two calls of [`Machine::tick`].
pub const TICK: Duration = Duration::from_millis(50);
/// The default and shortest timeout. After the timeout without a tick, the announcer has removed
/// the node's addresses, and the other nodes have taken them.
pub const PAUSE: Duration = Duration::from_secs(1);

/// What the node knows about itself and the config.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    /// The members with a vote.
    pub voters: Vec<NodeId>,
    /// The floating IPs of the config, each with the reason why this node can't hold it.
    pub addresses: BTreeMap<IpAddr, Option<Obstacle>>,
}

/// Decides which addresses one node holds.
///
/// Each `now` is the time since a fixed start, by a monotonic clock. Only whole milliseconds count.
#[derive(Debug)]
pub struct Machine {
    me: NodeId,
    peers: Peers,
    addresses: BTreeMap<IpAddr, Address>,
    report: Report,
    /// The time of the last tick, in milliseconds.
    ticked_at: u64,
}

impl Machine {
    /// Starts without addresses.
    pub fn new(me: NodeId, now: Duration) -> Self {
        Self {
            me,
            peers: Peers::new(clock::millis(PAUSE)),
            addresses: BTreeMap::new(),
            report: Report::default(),
            ticked_at: clock::millis(now),
        }
    }

    /// Replaces the default timeout, [`PAUSE`]. All nodes should have the same.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self {
            peers: Peers::new(clock::millis(timeout)),
            ..self
        }
    }

    /// Stores the report of another member. Returns `true` if it has changed, so that a tick is
    /// due.
    pub fn receive(&mut self, from: NodeId, report: Report, now: Duration) -> bool {
        self.peers.receive(from, report, clock::millis(now))
    }

    /// Records that the machine with this MAC address has announced `ip`, or has answered a probe.
    pub fn record_conflict(&mut self, ip: IpAddr, mac: [u8; 6], now: Duration) {
        if let Some(address) = self.addresses.get_mut(&ip) {
            address.record_conflict(mac, &self.peers, clock::millis(now));
        }
    }

    /// Records that `ip` had no open connection at the time `now`. That ends a handover early.
    pub fn record_drained(&mut self, ip: IpAddr, now: Duration) {
        if let Some(address) = self.addresses.get_mut(&ip) {
            address.record_drained(clock::millis(now));
        }
    }

    /// Records that a handover of `ip` would abort a request. A handover that only rebalances the
    /// addresses is then postponed, for up to a minute. The handover of a stopping node is
    /// postponed until `grace` after the start of the stop.
    pub fn record_long_request(&mut self, ip: IpAddr, grace: Duration, now: Duration) {
        if let Some(address) = self.addresses.get_mut(&ip) {
            address.record_long_request(clock::millis(grace), clock::millis(now));
        }
    }

    /// Sets the nodes that reach more targets than this node. They get its addresses if they can
    /// hold them.
    pub fn set_better_nodes(&mut self, nodes: Vec<NodeId>) {
        self.peers.better_nodes = nodes;
    }

    /// Returns the other nodes that can hold an address.
    pub fn able_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .heard
            .iter()
            .filter(|(_, peer)| !peer.able_since.is_empty())
            .map(|(id, _)| *id)
    }

    /// Takes and gives up addresses. Returns the packets to send, after the interfaces have the
    /// addresses that [`Self::report`] lists as held.
    pub fn tick(&mut self, inputs: &Inputs, now: Duration) -> Vec<(IpAddr, Packet)> {
        let is_paused = self.is_paused(now);
        let now = clock::millis(now);
        if is_paused {
            // The other nodes have taken over meanwhile, so all that this node knows is stale.
            self.peers = Peers::new(self.peers.timeout_ms);
            for address in self.addresses.values_mut() {
                address.restart(now);
            }
        }
        self.ticked_at = now;
        self.peers.update(self.me, &inputs.voters, now);

        let context = Context {
            me: self.me,
            peers: &self.peers,
            now,
        };
        self.addresses
            .retain(|ip, _| inputs.addresses.contains_key(ip));
        for (ip, obstacle) in &inputs.addresses {
            // Without a better node that can hold the address, this node is still the best choice.
            let has_better = self.peers.has_better_node(*ip);
            let obstacle = obstacle.or(has_better.then_some(Obstacle::NoTargets));
            self.addresses
                .entry(*ip)
                .or_insert_with(|| Address::new(*ip, now))
                .observe(obstacle, &context);
        }

        let owners = self
            .addresses
            .values()
            .filter_map(|address| address.owner(&context));
        let mut placement = Placement::new(self.me, &self.peers, owners.map(Owner::id));
        let mut packets = Vec::new();
        for (ip, address) in &mut self.addresses {
            address.act(&context, &mut placement, |packet| {
                packets.push((*ip, packet))
            });
        }
        self.rebalance();

        let entries = self
            .addresses
            .iter()
            .map(|(ip, address)| (*ip, address.entry(&self.peers)));
        self.report = Report {
            has_majority: self.peers.has_majority(),
            entries: entries.collect(),
        };
        packets
    }

    /// Starts the next handover that evens out the number of addresses per node, if this node
    /// holds the address that must move.
    fn rebalance(&mut self) {
        let context = self.context();
        let mut owners = Vec::new();
        let mut held = Vec::new();
        for (ip, address) in &self.addresses {
            if address.is_unsettled(&context) {
                return;
            }
            let Some(owner) = address.owner(&context) else {
                continue;
            };
            owners.push(owner.id());
            if let Owner::Holder(holder) = owner {
                held.push(HeldAddress {
                    ip: *ip,
                    holder,
                    able_since: address.able_since,
                });
            }
        }

        let placement = Placement::new(self.me, &self.peers, owners.into_iter());
        if let Some(next) = placement.next_move(&held, self.ticked_at)
            && next.holder == self.me
            && let Some(address) = self.addresses.get_mut(&next.ip)
        {
            address.hand_over(next.successor, self.ticked_at);
        }
    }

    fn context(&self) -> Context<'_> {
        Context {
            me: self.me,
            peers: &self.peers,
            now: self.ticked_at,
        }
    }

    /// True if the last tick is too long ago. [`Self::report`] is wrong then, and must not be sent.
    pub fn is_paused(&self, now: Duration) -> bool {
        clock::millis(now) >= self.ticked_at + self.peers.timeout_ms
    }

    /// The report of the last tick.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the addresses that a node holds. That may be this node.
    pub fn held_by(&self, id: NodeId) -> impl Iterator<Item = IpAddr> {
        let report = if id == self.me {
            Some(&self.report)
        } else {
            self.peers.heard.get(&id).map(|peer| &peer.report)
        };
        report
            .into_iter()
            .flat_map(|report| &report.entries)
            .filter(|(_, entry)| entry.role.holds())
            .map(|(ip, _)| *ip)
    }

    /// Returns each other node that is heard, and why it can't hold the address.
    pub fn obstacles(&self, ip: IpAddr) -> BTreeMap<NodeId, Option<Obstacle>> {
        self.peers
            .entries(ip)
            .map(|(id, entry)| (id, entry.obstacle))
            .collect()
    }

    /// Returns the addresses whose connections must end on this node.
    pub fn steps(&self) -> BTreeMap<IpAddr, HandoverStep> {
        self.addresses
            .iter()
            .filter_map(|(ip, address)| Some((*ip, address.step(self.ticked_at)?)))
            .collect()
    }

    /// Returns why clients can't rely on the address, if this node can tell.
    pub fn trouble(&self, ip: IpAddr) -> Option<Trouble> {
        self.addresses.get(&ip)?.trouble(&self.context())
    }
}
