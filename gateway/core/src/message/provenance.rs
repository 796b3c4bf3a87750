//! Records which targets a response came from, so that a cache can tell when it is outdated.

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
