//! Config look-ups for policies.

use base::{clock::Timestamp, hash_secret::HashSecret};
use http::HeaderMap;
use model::{Consumer, Name, key::StoredKey};

use super::caller::AccessToken;

/// Lets policies look up keys, consumers, groups and revocations in the config.
pub trait Directory {
    /// The API key with this credential.
    fn key(&self, credential: &str) -> Option<&StoredKey>;

    /// Records that a policy has accepted this API key, unless the request is only explained or
    /// tried.
    fn record_use(&self, key: &StoredKey, now: Timestamp);

    /// The API key with this id.
    fn key_named(&self, id: &str) -> Option<&StoredKey>;

    /// True if the cluster still has this key for tokens or sessions.
    fn has_rotating_key(&self, id: &str) -> bool;

    /// True if the token was revoked.
    fn is_revoked(&self, token: &AccessToken) -> bool;

    /// The consumer with this name or alias.
    fn consumer(&self, name_or_alias: &str) -> Option<(&Name, &Consumer)>;

    /// The name of the group with this name or alias.
    fn group(&self, name_or_alias: &str) -> Option<&Name>;

    /// Removes the [cookies that only the gateway may see](crate::PolicyType::PRIVATE_COOKIES).
    fn remove_private_cookies(&self, headers: &mut HeaderMap);

    /// The secret for hashing rate limit keys. It is the same on all nodes.
    fn rate_secret(&self) -> HashSecret;
}
