//! Cache lookup: serves a stored response, waits for another request's fetch, or forwards the
//! request to the target.
//!
//! A [`Page`] holds the variants that are stored under one key. A [`Fetch`] is a request to the
//! target whose response other requests wait for (request collapsing).
//!
//! A node refreshes up to 1,024 stale responses in the background. Beyond that, a request waits for
//! its own revalidation.

use std::{pin::Pin, sync::Arc, time::Duration};

use base::clock::Timestamp;
use cache_engine::{
    Directives, Usable,
    status::{CACHE_STATUS, CacheStatus, Forwarded},
    update,
};
use http::{HeaderMap, Method, Response, header};
use http_body::Body;
use panics::Operation;
use policy::{
    Exchange, Refusal, ResponseBody, ResponseHook, Verdict, caller::Caller,
    message::header_map::AppendLine, remaining_chain::BackgroundRequest, support::spawn,
};

use super::{Cache, hook::StoreResponse, repeat::Repeat, request::Request};
use crate::{
    node::outcome::CacheOutcome,
    purges::Purged,
    store::{
        entry::{Entry, Page},
        fetch::{Fetch, FetchRole},
    },
};

/// The result of a lookup. [`Forwarded`] is the reason that `Cache-Status` reports (RFC 9211).
enum StoredResponse {
    /// The client gets this response.
    Usable(Arc<Entry>, Usable),
    /// This response must be revalidated.
    Stale(Arc<Entry>, Forwarded),
    /// No stored response can be used.
    Miss(Forwarded),
}

impl Cache {
    /// Handles a request: looks it up, or lets it bypass the cache.
    pub(crate) fn request(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        if !matches!(*exchange.method, Method::GET | Method::HEAD) {
            return Ok(self.bypass_method(exchange));
        }
        match self.prepare_request(exchange) {
            Ok(request) => self.decide(exchange, request),
            Err(reason) => Ok(self.bypass_read(exchange, reason)),
        }
    }

    /// Records the cache outcome of a request.
    pub(super) fn count(
        &self,
        exchange: &mut Exchange<'_>,
        outcome: CacheOutcome,
        sent_bytes: u64,
    ) {
        self.counts.count(outcome, sent_bytes);
        exchange
            .hooks
            .log_fields
            .set_text(super::OUTCOME, outcome.as_str());
    }

    /// Serves a stored response, waits for another request's fetch, or forwards the request.
    pub(super) fn decide(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        request: Request,
    ) -> Result<Verdict, Refusal> {
        let now = Timestamp::now().truncate_to_millis();
        let mut fetch = None;
        // The loop runs at most twice. A request that begins a fetch looks at the store again,
        // because an earlier fetch may have stored the response since the first lookup.
        let (stale, reason) = loop {
            let page = self.node.store.get(&request.key);
            let (stale, reason) = match self.find(exchange, &request, page.as_deref(), now) {
                StoredResponse::Usable(entry, usable) => {
                    // If no background revalidation can start, this request revalidates the entry.
                    let may_serve = match usable {
                        Usable::WhileRevalidating(_) => {
                            // The request's own fetch would look like a running revalidation.
                            fetch.is_none() && self.start_refresh(exchange, &request, &entry)
                        }
                        _ => true,
                    };
                    if may_serve
                        && let Some(verdict) =
                            self.serve_stored(exchange, &request, &entry, usable, now)
                    {
                        return Ok(verdict);
                    }
                    (Some(entry), Forwarded::Stale)
                }
                StoredResponse::Stale(entry, reason) => (Some(entry), reason),
                StoredResponse::Miss(reason) => (None, reason),
            };
            if fetch.is_some() || !self.expects_shareable_response(&request, page.as_deref(), now) {
                break (stale, reason);
            }

            let key = request.fetch_key(page.as_deref(), exchange.headers);
            let fetches = &self.node.fetches;
            let role = if can_lead_fetch(exchange, stale.as_deref()) {
                Some(fetches.join(&key))
            } else {
                // The request can't start a shared fetch, but it can wait for a running one.
                fetches.find(&key).map(FetchRole::Later)
            };
            match role {
                Some(FetchRole::First(new_fetch)) => fetch = Some(new_fetch),
                Some(FetchRole::Later(progress)) if request.may_wait(now) => {
                    return Ok(self.wait(request, progress, now));
                }
                _ => break (stale, reason),
            }
        };

        self.forward(exchange, request, stale, reason, fetch, now);
        Ok(Verdict::Pass)
    }

