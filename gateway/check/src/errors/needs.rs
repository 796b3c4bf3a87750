//! Finds policies and expressions that need something which their route does not provide: a fact
//! about the caller, such as the consumer or the groups, or HTTP/2 to the upstream.
//!
//! A fact counts if an earlier policy of the route, or of a requirement, may give it. A policy that
//! authenticates and declares no facts may give all of them. That is an exception to "anything
//! undeclared is unsafe": the opposite would refuse routes that work.
//!
//! - A new or changed route is refused if it names a policy whose `deny` rule lacks its fact,
//!   because the rule fails open. A change of another object only warns, because it may be a
//!   revocation.
//! - A new or changed requirement is refused if such a rule lacks its fact on all of its routes.
//!   Otherwise it only warns, because it may also cover public routes and other kinds of callers.
//! - A claim that sessions drop counts like such a fact in any rule of authorization, because a
//!   rule may let a caller without the claim pass.
//! - A new or changed route is also refused if the endpoints of a policy would refuse everybody.
//! - In shadow mode, the same gaps only warn.
//! - Any other missing fact warns. The policy fails closed or has a fallback, and routes share
//!   policies.
//! - An upstream that a policy calls itself is refused if it lacks HTTP/2, because no call can
//!   work. The upstream of a route or step only gets a warning, because other requests may work.
//!
//! The check compiles each affected route once more, and has these limits:
//!
//! - With `any-of`, shadow mode or a partial requirement, some callers still lack a fact, and there
//!   is no warning.
//! - An expression that tests for a fact, as in `has(caller.consumer)`, also causes the warning.
//! - A group's override needs `caller.groups` only on a route that authenticates, or if no route of
//!   the policy does. The inputs of an overridden `cost` are not examined.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use gateway_core::support::violations::Violations;
use gateway_routes::{CompiledConfig, CompiledRoute};
use model::{
    Config, Kind, Name, Op, Route, requirement::RoutePolicies, route::UpstreamCall,
    upstream::Protocol,
};
use policy::{
    Declaration, Stage,
    caller::CallerFact,
    facts::request_scope,
    host::{Fact, request_facts},
};

use crate::affected::Affected;

/// Refuses a route that names a policy whose rule would let all requests pass, or whose endpoints
/// would refuse them all.
pub(crate) fn check(
    affected: &Affected<'_>,
    name: &Name,
    route: &Route,
    violations: &mut Violations,
) {
    for policy_name in &route.policies {
        let stage = affected.kinds.enforcing_stage(policy_name);
        let has_endpoints = stage == Some(Stage::Endpoint);
        if !has_endpoints && !stage.is_some_and(Stage::controls_access) {
            continue;
        }
        let Some(policy) = affected.policy(policy_name) else {
            continue;
        };

        let declaration = policy.declaration();
        let (facts, effect) = if has_endpoints {
            (&declaration.needs, "would refuse everybody")
        } else {
            (&declaration.denies_by, "has a rule that would deny nobody")
        };
        let policies = affected.kinds.config.policies_of(name, route);
        if let Some(problem) = find_missing(affected, &policies, Some(policy_name), facts, &[]) {
            let message = format!("policy {policy_name} {effect}, because it {problem}");
            violations.add(format!("routes.{name}.policies"), message);
        }
    }
}

/// Refuses the new or changed routes and requirements whose rules read claims that sessions drop,
/// and the requirements whose rules would deny nobody on any route.
pub(super) fn check_rules(before: &Config, affected: &Affected<'_>, violations: &mut Violations) {
    let config = affected.kinds.config;
    for &(name, entry) in &affected.routes {
        let stored = before.routes.get(name);
        if name.belongs_to_controller() || stored.is_some_and(|old| old.spec == entry.spec) {
            continue;
        }
        for policy in &entry.spec.policies {
            if affected.kinds.enforcing_stage(policy) != Some(Stage::Authorize) {
                continue;
            }
            let routes = [config.policies_of(name, &entry.spec)];
            if let Some(problem) = find_claims_dropped_on_all(affected, &routes, policy) {
                let message = format!("policy {policy} {problem}");
                violations.add(format!("routes.{name}.policies"), message);
            }
        }
    }

    for (name, entry) in &config.requirements {
        let stored = before.requirements.get(name);
        if stored.is_none_or(|old| old.spec != entry.spec) {
            check_requirement(affected, name, &entry.spec.policies, violations);
        }
    }
}

