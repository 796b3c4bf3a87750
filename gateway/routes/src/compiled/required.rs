//! The required policies of routes. See docs/design/policies.md#required-policies.
//!
//! A compiled route lists all policies that run for any of its requests. If the route lies only
//! partly inside a requirement, routing tests the request, and [`Matched::policies`] leaves out the
//! policies from which the request is exempt.
//!
//! Such a requirement is called *partial*. It is tested against all *readings* of a path: the ways
//! in which a target could interpret the path.
//!
//! The test gives one bit for each requirement, and the bits are part of the version in cache keys.
//! A route with a regular expression counts as partly inside each prefix of its hosts. A change of
//! a requirement compiles all routes that it concerns again.
//!
//! `Config::policies_of` leaves out the requirements for requests that the teams' host prefixes
//! keep from the route, so they cause no error or warning. The compiled route keeps them, because
//! host prefixes respect case: if one team owns `/pay`, another team can get `/PAY`. That request
//! runs the required policy, or gets 400 if the policy can't be combined with the route's own.
//!
//! Why not a chain for each combination: the readings of one path can fit several prefixes, so n
//! partial requirements would need up to 2^n chains.

use std::{cell::LazyCell, sync::Arc};

use gateway_core::{
    message::path::{self, RawPath},
    support::violations::Violations,
};
use model::{
    Config, Entry, Name, Requirement, Route,
    objects::Diff,
    requirement::{REQUIREMENTS_MAX, RoutePolicies},
};
use policy::{Stage, host::GroupedPolicy};
use siphasher::sip::SipHasher13;

use crate::compiled::{CompiledConfig, Matched, paths::Unrouted, route::PolicyKinds};

/// A set of a route's partial requirements, with one bit for each. The sum of distinct bits is
/// their union.
pub type RequirementSet = u128;
const _: () = assert!(REQUIREMENTS_MAX <= RequirementSet::BITS as usize);
/// Stands for the requirements of a policy that runs for all requests of its route.
const ALWAYS: RequirementSet = RequirementSet::MAX;

/// True if a policy runs for a request. It is skipped only if the request is `exempt` from all
/// requirements that name the policy, which are `required_by`.
#[inline]
fn policy_runs(required_by: RequirementSet, exempt: RequirementSet) -> bool {
    (required_by & !exempt) != 0
}

/// The requirements that hold for only some requests of a route.
#[derive(Debug)]
pub(crate) struct PartialRequirements {
    /// The requirements, each with its bit.
    requirements: Vec<(Arc<Requirement>, RequirementSet)>,
    /// The requirements that also hold for their paths with a suffix.
    covering_suffixes: RequirementSet,
    /// The conditional policies, each with the requirements that make it run.
    policies: Vec<(Name, RequirementSet)>,
    /// The requirements of two policies that must not run together.
    conflicts: Vec<[RequirementSet; 2]>,
}

impl PartialRequirements {
    /// Returns `None` if all requests of the route have the same policies. Reports the policies
    /// that can't be combined.
    ///
    /// `policies` includes the requirements for other teams' requests, because host prefixes
    /// respect case and `for` does not: the route may get `/PAY` although another team owns `/pay`.
    pub(super) fn compile(
        policies: &RoutePolicies<'_>,
        route_name: &Name,
        route: &Route,
        kinds: &PolicyKinds<'_>,
        violations: &mut Violations,
    ) -> Option<Self> {
        let mut compiled = Self {
            requirements: Vec::new(),
            covering_suffixes: 0,
            policies: Vec::new(),
            conflicts: Vec::new(),
        };
        let partial = policies
            .requirements
            .iter()
            .filter(|required| required.is_partial);
        for (required, position) in partial.zip(0..RequirementSet::BITS) {
            compiled
                .requirements
                .push((Arc::clone(required.spec), 1 << position));
            if covers_suffixes(kinds, required.spec) {
                compiled.covering_suffixes |= 1 << position;
            }
        }

        let names = policies.names();
        for &name in &names {
            if policies.always_runs(name) {
                continue;
            }
            let required_by: RequirementSet = compiled
                .requirements
                .iter()
                .filter(|(spec, _)| spec.policies.contains(name))
                .map(|(_, bit)| *bit)
                .sum();
            compiled.policies.push((name.clone(), required_by));
        }

        let own = LazyCell::new(|| kinds.config.policies_of(route_name, route));
        for (role, first, second) in kinds.conflicts(&names) {
            if own.contains(first) && own.contains(second) && own.can_meet(first, second) {
                let message = describe_conflict(role, &own.describe(first), &own.describe(second));
                violations.add(format!("routes.{route_name}.policies"), message);
            } else {
                // An ambiguous path can still need both policies. `find_exemptions` refuses it.
                let sets = [first, second].map(|name| compiled.requiring(name).unwrap_or(ALWAYS));
                compiled.conflicts.push(sets);
            }
        }
        let needs_test = !compiled.policies.is_empty() || !compiled.conflicts.is_empty();
        needs_test.then_some(compiled)
    }

