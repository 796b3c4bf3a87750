//! Finds the ways in which a change lets clients get around mTLS.

use std::collections::BTreeSet;

use gateway_routes::route::PolicyKinds;
use model::{Config, Name, Op, Route, Violation, objects::Diff};
use policy::{Stage, credential_source::CredentialSource};

use super::{
    changes_user_certificate,
    hosts::{
        HostCertificate, Hosts, changed_hosts, client_authorities, may_change_mtls, names_host,
    },
};
use crate::affected::Affected;

/// The problems that a change adds. Older problems block no change, such as a renewal.
#[derive(Default)]
pub(super) struct Problems {
    pub(super) refusals: Vec<Violation>,
    pub(super) warnings: Vec<String>,
}

impl Problems {
    /// Adds a refusal at the config path `path`, or else a warning.
    fn add(&mut self, is_refused: bool, path: String, message: String) {
        if is_refused {
            self.refusals.push(Violation::new(path, message));
        } else {
            self.warnings.push(message);
        }
    }
}

/// The config before or after a change.
struct ConfigView<'a, 'c> {
    config: &'c Config,
    policies: &'a Affected<'c>,
    hosts: Hosts<'c>,
}

/// Compares the config `before` with the result of `ops`.
pub(super) fn review(before: &Config, affected: &Affected<'_>, ops: &[Op]) -> Problems {
    let mut problems = Problems::default();
    let changes_certificate = changes_user_certificate(ops);
    let affects_mtls_routes = || !affected.routes.is_empty() && has_mtls(affected.kinds.config);
    if !changes_certificate && !affects_mtls_routes() {
        return problems;
    }

    let old_policies = Affected::new(PolicyKinds::new(affected.kinds.catalog, before), &[], None);
    let old = ConfigView::new(&old_policies);
    let new = ConfigView::new(affected);
    let is_rotation = rotates_ca(before, new.config);

    let mut routes: Vec<&Name> = affected.routes.iter().map(|(name, _)| *name).collect();
    if changes_certificate {
        let hosts = changed_hosts(before, new.config);
        find_conflicts(&old, &new, &hosts, is_rotation, &mut problems);
        find_losses(&old, &new, &hosts, &mut problems);
        if may_change_mtls(before, new.config) {
            routes = new.config.routes.keys().collect();
        }
    }

    for route in routes {
        let trusted = new.trusted_by(route);
        // One set of CAs is always fine. Several are only reported if this change adds one.
        if trusted.len() > old.trusted_by(route).len().max(1) {
            // A team does not see the names of certificates.
            let names = match new.config.owner(route.as_str()).team() {
                Some(_) => String::new(),
                None => format!(" {} and {}", trusted[0].name, trusted[1].name),
            };
            let message = format!(
                "route {route} checks client certificates, but the certificates{names} of its \
                 hosts differ in client.ca, so each CA can issue the names of the other. Limit \
                 the route's hosts, or give both certificates the same CAs"
            );
            let is_refused = !is_rotation;
            problems.add(is_refused, format!("routes.{route}.hosts"), message);
        }
    }
    problems
}

pub(crate) fn has_mtls(config: &Config) -> bool {
    config
        .certificate_hosts
        .patterns_with_mtls()
        .next()
        .is_some()
}

/// True if a certificate changes its client CAs, and keeps one of them. Certificates are written
/// one at a time, so they must be allowed to differ during the rotation of a CA.
fn rotates_ca(before: &Config, after: &Config) -> bool {
    before.certificates.diff(&after.certificates).any(|diff| {
        let Diff::Put(_, Some(old), new) = diff else {
            return false;
        };
        let old = client_authorities(&old.spec);
        let new = client_authorities(&new.spec);
        old != new && !old.is_disjoint(&new)
    })
}

/// Finds certificates of one host whose settings differ. Clients can choose among them.
fn find_conflicts(
    old: &ConfigView<'_, '_>,
    new: &ConfigView<'_, '_>,
    changed_hosts: &BTreeSet<&str>,
    is_rotation: bool,
    problems: &mut Problems,
) {
    let mut reported = BTreeSet::new();
    for &host in changed_hosts {
        let candidates = new.hosts.with_pattern(host);
        let old_candidates = old.hosts.with_pattern(host);
        for certificate in &candidates {
            let is_unchanged = old_candidates.iter().any(|earlier| {
                earlier.name == certificate.name && differing_field(earlier, certificate).is_none()
            });
            if is_unchanged {
                continue;
            }

            for other in &candidates {
                let Some(field) = differing_field(certificate, other) else {
                    continue;
                };
                let is_new_pair = reported.insert([certificate.name, other.name]);
                if !is_new_pair {
                    continue;
                }

                // Only these differences let a client avoid authentication.
                let is_refused = field == "client" || (field == "client.ca" && !is_rotation);
                let message = format!(
                    "certificates {0} and {1} both serve host {host}, but differ in {field}, and \
                     clients can get either. Give both the same {field}, or other hosts, or \
                     delete one first. To renew {1}: gwctl certificate set {1} --chain FILE --key \
                     FILE",
                    certificate.name, other.name
                );
                let path = format!("certificates.{}.{field}", certificate.name);
                problems.add(is_refused, path, message);
            }
        }
    }
}

