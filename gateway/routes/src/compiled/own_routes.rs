//! The routes that policies add. They take precedence over the routes in the config.

use std::{collections::BTreeSet, sync::Arc};

use ahash::RandomState;
use gateway_core::message::{matcher::Head, reading::Reading};
use model::{Config, Entry, Name, Objects, Policy, Violation};
use policy::{Catalog, PolicyRoute};

use crate::compiled::{CompiledConfig, CompiledRoute, Matched, route::PolicyKinds, router::Router};

/// The routes of all policies.
#[derive(Clone)]
pub struct OwnRoutes {
    pub(super) all: Router,
    /// The routes with [`PolicyRoute::is_limited`].
    limited: Router,
}

impl OwnRoutes {
    pub(super) fn new(hasher: RandomState) -> Self {
        Self {
            all: Router::new(hasher.clone()),
            limited: Router::new(hasher),
        }
    }

    /// Compiles the routes of all policies of a config that pass [`Self::check`].
    pub(crate) fn compile(catalog: &Catalog, config: &Config) -> Self {
        let mut routes = Self::new(RandomState::new());
        let names: BTreeSet<&Name> = catalog
            .iter()
            .filter(|kind| !kind.paths.is_empty())
            .flat_map(|kind| config.policies_of_type(kind.name))
            .collect();
        for (name, policy) in config.policies.select(names) {
            let own = compile_for(catalog, config, name, policy).unwrap_or_default();
            for (route, is_limited) in own {
                routes.all.insert(&route);
                if is_limited {
                    routes.limited.insert(&route);
                }
            }
        }
        routes
    }

    /// Checks that the routes of a policy can be compiled.
    ///
    /// # Errors
    /// All violations in these routes.
    pub fn check(
        catalog: &Catalog,
        config: &Config,
        name: &Name,
        policy: &Entry<Policy>,
    ) -> Result<(), Vec<Violation>> {
        compile_for(catalog, config, name, policy).map(drop)
    }
}

/// Compiles the routes of one policy. Each comes with its [`PolicyRoute::is_limited`].
fn compile_for(
    catalog: &Catalog,
    config: &Config,
    name: &Name,
    policy: &Entry<Policy>,
) -> Result<Vec<(Arc<CompiledRoute>, bool)>, Vec<Violation>> {
    let kind = catalog.get(&policy.spec.kind);
    let Some(kind) = kind.filter(|kind| !kind.paths.is_empty()) else {
        return Ok(Vec::new());
    };

    let kinds = PolicyKinds::new(catalog, config);
    let mut routes = Vec::new();
    for PolicyRoute { route, is_limited } in (kind.routes)(name, &policy.spec, config) {
        let entry = Entry {
            created: policy.created,
            changed: policy.changed,
            doc: Arc::from([]),
            spec: Arc::new(route),
        };
        // These routes are exempt from requirements. Otherwise nobody could log in.
        let route = CompiledRoute::compile(name, &entry, &Objects::default(), &kinds)
            .map_err(|violations| attribute_to_policy(violations, name))?;
        routes.push((Arc::new(route), is_limited));
    }
    Ok(routes)
}

/// Reports violations at a policy, because the user never sees the policy's generated route.
fn attribute_to_policy(mut violations: Vec<Violation>, policy: &Name) -> Vec<Violation> {
    for violation in &mut violations {
        violation.path = format!("policies.{policy}");
    }
    violations
}

impl CompiledConfig {
    /// Returns the configured route whose early limits also apply to this request, because a
    /// policy's [limited](PolicyRoute::is_limited) route has intercepted it.
    pub fn limiting_route(&self, head: &Head<'_>) -> Option<Matched<'_>> {
        if !self.catalog.has_path(head.path) {
            return None;
        }
        self.own_routes.limited.route(head, &Reading::default())?;

        let (route, index) = self.router.route(head, &Reading::default())?;
        let matched = Matched::new(route, index);
        let exempted = matched.with_exemptions(head.host, head.path);
        Some(exempted.unwrap_or(matched))
    }
}
