//! Installs the sites of a new config.

use std::{collections::BTreeSet, sync::Arc};

use model::{Config, Kind, Name, Site, objects::Diff};

use crate::compiled::{CompiledConfig, site::CompiledSite};

impl CompiledConfig {
    /// Compiles new, changed and repaired sites, and removes deleted ones. Then compiles the routes
    /// of changed sites again, because a route's cached responses and validity depend on its site.
    pub(super) fn install_sites(&mut self, config: &Config) {
        let old = self.config.sites.clone();
        let mut changed = BTreeSet::new();
        for diff in old.diff(&config.sites) {
            changed.insert(diff.name());
            match diff {
                Diff::Removed(name, _) => {
                    self.sites.remove(name);
                }
                Diff::Put(name, _, entry) => self.install_site(name, &entry.spec, config),
            }
        }
        for (name, entry) in &config.sites {
            if self
                .site(name)
                .is_some_and(|site| site.has_repaired_version(config))
            {
                self.install_site(name, &entry.spec, config);
            }
        }

        for (name, entry) in config.routes_using(Kind::Site, &changed) {
            self.put_route(name, entry, config);
        }
    }

    /// Compiles and inserts a site, or closes it.
    pub(super) fn install_site(&mut self, name: &Name, spec: &Site, config: &Config) {
        let compiled = CompiledSite::compile(name, spec, config);
        match self.unless_closed(Kind::Site, name, compiled) {
            Some(site) => self.sites.insert(name.clone(), Arc::new(site)),
            None => self.sites.remove(name),
        };
    }
}
