//! Checks a change for errors that only the data plane can detect, before the change is proposed to
//! the cluster.

pub(crate) mod bypassed_rules;
pub(crate) mod certificates;
mod closed_policies;
pub(crate) mod combinations;
pub(crate) mod needs;
mod partial_protections;
mod passed_canary;
mod pem;
mod private_ranges;
mod public_issuers;
mod rotated_keys;
mod shared_keys;
mod sinks;
mod takeovers;
pub(crate) mod undone_policies;

use std::collections::{BTreeMap, BTreeSet};

use base::clock::Timestamp;
use gateway_core::{support::violations::Violations, tls};
use gateway_routes::{install, own_routes::OwnRoutes, required, route::PolicyKinds, teams};
use model::{
    Change, Config, Kind, Name, Op, Violation, Visibility, files::ReadError, upstream::Protocol,
};
use policy::{
    Catalog,
    host::{Compiler, build_override},
};
use upstream::{
    compiled::{TargetHost, headers::UpstreamHeaders, token},
    connection::transport,
};

use crate::{
    affected::{Affected, dependent_policies},
    tunings,
};

/// The kinds of objects whose changes can break a policy that refers to them. For example, a secret
/// can be too short, a member can have the wrong type, and an upstream can lose HTTP/2.
const REFERENCED_KINDS: [Kind; 5] = [
    Kind::Secret,
    Kind::Policy,
    Kind::Schema,
    Kind::RuleSet,
    Kind::Upstream,
];

/// Returns all violations that `change` would add to `config` and that only the data plane can
/// detect: in policies and their overrides by groups, patterns, rewrites, header names and
/// addresses. The time follows the changed objects and their users.
pub fn check(catalog: &Catalog, config: &Config, change: &Change) -> Vec<Violation> {
    // The base revision is checked elsewhere. This applies the change in any case.
    let after = config.with_ops(&change.ops);
    check_applied(catalog, config, &after, change, Input::New)
}

/// Where the objects of a change come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// Somebody has written them.
    New,
    /// The config or its history has them, so they may use policies that can't be served.
    Stored,
    /// An undo puts them back. Like `Stored`, and they may also leave open who has access.
    Restored,
}

/// Like [`check`], where `after` is `config` with the change applied.
pub fn check_applied(
    catalog: &Catalog,
    config: &Config,
    after: &Config,
    change: &Change,
    input: Input,
) -> Vec<Violation> {
    let violations = find_violations(catalog, config, after, change, input);
    if violations.is_empty() {
        return violations;
    }
    let Some(team) = config.team_of_change(&change.ops) else {
        return violations;
    };

    let visibility = Visibility::new(Some(team));
    let redacted: BTreeSet<Violation> = violations
        .into_iter()
        .map(|violation| teams::redact(violation, &visibility, [config, after]))
        .collect();
    redacted.into_iter().collect()
}

