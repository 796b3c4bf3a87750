//! Fingerprints of targets. A cached response is used only while its target's fingerprint is in the
//! config.

use std::{
    collections::BTreeSet,
    hash::{Hash, Hasher},
};

use gateway_core::message::provenance::TargetFingerprint;
use model::{Name, Upstream, upstream::Target};
use siphasher::sip::SipHasher13;

/// Computes the fingerprints for the targets of one upstream.
pub(super) struct Fingerprinter(SipHasher13);

impl Fingerprinter {
    /// Hashes the settings that can change the responses of all targets. Secrets count by their
    /// names, so that a rotation keeps the cache.
    pub(super) fn new(name: &Name, spec: &Upstream) -> Self {
        let settings = (name, &spec.headers, &spec.token, &spec.tls);
        let mut hasher = SipHasher13::new();
        hasher.write(&serde_json::to_vec(&settings).unwrap_or_default());
        Self(hasher)
    }

    /// Returns the fingerprint of a target. Its weight and zone only balance the load, so they are
    /// left out.
    pub(super) fn fingerprint(&self, target: &Target) -> TargetFingerprint {
        let mut hasher = self.0;
        target.address.hash(&mut hasher);
        target.service_query().hash(&mut hasher);
        target.registered.hash(&mut hasher);
        target.priority.hash(&mut hasher);
        TargetFingerprint(hasher.finish())
    }

    /// Returns the fingerprints of the targets with a weight above 0.
    pub(super) fn weighted(&self, targets: &[Target]) -> BTreeSet<TargetFingerprint> {
        targets
            .iter()
            .filter(|target| target.weight > 0)
            .map(|target| self.fingerprint(target))
            .collect()
    }
}
