//! The state machine that decides whether this node holds one floating IP.
//!
//! Each tick first calls `observe`, which follows the other nodes' reports, and then `act`, which
//! probes, takes or gives up the address. All times are milliseconds of a monotonic clock.
//!
//! - The *holder* has the address on its interface. In a handover, it names a *successor*.
//! - An *obstacle* is a reason why a node can't hold the address. A node without one is *able*.
//! - The *claim number* decides between two holders: the higher one wins. Only a node with a stable
//!   majority may increment it.
//! - A *witness* reports that it hears a holder, for the nodes that don't hear the holder.
//!
//! The rules:
//!
//! 1. A free address goes to the node with the fewest addresses, and a hash breaks ties. That node
//!    probes for 300 ms, and takes the address if nobody answers. Nodes may hear different nodes,
//!    so each further candidate tries 700 ms later.
//! 2. A node with a majority skips the probe if the holder was silent for `takeover_after`, or has
//!    heard no majority for 1 s longer. Such a holder would answer, but would miss revocations.
//! 3. A witness keeps a cut between two nodes from moving the address. Witnesses also prevent most
//!    false takeovers on a lossy link, so the timeout does not adapt.
//! 4. A new holder increments the claim number once it has heard a majority for 1 s. Until then,
//!    its claim is 0. A holder yields to a higher claim, also through a witness. Between equal
//!    claims, the lower node id wins. So the return of an unplugged node moves nothing.
//! 5. If another machine announces the address, a holder without a majority drops it. Any other
//!    holder announces it again, at most once a second.
//! 6. A node that gives up an address names its successor, which needs no probe. So two nodes never
//!    race for it.
//!
//! Claim numbers are only in memory. If all nodes of a majority restart during a partition, they
//! can't tell the minority's holder from a foreign machine, and that holder keeps the address.

mod hold;

use std::{cmp::Reverse, net::IpAddr};

use base::handover::HandoverStep;

use self::hold::Hold;
use crate::{
    peers::Peers,
    placement::{self, Placement},
    report::{Entry, NodeId, Obstacle, Role},
};

/// The claim number of a node that has taken a free address without a stable majority.
const PROVISIONAL_CLAIM: u32 = 0;
/// A node listens to the reports for this long before it takes an address that is new to it.
const LISTEN_MS: u64 = 1_000;
/// Each candidate waits this much longer than the next better one, and so steps in if that fails.
const RANK_DELAY_MS: u64 = 700;
/// An address is free if nobody answers probes for this long.
const PROBE_MS: u64 = 300;
/// The time between the probes of one attempt.
const PROBE_INTERVAL_MS: u64 = 100;
const PROBES_PER_ATTEMPT: u64 = PROBE_MS / PROBE_INTERVAL_MS;
/// The backoff after another machine has answered a probe.
const RETRY_MS: u64 = 1_000;
/// The kernel of a former holder may answer for this long. Until then, there is no backoff.
const LINGER_MS: u64 = 4_000;
/// How long a node reports that it has released an address.
const RELEASED_MS: u64 = 1_000;
/// A conflict ends if the other machine has not answered for this long.
const CONFLICT_MS: u64 = 3_000;

/// A packet that the announcer must send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packet {
    /// Asks whether another machine has the address (RFC 5227, section 2.1.1).
    Probe,
    /// Points the neighbours' caches at this machine (RFC 5227, section 2.3).
    Announcement,
}

/// Why clients can't rely on an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    /// The machine with this MAC address answers for the address.
    Conflict([u8; 6]),
    /// Like [`Self::Conflict`], but this node hears no majority. The machine may be a member.
    UnknownHolder([u8; 6]),
    /// No node can hold the address. Lists the nodes that are heard.
    NoCandidate(Vec<(NodeId, Obstacle)>),
}

/// What all addresses share during a tick.
pub(crate) struct Context<'a> {
    pub(crate) me: NodeId,
    pub(crate) peers: &'a Peers,
    pub(crate) now: u64,
}

/// The node that holds an address, or will hold it after a handover.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner {
    Holder(NodeId),
    Successor(NodeId),
}

impl Owner {
    pub(crate) fn id(self) -> NodeId {
        match self {
            Self::Holder(id) | Self::Successor(id) => id,
        }
    }
}

#[derive(Debug)]
enum State {
    /// Nobody is known to hold the address.
    Free { since: u64, probe: Option<Probe> },
    /// Another node holds the address, or is about to.
    Elsewhere,
    /// This node holds the address.
    Held(Hold),
    /// This node has just handed the address over.
    Released {
        successor: NodeId,
        claim: u32,
        /// When this node stops reporting the release.
        until: u64,
    },
}

impl State {
    fn free_since(since: u64) -> Self {
        Self::Free { since, probe: None }
    }
}

