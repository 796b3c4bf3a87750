//! The server certificates of the compiled config, and the selection of one for a client.
//!
//! A host is matched by its exact name, then by a wildcard, and last by the default certificate.
//! Several certificates may match equally well, for example one with RSA and one with ECDSA. They
//! are the *candidates* for that host. If none is valid, a valid wildcard with the same settings
//! takes their place in handshakes. So the mTLS of a host never depends on the time.
//!
//! A certificate is either *generated* by the Kubernetes controller, or *user-managed* with
//! `gwctl`. Among the candidates for a host, the user-managed ones hide the generated ones.
//!
//! A host is *lost* when its last certificate is removed. Lost hosts are remembered, so that
//! operators can be warned if clients still ask for them.
//!
//! Among the candidates that a client supports, the gateway prefers one that is valid now, then one
//! that is not self-signed, and then the one that expires last. A wildcard replaces an invalid
//! certificate only if it has the same `client` and `min_version`, and neither is generated.
//! Otherwise the invalid one stays in use.

use std::{
    cmp::Reverse,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ahash::RandomState;
use base::clock::Timestamp;
use imbl::OrdMap;
use model::Name;
use rustls::{SignatureScheme, server::ClientHello, sign::CertifiedKey};

use super::{
    certificate::ServerCertificate,
    crl::{ClientChain, CrlIndex, CrlInfo},
    tickets::{ClientAuthContext, Tickets},
};
use crate::support::Map;

/// How specifically a host matches: the length of the suffix after `*.` for a wildcard, and the
/// maximum for an exact name.
pub type Specificity = usize;

/// The value for an exact name.
pub const EXACT: Specificity = Specificity::MAX;
/// The value for the default certificate, which any matching name beats.
const DEFAULT_SPECIFICITY: Specificity = 0;
/// The request time of a lost host that no client has asked for.
const NEVER_REQUESTED: u64 = 0;

/// The certificates for one host; never empty. The user-managed ones come before the generated
/// ones. In each of these groups, the self-signed ones come last. Then the latest expiry decides,
/// and then the name.
type Candidates = Arc<[Arc<ServerCertificate>]>;

/// A host, or a wildcard, whose last certificate was replaced or removed while this process ran.
#[derive(Debug)]
pub struct LostHost {
    /// The certificate that had the host.
    pub certificate: Name,
    /// When a client last asked for the host, in seconds since the Unix epoch, or
    /// [`NEVER_REQUESTED`].
    requested_s: AtomicU64,
}

/// How a certificate matches an SNI name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateMatch {
    /// How specific the matching name is. 0 for the default certificate.
    pub specificity: Specificity,
    /// True if the certificate is from Kubernetes.
    pub is_generated: bool,
}

/// All server certificates of the compiled config. Clones share their data.
#[derive(Clone)]
pub struct Certificates {
    /// The session tickets, which all certificates share.
    pub tickets: Arc<Tickets>,
    by_name: OrdMap<Name, Arc<ServerCertificate>>,
    exact: Map<Box<str>, Candidates>,
    /// Wildcard certificates, keyed by the suffix after `*.`.
    wildcard: Map<Box<str>, Candidates>,
    default: Option<Candidates>,
    /// The lost hosts. A wildcard keeps its `*.` here.
    lost: OrdMap<String, Arc<LostHost>>,
    /// The number of certificates that request a client certificate.
    mtls_count: usize,
    /// The certificate revocation lists (CRLs) of all certificates.
    crls: CrlIndex,
}

impl Certificates {
    /// Creates an empty set. `hasher` hashes the host names.
    pub fn new(tickets: Arc<Tickets>, hasher: RandomState) -> Self {
        Self {
            tickets,
            by_name: OrdMap::new(),
            exact: Map::with_hasher(hasher.clone()),
            wildcard: Map::with_hasher(hasher),
            default: None,
            lost: OrdMap::new(),
            mtls_count: 0,
            crls: CrlIndex::default(),
        }
    }

    /// Adds a certificate. Replaces the one with the same name.
    pub fn insert(&mut self, certificate: Arc<ServerCertificate>) {
        self.inherit_handshake_history(&certificate);

        self.remove(&certificate.name);
        for host in &certificate.hosts {
            let (map, key) = self.map_and_key_mut(host);
            let candidates = with_candidate(map.get(key), &certificate);
            map.insert(key.into(), candidates);
            self.lost.remove(host);
        }
        if certificate.default {
            self.default = Some(with_candidate(self.default.as_ref(), &certificate));
        }
        if certificate.requests_client_certificate() {
            self.mtls_count += 1;
        }
        if let Some(crls) = &certificate.crls {
            self.crls.insert(crls);
        }
        self.by_name.insert(certificate.name.clone(), certificate);
    }

