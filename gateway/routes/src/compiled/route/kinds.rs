//! Checks and sorts lists of policies by their types.

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Violation};
use policy::{Catalog, Stage, host::Registration};

/// Finds the types of the policies in a config.
pub struct PolicyKinds<'k> {
    /// The policy types of this binary.
    pub catalog: &'k Catalog,
    /// The config that has the policies.
    pub config: &'k Config,
}

impl<'k> PolicyKinds<'k> {
    /// Looks up the policies of `config` in `catalog`.
    pub fn new(catalog: &'k Catalog, config: &'k Config) -> Self {
        Self { catalog, config }
    }

    /// Returns the name of a policy's type, or `None` if there is no such policy.
    pub(crate) fn name(&self, policy: &Name) -> Option<&'k str> {
        self.config
            .policies
            .get(policy)
            .map(|entry| entry.spec.kind.as_str())
    }

    /// Returns the type of a policy, or `None` if the policy or its type is unknown.
    pub fn get(&self, policy: &Name) -> Option<&'k Registration> {
        self.catalog.get(self.name(policy)?)
    }

    /// Returns the stage of a policy's type, or `None` if the policy is unknown or in shadow mode.
    pub fn enforcing_stage(&self, policy: &Name) -> Option<Stage> {
        let spec = &self.config.policies.get(policy)?.spec;
        if spec.is_shadow() {
            return None;
        }
        Some(self.catalog.get(&spec.kind)?.stage)
    }

    /// Reports the policies that do not exist. `path` is the path of the list in the config.
    pub(crate) fn check_list(&self, names: &[Name], path: &str, violations: &mut Violations) {
        // An unknown type is reported as a violation of the policy.
        for (index, name) in names.iter().enumerate() {
            if self.name(name).is_none() {
                let path = format!("{path}[{index}]");
                violations.push(Violation::missing_object(path, Kind::Policy, name));
            }
        }
    }

    /// Reports the endpoint policies that a list can't have. `route` is `None` for the list of a
    /// requirement. `path` is the path of the list in the config.
    pub(crate) fn refuse_endpoint_policies(
        &self,
        names: &[Name],
        route: Option<&Name>,
        path: &str,
        violations: &mut Violations,
    ) {
        for (index, name) in names.iter().enumerate() {
            let Some(kind) = self.get(name).filter(|kind| kind.stage == Stage::Endpoint) else {
                continue;
            };
            let problem = if !kind.has_route_endpoints {
                "needs no route and protects none: name a policy that accepts its credentials"
            } else if route.is_some_and(|route| self.adds_endpoints(name, route)) {
                continue;
            } else {
                "works only if a route of the same owner names it: add it to such a route"
            };
            let message = format!("is of the type {}, which {problem}", kind.name);
            violations.add(format!("{path}[{index}]"), message);
        }
    }

    /// True if a policy has endpoints on a route that names it. The other policies of the route see
    /// their responses, so the route must belong to the owner of the policy.
    pub(crate) fn adds_endpoints(&self, policy: &Name, route: &Name) -> bool {
        self.get(policy)
            .is_some_and(|kind| kind.has_route_endpoints)
            && self.config.owner(policy.as_str()) == self.config.owner(route.as_str())
    }

    /// Returns these policies in the order of the catalog. Policies of the same type keep their
    /// order.
    pub fn sort(&self, mut names: Vec<&Name>) -> Box<[Name]> {
        let position = |kind: &str| {
            self.catalog
                .iter()
                .position(|registered| registered.name == kind)
        };
        names.sort_by_cached_key(|name| self.name(name).and_then(position));
        names.into_iter().cloned().collect()
    }

    /// Returns the pairs of policies that must not run for the same request, each with the text of
    /// [`ONE_PER_ROUTE`](policy::PolicyType::ONE_PER_ROUTE).
    pub(crate) fn conflicts<'n>(&self, names: &[&'n Name]) -> Vec<(&'k str, &'n Name, &'n Name)> {
        let role_of = |name: &Name| self.get(name)?.one_per_route;
        let mut pairs = Vec::new();
        for (index, &first) in names.iter().enumerate() {
            let Some(role) = role_of(first) else { continue };
            for &second in &names[index + 1..] {
                if role_of(second) == Some(role) {
                    pairs.push((role, first, second));
                }
            }
        }
        pairs
    }
}