/// A running attempt to find another machine with the address.
#[derive(Debug, Clone, Copy)]
struct Probe {
    /// The number of probes so far.
    sent: u64,
    next_at: u64,
}

/// Another machine has used the address.
#[derive(Debug, Clone, Copy)]
struct Conflict {
    mac: [u8; 6],
    first_seen_at: u64,
    last_seen_at: u64,
}

impl Conflict {
    /// True if the conflict has lasted too long to come from the kernel of a former holder.
    fn is_lasting(self) -> bool {
        self.last_seen_at >= self.first_seen_at + LINGER_MS
    }
}

/// The state of one address.
#[derive(Debug)]
pub(crate) struct Address {
    ip: IpAddr,
    state: State,
    obstacle: Option<Obstacle>,
    /// The time since which this node has had no obstacle. `None` while it has one.
    pub(crate) able_since: Option<u64>,
    /// The time since which this node has been stopping.
    stopping_since: Option<u64>,
    /// Until then, the node only collects reports, and does not take the address.
    listens_until: u64,
    /// The highest claim number that this node has heard or used.
    highest_claim: u32,
    /// The node that was last heard holding the address, unless it has said otherwise.
    last_holder: Option<NodeId>,
    conflict: Option<Conflict>,
}

impl Address {
    pub(crate) fn new(ip: IpAddr, now: u64) -> Self {
        Self {
            ip,
            state: State::free_since(now + LISTEN_MS),
            obstacle: Some(Obstacle::NotReady),
            able_since: None,
            stopping_since: None,
            listens_until: now + LISTEN_MS,
            highest_claim: 0,
            last_holder: None,
            conflict: None,
        }
    }

    /// Starts again after a pause of the process, in which the announcer has removed the address.
    pub(crate) fn restart(&mut self, now: u64) {
        *self = Self {
            highest_claim: self.highest_claim,
            ..Self::new(self.ip, now)
        };
    }

    /// Records that another machine has announced the address, or has answered a probe.
    pub(crate) fn record_conflict(&mut self, mac: [u8; 6], peers: &Peers, now: u64) {
        match &mut self.state {
            State::Elsewhere | State::Released { .. } => return,
            State::Free { probe, .. } => *probe = None,
            State::Held(hold) if peers.has_majority() || now < hold.defends_until => hold.defend(),
            // The other machine may be the majority's holder.
            State::Held(_) => self.state = State::free_since(now),
        }

        let first_seen_at = self.conflict.map_or(now, |conflict| conflict.first_seen_at);
        self.conflict = Some(Conflict {
            mac,
            first_seen_at,
            last_seen_at: now,
        });
    }

    /// Follows the reports: finds out who holds the address, and yields to a better holder.
    pub(crate) fn observe(&mut self, obstacle: Option<Obstacle>, context: &Context<'_>) {
        let Context { peers, now, .. } = *context;
        self.obstacle = obstacle;
        self.able_since = obstacle.is_none().then(|| self.able_since.unwrap_or(now));
        let is_stopping = obstacle == Some(Obstacle::Stopping);
        self.stopping_since = is_stopping.then(|| self.stopping_since.unwrap_or(now));
        self.conflict = self
            .conflict
            .filter(|conflict| now < conflict.last_seen_at + CONFLICT_MS);

        self.record_claims(peers);
        if self.is_best_holder(context) {
            self.keep_holding(peers);
        } else {
            self.follow_reports(context);
        }
    }

    /// Updates the highest claim number and the last holder from the reports.
    fn record_claims(&mut self, peers: &Peers) {
        for (id, entry) in peers.entries(self.ip) {
            self.highest_claim = self.highest_claim.max(entry.claim);
            if entry.role.holds() {
                self.last_holder = Some(id);
            } else if self.last_holder == Some(id) {
                self.last_holder = None;
            }
        }
    }

    /// True if this node holds the address, and knows of no better claim.
    fn is_best_holder(&self, context: &Context<'_>) -> bool {
        let Context { me, peers, .. } = *context;
        let State::Held(hold) = &self.state else {
            return false;
        };

        // The higher claim wins, and then the lower id.
        if let Some((id, other_holder)) = peers.holder(self.ip)
            && (other_holder.claim, Reverse(id)) > (hold.claim, Reverse(me))
        {
            return false;
        }
        peers
            .witnessed_claim(self.ip)
            .is_none_or(|claim| claim <= hold.claim)
    }

    /// Watches for other holders, and replaces a provisional claim once the majority is stable.
    fn keep_holding(&mut self, peers: &Peers) {
        let State::Held(hold) = &mut self.state else {
            return;
        };

        let has_rival = peers.entries(self.ip).any(|(_, entry)| entry.role.holds());
        hold.track_rival(has_rival || peers.has_new_arrival());
        if hold.claim == PROVISIONAL_CLAIM && peers.has_stable_majority() {
            self.highest_claim = self.highest_claim.saturating_add(1);
            hold.claim = self.highest_claim;
        }
        self.last_holder = None;
    }

