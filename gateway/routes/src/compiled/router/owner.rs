//! Determines whether a single route receives all requests for an operation.

use std::{collections::HashMap, iter, sync::Arc};

use gateway_core::message::{
    matcher::Head,
    pattern::{Address, Coverage},
};
use parking_lot::RwLock;

use super::{ANY_HOST_KEY, Bucket, Candidate, Host, Router};
use crate::compiled::CompiledRoute;

/// The candidates that match some of the paths, each with its coverage, in order of precedence.
type Overlapping = Arc<[(Candidate, Coverage)]>;

/// Caches searches through all routes, keyed by host id and paths. Both keys come from the config,
/// so clients can't grow the cache.
pub(super) type Overlaps = RwLock<HashMap<u32, HashMap<Box<str>, Overlapping>>>;

impl Router {
    /// True if `route` receives all requests for `address` that have the same host, headers and
    /// connection as `head`.
    pub fn is_owner(&self, route: &Arc<CompiledRoute>, address: &Address, head: &Head<'_>) -> bool {
        let owner = self.owner_of(head.host, &address.paths);
        let keys = iter::once(head.host)
            .chain(self.wildcard_keys(head.host))
            .chain([ANY_HOST_KEY]);
        // In order of precedence, `route` must cover all requests before another route takes any.
        for host in keys.filter_map(|key| self.host(key)) {
            for (candidate, path_coverage) in self.overlapping(host, &address.paths).iter() {
                let condition_coverage =
                    candidate.matcher().coverage(address.method.as_ref(), head);
                match condition_coverage.min(*path_coverage) {
                    Coverage::None => {}
                    _ if !candidate.route.is_attached(head) || !candidate.route.serves(owner) => {}
                    _ if !candidate.belongs_to(route) => return false,
                    Coverage::Part => {}
                    Coverage::All => return true,
                }
            }
        }
        false
    }

    /// Returns the candidates of a host that match some of these paths, and caches the result.
    fn overlapping(&self, host: &Host, paths: &str) -> Overlapping {
        let cache = self.overlaps.read();
        if let Some(overlapping) = cache.get(&host.id).and_then(|by_paths| by_paths.get(paths)) {
            return overlapping.clone();
        }
        drop(cache);

        let candidates = self.buckets.iter().flat_map(Bucket::candidates);
        let mut overlapping: Vec<(Candidate, Coverage)> = candidates
            .filter(|candidate| candidate.host_id == host.id)
            .map(|candidate| (candidate, candidate.matcher().path.coverage(paths)))
            .filter(|(_, coverage)| *coverage != Coverage::None)
            .map(|(candidate, coverage)| (candidate.clone(), coverage))
            .collect();
        overlapping.sort_by(|(a, _), (b, _)| a.cmp_precedence(b));

        let overlapping = Overlapping::from(overlapping);
        let mut cache = self.overlaps.write();
        cache
            .entry(host.id)
            .or_default()
            .insert(paths.into(), overlapping.clone());
        overlapping
    }
}
