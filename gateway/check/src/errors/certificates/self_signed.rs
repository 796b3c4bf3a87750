//! Refuses a chain whose names move a host from a valid certificate of a CA to a self-signed one.
//! A certificate with `hosts` states where it is meant to be used, so it is not checked.

use std::collections::BTreeSet;

use base::clock::Timestamp;
use gateway_core::{support::violations::Violations, tls::CertificateInfo};
use model::{Change, Config, Kind, Name, certificate::DEFAULT_HOST};

use super::hosts::{HostCertificate, Hosts};

/// Checks the certificates that a change puts.
pub(crate) fn check(before: &Config, after: &Config, change: &Change, violations: &mut Violations) {
    let now = Timestamp::now();
    let hosts_before = Hosts::new(before);
    let hosts_after = Hosts::new(after);
    for name in change.put_names(Kind::Certificate) {
        let Some(entry) = after.certificates.get(name) else {
            continue;
        };
        if !entry.spec.hosts.is_empty() || name.belongs_to_controller() {
            continue;
        }

        let mut hosts: BTreeSet<String> = entry.spec.served_hosts().into_iter().collect();
        if let Some(old) = before.certificates.get(name) {
            hosts.extend(old.spec.served_hosts());
        }
        let message = hosts.iter().find_map(|host| {
            let (old, new) = find_move(&hosts_before, &hosts_after, host, now)?;
            // To delete the old certificate, or to replace its own chain, is no side effect.
            (old != new && after.certificates.get(old).is_some()).then(|| {
                format!(
                    "would move the host {host} from the valid certificate {old} to the \
                     self-signed certificate {new}. If you want that, list the hosts of {name} \
                     in `hosts` (--host)"
                )
            })
        });
        if let Some(message) = message {
            violations.add(format!("certificates.{name}.chain"), message);
        }
    }
}

/// Returns the valid certificate of a CA that a host loses, and the self-signed one without mTLS
/// that it gets.
fn find_move<'c>(
    before: &Hosts<'c>,
    after: &Hosts<'c>,
    host: &str,
    now: Timestamp,
) -> Option<(&'c Name, &'c Name)> {
    // The default is rarely issued for a host that it does not name.
    if before.pattern_for(host)? == DEFAULT_HOST || after.pattern_for(host)? == DEFAULT_HOST {
        return None;
    }

    let find_from_ca = |hosts: &Hosts<'c>| {
        let found = hosts.candidates(host).into_iter().find(|candidate| {
            leaf(candidate).is_some_and(|leaf| leaf.is_valid_at(now) && !leaf.is_self_signed())
        });
        found.map(|candidate| candidate.name)
    };
    let old = find_from_ca(before)?;
    if find_from_ca(after).is_some() {
        return None;
    }
    let new = after.candidates(host).into_iter().find(|candidate| {
        candidate.mode.is_none() && leaf(candidate).is_some_and(|leaf| leaf.is_self_signed())
    })?;
    Some((old, new.name))
}

fn leaf(certificate: &HostCertificate<'_>) -> Option<CertificateInfo> {
    CertificateInfo::from_chain(&certificate.spec.chain).ok()
}
