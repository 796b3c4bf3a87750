//! Creates the next compiled config from the current one. Only their differences are compiled.

pub mod closed;
mod proxied;
mod routes;
mod sites;
mod stale;

use std::{collections::BTreeSet, sync::Arc};

use aws_lc_rs::hmac;
use base::{clock::Timestamp, hash_secret::HashSecret};
use gateway_core::{support::violations::Violations, tls};
use model::{Config, Kind, Name, Violation, objects::Diff};
use policy::host::{Compiler, GroupedPolicy};
use upstream::compiled::CompiledUpstream;

pub use self::routes::{compile_route, missing_upstreams};
use self::stale::{changed_overrides, dependent_policies, in_build_order};
use crate::compiled::{CompiledConfig, own_routes::OwnRoutes, protected_headers::ProtectedHeaders};

/// A config can't be compiled. The current compiled config stays in use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("can't compile revision {revision}: {}", summary(.violations))]
pub struct CompileError {
    /// The revision of the config.
    pub revision: model::Revision,
    /// All violations.
    pub violations: Vec<Violation>,
}

/// Describes the first violation, and how many others there are.
fn summary(violations: &[Violation]) -> String {
    match violations {
        [] => String::new(),
        [only] => only.to_string(),
        [first, more @ ..] => format!("{first} (and {} more)", more.len()),
    }
}

/// The policies that an installation has compiled or removed.
#[derive(Default)]
struct ChangedPolicies {
    names: BTreeSet<Name>,
    /// True if a policy was deleted, or has a new type or stage. This changes the order of policies
    /// in routes.
    is_reordered: bool,
}

impl CompiledConfig {
    /// Compiles `config`, and reuses everything that has not changed. The time follows the changed
    /// objects and their users, with these exceptions:
    ///
    /// - A changed requirement examines all routes, and a changed team those of all teams.
    /// - All sites are examined for repaired files.
    /// - If a policy has changed, the routes that policies add are compiled again.
    ///
    /// # Errors
    /// Returns the violations of all objects that can't be served, unless `self` has closed them
    /// already.
    pub fn install(&self, config: &Config) -> Result<CompiledConfig, CompileError> {
        let next = self.install_closing(config)?;
        let violations = next.violations_since(self);
        if !violations.is_empty() {
            return Err(CompileError {
                revision: config.revision,
                violations,
            });
        }
        Ok(next)
    }

