//! The response hook, which stores a target's response or substitutes a stored one.
//!
//! The target's response leads to one of four results:
//!
//! - A server error is replaced by the stale response, if `stale-if-error` allows that.
//! - A 304 to a revalidation renews the stored response, which the client then gets.
//! - Any other response to GET is stored, if the rules allow it.
//! - All remaining responses pass without being stored.
//!
//! In each case, the hook notifies the requests that wait for the same response.

use std::{
    borrow::Cow,
    mem,
    pin::Pin,
    sync::{Arc, atomic::AtomicU64},
};

use base::clock::Timestamp;
use cache_engine::{
    Cookies, Storable, Times, Unstorable, format_date, language,
    status::{CACHE_STATUS, CacheStatus, Forwarded},
    tags, update, variant,
};
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use http_body::Body;
use model::{Name, Visibility};
use panics::Operation;
use policy::{
    Dependence, ResponseBody, ResponseFacts, ResponseHook,
    message::{
        Provenance, Unframed,
        changed_body::{AddedPrivate, NotShared},
        forwarded,
        header_map::AppendLine,
        headers::other_spellings,
    },
    support::spawn,
};

use super::{
    Cache,
    repeat::{Repeat, Repeated},
    request::Request,
};
use crate::{
    node::outcome::CacheOutcome,
    purges::Mark,
    store::{
        content::{Content, copy_headers},
        entry::{self, Entry},
        fetch::{Fetch, Progress},
    },
};

/// Stores the response to a request, if the rules allow it.
#[derive(Debug)]
pub(super) struct StoreResponse {
    pub(super) policy: Arc<Cache>,
    pub(super) request: Request,
    pub(super) route: Name,
    /// The visibility of the route's owner.
    pub(super) visibility: Visibility,
    pub(super) host: Box<str>,
    pub(super) path: Box<str>,
    pub(super) method: Method,
    /// The headers of the request, before the cache has added validators.
    pub(super) headers: HeaderMap,
    /// When the request was sent.
    pub(super) requested_at: Timestamp,
    /// The number of the newest purge when the request was sent.
    pub(super) newest_known_purge: u64,
    /// The stored response that must be validated.
    pub(super) stale: Option<Arc<Entry>>,
    /// True if the request revalidates the stored response.
    pub(super) is_validation: bool,
    /// Why the request was forwarded, for `Cache-Status`.
    pub(super) why: Forwarded,
    /// The shared fetch that other requests may be waiting for.
    pub(super) fetch: Option<Fetch>,
    /// The request without conditions and range, in case a 304 does not match the stored response,
    /// or a 206 has only a part of the body.
    pub(super) repeat: Option<Repeat>,
    /// The response to `repeat`, which replaces the 304.
    pub(super) repeated: Option<Repeated>,
    /// True for a background refresh, which has no client.
    pub(super) is_in_background: bool,
}

/// The metadata of a storable response.
pub(super) struct Accepted {
    storable: Storable,
    vary: Vec<HeaderName>,
    /// What a purge can select this response by.
    marks: Arc<[Mark]>,
    tags: Arc<[String]>,
}

impl ResponseHook for StoreResponse {
    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        _: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        if !self.is_validation {
            return None;
        }
        let repeat = self.repeat.take()?;
        let stale = self.stale.as_ref()?;

        // A 304 for another version of the page is useless, so the request is sent again.
        let is_other_version = response.status() == StatusCode::NOT_MODIFIED
            && !update::confirms(&stale.headers, response.headers());
        if !is_other_version {
            return None;
        }
        Some(Box::pin(async move {
            self.repeated = repeat.send().await;
        }))
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        let now = (facts.now)().truncate_to_millis();
        let mut is_from_target = facts.problem.is_none() && !facts.is_from_policy;
        if let Some(repeated) = self.repeated.take() {
            self.is_validation = false;
            *response = repeated.response;
            is_from_target = repeated.is_from_target;
        }

        if let Some(stale) = self.stale_for_error(response.status(), now)
            && let Some(mut answer) = stale.respond(&self.method, &self.headers, now)
        {
            self.notify(Progress::Failed(stale.clone()));
            if self.is_in_background {
                *answer.body_mut() = ResponseBody::empty();
            }

            let target_status = response.status();
            let replaced_status = (target_status != answer.status()).then_some(target_status);
            *response = answer;
            facts.has_recovered.set(true);
            self.record_outcome(response, facts, CacheOutcome::Stale, replaced_status, None);
            return;
        }

