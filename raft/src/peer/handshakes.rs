//! Limits the TLS handshakes in progress on the peer port. Until a handshake has ended, only the
//! address suggests whether the caller is a member.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use model::NodeId;
use tokio::task::{AbortHandle, Id};

use crate::peer::connection_limiter::{Places, network_of};

/// The most handshakes in the places that all addresses share. `cargo xtask bench security`
/// measures their memory.
const SHARED_MAX: usize = 96;
/// The additional places for each address of a member.
const RESERVED_MAX: usize = 2;

/// Says which side has opened a connection.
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
    pub(crate) fn note(&self, member: NodeId, direction: Direction, address: IpAddr) {
        let mut addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.insert((member, direction), address.to_canonical());
    }

    fn contains(&self, address: IpAddr) -> bool {
        let addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.values().any(|known| *known == address.to_canonical())
    }
}

/// The places of the handshakes in progress.
pub(crate) struct HandshakePlaces {
    shared: Places<IpAddr>,
    reserved: Places<IpAddr>,
    members: MemberIps,
}

impl HandshakePlaces {
    pub(crate) fn new(members: MemberIps) -> Self {
        Self {
            shared: Places::new(SHARED_MAX, SHARED_MAX),
            reserved: Places::new(usize::MAX, RESERVED_MAX),
            members,
        }
    }

    /// Adds a handshake. Strangers can have the address of a member, for example behind NAT. So a
    /// handshake in a reserved place is never displaced. If none is free, a shared place is used.
    pub(crate) fn add(&mut self, address: IpAddr, task: AbortHandle) {
        if self.members.contains(address) && self.reserved.count_of(address) < RESERVED_MAX {
            self.reserved.add(address, task);
        } else {
            self.shared.add(network_of(address), task);
        }
    }

    /// Aborts a handshake in a shared place.
    pub(crate) fn displace(&mut self) {
        self.shared.displace();
    }

    /// Frees the place of a handshake that has ended.
    pub(crate) fn remove(&mut self, ended: Id) {
        self.shared.remove(ended);
        self.reserved.remove(ended);
    }
}
