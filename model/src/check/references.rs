//! Finds references to objects that do not exist.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::Violations;
use crate::{
    Certificate, Change, Config, Consumer, Group, Kind, Name, Objects, Op, Policy, PolicyCatalog,
    Registry, Requirement, Route, Sink, Site, Sso, TcpRoute, Upstream, Visibility, key::StoredKey,
    policy::Reference, suggest, text_or_secret,
};

/// The maximum number of missing objects in a change for which a similar name is searched.
const SUGGESTIONS_MAX: usize = 10;
/// The maximum number of references to a deleted object that its error names.
const USES_SHOWN_MAX: usize = 3;
/// The lengths of the groups of digits in a UUID.
const UUID_GROUP_LENGTHS: [usize; 5] = [8, 4, 4, 4, 12];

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

fn key_references(key: &StoredKey) -> Vec<Reference> {
    vec![Reference::new("consumer", Kind::Consumer, &key.consumer)]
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

/// Returns a policy's references. If its settings can't be parsed, any of the `candidates` whose
/// name occurs in them counts as referenced.
fn policy_references(
    policy: &Policy,
    catalog: &dyn PolicyCatalog,
    candidates: &BTreeSet<(Kind, Name)>,
) -> Vec<Reference> {
    if let Some(references) = catalog.references(policy) {
        return references;
    }

    let mut references = Vec::new();
    for (kind, name) in candidates {
        if let Some(field) = policy.field_with(name.as_str()) {
            references.push(Reference::new(field, *kind, name));
        }
    }
    references
}

/// Returns the references that an unreadable object may have: each of its texts counts as the name
/// of an object. A readable object has none here.
pub(super) fn guess(config: &Config, kind: Kind, name: &Name) -> Vec<Reference> {
    let Some(object) = config.unreadable.get(&(kind, name.clone())) else {
        return Vec::new();
    };
    let fields: Map<String, Value> = serde_json::from_slice(&object.stored.doc).unwrap_or_default();
    let can_be_named = |target: &Kind| referring_kinds(*target).contains(&kind);

    let mut references = Vec::new();
    for (field, value) in fields {
        let json = value.to_string();
        for named in json.split('"').filter_map(|text| Name::new(text).ok()) {
            let targets = Kind::ALL.into_iter().filter(can_be_named);
            references.extend(targets.map(|target| Reference::new(&field, target, &named)));
        }
    }
    references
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
        Kind::Schema | Kind::RuleSet | Kind::AddressList => &[Kind::Policy],
        Kind::Site => &[Kind::Route, Kind::Site],
        Kind::Route
        | Kind::Key
        | Kind::KeyImport
        | Kind::TcpRoute
        | Kind::Revocation
        | Kind::RotatingKey
        | Kind::Sink
        | Kind::Requirement
        | Kind::FloatingIp
        | Kind::Sso
        | Kind::Team => &[],
    }
}

/// Calls `visit` with the references of all objects of a kind, or of the object with this name.
/// The references of a policy depend on its type, so the caller provides `references_of_policy`.
fn for_each_reference(
    config: &Config,
    kind: Kind,
    name: Option<&Name>,
    references_of_policy: &dyn Fn(&Policy) -> Vec<Reference>,
    mut visit: impl FnMut(&Name, Vec<Reference>),
) {
    let visit = &mut visit;
    match kind {
        Kind::Route => scan(&config.routes, name, route_references, visit),
        Kind::TcpRoute => scan(&config.tcp_routes, name, tcp_route_references, visit),
        Kind::Consumer => scan(&config.consumers, name, consumer_references, visit),
        Kind::Group => scan(&config.groups, name, group_references, visit),
        Kind::Key => scan_keys(config, name, visit),
        Kind::Upstream => scan(&config.upstreams, name, upstream_references, visit),
        Kind::Policy => scan(&config.policies, name, references_of_policy, visit),
        Kind::Sink => scan(&config.sinks, name, sink_references, visit),
        Kind::Requirement => scan(&config.requirements, name, requirement_references, visit),
        Kind::Certificate => scan(&config.certificates, name, certificate_references, visit),
        Kind::Sso => scan(&config.sso, name, sso_references, visit),
        Kind::Registry => scan(&config.registries, name, registry_references, visit),
        Kind::Site => scan(&config.sites, name, site_references, visit),
        Kind::Secret
        | Kind::KeyImport
        | Kind::Revocation
        | Kind::RotatingKey
        | Kind::Schema
        | Kind::RuleSet
        | Kind::AddressList
        | Kind::FloatingIp
        | Kind::Team => {}
    }
}

/// Calls `visit` with the references of all `objects`, or of the object with this name.
fn scan<T: 'static>(
    objects: &Objects<T>,
    name: Option<&Name>,
    references: impl Fn(&T) -> Vec<Reference>,
    visit: &mut dyn FnMut(&Name, Vec<Reference>),
) {
    if let Some(name) = name {
        if let Some(entry) = objects.get(name) {
            visit(name, references(&entry.spec));
        }
    } else {
        for (name, entry) in objects {
            visit(name, references(&entry.spec));
        }
    }
}

