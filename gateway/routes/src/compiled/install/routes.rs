//! Installs the HTTP routes and TCP routes of a new config.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use gateway_core::support::violations::Violations;
use http::StatusCode;
use model::{Config, Entry, Kind, Name, Violation, objects::Diff};
use policy::Catalog;

use super::closed;
use crate::compiled::{
    Action, CompiledConfig, CompiledRoute, required, route::PolicyKinds, tcp::CompiledTcpRoute,
};

impl CompiledConfig {
    /// Compiles the changed routes, and the routes that a changed requirement or team concerns.
    pub(super) fn install_routes(&mut self, config: &Config, violations: &mut Violations) {
        let old = self.config.routes.clone();
        for item in old.diff(&config.routes) {
            match item {
                Diff::Removed(name, _) => self.remove_route(name),
                Diff::Put(name, _, entry) => self.put_route(name, entry, config),
            }
        }

        if self.config.teams.diff(&config.teams).next().is_some() {
            self.install_teams(config);
        }

        let changed_requirements = required::changed(&self.config, config);
        if changed_requirements.is_empty() {
            return;
        }
        required::check(&PolicyKinds::new(&self.catalog, config), violations);
        for (name, entry) in &config.routes {
            // New routes were just compiled.
            if old.contains_key(name)
                && changed_requirements
                    .iter()
                    .any(|spec| spec.concerns(&entry.spec))
            {
                self.put_route(name, entry, config);
            }
        }
    }

    /// Installs the host prefixes, and compiles the routes and TCP routes whose namespace has
    /// another team, and the routes that gain or lose a requirement.
    fn install_teams(&mut self, config: &Config) {
        self.router.set_teams(config);
        // New routes are compiled with the new teams anyway.
        if self.config.routes.is_empty() && self.config.tcp_routes.is_empty() {
            return;
        }

        for (name, entry) in required::routes_moved_by_teams(&self.config, config) {
            self.put_route(name, entry, config);
        }
        let old_teams = self.config.teams.clone();
        let changed = Vec::from_iter(old_teams.diff(&config.teams).map(|diff| diff.name()));
        for (name, entry) in config.routes.possibly_of_teams(changed.iter().copied()) {
            let team = config.team_of_route(name, entry.spec.kubernetes.as_deref());
            if self.routes.get(name).is_some_and(|old| old.team() != team) {
                self.put_route(name, entry, config);
            }
        }
        for (name, entry) in config.tcp_routes.possibly_of_teams(changed) {
            let team = config.team_of_route(name, entry.spec.kubernetes.as_deref());
            if self
                .tcp
                .get(name)
                .is_some_and(|old| old.team.as_ref() != team)
            {
                self.put_tcp_route(name, entry, config);
            }
        }
    }

    /// Compiles the routes with these policies again, after a policy was deleted, or got a new type
    /// or stage.
    pub(super) fn install_users_of_policies(
        &mut self,
        config: &Config,
        policies: &BTreeSet<Name>,
        violations: &mut Violations,
    ) {
        required::check(&PolicyKinds::new(&self.catalog, config), violations);
        let users = config.routes_using(Kind::Policy, &policies.iter().collect());
        let mut routes = BTreeMap::from_iter(users);

        // Unlike `Config::routes_with_policies`, a compiled route also has the requirements for the
        // host prefixes of other teams.
        let objects = policies.iter().map(|name| (Kind::Policy, name));
        let requirements = config.users_of_any(Kind::Requirement, objects);
        for (_, requirement) in config.requirements.select(requirements) {
            let all = config.routes.iter();
            routes.extend(all.filter(|(_, entry)| requirement.spec.concerns(&entry.spec)));
        }
        for (name, entry) in routes {
            self.put_route(name, entry, config);
        }
    }

    /// Closes the routes and TCP routes that still refer to these deleted upstreams.
    pub(super) fn install_users_of_upstreams(&mut self, config: &Config, deleted: &BTreeSet<Name>) {
        for (name, entry) in config.routes_using(Kind::Upstream, &deleted.iter().collect()) {
            self.put_route(name, entry, config);
        }

        let upstreams = deleted.iter().map(|name| (Kind::Upstream, name));
        let tcp_routes = config.users_of_any(Kind::TcpRoute, upstreams);
        for (name, entry) in config.tcp_routes.select(tcp_routes) {
            self.check_tcp_route(name, &entry.spec, config);
        }
    }

    /// Compiles and inserts a route, or records its errors. An invalid route from Kubernetes has
    /// none. It answers 500 instead, so that an object in Kubernetes can neither block nor avoid a
    /// requirement.
    pub(super) fn put_route(&mut self, name: &Name, entry: &Entry<model::Route>, config: &Config) {
        let mut compiled = compile_route(&self.catalog, name, entry, config);
        if compiled.is_err() && entry.spec.kubernetes.is_some() {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            compiled = closed::compile_route(&self.catalog, name, entry, config, status);
        }
        if let Some(route) = self.unless_closed(Kind::Route, name, compiled) {
            self.insert_route(name, route);
        }
    }

