//! Refuses a route or requirement that begins to use a stored policy which can't be compiled. Its
//! requests would get 503.

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Op};

use super::affected::Affected;

/// Checks the objects that `ops` put. Other checks have found that the changed policies are valid.
pub(super) fn check(
    before: &Config,
    affected: &Affected<'_>,
    ops: &[Op],
    violations: &mut Violations,
) {
    for (kind, name) in ops.iter().map(Op::target) {
        let old = named_policies(before, kind, name);
        for policy in named_policies(affected.kinds.config, kind, name) {
            if !old.contains(&policy) && affected.policy(policy).is_none() {
                violations.add(
                    format!("{}.{name}", kind.plural()),
                    format!(
                        "would use the policy {policy}, which can't be served: correct it first"
                    ),
                );
            }
        }
    }
}

/// Returns the policies that a route, its steps, or a requirement name.
fn named_policies<'c>(config: &'c Config, kind: Kind, name: &Name) -> Vec<&'c Name> {
    match kind {
        Kind::Route if let Some(route) = config.routes.get(name) => {
            let steps = route.spec.compose.iter().flat_map(|all| all.steps.values());
            let of_steps = steps.flat_map(|step| &step.policies);
            route.spec.policies.iter().chain(of_steps).collect()
        }
        Kind::Requirement if let Some(requirement) = config.requirements.get(name) => {
            requirement.spec.policies.iter().collect()
        }
        _ => Vec::new(),
    }
}
