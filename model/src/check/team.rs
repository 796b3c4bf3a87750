//! Validates the definitions of teams.

use std::collections::BTreeMap;

use base::cidr::Cidr;

use super::{Violations, registry, requirement, text};
use crate::{
    Change, Config, Kind, Name, Team,
    owner::CONTROLLER_PREFIX,
    requirement::{HOST_PREFIXES_MAX, HostPrefix},
    team::TEAM_NAME_BYTES_MAX,
};

pub(super) fn check(name: &Name, team: &Team, violations: &mut Violations) {
    violations.report("", check_name(name.as_str()));

    for (index, host_prefix) in team.owns.iter().enumerate().take(HOST_PREFIXES_MAX) {
        let location = format!("owns[{index}]");
        if HostPrefix::parse(host_prefix).host.is_empty() {
            let message =
                format!("{host_prefix:?} must be HOST or HOST/PREFIX, as api.example/pay");
            violations.add(location, message);
        } else {
            requirement::check_entry(&location, host_prefix, &team.owns[..index], violations);
        }
    }
    for (index, target) in team.targets.iter().enumerate() {
        violations.report(format_args!("targets[{index}]"), check_target(target));
    }
    for (index, namespace) in team.namespaces.iter().enumerate() {
        violations.report(
            format_args!("namespaces[{index}]"),
            check_namespace(namespace),
        );
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if CONTROLLER_PREFIX.strip_suffix('.') == Some(name) {
        return Err(format!(
            "names that begin with `{CONTROLLER_PREFIX}` belong to controllers: choose another name"
        ));
    }
    if name.contains('.') || name.len() > TEAM_NAME_BYTES_MAX {
        return Err(format!(
            "the name of a team must have no dot, and at most {TEAM_NAME_BYTES_MAX} characters"
        ));
    }
    Ok(())
}

fn check_target(target: &str) -> Result<(), String> {
    let name = target.strip_prefix("*.").unwrap_or(target);
    // A name that ends with a number is a mistyped address, such as `10.2.0`.
    let last_label = name.rsplit('.').next().unwrap_or(name);
    let is_name = text::is_dns_name(name) && last_label.parse::<u64>().is_err();
    if is_name || target.parse::<Cidr>().is_ok() {
        return Ok(());
    }
    Err(format!(
        "{target:?} must be a network or a DNS name in lower case, without a port: as \
         10.2.0.0/16 or *.pay.corp"
    ))
}

fn check_namespace(text: &str) -> Result<(), String> {
    match text.split_once('/') {
        Some((name, namespace)) if Name::new(name).is_ok() && registry::is_label(namespace) => {
            Ok(())
        }
        _ => Err(format!("{text:?} must be REGISTRY/NAMESPACE, as prod/pay")),
    }
}

/// Checks that no two teams have the same host prefix or namespace.
pub(super) fn check_unique(after: &Config, change: &Change, violations: &mut Violations) {
    let written: Vec<&Name> = change.put_names(Kind::Team).collect();
    if written.is_empty() {
        return;
    }

    // The later of two teams gets the violation, so the written teams come last.
    let mut teams: Vec<_> = after.teams.iter().collect();
    teams.sort_by_cached_key(|(name, _)| written.contains(name));

    let mut host_prefixes = BTreeMap::new();
    let mut namespaces = BTreeMap::new();
    for (name, entry) in teams {
        violations.set_object(Kind::Team, name);
        for (index, host_prefix) in entry.spec.owns.iter().enumerate() {
            let holder = *host_prefixes
                .entry(HostPrefix::parse(host_prefix))
                .or_insert(name);
            if holder != name {
                let message =
                    format!("team {holder} already owns {host_prefix}: a host prefix has one team");
                violations.add(format_args!("owns[{index}]"), message);
            }
        }
        for (index, namespace) in entry.spec.namespaces.iter().enumerate() {
            let holder = *namespaces.entry(namespace).or_insert(name);
            if holder != name {
                let message =
                    format!("team {holder} already has {namespace}: a namespace has one team");
                violations.add(format_args!("namespaces[{index}]"), message);
            }
        }
    }
}
