//! Remembers which API keys were imported, so that a repeated import brings back no revoked key.
//!
//! Why not a field of the consumer: a document would overwrite it, and the deletion of a consumer
//! would lose it. Why not the digests of keys: their peppers are forgotten after a rotation.

use base::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The beginning of a keyed hash of an API key. It never authenticates a client.
pub type Fingerprint = [u8; 8];

/// The API keys that an import has seen. It outlasts these keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("x-level" = 4))]
pub struct KeyImport {
    /// 16 hexadecimal digits for each key.
    fingerprints: String,
}

impl KeyImport {
    /// The maximum number of keys in one object, which then fits into one record of the store.
    pub const KEYS_MAX: usize = 2_500;

    /// Creates the object for these keys.
    pub fn new(fingerprints: &[Fingerprint]) -> Self {
        Self {
            fingerprints: hex::encode(fingerprints.as_flattened()),
        }
    }

    /// Returns the fingerprints of the keys.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        let bytes = hex::decode(&self.fingerprints).unwrap_or_default();
        let (fingerprints, _): (&[Fingerprint], _) = bytes.as_chunks();
        fingerprints.to_vec()
    }
}