        if is_from_target && self.is_validation && response.status() == StatusCode::NOT_MODIFIED {
            self.serve_revalidated(response, facts, now);
        } else if is_from_target && self.method == Method::GET {
            self.receive(response, Some(facts), now);
        } else {
            self.notify(Progress::NotShared);
            tags::remove(response.headers_mut(), &self.policy.settings.tags);
            self.record_outcome(response, facts, CacheOutcome::Miss, None, None);
        }
    }
}

impl StoreResponse {
    /// True if the client's conditional and range headers were not forwarded to the target.
    fn has_withheld_conditions(&self) -> bool {
        (self.is_validation || self.fetch.is_some()) && update::has_conditions(&self.headers)
    }

    /// Passes the result to the requests that wait for the shared fetch, if there is one.
    fn notify(&self, progress: Progress) {
        if let Some(fetch) = &self.fetch {
            fetch.notify(progress);
        }
    }

    /// Records the cache outcome in the metrics, the access log and `Cache-Status`.
    ///
    /// `replaced_status` is the target's status if the client gets another response. `stored` says
    /// whether the response was stored, and is `None` if that was not attempted.
    fn record_outcome(
        &self,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
        outcome: CacheOutcome,
        replaced_status: Option<StatusCode>,
        stored: Option<Result<(), Unstorable>>,
    ) {
        if self.is_in_background {
            return;
        }
        let bytes_from_cache = 0;
        self.policy.counts.count(outcome, bytes_from_cache);
        facts
            .log_fields
            .borrow_mut()
            .set_text(super::OUTCOME, outcome.as_str());

        if self.policy.settings.has_status_header {
            let status = replaced_status.map(|status| status.as_u16());
            let value = CacheStatus::Forwarded {
                why: self.why,
                status,
                stored,
            }
            .to_value();
            response.headers_mut().append_line(CACHE_STATUS, value);
        }
    }

    /// Returns the stale response if it may replace this error.
    fn stale_for_error(&self, status: StatusCode, now: Timestamp) -> Option<&Arc<Entry>> {
        // The statuses that count as errors in RFC 5861, section 4.
        if !matches!(status.as_u16(), 500 | 502..=504) {
            return None;
        }
        let stale = self.stale.as_ref()?;
        stale
            .covers_error(&self.policy.node.purges, now)
            .then_some(stale)
    }

    /// Serves the stored response after a successful revalidation.
    fn serve_revalidated(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
        now: Timestamp,
    ) {
        let Some(stale) = self.stale.take() else {
            return;
        };
        let merged = update::merged(&stale.headers, response.headers());
        let is_confirmed = update::confirms(&stale.headers, response.headers());
        let accepted = if !is_confirmed {
            // The 304 is about another version, whose body the cache does not have.
            Err(Unstorable::Incomplete)
        } else if response.extensions().get::<NotShared>().is_some() {
            Err(Unstorable::Personal)
        } else {
            let headers = self.without_added_private(response, &merged);
            self.accept(stale.status, &headers, Some(&stale), now)
        };

        let stored = accepted.as_ref().map(drop).map_err(|reason| *reason);
        let entry = match accepted {
            Ok(accepted) => {
                let entry = self.build_entry(
                    stale.status,
                    &merged,
                    stale.content.clone(),
                    stale.provenance.clone(),
                    accepted,
                );
                self.policy.node.insert(&self.request.key, entry.clone());
                self.notify(Progress::Found(entry.clone()));
                entry
            }
            Err(_) => {
                self.policy.node.remove(&self.request.key, &stale);
                self.notify(Progress::NotShared);
                stale
            }
        };

        let Some(mut answer) = entry.respond(&self.method, &self.headers, now) else {
            return;
        };
        if is_confirmed && stored.is_err() {
            // Only this client gets the new headers, such as a cookie or `private`.
            *answer.headers_mut() = update::merged(answer.headers(), response.headers());
            tags::remove(answer.headers_mut(), &self.policy.settings.tags);
        }

        self.policy
            .offer_encoded(&self.request, &entry, &mut answer);
        *response = answer;
        self.record_outcome(
            response,
            facts,
            CacheOutcome::Revalidated,
            Some(StatusCode::NOT_MODIFIED),
            Some(stored),
        );
    }