    /// Finds the stored response for a request.
    fn find(
        &self,
        exchange: &Exchange<'_>,
        request: &Request,
        page: Option<&Page>,
        now: Timestamp,
    ) -> StoredResponse {
        let Some(page) = page else {
            return StoredResponse::Miss(Forwarded::UriMiss);
        };
        let Some(entry) = page.find(exchange.headers, request.must_be_public) else {
            return StoredResponse::Miss(match page.variants() {
                [] => Forwarded::UriMiss,
                // A variant matches, but may not be served to requests with credentials.
                variants if variants.iter().any(|entry| entry.fits(exchange.headers)) => {
                    Forwarded::Request
                }
                _ => Forwarded::VaryMiss,
            });
        };

        if !exchange.remaining.try_reuse(&entry.provenance) {
            self.node.remove(&request.key, entry);
            return StoredResponse::Miss(Forwarded::UriMiss);
        }

        let usable = match entry.check_purged(&self.node.purges) {
            // Keep the entry until it is replaced. It shows that the page is public, so that
            // requests with cookies are collapsed too.
            Purged::Hard => return StoredResponse::Miss(Forwarded::UriMiss),
            // A soft purge makes the response stale, but never extends its use.
            Purged::Soft => match entry.freshness.at(now) {
                Usable::Fresh(_) => Usable::WhileRevalidating(Duration::ZERO),
                stale => stale,
            },
            Purged::No => entry.freshness.at(now),
        };

        // A partitioned or removed node may have missed purges.
        if exchange.freshness.is_stale(self.settings.confirmed_within) {
            return StoredResponse::Stale(entry.clone(), Forwarded::Stale);
        }
        if self.settings.honors_clients && demands_validation(exchange.headers, entry, now) {
            return StoredResponse::Stale(entry.clone(), Forwarded::Request);
        }

        match usable {
            Usable::AfterValidation => StoredResponse::Stale(entry.clone(), Forwarded::Stale),
            usable => StoredResponse::Usable(entry.clone(), usable),
        }
    }

    /// True if the response is likely to be shareable, judging by the request and the stored page.
    fn expects_shareable_response(
        &self,
        request: &Request,
        page: Option<&Page>,
        now: Timestamp,
    ) -> bool {
        let newest = page.and_then(|page| page.variants().first());
        let is_unstorable =
            matches!(page, Some(Page::Unstorable { until, is_for_all: true, .. }) if now < *until);
        // A response that must be validated before each use answers only one request.
        let is_used_once = newest.is_some_and(|newest| newest.freshness.always_needs_validation());
        let may_be_served = !request.must_be_public
            || self.settings.rules.is_public
            || newest.is_some_and(|newest| newest.is_public);
        may_be_served && !is_unstorable && !is_used_once
    }

    /// Serves a stored response. Returns `None` if the start of its body was already dropped.
    fn serve_stored(
        &self,
        exchange: &mut Exchange<'_>,
        request: &Request,
        entry: &Entry,
        usable: Usable,
        now: Timestamp,
    ) -> Option<Verdict> {
        let mut response = entry.respond(exchange.method, exchange.headers, now)?;
        self.offer_encoded(request, entry, &mut response);

        // The `ttl` of a stale response is negative (RFC 9211, section 2.4).
        let (outcome, ttl_s) = match usable {
            Usable::Fresh(left) => (CacheOutcome::Hit, left.as_secs().cast_signed()),
            Usable::WhileRevalidating(stale_for) => {
                (CacheOutcome::Stale, -stale_for.as_secs().cast_signed())
            }
            Usable::AfterValidation => return None,
        };
        Some(self.respond(exchange, response, outcome, CacheStatus::Hit { ttl_s }))
    }

    /// Answers a request with a response from the cache.
    pub(super) fn respond(
        &self,
        exchange: &mut Exchange<'_>,
        mut response: Response<ResponseBody>,
        outcome: CacheOutcome,
        status: CacheStatus,
    ) -> Verdict {
        self.count(exchange, outcome, response.body().size_hint().lower());
        if self.settings.has_status_header {
            response
                .headers_mut()
                .append_line(CACHE_STATUS, status.to_value());
        }
        exchange.hooks.share_response();
        Verdict::respond(response)
    }

