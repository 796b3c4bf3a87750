//! Finds references to objects that do not exist.

use std::collections::BTreeSet;

use super::Violations;
use crate::{
    Certificate, Change, Config, Consumer, Group, Kind, Name, Objects, Op, Policy, PolicyCatalog,
    Registry, Requirement, Route, Sink, Sso, TcpRoute, Upstream, key::StoredKey, policy::Reference,
    suggest, text_or_secret,
};

/// The maximum number of missing objects in a change for which a similar name is searched.
const SUGGESTIONS_MAX: usize = 10;

fn route_references(route: &Route) -> Vec<Reference> {
    let mut references = Reference::list("policies", Kind::Policy, &route.policies);
    references.extend(
        route
            .upstream
            .iter()
            .map(|name| Reference::new("upstream", Kind::Upstream, name)),
    );
    if let Some(canary) = &route.canary {
        references.push(Reference::new(
            "canary.upstream",
            Kind::Upstream,
            &canary.upstream,
        ));
    }
    for (at, split) in route.upstreams.iter().enumerate() {
        let reference =
            |name| Reference::new(format!("upstreams[{at}].upstream"), Kind::Upstream, name);
        references.extend(split.upstream.as_ref().map(reference));
    }
    references.extend(upstream_list(
        "mirror",
        route.mirror.iter().map(|mirror| &mirror.upstream),
    ));
    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        let location = format!("compose.steps.{name}");
        references.extend(Reference::list(
            &format!("{location}.policies"),
            Kind::Policy,
            &step.policies,
        ));
        references.push(Reference::new(
            format!("{location}.upstream"),
            Kind::Upstream,
            &step.upstream,
        ));
    }
    references.extend(route.secret_references());
    references
}

fn tcp_route_references(route: &TcpRoute) -> Vec<Reference> {
    let one = route
        .upstream
        .iter()
        .map(|name| Reference::new("upstream", Kind::Upstream, name));
    one.chain(upstream_list(
        "upstreams",
        route.upstreams.iter().map(|split| &split.upstream),
    ))
    .collect()
}

/// Returns the references of a list whose items have the field `upstream`.
fn upstream_list<'a>(list: &str, names: impl Iterator<Item = &'a Name>) -> Vec<Reference> {
    let reference =
        |(at, name)| Reference::new(format!("{list}[{at}].upstream"), Kind::Upstream, name);
    names.enumerate().map(reference).collect()
}

fn upstream_references(upstream: &Upstream) -> Vec<Reference> {
    let certificate = upstream
        .tls
        .iter()
        .filter_map(|tls| tls.certificate.as_ref());
    let certificate =
        certificate.map(|name| Reference::new("tls.certificate", Kind::Certificate, name));
    let registries = upstream
        .targets
        .iter()
        .enumerate()
        .filter_map(|(at, target)| {
            let name = target.registry.as_ref()?;
            Some(Reference::new(
                format!("targets[{at}].registry"),
                Kind::Registry,
                name,
            ))
        });
    certificate
        .chain(registries)
        .chain(upstream.secret_references())
        .collect()
}

/// The objects in `gateway_api.uses` are only permitted, so they need not exist.
fn registry_references(registry: &Registry) -> Vec<Reference> {
    let kubeconfig = registry
        .kubeconfig
        .iter()
        .map(|name| Reference::new("kubeconfig", Kind::Secret, name));
    kubeconfig
        .chain(
            registry
                .token
                .iter()
                .map(|name| Reference::new("token", Kind::Secret, name)),
        )
        .collect()
}

fn certificate_references(certificate: &Certificate) -> Vec<Reference> {
    let accounts = certificate
        .acme
        .iter()
        .flat_map(|acme| &acme.external_account);
    let field = "acme.external_account.secret";
    let accounts = accounts.map(|account| Reference::new(field, Kind::Secret, &account.secret));
    let dns = certificate
        .acme
        .iter()
        .filter_map(|acme| acme.dns.as_ref()?.secret.as_ref());
    accounts
        .chain(dns.map(|secret| Reference::new("acme.dns.secret", Kind::Secret, secret)))
        .collect()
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
    let secrets = text_or_secret::references("headers", &sink.headers).into_iter();
    let path = sink
        .path
        .secret()
        .map(|path| Reference::new("path.secret", Kind::Secret, &path.secret));
    secrets
        .chain(path)
        .chain([Reference::new("upstream", Kind::Upstream, &sink.upstream)])
        .collect()
}

fn sso_references(sso: &Sso) -> Vec<Reference> {
    let secret = sso
        .client
        .iter()
        .filter_map(|client| client.secret.as_ref());
    secret
        .map(|name| Reference::new("client.secret", Kind::Secret, name))
        .collect()
}

