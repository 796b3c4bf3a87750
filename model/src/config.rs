//! The replicated configuration of the data plane.
//!
//! `Config` and the compiled config keep their objects in persistent maps (`imbl`). A copy shares
//! all data with the original, and a comparison takes time only for the differences. So a change to
//! one route does not copy, compare or compile the others, and requests in flight keep their old
//! config. In exchange, a look-up is a little slower than in a normal map.

mod alias;
mod certificate_hosts;
mod owners;
mod references;
mod users;

use std::{collections::BTreeMap, fmt, ops::Bound, sync::Arc};

use imbl::OrdMap;
use itertools::Itertools;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use self::alias::Aliases;
pub use self::certificate_hosts::CertificateHosts;
pub use crate::entry::{Difference, StoredObject};
use crate::{
    AddressList, Certificate, Consumer, Entry, FloatingIp, Group, Key, KeyImport, Kind, Leases,
    Name, NamedSecret, Objects, Policy, PolicyFiles, Registry, Requirement, Revision, Revocation,
    RotatingKey, Route, Sink, Site, Sso, Switches, TcpRoute, Team, Upstream,
    files::Contents,
    hash_index::HashIndex,
    host_matches,
    key::{Keys, StoredKey},
    objects::Diff,
    requirement::{HostPrefix, RoutePolicies},
    rollout::Canaries,
    team::LazyHostPrefixes,
};

/// An object whose document this version cannot parse. The document is kept unchanged.
#[derive(Debug, Clone, PartialEq)]
pub struct UnreadableObject {
    /// The stored form of the object.
    pub stored: StoredObject,
    /// The parser error.
    pub error: String,
}

/// The cluster's secrets that the data plane uses. They are never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secrets {
    /// API keys are stored as HMAC-SHA256 digests under this key.
    pub pepper: [u8; 32],
    /// The number of peppers that the cluster had before this one.
    pub pepper_number: u32,
    /// Earlier peppers that API keys may still use, the newest first.
    pub old_peppers: Vec<[u8; 32]>,
    /// The keys of quotas and rate limits, and the fingerprints of imports, are hashed with this
    /// pepper. It may be a stolen one, so it must never verify a credential.
    pub rate_pepper: [u8; 32],
    /// TLS session tickets are encrypted under keys derived from this secret.
    pub tickets: [u8; 32],
}