    /// Like [`Self::install`], but an object that can't be served only [closes](closed) its routes.
    ///
    /// # Errors
    /// Returns the violations of the objects without which no request can be served safely.
    pub fn install_closing(&self, config: &Config) -> Result<CompiledConfig, CompileError> {
        let mut next = self.clone();
        if config.revision != self.config.revision {
            next.revision_at = Timestamp::now().truncate_to_millis();
        }

        let mut violations = Violations::default();
        let config = &closed::with_stand_ins(config, &mut violations);

        let has_new_cluster_secrets = self.config.cluster_secrets != config.cluster_secrets;
        if has_new_cluster_secrets {
            next.install_cluster_secrets(config);
        }

        let old_secrets =
            std::mem::replace(&mut next.compile_context.secrets, config.secrets.clone());
        next.compile_context.drains = config.switches.drains.clone();
        next.compile_context.leases = config.leases.clone();

        // Each step comes before the objects that refer to its results: certificates, upstreams,
        // sinks, policies, and then routes.
        let renewed_certificates = next.install_certificates(config, &mut violations);
        let removed_upstreams = next.install_upstreams(config);
        let outdated_upstreams = upstreams_with_changed_drains_or_leases(&self.config, config);
        next.recompile_named(&outdated_upstreams);
        next.recompile_users(config, Kind::Certificate, &renewed_certificates);
        if has_new_cluster_secrets {
            // Affinity uses a secret that is derived from the pepper.
            next.recompile(|upstream| upstream.affinity.is_some());
        }

        let changed_secrets: BTreeSet<&Name> = old_secrets
            .diff(&config.secrets)
            .map(|diff| diff.name())
            .collect();
        next.recompile_users(config, Kind::Secret, changed_secrets.iter().copied());

        // Configs share their unchanged maps, so equal pointers prove that nothing has changed.
        let has_new_sinks = !self.config.sinks.ptr_eq(&config.sinks) || !changed_secrets.is_empty();
        if has_new_sinks {
            let log_fields = self.catalog.log_fields();
            next.sinks = self.sinks.install(config, log_fields, &mut |name, errors| {
                next.record_errors(Kind::Sink, name, errors);
            });
        }

        let changed_policies = next.install_policies(config);

        next.install_routes(config, &mut violations);
        for (name, entry) in config.routes_using(Kind::Secret, &changed_secrets) {
            next.put_route(name, entry, config);
        }
        next.install_sites(config);

        let has_changed_policies =
            !self.config.policies.ptr_eq(&config.policies) || !self.closed.is_empty();
        let has_changed_rotating_keys = !self.config.rotating_keys.ptr_eq(&config.rotating_keys);
        if has_changed_policies || has_changed_rotating_keys {
            next.own_routes = OwnRoutes::compile(&self.catalog, config);
            next.install_private_cookies(config);
        }
        // The compiled policies hold the lists that they need.
        if has_changed_policies || !self.config.address_lists.ptr_eq(&config.address_lists) {
            config.release_address_lists();
        }
        let mut declaring = ProtectedHeaders::outdated_policies(&self.config, config);
        declaring.extend(&changed_policies.names);
        for name in declaring {
            let declaration = next.policies.get(name).map(|policy| policy.declaration());
            next.protected_headers.set_policy(config, name, declaration);
        }
        next.install_consumers(config);
        next.install_revocations(config);
        next.install_blocks(config);

        // A caller may have lost access.
        if !has_same_callers(&self.config, config)
            || !has_same_rules(&self.config, config)
            || !renewed_certificates.is_empty()
        {
            next.access_version += 1;
        }

        if changed_policies.is_reordered {
            next.install_users_of_policies(config, &changed_policies.names, &mut violations);
        }
        next.install_users_of_upstreams(config, &removed_upstreams);
        next.install_tcp_routes(config);
        next.install_closed(config, &mut violations);
        next.keys.update(&self.config.keys, &config.keys);

        if !violations.is_empty() {
            return Err(CompileError {
                revision: config.revision,
                violations: violations.into_vec(),
            });
        }
        next.targets.update(&self.config, config);
        next.config = config.clone();
        next.protections_version += u64::from(!has_same_protections(self, &next));
        let has_other_credentials =
            !changed_policies.names.is_empty() || self.config.unreadable != config.unreadable;
        if !next.sinks.headers.is_empty() && (has_new_sinks || has_other_credentials) {
            let credential_headers = next.credential_headers();
            next.sinks.hide_credentials(&credential_headers);
        }
        Ok(next)
    }

    /// Collects the prefixes of the cookies that only the gateway may see.
    fn install_private_cookies(&mut self, config: &Config) {
        let is_used = |kind: &str| config.policies_of_type(kind).next().is_some();
        self.private_cookies = self
            .catalog
            .iter()
            .filter(|kind| !kind.private_cookies.is_empty() && is_used(kind.name))
            .flat_map(|kind| kind.private_cookies)
            .copied()
            .collect();
    }

    /// Installs the peppers, the secrets that are derived from them, and the secret of session
    /// tickets.
    fn install_cluster_secrets(&mut self, config: &Config) {
        let peppers = config
            .cluster_secrets
            .iter()
            .flat_map(|secrets| std::iter::once(&secrets.pepper).chain(&secrets.old_peppers));
        self.peppers = peppers
            .map(|pepper| hmac::Key::new(hmac::HMAC_SHA256, pepper))
            .collect();

        let secrets = config.cluster_secrets.as_deref();
        self.rate_secret = secrets
            .map(|secrets| derive_secret(&secrets.rate_pepper, b"phalanx rate limits 1"))
            .unwrap_or_default();
        // This secret rotates, because a thief could choose targets and canaries with it.
        self.compile_context.secret = secrets
            .map(|secrets| derive_secret(&secrets.pepper, b"phalanx choice of targets 1"))
            .unwrap_or_default();

        let ticket_secret = secrets.map(|secrets| &secrets.tickets);
        self.certificates.tickets = self.certificates.tickets.with_secret(ticket_secret);
    }