/// Returns a policy's references. If its settings can't be parsed, any of the `suspects` whose name
/// occurs in them counts as referenced.
fn policy_references(
    policy: &Policy,
    catalog: &dyn PolicyCatalog,
    suspects: &BTreeSet<(Kind, Name)>,
) -> Vec<Reference> {
    catalog.references(policy).unwrap_or_else(|| {
        let find = |(kind, name): &(Kind, Name)| {
            Some(Reference::new(
                policy.field_with(name.as_str())?,
                *kind,
                name,
            ))
        };
        suspects.iter().filter_map(find).collect()
    })
}

/// Returns the kinds of objects that can refer to objects of this kind.
fn referring_kinds(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::Upstream => &[Kind::Route, Kind::TcpRoute, Kind::Policy, Kind::Sink],
        Kind::Policy => &[Kind::Route, Kind::Group, Kind::Policy, Kind::Requirement],
        Kind::Group => &[Kind::Consumer, Kind::Policy],
        Kind::Consumer => &[Kind::Key, Kind::Policy],
        Kind::Certificate | Kind::Registry => &[Kind::Upstream],
        Kind::Secret => &[
            Kind::Route,
            Kind::Policy,
            Kind::Upstream,
            Kind::Sink,
            Kind::Certificate,
            Kind::Sso,
            Kind::Registry,
        ],
        Kind::Schema | Kind::RuleSet => &[Kind::Policy],
        Kind::Route
        | Kind::Key
        | Kind::TcpRoute
        | Kind::Revocation
        | Kind::RotatingKey
        | Kind::Sink
        | Kind::Requirement
        | Kind::FloatingIp
        | Kind::Sso => &[],
    }
}

/// Calls `each` with the references of all objects of a kind, or of the object with this name.
fn for_each_reference(
    config: &Config,
    kind: Kind,
    name: Option<&Name>,
    of_policy: &dyn Fn(&Policy) -> Vec<Reference>,
    mut each: impl FnMut(&Name, Vec<Reference>),
) {
    fn of<T: 'static>(
        map: &Objects<T>,
        name: Option<&Name>,
        references: impl Fn(&T) -> Vec<Reference>,
        each: &mut dyn FnMut(&Name, Vec<Reference>),
    ) {
        match name {
            Some(name) => map
                .get(name)
                .into_iter()
                .for_each(|entry| each(name, references(&entry.spec))),
            None => map
                .iter()
                .for_each(|(name, entry)| each(name, references(&entry.spec))),
        }
    }
    match kind {
        Kind::Route => of(&config.routes, name, route_references, &mut each),
        Kind::TcpRoute => of(&config.tcp_routes, name, tcp_route_references, &mut each),
        Kind::Consumer => of(&config.consumers, name, consumer_references, &mut each),
        Kind::Group => of(&config.groups, name, group_references, &mut each),
        Kind::Key => {
            let visit = |key: &StoredKey| {
                each(
                    &key.name(),
                    vec![Reference::new("consumer", Kind::Consumer, &key.consumer)],
                )
            };
            match name {
                Some(name) => config.keys.get(name.as_str()).into_iter().for_each(visit),
                None => config.keys.iter().for_each(visit),
            }
        }
        Kind::Upstream => of(&config.upstreams, name, upstream_references, &mut each),
        Kind::Policy => of(&config.policies, name, of_policy, &mut each),
        Kind::Sink => of(&config.sinks, name, sink_references, &mut each),
        Kind::Requirement => of(
            &config.requirements,
            name,
            requirement_references,
            &mut each,
        ),
        Kind::Certificate => of(
            &config.certificates,
            name,
            certificate_references,
            &mut each,
        ),
        Kind::Sso => of(&config.sso, name, sso_references, &mut each),
        Kind::Registry => of(&config.registries, name, registry_references, &mut each),
        Kind::Secret
        | Kind::Revocation
        | Kind::RotatingKey
        | Kind::Schema
        | Kind::RuleSet
        | Kind::FloatingIp => {}
    }
}

/// Returns the objects that an object refers to.
pub(crate) fn references_of(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
) -> Vec<(Kind, Name)> {
    let mut targets = Vec::new();
    let of_policy = |policy: &Policy| policy_references(policy, catalog, &BTreeSet::new());
    for_each_reference(config, kind, Some(name), &of_policy, |_, references| {
        targets.extend(
            references
                .into_iter()
                .map(|target| (target.kind, target.name)),
        );
    });
    targets
}

/// Returns the references to objects that documents can't contain, such as secrets. Each `field` is
/// the whole path, such as `policies.hooks.secrets[0]`.
pub fn outside_references(config: &Config, catalog: &dyn PolicyCatalog) -> Vec<Reference> {
    let mut found = Vec::new();
    let of_policy = |policy: &Policy| policy_references(policy, catalog, &BTreeSet::new());
    for kind in Kind::ALL {
        for_each_reference(config, kind, None, &of_policy, |name, references| {
            for reference in references
                .into_iter()
                .filter(|reference| !reference.kind.is_in_documents())
            {
                let field = format!("{}.{name}.{}", kind.plural(), reference.field);
                found.push(Reference { field, ..reference });
            }
        });
    }
    found
}