impl Secrets {
    /// Returns the secrets of a cluster that has used one secret for everything since it was
    /// formed.
    pub fn single(secret: [u8; 32]) -> Self {
        Self {
            pepper: secret,
            pepper_number: 0,
            old_peppers: Vec::new(),
            rate_pepper: secret,
            tickets: secret,
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(…)")
    }
}

/// The replicated configuration of the data plane at one [`Revision`].
///
/// The maps share structure. So a clone is cheap, and comparing two configs ([`Objects::diff`])
/// takes time proportional to their differences.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Config {
    /// The revision of this configuration.
    pub revision: Revision,
    /// Pools of targets.
    pub upstreams: Objects<Upstream>,
    /// Policies that routes can use.
    pub policies: Objects<Policy>,
    /// Groups of consumers, which can have their own policy settings.
    pub groups: Objects<Group>,
    /// Clients that the gateway identifies, for example by their API keys.
    pub consumers: Objects<Consumer>,
    /// Routes for HTTP requests.
    pub routes: Objects<Route>,
    /// API keys of consumers.
    pub keys: Keys,
    /// The API keys that were imported, including revoked ones.
    pub key_imports: Objects<KeyImport>,
    /// TLS certificates of the gateway.
    pub certificates: Objects<Certificate>,
    /// Routes for TCP connections that are forwarded without TLS termination.
    pub tcp_routes: Objects<TcpRoute>,
    /// Secrets that policies and upstreams refer to.
    pub secrets: Objects<NamedSecret>,
    /// Tokens and sessions that are refused although they have not expired.
    pub revocations: Objects<Revocation>,
    /// Keys that the cluster creates and rotates itself.
    pub rotating_keys: Objects<RotatingKey>,
    /// Descriptions of APIs.
    pub schemas: Objects<PolicyFiles>,
    /// Rules of the firewall.
    pub rule_sets: Objects<PolicyFiles>,
    /// Files that routes serve.
    pub sites: Objects<Site>,
    /// Networks that policies allow or deny.
    pub address_lists: Objects<AddressList>,
    /// Receivers of traces and log lines.
    pub sinks: Objects<Sink>,
    /// Policies that requests need, whichever route takes them.
    pub requirements: Objects<Requirement>,
    /// Addresses that one node at a time answers for.
    pub floating_ips: Objects<FloatingIp>,
    /// Identity providers for the logins of admins.
    pub sso: Objects<Sso>,
    /// Kubernetes clusters and Consul datacenters that provide targets.
    pub registries: Objects<Registry>,
    /// The teams that own some of the other objects.
    pub teams: Objects<Team>,
    /// The objects that this version cannot parse. The maps above lack them.
    pub unreadable: OrdMap<(Kind, Name), UnreadableObject>,
    /// The [original](StoredObject::original) documents of upgraded objects. They are rare, so an
    /// entry has no room for one.
    pub(crate) outdated: OrdMap<(Kind, Name), Arc<[u8]>>,
    /// The cluster's secrets that the data plane uses; `None` before the cluster is formed.
    pub cluster_secrets: Option<Arc<Secrets>>,
    /// The switches of the cluster. Like its secrets, they change without a new revision.
    pub switches: Switches,
    /// The targets that have registered themselves. They also change without a new revision.
    pub leases: Leases,
    /// The progress of canaries. It also changes without a new revision.
    pub canaries: Canaries,
    /// The files that objects can name. They also change without a new revision.
    pub contents: Contents,
    /// A copy of [`Cluster::team_starts_s`](crate::cluster::Cluster::team_starts_s).
    pub team_starts_s: Arc<BTreeMap<Name, u64>>,
    /// The revision whose changes this config leaves out, because another node serves them first.
    pub held_back: Option<Revision>,
    /// Which requests each route takes, for finding overlaps.
    pub(crate) host_matches: HashIndex,
    /// Which connections each TCP route takes, for finding overlaps.
    pub(crate) tcp_host_matches: HashIndex,
    /// The objects that refer to each object, without consumers and API keys.
    pub(crate) users: HashIndex,
    /// The consumers of each group.
    pub(crate) group_members: HashIndex,
    /// The names of consumers by their aliases.
    pub(crate) consumer_aliases: Aliases,
    /// The names of groups by their aliases.
    pub(crate) group_aliases: Aliases,
    /// The names of certificates by their hosts.
    pub certificate_hosts: CertificateHosts,
    /// Which team each request belongs to.
    pub(crate) host_prefixes: LazyHostPrefixes,
}

/// Evaluates an expression with the object map for a kind. API keys are stored differently, so they
/// need a separate expression.
///
/// The brackets contain the borrow of the config: `&self` or `&mut self`.
macro_rules! with_objects {
    ([$($config:tt)+], $kind:expr, $map:ident => $use:expr, keys => $keys:expr) => {
        match $kind {
            Kind::Upstream => { let $map = $($config)+.upstreams; $use }
            Kind::Policy => { let $map = $($config)+.policies; $use }
            Kind::Group => { let $map = $($config)+.groups; $use }
            Kind::Consumer => { let $map = $($config)+.consumers; $use }
            Kind::Route => { let $map = $($config)+.routes; $use }
            Kind::Key => $keys,
            Kind::KeyImport => { let $map = $($config)+.key_imports; $use }
            Kind::Certificate => { let $map = $($config)+.certificates; $use }
            Kind::TcpRoute => { let $map = $($config)+.tcp_routes; $use }
            Kind::Secret => { let $map = $($config)+.secrets; $use }
            Kind::Revocation => { let $map = $($config)+.revocations; $use }
            Kind::RotatingKey => { let $map = $($config)+.rotating_keys; $use }
            Kind::Schema => { let $map = $($config)+.schemas; $use }
            Kind::RuleSet => { let $map = $($config)+.rule_sets; $use }
            Kind::Sink => { let $map = $($config)+.sinks; $use }
            Kind::Requirement => { let $map = $($config)+.requirements; $use }
            Kind::FloatingIp => { let $map = $($config)+.floating_ips; $use }
            Kind::Sso => { let $map = $($config)+.sso; $use }
            Kind::Registry => { let $map = $($config)+.registries; $use }
            Kind::Site => { let $map = $($config)+.sites; $use }
            Kind::AddressList => { let $map = $($config)+.address_lists; $use }
            Kind::Team => { let $map = $($config)+.teams; $use }
        }
    };
}