    /// Returns the partial requirements that make a policy run, or `None` if it always runs.
    pub(super) fn requiring(&self, policy: &Name) -> Option<RequirementSet> {
        self.policies
            .iter()
            .find(|(name, _)| name == policy)
            .map(|(_, set)| *set)
    }

    /// Returns the requirements that do not hold for a request.
    fn find_exemptions(&self, host: &str, path: &str) -> Result<RequirementSet, Unrouted> {
        let exempt: RequirementSet = with_readings(path, |readings| {
            self.requirements
                .iter()
                .filter(|(spec, bit)| {
                    !holds(spec, host, readings, self.covering_suffixes & bit != 0)
                })
                .map(|(_, bit)| *bit)
                .sum::<RequirementSet>()
        })?;

        let has_conflict = self
            .conflicts
            .iter()
            .any(|&[first, second]| policy_runs(first, exempt) && policy_runs(second, exempt));
        if has_conflict {
            return Err(Unrouted::Requirements);
        }
        Ok(exempt)
    }
}

/// True if a policy of the requirement may keep clients from data. Then `/users.json` needs it like
/// `/users`: see `suffixes.rs`.
fn covers_suffixes(kinds: &PolicyKinds<'_>, requirement: &Requirement) -> bool {
    let mut types = requirement
        .policies
        .iter()
        .filter_map(|name| kinds.get(name));
    types.any(|kind| kind.stage.decides_access() || kind.stage == Stage::Transform)
}

fn holds(requirement: &Requirement, host: &str, readings: &[&str], covers_suffixes: bool) -> bool {
    if requirement.holds(host, readings) {
        return true;
    }
    let mut stems = readings.iter().flat_map(|path| path::stems(path));
    covers_suffixes
        && stems.any(|stem| requirement.holds(host, &[stem]))
        && !requirement.exempts_all(host, readings)
}

/// Calls `decide` with all readings of a path. Allocates nothing if the path has only one.
///
/// # Errors
/// If the path is invalid.
pub fn with_readings<T>(path: &str, decide: impl FnOnce(&[&str]) -> T) -> Result<T, Unrouted> {
    if !path::has_readings(path) {
        return Ok(decide(&[path]));
    }
    let raw = RawPath::read(path)?;
    let readings: Vec<&str> = raw.readings().collect();
    Ok(decide(&readings))
}

fn describe_conflict(role: &str, first: &str, second: &str) -> String {
    format!("has more than one policy {role}: {first} and {second}. A request can have only one")
}

/// Returns the old and the new version of each requirement that differs between two configs.
pub fn changed(old: &Config, new: &Config) -> Vec<Arc<Requirement>> {
    let mut versions = Vec::new();
    for diff in old.requirements.diff(&new.requirements) {
        match diff {
            Diff::Removed(_, entry) | Diff::Put(_, None, entry) => {
                versions.push(entry.spec.clone())
            }
            Diff::Put(_, Some(before), after) => {
                versions.extend([before.spec.clone(), after.spec.clone()])
            }
        }
    }
    versions
}

/// Returns the routes that gain or lose a requirement if the teams differ between two configs.
pub fn routes_moved_by_teams<'c>(
    old: &Config,
    new: &'c Config,
) -> Vec<(&'c Name, &'c Entry<Route>)> {
    let mut routes = Vec::new();
    if old.teams.diff(&new.teams).next().is_none() {
        return routes;
    }

    // The requirements of the platform's routes don't depend on the teams.
    let teams = old.teams.keys().chain(new.teams.keys());
    for (name, entry) in new.routes.possibly_of_teams(teams) {
        let [before, after] = [old, new].map(|config| {
            let requirements = config.policies_of(name, &entry.spec).requirements;
            requirements.into_iter().map(|required| required.name)
        });
        if before.ne(after) {
            routes.push((name, entry));
        }
    }
    routes
}

