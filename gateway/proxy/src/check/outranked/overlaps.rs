//! Finds the claims that may have requests in common, without comparing all pairs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{HostPattern, Name};

use super::claim::Claim;
use crate::plan::{CompiledRoute, Plan};

/// With more selected claims, it is cheaper to examine all routes than to find the related ones.
const COMPARED_MAX: usize = 64;

/// Returns the claims of the selected routes, and of the routes that compete with them. The claims
/// of a route are adjacent.
pub(super) fn related_claims<'p>(plan: &'p Plan, selected: &BTreeSet<&Name>) -> Vec<Claim<'p>> {
    let routes = selected.iter().filter_map(|name| plan.routes.get(*name));
    let mut claims: Vec<Claim<'p>> = routes.flat_map(Claim::selected).collect();
    if claims.is_empty() {
        return claims;
    }

    let mut related = Vec::new();
    for route in plan.routes.values() {
        let is_related =
            claims.len() > COMPARED_MAX || claims.iter().any(|claim| competes(claim, route));
        if is_related && !selected.contains(&route.name) {
            related.extend(Claim::unselected(route));
        }
    }
    claims.append(&mut related);
    claims
}

/// True if the claim may take requests from the route, or lose protected requests to the route.
fn competes(claim: &Claim<'_>, route: &Arc<CompiledRoute>) -> bool {
    // Paths come first, because the hosts of a route are rarely in the CPU cache.
    let mut paths = route.matches.iter().map(|matcher| &matcher.path);
    if !paths.any(|path| path.may_overlap(claim.path())) {
        return false;
    }
    Claim::unselected(route).any(|other| {
        claim.may_take_from(&other)
            || (claim.may_protect() && other.may_expose(claim) && other.may_take_from(claim))
    })
}

/// Claims by the literal beginning of their paths in lower case, and then by their host.
pub(super) struct ClaimIndex<'c, 'p>(BTreeMap<String, BTreeMap<&'p str, Vec<&'c Claim<'p>>>>);

impl<'c, 'p> ClaimIndex<'c, 'p> {
    pub(super) fn new(claims: &'c [Claim<'p>]) -> Self {
        let mut index = Self(BTreeMap::new());
        for claim in claims {
            let start = claim.path().start().to_ascii_lowercase();
            let hosts = index.0.entry(start).or_default();
            hosts.entry(claim.host).or_default().push(claim);
        }
        index
    }

    /// Returns the claims with the same or a more specific host, whose paths can begin alike.
    pub(super) fn overlapping(&self, claim: &Claim<'_>) -> Vec<&'c Claim<'p>> {
        let start = claim.path().start().to_ascii_lowercase();
        // Two patterns can only overlap if one literal beginning is a prefix of the other.
        let shorter = (0..start.len()).filter_map(|len| self.0.get(start.get(..len)?));
        let longer = self
            .0
            .range(start.clone()..)
            .take_while(|(other, _)| other.starts_with(&start));
        let is_exact_host = !claim.host.is_empty() && !claim.host.starts_with('*');

        let mut overlapping = Vec::new();
        for hosts in shorter.chain(longer.map(|(_, hosts)| hosts)) {
            if is_exact_host {
                overlapping.extend(hosts.get(claim.host).into_iter().flatten().copied());
            } else {
                let covered_hosts = hosts
                    .iter()
                    .filter(|(host, _)| HostPattern::new(claim.host).contains(host));
                overlapping.extend(covered_hosts.flat_map(|(_, claims)| claims).copied());
            }
        }
        overlapping
    }
}
