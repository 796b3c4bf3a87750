//! Finds policies and expressions that need something which their route does not provide. See
//! ADR 0102.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use gateway_core::support::violations::Violations;
use model::{Kind, Name, Op, Route, Upstream, upstream::Protocol};
use policy::{
    Declaration, Stage,
    caller::CallerFact,
    facts::request_scope,
    host::{Fact, request_facts},
};

use crate::plan::{CompiledRoute, Plan, affected::Affected};

/// Refuses a route that names a policy whose rule would let all requests pass. A required policy
/// only causes a warning, because its requirement may also cover public routes.
pub(super) fn check(
    affected: &Affected<'_>,
    name: &Name,
    route: &Route,
    violations: &mut Violations,
) {
    let is_guard = |own: &&Name| {
        affected
            .kinds
            .enforcing_stage(own)
            .is_some_and(Stage::controls_access)
    };
    for own in route.policies.iter().filter(is_guard) {
        let Some(policy) = affected.policy(own) else {
            continue;
        };
        if let Some(problem) = find_missing(
            affected,
            route,
            Some(own),
            &policy.declaration().denies_by,
            &[],
        ) {
            let message =
                format!("policy {own} has a rule that would deny nobody, because it {problem}");
            violations.add(format!("routes.{name}.policies"), message);
        }
    }
}

/// Returns a warning for each policy or route that needs a fact about the caller in vain. Routes
/// are compiled only if `plan` has not installed the change yet.
pub(super) fn missing_facts(affected: &Affected<'_>, plan: &Plan) -> Vec<String> {
    let config = affected.kinds.config;
    let mut warnings = Vec::new();
    let is_installed = plan.config.routes.ptr_eq(&config.routes)
        && plan.config.policies.ptr_eq(&config.policies)
        && plan.config.requirements.ptr_eq(&config.requirements);
    let authenticates =
        |own: &Name| affected.kinds.enforcing_stage(own) == Some(Stage::Authenticate);
    let on_authenticated_routes = LazyCell::new(|| {
        let mut policies = BTreeSet::<&Name>::new();
        for entry in config.routes.values() {
            if config.all_policies_of(&entry.spec).any(authenticates) {
                policies.extend(config.all_policies_of(&entry.spec));
            }
        }
        policies
    });

    for &(name, entry) in &affected.routes {
        let compile = || {
            CompiledRoute::compile(name, entry, &config.requirements, &affected.kinds)
                .ok()
                .map(Arc::new)
        };
        let installed = plan.routes.get(name).filter(|_| is_installed).cloned();
        let Some(route) = installed.or_else(compile) else {
            continue;
        };

        let of_steps = route
            .steps()
            .iter()
            .flat_map(|step| &step.policies)
            .map(|own| (own, None));
        for (own, position) in route
            .policies
            .iter()
            .map(|own| (own, Some(own)))
            .chain(of_steps)
        {
            let Some(policy) = affected.policy(own) else {
                continue;
            };
            let Declaration {
                needs, variables, ..
            } = policy.declaration();
            let mut needs = needs.clone();

            // A public route may share a policy whose overrides are meant for other routes.
            if policy.has_variants()
                && (route.policies.iter().any(authenticates)
                    || !on_authenticated_routes.contains(own))
            {
                needs.push(CallerFact::Groups);
            }
            let problem = find_missing(affected, &entry.spec, position, &needs, variables);
            warnings.extend(problem.map(|problem| format!("route {name}: policy {own} {problem}")));
        }

        let problem = find_missing(
            affected,
            &entry.spec,
            None,
            &[],
            &Vec::from_iter(route.variables().cloned()),
        );
        warnings.extend(problem.map(|problem| format!("route {name}: an expression {problem}")));
    }
    warnings
}

/// Describes the first of these facts and variables that no policy gives before the policy `user`
/// runs. With `None`, all policies of the route have run.
fn find_missing(
    affected: &Affected<'_>,
    route: &Route,
    user: Option<&Name>,
    facts: &[CallerFact],
    variables: &[expression::Name],
) -> Option<String> {
    let is_given = |fact: CallerFact| {
        let policies = affected.kinds.config.policies_of(route);
        let names = affected.kinds.sort(policies.names());
        let earlier = names.iter().take_while(|own| Some(*own) != user);
        let mut earlier =
            earlier.filter(|own| user.is_none_or(|user| policies.can_meet(own, user)));
        earlier.any(|own| {
            affected
                .policy(own)
                .is_none_or(|policy| policy.may_give(fact))
        })
    };
    request_scope()
        .names()
        .iter()
        .zip(request_facts())
        .find_map(|(variable, fact)| {
            let (variable, Fact::Caller(fact)) = (variable.as_str(), fact) else {
                return None;
            };
            let is_needed =
                facts.contains(&fact) || variables.iter().any(|own| own.as_str() == variable);
            let advice = match fact {
                CallerFact::Consumer => {
                    "accepts API keys, or set `consumer` in the one that authenticates"
                }
                CallerFact::Groups => {
                    "accepts API keys, or set `groups` in the one that authenticates"
                }
                CallerFact::Key => "accepts API keys",
                _ => "accepts tokens",
            };
            (is_needed && !is_given(fact)).then(|| {
                format!(
                    "needs `{variable}`, which no earlier policy sets: add a policy that {advice}"
                )
            })
        })
}

/// Returns a warning for each policy that needs HTTP/2 to an upstream without it.
pub(super) fn missing_http2(affected: &Affected<'_>, ops: &[Op]) -> Vec<String> {
    let config = affected.kinds.config;
    let is_http1 = |upstream: &Upstream| match upstream.protocol {
        Protocol::Auto => upstream.tls.is_none(),
        protocol => protocol == Protocol::Http1,
    };
    let lacks_http2 = |name: &Name| {
        config
            .upstreams
            .get(name)
            .is_some_and(|entry| is_http1(&entry.spec))
    };
    let put = ops
        .iter()
        .map(Op::target)
        .filter(|(kind, name)| *kind == Kind::Upstream && lacks_http2(name));
    let put: BTreeSet<&Name> = put.map(|(_, name)| name).collect();
    let users = config.routes.iter().take_while(|_| !put.is_empty());
    let users = users.filter(|(_, entry)| {
        entry
            .spec
            .calls()
            .any(|(_, upstream)| put.contains(upstream))
    });
    let mut warnings = Vec::new();
    for (name, entry) in users.chain(affected.routes.iter().copied()) {
        for (step, upstream) in entry
            .spec
            .calls()
            .filter(|(_, upstream)| lacks_http2(upstream))
        {
            let mut names = match entry
                .spec
                .compose
                .as_ref()
                .and_then(|compose| compose.steps.get(step))
            {
                Some(step) => step.policies.iter().collect(),
                None => config.policies_of(&entry.spec).names(),
            };
            names.retain(|own| {
                affected
                    .policy(own)
                    .is_some_and(|policy| policy.declaration().needs_http2)
            });
            warnings.extend(names.iter().map(|own| {
                format!(
                    "route {name}: policy {own} needs HTTP/2: give the upstream {upstream} \
                     `protocol: http2`"
                )
            }));
        }
    }
    warnings
}

#[cfg(test)]
mod tests;