/// Reports the errors in all requirements that depend on the types of their policies.
pub fn check(kinds: &PolicyKinds<'_>, violations: &mut Violations) {
    for (name, entry) in &kinds.config.requirements {
        let path = format!("requirements.{name}.policies");
        kinds.check_list(&entry.spec.policies, &path, violations);
        kinds.refuse_endpoint_policies(&entry.spec.policies, None, &path, violations);
        let names: Vec<&Name> = entry.spec.policies.iter().collect();
        for (role, first, second) in kinds.conflicts(&names) {
            violations.add(
                path.clone(),
                describe_conflict(role, first.as_str(), second.as_str()),
            );
        }
    }
}

impl<'p> Matched<'p> {
    /// Tests a request against the partial requirements of its route. `path` is the path that the
    /// target gets.
    #[inline]
    pub(crate) fn with_exemptions(self, host: &str, path: &str) -> Result<Self, Unrouted> {
        match self.route.partial_requirements() {
            Some(partial) => Ok(Self {
                exempt: partial.find_exemptions(host, path)?,
                ..self
            }),
            None => Ok(self),
        }
    }

    /// Returns the names of the policies that run for the request, in their order.
    #[inline]
    pub fn policies(self) -> impl Iterator<Item = &'p Name> {
        let Self {
            route,
            exempt,
            is_for_endpoint,
            ..
        } = self;
        route.policies.iter().filter(move |name| {
            if is_for_endpoint && route.is_skipped_for_endpoints(name) {
                return false;
            }
            // Without exemptions, the look-up of each policy can be skipped.
            exempt == 0
                || route
                    .requiring(name)
                    .is_none_or(|set| policy_runs(set, exempt))
        })
    }

    /// Returns the version of the route, mixed with the match, the exemptions and the spelling of the
    /// request. All can change the response. `path` is the path that the target gets.
    pub fn version(self, path: &str) -> u64 {
        // The match decides which prefix of the path is replaced.
        let mut version = self.route.version().wrapping_add(self.index as u64);
        if self.is_respelled {
            version ^= SipHasher13::new().hash(path.as_bytes());
        }
        match self.exempt {
            0 => version,
            exempt => version ^ SipHasher13::new().hash(&exempt.to_le_bytes()),
        }
    }

    /// True if the request is exempt from a requirement that may hold for these other paths of the
    /// route. `*` stands for any text.
    pub fn evades_requirement(self, host: &str, paths: &str) -> bool {
        let Some(partial) = self.route.partial_requirements() else {
            return false;
        };
        partial.requirements.iter().any(|(spec, bit)| {
            let is_exempt = (*bit & self.exempt) != 0;
            is_exempt && spec.may_hold(host, paths)
        })
    }
}

impl CompiledConfig {
    /// Returns the policies of access that a route has for a request, in their order. `path` is the
    /// path that the target gets. Returns `None` if the config lacks the route.
    pub fn access_policies(
        &self,
        route: &Name,
        host: &str,
        path: &str,
    ) -> Option<Vec<(&Name, &Arc<GroupedPolicy>)>> {
        // All matches of a route have the same policies.
        let matched = Matched::new(self.routes.get(route)?, 0);
        // A request that the requirements refuse is exempt from none.
        let matched = matched.with_exemptions(host, path).unwrap_or(matched);
        let policies = matched
            .policies()
            .filter_map(|name| Some((name, self.policies.get(name)?)))
            .filter(|(_, policy)| policy.stage.controls_access());
        Some(policies.collect())
    }

    /// Returns the first requirement that needs this policy for a request.
    pub fn required_by(
        &self,
        matched: Matched<'_>,
        policy: &Name,
        host: &str,
        path: &str,
    ) -> Option<Name> {
        // The routes that the gateway adds for policies are exempt. They are named after their
        // policy, so only the pointer tells them from a configured route of the same name.
        let configured = self.routes.get(&matched.route.name)?;
        if !Arc::ptr_eq(configured, matched.route) {
            return None;
        }

        let requirement = with_readings(path, |readings| {
            let kinds = PolicyKinds::new(&self.catalog, &self.config);
            self.config.requirements.iter().find(|(_, entry)| {
                let spec = &entry.spec;
                spec.policies.contains(policy)
                    && holds(spec, host, readings, covers_suffixes(&kinds, spec))
            })
        });
        let (name, _) = requirement.ok().flatten()?;
        Some(name.clone())
    }
}