    pub(super) fn insert_route(&mut self, name: &Name, mut route: CompiledRoute) {
        // A compiled policy may have another stage than its type. The sort is stable, so the order
        // within a stage stays.
        route
            .policies
            .sort_by_key(|name| self.policies.get(name).map(|policy| policy.stage));
        if let Some(old) = self.routes.get(name) {
            // The route keeps its counters.
            route.counter_index = old.counter_index.clone();
            if let (Action::Compose(new), Action::Compose(old)) = (&mut route.action, &old.action) {
                new.keep_counts(old);
            }
        }

        let route = Arc::new(route);
        self.remove_route(name);
        self.router.insert(&route);
        self.index.insert(&route);
        self.endpoint_routes.insert(&route);
        self.protected_headers.add_route(&route);
        if route.raw_path {
            self.raw_routes += 1;
        }
        self.routes.insert(name.clone(), route);
    }

    fn remove_route(&mut self, name: &Name) {
        if let Some(route) = self.routes.remove(name) {
            self.router.remove(&route);
            self.index.remove(&route);
            self.endpoint_routes.remove(&route);
            self.protected_headers.remove_route(&route);
            self.routes_version += 1;
            if route.raw_path {
                self.raw_routes -= 1;
            }
        }
    }

    /// Updates changed TCP routes. A route without its upstream closes the connections.
    pub(super) fn install_tcp_routes(&mut self, config: &Config) {
        let old = self.config.tcp_routes.clone();
        for item in old.diff(&config.tcp_routes) {
            match item {
                Diff::Removed(name, _) => self.tcp.remove(name),
                Diff::Put(name, _, entry) => {
                    self.check_tcp_route(name, &entry.spec, config);
                    self.warn_of_missing_listeners(name, &entry.spec);
                    self.put_tcp_route(name, entry, config);
                }
            }
        }
    }

    pub(super) fn check_tcp_route(&mut self, name: &Name, spec: &model::TcpRoute, config: &Config) {
        self.record_errors(Kind::TcpRoute, name, missing_upstreams(name, spec, config));
    }

    fn put_tcp_route(&mut self, name: &Name, entry: &Entry<model::TcpRoute>, config: &Config) {
        let old = self.tcp.get(name).map(|old| &**old);
        let mut route = CompiledTcpRoute::compile(name, entry, old);
        route.team = config
            .team_of_route(name, entry.spec.kubernetes.as_deref())
            .cloned();
        self.tcp.insert(&Arc::new(route));
    }

    fn warn_of_missing_listeners(&self, name: &Name, spec: &model::TcpRoute) {
        for listener in spec.listener_names() {
            if !self.has_listener(listener) {
                tracing::warn!(
                    tcp_route = %name,
                    listener,
                    "a TCP route uses a listener that this node does not have"
                );
            }
        }
    }
}

/// Returns a violation for each missing upstream of a TCP route.
pub fn missing_upstreams(name: &Name, spec: &model::TcpRoute, config: &Config) -> Vec<Violation> {
    spec.weighted_upstreams()
        .filter(|(upstream, _)| !config.upstreams.contains_key(*upstream))
        .map(|(upstream, _)| {
            Violation::missing_object(format!("tcp_routes.{name}"), Kind::Upstream, upstream)
        })
        .collect()
}

/// Compiles a route of `config`.
///
/// # Errors
/// All violations in the route.
pub fn compile_route(
    catalog: &Catalog,
    name: &Name,
    entry: &Entry<model::Route>,
    config: &Config,
) -> Result<CompiledRoute, Vec<Violation>> {
    crate::test_faults::trigger_while_compiling(name);
    let kinds = PolicyKinds::new(catalog, config);
    let mut route = CompiledRoute::compile(name, entry, &config.requirements, &kinds)?;

    let mut violations = Violations::default();
    let path = format!("routes.{name}.policies");
    kinds.refuse_endpoint_policies(&entry.spec.policies, Some(name), &path, &mut violations);
    violations.into_result()?;

    let missing: Vec<Violation> = route
        .upstreams()
        .filter(|upstream| !config.upstreams.contains_key(*upstream))
        .map(|upstream| {
            Violation::missing_object(format!("routes.{name}"), Kind::Upstream, upstream)
        })
        .collect();
    if !missing.is_empty() {
        return Err(missing);
    }
    if let Some(site) = route.site()
        && !config.sites.contains_key(site)
    {
        let path = format!("routes.{name}.site");
        return Err(vec![Violation::missing_object(path, Kind::Site, site)]);
    }

    route.share_names(|name| {
        let (stored, _) = config.upstreams.get_key_value(name)?;
        Some(stored.clone())
    });
    Ok(route)
}
