//! Finds references to objects that do not exist.

use std::{borrow::Cow, collections::BTreeSet};

use super::Violations;
use crate::{
    Certificate, Change, Config, Consumer, Group, Kind, Name, Objects, Op, Policy, PolicyCatalog, Route,
    Sink, TcpRoute, Upstream, key::StoredKey, policy::Reference, sink::SinkHeader,
};

/// The references of an object: the path of the field, the kind and the name.
type References<'a> = Vec<(String, Kind, Cow<'a, Name>)>;

fn route_references(route: &Route) -> References<'_> {
    let policies = route
        .policies
        .iter()
        .enumerate()
        .map(|(at, name)| (format!("policies[{at}]"), Kind::Policy, Cow::Borrowed(name)));
    let one = route.upstream.iter().map(|name| ("upstream".to_owned(), Kind::Upstream, Cow::Borrowed(name)));
    let several = route.upstreams.iter().enumerate();
    let several = several.map(|(at, weighted)| {
        (format!("upstreams[{at}].upstream"), Kind::Upstream, Cow::Borrowed(&weighted.upstream))
    });
    let copies = route.mirror.iter().enumerate();
    let copies = copies.map(|(at, mirror)| {
        (format!("mirror[{at}].upstream"), Kind::Upstream, Cow::Borrowed(&mirror.upstream))
    });
    let steps = route.compose.iter().flat_map(|compose| &compose.steps);
    let steps = steps.flat_map(|(name, step)| {
        let place = format!("compose.steps.{name}");
        let policies = step.policies.iter().enumerate();
        let upstream = (format!("{place}.upstream"), Kind::Upstream, Cow::Borrowed(&step.upstream));
        policies
            .map(move |(at, name)| (format!("{place}.policies[{at}]"), Kind::Policy, Cow::Borrowed(name)))
            .chain([upstream])
    });
    policies.chain(one).chain(several).chain(copies).chain(steps).collect()
}

fn tcp_route_references(route: &TcpRoute) -> References<'_> {
    let one = route.upstream.iter().map(|name| ("upstream".to_owned(), Kind::Upstream, Cow::Borrowed(name)));
    let several = route.upstreams.iter().enumerate();
    let several = several.map(|(at, weighted)| {
        (format!("upstreams[{at}].upstream"), Kind::Upstream, Cow::Borrowed(&weighted.upstream))
    });
    one.chain(several).collect()
}

fn upstream_references(upstream: &Upstream) -> References<'_> {
    let certificate = upstream.tls.iter().filter_map(|tls| tls.certificate.as_ref());
    let certificate =
        certificate.map(|name| ("tls.certificate".to_owned(), Kind::Certificate, Cow::Borrowed(name)));
    let secret = upstream.token.iter().map(|token| &token.client.secret);
    let secret = secret.map(|name| ("token.client.secret".to_owned(), Kind::Secret, Cow::Borrowed(name)));
    certificate.chain(secret).collect()
}

fn certificate_references(certificate: &Certificate) -> References<'_> {
    let accounts = certificate.acme.iter().flat_map(|acme| &acme.external_account);
    let place = "acme.external_account.secret";
    accounts.map(|account| (place.to_owned(), Kind::Secret, Cow::Borrowed(&account.secret))).collect()
}

fn consumer_references(consumer: &Consumer) -> References<'_> {
    consumer
        .groups
        .iter()
        .enumerate()
        .map(|(at, name)| (format!("groups[{at}]"), Kind::Group, Cow::Borrowed(name)))
        .collect()
}

fn group_references(group: &Group) -> References<'_> {
    group
        .policies
        .keys()
        .map(|name| (format!("policies.{name}"), Kind::Policy, Cow::Borrowed(name)))
        .collect()
}

fn sink_references(sink: &Sink) -> References<'_> {
    let secrets = sink.headers.iter().filter_map(|(header, value)| match value {
        SinkHeader::Secret { secret } => {
            Some((format!("headers.{header}.secret"), Kind::Secret, Cow::Borrowed(secret)))
        }
        SinkHeader::Text(_) => None,
    });
    secrets.chain([("upstream".to_owned(), Kind::Upstream, Cow::Borrowed(&sink.upstream))]).collect()
}

fn key_references(key: &StoredKey) -> References<'_> {
    vec![("consumer".to_owned(), Kind::Consumer, Cow::Borrowed(&key.consumer))]
}

/// Returns the references of a policy. If its settings can't be parsed, any text in them may be a
/// name, so each of the `suspects` counts whose name occurs there.
fn policy_references<'a>(
    policy: &Policy,
    catalog: &dyn PolicyCatalog,
    suspects: &BTreeSet<(Kind, Name)>,
) -> References<'a> {
    let references = catalog.references(policy).unwrap_or_else(|| {
        let find = |(kind, name): &(Kind, Name)| {
            Some(Reference::new(policy.field_with(name.as_str())?, *kind, name))
        };
        suspects.iter().filter_map(find).collect()
    });
    references.into_iter().map(|Reference { field, kind, name }| (field, kind, Cow::Owned(name))).collect()
}

