//! The routes that policies add. They take precedence over the routes in the config.

use std::sync::Arc;

use ahash::RandomState;
use gateway_core::message::{matcher::Head, reading::Reading};
use model::{Config, Entry, Name, Objects, Violation};
use policy::{Catalog, PolicyRoute};

use crate::compiled::{CompiledConfig, CompiledRoute, Matched, route::PolicyKinds, router::Router};

/// The routes of all policies.
#[derive(Clone)]
pub(crate) struct OwnRoutes {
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

    /// Compiles the routes of all policies of a config.
    pub(crate) fn compile(catalog: &Catalog, config: &Config) -> Result<Self, Vec<Violation>> {
        let mut routes = Self::new(RandomState::new());
        for (name, policy) in &config.policies {
            let Some(kind) = catalog.get(&policy.spec.kind) else {
                continue;
            };
            if kind.paths.is_empty() {
                continue;
            }

            for PolicyRoute { route, is_limited } in (kind.routes)(name, &policy.spec, config) {
                let entry = Entry {
                    created: policy.created,
                    changed: policy.changed,
                    doc: Arc::from([]),
                    spec: Arc::new(route),
                };

                // These routes are exempt from requirements. Otherwise nobody could log in.
                let kinds = PolicyKinds::new(catalog, config);
                let route = CompiledRoute::compile(name, &entry, &Objects::default(), &kinds)
                    .map(Arc::new)
                    .map_err(|violations| attribute_to_policy(violations, name))?;
                routes.all.insert(&route);
                if is_limited {
                    routes.limited.insert(&route);
                }
            }
        }
        Ok(routes)
    }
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
    pub(crate) fn limiting_route(&self, head: &Head<'_>) -> Option<Matched<'_>> {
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
