//! Finds the objects that have a property, by the hash of that property.

use std::{hash::Hash, sync::LazyLock};

use ahash::RandomState;
use imbl::OrdSet;

use crate::Name;

/// The names of objects by hashes. A persistent set, which [`crate::Config`] keeps up to date.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct HashIndex(OrdSet<(u64, Name)>);

impl HashIndex {
    pub(crate) fn insert(&mut self, name: &Name, hashes: &mut dyn Iterator<Item = u64>) {
        for hash in hashes {
            self.0.insert((hash, name.clone()));
        }
    }

    pub(crate) fn remove(&mut self, name: &Name, hashes: &mut dyn Iterator<Item = u64>) {
        for hash in hashes {
            self.0.remove(&(hash, name.clone()));
        }
    }

    /// Returns the sorted names of the objects with this hash.
    pub(crate) fn names_with(&self, hash: u64) -> impl Iterator<Item = &Name> {
        self.0
            .range((hash, Name::min())..)
            .take_while(move |(stored, _)| *stored == hash)
            .map(|(_, name)| name)
    }
}

/// Hashes with a random per-process key, so that clients cannot provoke collisions while equal
/// configurations still have equal indexes.
pub(crate) fn hash_with_random_key(value: &impl Hash) -> u64 {
    static RANDOM_KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    RANDOM_KEY.hash_one(value)
}
