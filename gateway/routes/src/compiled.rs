//! A config compiled for the data plane. It shares all unchanged parts with the previous one.

pub mod compose;
mod endpoints;
pub mod explain;
pub mod index;
pub mod install;
mod known_keys;
pub mod metrics;
pub mod new_path;
pub mod own_routes;
pub mod paths;
mod plain_http;
mod preflights;
pub mod protected_headers;
mod protection;
pub mod required;
mod revocations;
pub mod route;
pub mod router;
mod shared_targets;
pub mod sinks;
pub mod site;
mod spellings;
mod suffixes;
mod switches;
pub mod tcp;
pub mod teams;
mod underscores;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use ahash::RandomState;
use aws_lc_rs::hmac;
use base::{address_set::AddressSet, clock::Timestamp, hash_secret::HashSecret};
use gateway_core::{
    message::{
        matcher::{Arrival, Head},
        pattern::PathPattern,
        provenance::TargetFingerprint,
        reading::Reading,
    },
    support::{Map, limits::Limits},
    tls::{CrlInfo, certificate::ServerCertificate, certificates::Certificates, tickets::Tickets},
};
use http::{HeaderMap, HeaderName, Method};
use imbl::{OrdMap, OrdSet};
use model::{Config, Consumer, Kind, Name, Owner, Revision, Violation, key::StoredKey};
use policy::{
    Catalog, Declaration, Purpose, StateMap,
    caller::AccessToken,
    directory::Directory,
    host::{Compiler, GroupedPolicy},
    stats::PolicyStats,
};
use upstream::{
    compiled::{CompileContext, CompiledUpstream},
    sources::Sources,
};

use self::{
    endpoints::EndpointRoutes,
    index::RouteIndex,
    known_keys::{Digest, KnownKeys},
    protected_headers::ProtectedHeaders,
    revocations::Revocations,
    shared_targets::TargetIndex,
};
use crate::compiled::{
    metrics::RouteCounts, own_routes::OwnRoutes, required::RequirementSet, router::Router,
};
pub use route::{Action, CompiledRoute};
pub use spellings::TargetIdentity;

/// A config compiled for the data plane. [`CompiledConfig::install`] creates the next one from it.
#[derive(Clone)]
pub struct CompiledConfig {
    /// The config from which all other fields are compiled.
    pub config: Config,
    // An ordered map: with many small entries, it needs a quarter of the memory of a persistent
    // hash map, and each request needs at most one look-up in it.
    /// The config's routes, without those that the gateway adds for policies.
    pub routes: OrdMap<Name, Arc<CompiledRoute>>,
    /// The API keys, by their digests, with the time of their last use.
    keys: KnownKeys,
    /// A hash map of the config's consumers. The config's ordered map would compare names at each
    /// level.
    consumers: Map<Name, Arc<Consumer>>,
    /// The upstreams, each with its connection pools and health status.
    pub upstreams: Map<Name, Arc<CompiledUpstream>>,
    /// The sites whose lists of files are readable.
    sites: Map<Name, Arc<site::CompiledSite>>,
    /// The upstreams with active health checks.
    pub(crate) checked: OrdSet<Name>,
    /// The compiled policies, with their overrides for groups.
    pub policies: Map<Name, Arc<GroupedPolicy>>,
    /// The types that policies can have.
    pub catalog: Catalog,
    /// The state that the policy types created at startup.
    pub policy_state: Arc<StateMap>,
    /// The number of upstreams whose targets get a PROXY header with the client's address.
    pub proxy_protocol_upstreams: usize,
    /// The keys for hashing API keys, newest first. A stored hash may have been created with any of
    /// them.
    pub(crate) peppers: Vec<hmac::Key>,
    /// The secret for hashing rate limit keys. It is derived from the rate pepper, so it is the
    /// same on all nodes, and after a rotation.
    pub(crate) rate_secret: HashSecret,
    /// Finds the best match for one spelling of a request.
    pub router: Router,
    /// Finds the routes near a pattern.
    index: RouteIndex,
    /// Finds the upstreams that have a target.
    targets: TargetIndex,
    /// When this node began to install the revision, in whole milliseconds.
    pub revision_at: Timestamp,
    /// Changes whenever a route is removed or replaced. The revision can't show this: while a
    /// change is staged on another node, two configs have the same revision.
    routes_version: u64,
    /// Changes whenever a request may get another route, other protections or another target. Keys,
    /// consumers and revocations only decide who passes a protection, so they leave it unchanged.
    pub protections_version: u64,
    /// The number of routes that match raw paths.
    raw_routes: usize,
    /// The routes that the gateway adds itself for policies.
    own_routes: OwnRoutes,
    /// The config's routes that name a policy with endpoints.
    endpoint_routes: EndpointRoutes,
    /// The prefixes of the private cookies of all policies.
    pub private_cookies: Vec<&'static str>,
    /// The protected headers that every client may send.
    pub protected_headers: ProtectedHeaders,
    /// The revoked access tokens.
    revocations: Revocations,
    /// The addresses of all blocks, also of expired ones.
    blocked: Arc<AddressSet>,
    /// Changes whenever a caller may have lost access.
    pub access_version: u64,
    /// The certificates, indexed by their hosts.
    pub certificates: Certificates,
    /// The TCP routes, indexed by listener and host.
    pub tcp: tcp::TcpRoutes,
    /// The receivers of logs, traces and notifications.
    pub sinks: sinks::Sinks,
    /// The context that upstreams are compiled in, apart from the config.
    pub compile_context: CompileContext,
    /// The names of this node's listeners, or `None` if they are unknown.
    pub listeners: Option<Arc<BTreeSet<String>>>,
    /// The limits that apply when a request is explained.
    pub limits: Arc<Limits>,
    /// The response counters of each route.
    pub route_counts: Arc<RouteCounts>,
    /// True if the compiled config only serves a single trial request from gwctl.
    pub is_trial: bool,
    /// The readable objects that can't be compiled, with their errors.
    closed: OrdMap<(Kind, Name), Vec<Violation>>,
}

