//! Finds the routes on which a change can alter how policies work together.
//!
//! `model::Dependencies` answers a wider question: it also follows upstreams and secrets. This
//! search visits all routes only if a requirement or a required policy changes.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_routes::{CompiledConfig, required, route::PolicyKinds};
use model::{AccessList, Config, Entry, Kind, Name, Op, PolicyCatalog, Route, policy::Reference};
use policy::{
    Catalog,
    host::{Compiler, GroupedPolicy},
};

/// The maximum number of routes that one check examines or reports.
pub(crate) const ROUTES_MAX: usize = 100;
/// The operations of a route are examined on at most this many hosts.
pub(crate) const HOSTS_MAX: usize = 32;

/// The routes that a change affects, and access to their compiled policies.
pub(crate) struct Affected<'c> {
    /// Looks up the types of policies, in the config with the change applied.
    pub(crate) kinds: PolicyKinds<'c>,
    /// The routes that the change puts, and the routes whose policies it changes.
    pub(crate) routes: Vec<(&'c Name, &'c Entry<Route>)>,
    /// The policies that the change edits, also through other objects.
    pub(crate) changed_policies: BTreeSet<Name>,
    /// Has the other policies, unless they differ from the config.
    reusable: Option<&'c CompiledConfig>,
    /// A cache, so that each policy is compiled at most once. `None` for an invalid policy.
    compiled: RefCell<BTreeMap<Name, Option<Arc<GroupedPolicy>>>>,
}

impl<'c> Affected<'c> {
    /// Finds the routes that `ops` affect. Unchanged policies are reused from `compiled`, if there
    /// is one, instead of being compiled again.
    pub(crate) fn new(
        kinds: PolicyKinds<'c>,
        ops: &[Op],
        compiled: Option<&'c CompiledConfig>,
    ) -> Self {
        let changed_policies = find_changed_policies(kinds.catalog, kinds.config, ops);
        let routes = find_affected_routes(kinds.config, ops, &changed_policies);

        Self {
            changed_policies: changed_policies.into_iter().cloned().collect(),
            kinds,
            routes,
            reusable: compiled,
            compiled: RefCell::default(),
        }
    }

    /// Adds the routes that gain or lose a requirement, because the teams differ from `before`.
    pub(crate) fn with_routes_moved_by_teams(self, before: &Config) -> Self {
        let moved = required::routes_moved_by_teams(before, self.kinds.config);
        self.with_routes(moved)
    }

    /// Adds the routes whose policies use a changed address list. They can lose a protection, but
    /// their policies work together as before.
    pub(crate) fn with_users_of_address_lists(self, ops: &[Op]) -> Self {
        let PolicyKinds { catalog, config } = self.kinds;
        let policies = dependent_policies(catalog, config, ops, &[Kind::AddressList]);
        if policies.is_empty() {
            return self;
        }
        self.with_routes(find_affected_routes(config, &[], &policies))
    }

    fn with_routes(mut self, more: impl IntoIterator<Item = (&'c Name, &'c Entry<Route>)>) -> Self {
        self.routes.extend(more);
        self.routes.sort_by_key(|(name, _)| *name);
        self.routes.dedup_by_key(|(name, _)| *name);
        self
    }

    /// Returns a policy, which is compiled at its first use. Returns `None` if it is missing or
    /// invalid, which other checks report. It may lack the variants of groups.
    pub(crate) fn policy(&self, name: &Name) -> Option<Arc<GroupedPolicy>> {
        if !self.changed_policies.contains(name)
            && let Some(reusable) = self.reusable
            && let Some(policy) = reusable.policies.get(name)
        {
            return Some(policy.clone());
        }

        let PolicyKinds { catalog, config } = self.kinds;
        let compile = || {
            let spec = &config.policies.get(name)?.spec;
            GroupedPolicy::build_sample(name, spec, Compiler::check(catalog, config))
                .ok()
                .map(Arc::new)
        };

        let mut compiled = self.compiled.borrow_mut();
        compiled.entry(name.clone()).or_insert_with(compile).clone()
    }
}

