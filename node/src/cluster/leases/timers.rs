//! Decides from the times of renewals which leases are held, and which end.
//!
//! A lease normally ends when its host has not renewed it within its `ttl`. But if no host of the
//! upstream renews, an outage of the registration path is the likelier cause. The lease is then
//! *held*: its target stays in use, for at most the target's `hold` time.
//!
//! If no host of the upstream has renewed for half a `ttl`, expired targets stay for `hold`, or for
//! one more `ttl` once other hosts renew again.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use model::{Leases, Name, lease::Lease};
use tokio::time::Instant;

/// What happens to a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Expiry {
    /// The lease has expired, but its target stays in use.
    Held,
    /// The lease has expired, and its target is removed.
    Ended,
    /// The upstream was deleted, or its networks have changed.
    NotAdmitted,
}

impl Expiry {
    /// Returns the message for the audit log.
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Held => {
                "the lease has expired, but is held, because no host of the upstream renews"
            }
            Self::Ended => "the lease has expired",
            Self::NotAdmitted => "the upstream no longer lets this address register",
        }
    }
}

/// The times that a leader has recorded in one term.
#[derive(Default)]
pub(super) struct Timers {
    term: Option<u64>,
    upstreams: BTreeMap<Name, UpstreamTimers>,
}

#[derive(Default)]
struct UpstreamTimers {
    /// The last renewal or registration by any host.
    renewed: Option<Instant>,
    leases: BTreeMap<SocketAddr, Timer>,
}

struct Timer {
    /// The last renewal, or else when this leader first saw the lease.
    renewed: Instant,
    /// For a held lease: when other hosts began to renew again.
    others_resumed: Option<Instant>,
}

impl Timer {
    fn new(now: Instant) -> Self {
        Self {
            renewed: now,
            others_resumed: None,
        }
    }
}

impl Timers {
    /// Records a renewal. A lease without a timer gets one from [`Self::find_due`].
    pub(super) fn renew(&mut self, upstream: &Name, address: SocketAddr, now: Instant) {
        if let Some(timers) = self.upstreams.get_mut(upstream) {
            timers.renewed = Some(now);
            timers
                .leases
                .entry(address)
                .and_modify(|timer| *timer = Timer::new(now));
        }
    }

    /// Returns the leases that must change. `term` is `None` unless this node leads. `hold` returns
    /// `None` for an address that its upstream does not admit.
    pub(super) fn find_due(
        &mut self,
        term: Option<u64>,
        leases: &Leases,
        hold: impl Fn(&Name, SocketAddr) -> Option<Duration>,
        now: Instant,
    ) -> BTreeMap<(Name, Expiry), Vec<SocketAddr>> {
        if term != self.term {
            *self = Self {
                term,
                upstreams: BTreeMap::new(),
            };
        }
        self.upstreams
            .retain(|upstream, _| leases.get(upstream).is_some());
        for (upstream, timers) in &mut self.upstreams {
            timers
                .leases
                .retain(|address, _| leases.find(upstream, *address).is_some());
        }

        let mut due: BTreeMap<_, Vec<_>> = BTreeMap::new();
        if term.is_none() {
            return due;
        }
        for (upstream, address, lease) in leases.iter() {
            let timers = self.upstreams.entry(upstream.clone()).or_default();
            let expiry = match hold(upstream, address) {
                Some(hold) => timers.check(address, lease, hold, now),
                None => Some(Expiry::NotAdmitted),
            };
            if let Some(expiry) = expiry {
                due.entry((upstream.clone(), expiry))
                    .or_default()
                    .push(address);
            }
        }
        due
    }
}

impl UpstreamTimers {
    /// Returns the change that is due for this lease, if any. Starts its timer if it has none.
    fn check(
        &mut self,
        address: SocketAddr,
        lease: Lease,
        hold: Duration,
        now: Instant,
    ) -> Option<Expiry> {
        let timer = self
            .leases
            .entry(address)
            .or_insert_with(|| Timer::new(now));
        let overdue = (now - timer.renewed).checked_sub(lease.ttl)?;
        if overdue >= hold {
            return Some(Expiry::Ended);
        }

        let others_renew = self
            .renewed
            .is_some_and(|renewed| now - renewed < lease.ttl / 2);
        if !others_renew {
            // This looks like an outage, so the lease is held.
            return (!lease.is_held).then_some(Expiry::Held);
        }
        if !lease.is_held {
            return Some(Expiry::Ended);
        }

        // After an outage, the other hosts get one more `ttl` to renew. Otherwise the first host
        // that is back would get all requests.
        let resumed = *timer.others_resumed.get_or_insert(now);
        (now - resumed >= lease.ttl).then_some(Expiry::Ended)
    }
}

