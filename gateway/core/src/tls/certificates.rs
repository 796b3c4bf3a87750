//! All server certificates of a Plan, and the selection for a client.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use ahash::RandomState;
use base::clock::Timestamp;
use imbl::OrdMap;
use model::Name;
use rustls::{SignatureScheme, server::ClientHello, sign::CertifiedKey};

use super::{
    certificate::ServerCertificate,
    crl::{AllLists, ClientChain, CrlInfo},
    tickets::{ClientAuthContext, Tickets},
};
use crate::support::Map;

/// How specifically a host matches: the length of the suffix after `*.` for a wildcard, and the
/// maximum for an exact name.
pub type Specificity = usize;

/// The value for an exact name.
pub const EXACT: Specificity = Specificity::MAX;

/// The certificates for one host, sorted by latest expiry and then by name. Those from Kubernetes
/// come last.
type Candidates = Arc<[Arc<ServerCertificate>]>;

/// A host, or a wildcard, whose last certificate was replaced or removed while this process ran.
#[derive(Debug)]
pub struct LostHost {
    /// The certificate that had the host.
    pub certificate: Name,
    /// When a client last asked for the host, in seconds since the Unix epoch, or 0.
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

/// All server certificates of a Plan. Clones share their data.
#[derive(Clone)]
pub struct Certificates {
    /// The session tickets, which all certificates share.
    pub tickets: Arc<Tickets>,
    by_name: OrdMap<Name, Arc<ServerCertificate>>,
    exact: Map<Box<str>, Candidates>,
    /// Wildcard certificates, keyed by the suffix after `*.`.
    wildcard: Map<Box<str>, Candidates>,
    default: Option<Candidates>,
    lost: OrdMap<String, Arc<LostHost>>,
    /// The number of certificates that request a client certificate.
    requesting: usize,
    lists: AllLists,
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
            requesting: 0,
            lists: AllLists::default(),
        }
    }

    /// Adds a certificate. Replaces the one with the same name.
    pub fn insert(&mut self, served: Arc<ServerCertificate>) {
        let rivals = served
            .hosts
            .iter()
            .filter_map(|host| self.for_host(host)?.first());
        for earlier in rivals.chain(self.by_name.get(&served.name)) {
            served.handshakes.follow(&earlier.handshakes);
        }

        self.remove(&served.name);
        for host in &served.hosts {
            let (map, key) = self.map_for(host);
            let candidates = add(map.get(key), &served);
            map.insert(key.into(), candidates);
            self.lost.remove(host);
        }
        if served.default {
            self.default = Some(add(self.default.as_ref(), &served));
        }
        if served.requests_client_certificate() {
            self.requesting += 1;
        }
        if let Some(lists) = &served.lists {
            self.lists.insert(lists);
        }
        self.by_name.insert(served.name.clone(), served);
    }

    /// Removes the certificate with this name.
    pub fn remove(&mut self, name: &Name) {
        let Some(served) = self.by_name.remove(name) else {
            return;
        };
        if served.requests_client_certificate() {
            self.requesting -= 1;
        }
        if let Some(lists) = &served.lists {
            self.lists.remove(lists);
        }

        for host in &served.hosts {
            let (map, key) = self.map_for(host);
            if let Some(candidates) = map.get(key)
                && let Some(remaining) = without(candidates, name)
            {
                map.insert(key.into(), remaining);
            } else {
                map.remove(key);
                let lost = LostHost {
                    certificate: name.clone(),
                    requested_s: AtomicU64::new(0),
                };
                self.lost.insert(host.clone(), Arc::new(lost));
            }
        }

        self.default = self
            .default
            .take()
            .and_then(|candidates| without(&candidates, name));
    }

    /// Returns the map for a host or wildcard, and its key in that map.
    fn map_for<'h>(&mut self, host: &'h str) -> (&mut Map<Box<str>, Candidates>, &'h str) {
        match host.strip_prefix("*.") {
            Some(suffix) => (&mut self.wildcard, suffix),
            None => (&mut self.exact, host),
        }
    }

    /// Returns the certificate for a client: the one for the exact host in its ClientHello,
    /// otherwise the one for a matching wildcard (RFC 9525, section 6.3), otherwise the default. If
    /// there are several, it returns one with a signature algorithm that the client supports.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Option<&Arc<ServerCertificate>> {
        let candidates = hello
            .server_name()
            .and_then(|name| self.for_request(&name.to_ascii_lowercase()));
        choose(candidates.or(self.defaults())?, hello.signature_schemes())
    }

    /// Returns the certificates for the host of a handshake. Records the time if the host is lost.
    fn for_request(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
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
    /// this time. With the epoch, it also returns the hosts that nobody has asked for.
    pub fn lost(&self, since: Timestamp) -> impl Iterator<Item = (&String, &Arc<LostHost>)> {
        self.lost.iter().filter(move |(host, lost)| {
            lost.requested_s.load(Relaxed) >= since.as_secs() && self.for_host(host).is_none()
        })
    }

    /// True if a connection with these requirements for client certificates may carry requests for
    /// this host. Without this check, a client could connect with one host name and then send
    /// requests for a host that requires a client certificate.
    pub(crate) fn may_serve(&self, host: &str, context: ClientAuthContext) -> bool {
        let candidates = self.mtls_candidates(host);
        !requests_client_certificate(candidates)
            || candidates.iter().any(|served| served.context == context)
    }

    /// True if this host verifies client certificates with these requirements.
    pub(crate) fn verifies_with(&self, host: &str, context: ClientAuthContext) -> bool {
        self.mtls_candidates(host)
            .iter()
            .any(|served| served.context == context)
    }

    /// True if every handshake for this host needs a client certificate.
    pub fn requires_client(&self, host: &str) -> bool {
        let candidates = self.mtls_candidates(host);
        !candidates.is_empty() && candidates.iter().all(|served| served.requires_client)
    }

    /// Returns the certificates of a host. If no host has mTLS, it saves the lookup and returns
    /// none.
    fn mtls_candidates(&self, host: &str) -> &[Arc<ServerCertificate>] {
        if self.requesting == 0 {
            return &[];
        }
        self.for_host(host).or(self.defaults()).unwrap_or_default()
    }

    /// True if a list of any server certificate revokes the client's certificate, or any of its
    /// issuers. The host does not matter, because a revocation is a statement of the CA.
    pub fn is_revoked(&self, chain: &ClientChain) -> bool {
        self.lists.revokes(chain)
    }

    /// Returns the revocation lists of each certificate that requests client certificates.
    pub fn crls(&self) -> impl Iterator<Item = (&Name, &[CrlInfo])> {
        self.by_name
            .iter()
            .filter_map(|(name, served)| Some((name, served.lists.as_ref()?.info.as_slice())))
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
        Some(&self.for_host(host).or(self.defaults())?.first()?.name)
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
            specificity: 0,
            is_generated: is_generated(self.defaults()?),
        })
    }

    /// True if a certificate from `gwctl` has this host, also if one from Kubernetes is more
    /// specific.
    pub fn has_own_for(&self, host: &str) -> bool {
        let is_own = |candidates: &Candidates| !is_generated(candidates);
        self.exact.get(host).is_some_and(is_own) || self.wildcard_for(host).is_some_and(is_own)
    }

    /// Returns the certificates for a host, or `None` if neither a name nor a wildcard matches.
    fn for_host(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
        let closest = preferred(self.exact.get(host).or_else(|| self.wildcard_for(host))?);
        if self.requesting == 0 || !is_generated(closest) {
            return Some(closest);
        }

        // A certificate from Kubernetes must not turn off mTLS for a host.
        match self.own_fallback(host) {
            Some(fallback) if requests_client_certificate(fallback) => Some(fallback),
            _ => Some(closest),
        }
    }

    /// Returns the certificates from `gwctl` that cover a host by a wildcard, or else as the
    /// default.
    fn own_fallback(&self, host: &str) -> Option<&[Arc<ServerCertificate>]> {
        let mut fallbacks = self.wildcard_for(host).into_iter().chain(&self.default);
        let own = fallbacks.find(|candidates| !is_generated(candidates))?;
        Some(preferred(own))
    }

    fn wildcard_for(&self, host: &str) -> Option<&Candidates> {
        let (_, suffix) = host.split_once('.')?;
        self.wildcard.get(suffix)
    }

    fn defaults(&self) -> Option<&[Arc<ServerCertificate>]> {
        self.default.as_deref().map(preferred)
    }

    /// Returns the chain and key of the certificate with this name.
    pub fn key(&self, name: &Name) -> Option<Arc<CertifiedKey>> {
        self.by_name.get(name).map(|served| served.key.clone())
    }

    /// Returns all certificates, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ServerCertificate>> {
        self.by_name.values()
    }

    /// Returns when each certificate expires.
    pub fn ends(&self) -> impl Iterator<Item = (&Name, Timestamp)> {
        self.by_name
            .iter()
            .map(|(name, served)| (name, Timestamp::from_secs(served.not_after_s)))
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
        .any(|served| served.requests_client_certificate())
}

