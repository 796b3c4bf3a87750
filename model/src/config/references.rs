//! Lists the objects that an object refers to.

use crate::{
    Certificate, Config, Consumer, Group, Kind, Name, Objects, Registry, Requirement, Route, Sink,
    Site, Sso, TcpRoute, Upstream, policy::Reference, text_or_secret,
};

impl Config {
    /// Returns the references of a readable object. A policy has none here, because only its type
    /// knows them.
    pub(crate) fn references(&self, kind: Kind, name: &Name) -> Vec<Reference> {
        match kind {
            Kind::Route => read(&self.routes, name, route_references),
            Kind::TcpRoute => read(&self.tcp_routes, name, tcp_route_references),
            Kind::Consumer => read(&self.consumers, name, consumer_references),
            Kind::Group => read(&self.groups, name, group_references),
            Kind::Upstream => read(&self.upstreams, name, upstream_references),
            Kind::Sink => read(&self.sinks, name, sink_references),
            Kind::Requirement => read(&self.requirements, name, requirement_references),
            Kind::Certificate => read(&self.certificates, name, certificate_references),
            Kind::Sso => read(&self.sso, name, sso_references),
            Kind::Registry => read(&self.registries, name, registry_references),
            Kind::Site => read(&self.sites, name, site_references),
            Kind::Key => match self.keys.get(name.as_str()) {
                Some(key) => vec![Reference::new("consumer", Kind::Consumer, &key.consumer)],
                None => Vec::new(),
            },
            Kind::Policy
            | Kind::Secret
            | Kind::KeyImport
            | Kind::Revocation
            | Kind::RotatingKey
            | Kind::Schema
            | Kind::RuleSet
            | Kind::AddressList
            | Kind::FloatingIp
            | Kind::Team => Vec::new(),
        }
    }
}

fn read<T: 'static>(
    objects: &Objects<T>,
    name: &Name,
    references: fn(&T) -> Vec<Reference>,
) -> Vec<Reference> {
    match objects.get(name) {
        Some(entry) => references(&entry.spec),
        None => Vec::new(),
    }
}

fn route_references(route: &Route) -> Vec<Reference> {
    let mut references = Reference::list("policies", Kind::Policy, &route.policies);
    if let Some(name) = &route.upstream {
        references.push(Reference::new("upstream", Kind::Upstream, name));
    }
    if let Some(name) = &route.site {
        references.push(Reference::new("site", Kind::Site, name));
    }
    if let Some(canary) = &route.canary {
        references.push(Reference::new(
            "canary.upstream",
            Kind::Upstream,
            &canary.upstream,
        ));
    }
    for (index, split) in route.upstreams.iter().enumerate() {
        if let Some(name) = &split.upstream {
            let field = format!("upstreams[{index}].upstream");
            references.push(Reference::new(field, Kind::Upstream, name));
        }
    }
    for (index, mirror) in route.mirror.iter().enumerate() {
        let field = format!("mirror[{index}].upstream");
        references.push(Reference::new(field, Kind::Upstream, &mirror.upstream));
    }

    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        let field = format!("compose.steps.{name}.policies");
        references.extend(Reference::list(&field, Kind::Policy, &step.policies));
        let field = format!("compose.steps.{name}.upstream");
        references.push(Reference::new(field, Kind::Upstream, &step.upstream));
    }

    references.extend(route.secret_references());
    references
}

fn tcp_route_references(route: &TcpRoute) -> Vec<Reference> {
    let mut references = Vec::new();
    if let Some(name) = &route.upstream {
        references.push(Reference::new("upstream", Kind::Upstream, name));
    }
    for (index, split) in route.upstreams.iter().enumerate() {
        let field = format!("upstreams[{index}].upstream");
        references.push(Reference::new(field, Kind::Upstream, &split.upstream));
    }
    references
}

fn upstream_references(upstream: &Upstream) -> Vec<Reference> {
    let mut references = Vec::new();
    if let Some(tls) = &upstream.tls
        && let Some(name) = &tls.certificate
    {
        references.push(Reference::new("tls.certificate", Kind::Certificate, name));
    }
    for (index, target) in upstream.targets.iter().enumerate() {
        if let Some(name) = &target.registry {
            let field = format!("targets[{index}].registry");
            references.push(Reference::new(field, Kind::Registry, name));
        }
    }
    references.extend(upstream.secret_references());
    references
}

/// Returns a registry's references. They don't include `gateway_api.uses`, which only grants
/// permissions, so its objects need not exist.
fn registry_references(registry: &Registry) -> Vec<Reference> {
    let mut references = Vec::new();
    if let Some(name) = &registry.kubeconfig {
        references.push(Reference::new("kubeconfig", Kind::Secret, name));
    }
    if let Some(name) = &registry.token {
        references.push(Reference::new("token", Kind::Secret, name));
    }
    references
}

fn certificate_references(certificate: &Certificate) -> Vec<Reference> {
    let Some(acme) = &certificate.acme else {
        return Vec::new();
    };

    let mut references = Vec::new();
    if let Some(account) = &acme.external_account {
        let field = "acme.external_account.secret";
        references.push(Reference::new(field, Kind::Secret, &account.secret));
    }
    if let Some(dns) = &acme.dns
        && let Some(secret) = &dns.secret
    {
        references.push(Reference::new("acme.dns.secret", Kind::Secret, secret));
    }
    references
}

fn site_references(site: &Site) -> Vec<Reference> {
    let names = site.staging.iter();
    Vec::from_iter(names.map(|name| Reference::new("staging", Kind::Site, name)))
}

fn consumer_references(consumer: &Consumer) -> Vec<Reference> {
    Reference::list("groups", Kind::Group, &consumer.groups)
}

fn group_references(group: &Group) -> Vec<Reference> {
    group
        .policies
        .keys()
        .map(|name| Reference::new(format!("policies.{name}"), Kind::Policy, name))
        .collect()
}

fn requirement_references(requirement: &Requirement) -> Vec<Reference> {
    Reference::list("policies", Kind::Policy, &requirement.policies)
}

fn sink_references(sink: &Sink) -> Vec<Reference> {
    let mut references = text_or_secret::references("headers", &sink.headers);
    if let Some(path) = sink.path.secret() {
        references.push(Reference::new("path.secret", Kind::Secret, &path.secret));
    }
    references.push(Reference::new("upstream", Kind::Upstream, &sink.upstream));
    references
}

fn sso_references(sso: &Sso) -> Vec<Reference> {
    if let Some(client) = &sso.client
        && let Some(secret) = &client.secret
    {
        return vec![Reference::new("client.secret", Kind::Secret, secret)];
    }
    Vec::new()
}
