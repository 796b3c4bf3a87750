//! Decides which node should get an address. Nodes with the same reports come to the same result.

use std::{cmp::Reverse, collections::BTreeMap, hash::Hasher, net::IpAddr};

use siphasher::sip::SipHasher13;

use crate::{peers::Peers, report::NodeId};

/// Spreading moves an address only to a node that has been able to hold it for this long.
const SETTLED_AFTER_MS: u64 = 10_000;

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
        let own = able_since.map(|able_since| Candidate {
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
        let mut all: Vec<Candidate> = others.chain(own).collect();
        all.sort_by_key(|one| (!one.has_majority, self.load(one.id), hash(ip, one.id)));
        all
    }

    /// Counts a free address for its best candidate. Returns how many candidates come before this
    /// node, or `None` if this node is none.
    pub(crate) fn assign_free(&mut self, ip: IpAddr, able_since: Option<u64>) -> Option<u64> {
        let candidates = self.candidates(ip, able_since);
        self.add(candidates.first()?.id);
        (0..)
            .zip(candidates)
            .find_map(|(rank, one)| (one.id == self.me).then_some(rank))
    }

    /// Returns the best other node for an address that this node gives up, and counts the address
    /// for that node.
    pub(crate) fn assign_successor(&mut self, ip: IpAddr) -> Option<NodeId> {
        let candidates = self.candidates(ip, None);
        let successor = candidates
            .iter()
            .min_by_key(|one| !self.peers.better.contains(&one.id))?
            .id;
        self.add(successor);
        Some(successor)
    }

    /// Returns the next move that spreads the addresses: address, holder and successor. `held`
    /// lists the addresses that are in no handover, with their holder and since when this node can
    /// hold them.
    pub(crate) fn next_move(
        &self,
        held: impl Iterator<Item = (IpAddr, NodeId, Option<u64>)>,
        now: u64,
    ) -> Option<(IpAddr, NodeId, NodeId)> {
        let fewest = self
            .peers
            .heard
            .keys()
            .chain([&self.me])
            .map(|id| self.load(*id))
            .min()?;
        let moves = held.filter(|(_, holder, _)| self.load(*holder) >= fewest + 2);
        let moves = moves.filter_map(|(ip, holder, able_since)| {
            let successor = self.candidates(ip, able_since).into_iter().find(|one| {
                now >= one.able_since + SETTLED_AFTER_MS
                    && !(one.id != self.me && self.peers.is_isolated(one.id))
                    && self.load(holder) >= self.load(one.id) + 2
            })?;
            Some((ip, holder, successor.id))
        });
        moves.min_by_key(|(ip, holder, successor)| {
            (
                Reverse(self.load(*holder)),
                *holder,
                self.load(*successor),
                hash(*ip, *successor),
            )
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