    /// Tells a new certificate whether handshakes worked with the certificates whose clients it may
    /// take over: the certificates that serve its hosts now, and its own previous version.
    fn inherit_handshake_history(&self, certificate: &ServerCertificate) {
        let serving_now = certificate
            .hosts
            .iter()
            .filter_map(|host| self.for_host(host)?.first());
        let previous_version = self.by_name.get(&certificate.name);
        for predecessor in serving_now.chain(previous_version) {
            certificate.handshakes.inherit_from(&predecessor.handshakes);
        }
    }

    /// Removes the certificate with this name.
    pub fn remove(&mut self, name: &Name) {
        let Some(certificate) = self.by_name.remove(name) else {
            return;
        };
        if certificate.requests_client_certificate() {
            self.mtls_count -= 1;
        }
        if let Some(crls) = &certificate.crls {
            self.crls.remove(crls);
        }

        for host in &certificate.hosts {
            let (map, key) = self.map_and_key_mut(host);
            if let Some(candidates) = map.get(key)
                && let Some(remaining) = without_candidate(candidates, name)
            {
                map.insert(key.into(), remaining);
            } else {
                map.remove(key);
                let lost = LostHost {
                    certificate: name.clone(),
                    requested_s: AtomicU64::new(NEVER_REQUESTED),
                };
                self.lost.insert(host.clone(), Arc::new(lost));
            }
        }

        self.default = self
            .default
            .take()
            .and_then(|candidates| without_candidate(&candidates, name));
    }