/// Like [`scan`], for API keys, which have their own table.
fn scan_keys(config: &Config, name: Option<&Name>, visit: &mut dyn FnMut(&Name, Vec<Reference>)) {
    if let Some(name) = name {
        if let Some(key) = config.keys.get(name.as_str()) {
            visit(&key.name(), key_references(key));
        }
    } else {
        for key in config.keys.iter() {
            visit(&key.name(), key_references(key));
        }
    }
}

/// Returns the objects that an object refers to.
pub(crate) fn references_of(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
) -> Vec<(Kind, Name)> {
    find(config, kind, name, catalog)
        .into_iter()
        .map(|reference| (reference.kind, reference.name))
        .collect()
}

/// Returns the references of an object.
pub(super) fn find(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
) -> Vec<Reference> {
    let mut found = Vec::new();
    let references_of_policy =
        |policy: &Policy| policy_references(policy, catalog, &BTreeSet::new());
    let collect = |_: &Name, references: Vec<Reference>| found = references;
    for_each_reference(config, kind, Some(name), &references_of_policy, collect);
    found
}

/// Returns the kinds of the objects that refer to an upstream.
pub(super) fn kinds_using(
    config: &Config,
    upstream: &Name,
    catalog: &dyn PolicyCatalog,
) -> BTreeSet<Kind> {
    let candidates = BTreeSet::from([(Kind::Upstream, upstream.clone())]);
    let references_of_policy = |policy: &Policy| policy_references(policy, catalog, &candidates);
    let mut kinds = BTreeSet::new();
    for &kind in referring_kinds(Kind::Upstream) {
        let collect = |_: &Name, references: Vec<Reference>| {
            for reference in references {
                if reference.kind == Kind::Upstream && reference.name == *upstream {
                    kinds.insert(kind);
                }
            }
        };
        for_each_reference(config, kind, None, &references_of_policy, collect);
    }
    kinds
}

/// Returns the references to objects that a document can lack, such as secrets. Each `field` is
/// the whole path, such as `policies.hooks.secrets[0]`.
pub fn outside_references(config: &Config, catalog: &dyn PolicyCatalog) -> Vec<Reference> {
    let mut outside = Vec::new();
    let references_of_policy =
        |policy: &Policy| policy_references(policy, catalog, &BTreeSet::new());
    for kind in Kind::ALL {
        let collect = |name: &Name, references: Vec<Reference>| {
            for reference in references {
                let is_stored_apart = reference.kind.has_files()
                    && config.get(reference.kind, &reference.name).is_none();
                if reference.kind.is_in_documents() && !is_stored_apart {
                    continue;
                }
                let field = format!("{}.{name}.{}", kind.plural(), reference.field);
                outside.push(Reference { field, ..reference });
            }
        };
        for_each_reference(config, kind, None, &references_of_policy, collect);
    }
    outside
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

    let candidates: BTreeSet<(Kind, Name)> = upstreams
        .iter()
        .map(|name| (Kind::Upstream, name.clone()))
        .collect();
    let references_of_policy = |policy: &Policy| policy_references(policy, catalog, &candidates);
    for &kind in referring_kinds(Kind::Upstream) {
        if kind == Kind::Sink {
            continue;
        }
        let remove_used = |_: &Name, references: Vec<Reference>| {
            for reference in references {
                if reference.kind == Kind::Upstream {
                    upstreams.remove(&reference.name);
                }
            }
        };
        for_each_reference(config, kind, None, &references_of_policy, remove_used);
    }
    upstreams
}

