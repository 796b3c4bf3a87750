//! Finds references to objects that do not exist.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::Violations;
use crate::{
    Change, Config, Kind, Name, Op, Policy, PolicyCatalog, Visibility, policy::Reference, suggest,
};

/// The maximum number of missing objects in a change for which a similar name is searched.
const SUGGESTIONS_MAX: usize = 10;
/// The maximum number of references to a deleted object that its error names.
const USES_SHOWN_MAX: usize = 3;
/// The lengths of the groups of digits in a UUID.
const UUID_GROUP_LENGTHS: [usize; 5] = [8, 4, 4, 4, 12];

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
    find_or_guess(config, kind, name, catalog, &BTreeSet::new())
}

/// Like [`find`], with `candidates` for [`policy_references`].
fn find_or_guess(
    config: &Config,
    kind: Kind,
    name: &Name,
    catalog: &dyn PolicyCatalog,
    candidates: &BTreeSet<(Kind, Name)>,
) -> Vec<Reference> {
    match kind {
        Kind::Policy if let Some(entry) = config.policies.get(name) => {
            policy_references(&entry.spec, catalog, candidates)
        }
        _ => config.references(kind, name),
    }
}

/// Returns the kinds of the objects that refer to an upstream.
pub(super) fn kinds_using(
    config: &Config,
    upstream: &Name,
    catalog: &dyn PolicyCatalog,
) -> BTreeSet<Kind> {
    let candidates = BTreeSet::from([(Kind::Upstream, upstream.clone())]);
    let mut kinds = BTreeSet::new();
    for &kind in referring_kinds(Kind::Upstream) {
        let users = config.possible_users(kind, [(Kind::Upstream, upstream)], catalog);
        let is_used = users.into_iter().any(|user| {
            find_or_guess(config, kind, user, catalog, &candidates)
                .iter()
                .any(|used| used.kind == Kind::Upstream && used.name == *upstream)
        });
        if is_used {
            kinds.insert(kind);
        }
    }
    kinds
}

/// Returns the references to objects that a document can lack, such as secrets. Each `field` is
/// the whole path, such as `policies.hooks.secrets[0]`.
pub fn outside_references(config: &Config, catalog: &dyn PolicyCatalog) -> Vec<Reference> {
    let mut outside = Vec::new();
    for kind in Kind::ALL {
        for name in config.names_after(kind, "") {
            for reference in find(config, kind, &name, catalog) {
                let is_stored_apart = reference.kind.has_files()
                    && config.get(reference.kind, &reference.name).is_none();
                if reference.kind.is_in_documents() && !is_stored_apart {
                    continue;
                }
                let field = format!("{}.{name}.{}", kind.plural(), reference.field);
                outside.push(Reference { field, ..reference });
            }
        }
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
    let only_sinks = BTreeSet::from([Kind::Sink]);
    upstreams.retain(|upstream| kinds_using(config, upstream, catalog) == only_sinks);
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

    check_written(after, &written, &deleted, catalog, violations);
    check_deleted(after, &written, &deleted, catalog, violations);
}

/// Checks that the written objects only refer to objects that exist.
fn check_written(
    after: &Config,
    written: &BTreeSet<(Kind, &Name)>,
    deleted: &BTreeSet<(Kind, Name)>,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    let mut missing_count = 0;
    for &(kind, name) in written {
        for reference in find_or_guess(after, kind, name, catalog, deleted) {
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
    }
}

/// Checks that no unchanged object refers to a deleted object.
fn check_deleted(
    after: &Config,
    written: &BTreeSet<(Kind, &Name)>,
    deleted: &BTreeSet<(Kind, Name)>,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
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
            // Keys have their own index, and refer only to consumers.
            for (_, consumer) in deleted.iter().filter(|(kind, _)| *kind == Kind::Consumer) {
                for key in after.keys.of_consumer(consumer) {
                    let name = key.name();
                    record(&name, after.references(kind, &name));
                }
            }
        } else {
            let objects = deleted.iter().map(|(kind, name)| (*kind, name));
            for name in after.possible_users(kind, objects, catalog) {
                record(name, find_or_guess(after, kind, name, catalog, deleted));
            }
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