    /// Returns a compiled config that finds the routes of `config`, but can't serve requests.
    pub fn with_routes_of(&self, config: &Config) -> CompiledConfig {
        let mut next = self.clone();
        let ignored = &mut Violations::default();
        let config = closed::with_stand_ins(config, ignored);
        next.install_routes(&config, ignored);
        next.install_closed_routes(&config, ignored);
        // The checks reuse the compiled policies, so none may be of another version.
        for diff in self.config.policies.diff(&config.policies) {
            next.policies.remove(diff.name());
        }
        for diff in self.config.sites.diff(&config.sites) {
            next.sites.remove(diff.name());
        }
        next.targets.update(&self.config, &config);
        next.config = config;
        next
    }

    /// Returns a compiled config in which these upstreams are compiled again, with the current
    /// results of service discovery.
    pub fn refreshed(&self, outdated: &BTreeSet<Name>) -> CompiledConfig {
        let mut next = self.clone();
        next.recompile_named(outdated);
        next
    }

    /// Compiles the selected upstreams again. Their specs have not changed.
    fn recompile(&mut self, is_selected: impl Fn(&CompiledUpstream) -> bool) {
        let names: BTreeSet<Name> = self
            .upstreams
            .values()
            .filter(|upstream| is_selected(upstream))
            .map(|upstream| upstream.name.clone())
            .collect();
        self.recompile_named(&names);
    }

