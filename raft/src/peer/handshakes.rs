//! Limits the TLS handshakes in progress on the peer port. Until a handshake has ended, only the
//! address suggests whether the caller is a member.
//!
//! A handshake holds up to 50 KB, so there can't be enough slots to outlast a flood. Instead, two
//! slots are reserved for each address at which this node has last reached a member, or from which
//! the member has last connected. A removed node's addresses keep theirs until this node restarts.
//!
//! If no slot is free, the oldest connection of the address with the most connections is closed. An
//! IPv6 /64 counts as one address.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use base::{address::network, connection_limiter::ConnectionLimiter};
use model::NodeId;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, Id};

/// The number of handshake slots that all addresses share. `cargo xtask bench security`
/// measures their memory.
const SHARED_MAX: usize = 96;
/// The additional slots for each address of a member.
const RESERVED_MAX: usize = 2;

/// Which side opened a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Incoming,
    Outgoing,
}

/// The IP addresses of the last connections with each member. The cluster state may only have host
/// names, and a member behind NAT connects from another address than it advertises. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MemberIps(Arc<Mutex<BTreeMap<(NodeId, Direction), IpAddr>>>);

impl MemberIps {
    pub(crate) fn record(&self, member: NodeId, direction: Direction, address: IpAddr) {
        let mut addresses = self.0.lock();
        addresses.insert((member, direction), address.to_canonical());
    }

    /// Returns the IP address from which a member has last connected.
    pub(crate) fn last_incoming(&self, member: NodeId) -> Option<IpAddr> {
        let addresses = self.0.lock();
        addresses.get(&(member, Direction::Incoming)).copied()
    }

    fn contains(&self, address: IpAddr) -> bool {
        let addresses = self.0.lock();
        addresses
            .values()
            .any(|known| *known == address.to_canonical())
    }
}

/// The slots of the handshakes in progress.
pub(crate) struct HandshakeLimiter {
    shared: ConnectionLimiter<IpAddr, AbortHandle>,
    reserved: ConnectionLimiter<IpAddr, AbortHandle>,
    members: MemberIps,
}

impl HandshakeLimiter {
    pub(crate) fn new(members: MemberIps) -> Self {
        Self {
            shared: ConnectionLimiter::new(SHARED_MAX, SHARED_MAX, AbortHandle::abort),
            reserved: ConnectionLimiter::new(usize::MAX, RESERVED_MAX, AbortHandle::abort),
            members,
        }
    }

    /// Adds a handshake. An attacker can have the address of a member, for example behind NAT. So a
    /// handshake in a reserved slot is never displaced. If none is free, a shared slot is used.
    pub(crate) fn add(&mut self, address: IpAddr, task: AbortHandle) {
        if self.members.contains(address) && self.reserved.count(address) < RESERVED_MAX {
            self.reserved.add(address, task);
        } else {
            self.shared.add(network(address), task);
        }
    }

    /// Aborts a handshake in a shared slot.
    pub(crate) fn displace(&mut self) {
        self.shared.evict();
    }

    /// Frees the slot of a handshake that has ended.
    pub(crate) fn remove(&mut self, ended: Id) {
        self.shared.remove(|task| task.id() == ended);
        self.reserved.remove(|task| task.id() == ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_address_of_a_member_gets_reserved_slots_and_only_a_few() {
        let member = IpAddr::from([192, 0, 2, 1]);
        let other = IpAddr::from([192, 0, 2, 2]);
        let members = MemberIps::default();
        members.record(NodeId(1), Direction::Incoming, member);
        let mut limiter = HandshakeLimiter::new(members);

        let mut tasks = Vec::new();
        for address in [member, other].repeat(RESERVED_MAX + 1) {
            let task = tokio::spawn(std::future::pending::<()>());
            limiter.add(address, task.abort_handle());
            tasks.push(task);
        }
        assert_eq!(limiter.reserved.count(member), RESERVED_MAX);
        assert_eq!(limiter.shared.count(member), 1);
        assert_eq!(limiter.reserved.count(other), 0);

        for task in &tasks {
            limiter.remove(task.id());
        }
        assert_eq!(limiter.reserved.count(member), 0);
        assert_eq!(limiter.shared.count(other), 0);
    }
}
