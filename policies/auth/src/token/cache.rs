//! Caches verified tokens with their identities until the tokens expire.

use std::{cell::RefCell, sync::Arc, time::Duration};

use ahash::AHashMap;
use aws_lc_rs::digest::{Context, SHA256};
use base::clock::Timestamp;
use compact_str::CompactString;

use super::LEEWAY_S;
use crate::{digest_cache::DigestCache, identity::ClaimedIdentity};

/// The size of a node's token cache.
const BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The size of each worker's cache of recent tokens.
const RECENT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// An estimate of the memory for each token, besides its claims.
const OVERHEAD_BYTES: usize = 512;
/// The maximum time for which a token is cached. `exp` can be arbitrarily large.
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A token with a valid signature, and the identity in its claims.
#[derive(Debug)]
pub(crate) struct CheckedToken {
    pub(crate) identity: ClaimedIdentity,
    /// When the token expires, in seconds since the Unix epoch.
    pub(crate) expires_s: u64,
    /// The API key for which the cluster has issued the token.
    pub(crate) key: Option<CompactString>,
    /// The version of the key set that the token was checked with.
    pub(crate) keys_version: u64,
    /// The length of the token.
    pub(crate) bytes: usize,
}

impl CheckedToken {
    /// An estimate of its memory, in bytes.
    fn weight(&self) -> usize {
        2 * self.bytes + OVERHEAD_BYTES
    }

    /// Returns how long the token may be cached: until it expires.
    fn ttl(&self) -> Duration {
        let now_s = Timestamp::now().as_secs();
        let left_s = self
            .expires_s
            .saturating_add(LEEWAY_S)
            .saturating_sub(now_s);
        Duration::from_secs(left_s).min(TTL_MAX)
    }
}

/// Identifies a token of a policy.
type TokenDigest = [u8; 32];

/// Returns the digest of a token for the policy with this id.
fn digest(policy: u64, token: &str) -> TokenDigest {
    let mut context = Context::new(&SHA256);
    context.update(&policy.to_le_bytes());
    context.update(token.as_bytes());
    let mut digest = TokenDigest::default();
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

thread_local! {
    static RECENT: RefCell<RecentTokens> = RefCell::default();
}

/// A per-worker cache of recent tokens. A hit avoids the SHA-256 digest and contention on the
/// node's shared cache.
#[derive(Default)]
struct RecentTokens {
    /// Tokens by policy id and keyed hash. Tokens are only compared if their hashes match, and
    /// clients can't compute the hash, so the comparison is no timing side channel.
    tokens: AHashMap<(u64, u64), (Box<str>, Arc<CheckedToken>)>,
    bytes: usize,
}

impl RecentTokens {
    fn get(&self, policy: u64, token: &str) -> Option<Arc<CheckedToken>> {
        let key = (policy, self.tokens.hasher().hash_one(token));
        let (text, checked) = self.tokens.get(&key)?;
        (**text == *token).then(|| checked.clone())
    }

    fn insert(&mut self, policy: u64, token: &str, checked: Arc<CheckedToken>) {
        let bytes = token.len() + checked.weight();
        // A full cache is simply emptied. It refills from the shared cache.
        if self.bytes + bytes > RECENT_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        let key = (policy, self.tokens.hasher().hash_one(token));
        self.tokens.insert(key, (token.into(), checked));
    }
}

/// The checked tokens of all policies on a node.
#[derive(Debug)]
pub(crate) struct TokenCache(DigestCache<CheckedToken>);

impl TokenCache {
    pub(crate) fn new() -> Self {
        Self(DigestCache::new(BYTES_MAX))
    }

    /// Returns a token that the policy with this id has checked with the keys of this version.
    pub(crate) fn get(
        &self,
        policy: u64,
        token: &str,
        keys_version: u64,
    ) -> Option<Arc<CheckedToken>> {
        let is_current = |checked: &Arc<CheckedToken>| checked.keys_version == keys_version;
        RECENT.with_borrow_mut(|recent| {
            if let Some(checked) = recent.get(policy, token).filter(is_current) {
                return Some(checked);
            }

            let checked = self.0.get(&digest(policy, token)).filter(is_current)?;
            recent.insert(policy, token, checked.clone());
            Some(checked)
        })
    }

    /// Stores a token that the policy with this id has checked.
    pub(crate) fn insert(&self, policy: u64, token: &str, checked: Arc<CheckedToken>) {
        let weight = checked.weight();
        let ttl = checked.ttl();
        self.0.insert(digest(policy, token), checked, weight, ttl);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::identity::Identity;

    fn checked(expires_s: u64, bytes: usize) -> Arc<CheckedToken> {
        Arc::new(CheckedToken {
            identity: Identity::with_fields(&json!({})).read_json(&json!({})),
            expires_s,
            key: None,
            keys_version: 1,
            bytes,
        })
    }

    #[test]
    fn a_token_is_found_only_with_its_policy_and_its_key_set() {
        let cache = TokenCache::new();
        cache.insert(1, "token", checked(u64::MAX, 5));
        // The second round also searches the recent tokens of this thread.
        for _ in 0..2 {
            assert!(cache.get(2, "token", 1).is_none());
            assert!(cache.get(1, "other", 1).is_none());
            assert!(cache.get(1, "token", 2).is_none());
            assert!(cache.get(1, "token", 1).is_some());
        }
    }

    #[test]
    fn a_token_is_cached_until_it_expires_but_at_most_for_a_day() {
        assert_eq!(checked(1, 5).ttl(), Duration::ZERO);
        assert_eq!(checked(u64::MAX, 5).ttl(), Duration::from_hours(24));
    }

    #[test]
    fn the_recent_tokens_are_dropped_when_they_fill_their_memory() {
        let mut recent = RecentTokens::default();
        let large = checked(u64::MAX, RECENT_BYTES_MAX / 5);
        let counts = ["a", "b", "c", "d"].map(|token| {
            recent.insert(1, token, large.clone());
            recent.tokens.len()
        });
        assert_eq!(counts, [1, 2, 1, 2]);
    }
}
