//! Finds the claims that may have requests in common, without comparing all pairs.

use std::collections::BTreeMap;

use model::HostPattern;

use super::host_match::Claim;
use crate::plan::{CompiledRoute, Plan};

/// With more claims, it is cheaper to index all routes than to find the ones near them.
const COMPARED_MAX: usize = 64;

/// Claims by the literal beginning of their paths in lower case, and then by their host.
#[derive(Default)]
pub(super) struct ClaimIndex<'p>(BTreeMap<String, BTreeMap<&'p str, Vec<Claim<'p>>>>);

impl<'p> ClaimIndex<'p> {
    /// Indexes at least the claims of the wanted routes that may overlap one of `others`.
    pub(super) fn near(
        plan: &'p Plan,
        others: &[Claim<'_>],
        is_wanted: impl Fn(&CompiledRoute) -> bool,
    ) -> Self {
        let mut index = Self::default();
        if others.is_empty() {
            return index;
        }

        let takes_all = others.len() > COMPARED_MAX;
        for route in plan.routes.values() {
            // Paths come first, because the rest of a route is rarely in the CPU cache.
            let mut paths = route.matches.iter().map(|matcher| &matcher.path);
            let is_near = takes_all
                || paths.any(|path| others.iter().any(|other| other.path().may_overlap(path)));
            if !is_near || !is_wanted(route) {
                continue;
            }
            for claim in Claim::list(plan, route) {
                if takes_all || others.iter().any(|other| other.may_overlap(&claim)) {
                    let start = claim.path().start().to_ascii_lowercase();
                    let hosts = index.0.entry(start).or_default();
                    hosts.entry(claim.host).or_default().push(claim);
                }
            }
        }
        index
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = &Claim<'p>> {
        self.0.values().flat_map(BTreeMap::values).flatten()
    }

    /// Returns the claims that have a host in common with this one, and whose paths can begin alike.
    pub(super) fn overlapping(&self, claim: &Claim<'_>) -> Vec<&Claim<'p>> {
        let start = claim.path().start().to_ascii_lowercase();
        // Two patterns can only overlap if one literal beginning is a prefix of the other.
        let shorter = (0..start.len()).filter_map(|len| self.0.get(start.get(..len)?));
        let longer = self
            .0
            .range(start.clone()..)
            .take_while(|(other, _)| other.starts_with(&start));
        let pattern = HostPattern::new(claim.host);

        let mut overlapping = Vec::new();
        for hosts in shorter.chain(longer.map(|(_, hosts)| hosts)) {
            if pattern.is_exact() {
                overlapping.extend(hosts.get(claim.host).into_iter().flatten());
            }
            for (host, claims) in hosts {
                // The exact names sort after all other patterns.
                if pattern.is_exact() && HostPattern::new(host).is_exact() {
                    break;
                }
                if pattern.overlaps(host) {
                    overlapping.extend(claims);
                }
            }
        }
        overlapping
    }
}
