//! Orders and renews certificates from ACME authorities, such as Let's Encrypt (RFC 8555).
//!
//! Only the leader places orders. This file schedules them, and `order.rs` talks to the authority.
//! Authorities have strict rate limits, so every failure must be followed by a backoff.

mod account;
mod client;
mod order;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use base::clock;
use gateway::CertificateInfo;
use instant_acme::ChallengeType;
use model::{Acme, Certificate, Kind, Name, Op, Revision, document};
use raft::{Edit, Expect, Role};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use tokio::sync::watch;

use self::{account::Accounts, order::Issued};
pub(crate) use self::{account::deactivate_accounts, order::add_responders};
use crate::cluster::member::{Member, Membership};

/// The author of new certificates in the audit log.
const AUTHOR: &str = "acme";
/// How often the certificates are checked, besides changes of the config.
const INTERVAL: Duration = Duration::from_secs(5);
/// The backoff after each failure. Let's Encrypt allows five failed checks of a host in an hour.
const BACKOFF: [Duration; 4] =
    [Duration::from_secs(5), Duration::from_secs(60), Duration::from_secs(600), Duration::from_secs(3_600)];
/// How long the cluster may take to store a certificate.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// The lifetime of the placeholder certificate that is served until the real one is issued.
const PROVISIONAL_S: u64 = 3 * 86_400;
/// The common name of the provisional certificate.
const PROVISIONAL_NAME: &str = "not issued yet";

/// Why the last order of each certificate has failed. Only the leader has entries.
#[derive(Debug, Default)]
pub(crate) struct FailedOrders(Mutex<BTreeMap<Name, String>>);

impl FailedOrders {
    /// Returns the certificates with their errors.
    pub(crate) fn list(&self) -> BTreeMap<Name, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn replace(&self, attempts: &BTreeMap<Name, Attempts>) {
        let errors = attempts.iter().filter_map(|(name, made)| Some((name.clone(), made.error.clone()?)));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = errors.collect();
    }
}

/// The retry state for one combination of hosts and authority.
struct Attempts {
    hosts: Vec<String>,
    acme: Acme,
    failures: usize,
    error: Option<String>,
    next_at: Instant,
    /// A certificate that the cluster could not store yet, for example because the config is
    /// frozen.
    unstored: Option<Issued>,
}

impl Attempts {
    fn new(spec: &Certificate, acme: &Acme) -> Self {
        let (hosts, acme) = (spec.hosts.clone(), acme.clone());
        Self { hosts, acme, failures: 0, error: None, next_at: Instant::now(), unstored: None }
    }

    /// False if an admin has changed the hosts or ACME settings since, which resets the backoff.
    fn is_for(&self, spec: &Certificate) -> bool {
        self.hosts == spec.hosts && spec.acme.as_ref() == Some(&self.acme)
    }

    /// Orders the certificate, unless an earlier attempt already obtained it, and stores it.
    async fn attempt(&mut self, member: &Member, accounts: &mut Accounts, name: &Name) -> anyhow::Result<()> {
        // Alternate the challenge type, because one of the two ports may be blocked.
        let kind =
            if self.failures.is_multiple_of(2) { ChallengeType::Http01 } else { ChallengeType::TlsAlpn01 };
        let issued = match self.unstored.take() {
            Some(issued) => issued,
            None => order::order(member, accounts, &self.hosts, &self.acme, kind).await?,
        };
        let config = member.consensus.config().borrow().clone();
        let Some(entry) = config.certificates.get(name).filter(|entry| self.is_for(&entry.spec)) else {
            return Ok(());
        };
        let Issued { chain, key, account } = issued.clone();
        let spec = Certificate { chain, key, acme_account: Some(account), ..Certificate::clone(&entry.spec) };
        let doc = document::canonical(&serde_json::to_value(&spec)?);
        let edit = Edit {
            ops: vec![Op::Put { kind: Kind::Certificate, name: name.clone(), doc }],
            expect: vec![Expect {
                kind: Kind::Certificate,
                name: name.clone(),
                changed: Some(entry.changed),
            }],
            author: AUTHOR.to_owned(),
            ..Edit::default()
        };
        if let Err(error) = member.consensus.change(edit, STORE_TIMEOUT).await {
            self.unstored = (!is_due(&spec, clock::unix_s())).then_some(issued);
            return Err(error).context("store the certificate");
        }
        if is_due(&spec, clock::unix_s()) {
            bail!(
                "the new certificate lacks a host, or must be renewed already: check the clock of the node"
            );
        }
        tracing::info!(certificate = %name, authority = self.acme.directory, "the authority has issued a certificate");
        Ok(())
    }

    fn fail(&mut self, name: &Name, error: &anyhow::Error) {
        let (error, backoff) = (format!("{error:#}"), BACKOFF[self.failures.min(BACKOFF.len() - 1)]);
        tracing::warn!(
            certificate = %name, authority = self.acme.directory, error,
            "got no certificate; trying again in {}", model::duration::format(backoff)
        );
        (self.error, self.next_at) = (Some(error), Instant::now() + backoff);
        self.failures += 1;
    }
}

