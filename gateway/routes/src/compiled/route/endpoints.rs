//! The policies that have endpoints on a route (`gateway/routes/src/compiled/endpoints.rs`).

use model::Name;

use super::{CompiledRoute, PolicyKinds, rare::RareParts};

/// Adds the endpoints to the rare parts of a route, if one of its policies has any.
pub(super) fn compile(
    route: &Name,
    policies: &[Name],
    kinds: &PolicyKinds<'_>,
    rare: &mut Option<Box<RareParts>>,
) {
    let with_endpoints: Box<[Name]> = policies
        .iter()
        .filter(|name| kinds.adds_endpoints(name, route))
        .cloned()
        .collect();
    if with_endpoints.is_empty() {
        return;
    }

    let parts = rare.get_or_insert_default();
    parts.endpoint_policies = with_endpoints;
    parts.skipped_for_endpoints = policies
        .iter()
        .filter(|name| kinds.get(name).is_some_and(|kind| !kind.runs_for_endpoints))
        .cloned()
        .collect();
}

impl CompiledRoute {
    /// Returns the policies that have endpoints on this route.
    pub(crate) fn endpoint_policies(&self) -> &[Name] {
        match &self.rare {
            Some(rare) => &rare.endpoint_policies,
            None => &[],
        }
    }

    /// True if this policy does not run for the requests to the route's endpoints.
    pub(crate) fn is_skipped_for_endpoints(&self, policy: &Name) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| rare.skipped_for_endpoints.contains(policy))
    }
}
