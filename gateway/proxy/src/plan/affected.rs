//! Finds the routes on which a change can alter how policies work together.
//!
//! `model::Dependencies` answers a wider question: it visits every route, and also follows
//! upstreams and secrets. This search runs for each `apply`, so it visits all routes only if a
//! policy or a requirement is affected.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{Config, Entry, Kind, Name, Op, PolicyCatalog, Route};
use policy::{
    Catalog,
    host::{Compiler, GroupedPolicy},
};

use crate::plan::{Plan, route::PolicyKinds};

/// The routes that a change affects, and access to their compiled policies.
pub(super) struct Affected<'c> {
    /// Looks up the types of policies, in the config with the change applied.
    pub(super) kinds: PolicyKinds<'c>,
    /// The routes that the change puts, and the routes whose policies it changes.
    pub(super) routes: Vec<(&'c Name, &'c Entry<Route>)>,
    /// A cache, so that each policy is compiled at most once. `None` for an invalid policy.
    compiled: RefCell<BTreeMap<Name, Option<Arc<GroupedPolicy>>>>,
}

impl<'c> Affected<'c> {
    /// Takes the policies that `ops` don't change from `plan`, if there is one.
    pub(super) fn new(kinds: PolicyKinds<'c>, ops: &[Op], plan: Option<&Plan>) -> Self {
        let config = kinds.config;
        let changed_names =
            |kind: Kind| ops.iter().filter(move |op| op.kind() == kind).map(Op::name);
        let mut changed_policies =
            dependent_policies(kinds.catalog, config, ops, &[Kind::Policy, Kind::Schema]);
        changed_policies.extend(changed_names(Kind::Policy));
        let groups = changed_names(Kind::Group).filter_map(|name| config.groups.get(name));
        changed_policies.extend(groups.flat_map(|group| group.spec.policies.keys()));

        let changed_routes: BTreeSet<&Name> = changed_names(Kind::Route).collect();
        let changes_requirement = changed_names(Kind::Requirement).next().is_some();
        let has_changed_policy = |route: &Route| {
            config
                .all_policies_of(route)
                .any(|name| changed_policies.contains(name))
        };
        let routes = if changes_requirement {
            config.routes.iter().collect()
        } else if !changed_policies.is_empty() {
            config
                .routes
                .iter()
                .filter(|(name, entry)| {
                    changed_routes.contains(name) || has_changed_policy(&entry.spec)
                })
                .collect()
        } else {
            changed_routes
                .iter()
                .filter_map(|name| config.routes.get_key_value(*name))
                .collect()
        };

        let reusable = plan
            .iter()
            .flat_map(|plan| &plan.policies)
            .filter(|(name, _)| !changed_policies.contains(name));
        let compiled = reusable
            .map(|(name, policy)| (name.clone(), Some(policy.clone())))
            .collect();
        Self {
            kinds,
            routes,
            compiled: RefCell::new(compiled),
        }
    }

    /// Returns a policy, or `None` if it is missing or not valid. That is reported elsewhere.
    pub(super) fn policy(&self, name: &Name) -> Option<Arc<GroupedPolicy>> {
        let PolicyKinds { catalog, config } = self.kinds;
        let compile = || {
            let spec = &config.policies.get(name)?.spec;
            GroupedPolicy::build(name, spec, None, Compiler::check(catalog, config))
                .ok()
                .map(Arc::new)
        };
        self.compiled
            .borrow_mut()
            .entry(name.clone())
            .or_insert_with(compile)
            .clone()
    }
}

/// Returns the policies that refer to a changed object whose kind is in `kinds`.
pub(super) fn dependent_policies<'c>(
    catalog: &Catalog,
    after: &'c Config,
    ops: &[Op],
    kinds: &[Kind],
) -> BTreeSet<&'c Name> {
    let changed: BTreeSet<(Kind, &Name)> = ops
        .iter()
        .map(Op::target)
        .filter(|(kind, _)| kinds.contains(kind))
        .collect();
    if changed.is_empty() {
        return BTreeSet::new();
    }

    let is_dependent = |policy: &model::Policy| {
        catalog
            .references(policy)
            .iter()
            .flatten()
            .any(|reference| changed.contains(&(reference.kind, &reference.name)))
    };
    after
        .policies
        .iter()
        .filter(|(_, entry)| is_dependent(&entry.spec))
        .map(|(name, _)| name)
        .collect()
}
