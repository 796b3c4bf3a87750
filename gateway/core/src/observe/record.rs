//! The record of a request. Traffic statistics, the list of failed requests, the access log, sinks,
//! traces and taps all read it.
//!
//! A request has one `ExchangeRecord`. Its `RequestSummary` always exists, because a node knows
//! only at the end whether a request has failed. The summary copies the id, method, URL, route,
//! consumer and targets into a reused buffer, without an allocation, a lock or a reading of the
//! clock. `Details` has the costlier facts, and exists only if a log, a sink or a tap wants the
//! request. A new fact goes into the summary or the details, never into both.
//!
//! Why not a record for each output: one output would show a credential that another hides.

mod summary;

use std::{cell::RefCell, sync::Arc};

use compact_str::CompactString;
use http::{HeaderMap, HeaderName, Uri};

pub(crate) use self::summary::Round;
pub use self::summary::{RequestSummary, SummaryBuffers};
use super::{
    access::{Condition, PolicyFields, StepRequest},
    redact,
    tap::Capture,
    trace::Trace,
};
use crate::support::timer;

/// The maximum length of a header's value in a log record, in bytes. Longer values are truncated.
const HEADER_BYTES_MAX: usize = 512;

/// The record of a running request.
#[derive(Debug, Default)]
pub struct ExchangeRecord {
    /// The facts that every request records.
    pub summary: RequestSummary,
    /// `None` if no log, sink or tap wants the request.
    pub details: Option<Box<Details>>,
}

/// The part of a record that only logs, sinks and taps need.
#[derive(Debug, Default)]
pub struct Details {
    /// True if the request goes to the node's access log, and not only to sinks and taps.
    pub is_logged: bool,
    /// The log of the node gets the line only if this is true when the request ends.
    pub condition: Option<Arc<Condition>>,
    /// The request headers that sinks want, without credentials.
    pub(crate) headers: Vec<(HeaderName, String)>,
    /// The policy that has authenticated the caller.
    pub auth: Option<CompactString>,
    /// The composition step requests that have spans. Concurrent steps append to this list.
    pub(crate) step_requests: RefCell<Vec<StepRequest>>,
    pub(crate) policy_fields: PolicyFields,
    /// The trace context, if a sink wants traces.
    pub trace: Option<Trace>,
    /// The URL of the attempts at targets, if the request has a trace.
    pub(crate) target_url: Option<TargetUrl>,
    /// Headers and bodies for taps.
    pub capture: Option<Box<Capture>>,
}

impl Details {
    /// Records the `wanted` headers of the request. The `hidden` ones among them hold credentials.
    pub fn read_headers(
        &mut self,
        headers: &HeaderMap,
        wanted: &[HeaderName],
        hidden: &[HeaderName],
    ) {
        for name in wanted.iter().filter(|name| headers.contains_key(*name)) {
            let mut joined = String::new();
            for value in headers.get_all(name) {
                let value = String::from_utf8_lossy(value.as_bytes());
                if !joined.is_empty() {
                    joined.push_str(", ");
                }
                joined.push_str(&redact::header(name, &value, hidden.contains(name)));
            }
            joined.truncate(joined.floor_char_boundary(HEADER_BYTES_MAX));
            self.headers.push((name.clone(), joined));
        }
    }
}

/// The URL of a request to an upstream, without the address of a target and without the query.
#[derive(Debug)]
pub(crate) struct TargetUrl {
    has_tls: bool,
    path: CompactString,
}

impl TargetUrl {
    pub(crate) fn new(has_tls: bool, path: &str) -> Self {
        let path = redact::path(truncate(path, summary::PATH_BYTES_MAX));
        Self {
            has_tls,
            path: CompactString::new(path),
        }
    }

    /// Returns the whole URL at the target `HOST:PORT`.
    pub(crate) fn at(&self, authority: &str) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{authority}{}", self.path)
    }
}

impl ExchangeRecord {
    /// Records the headers of the response, and takes the fields that policies have set.
    #[inline]
    pub fn record_response_head(&mut self, headers: &HeaderMap, fields: &mut PolicyFields) {
        self.take_policy_fields(fields);
        if let Some(details) = &mut self.details
            && let Some(capture) = &mut details.capture
        {
            capture.read_response_head(headers);
        }
    }

    /// True if a tap may copy the response body.
    #[inline]
    pub fn is_captured(&self) -> bool {
        self.details
            .as_ref()
            .is_some_and(|details| details.capture.is_some())
    }

    /// Records a part of the response body.
    #[inline]
    pub fn record_response_chunk(&self, part: &[u8]) {
        if let Some(details) = &self.details
            && let Some(capture) = &details.capture
        {
            capture.copy_response_body(part);
        }
    }

    /// Takes the fields that policies have set until now.
    #[inline]
    pub fn take_policy_fields(&mut self, fields: &mut PolicyFields) {
        if let Some(details) = &mut self.details {
            details.policy_fields.take_from(fields);
        }
    }

    /// Records the URL that targets get, if the request has a trace.
    #[inline]
    pub fn record_target_url(&mut self, has_tls: bool, uri: &Uri) {
        if let Some(details) = &mut self.details
            && details.trace.is_some()
        {
            details.target_url = Some(TargetUrl::new(has_tls, uri.path()));
        }
    }

    /// Records a new attempt at this target, and propagates its span id in `headers`.
    #[inline]
    pub fn begin_attempt(&mut self, target: &str, headers: &mut HeaderMap) {
        let is_first = self.summary.attempts.is_empty();
        // The first attempt of a request that is not logged reuses the last reading of the clock.
        let began = if is_first && self.details.is_none() {
            timer::last()
        } else {
            timer::refresh()
        };
        let is_hedge = false;
        self.summary.add_attempt(target, is_hedge, began);

        // The headers already name the span of the first attempt.
        if !is_first
            && let Some(details) = &self.details
            && let Some(trace) = &details.trace
        {
            let span = trace.span_of_attempt(self.summary.retries() as usize);
            trace.replace_parent(span, headers);
        }
    }

    /// Creates a record with details for tests.
    #[cfg(test)]
    pub(crate) fn example() -> Self {
        let mut summary = RequestSummary::default();
        let id = http::HeaderValue::from_static("id");
        SummaryBuffers::default().begin(
            &mut summary,
            &id,
            [192, 0, 2, 1].into(),
            model::Revision(7),
        );
        Self {
            summary,
            details: Some(Box::default()),
        }
    }

    /// Returns the details of an [`example`](Self::example).
    #[cfg(test)]
    pub(crate) fn details_mut(&mut self) -> &mut Details {
        self.details.as_mut().unwrap()
    }
}

/// Truncates a string at a character boundary.
#[inline]
pub(crate) fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}