fn check_requirement(
    affected: &Affected<'_>,
    name: &Name,
    required: &[Name],
    violations: &mut Violations,
) {
    let config = affected.kinds.config;
    let mut routes = Vec::new();
    for (route, entry) in &config.routes {
        let policies = config.policies_of(route, &entry.spec);
        if policies.requirements.iter().any(|one| one.name == name) {
            routes.push(policies);
        }
    }

    for reader in required {
        if affected.kinds.enforcing_stage(reader) != Some(Stage::Authorize) {
            continue;
        }
        let Some(policy) = affected.policy(reader) else {
            continue;
        };

        let path = format!("requirements.{name}.policies");
        for fact in &policy.declaration().denies_by {
            let problems = routes
                .iter()
                .map(|policies| find_missing(affected, policies, Some(reader), &[*fact], &[]));
            if let Some(problem) = first_if_all(problems) {
                let message = format!(
                    "policy {reader} has a rule that would deny nobody, because it {problem}"
                );
                violations.add(path.clone(), message);
            }
        }
        if let Some(problem) = find_claims_dropped_on_all(affected, &routes, reader) {
            violations.add(path, format!("policy {reader} {problem}"));
        }
    }
}

/// Describes claims that `reader` needs, if sessions drop some on each of these routes.
fn find_claims_dropped_on_all(
    affected: &Affected<'_>,
    routes: &[RoutePolicies<'_>],
    reader: &Name,
) -> Option<String> {
    let policy = affected.policy(reader)?;
    let variables = &policy.declaration().variables;
    let problems = routes
        .iter()
        .map(|policies| find_dropped_claims(affected, policies, Some(reader), variables));
    first_if_all(problems)
}

/// Returns the problem of the first route, if each route has one.
fn first_if_all(mut problems: impl Iterator<Item = Option<String>>) -> Option<String> {
    let first = problems.next()??;
    problems.all(|problem| problem.is_some()).then_some(first)
}

/// Returns a warning for each policy or route that needs a fact about the caller which no policy
/// provides. Routes are compiled only if `compiled` has not installed the change yet.
pub(crate) fn missing_facts(affected: &Affected<'_>, compiled: &CompiledConfig) -> Vec<String> {
    let config = affected.kinds.config;
    let mut warnings = Vec::new();
    let is_installed = compiled.config.routes.ptr_eq(&config.routes)
        && compiled.config.policies.ptr_eq(&config.policies)
        && compiled.config.requirements.ptr_eq(&config.requirements);
    // This visits all routes, so it is lazy.
    let on_authenticated_routes = LazyCell::new(|| policies_on_authenticated_routes(affected));

    for &(name, entry) in &affected.routes {
        let route = if is_installed && let Some(route) = compiled.routes.get(name) {
            route.clone()
        } else {
            match CompiledRoute::compile(name, entry, &config.requirements, &affected.kinds) {
                Ok(route) => Arc::new(route),
                Err(_) => continue,
            }
        };
        let policies = config.policies_of(name, &entry.spec);

        // Each policy is paired with the `reader` for `find_missing`. The policies of steps have
        // none, because they run after all policies of the route.
        let route_policies = route
            .policies
            .iter()
            .filter(|policy| policies.contains(policy))
            .map(|policy| (policy, Some(policy)));
        let step_policies = route
            .steps()
            .iter()
            .flat_map(|step| &step.policies)
            .map(|policy| (policy, None));
        for (policy_name, reader) in route_policies.chain(step_policies) {
            let Some(policy) = affected.policy(policy_name) else {
                continue;
            };
            let Declaration {
                needs, variables, ..
            } = policy.declaration();
            let mut needs = needs.clone();

            // Overrides by group need the caller's groups. The exception is a public route that
            // shares the policy with authenticated routes, for which the overrides are meant.
            let is_shared_public_route = || {
                let is_public = !policies
                    .names()
                    .into_iter()
                    .any(|name| authenticates(affected, name));
                is_public && on_authenticated_routes.contains(policy_name)
            };
            if policy.has_variants() && !is_shared_public_route() {
                needs.push(CallerFact::Groups);
            }
            let problem = find_missing(affected, &policies, reader, &needs, variables);
            if let Some(problem) = problem {
                warnings.push(format!("route {name}: policy {policy_name} {problem}"));
            }
        }

        let variables: Vec<_> = route.variables().cloned().collect();
        if let Some(problem) = find_missing(affected, &policies, None, &[], &variables) {
            warnings.push(format!("route {name}: an expression {problem}"));
        }
    }
    warnings
}

fn authenticates(affected: &Affected<'_>, policy: &Name) -> bool {
    affected.kinds.enforcing_stage(policy) == Some(Stage::Authenticate)
}

/// Returns the policies that some route with authentication uses.
fn policies_on_authenticated_routes<'c>(affected: &Affected<'c>) -> BTreeSet<&'c Name> {
    let config = affected.kinds.config;
    let mut policies = BTreeSet::<&Name>::new();
    for (route, entry) in &config.routes {
        let is_authenticated = config
            .all_policies_of(route, &entry.spec)
            .any(|name| authenticates(affected, name));
        if is_authenticated {
            policies.extend(config.all_policies_of(route, &entry.spec));
        }
    }
    policies
}

