//! Validates a change before it is proposed, and reports all violations with their paths.
//!
//! The limits of single fields come from the schema. For syntax and for rules between fields, there
//! is one module for each kind of object. In addition, `references` finds dangling references,
//! `overlap` finds routes that match the same requests, and `alias` finds duplicate aliases.
//! `ownership` and `boundaries` keep the objects of different owners apart. `empty_keys` refuses
//! keys without a value in objects of all kinds.

mod address_list;
mod alias;
mod balance;
mod boundaries;
mod canary;
mod certificate;
mod compose;
mod counts;
mod empty_keys;
mod files;
mod floating_ip;
pub mod foreign_syntax;
mod health;
mod hidden_overrides;
mod maintenance;
mod overlap;
mod ownership;
mod path;
mod plaintext;
mod references;
mod regexes;
mod registry;
mod replaced;
mod requirement;
mod roles;
mod route;
mod target;
mod target_host;
mod tcp_route;
mod team;
mod text;
mod transport;
mod upstream;
mod variables;

use std::fmt;

pub use self::boundaries::boundaries;
pub use self::floating_ip::{AdvertisedFloatingIp, floating_ips_of_members, member_addresses};
pub use self::maintenance::{MaintenanceError, maintenance_host, maintenance_page};
pub use self::ownership::{foreign_objects, ownership};
pub(crate) use self::references::references_of;
pub use self::references::{outside_references, upstreams_only_for_sinks};
pub use self::regexes::RegexBudget;
pub use self::roles::{NeedsAdmin, operator_edit, target_change};
pub use self::target_host::{NamedTarget, target_without_host};
pub use self::text::{PROTECTED_HEADERS, is_dns_name, is_hop_by_hop, regex_error};
pub use crate::violation::VIOLATIONS_MAX;
use crate::{Change, Config, Kind, Name, Op, PolicyCatalog, Violation, schema};

/// Collects violations.
#[derive(Default)]
struct Violations {
    list: Vec<Violation>,
    /// The path of the object that is being checked.
    object: String,
}

impl Violations {
    /// Adds a violation. `location` is the path within the current object; empty means the object
    /// itself.
    fn add(&mut self, location: impl fmt::Display, message: impl Into<String>) {
        self.push(Violation::new(location.to_string(), message));
    }

    /// Like [`add`](Self::add), where the path of `violation` is the location.
    fn push(&mut self, mut violation: Violation) {
        if self.is_full() {
            return;
        }

        let dot = if violation.path.is_empty() { "" } else { "." };
        violation.path = format!("{}{dot}{}", self.object, violation.path);
        self.list.push(violation);
    }

    /// Adds the error of a check, if there is one.
    fn report<T>(&mut self, location: impl fmt::Display, result: Result<T, String>) {
        if let Err(error) = result {
            self.add(location, error);
        }
    }

    /// Adds a violation if several lists or maps together have more than `max` items.
    fn check_length(&mut self, location: impl fmt::Display, count: usize, max: usize) {
        if count > max {
            self.add(
                location,
                format!("has {count} items, but at most {max} are allowed"),
            );
        }
    }

    /// Adds a violation for each field that is set. `fields` has the name of each field, and
    /// whether it is set. The locations begin with `prefix`.
    fn refuse_fields(&mut self, prefix: &str, fields: &[(&str, bool)], message: &str) {
        for (field, _) in fields.iter().filter(|(_, is_set)| *is_set) {
            self.add(format_args!("{prefix}{field}"), message);
        }
    }

    /// True if further violations are not reported.
    fn is_full(&self) -> bool {
        self.list.len() >= VIOLATIONS_MAX
    }

    fn set_object(&mut self, kind: Kind, name: &Name) {
        self.object = format!("{}.{name}", kind.plural());
    }
}

/// Returns all violations that `change` would introduce, except those in the settings of policies,
/// which only the data plane knows. `catalog` says which objects policies name.
///
/// The cost follows the changed objects, and the objects that refer to them. A new route is also
/// compared with the routes that may take the same requests. If a team changes, its objects and the
/// routes of all teams are checked.
pub fn check(config: &Config, change: &Change, catalog: &dyn PolicyCatalog) -> Vec<Violation> {
    let after = config.with_ops(&change.ops);
    let violations = boundaries(&after, change, catalog);
    if !violations.is_empty() {
        return violations;
    }
    check_applied(config, &after, change, catalog)
}

