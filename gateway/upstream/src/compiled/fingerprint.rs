//! Fingerprints of targets. A cached response is used only while its target's fingerprint is in the
//! config.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
};

use gateway_core::message::{
    provenance::TargetFingerprint,
    secrets::{self, Secrets},
};
use model::{Name, Upstream, registry::ServiceQuery, upstream::Target};
use siphasher::sip::SipHasher13;

/// Computes the fingerprints for the targets of one upstream.
pub(super) struct Fingerprinter {
    hasher: SipHasher13,
    /// For each service with an answer: the generation of the registry that gave it.
    generations: BTreeMap<ServiceQuery, u64>,
}

impl Fingerprinter {
    /// Hashes the settings and secrets that can change the responses of all targets.
    pub(super) fn new(name: &Name, spec: &Upstream, stored: &Secrets) -> Self {
        let references = spec.secret_references();
        let revisions = secrets::revisions(references.iter().map(|secret| &secret.name), stored);
        let settings = (name, &spec.headers, &spec.token, &spec.tls, revisions);
        let mut hasher = SipHasher13::new();
        hasher.write(&serde_json::to_vec(&settings).unwrap_or_default());
        Self {
            hasher,
            generations: BTreeMap::new(),
        }
    }

    /// Makes the fingerprints for this service depend on the generation of its registry.
    pub(super) fn set_generation(&mut self, service: ServiceQuery, generation: u64) {
        self.generations.insert(service, generation);
    }

    /// Returns the fingerprint of a target. Its weight and zone only balance the load, so they are
    /// left out.
    pub(super) fn fingerprint(&self, target: &Target) -> TargetFingerprint {
        let service = target.service_query();
        let generation = service.as_ref().and_then(|key| self.generations.get(key));
        let mut hasher = self.hasher;
        target.address.hash(&mut hasher);
        (service, generation).hash(&mut hasher);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// `target` and `upstream` are members of JSON objects.
    fn fingerprint(name: &str, target: &str, upstream: &str) -> TargetFingerprint {
        let text = format!(r#"{{"targets":[{{{target}}}]{upstream}}}"#);
        let spec: Upstream = serde_json::from_str(&text).unwrap();
        Fingerprinter::new(&Name::new(name).unwrap(), &spec, &Secrets::default())
            .fingerprint(&spec.targets[0])
    }

    #[test]
    fn each_setting_that_can_change_the_responses_of_a_target_changes_its_fingerprint() {
        let address = r#""address":"a:1""#;
        let token = r#","token":{"issuer":"https://a","client":{"id":"a","secret":"a"}}"#;
        let cases = [
            ("u", address, ""),
            ("v", address, ""),
            ("u", address, r#","headers":{"x-a":"1"}"#),
            ("u", address, r#","tls":{"sni":"b"}"#),
            ("u", address, token),
            ("u", r#""address":"b:1""#, ""),
            ("u", r#""address":"a:1","priority":1"#, ""),
            ("u", r#""registry":"r","service":"a""#, ""),
            ("u", r#""registry":"r","service":"b""#, ""),
            ("u", r#""registered":["10.0.0.0/8"]"#, ""),
            ("u", r#""registered":["10.0.0.0/9"]"#, ""),
        ];

        let mut seen = BTreeSet::new();
        for (name, target, upstream) in cases {
            let is_new = seen.insert(fingerprint(name, target, upstream));
            assert!(is_new, "{name} {target} {upstream}");
        }
    }
}
