//! Checks changes of certificates, so that mTLS ends only when somebody ends it (ADR 0018).

mod hosts;
mod mtls;
#[cfg(test)]
mod tests;

use gateway_core::{
    support::violations::Violations,
    tls::{certificate, tickets::Tickets},
};
use model::{Change, Config, Kind, Op};
use policy::Catalog;

pub(super) use self::mtls::wider_routes;
use crate::plan::{affected::Affected, route::PolicyKinds};

/// Checks the certificates that a change of the config `before` puts, and its effects on mTLS.
pub(super) fn check(before: &Config, affected: &Affected<'_>, change: &Change, violations: &mut Violations) {
    let after = affected.kinds.config;
    let known = violations.len();
    for name in change.put_names(Kind::Certificate) {
        let Some(entry) = after.certificates.get(name) else { continue };
        if let Err(more) = certificate::compile(name, &entry.spec, &Tickets::off()) {
            violations.extend(more);
        }
    }
    if violations.len() > known {
        return;
    }

    violations.extend(mtls::review(before, affected, &change.ops).refusals);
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
