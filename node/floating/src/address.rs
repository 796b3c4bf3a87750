//! The rules for one address on one node.

mod hold;

use std::net::IpAddr;

use base::handover::HandoverStep;

use self::hold::Hold;
use crate::{
    peers::Peers,
    placement::{self, Placement},
    report::{Entry, NodeId, Obstacle, Role},
};

/// A node listens to the reports for this long before it takes an address that is new to it.
const LISTEN_MS: u64 = 1_000;
/// Each candidate waits this much longer than the one before it, which may not get its turn.
const FALLBACK_MS: u64 = 700;
/// An address is free if nobody answers probes for this long.
const PROBE_MS: u64 = 300;
/// The time between the probes of one attempt.
const PROBE_INTERVAL_MS: u64 = 100;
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

#[derive(Debug)]
enum State {
    /// Nobody is known to hold the address.
    Free {
        since: u64,
        probe: Option<Probe>,
    },
    /// Another node holds the address, or is about to.
    Elsewhere,
    Held(Hold),
    Released {
        successor: NodeId,
        claim: u32,
        until: u64,
    },
}

/// A running attempt to find another machine with the address.
#[derive(Debug, Clone, Copy)]
struct Probe {
    sent: u64,
    next_at: u64,
}

/// Another machine has used the address.
#[derive(Debug, Clone, Copy)]
struct Conflict {
    mac: [u8; 6],
    since: u64,
    last_at: u64,
}

