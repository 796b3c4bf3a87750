//! Leases: the targets that have registered themselves. They are replicated, but don't create a new
//! revision of the config (docs/design/upstreams.md#leases).

use std::{collections::BTreeMap, net::SocketAddr, ops::RangeInclusive, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Name, Upstream, upstream::Target};

/// The `ttl` of a registration that names none.
pub const TTL_DEFAULT: Duration = Duration::from_secs(30);
/// The allowed values of `ttl`.
pub const TTL_RANGE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(3_600);
/// The maximum number of leases in a cluster.
const LEASES_MAX: usize = 10_000;
/// The maximum number of leases of one upstream, so that one token can't use up all leases.
const PER_UPSTREAM_MAX: usize = 1_000;

/// The registration of one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The lease expires after this time without a renewal.
    pub ttl: Duration,
    /// True if the lease has expired, but the leader keeps it, because no host of the upstream has
    /// renewed its lease. The leader ends it after the `hold` time in the upstream's config.
    pub is_held: bool,
}

/// The leases of one upstream, by the address of the target.
type UpstreamLeases = BTreeMap<SocketAddr, Lease>;

/// The leases of each upstream, by address. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases(Arc<BTreeMap<Name, Arc<UpstreamLeases>>>);

impl Leases {
    /// Returns the leases of an upstream, or `None` if it has none.
    pub fn get(&self, upstream: &Name) -> Option<&Arc<BTreeMap<SocketAddr, Lease>>> {
        self.0.get(upstream)
    }

    /// Returns the upstreams that have a lease.
    pub fn upstreams(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    /// Returns one lease.
    pub fn find(&self, upstream: &Name, address: SocketAddr) -> Option<Lease> {
        self.get(upstream)?.get(&address).copied()
    }

    /// Returns all leases, each with its upstream and address.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, SocketAddr, Lease)> {
        self.0
            .iter()
            .flat_map(|(upstream, leases)| with_upstream(upstream, leases))
    }

    /// Returns the leases that `other` lacks, or has with another value.
    pub fn difference<'l>(
        &'l self,
        other: &'l Self,
    ) -> impl Iterator<Item = (&'l Name, SocketAddr, Lease)> {
        // Skip the upstreams whose leases are all equal.
        let changed = self
            .0
            .iter()
            .filter(move |(upstream, leases)| other.get(upstream) != Some(*leases));
        let leases = changed.flat_map(|(upstream, leases)| with_upstream(upstream, leases));
        leases.filter(move |(upstream, address, lease)| {
            other.find(upstream, *address) != Some(*lease)
        })
    }

    /// Like [`Self::insert`], but fails with the reason if a new lease would exceed a limit.
    pub(crate) fn register(
        &mut self,
        upstream: &Name,
        address: SocketAddr,
        ttl: Duration,
    ) -> Result<(), &'static str> {
        if self.find(upstream, address).is_none() {
            self.check_capacity(upstream)?;
        }

        let lease = Lease {
            ttl,
            is_held: false,
        };
        self.insert(upstream.clone(), address, lease);
        Ok(())
    }

    /// Fails with the reason if one more lease of this upstream would exceed a limit.
    fn check_capacity(&self, upstream: &Name) -> Result<(), &'static str> {
        let in_upstream = self.get(upstream).map_or(0, |leases| leases.len());
        if in_upstream >= PER_UPSTREAM_MAX {
            return Err("the upstream already has 1,000 registered targets: deregister some first");
        }

        let in_cluster: usize = self.0.values().map(|leases| leases.len()).sum();
        if in_cluster >= LEASES_MAX {
            return Err("the cluster already has 10,000 registered targets: deregister some first");
        }
        Ok(())
    }

    /// Handles expired leases: marks them as [held](Lease::is_held) if `is_held` is true, and
    /// otherwise removes them. Addresses without a lease are ignored.
    pub(crate) fn expire(&mut self, upstream: &Name, addresses: &[SocketAddr], is_held: bool) {
        for &address in addresses {
            if is_held && let Some(lease) = self.find(upstream, address) {
                self.insert(upstream.clone(), address, Lease { is_held, ..lease });
            } else {
                self.remove(upstream, address);
            }
        }
    }

    /// Begins or replaces a lease.
    pub fn insert(&mut self, upstream: Name, address: SocketAddr, lease: Lease) {
        let leases = Arc::make_mut(&mut self.0).entry(upstream).or_default();
        Arc::make_mut(leases).insert(address, lease);
    }

    /// Ends a lease, if it exists.
    pub fn remove(&mut self, upstream: &Name, address: SocketAddr) {
        let by_upstream = Arc::make_mut(&mut self.0);
        if let Some(leases) = by_upstream.get_mut(upstream) {
            Arc::make_mut(leases).remove(&address);
        }
        by_upstream.retain(|_, leases| !leases.is_empty());
    }
}

/// Returns the leases of one upstream, each with the upstream's name and its address.
fn with_upstream<'l>(
    upstream: &'l Name,
    leases: &'l UpstreamLeases,
) -> impl Iterator<Item = (&'l Name, SocketAddr, Lease)> {
    leases
        .iter()
        .map(move |(address, lease)| (upstream, *address, *lease))
}

impl Upstream {
    /// Returns the entry of `targets` that lets a host register this address.
    pub fn admitting_target(&self, address: SocketAddr) -> Option<&Target> {
        self.targets
            .iter()
            .find(|target| target.admits(address.ip()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[test]
    fn a_full_upstream_keeps_its_leases_and_blocks_no_other() {
        let mut leases = Leases::default();
        let full = Name::new("full").unwrap();
        for port in 1..=1_000 {
            leases.register(&full, address(port), TTL_DEFAULT).unwrap();
        }
        assert!(leases.register(&full, address(1_001), TTL_DEFAULT).is_err());
        leases.register(&full, address(1), TTL_DEFAULT * 2).unwrap();
        leases
            .register(&Name::new("other").unwrap(), address(1), TTL_DEFAULT)
            .unwrap();
    }

    #[test]
    fn an_expiry_changes_only_existing_leases() {
        let mut before = Leases::default();
        let name = Name::new("u").unwrap();
        for port in 1..=3 {
            before.register(&name, address(port), TTL_DEFAULT).unwrap();
        }

        let mut after = before.clone();
        after.expire(&name, &[address(1), address(9)], true);
        after.expire(&name, &[address(2)], false);
        let held = Lease {
            ttl: TTL_DEFAULT,
            is_held: true,
        };
        assert_eq!(
            after.difference(&before).collect::<Vec<_>>(),
            [(&name, address(1), held)]
        );
        assert_eq!(
            before
                .difference(&after)
                .map(|(_, one, _)| one.port())
                .collect::<Vec<_>>(),
            [1, 2]
        );
    }
}