impl Config {
    /// Returns the stored form of an object.
    pub fn get(&self, kind: Kind, name: &Name) -> Option<StoredObject> {
        let readable = with_objects!([&self], kind, map => map.get(name).map(Entry::object),
            keys => self.keys.get(name.as_str()).map(StoredKey::object));
        let key = (kind, name.clone());
        match readable {
            Some(stored) => Some(StoredObject {
                outdated: self.outdated.get(&key).cloned(),
                ..stored
            }),
            None => Some(self.unreadable.get(&key)?.stored.clone()),
        }
    }

    /// Inserts or replaces an object in its stored form, as when the configuration is loaded from
    /// disk or a snapshot.
    pub fn insert(&mut self, kind: Kind, name: Name, stored: StoredObject) {
        self.remove(kind, &name);
        self.insert_new(kind, name, stored);
    }

    /// Like [`Self::insert`], for an object that does not exist.
    pub(crate) fn insert_new(&mut self, kind: Kind, name: Name, stored: StoredObject) {
        if let Some(original) = &stored.outdated {
            self.outdated.insert((kind, name.clone()), original.clone());
        }

        let inserted = with_objects!([&mut self], kind, map => insert(map, &name, &stored),
            keys => self.insert_key(&name, &stored));
        match inserted {
            Ok(()) => self.change_indexes(kind, &name, HashIndex::insert, Aliases::insert),
            Err(error) => {
                self.unreadable
                    .insert((kind, name), UnreadableObject { stored, error });
            }
        }
    }

    /// Removes an object. Returns true if it existed.
    pub fn remove(&mut self, kind: Kind, name: &Name) -> bool {
        self.change_indexes(kind, name, HashIndex::remove, Aliases::remove);
        let is_removed = with_objects!([&mut self], kind, map => map.remove(name).is_some(),
            keys => self.keys.remove(name.as_str()));
        let key = (kind, name.clone());
        self.outdated.remove(&key);
        self.unreadable.remove(&key).is_some() || is_removed
    }

    fn insert_key(&mut self, name: &Name, stored: &StoredObject) -> Result<(), String> {
        let mut key: Key =
            serde_json::from_slice(&stored.doc).map_err(|error| error.to_string())?;
        // All keys of a consumer share the memory for its name.
        if let Some((consumer, _)) = self.consumers.get_key_value(&key.consumer) {
            key.consumer = consumer.clone();
        }
        self.keys.insert(StoredKey::new(name, key, stored));
        Ok(())
    }

