//! Caches the introspection responses of an identity provider.

use std::{collections::HashMap, fmt, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::Response;
use moka::sync::Cache;
use parking_lot::Mutex;
use policy::Reason;

use super::spec::CacheSpec;
use crate::{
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

/// The introspection cache of one policy.
pub(super) struct Answers {
    durations: CacheSpec,
    /// The answers for valid tokens, each with the time at which it was stored.
    accepted: Cache<TokenDigest, (Instant, Arc<Answer>), ahash::RandomState>,
    refused: Cache<TokenDigest, Arc<Answer>, ahash::RandomState>,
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
        let weigh = |_: &TokenDigest, (_, answer): &(Instant, Arc<Answer>)| {
            let bytes = match &**answer {
                Answer::Accepted { bytes, .. } => 2 * bytes,
                Answer::Refused(_) => 0,
            };
            u32::try_from(bytes + OVERHEAD_BYTES).unwrap_or(u32::MAX)
        };
        let accepted = Cache::builder()
            .max_capacity(BYTES_MAX)
            .weigher(weigh)
            .time_to_live(durations.ttl + durations.stale_if_error);
        let refused = Cache::builder()
            .max_capacity(REFUSED_MAX)
            .time_to_live(durations.negative_ttl);
        Self {
            durations,
            accepted: accepted.build_with_hasher(ahash::RandomState::new()),
            refused: refused.build_with_hasher(ahash::RandomState::new()),
            pending: Mutex::default(),
        }
    }

    /// Looks up a token in the cache.
    pub(super) fn get(&self, token: &TokenDigest) -> CacheLookup {
        match self.accepted.get(token) {
            Some((stored_at, answer)) if stored_at.elapsed() < self.durations.ttl => {
                CacheLookup::Fresh(answer)
            }
            Some((_, answer)) => CacheLookup::Stale(answer),
            None => self
                .refused
                .get(token)
                .map_or(CacheLookup::Nothing, CacheLookup::Fresh),
        }
    }

    /// Stores the newest answer about a token.
    pub(super) fn insert(&self, token: TokenDigest, answer: Arc<Answer>) {
        self.pending.lock().remove(&token);
        if matches!(*answer, Answer::Refused(_)) {
            self.refused.insert(token, answer);
            self.accepted.invalidate(&token);
        } else {
            self.accepted.insert(token, (Instant::now(), answer));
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
        assert_eq!(answers.accepted.iter().count(), 0);
    }
}
