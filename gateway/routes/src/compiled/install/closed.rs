//! Confines the harm of a stored object that this build can't parse or compile.
//!
//! Such an object is *closed*: the routes that use it answer 503, and all other routes work. A
//! policy gets a stand-in that refuses all requests. A route gets a stand-in with the same matches,
//! so that its requests reach no other route. Other objects are left out.
//!
//! Why not keep the previous config: a node that starts has none. And a node that stays behind
//! would lack the protections that later changes add.
//!
//! Some objects protect requests that can't be named without reading the object, such as a
//! requirement or a revocation. A config with such an unreadable object is not installed.

use std::{collections::BTreeMap, sync::Arc};

use gateway_core::support::violations::Violations;
use http::{HeaderName, StatusCode};
use model::{
    Config, Entry, Kind, Name, Objects, Route, Violation, config::UnreadableObject, route::Respond,
};
use policy::Catalog;
use serde_json::{Map, Value};

use crate::compiled::{CompiledConfig, CompiledRoute, route::PolicyKinds};

/// The fields of a route that decide which requests it gets.
const MATCH_FIELDS: [&str; 4] = ["hosts", "match", "raw_path", "kubernetes"];

impl CompiledConfig {
    /// Returns the stored objects that can't be served, each with its errors.
    pub fn closed_objects(&self) -> BTreeMap<(Kind, Name), Vec<Violation>> {
        let unreadable = self.config.unreadable.iter().map(|(key, object)| {
            let (kind, name) = key;
            (key.clone(), vec![describe_unreadable(*kind, name, object)])
        });
        self.closed.clone().into_iter().chain(unreadable).collect()
    }

    /// Returns the errors of the closed objects that are new since `old`.
    pub fn violations_since(&self, old: &Self) -> Vec<Violation> {
        let known = old.closed_objects();
        self.closed_objects()
            .into_iter()
            .filter(|(key, errors)| known.get(key) != Some(errors))
            .flat_map(|(_, errors)| errors)
            .collect()
    }

    /// Closes the object if it has errors, and opens it otherwise.
    pub(super) fn record_errors(&mut self, kind: Kind, name: &Name, errors: Vec<Violation>) {
        let key = (kind, name.clone());
        if errors.is_empty() {
            self.closed.remove(&key);
        } else {
            self.closed.insert(key, errors);
        }
    }

    /// Records the result of compiling an object. Returns `None` if the object is closed.
    pub(super) fn unless_closed<T>(
        &mut self,
        kind: Kind,
        name: &Name,
        compiled: Result<T, Vec<Violation>>,
    ) -> Option<T> {
        let errors = compiled.as_ref().err().cloned().unwrap_or_default();
        self.record_errors(kind, name, errors);
        compiled.ok()
    }

    /// Tries the closed objects again, because the repair of another object may open them. Forgets
    /// the deleted ones.
    pub(super) fn install_closed(&mut self, config: &Config, violations: &mut Violations) {
        for ((kind, name), _) in &self.closed.clone() {
            match kind {
                Kind::Upstream if let Some(entry) = config.upstreams.get(name) => {
                    self.install_upstream(name, &entry.spec);
                }
                Kind::Site if let Some(entry) = config.sites.get(name) => {
                    self.install_site(name, &entry.spec, config);
                }
                Kind::TcpRoute if let Some(entry) = config.tcp_routes.get(name) => {
                    self.check_tcp_route(name, &entry.spec, config);
                }
                _ if config.get(*kind, name).is_none() => {
                    self.record_errors(*kind, name, Vec::new())
                }
                // Policies and sinks were tried before the objects that depend on them.
                _ => {}
            }
        }
        self.install_closed_routes(config, violations);

        let objects = self.closed.keys().chain(config.unreadable.keys());
        let with_headers = objects.filter(|(kind, _)| matches!(kind, Kind::Policy | Kind::Route));
        let headers = with_headers.flat_map(|(kind, name)| {
            let headers = possible_headers(config, *kind, name).into_iter();
            headers.map(|header| (config.owner(name.as_str()), header))
        });
        self.protected_headers.set_closed(headers);
    }

    /// Tries the closed routes again, and installs a stand-in for each that stays closed.
    pub(super) fn install_closed_routes(&mut self, config: &Config, violations: &mut Violations) {
        let closed = self.closed.clone();
        for (_, name) in closed.keys().filter(|(kind, _)| *kind == Kind::Route) {
            let Some(entry) = config.routes.get(name) else {
                continue;
            };
            self.put_route(name, entry, config);
            if self.is_closed(Kind::Route, name) {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                match compile_route(&self.catalog, name, entry, config, status) {
                    Ok(route) => self.insert_route(name, route),
                    Err(errors) => violations.extend(errors),
                }
            }
        }
    }

