//! Validates certificates, except for their X.509 content, which the data plane checks.

use super::{Violations, text};
use crate::{Acme, AcmeDns, Certificate, certificate::CRL_TEXT_BYTES_MAX};

/// The maximum number of hosts in a certificate of Let's Encrypt.
const ACME_HOSTS_MAX: usize = 100;

fn check_acme(certificate: &Certificate, acme: &Acme, violations: &mut Violations) {
    if certificate.hosts.is_empty() || certificate.hosts.len() > ACME_HOSTS_MAX {
        violations.add(
            "hosts",
            format!("must have 1 to {ACME_HOSTS_MAX} hosts for an authority"),
        );
    }
    if let Some(dns) = &acme.dns {
        check_dns(dns, violations);
    } else if let Some(at) = certificate
        .hosts
        .iter()
        .position(|host| host.starts_with('*'))
    {
        let message = "authorities check wildcards only by DNS: set acme.dns (--acme-dns-server \
                       or --acme-dns-webhook)";
        violations.add(format!("hosts[{at}]"), message);
    }
    if !acme.directory.starts_with("https://") {
        violations.add("acme.directory", "must begin with https://");
    }
}

fn check_dns(dns: &AcmeDns, violations: &mut Violations) {
    match (&dns.server, &dns.webhook) {
        (Some(server), None) => {
            if !server.contains(':') || text::check_address(server).is_err() {
                violations.add("acme.dns.server", "must be host:port, as 10.0.0.53:53");
            }
            let is_name = |key: &str| {
                text::check_host(&key.trim_end_matches('.').to_ascii_lowercase()).is_ok()
            };
            if !dns.key.as_deref().is_some_and(is_name) {
                violations.add(
                    "acme.dns.key",
                    "must be the name of the TSIG key at the server, as acme",
                );
            }
            if dns.secret.is_none() {
                violations.add(
                    "acme.dns.secret",
                    "must name the secret that contains the TSIG key",
                );
            }
        }
        (None, Some(url)) => {
            let has_host = url
                .parse::<http::Uri>()
                .is_ok_and(|uri| uri.host().is_some_and(|host| !host.is_empty()));
            let has_scheme = url.starts_with("https://") || url.starts_with("http://");
            if !has_host || !has_scheme || url.contains(['@', '?', '#']) {
                let message =
                    "must be a URL without credentials or a query, as https://dns.example/hook";
                violations.add("acme.dns.webhook", message);
            }
            for (field, is_set) in [
                ("key", dns.key.is_some()),
                ("algorithm", dns.algorithm.is_some()),
            ] {
                if is_set {
                    violations.add(
                        format!("acme.dns.{field}"),
                        "applies only to server, not to webhook",
                    );
                }
            }
        }
        _ => {
            violations.add("acme.dns", "must have either server or webhook");
        }
    }
}

pub(super) fn check(certificate: &Certificate, violations: &mut Violations) {
    let client = certificate
        .client
        .as_ref()
        .map(|client| ("client.ca", &client.ca));
    let own = [("chain", &certificate.chain), ("key", &certificate.key.0)];
    for (location, pem) in own.into_iter().chain(client) {
        if !pem.contains("-----BEGIN ") {
            violations.add(
                location,
                "is not in PEM format: a line -----BEGIN …----- is missing",
            );
        }
    }

    if certificate
        .client
        .as_ref()
        .is_some_and(|client| client.crl.len() > CRL_TEXT_BYTES_MAX)
    {
        let most = CRL_TEXT_BYTES_MAX >> 20;
        violations.add(
            "client.crl",
            format!("may have at most {most} MiB: leave out expired certificates"),
        );
    }

    if let Some(acme) = &certificate.acme {
        check_acme(certificate, acme, violations);
    }
    for (at, host) in certificate.hosts.iter().enumerate() {
        if let Err(error) = text::check_host_pattern(host) {
            violations.add(format!("hosts[{at}]"), error);
        } else if host.parse::<std::net::Ipv4Addr>().is_ok() || host.starts_with('[') {
            violations.add(
                format!("hosts[{at}]"),
                "is an IP address, but clients only request certificates by name: use default: \
                 true instead",
            );
        }
    }
}
