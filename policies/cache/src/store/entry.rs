//! Stored responses, and the responses that clients get from them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use base::clock::Timestamp;
use cache_engine::{
    Freshness, Unstorable, condition,
    range::{self, Part},
    status::CACHE_STATUS,
    variant,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use policy::{
    ResponseBody,
    message::{Provenance, changed_body::DIGEST_HEADERS, header_map, headers},
};

use super::content::Content;
use crate::purges::{Mark, Purged, Purges};

/// The maximum number of variants of a page.
const VARIANTS_MAX: usize = 16;
/// The approximate overhead of a page besides its key and entries, in bytes.
const PAGE_BYTES: usize = 256;
/// The approximate overhead of an entry besides its strings and body, in bytes.
const ENTRY_BYTES: usize = size_of::<Entry>() + size_of::<Content>() + 384;
/// The approximate size of a `HeaderMap` slot, in bytes.
const HEADER_BYTES: usize = 112;
/// The spare capacity for headers that are added to a stored response, such as `Age`.
const ADDED_HEADERS: usize = 3;

/// A stored response. Its body may still arrive.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) content: Arc<Content>,
    /// The targets that have sent `content`.
    pub(crate) provenance: Provenance,
    pub(crate) freshness: Freshness,
    /// True if it may also be served to requests with credentials.
    pub(crate) is_public: bool,
    /// The names in `Vary`.
    pub(crate) vary: Box<[HeaderName]>,
    /// The original request's normalized values for the headers in `vary`.
    pub(crate) selected_by: Box<[u8]>,
    /// The language of the body, if all clients that prefer it can get the response.
    pub(crate) language: Option<Box<str>>,
    /// The hashes by which a purge can select this response.
    pub(crate) marks: Arc<[Mark]>,
    /// The tags, for display only.
    pub(crate) tags: Arc<[String]>,
    /// The number of the newest purge that this entry was checked against.
    pub(crate) last_checked_purge: AtomicU64,
}

/// The stored responses of a page, or why there are none.
#[derive(Debug, Clone)]
pub(crate) enum Page {
    /// The newest variant is first.
    Variants(Vec<Arc<Entry>>),
    /// The last response could not be stored.
    Unstorable {
        reason: Unstorable,
        /// When the reason expires.
        until: Timestamp,
        /// True if the reason applies to all requests, which disables request collapsing.
        is_for_all: bool,
    },
}

impl Entry {
    /// True if this variant matches a request with these headers.
    pub(crate) fn fits(&self, request: &HeaderMap) -> bool {
        if self.vary.is_empty() {
            return true;
        }
        // A target may treat `x_tenant` like the `X-Tenant` in its `Vary`.
        let mut other_spellings = headers::other_spellings(request, &self.vary);
        if other_spellings.next().is_some() {
            return false;
        }
        let language = self.language.as_deref();
        variant::fits(&self.vary, &self.selected_by, language, request)
    }

    /// Checks whether the response was purged. If not, the next check skips the purges up to now.
    pub(crate) fn check_purged(&self, purges: &Purges) -> Purged {
        // Read this first, so that a purge that arrives during the check is not skipped later.
        let newest = purges.newest();
        let purged = purges.check(&self.marks, self.last_checked_purge.load(Relaxed));
        if purged == Purged::No {
            self.last_checked_purge.fetch_max(newest, Relaxed);
        }
        purged
    }

    /// Returns the seconds until the response is stale, which are negative after that.
    pub(crate) fn ttl_s(&self, now: Timestamp) -> i64 {
        let lifetime_s = self.freshness.lifetime().as_secs().cast_signed();
        let age_s = self.freshness.age(now).as_secs().cast_signed();
        lifetime_s - age_s
    }

    /// True if the response may replace an error of the target now.
    pub(crate) fn covers_error(&self, purges: &Purges, now: Timestamp) -> bool {
        self.freshness.covers_error(now) && self.check_purged(purges) != Purged::Hard
    }

    /// Returns roughly the memory that the response needs, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let header_text: usize = self
            .headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum();
        let header_slots = self.headers.capacity().max(self.headers.len());
        let headers = header_slots * HEADER_BYTES + header_text;