    /// Stores a new response, if that is allowed. Without `facts`, the outcome is not recorded.
    pub(super) fn receive(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: Option<&ResponseFacts<'_>>,
        now: Timestamp,
    ) {
        let accepted = self
            .complete_partial(response, now)
            .and_then(|()| self.judge(response.status(), response, now));
        let settings = &self.policy.settings;

        // An uncached response keeps its cookies, or logins would break.
        if accepted.is_ok() && settings.rules.cookies == Cookies::Strip {
            response.headers_mut().remove(header::SET_COOKIE);
        }
        tags::remove(response.headers_mut(), &settings.tags);

        let stored = accepted.as_ref().map(drop).map_err(|reason| *reason);
        if let Some(facts) = facts {
            self.record_outcome(response, facts, CacheOutcome::Miss, None, Some(stored));
        }
        match accepted {
            Ok(accepted) => self.store(response, accepted, now),
            Err(reason) => self.pass_unstored(response, reason, now),
        }
    }

    /// Records why a response is not stored, and releases the requests that wait for it.
    fn pass_unstored(
        &self,
        response: &mut Response<ResponseBody>,
        reason: Unstorable,
        now: Timestamp,
    ) {
        let cache = &self.policy.node;
        if obsoletes_page(response.status(), reason)
            && let Some(stale) = &self.stale
        {
            cache.remove(&self.request.key, stale);
        }

        // `Identified` is specific to this request: another one may have no credential.
        let applies_to_all_requests = self.fetch.is_some() && reason != Unstorable::Identified;
        cache.record_unstorable(&self.request.key, reason, applies_to_all_requests, now);
        self.notify(Progress::NotShared);
        if self.is_in_background {
            *response.body_mut() = ResponseBody::empty();
        }
    }

    /// Decides whether a new response may be stored with this status.
    pub(super) fn judge(
        &self,
        status: StatusCode,
        response: &mut Response<ResponseBody>,
        now: Timestamp,
    ) -> Result<Accepted, Unstorable> {
        if response.extensions().get::<NotShared>().is_some() {
            return Err(Unstorable::Personal);
        }
        let headers = self.without_added_private(response, response.headers());
        let accepted = self.accept(status, &headers, None, now)?;

        let was_unframed = response.extensions().get::<Unframed>().is_some();
        let body = response.body_mut();
        if body.size_hint().lower() > self.policy.settings.bytes_max {
            return Err(Unstorable::TooLarge);
        }
        if was_unframed || body.ends_with_connection() {
            Err(Unstorable::Unframed)
        } else {
            Ok(accepted)
        }
    }