/// Returns the names of the objects of this kind that `ops` change.
fn changed_names(ops: &[Op], kind: Kind) -> impl Iterator<Item = &Name> {
    ops.iter().filter(move |op| op.kind() == kind).map(Op::name)
}

/// Returns the policies that change: directly, through a policy or schema that they refer to, or
/// through a group that overrides them.
fn find_changed_policies<'a>(
    catalog: &Catalog,
    config: &'a Config,
    ops: &'a [Op],
) -> BTreeSet<&'a Name> {
    let mut policies = dependent_policies(catalog, config, ops, &[Kind::Policy, Kind::Schema]);
    policies.extend(changed_names(ops, Kind::Policy));
    let groups = changed_names(ops, Kind::Group).filter_map(|name| config.groups.get(name));
    policies.extend(groups.flat_map(|group| group.spec.policies.keys()));
    policies
}

/// Returns the routes that `ops` put, the routes of changed teams, and the routes with a policy in
/// `changed_policies`.
fn find_affected_routes<'c>(
    config: &'c Config,
    ops: &[Op],
    changed_policies: &BTreeSet<&Name>,
) -> Vec<(&'c Name, &'c Entry<Route>)> {
    // A requirement can add policies to any route.
    if ops.iter().any(|op| op.kind() == Kind::Requirement) {
        return config.routes.iter().collect();
    }

    let changed_teams: BTreeSet<&Name> = changed_names(ops, Kind::Team).collect();
    let mut changed_routes: BTreeSet<&Name> = changed_names(ops, Kind::Route).collect();
    changed_routes.extend(config.routes_of_teams(&changed_teams));
    let users = config.routes_with_policies(changed_policies);
    changed_routes.extend(users.into_iter().map(|(name, _)| name));
    config.routes.select(changed_routes)
}

/// Returns the policies that refer to a changed object whose kind is in `kinds`.
pub(crate) fn dependent_policies<'c>(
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
    after.policies_using(&changed, catalog)
}

/// Returns the references in the deny lists of a policy.
pub(crate) fn denying_references(catalog: &Catalog, policy: &model::Policy) -> Vec<Reference> {
    let Some(schema) = catalog.schema(&policy.kind) else {
        return Vec::new();
    };
    let is_deny_list = |path: &str| {
        let field = path.split(['[', '.']).next().unwrap_or_default();
        let list = policy.body.get(field);
        list.is_some_and(|list| schema.access_list(field, list) == Some(AccessList::Deny))
    };
    let mut references = catalog.references(policy).unwrap_or_default();
    references.retain(|used| is_deny_list(&used.field));
    references
}

/// Returns the address lists with which a policy denies.
pub(crate) fn denied_lists(catalog: &Catalog, config: &Config, policy: &Name) -> BTreeSet<Name> {
    let Some(entry) = config.policies.get(policy) else {
        return BTreeSet::new();
    };
    denying_references(catalog, &entry.spec)
        .into_iter()
        .filter(|used| used.kind == Kind::AddressList)
        .map(|used| used.name)
        .collect()
}

/// Returns the hosts on which the requests of a route may get different policies. A wildcard
/// matches itself, and the empty name stands for all other hosts.
pub(crate) fn hosts_to_examine<'c>(
    config: &'c Config,
    name: &Name,
    route: &'c Route,
) -> BTreeSet<&'c str> {
    let mut hosts: BTreeSet<&str> = route.hosts.iter().map(String::as_str).collect();
    if hosts.is_empty() {
        hosts.insert("");
    }
    for required in config.policies_of(name, route).requirements {
        if required.is_partial {
            hosts.extend(
                required
                    .spec
                    .listed_host_prefixes()
                    .map(|host_prefix| host_prefix.host),
            );
        }
    }
    hosts
}
