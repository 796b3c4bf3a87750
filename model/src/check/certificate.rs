//! Validates certificates, except for their X.509 content, which the data plane checks.

use super::{Violations, text};
use crate::{Acme, Certificate};

const HOSTS_MAX: usize = 1_000;
/// The maximum number of hosts in a certificate of Let's Encrypt.
const ACME_HOSTS_MAX: usize = 100;

fn check_acme(certificate: &Certificate, acme: &Acme, violations: &mut Violations) {
    if certificate.hosts.is_empty() || certificate.hosts.len() > ACME_HOSTS_MAX {
        violations.add("hosts", format!("must have 1 to {ACME_HOSTS_MAX} hosts for an authority"));
    }
    if let Some(at) = certificate.hosts.iter().position(|host| host.starts_with('*')) {
        let message = "authorities check wildcards only by DNS: get such a certificate with another tool";
        violations.add(format!("hosts[{at}]"), message);
    }
    if !acme.directory.starts_with("https://") {
        violations.add("acme.directory", "must begin with https://");
    }
}

pub(super) fn check(certificate: &Certificate, violations: &mut Violations) {
    let client = certificate.client.as_ref().map(|client| ("client.ca", &client.ca));
    let own = [("chain", &certificate.chain), ("key", &certificate.key.0)];
    for (location, pem) in own.into_iter().chain(client) {
        if !pem.contains("-----BEGIN ") {
            violations.add(location, "is not in PEM format: a line -----BEGIN …----- is missing");
        }
    }
    if let Some(acme) = &certificate.acme {
        check_acme(certificate, acme, violations);
    }
    if certificate.hosts.len() > HOSTS_MAX {
        violations.add(
            "hosts",
            format!("has {} hosts, but at most {HOSTS_MAX} are allowed", certificate.hosts.len()),
        );
    }
    for (at, host) in certificate.hosts.iter().enumerate() {
        if let Err(error) = text::check_host_pattern(host) {
            violations.add(format!("hosts[{at}]"), error);
        } else if host.parse::<std::net::Ipv4Addr>().is_ok() || host.starts_with('[') {
            violations.add(
                format!("hosts[{at}]"),
                "is an IP address, but clients only request certificates by name: use default: true instead",
            );
        }
    }
}
