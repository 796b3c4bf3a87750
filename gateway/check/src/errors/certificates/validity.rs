//! Refuses a chain that is not valid now, if clients would get it in place of a valid one.
//! Certificates have no history, so a replaced chain could not be restored.

use base::clock::Timestamp;
use gateway_core::{support::violations::Violations, tls::CertificateInfo};
use model::{Certificate, Change, Config, Kind, Name, certificate::DEFAULT_HOST};

use super::hosts::Hosts;

/// Checks the certificates that a change puts.
pub(crate) fn check(before: &Config, after: &Config, change: &Change, violations: &mut Violations) {
    let now = Timestamp::now();
    for name in change.put_names(Kind::Certificate) {
        let Some(entry) = after.certificates.get(name) else {
            continue;
        };
        // A fresh chain from ACME or Kubernetes may begin a moment ahead of this node's clock.
        if entry.spec.acme.is_some() || name.belongs_to_controller() {
            continue;
        }
        let Ok(leaf) = CertificateInfo::from_chain(&entry.spec.chain) else {
            continue;
        };
        if leaf.is_valid_at(now) {
            continue;
        }
        let Some(displaced) = find_displaced(before, after, name, &entry.spec, now) else {
            continue;
        };

        let (fault, advice) = if leaf.not_after_s < now.as_secs() {
            ("has expired", "Use the renewed chain")
        } else {
            (
                "is not valid yet",
                "Wait until it is valid, or add it under a new name for the same hosts",
            )
        };
        violations.add(
            format!("certificates.{name}.chain"),
            format!("{fault}, and would displace the valid certificate {displaced}. {advice}"),
        );
    }
}

/// Returns the valid certificate whose chain or hosts the invalid certificate `name` takes over.
fn find_displaced<'c>(
    before: &'c Config,
    after: &Config,
    name: &'c Name,
    spec: &Certificate,
    now: Timestamp,
) -> Option<&'c Name> {
    let old = before.certificates.get(name);
    if old.is_some_and(|old| is_valid(&old.spec, now)) {
        return Some(name);
    }

    let hosts_before = Hosts::new(before);
    let hosts_after = Hosts::new(after);
    for host in spec.served_hosts() {
        // The default is rarely issued for a host that it does not name.
        let had_only_default = hosts_before.pattern_for(&host) == Some(DEFAULT_HOST);
        if had_only_default && host != DEFAULT_HOST {
            continue;
        }
        if find_valid(&hosts_after, &host, now).is_none()
            && let Some(displaced) = find_valid(&hosts_before, &host, now)
        {
            return Some(displaced);
        }
    }
    None
}

/// Returns a valid certificate that clients of this host can get.
fn find_valid<'c>(hosts: &Hosts<'c>, host: &str, now: Timestamp) -> Option<&'c Name> {
    hosts
        .candidates(host)
        .into_iter()
        .find(|candidate| is_valid(candidate.spec, now))
        .map(|candidate| candidate.name)
}

fn is_valid(spec: &Certificate, now: Timestamp) -> bool {
    CertificateInfo::from_chain(&spec.chain).is_ok_and(|leaf| leaf.is_valid_at(now))
}