    /// Like [`Self::recompile`], for the upstreams that refer to these objects.
    fn recompile_users<'n>(
        &mut self,
        config: &Config,
        kind: Kind,
        names: impl IntoIterator<Item = &'n Name>,
    ) {
        let objects = names.into_iter().map(|name| (kind, name));
        let users = config.users_of_any(Kind::Upstream, objects);
        self.recompile_named(&users.into_iter().cloned().collect());
    }

    /// Like [`Self::recompile`], but only visits the upstreams with these names.
    fn recompile_named(&mut self, names: &BTreeSet<Name>) {
        let upstreams: Vec<_> = names
            .iter()
            .filter_map(|name| self.upstreams.get(name))
            .cloned()
            .collect();
        for old in &upstreams {
            match self.compile_upstream(&old.name, &old.spec, Some(old)) {
                Ok(upstream) => self.put_upstream(&old.name, Some(Arc::new(upstream))),
                // This should never happen, because the same spec was compiled before.
                Err(_) => tracing::error!(upstream = %old.name, "can't compile an upstream again"),
            }
        }
    }

    /// Compiles new and changed upstreams, and removes deleted ones. Returns the deleted ones.
    fn install_upstreams(&mut self, config: &Config) -> BTreeSet<Name> {
        let rerouted = self.select_proxied_upstreams(config);
        let mut removed = BTreeSet::new();
        let old_specs = self.config.upstreams.clone();
        for diff in old_specs.diff(&config.upstreams) {
            match diff {
                Diff::Removed(name, _) => {
                    removed.insert(name.clone());
                    self.put_upstream(name, None);
                }
                Diff::Put(name, _, entry) => self.install_upstream(name, &entry.spec),
            }
        }

        self.recompile_named(&rerouted);
        removed
    }

    /// Compiles and inserts an upstream, or closes it.
    fn install_upstream(&mut self, name: &Name, spec: &Arc<model::Upstream>) {
        let old = self.upstreams.get(name).map(|old| &**old);
        let compiled = self.compile_upstream(name, spec, old);
        let upstream = self.unless_closed(Kind::Upstream, name, compiled);
        self.put_upstream(name, upstream.map(Arc::new));
    }

    /// Compiles an upstream of `config`.
    ///
    /// # Errors
    /// All violations in the upstream.
    pub fn compile_upstream(
        &self,
        name: &Name,
        spec: &Arc<model::Upstream>,
        old: Option<&CompiledUpstream>,
    ) -> Result<CompiledUpstream, Vec<Violation>> {
        CompiledUpstream::compile(name, spec, old, &self.compile_context, |name| {
            self.certificates.key(name)
        })
    }

    /// Inserts or replaces an upstream, or removes it with `None`. Also updates the number of
    /// upstreams with the PROXY protocol, and the set of upstreams with active health checks.
    fn put_upstream(&mut self, name: &Name, upstream: Option<Arc<CompiledUpstream>>) {
        if let Some(new) = &upstream
            && new.transport.proxy_protocol.is_some()
        {
            self.proxy_protocol_upstreams += 1;
        }
        if let Some(new) = &upstream
            && new.spec.health.active.is_some()
        {
            self.checked.insert(name.clone());
        } else {
            self.checked.remove(name);
        }

        let old = match upstream {
            Some(upstream) => self.upstreams.insert(name.clone(), upstream),
            None => self.upstreams.remove(name),
        };
        if old.is_some_and(|old| old.transport.proxy_protocol.is_some()) {
            self.proxy_protocol_upstreams -= 1;
        }
    }

    /// Compiles the policies that have changed, or whose overrides or dependencies have.
    fn install_policies(&mut self, config: &Config) -> ChangedPolicies {
        let mut changed = ChangedPolicies::default();
        let mut stale = BTreeSet::new();
        let old_specs = self.config.policies.clone();
        for diff in old_specs.diff(&config.policies) {
            match diff {
                Diff::Removed(name, _) => {
                    changed.is_reordered = true;
                    changed.names.insert(name.clone());
                    self.policies.remove(name);
                }
                Diff::Put(name, old, entry) => {
                    let is_retyped = old.is_some_and(|old| old.spec.kind != entry.spec.kind);
                    if is_retyped {
                        // The counters of the earlier type must not be reused.
                        self.policies.remove(name);
                    }
                    changed.is_reordered |= is_retyped;
                    stale.insert(name);
                }
            }
        }

        stale.extend(dependent_policies(&self.catalog, &self.config, config));
        // The repair of another object may open a closed policy.
        let closed = self.closed.clone();
        let closed_policies = closed.keys().filter(|(kind, _)| *kind == Kind::Policy);
        stale.extend(closed_policies.map(|(_, name)| name));

        // A stale policy needs all its variants again, and any other only those of changed groups.
        let mut overrides = changed_overrides(&self.config, config);
        overrides.retain(|policy, _| !stale.contains(policy));
        stale.extend(overrides.keys().copied());

        let mut results = Vec::new();
        for name in in_build_order(&self.catalog, config, stale) {
            let Some(entry) = config.policies.get(name) else {
                continue;
            };
            let before = self.policies.get(name).map(|before| &**before);
            let compiler = Compiler {
                compiled: Some(&self.policies),
                ..self.compiler(config)
            };
            let built = match before.zip(overrides.get(name)) {
                Some((before, groups)) => {
                    before.with_changed_groups(name, &entry.spec, groups, compiler)
                }
                None => GroupedPolicy::build(name, &entry.spec, before, compiler),
            };
            let built = built.and_then(|policy| {
                OwnRoutes::check(&self.catalog, config, name, entry).map(|()| policy)
            });
            let (policy, errors) = match built {
                Ok(policy) => (policy, Vec::new()),
                Err(errors) => (GroupedPolicy::closed(name, &entry.spec, compiler), errors),
            };
            changed.is_reordered |= before.is_some_and(|before| before.stage != policy.stage);
            self.policies.insert(name.clone(), Arc::new(policy));
            results.push((name.clone(), errors));
        }
        for (name, errors) in results {
            self.record_errors(Kind::Policy, &name, errors);
            changed.names.insert(name);
        }
        changed
    }

    fn install_consumers(&mut self, config: &Config) {
        for diff in self.config.consumers.diff(&config.consumers) {
            match diff {
                Diff::Removed(name, _) => self.consumers.remove(name),
                Diff::Put(name, _, entry) => {
                    self.consumers.insert(name.clone(), entry.spec.clone())
                }
            };
        }
    }

    fn install_revocations(&mut self, config: &Config) {
        for diff in self.config.revocations.diff(&config.revocations) {
            match diff {
                Diff::Removed(name, old) => self.revocations.remove(name, &old.spec),
                Diff::Put(name, old, new) => {
                    if let Some(old) = old {
                        self.revocations.remove(name, &old.spec);
                    }
                    self.revocations.insert(name, &new.spec);
                }
            }
        }
    }

    /// Compiles new and changed certificates, and returns their names. Removes deleted ones.
    pub fn install_certificates(
        &mut self,
        config: &Config,
        violations: &mut Violations,
    ) -> BTreeSet<Name> {
        let mut renewed = BTreeSet::new();
        for diff in self.config.certificates.diff(&config.certificates) {
            match diff {
                Diff::Removed(name, _) => self.certificates.remove(name),
                Diff::Put(name, ..) => {
                    renewed.insert(name.clone());
                }
            }
        }

        // A compiled certificate contains the secret of its session tickets.
        let has_new_cluster_secrets = self.config.cluster_secrets != config.cluster_secrets;
        let outdated: Vec<&Name> = if has_new_cluster_secrets {
            config.certificates.keys().collect()
        } else {
            renewed.iter().collect()
        };
        for name in outdated {
            let Some(entry) = config.certificates.get(name) else {
                continue;
            };
            match tls::certificate::compile(name, &entry.spec, &self.certificates.tickets) {
                Ok(certificate) => self.certificates.insert(Arc::new(certificate)),
                Err(errors) => violations.extend(errors),
            }
        }
        renewed
    }
}