    /// Sets the state of an address that this node does not hold, or must yield.
    fn follow_reports(&mut self, context: &Context<'_>) {
        let Context { me, peers, now } = *context;
        if peers.holder(self.ip).is_some() {
            self.mark_elsewhere();
            return;
        }

        // This node has just released the address. It must not take it back because an older
        // release, which names it as the successor, is still being reported.
        if let State::Released {
            successor, until, ..
        } = self.state
            && now < until
            && peers.is_able(successor, self.ip)
        {
            return;
        }

        let release = peers.newest_release(self.ip);
        let can_take = self.obstacle.is_none() && now >= self.listens_until;
        if let Some(release) = release
            && release.successor == me
            && can_take
        {
            self.take(Some(release.claim), context);
            return;
        }

        let has_successor =
            release.is_some_and(|release| peers.is_able(release.successor, self.ip));
        if has_successor || peers.witnessed_claim(self.ip).is_some() {
            self.mark_elsewhere();
        } else if !matches!(self.state, State::Free { .. }) {
            self.state = State::free_since(now.max(self.listens_until));
        }
    }

    fn mark_elsewhere(&mut self) {
        self.state = State::Elsewhere;
        self.conflict = None;
    }

    /// Takes a free address, or gives up a held one. Calls `send` for each packet that is due.
    pub(crate) fn act(
        &mut self,
        context: &Context<'_>,
        placement: &mut Placement<'_>,
        mut send: impl FnMut(Packet),
    ) {
        let Context { peers, now, .. } = *context;
        if let State::Free { .. } = self.state {
            let rank = placement.assign_free(self.ip, self.able_since);
            self.try_to_take(rank, context, &mut send);
        }

        let State::Held(hold) = &mut self.state else {
            return;
        };

        // Keep a chosen successor while it is able. A node with an obstacle must find one.
        let mut successor = hold.successor().filter(|id| peers.is_able(*id, self.ip));
        if successor.is_none() && self.obstacle.is_some() {
            successor = placement.assign_successor(self.ip);
        }
        hold.set_successor(successor, now);

        // With these obstacles, the address still works, so it stays until the handover has ended.
        let can_serve = match self.obstacle {
            None | Some(Obstacle::Stopping | Obstacle::NoTargets) => true,
            Some(Obstacle::NotReady) => successor.is_some(),
            Some(_) => false,
        };
        if can_serve && !hold.is_handed_over(now) {
            hold.send_due(self.conflict.is_some(), now, send);
            return;
        }

        self.conflict = None;
        self.state = match successor {
            Some(successor) => State::Released {
                successor,
                claim: hold.claim,
                until: now + RELEASED_MS,
            },
            None => State::free_since(now),
        };
    }

    /// Waits for this node's turn, probes, and takes the address if no machine answers. `rank` is
    /// the number of better candidates, or `None` if this node can't hold the address.
    fn try_to_take(
        &mut self,
        rank: Option<u64>,
        context: &Context<'_>,
        send: &mut impl FnMut(Packet),
    ) {
        let Context { me, peers, now } = *context;
        let State::Free { since, probe } = &mut self.state else {
            return;
        };
        let Some(able_since) = self.able_since else {
            *probe = None;
            return;
        };
        let Some(rank) = rank else {
            *probe = None;
            return;
        };

        let rank_delay = rank * RANK_DELAY_MS;
        let turn_at = able_since.max(*since) + rank_delay;
        if probe.is_none() && now < turn_at {
            return;
        }

        // Skip the probes: an isolated holder would answer them, and block the failover.
        if peers.has_stable_majority() && self.last_holder.is_some_and(|id| peers.is_isolated(id)) {
            return self.take(None, context);
        }

        // Back off after a conflict, but only briefly while the former holder's kernel may be the
        // cause. The jitter separates nodes that don't hear each other.
        let jitter = placement::hash(self.ip, me) % PROBE_MS;
        let backoff = if now < *since + LINGER_MS {
            jitter / 3
        } else {
            RETRY_MS - jitter
        };
        if probe.is_none()
            && let Some(conflict) = self.conflict
            && now < conflict.last_seen_at + backoff + rank_delay.min(RETRY_MS)
        {
            return;
        }

        let probe = probe.get_or_insert(Probe {
            sent: 0,
            next_at: now,
        });
        if now < probe.next_at {
            return;
        }
        if probe.sent == PROBES_PER_ATTEMPT {
            return self.take(None, context);
        }
        *probe = Probe {
            sent: probe.sent + 1,
            next_at: now + PROBE_INTERVAL_MS,
        };
        send(Packet::Probe);
    }

