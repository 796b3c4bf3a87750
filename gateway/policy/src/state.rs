//! State that policy types share with their policies.

use std::sync::Arc;

use http::Extensions;

/// A map of shared values, whose keys are their Rust types.
#[derive(Debug, Clone, Default)]
pub struct StateMap(Extensions);

impl StateMap {
    /// Adds a value, or replaces the value of the same type.
    pub fn insert<T: Send + Sync + 'static>(&mut self, value: Arc<T>) {
        self.0.insert(value);
    }

    /// Returns the value of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.get().cloned()
    }
}
