//! The latest reports of the other nodes, and whether these nodes are a majority.
//!
//! A node is *heard* while its last report is younger than the timeout. All times are milliseconds
//! of a monotonic clock.
//!
//! See [`crate::address`] for the terms holder, successor, witness and claim number.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr};

use crate::report::{Entry, NodeId, Report, Role};

/// A voter counts towards a majority for this long after its report. It is shorter than
/// the timeout, because an unplugged node loses the others one after the other.
const MAJORITY_WINDOW_MS: u64 = 500;
/// A majority is stable after this time. By then, all its members hear each other.
const STABLE_AFTER_MS: u64 = 1_000;
/// A majority takes the addresses of a holder that has heard no majority for the timeout, and then
/// for this long.
const ISOLATED_AFTER_MS: u64 = 1_000;

/// Another node that is heard.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) report: Report,
    heard_at: u64,
    /// When it last reported a majority, or when it was first heard.
    last_majority_at: u64,
    /// The addresses that it can hold, each with the time since which it has reported no obstacle.
    pub(crate) able_since: BTreeMap<IpAddr, u64>,
}

impl Peer {
    /// True if the node's last report is new enough to count towards a majority.
    fn is_recent(&self, now: u64) -> bool {
        now <= self.heard_at + MAJORITY_WINDOW_MS
    }
}

/// A node has just given up an address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Release {
    pub(crate) successor: NodeId,
    /// The claim number of the former holder.
    pub(crate) claim: u32,
}

/// The other nodes, as this node hears them.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(crate) heard: BTreeMap<NodeId, Peer>,
    /// The nodes that reach more targets than this node.
    pub(crate) better_nodes: Vec<NodeId>,
    /// A node that was silent for this long is forgotten.
    pub(crate) timeout_ms: u64,
    /// The time since which this node has heard a majority of the voters. `None` while it does not.
    majority_since: Option<u64>,
    /// The last time that a new or previously silent node was heard.
    last_arrival_at: u64,
    /// The time of the last [`Self::update`].
    now: u64,
}

impl Peers {
    pub(crate) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            ..Self::default()
        }
    }

    /// Stores a report. Returns `true` if it differs from the previous one.
    pub(crate) fn receive(&mut self, from: NodeId, report: Report, now: u64) -> bool {
        if !self.was_heard_recently(from, now) {
            self.last_arrival_at = now;
        }

        let peer = self.heard.entry(from).or_insert_with(|| Peer {
            report: Report::default(),
            heard_at: now,
            last_majority_at: now,
            able_since: BTreeMap::new(),
        });
        peer.heard_at = now;
        if report.has_majority {
            peer.last_majority_at = now;
        }
        if peer.report == report {
            return false;
        }

        let mut able_since = BTreeMap::new();
        for (ip, entry) in &report.entries {
            if entry.obstacle.is_none() {
                // An address that the node could already hold keeps its time.
                let since = peer.able_since.get(ip).copied().unwrap_or(now);
                able_since.insert(*ip, since);
            }
        }
        peer.able_since = able_since;
        peer.report = report;
        true
    }

    fn was_heard_recently(&self, id: NodeId, now: u64) -> bool {
        self.heard.get(&id).is_some_and(|peer| peer.is_recent(now))
    }

    /// Advances the time, forgets silent nodes, and decides whether this node hears a majority.
    pub(crate) fn update(&mut self, me: NodeId, voters: &[NodeId], now: u64) {
        self.now = now;
        self.heard
            .retain(|_, peer| now < peer.heard_at + self.timeout_ms);

        let heard_voters = voters
            .iter()
            .filter(|id| **id == me || self.was_heard_recently(**id, now));
        let has_majority = 2 * heard_voters.count() > voters.len();
        self.majority_since = has_majority.then(|| self.majority_since.unwrap_or(now));
    }

    /// True if a silent node has just been heard again. It may have announced any address
    /// meanwhile.
    pub(crate) fn has_new_arrival(&self) -> bool {
        self.now < self.last_arrival_at + MAJORITY_WINDOW_MS
    }

    /// True if this node hears a majority of the voters.
    pub(crate) fn has_majority(&self) -> bool {
        self.majority_since.is_some()
    }

    /// True if this node has heard a majority for a second. Then it may increment claim numbers.
    pub(crate) fn has_stable_majority(&self) -> bool {
        self.majority_since
            .is_some_and(|since| self.now >= since + STABLE_AFTER_MS)
    }

    /// True if the node is silent, or hears no majority although this node does. Such a node
    /// misses changes of the config.
    pub(crate) fn is_isolated(&self, id: NodeId) -> bool {
        let Some(peer) = self.heard.get(&id) else {
            return true;
        };
        let Some(majority_since) = self.majority_since else {
            return false;
        };
        // Only count the time in which this node had a majority and the peer had none.
        let in_minority_since = majority_since.max(peer.last_majority_at);
        self.now >= in_minority_since + self.timeout_ms + ISOLATED_AFTER_MS
    }

    /// Returns what each node reports about the address.
    pub(crate) fn entries(&self, ip: IpAddr) -> impl Iterator<Item = (NodeId, Entry)> {
        self.heard
            .iter()
            .filter_map(move |(id, peer)| Some((*id, *peer.report.entries.get(&ip)?)))
    }

    /// Returns the holder with the highest claim number, and then the lowest id. Ignores isolated
    /// nodes.
    pub(crate) fn holder(&self, ip: IpAddr) -> Option<(NodeId, Entry)> {
        let holders = self
            .entries(ip)
            .filter(|(id, entry)| entry.role.holds() && !self.is_isolated(*id));
        holders.max_by_key(|(id, entry)| (entry.claim, Reverse(*id)))
    }

    /// Returns the highest claim number of a holder that another node hears.
    pub(crate) fn witnessed_claim(&self, ip: IpAddr) -> Option<u32> {
        let witnesses = self
            .entries(ip)
            .filter(|(id, entry)| entry.role == Role::Witness && !self.is_isolated(*id));
        witnesses.map(|(_, entry)| entry.claim).max()
    }

    /// Returns the newest release, if a node has just released the address.
    pub(crate) fn newest_release(&self, ip: IpAddr) -> Option<Release> {
        let released = self.entries(ip).filter_map(|(_, entry)| match entry.role {
            Role::Released(successor) => Some(Release {
                successor,
                claim: entry.claim,
            }),
            _ => None,
        });
        released.max_by_key(|release| release.claim)
    }

    /// True if a node that reaches more targets than this node can hold the address.
    pub(crate) fn has_better_node(&self, ip: IpAddr) -> bool {
        self.better_nodes.iter().any(|id| self.is_able(*id, ip))
    }

    /// True if the node is heard and can hold the address.
    pub(crate) fn is_able(&self, id: NodeId, ip: IpAddr) -> bool {
        self.heard
            .get(&id)
            .is_some_and(|peer| peer.able_since.contains_key(&ip))
    }
}