    /// Adds an existing object to the indexes for its kind, or removes it from them.
    fn change_indexes(
        &mut self,
        kind: Kind,
        name: &Name,
        change_hashes: fn(&mut HashIndex, &Name, &mut dyn Iterator<Item = u64>),
        change_aliases: fn(&mut Aliases, &Name, &[String]),
    ) {
        let mut terms = self.hash_terms(kind, name).into_iter();
        if kind == Kind::Consumer {
            change_hashes(&mut self.group_members, name, &mut terms);
        } else {
            change_hashes(&mut self.users, name, &mut terms);
        }

        match kind {
            // The routes of controllers are not indexed. They may overlap with any route, because
            // the Gateway API defines their precedence.
            Kind::Route | Kind::TcpRoute if name.belongs_to_controller() => {}
            Kind::Route if let Some(entry) = self.routes.get(name) => {
                let mut hashes =
                    host_matches::route_host_matches(&entry.spec).map(|host_match| host_match.hash);
                change_hashes(&mut self.host_matches, name, &mut hashes);
            }
            Kind::TcpRoute if let Some(entry) = self.tcp_routes.get(name) => {
                let mut hashes = host_matches::tcp_route_host_matches(&entry.spec)
                    .map(|host_match| host_match.hash);
                change_hashes(&mut self.tcp_host_matches, name, &mut hashes);
            }
            Kind::Consumer if let Some(entry) = self.consumers.get(name) => {
                change_aliases(&mut self.consumer_aliases, name, &entry.spec.aliases);
            }
            Kind::Group if let Some(entry) = self.groups.get(name) => {
                change_aliases(&mut self.group_aliases, name, &entry.spec.aliases);
            }
            Kind::Certificate if let Some(entry) = self.certificates.get(name) => {
                self.certificate_hosts
                    .change(name, &entry.spec, change_aliases);
            }
            Kind::Team => self.host_prefixes = LazyHostPrefixes::default(),
            _ => {}
        }
    }

    /// Returns this configuration with the parts of `newer` that can revoke access: API keys,
    /// consumers, revocations, and the keys for tokens and sessions. The switches, the leases and
    /// the progress of canaries are also the newer ones.
    #[must_use]
    pub fn with_callers_of(&self, newer: &Self) -> Self {
        let mut merged = Self {
            keys: newer.keys.clone(),
            consumers: newer.consumers.clone(),
            group_members: newer.group_members.clone(),
            consumer_aliases: newer.consumer_aliases.clone(),
            revocations: newer.revocations.clone(),
            rotating_keys: newer.rotating_keys.clone(),
            cluster_secrets: newer.cluster_secrets.clone(),
            switches: newer.switches.clone(),
            leases: newer.leases.clone(),
            canaries: newer.canaries.clone(),
            ..self.clone()
        };

        // The consumers of a team that only one config has would get the wrong owner.
        for diff in self.teams.diff(&newer.teams) {
            if let Diff::Removed(team, _) | Diff::Put(team, None, _) = diff {
                for consumer in newer.names_with_prefix(Kind::Consumer, team) {
                    merged.remove(Kind::Consumer, &consumer);
                }
            }
        }
        merged
    }

    /// True if this policy is a rate limit or quota of `tokens`. All limits of a policy have one
    /// unit.
    ///
    /// As an exception, `model` reads the fields of a policy type here. The admin API and the
    /// overrides of groups both need the unit, and have only the config.
    pub fn counts_tokens(&self, policy: &str) -> bool {
        let Some(entry) = self.policies.get(policy) else {
            return false;
        };

        let body = &entry.spec.body;
        let limit = match (body.get("limit"), body.get("limits")) {
            (Some(limit), _) if limit.is_object() => Some(limit),
            (_, Some(Value::Object(limits))) => limits.values().next(),
            _ => None,
        };
        limit.is_some_and(|limit| !limit["tokens"].is_null())
    }

    /// True if this policy is a ban: a rate limit with `failures`.
    pub fn counts_failures(&self, policy: &str) -> bool {
        let entry = self.policies.get(policy);
        let failures = entry.and_then(|entry| entry.spec.body.get("failures"));
        failures.is_some_and(Value::is_array)
    }

