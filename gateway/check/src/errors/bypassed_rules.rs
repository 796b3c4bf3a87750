//! Refuses a route on which clients can get around a rule by another form of their request: a gRPC
//! call, or the second name of a field.

use std::{collections::BTreeMap, sync::Arc};

use gateway_core::support::violations::Violations;
use gateway_routes::route::PolicyKinds;
use model::{Config, Name, Route};
use policy::{FieldNames, Stage, host::GroupedPolicy};

use crate::affected::Affected;

/// Checks the routes that a change of the config `before` affects. A gap of a stored route blocks
/// no change of another object.
pub(super) fn check(before: &Config, affected: &Affected<'_>, violations: &mut Violations) {
    let stored = Affected::new(PolicyKinds::new(affected.kinds.catalog, before), &[], None);
    for &(name, entry) in &affected.routes {
        // The controller checks each rule as new, so it would close the rules that are served.
        if name.belongs_to_controller() {
            continue;
        }
        let mut bypassed = find_bypassed(affected, name, &entry.spec);
        bypassed.retain(|policy, _| is_rule(affected, policy));

        let old = before.routes.get(name);
        if !bypassed.is_empty() && old.is_some_and(|old| old.spec == entry.spec) {
            let known = find_bypassed(&stored, name, &entry.spec);
            bypassed.retain(|policy, _| !(known.contains_key(policy) && is_rule(&stored, policy)));
        }
        for description in bypassed.into_values() {
            violations.add(format!("routes.{name}.policies"), description);
        }
    }
}

/// True if a policy decides access, or checks or changes fields by their names. Others, such as a
/// firewall or a change of headers, are also useful for gRPC calls.
fn is_rule(affected: &Affected<'_>, name: &Name) -> bool {
    let Some((stage, policy)) = affected
        .kinds
        .enforcing_stage(name)
        .zip(affected.policy(name))
    else {
        return false;
    };
    let declaration = policy.declaration();
    stage == Stage::Authorize
        || declaration.removes_members
        || !declaration.changed_parameters.is_empty()
        || (declaration.parses_request_body && declaration.field_names != FieldNames::Unused)
}

/// Describes the policies of the affected routes that operations get around on the same route.
pub(crate) fn warnings(affected: &Affected<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        for description in find_bypassed(affected, name, &entry.spec).into_values() {
            warnings.push(format!("route {name}: {description}"));
        }
    }
    warnings
}

/// Returns the policies of a route that its operations get around, each with a description.
fn find_bypassed(
    affected: &Affected<'_>,
    route_name: &Name,
    route: &Route,
) -> BTreeMap<Name, String> {
    let config = affected.kinds.config;
    let policies = config.policies_of(route_name, route);
    let names = policies.names();
    let mut bypassed = BTreeMap::new();
    for &offering_name in &names {
        let Some(offering) = transforming_policy(affected, offering_name) else {
            continue;
        };
        for &name in &names {
            if let Some(operations) = offering.for_groups(&[]).inner().operations()
                && policies.can_meet(offering_name, name)
                && let Some(policy) = affected.policy(name)
                && let Some(entry) = config.policies.get(name)
                && let Ok(document) = str::from_utf8(&entry.doc)
                && let Some(description) =
                    operations.describe_bypass(name, policy.declaration(), document)
            {
                bypassed.insert(name.clone(), description);
            }
        }
    }
    bypassed
}

/// Returns a policy if it changes messages. Only such a policy can offer operations.
pub(crate) fn transforming_policy(
    affected: &Affected<'_>,
    name: &Name,
) -> Option<Arc<GroupedPolicy>> {
    if affected.kinds.get(name)?.stage != Stage::Transform {
        return None;
    }
    affected.policy(name)
}
