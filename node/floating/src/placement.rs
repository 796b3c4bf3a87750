//! Decides which node should get an address. Nodes with the same reports come to the same result.
//!
//! The *load* of a node is its number of addresses. All times are milliseconds of a monotonic
//! clock.

use std::{cmp::Reverse, collections::BTreeMap, hash::Hasher, net::IpAddr};

use siphasher::sip::SipHasher13;

use crate::{peers::Peers, report::NodeId};

/// Spreading moves an address only to a node that has been able to hold it for this long.
const SETTLED_AFTER_MS: u64 = 10_000;
/// A move evens out two nodes only if their numbers of addresses differ by at least this much.
const IMBALANCE_MIN: usize = 2;

/// An address that is in no handover.
pub(crate) struct HeldAddress {
    pub(crate) ip: IpAddr,
    pub(crate) holder: NodeId,
    /// Since when this node can hold the address.
    pub(crate) able_since: Option<u64>,
}

/// A handover that spreads the addresses.
pub(crate) struct Move {
    pub(crate) ip: IpAddr,
    pub(crate) holder: NodeId,
    pub(crate) successor: NodeId,
}

/// A node that can hold an address.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: NodeId,
    has_majority: bool,
    able_since: u64,
}

/// The number of addresses of each node. An address in a handover counts for its successor.
pub(crate) struct Placement<'a> {
    me: NodeId,
    peers: &'a Peers,
    loads: BTreeMap<NodeId, usize>,
}

impl<'a> Placement<'a> {
    /// `owners` has one node for each address that is not free.
    pub(crate) fn new(me: NodeId, peers: &'a Peers, owners: impl Iterator<Item = NodeId>) -> Self {
        let mut placement = Self {
            me,
            peers,
            loads: BTreeMap::new(),
        };
        for owner in owners {
            placement.add(owner);
        }
        placement
    }

    fn add(&mut self, owner: NodeId) {
        *self.loads.entry(owner).or_default() += 1;
    }

    fn load(&self, id: NodeId) -> usize {
        self.loads.get(&id).copied().unwrap_or(0)
    }

    /// Returns the nodes that can hold the address, the best first. `able_since` says whether and
    /// since when this node can.
    fn candidates(&self, ip: IpAddr, able_since: Option<u64>) -> Vec<Candidate> {
        let this_node = able_since.map(|able_since| Candidate {
            id: self.me,
            has_majority: self.peers.has_majority(),
            able_since,
        });
        let others = self.peers.heard.iter().filter_map(|(id, peer)| {
            let able_since = *peer.able_since.get(&ip)?;
            Some(Candidate {
                id: *id,
                has_majority: peer.report.has_majority,
                able_since,
            })
        });
        let mut candidates: Vec<Candidate> = others.chain(this_node).collect();
        // Prefer nodes that hear a majority, and then those with the lowest load.
        candidates.sort_by_key(|node| (!node.has_majority, self.load(node.id), hash(ip, node.id)));
        candidates
    }

    /// Counts a free address for its best candidate. Returns how many candidates come before this
    /// node, or `None` if this node is not a candidate.
    pub(crate) fn assign_free(&mut self, ip: IpAddr, able_since: Option<u64>) -> Option<u64> {
        let candidates = self.candidates(ip, able_since);
        self.add(candidates.first()?.id);
        let rank = candidates.iter().position(|node| node.id == self.me)?;
        u64::try_from(rank).ok()
    }

    /// Returns the best other node for an address that this node gives up, and counts the address
    /// for that node.
    pub(crate) fn assign_successor(&mut self, ip: IpAddr) -> Option<NodeId> {
        let candidates = self.candidates(ip, None);
        // Prefer a node that reaches more targets than this node.
        let better = candidates
            .iter()
            .find(|node| self.peers.better_nodes.contains(&node.id));
        let successor = better.or(candidates.first())?.id;
        self.add(successor);
        Some(successor)
    }

    /// Returns the next move that spreads the addresses. The most loaded holder goes first.
    pub(crate) fn next_move(&self, held: &[HeldAddress], now: u64) -> Option<Move> {
        let nodes = self.peers.heard.keys().chain([&self.me]);
        let lowest_load = nodes.map(|id| self.load(*id)).min()?;
        held.iter()
            .filter(|address| self.load(address.holder) >= lowest_load + IMBALANCE_MIN)
            .filter_map(|address| self.find_move(address, now))
            .min_by_key(|next| {
                (
                    Reverse(self.load(next.holder)),
                    next.holder,
                    self.load(next.successor),
                    hash(next.ip, next.successor),
                )
            })
    }

    /// Returns the move of an address to the best candidate that would even out the loads.
    fn find_move(&self, address: &HeldAddress, now: u64) -> Option<Move> {
        let HeldAddress {
            ip,
            holder,
            able_since,
        } = *address;
        let successor = self.candidates(ip, able_since).into_iter().find(|node| {
            let is_settled = now >= node.able_since + SETTLED_AFTER_MS;
            let is_isolated = node.id != self.me && self.peers.is_isolated(node.id);
            let evens_out = self.load(holder) >= self.load(node.id) + IMBALANCE_MIN;
            is_settled && !is_isolated && evens_out
        })?;
        Some(Move {
            ip,
            holder,
            successor: successor.id,
        })
    }
}

/// Breaks ties between nodes. It must be the same on all platforms and in all versions.
pub(crate) fn hash(ip: IpAddr, id: NodeId) -> u64 {
    let mut hasher = SipHasher13::new();
    match ip {
        IpAddr::V4(ip) => hasher.write(&ip.octets()),
        IpAddr::V6(ip) => hasher.write(&ip.octets()),
    }
    hasher.write(&id.to_be_bytes());
    hasher.finish()
}
