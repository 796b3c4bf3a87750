//! Compiles upstreams: parses their targets, and attaches the state that survives config changes.

pub mod affinity;
pub(crate) mod dns;
mod drained;
mod fingerprint;
mod gather;
pub mod headers;
mod held;
pub(crate) mod state;
pub mod stats;
pub mod token;

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use base::{clock::Timestamp, hash_secret::HashSecret};
use gateway_core::{
    message::{oauth::TokenSource, provenance::TargetFingerprint},
    outside::Connector,
    support::timer,
};
use model::{Drains, Leases, Name, NamedSecret, Objects, Violation, upstream::Condition};
use rustls::sign::CertifiedKey;

use self::{
    affinity::AffinityRules, drained::Drained, gather::GatheredEndpoints, headers::UpstreamHeaders,
    held::Hold, state::UpstreamState, token::Token,
};
use crate::{
    connection::{breaker::Connections, transport::Transport},
    endpoint::{Endpoint, Endpoints},
    retry::{FailureConditions, RetryRule},
    sources::{Sources, outdated::Subscription, schedule::IntervalLimit},
};

/// The failures that count against a target's health by default.
const DEFAULT_FAILURES: [Condition; 4] = [
    Condition::Connect,
    Condition::Reset,
    Condition::Timeout,
    Condition::GatewayError,
];

/// The maximum length of a DNS name as text.
const DNS_NAME_BYTES_MAX: usize = 253;

/// A compiled upstream.
#[derive(Debug)]
pub struct CompiledUpstream {
    /// The name of the upstream.
    pub name: Name,
    /// Its config.
    pub spec: Arc<model::Upstream>,
    /// Protocol and TLS settings for connections.
    pub transport: Arc<Transport>,
    /// The addresses of its targets, without drained ones. Targets with weight 0 are included only
    /// if the upstream uses sticky cookies.
    pub endpoints: Endpoints,
    /// The fingerprints of the targets in `spec` with a weight above 0, whatever their addresses,
    /// health and drains are.
    pub fingerprints: BTreeSet<TargetFingerprint>,
    /// The addresses of its targets that get no new requests.
    pub(crate) drained: Drained,
    /// True if there are no endpoints yet, because a source has not answered.
    pub is_resolving: bool,
    /// True if a source has neither answered nor failed yet.
    pub(crate) has_pending_source: bool,
    /// When the endpoints last changed without a change of the config, in whole milliseconds.
    /// The epoch if they never did. The first answer of a source is no change.
    pub targets_changed_at: Timestamp,
    /// Set while the upstream keeps using the former targets of a source that has become empty.
    hold: Option<Box<Hold>>,
    /// How to read the session affinity of requests, if it is configured.
    pub affinity: Option<Box<AffinityRules>>,
    /// The state that is kept when the config changes.
    pub state: Arc<UpstreamState>,
    /// The rule for retries.
    pub(crate) retry: RetryRule,
    /// The failures that count against a target's health.
    pub(crate) failures: FailureConditions,
    /// The connections, if the upstream limits them.
    pub(crate) connections: Option<Arc<Connections>>,
    /// The headers that the upstream sets, if it has `headers` or a `token`.
    pub headers: Option<Box<UpstreamHeaders>>,
    /// The access token for requests to the targets.
    pub token: Option<Arc<Token>>,
    /// The DNS names of the targets.
    pub(crate) names: Box<[Subscription]>,
    /// The services of the targets.
    pub(crate) services: Box<[Subscription]>,
    /// Guards that apply `dns_refresh` to the `names` until they are dropped.
    _interval_limits: Box<[IntervalLimit]>,
}

/// The address of a target as in the config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetHost {
    /// An IP address and port.
    Address(SocketAddr),
    /// A DNS name and port.
    Dns(Box<str>, u16),
    /// The name of a service, for SRV records (RFC 2782).
    Service(Box<str>),
}

impl TargetHost {
    /// Parses `host:port`, where the host is an IPv4 address, an IPv6 address in brackets, or a DNS
    /// name. Also parses the name of a service, which begins with `_` and has no port.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return Some(Self::Address(address));
        }
        if text.starts_with('_') && is_dns_name(text) {
            return Some(Self::Service(text.to_ascii_lowercase().into()));
        }

        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        is_dns_name(host).then(|| Self::Dns(host.to_ascii_lowercase().into(), port))
    }

    /// Returns the error message for an address that can't be parsed.
    pub fn error_message(text: &str) -> String {
        format!("{text:?} is neither host:port nor the name of a service like _http._tcp.orders")
    }
}

fn is_dns_name(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    !text.is_empty() && text.len() <= DNS_NAME_BYTES_MAX && text.bytes().all(is_valid)
}