    /// True if the object is readable, but can't be compiled.
    pub fn is_closed(&self, kind: Kind, name: &Name) -> bool {
        self.closed.contains_key(&(kind, name.clone()))
    }

    /// Returns the headers from which the closed policies may read credentials.
    pub(crate) fn headers_of_closed_policies(&self) -> impl Iterator<Item = HeaderName> {
        let objects = self.closed.keys().chain(self.config.unreadable.keys());
        let policies = objects.filter(|(kind, _)| *kind == Kind::Policy);
        policies.flat_map(|(kind, name)| possible_headers(&self.config, *kind, name))
    }
}

/// Returns the headers that a closed object may name. Its document can't be understood, so each of
/// its texts counts.
fn possible_headers(config: &Config, kind: Kind, name: &Name) -> Vec<HeaderName> {
    let Some(stored) = config.get(kind, name) else {
        return Vec::new();
    };
    let texts = stored.doc.split(|byte| *byte == b'"');
    texts.filter_map(|text| text.try_into().ok()).collect()
}

/// Returns the config with a stand-in for each unreadable route. Adds a violation for each
/// unreadable object that can't be closed.
pub fn with_stand_ins(config: &Config, violations: &mut Violations) -> Config {
    let mut served = config.clone();
    for ((kind, name), object) in &config.unreadable {
        if *kind == Kind::Route
            && let Some(entry) = read_stand_in(object)
        {
            served.routes.insert(name.clone(), entry);
        } else if !can_be_left_out(*kind) {
            violations.extend(vec![describe_unreadable(*kind, name, object)]);
        }
    }
    served
}

/// True if no request gains access while an object of this kind is missing.
fn can_be_left_out(kind: Kind) -> bool {
    match kind {
        Kind::Upstream
        | Kind::Policy
        | Kind::Key
        | Kind::KeyImport
        | Kind::Secret
        | Kind::Schema
        | Kind::RuleSet
        | Kind::AddressList
        | Kind::Site
        | Kind::Sink
        | Kind::FloatingIp
        | Kind::Sso
        | Kind::Registry => true,
        Kind::Route
        | Kind::TcpRoute
        | Kind::Group
        | Kind::Consumer
        | Kind::Certificate
        | Kind::Revocation
        | Kind::RotatingKey
        | Kind::Requirement
        | Kind::Team => false,
    }
}

fn describe_unreadable(kind: Kind, name: &Name, object: &UnreadableObject) -> Violation {
    let mut message = "was written by another version of the gateway".to_owned();
    // The parser quotes values, which are secret in the other kinds.
    if kind.is_in_documents() {
        message = format!("{message}: {}", object.error);
    }
    Violation::new(format!("{}.{name}", kind.plural()), message)
}

/// Returns the stand-in for an unreadable route, or `None` if its matches are unreadable too.
fn read_stand_in(object: &UnreadableObject) -> Option<Entry<Route>> {
    let stored = &object.stored;
    let mut fields: Map<String, Value> = serde_json::from_slice(&stored.doc).ok()?;
    fields.retain(|field, _| MATCH_FIELDS.contains(&field.as_str()));
    // `from_value` would compile a further parser for routes.
    let route = serde_json::from_slice(&serde_json::to_vec(&fields).ok()?).ok()?;
    Some(Entry {
        created: stored.created,
        changed: stored.changed,
        doc: stored.doc.clone(),
        spec: stand_in(&route, StatusCode::SERVICE_UNAVAILABLE),
    })
}

/// Returns a route that answers the requests of `route` with this status.
fn stand_in(route: &Route, status: StatusCode) -> Arc<Route> {
    Arc::new(Route {
        hosts: route.hosts.clone(),
        matches: route.matches.clone(),
        raw_path: route.raw_path,
        kubernetes: route.kubernetes.clone(),
        respond: Some(Box::new(Respond {
            status: status.as_u16(),
            ..Respond::default()
        })),
        ..Route::default()
    })
}

/// Compiles the stand-in for a route. No requirement applies to it.
///
/// # Errors
/// If the stand-in is invalid.
pub fn compile_route(
    catalog: &Catalog,
    name: &Name,
    entry: &Entry<Route>,
    config: &Config,
    status: StatusCode,
) -> Result<CompiledRoute, Vec<Violation>> {
    let closed = Entry {
        spec: stand_in(&entry.spec, status),
        ..entry.clone()
    };
    let kinds = PolicyKinds::new(catalog, config);
    CompiledRoute::compile(name, &closed, &Objects::default(), &kinds)
}
