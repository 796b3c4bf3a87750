//! Finds the host matches that may have requests in common, without comparing all pairs.

use std::collections::BTreeMap;

use gateway_routes::{CompiledConfig, CompiledRoute};
use model::HostPattern;

use super::host_match::HostMatch;

/// With more host matches, it is cheaper to index all routes than to compare the ones near them.
const COMPARED_MAX: usize = 64;

/// Host matches by the literal beginning of their paths in lower case, and then by their host.
#[derive(Default)]
pub(crate) struct HostMatchIndex<'p>(BTreeMap<String, BTreeMap<&'p str, Vec<HostMatch<'p>>>>);

impl<'p> HostMatchIndex<'p> {
    /// Indexes at least the host matches of the wanted routes that may overlap one of `others`.
    pub(crate) fn near(
        compiled: &'p CompiledConfig,
        others: &[HostMatch<'_>],
        is_wanted: impl Fn(&CompiledRoute) -> bool,
    ) -> Self {
        let mut index = Self::default();
        if others.is_empty() {
            return index;
        }

        let takes_all = others.len() > COMPARED_MAX;
        let routes = if takes_all {
            compiled.routes.values().collect()
        } else {
            compiled.routes_near(
                others
                    .iter()
                    .map(|other| (other.host, other.path().start())),
            )
        };
        for route in routes {
            // Paths come first, because the rest of a route is rarely in the CPU cache.
            let mut paths = route.matches.iter().map(|matcher| &matcher.path);
            let is_near = takes_all
                || paths.any(|path| others.iter().any(|other| other.path().may_overlap(path)));
            if !is_near || !is_wanted(route) {
                continue;
            }
            for host_match in HostMatch::list(compiled, route) {
                if takes_all || others.iter().any(|other| other.may_overlap(&host_match)) {
                    let start = host_match.path().start().to_ascii_lowercase();
                    let hosts = index.0.entry(start).or_default();
                    hosts.entry(host_match.host).or_default().push(host_match);
                }
            }
        }
        index
    }

    pub(crate) fn host_matches(&self) -> impl Iterator<Item = &HostMatch<'p>> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    /// Returns the host matches that have a host in common with this one, and whose paths can begin
    /// alike.
    pub(crate) fn overlapping(&self, host_match: &HostMatch<'_>) -> Vec<&HostMatch<'p>> {
        let start = host_match.path().start().to_ascii_lowercase();
        // Two patterns can only overlap if one literal beginning is a prefix of the other.
        let shorter = (0..start.len()).filter_map(|len| self.0.get(start.get(..len)?));
        let longer = self
            .0
            .range(start.clone()..)
            .take_while(|(other, _)| other.starts_with(&start));
        let pattern = HostPattern::new(host_match.host);

        let mut overlapping = Vec::new();
        for hosts in shorter.chain(longer.map(|(_, hosts)| hosts)) {
            if pattern.is_exact() {
                overlapping.extend(hosts.get(host_match.host).into_iter().flatten());
            }
            for (host, host_matches) in hosts {
                // The exact names sort after all other patterns.
                if pattern.is_exact() && HostPattern::new(host).is_exact() {
                    break;
                }
                if pattern.overlaps(host) {
                    overlapping.extend(host_matches);
                }
            }
        }
        overlapping
    }
}