fn find_violations(
    catalog: &Catalog,
    config: &Config,
    after: &Config,
    change: &Change,
    input: Input,
) -> Vec<Violation> {
    let mut violations = Violations::default();
    let mut policies_to_check = dependent_policies(catalog, after, &change.ops, &REFERENCED_KINDS);
    let mut overrides_to_check = BTreeMap::<&Name, Vec<&Name>>::new();
    let mut must_check_sinks = false;
    pem::check_kubeconfigs(config, after, &change.ops, input, &mut violations);
    for op in &change.ops {
        let Op::Put { kind, name, .. } = op else {
            continue;
        };
        if let Some(unreadable) = after.unreadable.get(&(*kind, name.clone())) {
            let path = format!("{}.{name}", kind.plural());
            violations.add(path, unreadable.error.clone());
            continue;
        }

        pem::check(config, op, input, &mut violations);
        for policy_type in catalog.iter() {
            (policy_type.check_object)(*kind, name, after, &mut violations)
        }
        match kind {
            Kind::Upstream => check_upstream(after, name, &mut violations),
            Kind::Policy => policies_to_check.extend([name]),
            Kind::Group => {
                for policy in check_group(after, name, &mut violations) {
                    overrides_to_check.entry(policy).or_default().push(name);
                }
            }
            Kind::Route => check_route(catalog, config, after, name, &mut violations),
            Kind::TcpRoute => {
                if let Some(entry) = after.tcp_routes.get(name) {
                    violations.extend(install::missing_upstreams(name, &entry.spec, after));
                }
            }
            Kind::Schema | Kind::RuleSet => check_texts(after, *kind, name, &mut violations),
            // Checked below, with the routes that they concern.
            Kind::Requirement | Kind::Certificate => {}
            // Headers of sinks can contain secrets.
            Kind::Sink | Kind::Secret => must_check_sinks = true,
            Kind::Consumer
            | Kind::Key
            | Kind::KeyImport
            | Kind::Registry
            | Kind::Revocation
            | Kind::RotatingKey
            | Kind::Site
            | Kind::AddressList
            | Kind::FloatingIp
            | Kind::Sso
            | Kind::Team => {}
        }
    }

    for name in policies_to_check {
        let groups = after.overrides_of(name).map(|(group, _)| group);
        overrides_to_check.insert(name, groups.collect());
    }
    for (name, groups) in overrides_to_check {
        check_policy(catalog, after, name, &groups, &mut violations);
    }
    violations.extend(review_policies(catalog, config, after, &change.ops));
    if must_check_sinks {
        sinks::check(catalog, config, after, change, &mut violations);
    }
    check_users_of_secrets(catalog, after, change, &mut violations);
    check_routes_of_policies(catalog, config, after, change, &mut violations);

    let tuned = tunings::find(catalog, [config, after], &change.ops);
    let route_ops = tunings::other_ops(&change.ops, &tuned);
    let affected = Affected::new(PolicyKinds::new(catalog, after), &route_ops, None)
        .with_routes_moved_by_teams(config);
    certificates::check(config, &affected, change, &mut violations);
    if input == Input::New {
        certificates::validity::check(config, after, change, &mut violations);
        certificates::self_signed::check(config, after, change, &mut violations);
    }
    combinations::check(config, &affected, &mut violations);
    undone_policies::check(config, &affected, &route_ops, &mut violations);
    if input != Input::Restored {
        shared_keys::check(catalog, config, after, &change.ops, &mut violations);
        public_issuers::check(config, &affected, &mut violations);
        rotated_keys::check(catalog, [config, after], &change.ops, &mut violations);
    }
    if violations.is_empty() && input == Input::New {
        closed_policies::check(config, &affected, &change.ops, &mut violations);
    }
    if violations.is_empty() {
        takeovers::check(catalog, config, after, &change.ops, &mut violations);
    }
    // These objects can be served, so their errors need not hold back the checks above.
    if input != Input::Restored {
        bypassed_rules::check(config, &affected, &mut violations);
        partial_protections::check(config, &affected, &mut violations);
        needs::check_rules(config, &affected, &mut violations);
        private_ranges::check(catalog, [config, after], change, &mut violations);
    }

    let mut violations = violations.into_vec();
    violations.sort();
    violations.dedup();
    if input == Input::New {
        remove_repeated_errors_of_sets(&mut violations);
    }
    violations
}

/// Removes the errors of schemas and rule sets that their policies repeat as `SET: ERROR`.
fn remove_repeated_errors_of_sets(violations: &mut Vec<Violation>) {
    let mut repeated = BTreeSet::new();
    for Violation { path, message, .. } in &*violations {
        if let Some(("schemas" | "rule_sets", name)) = path.split_once('.') {
            let name = name.trim_end_matches(".operations");
            repeated.insert(format!("{name}: {message}"));
        }
    }
    violations.retain(|violation| !repeated.contains(&violation.message));
}

/// Returns the violations that the policy types find in their own review of a change.
///
/// If the change only revokes access, for example by extending a deny list, errors that existed
/// before are ignored. A config freeze allows the revocation, but not the fix of those errors.
fn review_policies(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    ops: &[Op],
) -> Vec<Violation> {
    let mut refusals = catalog.review_change(before, after, ops).refusals;
    // The time only decides whether a deleted revocation has expired. At the epoch, none has.
    let only_revokes = |op: &Op| before.only_revokes_access(op, catalog, Timestamp::EPOCH);
    if !refusals.is_empty() && ops.iter().all(only_revokes) {
        let old_refusals = catalog.review(before, ops).refusals;
        refusals.retain(|refusal| !old_refusals.contains(refusal));
    }
    refusals
}

fn check_route(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    name: &Name,
    violations: &mut Violations,
) {
    let Some(entry) = after.routes.get(name) else {
        return;
    };
    undone_policies::check_reserved_headers(name, &entry.spec, violations);
    passed_canary::check(before, after, name, violations);
    if let Err(errors) = install::compile_route(catalog, name, entry, after) {
        violations.extend(errors);
    }
}

/// Checks that the policies which a group overrides exist. Returns the existing policies.
fn check_group<'c>(after: &'c Config, name: &Name, violations: &mut Violations) -> Vec<&'c Name> {
    let Some(entry) = after.groups.get(name) else {
        return Vec::new();
    };

    let mut overridden = Vec::new();
    for policy in entry.spec.policies.keys() {
        if after.policies.contains_key(policy) {
            overridden.push(policy);
        } else {
            let path = format!("groups.{name}.policies.{policy}");
            violations.push(Violation::missing_object(path, Kind::Policy, policy));
        }
    }
    overridden
}

/// Reports a schema or a rule set whose files can't be read. The model reports an unknown digest.
fn check_texts(after: &Config, kind: Kind, name: &Name, violations: &mut Violations) {
    let objects = if kind == Kind::Schema {
        &after.schemas
    } else {
        &after.rule_sets
    };
    if let Some(entry) = objects.get(name)
        && let Err(error) = after.read_texts(name, &entry.spec)
        && error != ReadError::Unknown
    {
        violations.add(format!("{}.{name}", kind.plural()), error.to_string());
    }
}