    /// Returns the map for a host or wildcard, and its key in that map.
    fn map_and_key_mut<'h>(&mut self, host: &'h str) -> (&mut Map<Box<str>, Candidates>, &'h str) {
        match host.strip_prefix("*.") {
            Some(suffix) => (&mut self.wildcard, suffix),
            None => (&mut self.exact, host),
        }
    }

    /// Returns the certificate for a client: the one for the exact host in its ClientHello,
    /// otherwise the one for a matching wildcard (RFC 9525, section 6.3), otherwise the default. If
    /// there are several, it prefers one that the client supports, and that is valid now.
    ///
    /// If the host is lost, this also records that a client has asked for it.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Option<&Arc<ServerCertificate>> {
        let host = hello.server_name().map(str::to_ascii_lowercase);
        self.for_handshake(host.as_deref(), hello.signature_schemes(), Timestamp::now())
    }

    fn for_handshake(
        &self,
        host: Option<&str>,
        schemes: &[SignatureScheme],
        now: Timestamp,
    ) -> Option<&Arc<ServerCertificate>> {
        let candidates = host.and_then(|host| self.find_or_record_miss(host));
        let chosen = choose(candidates.or(self.defaults())?, schemes, now)?;
        let substitute = host.and_then(|host| {
            self.substitutes(host, chosen, now)
                .find(|wildcard| wildcard.key.key.choose_scheme(schemes).is_some())
        });
        Some(substitute.unwrap_or(chosen))
    }

    /// Returns the valid wildcard certificates that may serve this host in place of `chosen`.
    /// Returns none, without a lookup, if `chosen` is valid.
    fn substitutes<'c>(
        &'c self,
        host: &str,
        chosen: &'c ServerCertificate,
        now: Timestamp,
    ) -> impl Iterator<Item = &'c Arc<ServerCertificate>> + use<'c> {
        let wildcards = if chosen.is_valid_at(now) {
            None
        } else {
            self.wildcard_for(host)
        };
        wildcards
            .into_iter()
            .flat_map(|candidates| candidates.iter())
            .filter(move |wildcard| wildcard.is_valid_at(now) && wildcard.can_replace(chosen))
    }

    /// Returns the certificates for the host of a handshake. Records the time if the host is lost.
    fn find_or_record_miss(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
        let candidates = self.for_host(host);
        if candidates.is_none()
            && let Some(lost) = self.find_lost(host)
        {
            lost.requested_s.store(Timestamp::now().as_secs(), Relaxed);
        }
        candidates
    }

    /// Returns the record of this lost host, or of a lost wildcard that covered it.
    fn find_lost(&self, host: &str) -> Option<&Arc<LostHost>> {
        if let Some(lost) = self.lost.get(host) {
            return Some(lost);
        }
        let (_, suffix) = host.split_once('.')?;
        self.lost.get(&format!("*.{suffix}"))
    }

    /// Returns the lost hosts that no certificate covers, and that a client has asked for since
    /// this time. Pass [`Timestamp::EPOCH`] to include the hosts that nobody has asked for.
    pub fn lost(&self, since: Timestamp) -> impl Iterator<Item = (&String, &Arc<LostHost>)> {
        self.lost.iter().filter(move |(host, lost)| {
            let was_requested = lost.requested_s.load(Relaxed) >= since.as_secs();
            // A wildcard may cover a host that has lost its exact certificate.
            was_requested && self.for_host(host).is_none()
        })
    }

    /// True if a connection with these requirements for client certificates may carry requests for
    /// this host. Without this check, a client could connect with one host name and then send
    /// requests for a host that requires a client certificate.
    pub(crate) fn may_serve(&self, host: &str, context: ClientAuthContext) -> bool {
        let candidates = self.mtls_candidates(host);
        !requests_client_certificate(candidates)
            || candidates
                .iter()
                .any(|certificate| certificate.context == context)
    }

    /// True if this host verifies client certificates with these requirements.
    pub(crate) fn verifies_with(&self, host: &str, context: ClientAuthContext) -> bool {
        self.mtls_candidates(host)
            .iter()
            .any(|certificate| certificate.context == context)
    }

    /// True if a certificate has this host, or a wildcard for it. Being the default is not enough.
    pub fn names(&self, host: &str) -> bool {
        self.for_host(host).is_some()
    }

    /// True if every handshake for this host needs a client certificate.
    pub fn requires_client(&self, host: &str) -> bool {
        let candidates = self.mtls_candidates(host);
        !candidates.is_empty()
            && candidates
                .iter()
                .all(|certificate| certificate.requires_client)
    }

    /// Returns the candidates for a host, for the mTLS checks of each request. If no certificate
    /// uses mTLS, there is nothing to check, so this skips the lookup and returns no candidates.
    fn mtls_candidates(&self, host: &str) -> &[Arc<ServerCertificate>] {
        if self.mtls_count == 0 {
            return &[];
        }
        self.for_host(host).or(self.defaults()).unwrap_or_default()
    }

    /// True if a CRL of any server certificate revokes the client's certificate, or any of its
    /// issuers. The host does not matter, because a revocation is a statement of the CA.
    pub fn is_revoked(&self, chain: &ClientChain) -> bool {
        self.crls.revokes(chain)
    }

    /// Returns the revocation lists of each certificate that requests client certificates.
    pub fn crls(&self) -> impl Iterator<Item = (&Name, &[CrlInfo])> {
        self.by_name.iter().filter_map(|(name, certificate)| {
            Some((name, certificate.crls.as_ref()?.info.as_slice()))
        })
    }

    /// Returns how specifically a certificate matches this host, or `None` if only the default
    /// could be used.
    pub fn specificity(&self, host: &str) -> Option<Specificity> {
        if self.exact.contains_key(host) {
            return Some(EXACT);
        }
        let (_, suffix) = host.split_once('.')?;
        self.wildcard.contains_key(suffix).then_some(suffix.len())
    }

    /// True if there is a certificate for this SNI name. `None` stands for a client without SNI.
    pub fn has_any_for(&self, host: Option<&str>) -> bool {
        self.default.is_some() || host.is_some_and(|host| self.for_host(host).is_some())
    }

    /// Returns the name of the certificate that most clients get for this host.
    pub fn name_for(&self, host: &str) -> Option<&Name> {
        let candidates = self.for_host(host).or(self.defaults())?;
        let now = Timestamp::now();
        let chosen = first_valid(candidates.iter(), now)?;
        let substitute = self.substitutes(host, chosen, now).next();
        Some(&substitute.unwrap_or(chosen).name)
    }

    /// Returns how the certificate for this SNI name matches.
    pub fn best_match(&self, host: Option<&str>) -> Option<CertificateMatch> {
        if let Some(host) = host
            && let Some(specificity) = self.specificity(host)
            && let Some(candidates) = self.for_host(host)
        {
            return Some(CertificateMatch {
                specificity,
                is_generated: is_generated(candidates),
            });
        }
        Some(CertificateMatch {
            specificity: DEFAULT_SPECIFICITY,
            is_generated: is_generated(self.defaults()?),
        })
    }

    /// True if a user-managed certificate covers this host, even if a generated one is more
    /// specific.
    pub fn has_user_managed_for(&self, host: &str) -> bool {
        let is_user_managed = |candidates: &Candidates| !is_generated(candidates);
        self.exact.get(host).is_some_and(is_user_managed)
            || self.wildcard_for(host).is_some_and(is_user_managed)
    }

    /// Returns the certificates for a host, or `None` if neither a name nor a wildcard matches.
    fn for_host(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
        let candidates = self.exact.get(host).or_else(|| self.wildcard_for(host))?;
        let closest = preferred(candidates);
        if self.mtls_count == 0 || !is_generated(closest) {
            return Some(closest);
        }

        // A generated certificate must not turn off the mTLS that a less specific user-managed
        // certificate sets up for this host.
        match self.user_managed_fallback(host) {
            Some(fallback) if requests_client_certificate(fallback) => Some(fallback),
            _ => Some(closest),
        }
    }

    /// Returns the user-managed certificates that cover a host by a wildcard, or else as the
    /// default.
    fn user_managed_fallback(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
        let mut fallbacks = self.wildcard_for(host).into_iter().chain(&self.default);
        let user_managed = fallbacks.find(|candidates| !is_generated(candidates))?;
        Some(preferred(user_managed))
    }

    fn wildcard_for(&self, host: &str) -> Option<&Candidates> {
        // A wildcard stands for exactly one label (RFC 9525, section 6.3).
        let (_, suffix) = host.split_once('.')?;
        self.wildcard.get(suffix)
    }

    fn defaults(&self) -> Option<&[Arc<ServerCertificate>]> {
        self.default.as_deref().map(preferred)
    }

    /// Returns the chain and key of the certificate with this name.
    pub fn key(&self, name: &Name) -> Option<Arc<CertifiedKey>> {
        self.by_name
            .get(name)
            .map(|certificate| certificate.key.clone())
    }

    /// Returns all certificates, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ServerCertificate>> {
        self.by_name.values()
    }

    /// Returns when each certificate expires.
    pub fn expiry_times(&self) -> impl Iterator<Item = (&Name, Timestamp)> {
        self.by_name
            .iter()
            .map(|(name, certificate)| (name, Timestamp::from_secs(certificate.not_after_s)))
    }

    /// True if there are no certificates.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }
}