/// Like [`check`], where `after` is `before` with the change applied. The change must have passed
/// [`boundaries`].
pub fn check_applied(
    before: &Config,
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
) -> Vec<Violation> {
    let mut violations = Violations::default();
    let mut regexes = RegexBudget::default();
    for op in &change.ops {
        let Op::Put { kind, name, doc } = op else {
            continue;
        };
        violations.set_object(*kind, name);
        let value: serde_json::Value = serde_json::from_slice(doc).unwrap_or_default();
        empty_keys::check(before, op, &value, catalog, &mut violations);

        if let Some(unreadable) = after.unreadable.get(&(*kind, name.clone())) {
            violations.add("", unreadable.error.clone());
            continue;
        }

        let outdated = crate::upgrade::outdated_fields(*kind, doc);
        if !outdated.is_empty() {
            for (field, message) in outdated {
                violations.add(field, message);
            }
            continue;
        }

        for violation in schema::for_kind(*kind).check("", &value) {
            violations.push(violation);
        }
        check_object(after, *kind, name, &mut violations);
        if *kind == Kind::Site
            && let Some(site) = after.sites.get(name)
        {
            files::check_site([before, after], name, &site.spec, &mut violations);
        }
        if *kind == Kind::AddressList
            && let Some(list) = after.address_lists.get(name)
        {
            address_list::check([before, after], name, &list.spec, &mut violations);
        }

        // The remaining rules don't apply to objects that a Kubernetes controller generates. In the
        // Gateway API, all values are literal, and the controller limits the regexes of each route.
        if name.belongs_to_controller() {
            continue;
        }
        regexes.check(*kind, &value, catalog, &mut violations);
        variables::check(*kind, &value, catalog, &mut violations);
        if matches!(kind, Kind::Route | Kind::TcpRoute) && value["kubernetes"].is_object() {
            violations.add(
                "kubernetes",
                "is only for the routes that a controller generates: delete it",
            );
        }
    }

    plaintext::check(before, after, change, catalog, &mut violations);
    hidden_overrides::check(before, after, change, &mut violations);
    check_relations(after, change, catalog, &mut violations);
    violations.list
}

/// Like [`check_applied`], for a change that only restores earlier versions of objects. They have
/// passed the rules for single objects, which may have become stricter since.
pub fn check_restored(
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
) -> Vec<Violation> {
    let mut violations = Violations::default();
    // Another floating IP may have taken the address.
    for name in change.put_names(Kind::FloatingIp) {
        violations.set_object(Kind::FloatingIp, name);
        check_object(after, Kind::FloatingIp, name, &mut violations);
    }
    check_relations(after, change, catalog, &mut violations);
    violations.list
}

/// Like [`check_applied`], for a change that was valid before some
/// [quick revocations](Config::is_quick_revocation). These can only have deleted an object that the
/// change refers to, or have added objects.
pub fn check_overtaken(
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
) -> Vec<Violation> {
    let mut violations = Violations::default();
    references::check(after, change, catalog, &mut violations);
    counts::check(after, change, &mut violations);
    violations.list
}

/// Checks the rules between objects, and the number of objects.
fn check_relations(
    after: &Config,
    change: &Change,
    catalog: &dyn PolicyCatalog,
    violations: &mut Violations,
) {
    references::check(after, change, catalog, violations);
    files::check_versions(after, change, violations);
    registry::check_secrets(after, change, violations);
    target::check_services(after, change, violations);
    replaced::check(after, change, violations);
    tcp_route::check_upstreams(after, change, violations);
    overlap::check(after, change, violations);
    alias::check(after, change, violations);
    counts::check(after, change, violations);
}

/// Checks the syntax of a route, without the objects that it names. The paths of the violations
/// begin with `route`. A route that can't be parsed has none.
pub fn check_route_alone(object: &serde_json::Value) -> Vec<Violation> {
    let Ok(spec) = serde_json::from_slice(object.to_string().as_bytes()) else {
        return Vec::new();
    };

    let mut violations = Violations {
        list: Vec::new(),
        object: "route".to_owned(),
    };
    route::check(&spec, &mut violations);
    let catalog = &crate::policy::NoPolicyTypes;
    RegexBudget::default().check(Kind::Route, object, catalog, &mut violations);
    variables::check(Kind::Route, object, catalog, &mut violations);
    violations.list
}

/// Checks the rules that concern only one object. Returns `None` if the object is missing.
fn check_object(
    config: &Config,
    kind: Kind,
    name: &Name,
    violations: &mut Violations,
) -> Option<()> {
    match kind {
        Kind::Upstream => upstream::check(&config.upstreams.get(name)?.spec, violations),
        Kind::Route => route::check(&config.routes.get(name)?.spec, violations),
        Kind::Certificate => certificate::check(&config.certificates.get(name)?.spec, violations),
        Kind::TcpRoute => tcp_route::check(&config.tcp_routes.get(name)?.spec, violations),
        Kind::Requirement => requirement::check(&config.requirements.get(name)?.spec, violations),
        Kind::FloatingIp => floating_ip::check(
            config,
            name,
            config.floating_ips.get(name)?.spec.ip,
            violations,
        ),
        Kind::Registry => registry::check(name, &config.registries.get(name)?.spec, violations),
        Kind::Team => team::check(name, &config.teams.get(name)?.spec, violations),
        Kind::Consumer => route::check_labels(&config.consumers.get(name)?.spec.labels, violations),
        Kind::Schema => {
            let schema = &config.schemas.get(name)?.spec;
            files::check_policy_files(config, kind, name, schema, violations);
        }
        Kind::RuleSet => {
            let rules = &config.rule_sets.get(name)?.spec;
            files::check_policy_files(config, kind, name, rules, violations);
        }
        Kind::Policy | Kind::Group | Kind::Key | Kind::RotatingKey | Kind::Sink => {}
        Kind::Secret | Kind::Revocation | Kind::Site | Kind::AddressList | Kind::Sso => {}
        Kind::KeyImport => {}
    }
    Some(())
}

#[cfg(test)]
mod tests;