/// The result of routing a request.
#[derive(Debug, Clone, Copy)]
pub struct Matched<'p> {
    /// The matching route.
    pub route: &'p Arc<CompiledRoute>,
    /// The index of the route's match.
    pub index: usize,
    /// The requirements that cover some requests of the route, but that don't cover this
    /// request. A bit set, so 0 is empty.
    pub exempt: RequirementSet,
    /// True if the route serves the request as another spelling of its own paths.
    pub is_respelled: bool,
    /// True if the request is for an endpoint of one of the route's policies. Its path then need
    /// not fit the match, and it must not reach the route's action.
    pub is_for_endpoint: bool,
}

impl<'p> Matched<'p> {
    /// Creates a match that is exempt from no requirement.
    pub fn new(route: &'p Arc<CompiledRoute>, index: usize) -> Self {
        Self {
            route,
            index,
            exempt: 0,
            is_respelled: false,
            is_for_endpoint: false,
        }
    }

    /// Returns the path pattern of the match.
    pub fn pattern(self) -> &'p PathPattern {
        &self.route.matches[self.index].path
    }
}

impl CompiledConfig {
    /// Compiles an empty config. Compiled configs created from it never look up host names of
    /// targets.
    pub fn new(catalog: Catalog) -> Self {
        let (sources, _unresolved) = Sources::new();
        Self::with_context(catalog, Tickets::off(), CompileContext::new(sources, None))
    }

    /// Compiles an empty config, with the standard policy types.
    #[cfg(test)]
    pub(crate) fn empty() -> Self {
        Self::new(policies_standard::standard())
    }

