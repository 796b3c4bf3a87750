//! The rotation of an API key by its holder.

use std::time::Duration;

use base::clock::Timestamp;
use model::{Name, Revision, cluster::Secret};

/// A client's request for a new API key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationRequest {
    /// The id of the key that the client has sent.
    pub key: String,
    /// How long that key stays valid, unless it expires earlier.
    pub overlap: Duration,
    /// The method and the path, for the audit log.
    pub request: String,
    /// The id of the request, for the audit log.
    pub request_id: String,
}

/// The result of a rotation.
#[derive(Debug)]
pub struct RotatedKey {
    /// The id of the new key.
    pub id: Name,
    /// The new credential. Only the client may get it.
    pub credential: Secret<String>,
    /// When the new key expires.
    pub expires_at: Option<Timestamp>,
    /// When the old key expires.
    pub old_expires_at: Option<Timestamp>,
    /// The revision that has both keys.
    pub revision: Revision,
}

/// Why a key was not rotated. The client gets the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RotationError {
    /// The key is deleted or has expired, or its consumer is disabled.
    #[error("The API key is no longer valid.")]
    Invalid,
    /// The key has a successor, or another change of the key has come first.
    #[error("The API key was already rotated. Use the new key.")]
    Rotated,
    /// The consumer or the cluster has reached its limit, for this long.
    #[error("Too many keys were rotated. Try again later.")]
    Limited(Duration),
    /// The cluster has not confirmed the change. After a timeout, it may still commit it.
    #[error("The key can't be rotated at the moment. Try again in a few seconds.")]
    Unavailable,
}
