//! The commands that store certificates and turn on their renewal.

use std::{collections::HashMap, net::IpAddr};

use model::{Kind, certificate::HOSTS_MAX};

use super::{Output, divide};
use crate::{SourcePosition, host, text};

/// The folders in which ACME clients keep certificates, without a leading dot.
const ACME_FOLDERS: [&str; 6] = [
    "letsencrypt",
    "certbot",
    "acme.sh",
    "acme",
    "dehydrated",
    "lego",
];
/// The maximum number of hosts in a certificate of Let's Encrypt.
const ACME_HOSTS_MAX: usize = 100;

/// Top-level domains for which no public authority issues certificates.
const PRIVATE_DOMAINS: &str = "arpa consul corp home internal intranet invalid lan local \
    localdomain localhost private svc test";

/// True if a public CA can issue a certificate for this host name.
fn is_public(name: &str) -> bool {
    let Some((_, top_level_domain)) = name.rsplit_once('.') else {
        return false;
    };
    let is_private = PRIVATE_DOMAINS
        .split(' ')
        .any(|domain| domain == top_level_domain);
    !is_private && !is_ip_address(name)
}

fn is_ip_address(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok()
}

/// A certificate of the old gateway.
#[derive(Debug, Clone)]
pub(super) struct Certificate {
    preferred_name: String,
    /// The path of the chain file. Empty if the certificate must be ordered with ACME.
    chain: String,
    /// The `gwctl certificate set` options for its files, with a leading space. Empty like `chain`.
    files: String,
    /// True if it came from an ACME authority.
    is_acme: bool,
    hosts: Vec<String>,
    position: SourcePosition,
}

impl Output {
    /// Adds a certificate whose files are on the machine of the old gateway. If several servers use
    /// the same files, the certificate gets the hosts of all. `chain` and `key` are paths.
    /// `options` has further options for `gwctl certificate set`, each with a leading space.
    pub(crate) fn add_certificate(
        &mut self,
        preferred_name: &str,
        chain: &str,
        key: &str,
        options: &str,
        hosts: &[String],
        position: &SourcePosition,
    ) {
        if chain.contains('$') {
            let text = format!(
                "`{chain}` has variables: add each certificate with `gwctl certificate \
                 add{options}`"
            );
            return self.report_step(position, text);
        }

        let files = format!(
            " --chain {} --key {}{options}",
            text::shell(chain),
            text::shell(key)
        );
        if let Some(existing) = self.find_or_reserve(vec![files.clone()]) {
            existing.hosts.extend_from_slice(hosts);
            return;
        }

        let is_acme = chain
            .split('/')
            .any(|folder| ACME_FOLDERS.contains(&folder.trim_start_matches('.')));
        self.certificates.push(Certificate {
            preferred_name: preferred_name.to_owned(),
            chain: chain.to_owned(),
            files,
            is_acme,
            hosts: hosts.to_vec(),
            position: position.clone(),
        });
    }

    /// Adds a certificate that the old gateway ordered by itself.
    pub(crate) fn order_certificate(&mut self, hosts: &[String], position: &SourcePosition) {
        // Wildcards need a DNS-01 challenge, which the user must set up. Order them separately, so
        // that the other hosts don't depend on that.
        let (wildcards, exact): (Vec<String>, Vec<String>) =
            hosts.iter().cloned().partition(|host| host.contains('*'));
        let groups = [
            divide(&exact, ACME_HOSTS_MAX),
            divide(&wildcards, ACME_HOSTS_MAX),
        ];
        for group in groups.into_iter().flatten() {
            // Without any hosts, keep one empty certificate, so that it is reported.
            if group.is_empty() && !hosts.is_empty() {
                continue;
            }
            if self.find_or_reserve(group.to_vec()).is_none() {
                self.certificates.push(Certificate {
                    preferred_name: group.first().cloned().unwrap_or_default(),
                    chain: String::new(),
                    files: String::new(),
                    is_acme: true,
                    hosts: group.to_vec(),
                    position: position.clone(),
                });
            }
        }
    }

    /// Returns the certificate with this key. If there is none, the next added one gets the key.
    fn find_or_reserve(&mut self, key: Vec<String>) -> Option<&mut Certificate> {
        let next = self.certificates.len();
        let index = *self.certificate_indexes.entry(key).or_insert(next);
        self.certificates.get_mut(index)
    }

    /// True if the script uploads a certificate.
    pub(crate) fn has_certificate_files(&self) -> bool {
        self.certificates
            .iter()
            .any(|certificate| !certificate.files.is_empty())
    }