/// Orders certificates while this node is the leader. `installed` is the revision that it serves.
pub(crate) async fn order_and_renew(
    membership: Membership,
    mut installed: watch::Receiver<Revision>,
    failed: Arc<FailedOrders>,
) {
    let (mut attempts, mut accounts) = (BTreeMap::new(), Accounts::default());
    loop {
        match &*membership.read().await {
            Some(member) if member.consensus.status().role == Role::Leader => {
                order_due(&failed, member, &mut accounts, &mut attempts).await;
            }
            _ => failed.replace(&BTreeMap::new()),
        }
        // A config change may require a new order. The channel closes when the node drains.
        if matches!(tokio::time::timeout(INTERVAL, installed.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

async fn order_due(
    failed: &FailedOrders,
    member: &Member,
    accounts: &mut Accounts,
    attempts: &mut BTreeMap<Name, Attempts>,
) {
    let config = member.consensus.config().borrow().clone();
    attempts.retain(|name, made| {
        let entry = config.certificates.get(name);
        entry.is_some_and(|entry| made.is_for(&entry.spec) && is_due(&entry.spec, clock::unix_s()))
    });
    failed.replace(attempts);
    for (name, entry) in &config.certificates {
        let Some(acme) = entry.spec.acme.as_ref().filter(|_| is_due(&entry.spec, clock::unix_s())) else {
            continue;
        };
        let made = attempts.entry(name.clone()).or_insert_with(|| Attempts::new(&entry.spec, acme));
        if Instant::now() < made.next_at || member.consensus.status().role != Role::Leader {
            continue;
        }
        match made.attempt(member, accounts, name).await {
            Ok(()) => drop(attempts.remove(name)),
            Err(error) => made.fail(name, &error),
        }
        failed.replace(attempts);
    }
}

/// True if a certificate must be ordered: there is none yet, it lacks a host, it is from another
/// authority, or two thirds of its lifetime have passed.
fn is_due(spec: &Certificate, now_s: u64) -> bool {
    let Ok(leaf) = CertificateInfo::from_chain(&spec.chain) else { return true };
    let is_named = |host: &String| leaf.hosts.iter().any(|name| name.eq_ignore_ascii_case(host));
    let accounts = spec.acme_account.as_ref().zip(spec.acme.as_ref());
    let lifetime_s = leaf.not_after_s.saturating_sub(leaf.not_before_s);
    is_provisional(&leaf)
        || !spec.hosts.iter().all(is_named)
        || accounts.is_some_and(|(account, acme)| !account::is_at(account, acme))
        || leaf.not_after_s.saturating_sub(now_s) < lifetime_s / 3
}

/// True for a certificate that [`provisional`] has made.
pub(crate) fn is_provisional(leaf: &CertificateInfo) -> bool {
    leaf.subject.contains(PROVISIONAL_NAME)
}

/// Returns a placeholder certificate and key for these hosts, to serve until the real one is
/// issued.
///
/// # Errors
/// If a host is not valid.
pub(crate) fn provisional(hosts: &[String]) -> anyhow::Result<(String, String)> {
    let mut params = CertificateParams::new(hosts)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, PROVISIONAL_NAME);
    params.distinguished_name = name;
    let now = std::time::SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + Duration::from_secs(PROVISIONAL_S)).into();
    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A certificate with an account at `https://ca.example`.
    fn certificate(chain: &str, hosts: &[&str], directory: &str) -> Certificate {
        let account = json!({"directory": "https://ca.example"}).to_string();
        let acme = json!({"directory": directory});
        let spec = json!({"chain": chain, "key": "", "hosts": hosts, "acme": acme, "acme_account": account});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn certificates_are_ordered_once_and_renewed_in_time() {
        let (chain, _) = provisional(&["a.example".to_owned()]).unwrap();
        assert!(is_due(&certificate(&chain, &["a.example"], "https://ca.example"), 0));
        let hosts = ["b.example".to_owned(), "a.example".to_owned()];
        let chain = rcgen::generate_simple_self_signed(hosts).unwrap().cert.pem();
        let info = CertificateInfo::from_chain(&chain).unwrap();
        let renewal_s = info.not_after_s - (info.not_after_s - info.not_before_s) / 3;
        for (hosts, directory, now_s, expected) in [
            (&["a.example", "b.example"][..], "https://ca.example", renewal_s - 1, false),
            (&["a.example", "b.example"][..], "https://ca.example", renewal_s + 1, true),
            // Authorities drop repeated hosts, and some add hosts.
            (&["a.example", "a.example"][..], "https://ca.example", renewal_s - 1, false),
            (&["a.example", "c.example"][..], "https://ca.example", renewal_s - 1, true),
            (&["a.example"][..], "https://other.example", renewal_s - 1, true),
        ] {
            let spec = certificate(&chain, hosts, directory);
            assert_eq!(is_due(&spec, now_s), expected, "{hosts:?} {directory} {now_s}");
        }
    }
}