/// Returns the most important setting in which two certificates differ.
fn differing_field(
    first: &HostCertificate<'_>,
    second: &HostCertificate<'_>,
) -> Option<&'static str> {
    let forward_setting = |certificate: &HostCertificate<'_>| {
        Some(certificate.spec.client.as_ref()?.forward_certificate)
    };
    if first.mode != second.mode {
        Some("client")
    } else if !first.has_same_authorities(second) {
        Some("client.ca")
    } else if forward_setting(first) != forward_setting(second) {
        Some("client.forward_certificate")
    } else if first.spec.min_version != second.spec.min_version {
        Some("min_version")
    } else {
        None
    }
}

/// Finds the hosts that no longer require a client certificate of their CAs. The loss is refused if
/// it is a side effect, and opens a route.
fn find_losses(
    old: &ConfigView<'_, '_>,
    new: &ConfigView<'_, '_>,
    changed_hosts: &BTreeSet<&str>,
    problems: &mut Problems,
) {
    let mut hosts: BTreeSet<&str> = changed_hosts.iter().copied().collect();
    let protected_others =
        |host: &&str| host.starts_with('*') && old.hosts.requiring(host).is_some();
    if changed_hosts.iter().any(protected_others) {
        for route in new.config.routes.values() {
            hosts.extend(route.spec.hosts.iter().map(String::as_str));
        }
    }

    for host in hosts {
        let Some(former) = old.hosts.requiring(host) else {
            continue;
        };
        let name = former.name;
        if let Some(next) = new.hosts.requiring(host) {
            if next.name != name && !next.trusts_subset_of(&former) {
                let next = next.name;
                problems.warnings.push(format!(
                    "host {host} now trusts client.ca of certificate {next}, not of {name}"
                ));
            }
            continue;
        }

        // Deleting the certificate, or changing its own `client` field, ends mTLS on purpose.
        let successors = new.hosts.candidates(host);
        let is_deleted = successors.is_empty() && !new.config.certificates.contains_key(name);
        let is_explicit = is_deleted || successors.iter().any(|next| next.name == name);
        let exposed_route = if is_explicit {
            None
        } else {
            new.config.routes.iter().find(|(route_name, route)| {
                if !new.may_serve(route_name, host) {
                    return false;
                }
                let matches_any_host = route.spec.hosts.is_empty();
                names_host(&route.spec, host) || (matches_any_host && !successors.is_empty())
            })
        };
        let Some((route, _)) = exposed_route else {
            problems.warnings.push(format!(
                "host {host} loses mTLS: it no longer requires a client certificate"
            ));
            continue;
        };

        let cause = match successors.first() {
            Some(next) => format!(
                "it would get certificate {0}. Give {0} the same --client-ca",
                next.name
            ),
            None => {
                "no certificate would cover it. Keep the host, or take it off the route".to_owned()
            }
        };
        let message = format!(
            "host {host} of route {route} would lose the mTLS of certificate {name}, because \
             {cause}. To end mTLS, change the certificate that serves the host: gwctl certificate \
             set NAME --remove client"
        );
        let path = format!("certificates.{name}.client");
        problems.refusals.push(Violation::new(path, message));
    }
}

impl<'a, 'c> ConfigView<'a, 'c> {
    fn new(policies: &'a Affected<'c>) -> Self {
        let config = policies.kinds.config;
        Self {
            config,
            policies,
            hosts: Hosts::new(config),
        }
    }

    /// False if the route belongs to a team that has no host prefix on this host or wildcard.
    fn may_serve(&self, route: &Name, host: &str) -> bool {
        let team = self.config.owner(route.as_str()).team();
        team.and_then(|team| self.config.teams.get(team))
            .is_none_or(|entry| entry.spec.has_host_prefix_on(host))
    }

    /// Returns the policies that authenticate the requests of a route.
    fn authenticators(&self, name: &Name, route: &'c Route) -> Vec<&'c Name> {
        self.config
            .all_policies_of(name, route)
            .filter(|name| self.policies.kinds.enforcing_stage(name) == Some(Stage::Authenticate))
            .collect()
    }

    /// Returns one certificate for each set of CAs whose clients the policies of a route accept.
    fn trusted_by(&self, route: &Name) -> Vec<HostCertificate<'c>> {
        let Some(entry) = self.config.routes.get(route) else {
            return Vec::new();
        };
        let checks_certificates = self
            .authenticators(route, &entry.spec)
            .into_iter()
            .filter_map(|name| self.policies.policy(name))
            .any(|policy| {
                let credentials = &policy.declaration().credentials;
                credentials.contains(&CredentialSource::Certificate)
            });
        if !checks_certificates {
            return Vec::new();
        }

        let mut trusted: Vec<HostCertificate<'c>> = Vec::new();
        let mut hosts = self.hosts.of_route(&entry.spec);
        hosts.retain(|host| self.may_serve(route, host));
        for host in hosts {
            for certificate in self.hosts.candidates(host) {
                let is_new = trusted
                    .iter()
                    .all(|earlier| !earlier.has_same_authorities(&certificate));
                if certificate.mode.is_some() && is_new {
                    trusted.push(certificate);
                }
            }
        }
        trusted
    }
}
