//! Refuses requests to port 443 without TLS. Such a target almost always expects TLS, and would get
//! the first request in the clear, with its credentials.
//!
//! A TCP route forwards the client's own TLS connection, so its upstream needs no `tls`.
//!
//! Also refuses a registry that would send its credentials to another machine without TLS.
//!
//! If a registry or a lease gives port 443, this check can't know it. An upstream with a secret
//! header or a `token` then fails with `wrong_protocol` instead.

use std::collections::BTreeSet;

use super::{Violations, references};
use crate::{Change, Config, Kind, Name, Op, PolicyCatalog, Upstream, kubeconfig};

pub(super) const HTTPS_PORT: u16 = 443;
/// The usual name of that port in a Service of Kubernetes. Only the registry knows its number.
const HTTPS_PORT_NAME: &str = "https";
const ADVICE: &str = "write tls: {}, or https:// in --to. If the target really expects no TLS, set \
                      plaintext: true";

/// Checks the upstreams that a change puts, and the upstreams that its other objects begin to use.
/// Also checks registries.
pub(super) fn check(
    before: &Config,
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    check_registries(after, change, violations);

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
                    "upstream {upstream} has a target with the port of HTTPS, but no tls: in that \
                     upstream, {ADVICE}"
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

/// Returns the first address or Service with the port of HTTPS, if the upstream has neither `tls`
/// nor `plaintext`.
fn https_target_without_tls(upstream: &Upstream) -> Option<&str> {
    if upstream.tls.is_some() || upstream.plaintext {
        return None;
    }
    upstream.targets.iter().find_map(|target| {
        if target.port.as_deref() == Some(HTTPS_PORT_NAME) {
            return target.service.as_deref();
        }
        let address = target.address.as_deref()?;
        let (_, port) = address.rsplit_once(':')?;
        (port.parse::<u16>() == Ok(HTTPS_PORT)).then_some(address)
    })
}

/// Checks the registries that a change puts, and those whose kubeconfig it puts.
fn check_registries(after: &Config, change: &Change, violations: &mut Violations) {
    let put_registries: BTreeSet<&Name> = change.put_names(Kind::Registry).collect();
    let put_secrets: BTreeSet<&Name> = change.put_names(Kind::Secret).collect();
    for (name, entry) in &after.registries {
        let registry = &entry.spec;
        let secret = registry.kubeconfig.as_ref();
        let is_written = put_registries.contains(name)
            || secret.is_some_and(|secret| put_secrets.contains(secret));
        if !is_written || registry.plaintext {
            continue;
        }

        let agent = registry.token.as_ref().and(registry.address.as_deref());
        let agent = agent.and_then(|address| address.parse::<http::Uri>().ok());
        let server = secret
            .and_then(|secret| after.secrets.get(secret))
            .and_then(|stored| kubeconfig::server_with_user(&stored.spec.value.0));
        for (field, url) in [("address", agent), ("kubeconfig", server)] {
            if url.as_ref().is_some_and(is_remote_without_tls) {
                violations.set_object(Kind::Registry, name);
                violations.add(
                    field,
                    "would send credentials to another machine in the clear: use https://. If the \
                     network is trusted, set plaintext: true",
                );
            }
        }
    }
}

fn is_remote_without_tls(url: &http::Uri) -> bool {
    url.scheme_str() == Some("http") && !url.host().is_some_and(base::address::is_loopback)
}
