//! Checks changes of certificates, so that mTLS is never turned off as a side effect
//! (docs/design/http.md#certificates). Also warns about chains that clients may refuse.
//!
//! The check reads the hosts from the config, so that the leader need not load every private key. A
//! test makes sure that it chooses certificates as the data plane does.

pub(crate) mod hosts;
mod mtls;
pub(crate) mod self_signed;
#[cfg(test)]
mod tests;
pub(crate) mod validity;

use base::clock::Timestamp;
use gateway_core::{
    support::violations::Violations,
    tls::{certificate, chain::ChainInfo, client::find_lost_crl, strict, tickets::Tickets},
};
use gateway_routes::route::PolicyKinds;
use model::{
    Certificate, Change, Config, Kind, Name, Op,
    certificate::{ClientAuth, DEFAULT_HOST},
    objects::Diff,
};
use policy::Catalog;

pub(crate) use self::mtls::has_mtls;
use crate::affected::Affected;

/// Checks the certificates that a change of the config `before` puts, and its effects on mTLS.
pub(crate) fn check(
    before: &Config,
    affected: &Affected<'_>,
    change: &Change,
    violations: &mut Violations,
) {
    let after = affected.kinds.config;
    let earlier_violations = violations.len();
    // Parsed CRLs are shared while a compiled certificate holds them. Keeping the certificates
    // until the end saves the checks below from parsing the CRLs again.
    let mut compiled = Vec::new();
    for name in change.put_names(Kind::Certificate) {
        let Some(entry) = after.certificates.get(name) else {
            continue;
        };
        match certificate::compile(name, &entry.spec, &Tickets::off()) {
            Ok(certificate) => {
                let stored = before.certificates.get(name).map(|old| &*old.spec);
                violations.extend(strict::find_tolerated(&certificate, &entry.spec, stored));
                compiled.push(certificate);
            }
            Err(more) => violations.extend(more),
        }
    }

    if violations.len() > earlier_violations {
        return;
    }

    violations.extend(mtls::review(before, affected, &change.ops).refusals);
    check_revocation_lists(before, after, violations);
}

/// Refuses a change that undoes revocations, unless it explicitly removes the lists. The lists of
/// all certificates apply to each client, so any certificate can take a list over.
fn check_revocation_lists(before: &Config, after: &Config, violations: &mut Violations) {
    for diff in before.certificates.diff(&after.certificates) {
        let name = diff.name();
        let Some(old) = client_auth(before, name).filter(|old| !old.crl.is_empty()) else {
            continue;
        };

        let new = client_auth(after, name);
        // An empty `crl` is the explicit removal.
        if new.is_some_and(|new| new.crl.is_empty() || new == old) {
            continue;
        }

        let remaining: Vec<&ClientAuth> = after
            .certificates
            .values()
            .filter_map(|entry| entry.spec.client.as_ref())
            .collect();
        let Some(lost) = find_lost_crl(old, &remaining) else {
            continue;
        };

        let advice = match new {
            Some(_) => "Put the current lists of all CAs into one file",
            None => "First give the list to another certificate that trusts this CA",
        };
        let message = format!(
            "would undo revocations: the list of {} would be missing, or older than the stored \
             one. {advice}. To drop the stored lists: gwctl certificate set {name} \
             --no-client-crl",
            lost.issuer
        );
        violations.add(format!("certificates.{name}.client.crl"), message);
    }
}

fn client_auth<'c>(config: &'c Config, certificate: &Name) -> Option<&'c ClientAuth> {
    config.certificates.get(certificate)?.spec.client.as_ref()
}

/// Returns the warnings about the certificates that `ops` change in the config `before`.
pub fn certificate_warnings(catalog: &Catalog, before: &Config, ops: &[Op]) -> Vec<String> {
    if !changes_user_certificate(ops) {
        return Vec::new();
    }

    let after = before.with_ops(ops);
    let affected = Affected::new(PolicyKinds::new(catalog, &after), &[], None);
    let mut warnings = mtls::review(before, &affected, ops).warnings;

    let now = Timestamp::now();
    for diff in before.certificates.diff(&after.certificates) {
        let Diff::Put(name, old, new) = diff else {
            continue;
        };
        let becomes_default = new.spec.default && old.is_none_or(|old| !old.spec.default);
        if becomes_default && let Some(other) = find_default(before) {
            warnings.push(format!(
                "certificate {other} is a default too: clients get only one of them"
            ));
        }

        let Some(chain) = ChainInfo::read(&new.spec) else {
            continue;
        };
        let replaced = old
            .map(|old| &*old.spec)
            .or_else(|| find_predecessor(before, &new.spec));
        let old_chain = replaced.and_then(ChainInfo::read);
        let risk = chain.find_risk(old_chain.as_ref(), now).map(str::to_owned);
        if let Some(reason) = risk.or_else(|| chain.find_fault(&new.spec.hosts, now)) {
            warnings.push(format!("clients may refuse certificate {name}: {reason}"));
        }
    }
    warnings
}

/// Returns a default certificate that is not from Kubernetes.
fn find_default(config: &Config) -> Option<&Name> {
    config.certificate_hosts.certificates(DEFAULT_HOST).first()
}

/// Returns a certificate that shares a host with `new`, as before a renewal under a new name.
fn find_predecessor<'c>(config: &'c Config, new: &Certificate) -> Option<&'c Certificate> {
    let certificates = hosts::Hosts::new(config);
    new.served_hosts()
        .iter()
        .find_map(|host| Some(certificates.with_pattern(host).first()?.spec))
}

/// True if the operations put or delete a certificate that is not from Kubernetes.
fn changes_user_certificate(ops: &[Op]) -> bool {
    ops.iter()
        .map(Op::target)
        .any(|(kind, name)| kind == Kind::Certificate && !name.belongs_to_controller())
}