    /// Reports a certificate that is only copied.
    pub(crate) fn report_no_renewal(&mut self, position: &SourcePosition) {
        let text = "nothing renews this certificate in the cluster. Run `gwctl certificate set \
                    NAME` with `--acme --host HOST`, or with `--chain` and `--key` after each \
                    renewal";
        self.report_step(position, text);
    }

    /// Limits certificates to the hosts of their servers, if they share their files but not their
    /// options. Otherwise each would serve all names in the file. A certificate with too many hosts
    /// becomes several.
    fn separate_shared_files(&mut self) {
        let mut counts = HashMap::<String, usize>::new();
        for certificate in &self.certificates {
            *counts.entry(certificate.chain.clone()).or_default() += 1;
        }
        for mut certificate in std::mem::take(&mut self.certificates) {
            if certificate.chain.is_empty() || counts[&certificate.chain] == 1 {
                self.certificates.push(certificate);
                continue;
            }

            let mut hosts = std::mem::take(&mut certificate.hosts);
            text::remove_repeats(&mut hosts);
            for hosts in divide(&hosts, HOSTS_MAX) {
                let mut part = certificate.clone();
                part.hosts = hosts.to_vec();
                for name in hosts {
                    if host::is_valid(name) && !is_ip_address(name) {
                        part.files
                            .push_str(&format!(" --host {}", text::shell(name)));
                    }
                }
                self.certificates.push(part);
            }
        }
    }

    /// Adds the commands for all certificates to the script.
    pub(super) fn write_certificates(&mut self) {
        self.separate_shared_files();
        for certificate in std::mem::take(&mut self.certificates) {
            self.write_certificate(certificate);
        }
    }

    /// Adds the commands that upload a certificate and turn on ACME. If the script can't turn on
    /// the renewal, reports what the user must do instead.
    fn write_certificate(&mut self, certificate: Certificate) {
        let Certificate {
            preferred_name,
            files,
            is_acme,
            mut hosts,
            position,
            ..
        } = certificate;
        let name = self.reserve_certificate_name(&preferred_name);
        hosts.retain(|name| host::is_valid(name));
        hosts.sort();
        hosts.dedup();
        for host in hosts.extract_if(.., |host| is_acme && !is_public(host)) {
            let text = format!(
                "`{host}` is not a public name, so ACME leaves it out. Give it its own certificate"
            );
            self.report_step(&position, text);
        }

        let host_options: String = hosts
            .iter()
            .map(|host| format!(" --host {}", text::shell(host)))
            .collect();
        let version_option = if self.requires_tls13 {
            " --min-version 1.3"
        } else {
            ""
        };
        let add_command = format!("gwctl certificate add {name}{version_option}");
        let set_command = format!("gwctl certificate set {name}{version_option}");
        let mut commands = Vec::new();
        if !files.is_empty() {
            commands.push(format!("{set_command}{files}"));
        }

        let has_wildcard = host_options.contains('*');
        let can_use_acme = is_acme && !hosts.is_empty() && hosts.len() <= ACME_HOSTS_MAX;
        if !can_use_acme {
            self.report_no_renewal(&position);
        } else if has_wildcard {
            let command = if files.is_empty() {
                add_command
            } else {
                set_command
            };
            let text = format!(
                "nothing renews this certificate, because wildcards need DNS-01. Run \
                 `{command} --acme{host_options}` with `--acme-dns-server` or `--acme-dns-webhook`"
            );
            self.report_step(&position, text);
        } else {
            // `set` needs an existing certificate, and `add` fails if the script runs again.
            let create = if files.is_empty() {
                format!("{add_command} --acme{host_options} || ")
            } else {
                String::new()
            };
            commands.push(format!("{create}{set_command} --acme{host_options}"));
            let renew = format!("gwctl certificate renew {name}");
            commands.push(format!("echo 'After the DNS change, run: {renew}'"));
            let text = format!(
                "the script turns on ACME (Let's Encrypt). After the DNS change, run `{renew}`"
            );
            self.report_step(&position, text);
        }

        if !commands.is_empty() {
            self.script.push(commands.join("\n"));
        }
    }

    /// Reserves a unique name for a certificate of the script. The empty object that holds the name
    /// is not written to the document.
    pub(crate) fn reserve_certificate_name(&mut self, preferred_name: &str) -> String {
        self.add(
            Kind::Certificate,
            preferred_name,
            serde_json::Value::Null,
            Vec::new(),
        )
    }
}