/// Describes the first of these facts and variables that no policy sets before the policy `reader`
/// runs. With `None`, all policies of the route have run.
fn find_missing(
    affected: &Affected<'_>,
    policies: &RoutePolicies<'_>,
    reader: Option<&Name>,
    facts: &[CallerFact],
    variables: &[expression::Name],
) -> Option<String> {
    for (variable, fact) in request_scope().names().iter().zip(request_facts()) {
        let fact = match fact {
            Fact::Caller(fact) => fact,
            Fact::CallerLabels => CallerFact::Consumer,
            _ => continue,
        };
        let variable = variable.as_str();
        let is_needed =
            facts.contains(&fact) || variables.iter().any(|read| read.as_str() == variable);
        if !is_needed || is_provided(affected, policies, reader, fact) {
            continue;
        }

        let advice = match fact {
            CallerFact::Consumer => {
                "accepts API keys, or set `consumer` in the one that authenticates"
            }
            CallerFact::Groups => "accepts API keys, or set `groups` in the one that authenticates",
            CallerFact::Key => "accepts API keys",
            _ => "accepts tokens",
        };
        return Some(format!(
            "needs `{variable}`, which no earlier policy sets: add a policy that {advice}"
        ));
    }
    find_dropped_claims(affected, policies, reader, variables)
}

/// Describes the claims among these variables that the sessions of an earlier policy don't store.
/// Another policy may give them to other callers, but a deny rule still misses the sessions.
fn find_dropped_claims(
    affected: &Affected<'_>,
    policies: &RoutePolicies<'_>,
    reader: Option<&Name>,
    variables: &[expression::Name],
) -> Option<String> {
    let claims: BTreeSet<&str> = variables
        .iter()
        .filter(|variable| variable.as_str() == "caller.claims")
        .flat_map(expression::Name::members)
        .collect();
    if claims.is_empty() {
        return None;
    }

    for name in earlier_policies(affected, policies, reader) {
        let Some(policy) = affected.policy(&name) else {
            continue;
        };
        for (login, stored) in &policy.declaration().session_claims {
            let mut dropped: Vec<&str> = claims.iter().copied().collect();
            dropped.retain(|claim| !stored.iter().any(|kept| kept.as_str() == *claim));
            if !dropped.is_empty() {
                return Some(format!(
                    "reads claims that policy {login} drops: add {} to its `session.claims`",
                    dropped.join(", ")
                ));
            }
        }
    }
    None
}