/// True if all these candidates are from Kubernetes.
fn is_generated(candidates: &[Arc<ServerCertificate>]) -> bool {
    candidates
        .first()
        .is_some_and(|first| first.name.belongs_to_controller())
}

/// Leaves out the certificates from Kubernetes, unless there are no others.
fn preferred(candidates: &[Arc<ServerCertificate>]) -> &[Arc<ServerCertificate>] {
    match candidates.partition_point(|served| !served.name.belongs_to_controller()) {
        0 => candidates,
        count => &candidates[..count],
    }
}

/// Returns the first candidate whose key fits the client's signature schemes, or else the first.
fn choose<'c>(
    candidates: &'c [Arc<ServerCertificate>],
    schemes: &[SignatureScheme],
) -> Option<&'c Arc<ServerCertificate>> {
    let fits = |served: &&Arc<ServerCertificate>| served.key.key.choose_scheme(schemes).is_some();
    match candidates {
        [only] => Some(only),
        several => several.iter().find(fits).or(several.first()),
    }
}

/// Returns the candidates with one more certificate, in the order of [`Candidates`].
fn add(candidates: Option<&Candidates>, served: &Arc<ServerCertificate>) -> Candidates {
    let mut all: Vec<_> = candidates
        .into_iter()
        .flat_map(|candidates| candidates.iter().cloned())
        .collect();
    // A certificate may contain a host twice.
    all.retain(|other| other.name != served.name);
    all.push(served.clone());

    all.sort_by(|a, b| {
        b.not_after_s
            .cmp(&a.not_after_s)
            .then_with(|| a.name.cmp(&b.name))
    });
    all.sort_by_key(|served| served.name.belongs_to_controller());
    all.into()
}

