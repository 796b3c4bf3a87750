//! Checks changes of certificates, so that mTLS ends only when somebody ends it (ADR 0018).

mod hosts;
mod mtls;
#[cfg(test)]
mod tests;

use gateway_core::{
    support::violations::Violations,
    tls::{certificate, client::find_lost_crl, tickets::Tickets},
};
use model::{Change, Config, Kind, Op, certificate::ClientAuth};
use policy::Catalog;

pub(super) use self::mtls::wider_routes;
use crate::plan::{affected::Affected, route::PolicyKinds};

/// Checks the certificates that a change of the config `before` puts, and its effects on mTLS.
pub(super) fn check(before: &Config, affected: &Affected<'_>, change: &Change, violations: &mut Violations) {
    let after = affected.kinds.config;
    let known = violations.len();
    // While these are alive, their revocation lists are not parsed again.
    let mut compiled = Vec::new();
    for name in change.put_names(Kind::Certificate) {
        let Some(entry) = after.certificates.get(name) else { continue };
        match certificate::compile(name, &entry.spec, &Tickets::off()) {
            Ok(served) => compiled.push(served),
            Err(more) => violations.extend(more),
        }
    }
    if violations.len() > known {
        return;
    }

    violations.extend(mtls::review(before, affected, &change.ops).refusals);
    check_revocation_lists(before, after, violations);
}

/// Refuses a change that undoes revocations, unless it explicitly removes the lists. The lists of all
/// certificates apply to each client, so any certificate can take a list over.
fn check_revocation_lists(before: &Config, after: &Config, violations: &mut Violations) {
    for diff in before.certificates.diff(&after.certificates) {
        let name = diff.name();
        let old = before.certificates.get(name).and_then(|entry| entry.spec.client.as_ref());
        let Some(old) = old.filter(|old| !old.crl.is_empty()) else { continue };
        let new = after.certificates.get(name).and_then(|entry| entry.spec.client.as_ref());
        if new.is_some_and(|new| new.crl.is_empty() || new == old) {
            continue;
        }

        let remaining: Vec<&ClientAuth> =
            after.certificates.values().filter_map(|entry| entry.spec.client.as_ref()).collect();
        let Some(lost) = find_lost_crl(old, &remaining) else { continue };
        let advice = match new {
            Some(_) => "Put the current lists of all CAs into one file",
            None => "First give the list to another certificate that trusts this CA",
        };
        let message = format!(
            "would undo revocations: the list of {} would be missing, or older than the stored one. \
             {advice}. To drop the stored lists: gwctl certificate set {name} --no-client-crl",
            lost.issuer
        );
        violations.add(format!("certificates.{name}.client.crl"), message);
    }
}

/// Returns the warnings about the certificates that `ops` change in the config `before`.
pub fn certificate_warnings(catalog: &Catalog, before: &Config, ops: &[Op]) -> Vec<String> {
    if !changes_own_certificate(ops) {
        return Vec::new();
    }

    let after = before.with_ops(ops);
    let affected = Affected::new(PolicyKinds { catalog, config: &after }, &[], None);
    mtls::review(before, &affected, ops).warnings
}

/// True if the operations put or delete a certificate that is not from Kubernetes.
fn changes_own_certificate(ops: &[Op]) -> bool {
    ops.iter().map(Op::target).any(|(kind, name)| kind == Kind::Certificate && !name.belongs_to_controller())
}