fn check_upstream(after: &Config, name: &Name, violations: &mut Violations) {
    let Some(entry) = after.upstreams.get(name) else {
        return;
    };
    for (index, target) in entry.spec.targets.iter().enumerate() {
        if let Some(address) = &target.address
            && TargetHost::parse(address).is_none()
        {
            let path = format!("upstreams.{name}.targets[{index}].address");
            violations.add(path, TargetHost::error_message(address));
        }
    }

    let certificate_key = |name: &Name| {
        let entry = after.certificates.get(name)?;
        let compiled = tls::certificate::compile(name, &entry.spec, &tls::tickets::Tickets::off());
        compiled.ok().map(|compiled| compiled.key)
    };
    violations.extend(transport::check(name, &entry.spec, certificate_key));

    if let Some(spec) = &entry.spec.token {
        token::check(name, spec, &after.secrets, violations);
    }
    if let Err(errors) = UpstreamHeaders::compile(name, &entry.spec, &after.secrets) {
        violations.extend(errors);
    }
}

/// Checks that upstreams and routes can send the new values of their secrets.
fn check_users_of_secrets(
    catalog: &Catalog,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    let changed_secrets: BTreeSet<&Name> = change.put_names(Kind::Secret).collect();
    let secrets = changed_secrets.iter().map(|name| (Kind::Secret, *name));
    for name in after.users_of_any(Kind::Upstream, secrets) {
        check_upstream(after, name, violations);
    }
    for (name, entry) in after.routes_using(Kind::Secret, &changed_secrets) {
        if let Err(errors) = install::compile_route(catalog, name, entry, after) {
            violations.extend(errors);
        }
    }
}

/// Checks a policy and its overrides by these groups.
fn check_policy(
    catalog: &Catalog,
    after: &Config,
    name: &Name,
    groups: &[&Name],
    violations: &mut Violations,
) {
    let Some(entry) = after.policies.get(name) else {
        return;
    };
    let compiler = Compiler::check(catalog, after);

    // Keep the base policy alive, so that its overrides share its compiled files.
    let base = match compiler.build(name, &entry.spec) {
        Ok(base) => base,
        Err(errors) => {
            violations.extend(errors);
            return;
        }
    };
    for upstream in &base.declaration().http2_upstreams {
        if let Some(called) = after.upstreams.get(upstream)
            && called.spec.protocol != Protocol::Http2
        {
            let message =
                format!("must be http2, because the policy {name} calls this upstream with HTTP/2");
            violations.add(format!("upstreams.{upstream}.protocol"), message);
        }
    }

    for &group in groups {
        if let Some(fields) = after.override_of(name, group)
            && let Err(errors) = build_override(name, &entry.spec, group, fields, compiler)
        {
            violations.extend(errors);
        }
    }
}

/// Checks everything else that is recompiled when policies or requirements change: the routes that
/// the gateway adds for policies, the routes and steps that use a policy whose type changed, and
/// the routes that a changed requirement concerns, or that other host prefixes expose to a
/// requirement.
fn check_routes_of_policies(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    for (name, entry) in required::routes_moved_by_teams(before, after) {
        if entry.spec.kubernetes.is_none()
            && let Err(errors) = install::compile_route(catalog, name, entry, after)
        {
            violations.extend(errors);
        }
    }

    let changed_policies: BTreeSet<&Name> = change.put_names(Kind::Policy).collect();
    let requirements = required::changed(before, after);
    if changed_policies.is_empty() && requirements.is_empty() {
        return;
    }

    required::check(&PolicyKinds::new(catalog, after), violations);
    for name in &changed_policies {
        if let Some(policy) = after.policies.get(*name)
            && let Err(errors) = OwnRoutes::check(catalog, after, name, policy)
        {
            violations.extend(errors);
        }
    }

    let policy_type =
        |config: &Config, name: &Name| Some(config.policies.get(name)?.spec.kind.clone());
    let mut retyped = changed_policies;
    retyped.retain(|name| policy_type(before, name) != policy_type(after, name));
    let is_retyped = |name: &Name| retyped.contains(name);
    let routes = if requirements.is_empty() {
        after.routes_with_policies(&retyped)
    } else {
        after.routes.iter().collect()
    };
    for (name, entry) in routes {
        let is_affected = if entry.spec.kubernetes.is_some() {
            // A route from Kubernetes never blocks a requirement: it answers 500 if it does not
            // fit.
            entry.spec.policies.iter().any(is_retyped)
        } else {
            after.all_policies_of(name, &entry.spec).any(is_retyped)
                || requirements
                    .iter()
                    .any(|requirement| requirement.concerns(&entry.spec))
        };
        // A closed route blocks no change that leaves its errors unchanged.
        if is_affected
            && let Err(errors) = install::compile_route(catalog, name, entry, after)
            && install::compile_route(catalog, name, entry, before)
                .err()
                .as_ref()
                != Some(&errors)
        {
            violations.extend(errors);
        }
    }
}

#[cfg(test)]
mod tests;