    /// Takes the address. In a handover, `inherited_claim` is the claim number of the former
    /// holder.
    fn take(&mut self, inherited_claim: Option<u32>, context: &Context<'_>) {
        let has_majority = context.peers.has_stable_majority();
        let claim = if has_majority {
            self.highest_claim.saturating_add(1)
        } else {
            inherited_claim.unwrap_or(PROVISIONAL_CLAIM)
        };
        self.highest_claim = self.highest_claim.max(claim);
        self.last_holder = None;
        self.conflict = None;

        let mut hold = Hold::new(claim, context.now);
        if inherited_claim.is_some() {
            // If the announcer of the former holder was killed, its kernel still has the address.
            hold.defends_until = context.now + LINGER_MS;
        }
        self.state = State::Held(hold);
    }

    /// Starts a handover.
    pub(crate) fn hand_over(&mut self, successor: NodeId, now: u64) {
        if let State::Held(hold) = &mut self.state {
            hold.set_successor(Some(successor), now);
        }
    }

    /// Records that the address has no open connections.
    pub(crate) fn record_drained(&mut self, now: u64) {
        if let State::Held(hold) = &mut self.state {
            hold.record_drained(now);
        }
    }

    /// Records that a long request is in progress. That postpones a handover that balances the
    /// addresses, and for up to `grace_ms` the handover of a stopping node. With another obstacle,
    /// clients are better off at the successor.
    pub(crate) fn record_long_request(&mut self, grace_ms: u64, now: u64) {
        let deadline = self
            .stopping_since
            .map(|since| since.saturating_add(grace_ms));
        if let State::Held(hold) = &mut self.state
            && matches!(self.obstacle, None | Some(Obstacle::Stopping))
        {
            hold.postpone(deadline, now);
        }
    }

    /// Returns the entry for this node's report.
    pub(crate) fn entry(&self, peers: &Peers) -> Entry {
        let (role, claim) = match &self.state {
            State::Held(hold) => (hold.role(), hold.claim),
            State::Released {
                successor, claim, ..
            } => (Role::Released(*successor), *claim),
            State::Free { .. } | State::Elsewhere => match peers.holder(self.ip) {
                Some((_, holder)) => (Role::Witness, holder.claim),
                None => (Role::Idle, self.highest_claim),
            },
        };
        Entry {
            obstacle: self.obstacle,
            role,
            claim,
        }
    }

    /// Returns the node that holds the address, or will hold it after a handover.
    pub(crate) fn owner(&self, context: &Context<'_>) -> Option<Owner> {
        let (id, role) = match self.state {
            State::Free { .. } => return None,
            State::Held(_) | State::Released { .. } => (context.me, self.entry(context.peers).role),
            State::Elsewhere => match context.peers.holder(self.ip) {
                Some((id, holder)) => (id, holder.role),
                None => {
                    let release = context.peers.newest_release(self.ip)?;
                    return Some(Owner::Successor(release.successor));
                }
            },
        };
        Some(match role {
            Role::Leaving(successor) | Role::Released(successor) => Owner::Successor(successor),
            _ => Owner::Holder(id),
        })
    }

    /// True if the address may get a holder soon, or if this node does not hear its holder. The
    /// counts of addresses for each node are unreliable then.
    pub(crate) fn is_unsettled(&self, context: &Context<'_>) -> bool {
        match self.state {
            State::Free { since, .. } => context.now < since + LINGER_MS,
            _ => self.owner(context).is_none(),
        }
    }

    /// Returns the handover step for this node's connections to the address.
    pub(crate) fn step(&self, now: u64) -> Option<HandoverStep> {
        match &self.state {
            State::Held(hold) => hold.step(now),
            State::Released { .. } | State::Elsewhere => Some(HandoverStep::Close),
            State::Free { .. } => None,
        }
    }

    /// Returns why clients can't rely on the address, if this node can tell.
    pub(crate) fn trouble(&self, context: &Context<'_>) -> Option<Trouble> {
        let Context { me, peers, now } = *context;
        match (&self.state, self.conflict) {
            (_, Some(conflict)) if !peers.has_stable_majority() => conflict
                .is_lasting()
                .then_some(Trouble::UnknownHolder(conflict.mac)),
            (State::Held(_), Some(conflict)) => conflict
                .is_lasting()
                .then_some(Trouble::Conflict(conflict.mac)),
            (State::Free { .. }, Some(conflict)) => Some(Trouble::Conflict(conflict.mac)),
            (State::Free { since, .. }, None) if now >= since + LISTEN_MS => {
                // Each `?` returns `None`: if any node has no obstacle, there is a candidate.
                let mut obstacles = Vec::new();
                for (id, entry) in peers.entries(self.ip) {
                    obstacles.push((id, entry.obstacle?));
                }
                obstacles.push((me, self.obstacle?));
                Some(Trouble::NoCandidate(obstacles))
            }
            _ => None,
        }
    }
}