    /// Starts a background revalidation, unless one is running. Returns `false` if the node has too
    /// many of them.
    fn start_refresh(
        self: &Arc<Self>,
        exchange: &Exchange<'_>,
        request: &Request,
        entry: &Arc<Entry>,
    ) -> bool {
        // Each variant of a page is revalidated separately.
        let key = [&request.key[..], &entry.selected_by].concat();
        let FetchRole::First(fetch) = self.node.fetches.join(&key) else {
            return true;
        };
        let Ok(permit) = self.node.refreshes.clone().try_acquire_owned() else {
            return false;
        };

        let mut headers = exchange.headers.clone();
        update::add_validators(&mut headers, &entry.headers);
        let hook = StoreResponse {
            policy: self.clone(),
            request: request.clone(),
            route: exchange.route.clone(),
            visibility: exchange.directory.owner_of(exchange.route).visibility(),
            host: exchange.host.into(),
            path: exchange.path.into(),
            method: Method::GET,
            headers: exchange.headers.clone(),
            requested_at: Timestamp::now().truncate_to_millis(),
            newest_known_purge: self.node.purges.newest(),
            stale: Some(entry.clone()),
            is_validation: true,
            why: Forwarded::Stale,
            fetch: Some(fetch),
            repeat: None,
            repeated: None,
            is_in_background: true,
        };
        let revalidation = self.send_in_background(exchange, headers, Box::new(hook));
        spawn(Operation::Background, async move {
            let _permit = permit;
            revalidation.await;
        });
        true
    }

    /// Forwards a request to the target, and registers a hook that stores the response.
    fn forward(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        request: Request,
        stale: Option<Arc<Entry>>,
        why: Forwarded,
        fetch: Option<Fetch>,
        now: Timestamp,
    ) {
        // The hook needs the client's own conditions, which are changed below.
        let client_headers = exchange.headers.clone();
        let is_get = *exchange.method == Method::GET;
        let is_validation = is_get && stale.as_deref().is_some_and(has_validator);
        match &stale {
            Some(stale) if is_validation => {
                update::add_validators(exchange.headers, &stale.headers)
            }
            // A shared fetch needs the full response, even if this client has a copy.
            _ if fetch.is_some() => update::remove_conditions(exchange.headers),
            _ => {}
        }

        // Prepare a second request, in case the target sends a 206, or a 304 with another ETag.
        let is_partial = is_get && exchange.headers.contains_key(header::RANGE);
        let may_mismatch = is_validation && stale.as_deref().is_some_and(has_strong_etag);
        let repeat = (is_partial || may_mismatch).then(|| Repeat::prepare(self, exchange));

        exchange.hooks.share_response();
        exchange.hooks.on_response(StoreResponse {
            policy: self.clone(),
            request,
            route: exchange.route.clone(),
            visibility: exchange.directory.owner_of(exchange.route).visibility(),
            host: exchange.host.into(),
            path: exchange.path.into(),
            method: exchange.method.clone(),
            headers: client_headers,
            requested_at: now,
            newest_known_purge: self.node.purges.newest(),
            stale,
            is_validation,
            why,
            fetch,
            repeat,
            repeated: None,
            is_in_background: false,
        });
    }

    /// Returns a future that sends the request with these headers through the rest of the route.
    pub(super) fn send_in_background(
        &self,
        exchange: &Exchange<'_>,
        headers: HeaderMap,
        hook: Box<dyn ResponseHook>,
    ) -> Pin<Box<dyn Future<Output = ()>>> {
        let query = exchange.query.as_deref().map(str::to_owned);
        let caller = exchange.caller.as_ref().map(Caller::detached);
        exchange.remaining.run(BackgroundRequest {
            after: self.name.clone(),
            headers,
            query,
            caller,
            hook,
        })
    }
}

/// True if the client's `Cache-Control` forbids serving the entry without validation.
fn demands_validation(request: &HeaderMap, entry: &Entry, now: Timestamp) -> bool {
    let directives = Directives::from_headers(request);
    let is_too_old = directives
        .max_age()
        .is_some_and(|max_age| entry.freshness.age(now) > max_age);
    directives.no_cache || is_too_old
}

fn has_validator(entry: &Entry) -> bool {
    entry.headers.contains_key(header::ETAG) || entry.headers.contains_key(header::LAST_MODIFIED)
}

fn has_strong_etag(entry: &Entry) -> bool {
    let tag = entry.headers.get(header::ETAG);
    tag.is_some_and(update::is_strong)
}

/// True if other requests may share this fetch. A range request for an uncached page is not shared,
/// because its client should not have to wait for the whole body.
fn can_lead_fetch(exchange: &Exchange<'_>, stale: Option<&Entry>) -> bool {
    *exchange.method == Method::GET
        && (stale.is_some_and(has_validator) || !exchange.headers.contains_key(header::RANGE))
}
