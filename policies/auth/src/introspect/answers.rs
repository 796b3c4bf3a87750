//! Caches the introspection responses of an identity provider.

use std::{collections::HashMap, fmt, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::Response;
use parking_lot::Mutex;
use policy::Reason;

use super::spec::CacheSpec;
use crate::{
    digest_cache::DigestCache,
    identity::ClaimedIdentity,
    provider::{ProviderFailure, ProviderResponse},
};

/// The size of a policy's cache of valid tokens.
const BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The maximum number of refused tokens that a policy caches. They have a separate cache, so that
/// attackers can't evict the valid tokens.
const REFUSED_MAX: u64 = 8_192;
/// An estimate of the memory for each answer, besides its claims.
const OVERHEAD_BYTES: usize = 512;

/// Identifies a token.
pub(super) type TokenDigest = [u8; 32];

/// The result of introspecting a token.
pub(super) enum Answer {
    Accepted {
        identity: ClaimedIdentity,
        /// When the token expires, in seconds since the Unix epoch.
        expires_s: u64,
        /// The length of the provider's answer.
        bytes: usize,
    },
    Refused(Reason),
}

/// The result of looking up a token in the cache.
pub(super) enum CacheLookup {
    Fresh(Arc<Answer>),
    /// A stale answer, which is only used while the provider can't be reached.
    Stale(Arc<Answer>),
    Nothing,
}

/// A response that several requests wait for.
pub(super) type PendingResponse =
    Shared<BoxFuture<'static, Result<Arc<Response<Bytes>>, ProviderFailure>>>;

/// The cached answer for a valid token.
struct AcceptedAnswer {
    answer: Arc<Answer>,
    stored_at: Instant,
}

/// The introspection cache of one policy.
pub(super) struct Answers {
    durations: CacheSpec,
    accepted: DigestCache<AcceptedAnswer>,
    refused: DigestCache<Answer>,
    pending: Mutex<HashMap<TokenDigest, PendingResponse>>,
}

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers")
            .field("durations", &self.durations)
            .finish_non_exhaustive()
    }
}

impl Answers {
    pub(super) fn new(durations: CacheSpec) -> Self {
        Self {
            durations,
            accepted: DigestCache::new(BYTES_MAX),
            refused: DigestCache::new(REFUSED_MAX),
            pending: Mutex::default(),
        }
    }

    /// Looks up a token in the cache.
    pub(super) fn get(&self, token: &TokenDigest) -> CacheLookup {
        match self.accepted.get(token) {
            Some(accepted) if accepted.stored_at.elapsed() < self.durations.ttl => {
                CacheLookup::Fresh(accepted.answer.clone())
            }
            Some(accepted) => CacheLookup::Stale(accepted.answer.clone()),
            None => self
                .refused
                .get(token)
                .map_or(CacheLookup::Nothing, CacheLookup::Fresh),
        }
    }

    /// Stores the newest answer about a token.
    pub(super) fn insert(&self, token: TokenDigest, answer: Arc<Answer>) {
        self.pending.lock().remove(&token);
        match *answer {
            Answer::Accepted { bytes, .. } => {
                let accepted = AcceptedAnswer {
                    answer,
                    stored_at: Instant::now(),
                };
                let weight = 2 * bytes + OVERHEAD_BYTES;
                let ttl = self.durations.ttl + self.durations.stale_if_error;
                self.accepted.insert(token, Arc::new(accepted), weight, ttl);
            }
            Answer::Refused(_) => {
                self.refused
                    .insert(token, answer, 1, self.durations.negative_ttl);
                self.accepted.invalidate(&token);
            }
        }
    }

    /// Introspects a token, or joins a running introspection of the same token.
    pub(super) fn introspect<F>(
        &self,
        token: TokenDigest,
        send: impl FnOnce() -> F,
    ) -> PendingResponse
    where
        F: Future<Output = ProviderResponse> + Send + 'static,
    {
        let mut pending = self.pending.lock();
        // Removes introspections that have failed, or that no request waits for.
        pending.retain(|_, response| {
            // The map itself holds one reference.
            let has_waiters = response.strong_count() > Some(1);
            has_waiters && response.peek().is_none()
        });
        let response = pending
            .entry(token)
            .or_insert_with(|| send().map(|result| result.map(Arc::new)).boxed().shared());
        response.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::reasons;

    #[test]
    fn refused_tokens_take_no_memory_from_valid_ones() {
        let hour = Duration::from_secs(3_600);
        let answers = Answers::new(CacheSpec {
            ttl: hour,
            negative_ttl: hour,
            stale_if_error: hour,
        });
        answers.insert([1; 32], Arc::new(Answer::Refused(reasons::TOKEN_INACTIVE)));
        assert!(matches!(answers.get(&[1; 32]), CacheLookup::Fresh(_)));
        assert!(answers.accepted.get(&[1; 32]).is_none());
    }
}
