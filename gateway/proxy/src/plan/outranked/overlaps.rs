//! Finds the claims that may have requests in common, without comparing all pairs.

use std::collections::{BTreeMap, BTreeSet};

use model::Name;

use super::claim::Claim;
use crate::plan::{Plan, explain::host_matches};

/// With more selected claims, it is cheaper to examine all routes than to find the related ones.
const COMPARED_MAX: usize = 64;

/// Returns the claims of the selected routes, and of the routes that compete with them. The claims
/// of a route are adjacent.
pub(super) fn related_claims<'p>(plan: &'p Plan, selected: &BTreeSet<&Name>) -> Vec<Claim<'p>> {
    let routes = selected.iter().filter_map(|name| plan.routes.get(*name));
    let mut claims: Vec<Claim<'p>> = routes.flat_map(|route| Claim::list(route, true)).collect();
    if claims.is_empty() {
        return claims;
    }

    let mut related = Vec::new();
    for route in plan.routes.values() {
        let competes = |own: &Claim<'_>| {
            // Paths come first, because the hosts of a route are rarely in the CPU cache.
            route
                .matches
                .iter()
                .any(|other| other.path.may_overlap(own.path()))
                && Claim::list(route, false).any(|other| {
                    own.may_take_from(&other)
                        || (own.may_protect() && other.may_expose(own) && other.may_take_from(own))
                })
        };
        if (claims.len() > COMPARED_MAX || claims.iter().any(competes))
            && !selected.contains(&route.name)
        {
            related.extend(Claim::list(route, false));
        }
    }
    claims.append(&mut related);
    claims
}

/// Claims by the literal beginning of their paths in lower case, and then by their host.
pub(super) struct ClaimIndex<'c, 'p>(BTreeMap<String, BTreeMap<&'p str, Vec<&'c Claim<'p>>>>);

impl<'c, 'p> ClaimIndex<'c, 'p> {
    pub(super) fn new(claims: &'c [Claim<'p>]) -> Self {
        let mut index = Self(BTreeMap::new());
        for claim in claims {
            let hosts = index
                .0
                .entry(claim.path().start().to_ascii_lowercase())
                .or_default();
            hosts.entry(claim.host).or_default().push(claim);
        }
        index
    }

    /// Returns the claims with the same or a more specific host, whose paths can begin alike.
    pub(super) fn overlapping(&self, claim: &Claim<'_>) -> Vec<&'c Claim<'p>> {
        let start = claim.path().start().to_ascii_lowercase();
        let shorter = (0..start.len()).filter_map(|len| self.0.get(start.get(..len)?));
        let longer = self
            .0
            .range(start.clone()..)
            .take_while(|(other, _)| other.starts_with(&start));
        let is_exact = !claim.host.is_empty() && !claim.host.starts_with('*');

        let mut found = Vec::new();
        for hosts in shorter.chain(longer.map(|(_, hosts)| hosts)) {
            if is_exact {
                found.extend(hosts.get(claim.host).into_iter().flatten().copied());
            } else {
                let inner = hosts
                    .iter()
                    .filter(|(host, _)| host_matches(claim.host, host));
                found.extend(inner.flat_map(|(_, claims)| claims).copied());
            }
        }
        found
    }
}
