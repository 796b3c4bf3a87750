//! Refuses a change by which a route or requirement gains a stored policy that can't be compiled.
//! The requests would get 503.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Op};
use policy::{
    Purpose,
    host::{Compiler, GroupedPolicy},
};

use crate::affected::Affected;

/// Checks the requirements that `ops` put, and the affected routes.
pub(crate) fn check(
    before: &Config,
    affected: &Affected<'_>,
    ops: &[Op],
    violations: &mut Violations,
) {
    let requirements = ops.iter().map(Op::target);
    let requirements = requirements.filter(|(kind, _)| *kind == Kind::Requirement);
    let routes = affected.routes.iter().map(|(name, _)| (Kind::Route, *name));

    // Each policy is reported once, with the first object that gains it.
    let mut gained = BTreeMap::new();
    for (kind, name) in requirements.chain(routes) {
        let old = policies_of(before, kind, name);
        for policy in policies_of(affected.kinds.config, kind, name).difference(&old) {
            gained.entry(*policy).or_insert((kind, name));
        }
    }

    // A policy that the change puts gets its own errors.
    for op in ops.iter().filter(|op| op.kind() == Kind::Policy) {
        gained.remove(op.name());
    }

    for (policy, (kind, name)) in gained {
        // The sample says nothing about the variants of further groups.
        let sample = affected.policy(policy);
        if sample.is_none_or(|sample| sample.has_variants()) && is_closed(affected, policy) {
            violations.add(
                format!("{}.{name}", kind.plural()),
                format!("would use the policy {policy}, which can't be served: correct it first"),
            );
        }
    }
}

/// Returns the policies of a route or a requirement.
fn policies_of<'c>(config: &'c Config, kind: Kind, name: &Name) -> BTreeSet<&'c Name> {
    match kind {
        Kind::Route if let Some(route) = config.routes.get(name) => {
            config.all_policies_of(name, &route.spec).collect()
        }
        Kind::Requirement if let Some(requirement) = config.requirements.get(name) => {
            requirement.spec.policies.iter().collect()
        }
        _ => BTreeSet::new(),
    }
}

/// True if a policy also fails without the rules that only apply to new policies.
fn is_closed(affected: &Affected<'_>, name: &Name) -> bool {
    let config = affected.kinds.config;
    let compiler = Compiler {
        purpose: Purpose::Explain,
        ..Compiler::check(affected.kinds.catalog, config)
    };
    let policy = config.policies.get(name);
    policy.is_some_and(|policy| GroupedPolicy::build(name, &policy.spec, None, compiler).is_err())
}