impl CompiledUpstream {
    /// Compiles an upstream, and carries over the state of everything that `old` also has.
    /// `certificates` looks up a client certificate by name.
    ///
    /// # Errors
    /// The targets, the TLS settings, the session affinity, the headers or the token are invalid.
    pub fn compile(
        name: &Name,
        spec: &Arc<model::Upstream>,
        old: Option<&Self>,
        context: &CompileContext,
        certificates: impl Fn(&Name) -> Option<Arc<CertifiedKey>>,
    ) -> Result<Self, Vec<Violation>> {
        let gathered = gather::gather(name, spec, old, context);
        let transport = Transport::compile(
            name,
            spec,
            old.map(|old| (&*old.spec, &old.transport)),
            certificates,
        );
        // If both parts are invalid, the errors of both are reported.
        let (gathered, transport) = match (gathered, transport) {
            (Ok(gathered), Ok(transport)) => (gathered, transport),
            (gathered, transport) => {
                let mut violations = gathered.err().unwrap_or_default();
                violations.extend(transport.err().into_iter().flatten());
                return Err(violations);
            }
        };

        let state = old.map_or_else(Arc::default, |old| old.state.clone());
        let GatheredEndpoints {
            endpoints,
            fingerprints,
            drained,
            hold,
            names,
            services,
            has_pending_source,
        } = gathered;
        let affinity = AffinityRules::compile(name, spec, &endpoints, context.secret)?;
        let headers = UpstreamHeaders::compile(name, spec, &context.secrets)?;
        let token = token::compile(name, spec, old, context)?;
        let old_connections = old.and_then(|old| old.connections.as_ref());
        let targets_changed_at = match old {
            Some(old) => old.next_targets_changed_at(spec, &endpoints),
            None => Timestamp::EPOCH,
        };

        Ok(Self {
            name: name.clone(),
            spec: spec.clone(),
            transport,
            is_resolving: has_pending_source && endpoints.all().is_empty(),
            has_pending_source,
            targets_changed_at,
            endpoints,
            fingerprints,
            drained,
            hold,
            affinity,
            state,
            retry: RetryRule::new(&spec.retry),
            failures: FailureConditions::new(&spec.health.passive.on, &DEFAULT_FAILURES),
            connections: Connections::new(spec.limits.connections, old_connections),
            headers,
            token,
            _interval_limits: names
                .iter()
                .map(|dns_name| dns_name.entry.schedule.limit_interval(spec.dns_refresh))
                .collect(),
            names,
            services,
        })
    }

    /// True while a request waits for a target that has answered no connection attempt for a few
    /// seconds. The statistics count such a request only when it ends.
    pub fn has_silent_target(&self) -> bool {
        // The caller may be on a thread whose coarse time stands still.
        timer::refresh();
        let mut targets = self.endpoints.all().iter();
        targets.any(|target| target.state.outcomes.is_unanswering())
    }

    /// Returns the number of this node's requests that the targets have not answered completely.
    pub fn open_requests(&self) -> usize {
        let targets = self.endpoints.all().iter();
        targets
            .map(|target| target.state.open_requests.count())
            .sum()
    }

    /// Returns [`Self::targets_changed_at`] for the next version, which has this config and these
    /// endpoints.
    fn next_targets_changed_at(
        &self,
        spec: &Arc<model::Upstream>,
        endpoints: &Endpoints,
    ) -> Timestamp {
        let old_ids = self.endpoints.all().iter().map(|old| old.state.id);
        let new_ids = endpoints.all().iter().map(|new| new.state.id);
        // An upstream that is recompiled without a config change gets the same `Arc`.
        let has_same_config = Arc::ptr_eq(&self.spec, spec);
        let has_changed = has_same_config && !self.has_pending_source && old_ids.ne(new_ids);
        if has_changed {
            Timestamp::now().truncate_to_millis()
        } else {
            self.targets_changed_at
        }
    }

    /// True if a discovered target has the port of HTTPS, and would get a secret in the clear.
    /// `apply` checks the addresses in the config.
    pub(crate) fn lacks_tls_for(&self, target: &Endpoint) -> bool {
        target.discovery.is_some()
            && target.address.port() == 443
            && self.spec.sends_secrets_without_tls()
    }
}

/// The inputs for compiling an upstream, besides its config.
#[derive(Clone)]
pub struct CompileContext {
    /// The answers of the DNS and of registries.
    pub(crate) sources: Arc<Sources>,
    /// The zone of this node.
    pub(crate) zone: Option<String>,
    /// The secret for hash keys and sticky cookies. It is derived from the cluster's pepper, so it
    /// is the same on all nodes.
    pub secret: HashSecret,
    /// The secrets of the config.
    pub secrets: Objects<NamedSecret>,
    /// The targets that are drained in the whole cluster.
    pub drains: Drains,
    /// The leases of targets that register themselves.
    pub leases: Leases,
    /// Gets the access tokens of upstreams. Without it, upstreams that need a token refuse
    /// requests.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// Connects to outside servers, through the HTTP proxy of this node if it has one.
    pub connector: Arc<Connector>,
    /// The upstreams that may connect through the HTTP proxy.
    pub proxied: BTreeSet<Name>,
}

impl CompileContext {
    /// Creates a context without secrets. They are set later.
    pub fn new(sources: Arc<Sources>, zone: Option<String>) -> Self {
        Self {
            sources,
            zone,
            secret: HashSecret::default(),
            secrets: Objects::default(),
            drains: Drains::default(),
            leases: Leases::default(),
            tokens: None,
            connector: Arc::default(),
            proxied: BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod discovery_tests;
#[cfg(test)]
mod tests;