/// Returns the upstreams that sinks use, and no other object.
pub fn upstreams_only_for_sinks(config: &Config, catalog: &dyn PolicyCatalog) -> BTreeSet<Name> {
    let mut upstreams: BTreeSet<Name> = config
        .sinks
        .values()
        .map(|sink| sink.spec.upstream.clone())
        .collect();
    if upstreams.is_empty() {
        return upstreams;
    }

    let suspects: BTreeSet<(Kind, Name)> = upstreams
        .iter()
        .map(|name| (Kind::Upstream, name.clone()))
        .collect();
    let of_policy = |policy: &Policy| policy_references(policy, catalog, &suspects);
    for kind in referring_kinds(Kind::Upstream)
        .iter()
        .filter(|kind| **kind != Kind::Sink)
    {
        for_each_reference(config, *kind, None, &of_policy, |_, references| {
            for reference in references
                .iter()
                .filter(|reference| reference.kind == Kind::Upstream)
            {
                upstreams.remove(&reference.name);
            }
        });
    }
    upstreams
}

/// Formats the error for a missing object, with a hint on how to create it or with a similar name
/// from `config`.
fn missing_object_message(kind: Kind, name: &Name, config: Option<&Config>) -> String {
    match kind {
        // A UUID is probably the secret itself, such as a token of Consul, and this message is
        // logged.
        Kind::Secret if name.as_str().split('-').map(str::len).eq([8, 4, 4, 4, 12]) => {
            "must be the name of a secret, not its value: store the value with `gwctl secret set \
             NAME`"
                .to_owned()
        }
        Kind::Secret => {
            format!("there is no secret {name}: store it with `gwctl secret set {name}`")
        }
        Kind::Schema => {
            format!("there is no schema {name}: store it with `gwctl schema set {name} -f FILE`")
        }
        Kind::RuleSet => {
            format!(
                "there is no rule set {name}: store it with `gwctl rule-set set {name} -f FILE`"
            )
        }
        kind => match config {
            Some(config) => suggest::unknown_object(config, kind, name),
            None => format!("there is no {kind} {name}"),
        },
    }
}

pub(super) fn check(
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let mut put = BTreeSet::new();
    let mut deleted = BTreeSet::new();
    for op in &change.ops {
        match op {
            Op::Put { kind, name, .. } => {
                put.insert((*kind, name));
            }
            Op::Delete { kind, name } => {
                deleted.insert((*kind, name.clone()));
            }
            Op::SetCreated { .. } => {}
        }
    }

    deleted.retain(|(kind, name)| after.get(*kind, name).is_none());
    let of_policy = |policy: &Policy| policy_references(policy, catalog, &deleted);
    let mut missing = 0;
    for (kind, name) in &put {
        for_each_reference(after, *kind, Some(name), &of_policy, |name, references| {
            for Reference {
                field,
                kind: of,
                name: target,
                ..
            } in references
            {
                if let Err(message) = super::ownership::check_reference(name, &target) {
                    violations.set_object(*kind, name);
                    violations.add(field, message);
                } else if after.get(of, &target).is_none() {
                    violations.set_object(*kind, name);
                    missing += 1;
                    let config = (missing <= SUGGESTIONS_MAX).then_some(after);
                    violations.add(field, missing_object_message(of, &target, config));
                }
            }
        });
    }

    // Only a deletion can leave an existing object with a dangling reference, so the full scan is
    // skipped otherwise.
    let referring: BTreeSet<Kind> = deleted
        .iter()
        .flat_map(|(kind, _)| referring_kinds(*kind))
        .copied()
        .collect();
    let mut with_controller = BTreeSet::new();
    for kind in referring {
        for_each_reference(after, kind, None, &of_policy, |name, references| {
            if put.contains(&(kind, name)) {
                return;
            }
            for Reference {
                field,
                kind: of,
                name: target,
                ..
            } in references
            {
                if deleted.contains(&(of, target.clone())) {
                    // One violation stands for all upstreams of a controller.
                    let is_controller = of == Kind::Registry && name.belongs_to_controller();
                    if is_controller && !with_controller.insert(target.clone()) {
                        continue;
                    }
                    violations.set_object(of, &target);

                    let user = format!("{}.{name}.{field}", kind.plural());
                    let advice = match kind {
                        // Documents have no keys.
                        Kind::Key => format!("first run `gwctl key revoke --consumer {target}`"),
                        _ if is_controller => {
                            format!("first run `gwctl registry set {target} --remove gateway_api`")
                        }
                        _ if name.belongs_to_controller() => {
                            "first remove it from the registry's `gateway_api.uses`, or from the \
                             route in Kubernetes"
                                .to_owned()
                        }
                        _ => "remove the reference first, or in the same change".to_owned(),
                    };
                    violations.add("", format!("is still used by {user}: {advice}"));
                }
            }
        });
    }
}
