//! Selects the upstreams that connect through the HTTP proxy.

use std::collections::BTreeSet;

use model::{Config, Name, check::upstreams_only_for_sinks};

use crate::compiled::CompiledConfig;

impl CompiledConfig {
    /// Lets the upstreams that only sinks use connect through the HTTP proxy, and no others.
    /// Returns the upstreams for which this has changed.
    pub(super) fn select_proxied_upstreams(&mut self, config: &Config) -> BTreeSet<Name> {
        let old = &self.config;
        let context = &mut self.compile_context;
        let has_same_users = old.sinks.ptr_eq(&config.sinks)
            && old.routes.ptr_eq(&config.routes)
            && old.tcp_routes.ptr_eq(&config.tcp_routes)
            && old.policies.ptr_eq(&config.policies);
        if context.connector.proxy.is_none() || has_same_users {
            return BTreeSet::new();
        }

        let proxied = upstreams_only_for_sinks(config, &self.catalog);
        let before = std::mem::replace(&mut context.proxied, proxied);
        before
            .symmetric_difference(&context.proxied)
            .cloned()
            .collect()
    }
}