        let body = usize::try_from(self.content.bytes()).unwrap_or(usize::MAX);
        let marks = self.marks.len() * size_of::<Mark>();
        let tags = self
            .tags
            .iter()
            .map(|tag| size_of::<String>() + tag.len())
            .sum::<usize>();
        ENTRY_BYTES + headers + self.selected_by.len() + marks + tags + body
    }

    /// Builds the response for a request with this method and these headers. Returns `None` if the
    /// start of the body was already dropped.
    pub(crate) fn respond(
        &self,
        method: &Method,
        request: &HeaderMap,
        now: Timestamp,
    ) -> Option<Response<ResponseBody>> {
        let mut headers = header_map::with_capacity(self.headers.len() + ADDED_HEADERS);
        headers.extend(
            self.headers
                .iter()
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        let age = self.freshness.age(now);
        headers.insert(header::AGE, HeaderValue::from(age.as_secs()));

        let (status, body) = self.select_body(method, request, &mut headers)?;
        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Some(response)
    }

    /// Returns the status and the body for a request, and adapts the response `headers`.
    fn select_body(
        &self,
        method: &Method,
        request: &HeaderMap,
        headers: &mut HeaderMap,
    ) -> Option<(StatusCode, ResponseBody)> {
        // Conditions and ranges apply only to a successful response (RFC 9110, section 13.2.1).
        if self.status.is_success() && condition::is_unchanged(request, &self.headers) {
            headers.remove(header::CONTENT_LENGTH);
            return Some((StatusCode::NOT_MODIFIED, ResponseBody::empty()));
        }

        if *method == Method::HEAD {
            if may_have_length(self.status)
                && let Some(length) = self.content.length()
            {
                headers.insert(header::CONTENT_LENGTH, length.into());
            }
            return Some((self.status, ResponseBody::empty()));
        }

        // While the length is unknown, a range request gets the whole body.
        if self.status == StatusCode::OK
            && request.contains_key(header::RANGE)
            && let Some(length) = self.content.length()
        {
            return self.select_range(request, length, headers);
        }
        Some((self.status, self.content.full_body()?))
    }

    /// Returns the status and the body for a range request, and adapts the response `headers`.
    /// `length` is the length of the whole body.
    fn select_range(
        &self,
        request: &HeaderMap,
        length: u64,
        headers: &mut HeaderMap,
    ) -> Option<(StatusCode, ResponseBody)> {
        match range::requested(request, &self.headers, length) {
            Part::Whole => Some((self.status, self.content.full_body()?)),
            Part::Unsatisfiable => {
                insert_text(headers, header::CONTENT_RANGE, &format!("bytes */{length}"));
                headers.remove(header::CONTENT_LENGTH);
                headers.remove(header::CONTENT_TYPE);
                remove_content_digests(headers);
                Some((StatusCode::RANGE_NOT_SATISFIABLE, ResponseBody::empty()))
            }
            Part::Bytes(part) => {
                let text = format!("bytes {}-{}/{length}", part.start, part.end - 1);
                insert_text(headers, header::CONTENT_RANGE, &text);
                headers.insert(header::CONTENT_LENGTH, (part.end - part.start).into());
                remove_content_digests(headers);

                let reader = self.content.reader(part.start, Some(part.end))?;
                Some((StatusCode::PARTIAL_CONTENT, ResponseBody::stream(reader)))
            }
        }
    }
}

/// Removes the digests that are wrong for a part of the body.
fn remove_content_digests(headers: &mut HeaderMap) {
    for name in DIGEST_HEADERS {
        // Only these two describe the whole representation (RFC 9530, sections 2 and 3).
        if !matches!(name.as_str(), "repr-digest" | "digest") {
            headers.remove(name);
        }
    }
}

/// True if a response with this status can have a `Content-Length` (RFC 9110, section 8.6).
pub(crate) fn may_have_length(status: StatusCode) -> bool {
    !status.is_informational() && status != StatusCode::NO_CONTENT
}

fn insert_text(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = base::header_value::from_text(value) {
        headers.insert(name, value);
    }
}

/// True if this header is stored. `Age` and `Cache-Status` are not, because they describe a single
/// exchange. Nor are the headers of proxy authentication (RFC 9111, section 3.1).
pub(crate) fn is_stored_header(name: &HeaderName) -> bool {
    !matches!(*name, header::AGE | header::TRAILER)
        && *name != CACHE_STATUS
        && !name.as_str().starts_with("proxy-auth")
}

impl Page {
    /// Returns the newest variant that answers a request with these headers.
    pub(crate) fn find(&self, request: &HeaderMap, must_be_public: bool) -> Option<&Arc<Entry>> {
        self.variants()
            .iter()
            .find(|entry| (entry.is_public || !must_be_public) && entry.fits(request))
    }

    /// Returns the variants, newest first. An unstorable page has none.
    pub(crate) fn variants(&self) -> &[Arc<Entry>] {
        match self {
            Self::Variants(variants) => variants,
            Self::Unstorable { .. } => &[],
        }
    }

    /// Returns the page with another variant. It replaces the variant that answers the same
    /// requests. Beyond [`VARIANTS_MAX`], the oldest variant is dropped.
    pub(crate) fn with(&self, new: Arc<Entry>) -> Self {
        let others = self
            .variants()
            .iter()
            .filter(|old| old.vary != new.vary || old.selected_by != new.selected_by);
        let variants = [new.clone()]
            .into_iter()
            .chain(others.cloned())
            .take(VARIANTS_MAX);
        Self::Variants(variants.collect())
    }

    /// Returns the page without a variant, or `None` if it was the last one.
    pub(crate) fn without(&self, old: &Arc<Entry>) -> Option<Self> {
        let remaining: Vec<_> = self
            .variants()
            .iter()
            .filter(|entry| !Arc::ptr_eq(entry, old))
            .cloned()
            .collect();
        (!remaining.is_empty()).then_some(Self::Variants(remaining))
    }

    /// Returns roughly the memory that the page needs, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let entries: usize = self.variants().iter().map(|entry| entry.bytes()).sum();
        PAGE_BYTES + entries
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::content::copy_headers;

    #[test]
    fn copied_headers_do_not_keep_the_read_buffer_alive() {
        let buffer = Bytes::from(b"one two three".repeat(1000));
        let value = |range| HeaderValue::from_maybe_shared(buffer.slice(range)).unwrap();
        let lines = [
            (header::VARY, value(0..3)),
            (header::AGE, value(4..7)),
            (header::VARY, value(8..13)),
        ];
        let copy = copy_headers(&HeaderMap::from_iter(lines), is_stored_header);
        assert_eq!(
            copy.iter().map(|(_, value)| value).collect::<Vec<_>>(),
            ["one", "three"]
        );
        assert!(buffer.is_unique());
    }
}