/// Returns the candidates without this certificate, or `None` if none is left.
fn without(candidates: &Candidates, name: &Name) -> Option<Candidates> {
    let left: Candidates = candidates
        .iter()
        .filter(|served| served.name != *name)
        .cloned()
        .collect();
    (!left.is_empty()).then_some(left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::certificate::{compile, tests::self_signed};

    fn name_for(certificates: &Certificates, host: Option<&str>) -> Option<String> {
        let candidates = host
            .and_then(|host| certificates.for_host(host))
            .or(certificates.defaults());
        Some(
            choose(candidates?, &[SignatureScheme::ECDSA_NISTP256_SHA256])?
                .name
                .to_string(),
        )
    }

    #[test]
    fn exact_names_precede_wildcards_and_the_default() {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        assert_eq!(name_for(&all, Some("a.example")), None);
        let put = |all: &mut Certificates, name: &str, spec: model::Certificate| {
            all.insert(Arc::new(
                compile(&Name::new(name).unwrap(), &spec, &Tickets::off()).unwrap(),
            ));
        };
        put(&mut all, "wild", self_signed(&["*.example"], false));
        put(
            &mut all,
            "exact",
            self_signed(&["a.example", "a.example"], false),
        );
        put(&mut all, "default", self_signed(&["d.example"], true));
        for (host, name) in [
            (Some("a.example"), "exact"),
            (Some("b.example"), "wild"),
            (Some("d.example"), "default"),
            (Some("b.a.example"), "default"),
            (Some("example"), "default"),
            (None, "default"),
        ] {
            assert_eq!(name_for(&all, host).as_deref(), Some(name), "{host:?}");
        }

        let before = all.clone();
        put(&mut all, "exact", self_signed(&["c.example"], false));
        assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("wild"));
        all.remove(&Name::new("default").unwrap());
        all.remove(&Name::new("wild").unwrap());
        assert_eq!(
            (name_for(&all, None), name_for(&all, Some("a.example"))),
            (None, None)
        );
        assert_eq!(name_for(&all, Some("c.example")).as_deref(), Some("exact"));
        assert_eq!(
            name_for(&before, Some("a.example")).as_deref(),
            Some("exact"),
            "an earlier Plan does not change"
        );
    }

    #[test]
    fn a_host_is_lost_until_a_certificate_covers_it_again() {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        let put = |all: &mut Certificates, hosts: &[&str]| {
            let served = compile(
                &Name::new("shop").unwrap(),
                &self_signed(hosts, true),
                &Tickets::off(),
            );
            all.insert(Arc::new(served.unwrap()));
        };
        let lost = |all: &Certificates, since_s: u64| -> Vec<String> {
            all.lost(Timestamp::from_secs(since_s))
                .map(|(host, _)| host.clone())
                .collect()
        };
        put(&mut all, &["a.example", "*.shop.example"]);
        put(&mut all, &["b.example"]);
        assert_eq!(lost(&all, 0), ["*.shop.example", "a.example"]);
        assert!(all.for_request("scanned.example").is_none());
        assert!(
            lost(&all, 1).is_empty(),
            "no client has asked for a lost host"
        );
        assert!(all.for_request("eu.shop.example").is_none());
        assert_eq!(lost(&all, 1), ["*.shop.example"]);
        put(&mut all, &["*.example", "*.shop.example"]);
        assert!(lost(&all, 0).is_empty());
    }

    #[test]
    fn a_certificate_from_kubernetes_yields_to_an_equally_specific_one() {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        for (name, not_after_s) in [("k8s.p.a", 9), ("own", 5)] {
            let name = Name::new(name).unwrap();
            let served =
                compile(&name, &self_signed(&["a.example"], true), &Tickets::off()).unwrap();
            all.insert(Arc::new(ServerCertificate {
                not_after_s,
                ..served
            }));
        }
        assert_eq!(all.for_host("a.example").unwrap().len(), 1);

        for host in [Some("a.example"), None] {
            assert_eq!(name_for(&all, host).as_deref(), Some("own"));
        }
        all.remove(&Name::new("own").unwrap());
        assert_eq!(
            all.best_match(Some("a.example")),
            Some(CertificateMatch {
                specificity: EXACT,
                is_generated: true
            })
        );
    }

    #[test]
    fn a_certificate_from_kubernetes_does_not_turn_off_mtls() {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        let mut own = self_signed(&["*.example"], false);
        own.client = serde_json::from_value(serde_json::json!({"ca": own.chain})).unwrap();
        for (name, spec) in [
            ("own", own),
            ("k8s.p.a", self_signed(&["a.example", "a.other"], false)),
        ] {
            all.insert(Arc::new(
                compile(&Name::new(name).unwrap(), &spec, &Tickets::off()).unwrap(),
            ));
        }
        assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("own"));
        assert!(!all.may_serve("a.example", ClientAuthContext::NO_CLIENT));
        assert_eq!(name_for(&all, Some("a.other")).as_deref(), Some("k8s.p.a"));
    }

    #[test]
    fn the_certificate_with_the_longest_validity_is_used() {
        let mut all = Certificates::new(Tickets::off(), RandomState::new());
        for (name, not_after_s) in [("a", 5), ("b", 7), ("c", 6)] {
            let name = Name::new(name).unwrap();
            let served =
                compile(&name, &self_signed(&["a.example"], false), &Tickets::off()).unwrap();
            all.insert(Arc::new(ServerCertificate {
                not_after_s,
                ..served
            }));
        }
        assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("b"));
        all.remove(&Name::new("b").unwrap());
        assert_eq!(name_for(&all, Some("a.example")).as_deref(), Some("c"));
    }
}