    /// Returns the headers by which a response is judged. If the gateway itself has added
    /// `private`, that is meant for downstream caches. A cache that stores per caller can ignore
    /// it.
    fn without_added_private<'h>(
        &self,
        response: &Response<ResponseBody>,
        headers: &'h HeaderMap,
    ) -> Cow<'h, HeaderMap> {
        let is_stored_per_caller = self.policy.settings.dependence() == Dependence::Caller;
        if !is_stored_per_caller || response.extensions().get::<AddedPrivate>().is_none() {
            return Cow::Borrowed(headers);
        }

        let lines = headers
            .get_all(header::CACHE_CONTROL)
            .iter()
            .map(base::header_value::to_text);
        let lines: Vec<_> = lines.collect();
        let directives: Vec<&str> = lines
            .iter()
            .flat_map(|line| line.split(','))
            .filter(|directive| directive.trim() != "private")
            .collect();
        let mut headers = headers.clone();
        if let Ok(value) = base::header_value::from_text(directives.join(",")) {
            headers.insert(header::CACHE_CONTROL, value);
        }
        Cow::Owned(headers)
    }

    /// Decides whether a response with this head may be stored. `confirmed` is the stored response
    /// if the head is the result of a 304.
    fn accept(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        confirmed: Option<&Entry>,
        now: Timestamp,
    ) -> Result<Accepted, Unstorable> {
        let settings = &self.policy.settings;
        let times = Times {
            requested_at: self.requested_at,
            received_at: now,
        };
        let storable = settings
            .rules
            .judge(status, headers, times, self.request.must_be_public)?;
        let mut vary = variant::names(headers).ok_or(Unstorable::Varies)?;
        // The gateway adds these headers when it forwards, so the cache can't compare their values.
        if vary.iter().any(forwarded::is_added) {
            return Err(Unstorable::Varies);
        }

        let mut tags = tags::read(headers, &settings.tags)?;
        if let Some(confirmed) = confirmed {
            // The body is unchanged, so the stored `Vary` still applies even if the 304 omits it.
            vary.retain(|name| !confirmed.vary.contains(name));
            vary.splice(..0, confirmed.vary.iter().cloned());
            tags::add_stored(&mut tags, &confirmed.tags)?;
        }

        // The target may treat `x_a` like `x-a`, so vary on such spellings too.
        let spellings: Vec<HeaderName> = other_spellings(&self.headers, &vary).cloned().collect();
        vary.extend(spellings);
        let owner = self.visibility.owner();
        let marks = Mark::of_response(owner, self.route.as_str(), &self.host, &self.path, &tags);
        Ok(Accepted {
            storable,
            vary,
            marks: marks.into(),
            tags: tags.into(),
        })
    }

    /// Creates the entry for a response.
    fn build_entry(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        content: Arc<Content>,
        provenance: Provenance,
        accepted: Accepted,
    ) -> Arc<Entry> {
        let Accepted {
            storable: Storable {
                freshness,
                is_public,
            },
            vary,
            marks,
            tags,
        } = accepted;
        let mut selected_by = Vec::new();
        variant::write_values(&vary, &self.headers, &mut selected_by);

        let language = language::of_response(&self.headers, headers);
        let settings = &self.policy.settings;
        let is_stripped = |name: &HeaderName| {
            settings.rules.cookies == Cookies::Strip && name == header::SET_COOKIE
        };
        let mut headers = copy_headers(headers, |name| {
            entry::is_stored_header(name) && !is_stripped(name)
        });
        tags::remove(&mut headers, &settings.tags);
        // A cache adds the date of the response (RFC 9110, section 6.6.1).
        if !headers.contains_key(header::DATE)
            && let Some(date) = format_date(freshness.received_at)
        {
            headers.insert(header::DATE, date);
        }

        Arc::new(Entry {
            status,
            headers,
            content,
            provenance,
            freshness,
            is_public,
            vary: vary.into(),
            selected_by: selected_by.into(),
            language,
            marks,
            tags,
            last_checked_purge: AtomicU64::new(self.newest_known_purge),
        })
    }

    /// Stores a response. A separate task reads the body, independently of the client.
    fn store(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        accepted: Accepted,
        now: Timestamp,
    ) {
        let memory = self.policy.node.memory.reserve(None);
        let bytes_max = self.policy.settings.bytes_max;
        let content = Content::arriving(response.body().size_hint().exact());
        let provenance = response.extensions_mut().remove::<Provenance>();
        let entry = self.build_entry(
            response.status(),
            response.headers(),
            content.clone(),
            provenance.unwrap_or_default(),
            accepted,
        );

        let body = mem::replace(response.body_mut(), ResponseBody::empty());
        // The target has not seen the client's conditions or range, so evaluate them here.
        if self.has_withheld_conditions()
            && let Some(mut answer) = entry.respond(&self.method, &self.headers, now)
        {
            // This is not a hit, so these headers keep the values of the forwarded response.
            for name in [header::AGE, CACHE_STATUS] {
                answer.headers_mut().remove(&name);
                for value in response.headers().get_all(&name) {
                    answer.headers_mut().append_line(&name, value.clone());
                }
            }
            *response = answer;
        } else if let Some(reader) = content.reader(0, None) {
            *response.body_mut() = ResponseBody::stream(reader);
        }

        if !self.is_in_background {
            self.policy.offer_encoded(&self.request, &entry, response);
        }
        self.notify(Progress::Found(entry.clone()));

        let cache = self.policy.node.clone();
        let key = mem::take(&mut self.request.key);
        let fetch = self.fetch.take();
        spawn(Operation::Background, async move {
            match content.fill(body, bytes_max, memory).await {
                Ok(()) => cache.insert(&key, entry),
                Err(reason) => cache.record_unstorable(&key, reason, fetch.is_some(), now),
            }
            // From here, other requests find the response in the store.
            drop(fetch);
        });
    }
}

/// True if this unstorable response makes the stored page obsolete. Server errors don't, and
/// neither do ranges, or errors that a single request can cause, such as 400 and 429. The exception
/// is 401, which does remove the page.
fn obsoletes_page(status: StatusCode, reason: Unstorable) -> bool {
    let is_request_error = reason == Unstorable::Status && status != StatusCode::UNAUTHORIZED;
    !status.is_server_error() && status != StatusCode::PARTIAL_CONTENT && !is_request_error
}