/// True if both configs share all objects by which callers are identified or revoked.
fn has_same_callers(old: &Config, new: &Config) -> bool {
    old.keys.ptr_eq(&new.keys)
        && old.consumers.ptr_eq(&new.consumers)
        && old.revocations.ptr_eq(&new.revocations)
        && old.rotating_keys.ptr_eq(&new.rotating_keys)
}

/// True if both configs share all objects that decide which policies of access a route has, and
/// what they allow.
fn has_same_rules(old: &Config, new: &Config) -> bool {
    old.routes.ptr_eq(&new.routes)
        && old.requirements.ptr_eq(&new.requirements)
        && old.teams.ptr_eq(&new.teams)
        && old.policies.ptr_eq(&new.policies)
        && old.groups.ptr_eq(&new.groups)
        && old.secrets.ptr_eq(&new.secrets)
        && old.address_lists.ptr_eq(&new.address_lists)
}

/// True if [`CompiledConfig::protections_version`] can stay. Repaired files need no new object to
/// bring back a site or a policy.
fn has_same_protections(before: &CompiledConfig, after: &CompiledConfig) -> bool {
    let old = &before.config;
    let new = &after.config;
    has_same_rules(old, new)
        && old.tcp_routes.ptr_eq(&new.tcp_routes)
        && old.upstreams.ptr_eq(&new.upstreams)
        && old.certificates.ptr_eq(&new.certificates)
        && old.sites.ptr_eq(&new.sites)
        && old.schemas.ptr_eq(&new.schemas)
        && old.rule_sets.ptr_eq(&new.rule_sets)
        && old.unreadable.ptr_eq(&new.unreadable)
        && before.sites.len() == after.sites.len()
        && before.closed.keys().eq(after.closed.keys())
}

/// Returns the upstreams whose drains or leases differ.
fn upstreams_with_changed_drains_or_leases(old: &Config, new: &Config) -> BTreeSet<Name> {
    let names = [old, new].into_iter().flat_map(|config| {
        config
            .switches
            .drains
            .upstreams()
            .chain(config.leases.upstreams())
    });
    let differs = |name: &&Name| {
        old.switches.drains.get(name) != new.switches.drains.get(name)
            || old.leases.get(name) != new.leases.get(name)
    };
    names.filter(differs).cloned().collect()
}

/// Derives a secret for one purpose. It is the same on all nodes of a cluster.
fn derive_secret(pepper: &[u8; 32], purpose: &[u8]) -> HashSecret {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, pepper), purpose);
    let big_endian = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |number, byte| (number << 8) | u64::from(*byte))
    };
    let (first, rest) = tag.as_ref().split_at(size_of::<u64>());
    HashSecret {
        key0: big_endian(first),
        key1: big_endian(&rest[..size_of::<u64>()]),
    }
}

#[cfg(test)]
mod tests;
