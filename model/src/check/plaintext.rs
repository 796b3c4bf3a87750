//! Refuses requests to port 443 without TLS. Such a target almost always expects TLS, and would get
//! the first request in the clear, with its credentials.
//!
//! A TCP route forwards the client's own TLS connection, so its upstream needs no `tls`.

use std::collections::BTreeSet;

use super::{Violations, references};
use crate::{Change, Config, Kind, Name, Op, PolicyCatalog, Upstream};

const HTTPS_PORT: u16 = 443;
const ADVICE: &str = "write tls: {}, or https:// in --to. If the target really expects no TLS, set \
                      plaintext: true";

/// Checks the upstreams that a change puts, and the upstreams that its other objects begin to use.
pub(super) fn check(
    before: &Config,
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let put_upstreams: BTreeSet<&Name> = change.put_names(Kind::Upstream).collect();
    for (kind, name) in change.ops.iter().map(Op::target) {
        // The Gateway API decides whether the objects of a controller use TLS.
        if name.belongs_to_controller() {
            continue;
        }
        if kind == Kind::Upstream {
            check_upstream(after, name, catalog, violations);
        }
        if !matches!(kind, Kind::Route | Kind::Policy | Kind::Sink) {
            continue;
        }

        for reference in references::find(after, kind, name, catalog) {
            let upstream = &reference.name;
            if reference.kind == Kind::Upstream
                && !put_upstreams.contains(upstream)
                && let Some(entry) = after.upstreams.get(upstream)
                && https_target_without_tls(&entry.spec).is_some()
                && !references::references_of(before, kind, name, catalog)
                    .contains(&(Kind::Upstream, upstream.clone()))
            {
                let message = format!(
                    "upstream {upstream} has a target with port 443, but no tls: in that upstream, \
                     {ADVICE}"
                );
                violations.set_object(kind, name);
                violations.add(&reference.field, message);
            }
        }
    }
}

fn check_upstream(
    after: &Config,
    name: &Name,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let Some(entry) = after.upstreams.get(name) else {
        return;
    };
    let Some(address) = https_target_without_tls(&entry.spec) else {
        return;
    };

    // Health checks send the credentials of any upstream.
    let may_have_credentials = !entry.spec.headers.is_empty() || entry.spec.token.is_some();
    let is_only_for_tcp =
        references::kinds_using(after, name, catalog) == BTreeSet::from([Kind::TcpRoute]);
    if may_have_credentials || !is_only_for_tcp {
        let message = format!("is missing, but {address} has the port of HTTPS: {ADVICE}");
        violations.set_object(Kind::Upstream, name);
        violations.add("tls", message);
    }
}

/// Returns the first address with port 443, if the upstream has neither `tls` nor `plaintext`.
fn https_target_without_tls(upstream: &Upstream) -> Option<&str> {
    if upstream.tls.is_some() || upstream.plaintext {
        return None;
    }
    upstream
        .targets
        .iter()
        .filter_map(|target| target.address.as_deref())
        .find(|address| {
            let port = address
                .rsplit_once(':')
                .map(|(_, port)| port.parse::<u16>());
            port == Some(Ok(HTTPS_PORT))
        })
}