    /// Compiles an empty config with these session tickets and this compile context.
    pub fn with_context(
        catalog: Catalog,
        tickets: Arc<Tickets>,
        compile_context: CompileContext,
    ) -> Self {
        let hasher = RandomState::new();
        Self {
            config: Config::default(),
            routes: OrdMap::new(),
            upstreams: Map::with_hasher(hasher.clone()),
            sites: Map::with_hasher(hasher.clone()),
            checked: OrdSet::new(),
            policies: Map::with_hasher(hasher.clone()),
            catalog,
            policy_state: Arc::default(),
            proxy_protocol_upstreams: 0,
            keys: KnownKeys::new(hasher.clone()),
            consumers: Map::with_hasher(hasher.clone()),
            peppers: Vec::new(),
            rate_secret: HashSecret::default(),
            router: Router::new(hasher.clone()),
            index: RouteIndex::default(),
            targets: TargetIndex::default(),
            revision_at: Timestamp::EPOCH,
            routes_version: 0,
            protections_version: 0,
            closed: OrdMap::new(),
            raw_routes: 0,
            own_routes: OwnRoutes::new(hasher.clone()),
            endpoint_routes: EndpointRoutes::default(),
            private_cookies: Vec::new(),
            protected_headers: ProtectedHeaders::default(),
            revocations: Revocations::new(hasher.clone()),
            blocked: Arc::default(),
            access_version: 0,
            certificates: Certificates::new(tickets, hasher.clone()),
            tcp: tcp::TcpRoutes::new(hasher),
            sinks: sinks::Sinks::default(),
            compile_context,
            listeners: None,
            limits: Arc::default(),
            route_counts: Arc::new(RouteCounts::new(1)),
            is_trial: false,
        }
    }

    /// Returns this data plane's compiler for the policies of `config`.
    pub fn compiler<'a>(&'a self, config: &'a Config) -> Compiler<'a> {
        let purpose = if self.is_trial {
            Purpose::Trial
        } else {
            Purpose::Serve
        };
        Compiler {
            purpose,
            node: Some(&self.policy_state),
            ..Compiler::check(&self.catalog, config)
        }
    }

    /// True if this node has a listener with this name, or if its listeners are unknown.
    pub fn has_listener(&self, name: &str) -> bool {
        self.listeners
            .as_ref()
            .is_none_or(|listeners| listeners.contains(name))
    }

    /// Returns the revision of the config.
    pub fn revision(&self) -> Revision {
        self.config.revision
    }

    /// Returns the config.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Finds the route of a request, in time independent of the number of routes. Does not check
    /// whether targets could interpret the request differently.
    pub fn route(&self, head: &Head<'_>) -> Option<Matched<'_>> {
        self.route_in(head, &Reading::default())
    }

    /// Returns the route of a request, or `None` if it has none or is refused.
    pub fn matched(&self, head: &Head<'_>) -> Option<Matched<'_>> {
        let (matched, _) = self.find(head, head.path, &mut Reading::default()).ok()?;
        Some(matched)
    }

    /// Returns the route for a request without a query and without TLS.
    pub fn route_for(
        &self,
        host: &str,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<Matched<'_>> {
        let head = Head {
            method,
            host,
            path,
            query: None,
            headers,
            arrival: Arrival::PLAIN,
        };
        self.route(&head)?.with_exemptions(host, path).ok()
    }

    /// Finds the route for one interpretation of a request.
    fn route_in(&self, head: &Head<'_>, reading: &Reading) -> Option<Matched<'_>> {
        // The routes that the gateway adds for policies take precedence over the config's routes.
        let policy_route = if self.catalog.has_path(head.path) {
            self.own_routes.all.route(head, reading)
        } else {
            None
        };
        let (route, index) = policy_route.or_else(|| self.router.route(head, reading))?;
        Some(Matched::new(route, index))
    }

    /// Returns the upstream with this name.
    pub fn upstream(&self, name: &Name) -> Option<&Arc<CompiledUpstream>> {
        self.upstreams.get(name)
    }

    /// True if the config of this upstream has the target, with a weight above 0.
    pub fn has_target(&self, upstream: &Name, target: TargetFingerprint) -> bool {
        self.upstream(upstream)
            .is_some_and(|upstream| upstream.fingerprints.contains(&target))
    }

    /// True if the request has a sticky session that this upstream can serve.
    pub(crate) fn has_session(&self, upstream: &Name, headers: &HeaderMap) -> bool {
        self.upstream(upstream)
            .is_some_and(|upstream| upstream::balance::has_session(upstream, headers))
    }

    /// Returns the name of the certificate that most clients get for this host.
    pub fn certificate_for(&self, host: &str) -> Option<&Name> {
        self.certificates.name_for(host)
    }

    /// Returns the compiled certificates, sorted by name.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<ServerCertificate>> {
        self.certificates.iter()
    }

    /// Returns the revocation lists of each certificate that requests client certificates.
    pub fn crls(&self) -> impl Iterator<Item = (&Name, &[CrlInfo])> {
        self.certificates.crls()
    }

    /// Returns the upstreams with active health checks.
    pub fn checked(&self) -> impl Iterator<Item = &Arc<CompiledUpstream>> {
        self.checked
            .iter()
            .filter_map(|name| self.upstreams.get(name))
    }

    /// Returns when the API keys in this range of names were last used.
    /// Keys that this node has not seen are left out.
    pub fn key_uses(&self, names: RangeInclusive<Name>) -> BTreeMap<Name, Timestamp> {
        let first = Bound::Included(names.start().as_str());
        let last = Bound::Included(names.end().as_str());

        let mut uses = BTreeMap::new();
        for key in self.config.keys.range((first, last)) {
            if let Some(last_used_s) = self.keys.last_used_s(key) {
                uses.insert(key.name(), Timestamp::from_secs(last_used_s));
            }
        }
        uses
    }

    /// Returns the policies that run for any request of a route, in their order. A missing policy
    /// is `None`. [`CompiledConfig::install`] ensures that this never happens.
    pub fn policies<'p>(
        &'p self,
        route: &'p CompiledRoute,
    ) -> impl Iterator<Item = Option<&'p GroupedPolicy>> {
        route
            .policies
            .iter()
            .map(|name| self.policies.get(name).map(|policy| &**policy))
    }