#[cfg(test)]
mod tests {
    use super::{Expiry::*, *};

    const TTL: Duration = Duration::from_secs(30);

    /// The upstream `u` with hosts at the ports 1 and 2. All times are in seconds.
    struct Leader {
        timers: Timers,
        leases: Leases,
        start: Instant,
        term: Option<u64>,
        hold: Option<Duration>,
    }

    fn name() -> Name {
        Name::new("u").unwrap()
    }

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    impl Leader {
        fn new() -> Self {
            let timers = Timers::default();
            let leases = Leases::default();
            let hold = Some(TTL * 4);
            let mut leader = Self {
                timers,
                leases,
                start: Instant::now(),
                term: Some(1),
                hold,
            };
            leader.renew(1, 0);
            leader.renew(2, 0);
            assert_eq!(leader.expire(0), []);
            leader
        }

        fn renew(&mut self, port: u16, at: u64) {
            self.timers
                .renew(&name(), address(port), self.start + Duration::from_secs(at));
            self.leases.insert(
                name(),
                address(port),
                Lease {
                    ttl: TTL,
                    is_held: false,
                },
            );
        }

        fn expire(&mut self, at: u64) -> Vec<(u16, Expiry)> {
            let now = self.start + Duration::from_secs(at);
            let hold = self.hold;
            let mut changes = Vec::new();
            for ((_, expiry), addresses) in
                self.timers
                    .find_due(self.term, &self.leases, |_, _| hold, now)
            {
                for address in addresses {
                    match expiry {
                        Held => self.leases.insert(
                            name(),
                            address,
                            Lease {
                                ttl: TTL,
                                is_held: true,
                            },
                        ),
                        Ended | NotAdmitted => self.leases.remove(&name(), address),
                    }
                    changes.push((address.port(), expiry));
                }
            }
            changes
        }
    }

    #[test]
    fn a_lease_ends_while_other_hosts_renew() {
        let mut leader = Leader::new();
        leader.renew(2, 20);
        assert_eq!(leader.expire(29), []);
        assert_eq!(leader.expire(30), [(1, Ended)]);
    }

    #[test]
    fn leases_are_held_if_no_host_renews() {
        let mut leader = Leader::new();
        leader.renew(2, 10);
        assert_eq!(leader.expire(30), [(1, Held)]);
        assert_eq!(leader.expire(40), [(2, Held)]);
        assert_eq!(leader.expire(149), []);
        assert_eq!(leader.expire(150), [(1, Ended)]);
    }

    #[test]
    fn a_held_lease_gets_one_more_ttl_when_other_hosts_are_back() {
        let mut leader = Leader::new();
        assert_eq!(leader.expire(30), [(1, Held), (2, Held)]);
        for at in [50, 60, 70] {
            leader.renew(2, at);
            assert_eq!(leader.expire(at), []);
        }
        assert_eq!(leader.expire(80), [(1, Ended)]);
    }

    #[test]
    fn a_new_term_and_a_regained_quorum_give_each_lease_a_full_ttl() {
        let mut leader = Leader::new();
        for (term, at) in [
            (Some(2), 40),
            (None, 100),
            (None, 200),
            (Some(2), 300),
            (Some(2), 329),
        ] {
            leader.term = term;
            assert_eq!(leader.expire(at), []);
        }
        assert_eq!(leader.expire(330).len(), 2);
    }

    #[test]
    fn nothing_is_held_without_a_hold_or_outside_the_networks() {
        for (hold, at, expiry) in [(Some(Duration::ZERO), 30, Ended), (None, 1, NotAdmitted)] {
            let mut leader = Leader {
                hold,
                ..Leader::new()
            };
            assert_eq!(leader.expire(at), [(1, expiry), (2, expiry)]);
        }
    }
}