/// True if any of these candidates requests a client certificate.
fn requests_client_certificate(candidates: &[Arc<ServerCertificate>]) -> bool {
    candidates
        .iter()
        .any(|certificate| certificate.requests_client_certificate())
}

/// True if all these candidates are generated. They sort last, so the first candidate decides.
fn is_generated(candidates: &[Arc<ServerCertificate>]) -> bool {
    candidates
        .first()
        .is_some_and(|first| first.name.belongs_to_controller())
}

/// Leaves out the generated certificates, unless there are no others.
fn preferred(candidates: &[Arc<ServerCertificate>]) -> &[Arc<ServerCertificate>] {
    let user_managed_count =
        candidates.partition_point(|certificate| !certificate.name.belongs_to_controller());
    if user_managed_count == 0 {
        candidates
    } else {
        &candidates[..user_managed_count]
    }
}

/// Returns the best candidate whose key fits the client's signature schemes, or else the best.
fn choose<'c>(
    candidates: &'c [Arc<ServerCertificate>],
    schemes: &[SignatureScheme],
    now: Timestamp,
) -> Option<&'c Arc<ServerCertificate>> {
    let fits = |certificate: &&Arc<ServerCertificate>| {
        let signing_key = &certificate.key.key;
        signing_key.choose_scheme(schemes).is_some()
    };
    match candidates {
        [only] => Some(only),
        several => first_valid(several.iter().filter(fits), now)
            .or_else(|| first_valid(several.iter(), now)),
    }
}

/// Returns the first candidate that is valid at this time, or else the first.
fn first_valid<'c>(
    candidates: impl Iterator<Item = &'c Arc<ServerCertificate>>,
    now: Timestamp,
) -> Option<&'c Arc<ServerCertificate>> {
    candidates.min_by_key(|certificate| !certificate.is_valid_at(now))
}

/// Returns the candidates with one more certificate, in the order of [`Candidates`].
fn with_candidate(
    candidates: Option<&Candidates>,
    certificate: &Arc<ServerCertificate>,
) -> Candidates {
    let mut sorted: Vec<_> = candidates
        .into_iter()
        .flat_map(|candidates| candidates.iter().cloned())
        .collect();
    // A certificate may contain a host twice.
    sorted.retain(|other| other.name != certificate.name);
    sorted.push(certificate.clone());

    sorted.sort_by_key(|candidate| {
        let is_generated = candidate.name.belongs_to_controller();
        (
            is_generated,
            candidate.is_self_signed,
            Reverse(candidate.not_after_s),
            candidate.name.clone(),
        )
    });
    sorted.into()
}

/// Returns the candidates without this certificate, or `None` if none is left.
fn without_candidate(candidates: &Candidates, name: &Name) -> Option<Candidates> {
    let remaining: Candidates = candidates
        .iter()
        .filter(|certificate| certificate.name != *name)
        .cloned()
        .collect();
    (!remaining.is_empty()).then_some(remaining)
}

#[cfg(test)]
mod tests;
