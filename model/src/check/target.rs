//! Validates the entries of an upstream's `targets`, also against their registries.

use std::collections::BTreeSet;

use base::cidr::Cidr;
use http::Uri;

use super::{Violations, registry, text};
use crate::{Change, Config, Kind, Name, Registry, registry::RegistryKind, upstream::Target};

/// Checks the rules that don't depend on a registry.
pub(super) fn check(targets: &[Target], violations: &mut Violations) {
    let mut seen = BTreeSet::new();
    for (index, target) in targets.iter().enumerate() {
        let Some(source) = check_source(index, target, violations) else {
            continue;
        };

        let prefix = format!("targets[{index}].");
        if target.registry.is_none() {
            let fields = [
                ("service", target.service.is_some()),
                ("port", target.port.is_some()),
                ("tags", !target.tags.is_empty()),
            ];
            violations.refuse_fields(
                &prefix,
                &fields,
                "is only for a target with registry: remove it",
            );
        }

        if !seen.insert((source, target.label())) {
            let message = match source {
                "registered" => "occurs twice: write all networks in one target".to_owned(),
                _ => format!("{:?} occurs twice", target.label()),
            };
            violations.add(format_args!("{prefix}{source}"), message);
        }
    }
}

/// Checks the field from which a target gets its addresses, and returns the field's name. Returns
/// `None` unless there is exactly one such field.
fn check_source(
    index: usize,
    target: &Target,
    violations: &mut Violations,
) -> Option<&'static str> {
    let prefix = format!("targets[{index}].");
    match (&target.address, &target.registry, &target.registered[..]) {
        (Some(address), None, []) => {
            let checked =
                text::check_address(address).map_err(|error| url_error(address).unwrap_or(error));
            violations.report(format_args!("{prefix}address"), checked);
            let message = "is only for a target with registry or registered: remove it";
            violations.refuse_fields(&prefix, &[("hold", target.hold.is_some())], message);
            Some("address")
        }
        (None, Some(_), []) if target.service.is_some() => Some("service"),
        (None, Some(_), []) => {
            let message = "is missing: write NAMESPACE/NAME for Kubernetes, or the name in Consul";
            violations.add(format_args!("{prefix}service"), message);
            None
        }
        (None, None, networks) if !networks.is_empty() => {
            for (position, network) in networks.iter().enumerate() {
                let parsed = network.parse::<Cidr>().map_err(|error| error.to_string());
                violations.report(format_args!("{prefix}registered[{position}]"), parsed);
            }
            Some("registered")
        }
        _ => {
            let message = "needs exactly one of address, registry and registered";
            violations.add(format_args!("targets[{index}]"), message);
            None
        }
    }
}

/// Returns the error for an HTTP URL in `address`, with the fields to write instead.
fn url_error(address: &str) -> Option<String> {
    let url: Uri = address.parse().ok()?;
    let host = url.host()?;
    let (default_port, has_tls) = match url.scheme_str()? {
        "http" => (80, false),
        "https" => (443, true),
        _ => return None,
    };
    let port = url.port_u16().unwrap_or(default_port);

    let mut message = format!("is a URL, but must be host:port: write \"{host}:{port}\"");
    if has_tls {
        message.push_str(", and give the upstream tls: {}");
        if !text::is_ip_address(host) {
            message.push_str(&format!(" and headers: {{host: {host}}}"));
        }
    }
    if url.path() != "/" {
        message.push_str(". The path belongs in request.path of the route");
    }
    Some(message)
}

/// Checks targets against their registries, if the change writes the upstream or the registry.
pub(super) fn check_services(after: &Config, change: &Change, violations: &mut Violations) {
    let mut names: BTreeSet<&Name> = change.put_names(Kind::Upstream).collect();
    for registry in change.put_names(Kind::Registry) {
        // A controller removes its upstreams that no longer fit, but only after this change.
        let users = after.users_of(Kind::Upstream, Kind::Registry, registry);
        names.extend(users.filter(|name| !name.belongs_to_controller()));
    }

    for name in names {
        let Some(entry) = after.upstreams.get(name) else {
            continue;
        };
        for (index, target) in entry.spec.targets.iter().enumerate() {
            if let Some(registry_name) = &target.registry
                && let Some(registry) = after.registries.get(registry_name)
            {
                let prefix = format!("targets[{index}].");
                violations.set_object(Kind::Upstream, name);
                check_service(name, &prefix, target, &registry.spec, violations);
            }
        }
    }
}

/// Checks a target of `upstream` against its registry `spec`. `prefix` is the target's location.
fn check_service(
    upstream: &Name,
    prefix: &str,
    target: &Target,
    spec: &Registry,
    violations: &mut Violations,
) {
    let Some(registry_name) = &target.registry else {
        return;
    };
    let Some(service) = &target.service else {
        return;
    };

    let location = format!("{prefix}service");
    match spec.kind {
        RegistryKind::Kubernetes => {
            violations.report(
                location,
                registry::check_kubernetes_service(registry_name, spec, service),
            );

            let message = format!(
                "is only for Consul, but the registry {registry_name} has the type kubernetes"
            );
            violations.refuse_fields(prefix, &[("tags", !target.tags.is_empty())], &message);

            let Some(port) = &target.port else { return };
            // A port may have the name "8080". A controller has read that name from the Service,
            // but a person probably means the number.
            let is_number = port.bytes().all(|byte| byte.is_ascii_digit());
            if !registry::is_label(port) || (is_number && !upstream.belongs_to_controller()) {
                let message = format!("{port:?} is not a port name: {}", Target::PORT_ADVICE);
                violations.add(format_args!("{prefix}port"), message);
            }
        }
        RegistryKind::Consul => {
            // The name becomes a segment of a URL's path.
            let is_plain = service
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b'/');
            if !is_plain || service.starts_with('.') {
                violations.add(
                    location,
                    format!("{service:?} is not a service in Consul: write one as billing"),
                );
            }
            let message = format!(
                "is only for Kubernetes, but the registry {registry_name} has the type consul"
            );
            violations.refuse_fields(prefix, &[("port", target.port.is_some())], &message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_url_shows_the_fields_to_write() {
        for (url, advice) in [
            ("http://a.example", "write \"a.example:80\""),
            ("http://a:81/v1", "in request.path of the route"),
            ("https://10.0.0.1/", "and give the upstream tls: {}"),
            (
                "https://pay.example",
                "write \"pay.example:443\", and give the upstream tls: {} and headers: {host: \
                 pay.example}",
            ),
        ] {
            let error = url_error(url).unwrap();
            assert!(error.ends_with(advice), "{error}");
        }
        assert_eq!(url_error("a.example:0"), None);
    }
}