    /// Returns the declarations of the policies that run for a request.
    pub fn declarations<'p>(
        &'p self,
        matched: Matched<'p>,
    ) -> impl Iterator<Item = &'p Declaration> {
        matched
            .policies()
            .filter_map(|name| Some(self.policies.get(name)?.declaration()))
    }

    /// Returns the headers from which policies read keys and tokens. They can have any name.
    pub fn credential_headers(&self) -> Vec<HeaderName> {
        self.policies
            .values()
            .flat_map(|policy| policy.declaration().credential_headers())
            .chain(self.headers_of_closed_policies())
            .collect()
    }

    /// Returns the counters of all policies that can refuse, with the policies' names.
    pub fn stats(&self) -> impl Iterator<Item = (&Name, &Arc<PolicyStats>)> {
        // Without groups, this selects the base policy, whose counters all its variants share.
        let policies = self.policies.values().map(|policy| policy.for_groups(&[]));
        policies
            .filter(|policy| policy.is_counted())
            .map(|policy| (policy.name(), policy.stats()))
    }
}

impl Directory for CompiledConfig {
    fn config(&self) -> &Config {
        &self.config
    }

    fn key(&self, credential: &str) -> Option<&StoredKey> {
        self.peppers.iter().find_map(|pepper| {
            let tag = hmac::sign(pepper, credential.as_bytes());
            let digest: &Digest = tag.as_ref().try_into().ok()?;
            Some(&*self.keys.get(digest)?.stored)
        })
    }

    fn record_use(&self, key: &StoredKey, now: Timestamp) {
        if !self.is_trial
            && let Some(known) = self.keys.get(&key.digest)
        {
            known.record_use(now);
        }
    }

    fn key_named(&self, id: &str) -> Option<&StoredKey> {
        self.config.keys.get(id)
    }

    fn has_rotating_key(&self, id: &str) -> bool {
        self.config.rotating_keys.contains_key(id)
    }

    fn is_revoked(&self, token: &AccessToken) -> bool {
        self.revocations.is_revoked(token)
    }

    fn consumer(&self, owner: Owner<'_>, name_or_alias: &str) -> Option<(&Name, &Consumer)> {
        match self.consumers.get_key_value(name_or_alias) {
            Some((name, consumer)) if self.config.belongs_to(owner, name.as_str()) => {
                Some((name, &**consumer))
            }
            _ => self.config.consumer(owner, name_or_alias),
        }
    }

    fn rate_secret(&self) -> HashSecret {
        self.rate_secret
    }
}

impl std::fmt::Debug for CompiledConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompiledConfig")
            .field("revision", &self.config.revision)
            .finish_non_exhaustive()
    }
}
