//! Records which targets a response came from, so that a cache can tell when it is outdated.
//!
//! A stored response is used only while the route's config leads to the entry of `targets` that it
//! came from. A composed response is dropped with any of its parts. These changes drop responses:
//!
//! - All of the route: a change of the `cache` policy, the route's action, or a secret that the
//!   route sends. Also a weight that changes to or from 0, if `upstreams` has `when`, `respond`,
//!   `request` or `response`.
//! - Those of an upstream: a change of its `headers`, `tls` or `token`, or of a secret in them.
//!   Also if its weight becomes 0, or its canary fails or is aborted.
//! - Those of an entry of `targets`: it is removed, gets the weight 0, or gets another address,
//!   service, network or priority.
//! - Those of a registry's services: a change of the registry or its secret, as soon as it lists
//!   their instances again.

use smallvec::SmallVec;

/// Identifies an entry of an upstream's `targets`, with the settings that select its content. All
/// addresses that one entry resolves to have the same fingerprint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetFingerprint(pub u64);

/// The targets that a response came from, as an extension of the response. A composed response has
/// several, and a fixed response has none.
#[derive(Debug, Clone, Default)]
pub struct Provenance(SmallVec<TargetFingerprint, 2>);

impl Provenance {
    /// Adds a target, unless it is already listed.
    pub fn add(&mut self, target: TargetFingerprint) {
        if !self.0.contains(&target) {
            self.0.push(target);
        }
    }

    /// Returns each target once.
    pub fn targets(&self) -> impl Iterator<Item = TargetFingerprint> {
        self.0.iter().copied()
    }
}

impl From<TargetFingerprint> for Provenance {
    fn from(target: TargetFingerprint) -> Self {
        Self(SmallVec::from([target]))
    }
}
