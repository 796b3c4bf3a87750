//! Drains: targets that get no new requests. They are one kind of [switch](crate::switch)
//! (docs/design/upstreams.md#drains).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::Name;

/// The maximum number of drains in a cluster.
pub const DRAINS_MAX: usize = 1_000;

/// The drained addresses of each upstream, in the form of [`canonical_address`]. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drains(Arc<BTreeMap<Name, BTreeSet<String>>>);

impl Drains {
    /// Returns the drained addresses of an upstream, or `None` if it has none.
    pub fn get(&self, upstream: &Name) -> Option<&BTreeSet<String>> {
        self.0.get(upstream)
    }

    /// True if the upstream has a drain for exactly this address.
    pub fn contains(&self, upstream: &Name, address: &str) -> bool {
        self.get(upstream)
            .is_some_and(|addresses| addresses.contains(address))
    }

    /// Returns the upstreams that have a drain.
    pub fn upstreams(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    /// Returns the upstream and the address of each drain.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &String)> {
        self.0.iter().flat_map(|(upstream, addresses)| {
            addresses.iter().map(move |address| (upstream, address))
        })
    }

    /// Begins a drain.
    pub fn insert(&mut self, upstream: Name, address: String) {
        Arc::make_mut(&mut self.0)
            .entry(upstream)
            .or_default()
            .insert(address);
    }

    /// Ends a drain, if it exists.
    pub fn remove(&mut self, upstream: &Name, address: &str) {
        let by_upstream = Arc::make_mut(&mut self.0);
        if let Some(addresses) = by_upstream.get_mut(upstream) {
            addresses.remove(address);
        }
        by_upstream.retain(|_, addresses| !addresses.is_empty());
    }
}

/// Returns the canonical form of a target: `IP:PORT`, or a DNS name in lower case. For one address
/// of a name, as `orders:80/10.0.1.7:80`, returns that address.
pub fn canonical_address(target: &str) -> String {
    let last = target
        .rsplit_once('/')
        .map_or(target, |(_, address)| address);
    match last.parse::<SocketAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => target.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_target_has_the_same_address() {
        for (target, address) in [
            ("10.0.1.7:80", "10.0.1.7:80"),
            ("orders:80/10.0.1.7:80", "10.0.1.7:80"),
            ("[FD00:0::1]:80", "[fd00::1]:80"),
            ("Orders:80", "orders:80"),
        ] {
            assert_eq!(canonical_address(target), address);
        }
    }
}