/// Formats the error for a missing object, with a hint on how to create it or with a similar name
/// from `config`.
fn missing_object_message(
    kind: Kind,
    name: &Name,
    config: Option<&Config>,
    visibility: &Visibility,
) -> String {
    let group_lengths = name.as_str().split('-').map(str::len);
    let is_uuid = group_lengths.eq(UUID_GROUP_LENGTHS);
    match kind {
        // A UUID is probably the secret itself, such as a token of Consul, and this message is
        // logged.
        Kind::Secret if is_uuid => {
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
        Kind::Site if config.is_none_or(|config| config.sites.is_empty()) => {
            format!("there is no site {name}: store it with `gwctl site set {name} FOLDER`")
        }
        Kind::AddressList if config.is_none_or(|config| config.address_lists.is_empty()) => {
            format!(
                "there is no address list {name}: store it with `gwctl address-list set {name} \
                 FILE`"
            )
        }
        Kind::RuleSet if visibility.is_all() => {
            format!(
                "there is no rule set {name}: store it with `gwctl rule-set set {name} -f FILE`"
            )
        }
        kind => match config {
            Some(config) => suggest::unknown_object(config, visibility, kind, name),
            None => format!("there is no {kind} {name}"),
        },
    }
}

/// Reports the dangling references that a change would create, by writing or by deleting objects.
/// `after` is the config with the change applied.
pub(super) fn check(
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let mut written = BTreeSet::new();
    let mut deleted = BTreeSet::new();
    for op in &change.ops {
        match op {
            Op::Put { kind, name, .. } => {
                written.insert((*kind, name));
            }
            Op::Delete { kind, name } => {
                deleted.insert((*kind, name.clone()));
            }
            Op::SetCreated { .. } => {}
        }
    }
    // The same change may have created a deleted object again.
    deleted.retain(|(kind, name)| after.get(*kind, name).is_none());

    let references_of_policy = |policy: &Policy| policy_references(policy, catalog, &deleted);
    check_written(after, &written, &references_of_policy, violations);
    check_deleted(after, &written, &deleted, &references_of_policy, violations);
}

/// Checks that the written objects only refer to objects that exist.
fn check_written(
    after: &Config,
    written: &BTreeSet<(Kind, &Name)>,
    references_of_policy: &dyn Fn(&Policy) -> Vec<Reference>,
    violations: &mut Violations,
) {
    let mut missing_count = 0;
    for &(kind, name) in written {
        let report = |name: &Name, references: Vec<Reference>| {
            for reference in references {
                if after.get(reference.kind, &reference.name).is_none() {
                    missing_count += 1;
                    let suggest_from = (missing_count <= SUGGESTIONS_MAX).then_some(after);
                    let visibility = after.owner_of(kind, name).visibility();
                    let message = missing_object_message(
                        reference.kind,
                        &reference.name,
                        suggest_from,
                        &visibility,
                    );
                    violations.set_object(kind, name);
                    violations.add(reference.field, message);
                }
            }
        };
        for_each_reference(after, kind, Some(name), references_of_policy, report);
    }
}

/// Checks that no unchanged object refers to a deleted object.
fn check_deleted(
    after: &Config,
    written: &BTreeSet<(Kind, &Name)>,
    deleted: &BTreeSet<(Kind, Name)>,
    references_of_policy: &dyn Fn(&Policy) -> Vec<Reference>,
    violations: &mut Violations,
) {
    // Only a deletion can leave an existing object with a dangling reference, so the full scan is
    // skipped otherwise.
    let referring: BTreeSet<Kind> = deleted
        .iter()
        .flat_map(|(kind, _)| referring_kinds(*kind))
        .copied()
        .collect();

    let mut remaining = RemainingUses::default();
    for kind in referring {
        let mut record = |name: &Name, references: Vec<Reference>| {
            // `check_written` has covered these objects.
            if written.contains(&(kind, name)) {
                return;
            }
            for reference in references {
                if deleted.contains(&(reference.kind, reference.name.clone())) {
                    remaining.add(kind, name, reference);
                }
            }
        };
        if kind == Kind::Key {
            // There can be a million keys, and they refer only to consumers.
            for (_, consumer) in deleted.iter().filter(|(kind, _)| *kind == Kind::Consumer) {
                for key in after.keys.of_consumer(consumer) {
                    record(&key.name(), key_references(key));
                }
            }
        } else {
            for_each_reference(after, kind, None, references_of_policy, &mut record);
        }
        for (_, name) in after.unreadable.keys().filter(|key| key.0 == kind) {
            record(name, guess(after, kind, name));
        }
    }
    remaining.report(violations);
}

/// The references to deleted objects. One deletion can leave thousands, so they are reported
/// together.
#[derive(Default)]
struct RemainingUses {
    /// The paths of the references, by the deleted object and the advice for removing them.
    paths: BTreeMap<(Kind, Name, String), Vec<String>>,
    /// The deleted consumers that have keys.
    key_holders: BTreeSet<Name>,
}

impl RemainingUses {
    /// Records that the object `name` still has this reference.
    fn add(&mut self, kind: Kind, name: &Name, reference: Reference) {
        let target = reference.name;
        if kind == Kind::Key {
            self.key_holders.insert(target);
            return;
        }

        let advice = if !name.belongs_to_controller() {
            "remove the reference first, or in the same change".to_owned()
        } else if reference.kind == Kind::Registry {
            format!("first run `gwctl registry set {target} --remove gateway_api`")
        } else {
            "first remove it from the registry's `gateway_api.uses`, or from the route in Kubernetes"
                .to_owned()
        };
        let path = format!("{}.{name}.{}", kind.plural(), reference.field);
        let key = (reference.kind, target, advice);
        self.paths.entry(key).or_default().push(path);
    }

    fn report(self, violations: &mut Violations) {
        // Documents have no keys, and often no consumers. Revoking can't be undone, so that advice
        // comes last.
        if let Some(first) = self.key_holders.first() {
            let others = match self.key_holders.len() - 1 {
                0 => String::new(),
                count => format!(", like {count} more of the consumers to delete"),
            };
            let message = format!(
                "still has API keys{others}. To keep consumers with `--prune`, add \
                 `--keep consumers`. To delete this one, first run \
                 `gwctl key revoke --consumer {first}`"
            );
            violations.set_object(Kind::Consumer, first);
            violations.add("", message);
        }

        for ((kind, name, advice), paths) in self.paths {
            let users = base::text::list_first(paths, USES_SHOWN_MAX);
            violations.set_object(kind, &name);
            violations.add("", format!("is still used by {users}: {advice}"));
        }
    }
}