/// True if a policy that runs before `reader` may set this fact. An invalid policy may set any
/// fact.
fn is_provided(
    affected: &Affected<'_>,
    policies: &RoutePolicies<'_>,
    reader: Option<&Name>,
    fact: CallerFact,
) -> bool {
    earlier_policies(affected, policies, reader)
        .iter()
        .map(|name| affected.policy(name))
        .any(|policy| policy.is_none_or(|policy| policy.may_give(fact)))
}

/// Returns the policies of a route that can run before `reader`.
fn earlier_policies(
    affected: &Affected<'_>,
    policies: &RoutePolicies<'_>,
    reader: Option<&Name>,
) -> Vec<Name> {
    let names = affected.kinds.sort(policies.names());
    names
        .iter()
        .take_while(|name| Some(*name) != reader)
        .filter(|name| reader.is_none_or(|reader| policies.can_meet(name, reader)))
        .cloned()
        .collect()
}

/// Returns a warning for each policy that needs HTTP/2 to an upstream without it.
pub(crate) fn missing_http2(affected: &Affected<'_>, ops: &[Op]) -> Vec<String> {
    let config = affected.kinds.config;
    let changed_http1_upstreams: BTreeSet<&Name> = ops
        .iter()
        .map(Op::target)
        .filter(|(kind, name)| *kind == Kind::Upstream && lacks_http2(config, name))
        .map(|(_, name)| name)
        .collect();

    // `affected` does not include the routes whose upstream has changed.
    let mut warnings = Vec::new();
    for (name, entry) in config.routes_using(Kind::Upstream, &changed_http1_upstreams) {
        let calls_changed_upstream = entry
            .spec
            .calls()
            .any(|call| changed_http1_upstreams.contains(call.upstream));
        if calls_changed_upstream {
            warnings.extend(missing_http2_in_route(affected, name, &entry.spec));
        }
    }
    for (name, entry) in &affected.routes {
        warnings.extend(missing_http2_in_route(affected, name, &entry.spec));
    }
    warnings
}

fn missing_http2_in_route(affected: &Affected<'_>, name: &Name, route: &Route) -> Vec<String> {
    let config = affected.kinds.config;
    let compose = route.compose.as_ref();
    let mut warnings = Vec::new();
    for UpstreamCall { step, upstream } in route.calls() {
        if !lacks_http2(config, upstream) {
            continue;
        }

        let policies = match compose.and_then(|compose| compose.steps.get(step)) {
            Some(step) => step.policies.iter().collect(),
            None => config.policies_of(name, route).names(),
        };
        for policy in policies {
            if let Some(compiled) = affected.policy(policy)
                && compiled.declaration().needs_http2
            {
                warnings.push(format!(
                    "route {name}: policy {policy} needs HTTP/2: give the upstream {upstream} \
                     `protocol: http2`"
                ));
            }
        }
    }
    warnings
}

/// True if the upstream exists, and always uses HTTP/1.1.
fn lacks_http2(config: &Config, upstream: &Name) -> bool {
    let Some(entry) = config.upstreams.get(upstream) else {
        return false;
    };
    match entry.spec.protocol {
        // HTTP/2 is only negotiated in a TLS handshake (ALPN).
        Protocol::Auto => entry.spec.tls.is_none(),
        protocol => protocol == Protocol::Http1,
    }
}

#[cfg(test)]
mod tests;