/// Returns the kinds of objects that can refer to objects of this kind.
fn referring_kinds(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::Upstream => &[Kind::Route, Kind::TcpRoute, Kind::Policy, Kind::Sink],
        Kind::Policy => &[Kind::Route, Kind::Group, Kind::Policy],
        Kind::Group => &[Kind::Consumer, Kind::Policy],
        Kind::Consumer => &[Kind::Key, Kind::Policy],
        Kind::Certificate => &[Kind::Upstream],
        Kind::Secret => &[Kind::Policy, Kind::Upstream, Kind::Sink, Kind::Certificate],
        Kind::Schema | Kind::RuleSet => &[Kind::Policy],
        Kind::Route | Kind::Key | Kind::TcpRoute | Kind::Revocation | Kind::RotatingKey | Kind::Sink => &[],
    }
}

/// Calls `each` with the references of all objects of a kind, or of the object with this name.
fn each_reference<'a>(
    config: &'a Config,
    kind: Kind,
    name: Option<&Name>,
    of_policy: &dyn Fn(&'a Policy) -> References<'a>,
    mut each: impl FnMut(&Name, References<'a>),
) {
    fn of<'a, T: 'static>(
        map: &'a Objects<T>,
        name: Option<&Name>,
        references: impl Fn(&'a T) -> References<'a>,
        each: &mut dyn FnMut(&Name, References<'a>),
    ) {
        match name {
            Some(name) => {
                let entry = map.get_key_value(name);
                entry.into_iter().for_each(|(name, entry)| each(name, references(&entry.spec)));
            }
            None => map.iter().for_each(|(name, entry)| each(name, references(&entry.spec))),
        }
    }
    match kind {
        Kind::Route => of(&config.routes, name, route_references, &mut each),
        Kind::TcpRoute => of(&config.tcp_routes, name, tcp_route_references, &mut each),
        Kind::Consumer => of(&config.consumers, name, consumer_references, &mut each),
        Kind::Group => of(&config.groups, name, group_references, &mut each),
        Kind::Key => {
            let visit = |key: &'a StoredKey| each(&key.name(), key_references(key));
            match name {
                Some(name) => config.keys.get(name.as_str()).into_iter().for_each(visit),
                None => config.keys.iter().for_each(visit),
            }
        }
        Kind::Upstream => of(&config.upstreams, name, upstream_references, &mut each),
        Kind::Policy => of(&config.policies, name, of_policy, &mut each),
        Kind::Sink => of(&config.sinks, name, sink_references, &mut each),
        Kind::Certificate => of(&config.certificates, name, certificate_references, &mut each),
        Kind::Secret | Kind::Revocation | Kind::RotatingKey | Kind::Schema | Kind::RuleSet => {}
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
    each_reference(config, kind, Some(name), &of_policy, |_, references| {
        targets.extend(references.into_iter().map(|(_, kind, name)| (kind, name.into_owned())));
    });
    targets
}

/// Says that an object does not exist, and how to create it if that is not obvious.
fn missing(kind: Kind, name: &Name) -> String {
    match kind {
        Kind::Secret => format!("there is no secret {name}: store it with `gwctl secret set {name}`"),
        Kind::Schema => format!("there is no schema {name}: store it with `gwctl schema set {name} -f FILE`"),
        Kind::RuleSet => {
            format!("there is no rule set {name}: store it with `gwctl rule-set set {name} -f FILE`")
        }
        kind => format!("there is no {kind} {name}"),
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
            Op::Put { kind, name, .. } => drop(put.insert((*kind, name))),
            Op::Delete { kind, name } => drop(deleted.insert((*kind, name.clone()))),
            Op::SetCreated { .. } => {}
        }
    }
    deleted.retain(|(kind, name)| after.get(*kind, name).is_none());
    let of_policy = |policy: &Policy| policy_references(policy, catalog, &deleted);
    for (kind, name) in &put {
        each_reference(after, *kind, Some(name), &of_policy, |name, references| {
            for (place, of, target) in references {
                if after.get(of, &target).is_none() {
                    violations.set_object(*kind, name);
                    violations.add(place, missing(of, &target));
                }
            }
        });
    }
    // Existing objects can only have a dangling reference if something was deleted. Only then are
    // all objects checked that could have one.
    let referring: BTreeSet<Kind> =
        deleted.iter().flat_map(|(kind, _)| referring_kinds(*kind)).copied().collect();
    for kind in referring {
        each_reference(after, kind, None, &of_policy, |name, references| {
            if put.contains(&(kind, name)) {
                return;
            }
            for (place, of, target) in references {
                if deleted.contains(&(of, target.clone().into_owned())) {
                    violations.set_object(of, &target);
                    violations.add(
                        "",
                        format!(
                            "is still used by {}.{name}.{place}: remove the reference first, or in the same change",
                            kind.plural()
                        ),
                    );
                }
            }
        });
    }
}