/// The state of one address.
#[derive(Debug)]
pub(crate) struct Address {
    ip: IpAddr,
    state: State,
    obstacle: Option<Obstacle>,
    /// Since when this node can hold the address.
    pub(crate) able_since: Option<u64>,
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
            state: State::Free {
                since: now + LISTEN_MS,
                probe: None,
            },
            obstacle: Some(Obstacle::NotReady),
            able_since: None,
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
            State::Held(_) => {
                self.state = State::Free {
                    since: now,
                    probe: None,
                }
            }
        }
        let since = self.conflict.map_or(now, |conflict| conflict.since);
        self.conflict = Some(Conflict {
            mac,
            since,
            last_at: now,
        });
    }

    /// Follows the reports: finds out who holds the address, and yields to a better holder.
    pub(crate) fn observe(&mut self, obstacle: Option<Obstacle>, context: &Context<'_>) {
        let Context { me, peers, now } = *context;
        self.obstacle = obstacle;
        self.able_since = obstacle.is_none().then(|| self.able_since.unwrap_or(now));
        self.conflict = self
            .conflict
            .filter(|conflict| now < conflict.last_at + CONFLICT_MS);

        let mut has_rival = false;
        for (id, entry) in peers.entries(self.ip) {
            self.highest_claim = self.highest_claim.max(entry.claim);
            has_rival |= entry.role.holds();
            if entry.role.holds() {
                self.last_holder = Some(id);
            } else if self.last_holder == Some(id) {
                self.last_holder = None;
            }
        }

        let holder = peers.holder(self.ip);
        let witnessed = peers.witnessed_claim(self.ip);
        if let State::Held(hold) = &mut self.state {
            let wins = |(id, rival): (NodeId, Entry)| (rival.claim, me) > (hold.claim, id);
            if !holder.is_some_and(wins) && witnessed.is_none_or(|claim| claim <= hold.claim) {
                hold.track_rival(has_rival || peers.has_new_arrival());
                if hold.claim == 0 && peers.has_stable_majority() {
                    self.highest_claim = self.highest_claim.saturating_add(1);
                    hold.claim = self.highest_claim;
                }
                self.last_holder = None;
                return;
            }
        }

        let release = peers.release(self.ip).filter(|_| holder.is_none());
        match (&self.state, release) {
            // A node that has released the address again must not follow the older report.
            (
                State::Released {
                    successor, until, ..
                },
                _,
            ) if holder.is_none() && now < *until && peers.is_able(*successor, self.ip) => {}
            (_, Some((successor, claim)))
                if successor == me && obstacle.is_none() && now >= self.listens_until =>
            {
                self.take(Some(claim), context);
            }
            _ if holder.is_some()
                || witnessed.is_some()
                || release.is_some_and(|(successor, _)| peers.is_able(successor, self.ip)) =>
            {
                self.state = State::Elsewhere;
                self.conflict = None;
            }
            (State::Free { .. }, _) => {}
            _ => {
                self.state = State::Free {
                    since: now.max(self.listens_until),
                    probe: None,
                }
            }
        }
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
        let successor = hold.successor().filter(|id| peers.is_able(*id, self.ip));
        let must_leave = self.obstacle.is_some();
        let successor =
            successor.or_else(|| must_leave.then(|| placement.assign_successor(self.ip))?);
        hold.set_successor(successor, now);

        let can_serve = match self.obstacle {
            None | Some(Obstacle::Stopping | Obstacle::NoTargets) => true,
            Some(Obstacle::NotReady) => successor.is_some(),
            Some(_) => false,
        };
        if can_serve && !hold.is_handed_over(now) {
            return hold.send_due(self.conflict.is_some(), now, send);
        }
        self.conflict = None;
        self.state = match successor {
            Some(successor) => State::Released {
                successor,
                claim: hold.claim,
                until: now + RELEASED_MS,
            },
            None => State::Free {
                since: now,
                probe: None,
            },
        };
    }

    /// `rank` is the number of better candidates, or `None` if this node can't hold the address.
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
        let (Some(rank), Some(able_since)) = (rank, self.able_since) else {
            *probe = None;
            return;
        };

        let delay = rank * FALLBACK_MS;
        if probe.is_none() && now < able_since.max(*since) + delay {
            return;
        }

        // An isolated holder would answer a probe.
        if peers.has_stable_majority() && self.last_holder.is_some_and(|id| peers.is_isolated(id)) {
            return self.take(None, context);
        }
        // The jitter separates nodes that don't hear each other.
        let jitter = placement::hash(self.ip, me) % PROBE_MS;
        let backoff = if now < *since + LINGER_MS {
            jitter / 3
        } else {
            RETRY_MS - jitter
        };
        if probe.is_none()
            && self
                .conflict
                .is_some_and(|conflict| now < conflict.last_at + backoff + delay.min(RETRY_MS))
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
        if probe.sent == PROBE_MS / PROBE_INTERVAL_MS {
            return self.take(None, context);
        }
        *probe = Probe {
            sent: probe.sent + 1,
            next_at: now + PROBE_INTERVAL_MS,
        };
        send(Packet::Probe);
    }

    /// Takes the address. `inherited` is the claim number of the node that has released it.
    fn take(&mut self, inherited: Option<u32>, context: &Context<'_>) {
        let has_majority = context.peers.has_stable_majority();
        let claim = if has_majority {
            self.highest_claim.saturating_add(1)
        } else {
            inherited.unwrap_or(0)
        };
        self.highest_claim = self.highest_claim.max(claim);
        self.last_holder = None;
        self.conflict = None;
        let mut hold = Hold::new(claim, context.now);
        // If the announcer of that node was killed, its kernel still has the address.
        hold.defends_until = inherited.map_or(0, |_| context.now + LINGER_MS);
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

    /// Postpones a handover that only spreads the addresses.
    pub(crate) fn record_long_request(&mut self, now: u64) {
        if let (State::Held(hold), None) = (&mut self.state, self.obstacle) {
            hold.postpone(now);
        }
    }

    /// Returns the entry for this node's report.
    pub(crate) fn entry(&self, peers: &Peers) -> Entry {
        let (role, claim) = match (&self.state, peers.holder(self.ip)) {
            (State::Held(hold), _) => (
                hold.successor().map_or(Role::Holder, Role::Leaving),
                hold.claim,
            ),
            (
                State::Released {
                    successor, claim, ..
                },
                _,
            ) => (Role::Released(*successor), *claim),
            (_, Some((_, holder))) => (Role::Witness, holder.claim),
            (_, None) => (Role::Idle, self.highest_claim),
        };
        Entry {
            obstacle: self.obstacle,
            role,
            claim,
        }
    }

    /// Returns the node that holds the address, or will hold it after a handover. The flag is
    /// `true` if there is no handover.
    pub(crate) fn owner(&self, context: &Context<'_>) -> Option<(NodeId, bool)> {
        let (id, role) = match self.state {
            State::Free { .. } => return None,
            State::Held(_) | State::Released { .. } => (context.me, self.entry(context.peers).role),
            State::Elsewhere => match context.peers.holder(self.ip) {
                Some((id, holder)) => (id, holder.role),
                None => {
                    return context
                        .peers
                        .release(self.ip)
                        .map(|(successor, _)| (successor, false));
                }
            },
        };
        Some(match role {
            Role::Leaving(successor) | Role::Released(successor) => (successor, false),
            _ => (id, true),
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
        let is_lasting = |conflict: Conflict| conflict.last_at >= conflict.since + LINGER_MS;
        match (&self.state, self.conflict) {
            (_, Some(conflict)) if !peers.has_stable_majority() => {
                is_lasting(conflict).then_some(Trouble::UnknownHolder(conflict.mac))
            }
            (State::Held(_), Some(conflict)) => {
                is_lasting(conflict).then_some(Trouble::Conflict(conflict.mac))
            }
            (State::Free { .. }, Some(conflict)) => Some(Trouble::Conflict(conflict.mac)),
            (State::Free { since, .. }, None) if now >= since + LISTEN_MS => {
                let others = peers
                    .entries(self.ip)
                    .map(|(id, entry)| (id, entry.obstacle));
                let obstacles = others
                    .chain([(me, self.obstacle)])
                    .map(|(id, obstacle)| Some((id, obstacle?)));
                obstacles.collect::<Option<_>>().map(Trouble::NoCandidate)
            }
            _ => None,
        }
    }
}