    /// True if this policy is a ban that counts by `address` or by `network`.
    pub fn bans_addresses(&self, policy: &str) -> bool {
        let is_address = |part: &Value| *part == "address" || part.get("network").is_some();
        let entry = self.policies.get(policy);
        let by = entry.and_then(|entry| entry.spec.body.get("by"));
        self.counts_failures(policy)
            && by.is_some_and(|by| match by {
                Value::Array(parts) => parts.iter().any(is_address),
                part => is_address(part),
            })
    }

    /// Returns the effective policies of a route. Use this instead of [`Route::policies`], which
    /// lacks the required policies.
    ///
    /// Requirements for requests that the teams' host prefixes keep from the route are left out.
    pub fn policies_of<'c>(&'c self, name: &Name, route: &'c Route) -> RoutePolicies<'c> {
        let mut policies = RoutePolicies::new(route, &self.requirements);
        if self.teams.is_empty() || policies.requirements.is_empty() {
            return policies;
        }

        let team = self.team_of_route(name, route.kubernetes.as_deref());
        let owned: Vec<HostPrefix<'_>> = match team.and_then(|team| self.teams.get(team)) {
            Some(entry) => entry.spec.host_prefixes().collect(),
            None if route.kubernetes.is_some() => vec![HostPrefix::ALL],
            None => return policies,
        };
        let is_served =
            |part: HostPrefix<'_>| self.host_prefixes().team_of(part.host, part.prefix) == team;
        policies
            .requirements
            .retain(|required| required.spec.concerns_within(route, &owned, is_served));
        policies
    }

    /// Returns the effective policies of a route, and the policies of its steps.
    pub fn all_policies_of<'c>(
        &'c self,
        name: &Name,
        route: &'c Route,
    ) -> impl Iterator<Item = &'c Name> + use<'c> {
        let steps = route
            .compose
            .iter()
            .flat_map(|compose| compose.steps.values());
        self.policies_of(name, route)
            .names()
            .into_iter()
            .chain(steps.flat_map(|step| &step.policies))
    }

    /// Returns the number of objects of this kind, including unreadable ones.
    pub fn count(&self, kind: Kind) -> usize {
        let readable = with_objects!([&self], kind, map => map.len(), keys => self.keys.count());
        readable + self.unreadable_names(kind).count()
    }

    /// Returns the sorted names of all objects of this kind, including unreadable ones.
    pub fn names(&self, kind: Kind) -> Vec<Name> {
        self.names_after(kind, "").collect()
    }

    /// Like [`Self::names`], for the names that sort after `after`.
    pub fn names_after<'c>(
        &'c self,
        kind: Kind,
        after: &str,
    ) -> Box<dyn Iterator<Item = Name> + 'c> {
        let bounds = (Bound::Excluded(after), Bound::Unbounded);
        let readable = with_objects!([&self], kind, map => map.names_after(after),
            keys => Box::new(self.keys.range(bounds).map(StoredKey::name)));

        let unreadable: Vec<Name> = self
            .unreadable_names(kind)
            .filter(|name| name.as_str() > after)
            .cloned()
            .collect();
        // The data plane's config has a stand-in beside each unreadable route.
        Box::new(readable.merge(unreadable).dedup())
    }

    fn unreadable_names(&self, kind: Kind) -> impl Iterator<Item = &Name> {
        let keys = self.unreadable.keys();
        keys.filter(move |key| key.0 == kind).map(|key| &key.1)
    }
}

/// Parses a stored object, and adds it to the map. Fails with the parser's message.
fn insert<T: DeserializeOwned + Send + Sync + 'static>(
    map: &mut Objects<T>,
    name: &Name,
    stored: &StoredObject,
) -> Result<(), String> {
    // Unknown fields are ignored here: they come from a newer version. Documents that people write
    // are parsed strictly (see `document`).
    let spec: T = serde_json::from_slice(&stored.doc).map_err(|error| error.to_string())?;

    let entry = Entry {
        created: stored.created,
        changed: stored.changed,
        doc: stored.doc.clone(),
        spec: Arc::new(spec),
    };
    map.insert(name.clone(), entry);
    Ok(())
}
