//! Request collapsing: requests that wait for another request's fetch.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use base::clock::Timestamp;
use cache_engine::{Usable, status::CacheStatus, variant};
use http::HeaderMap;
use policy::{Exchange, Verdict};
use tokio::sync::watch;

use super::{Cache, request::Request};
use crate::{
    node::outcome::CacheOutcome,
    purges::{Purged, Purges},
    store::{
        entry::{Entry, Page},
        fetch::Progress,
    },
};

/// The maximum number of fetches that a request waits for. A fetch may yield nothing shareable.
const WAITS_MAX: usize = 8;

impl Request {
    /// True if the request may wait once more.
    pub(super) fn may_wait(&self, now: Timestamp) -> bool {
        self.waits < WAITS_MAX && now < self.wait_deadline
    }

    /// Keeps the request from waiting for any further fetch.
    fn forbid_waiting(&mut self) {
        self.waits = WAITS_MAX;
    }

    /// Returns the key of a fetch. Requests for another variant of the same page don't wait for it.
    pub(super) fn fetch_key(&self, page: Option<&Page>, headers: &HeaderMap) -> Vec<u8> {
        let mut key = self.key.to_vec();
        let stored = page.and_then(|page| page.variants().first());
        if let Some(newest) = stored.or(self.awaited.as_ref()) {
            variant::write_values(&newest.vary, headers, &mut key);
        }
        // Use a new key, because the fetch of the purged response may still be running.
        if let Some(purge) = self.purged_after {
            key.extend_from_slice(&purge.to_le_bytes());
        }
        key
    }

    /// True if the response was purged before this request arrived. Later purges are ignored, or a
    /// frequently purged page would never be shared.
    fn must_refetch(&self, entry: &Entry, purges: &Purges) -> bool {
        entry.last_checked_purge.load(Relaxed) < self.newest_known_purge
            && entry.check_purged(purges) != Purged::No
    }
}

impl Cache {
    /// Waits for the response to another request, and then decides again.
    pub(super) fn wait(
        self: &Arc<Self>,
        mut request: Request,
        fetch: watch::Receiver<Progress>,
        now: Timestamp,
    ) -> Verdict {
        let policy = self.clone();
        let waiting = self.node.fetches.clone().wait(fetch);
        let timeout = request.wait_deadline.since(now);
        request.waits += 1;
        Verdict::wait(async move {
            let progress = tokio::time::timeout(timeout, waiting)
                .await
                .unwrap_or(Some(Progress::NotShared));
            move |exchange: &mut Exchange<'_>| {
                // No progress means that the fetch was cancelled, or that its response is already
                // stored.
                match progress.and_then(|progress| policy.join(exchange, &mut request, progress)) {
                    Some(verdict) => Ok(verdict),
                    None => policy.decide(exchange, request),
                }
            }
        })
    }

    /// Answers a request with the result of the fetch for which it has waited. Returns `None` if
    /// the request needs another fetch, and records whether it may wait for that one too.
    fn join(
        &self,
        exchange: &mut Exchange<'_>,
        request: &mut Request,
        progress: Progress,
    ) -> Option<Verdict> {
        let now = Timestamp::now().truncate_to_millis();
        let purges = &self.node.purges;
        let (entry, outcome, status) = match progress {
            Progress::Found(entry) | Progress::Failed(entry) if !entry.fits(exchange.headers) => {
                request.awaited = Some(entry);
                return None;
            }
            Progress::Found(entry) if request.must_refetch(&entry, purges) => {
                request.purged_after = Some(entry.last_checked_purge.load(Relaxed));
                request.awaited = Some(entry);
                return None;
            }
            Progress::Found(entry) if entry.freshness.at(now) != Usable::AfterValidation => {
                (entry, CacheOutcome::Joined, CacheStatus::Collapsed)
            }
            Progress::Failed(entry) if entry.covers_error(purges, now) => {
                let ttl_s = entry.ttl_s(now);
                (entry, CacheOutcome::Stale, CacheStatus::Hit { ttl_s })
            }
            _ => {
                request.forbid_waiting();
                return None;
            }
        };
        request.forbid_waiting();
        if request.must_be_public && !entry.is_public {
            return None;
        }
        // The fetch may have begun before a change of the config.
        if !exchange.remaining.try_reuse(&entry.provenance) {
            return None;
        }

        let mut response = entry.respond(exchange.method, exchange.headers, now)?;
        self.offer_encoded(request, &entry, &mut response);
        Some(self.respond(exchange, response, outcome, status))
    }
}
