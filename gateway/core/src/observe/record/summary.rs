//! The [`RequestSummary`]: the facts that every running request records. It has no query, no bodies
//! and no headers except ids, so admins with the role `viewer` may read it.
//!
//! An *attempt* is one try at a target. A *hedge* is an attempt that starts while an earlier one is
//! still running, and races against it.

use std::{
    cell::RefCell,
    mem,
    net::IpAddr,
    ops::Range,
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderValue, StatusCode, header, request::Parts};
use model::{Name, Owner, Revision, Visibility};
use traffic::{GROUP_SEPARATOR, ReportedClient, Variant, Verdict};

use crate::{
    client::client_address::ClientAddress,
    message::{forwarded, reason::Reason},
    observe::{Outcome, access::StepLine, redact, traffic::RouteLabel},
    support::timer,
};

/// The maximum lengths of the texts that a client chooses, in bytes. Longer texts are truncated.
const METHOD_BYTES_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 255;
pub(super) const PATH_BYTES_MAX: usize = 2_048;
const CAUSE_BYTES_MAX: usize = 1_024;
/// The maximum number of unused buffers of a worker.
const SPARE_MAX: usize = 1_024;
/// The gRPC status of a successful call (grpc/doc/statuscodes.md).
const GRPC_OK: u8 = 0;
/// The gRPC status for an error of unknown kind.
const GRPC_UNKNOWN: u8 = 2;

/// The position of a text in the buffer of a summary. It is empty if the text is missing.
type Span = Range<usize>;

/// The facts about a request. All texts are in one buffer, which the next request reuses. Names are
/// copied, because a clone would contend on a reference count that all workers share.
#[derive(Debug, Clone, Default)]
pub struct RequestSummary {
    /// The buffer into which all [`Span`]s point.
    texts: String,
    /// The address of the client. `None` if the gateway itself has made the request.
    pub client: Option<IpAddr>,
    /// The revision of the config that has served the request.
    pub(crate) revision: Revision,
    pub(crate) id: Span,
    /// The ids from the client and the target. Each id ends with a space.
    other_ids: Span,
    /// Empty if the request head was invalid.
    pub(crate) method: Span,
    pub(crate) host: Span,
    pub(crate) path: Span,
    is_https: bool,
    pub(crate) route: Span,
    /// The team whose host prefix has the request. Only set for a request without a route.
    pub(crate) team: Span,
    pub(crate) consumer: Span,
    /// The groups of the consumer, joined by [`GROUP_SEPARATOR`].
    pub(crate) groups: Span,
    /// The policy that has refused or failed the request.
    pub(crate) policy: Span,
    /// What that policy says about its refusal. Without a policy, the rule that an invalid request
    /// breaks.
    pub(crate) cause: Span,
    /// The policy that has waited longest.
    slowest_policy: Span,
    /// The total time that `slowest_policy` has waited.
    policy_wait: Duration,
    pub(crate) upstream: Span,
    /// The attempts at targets. Hedges follow the attempt that they race against.
    pub(crate) attempts: Vec<Attempt>,
    /// True if the response has come from a hedge.
    pub(crate) hedge_won: bool,
    /// The steps of a composition, if it has failed or the request has details.
    pub steps: Vec<StepLine>,
    /// The id of the route in the traffic statistics.
    pub route_label: RouteLabel,
    /// Whether the gateway has served the request.
    pub verdict: Verdict,
    /// The version that has got the request, if the route has a canary.
    pub side: Variant,
    /// True if the targets of the upstream have changed since this node installed the revision.
    pub has_new_targets: bool,
    /// True if the route has answered with its `respond`.
    pub is_fixed_response: bool,
    /// True for a gRPC call that has lasted until the client's deadline.
    pub is_past_deadline: bool,
    /// True if the client has left before any response.
    pub is_abandoned: bool,
    /// True if a maintenance covers the request.
    pub is_in_maintenance: bool,
    /// True for a request to an endpoint of one of the route's policies. It is neither billed nor
    /// judged.
    pub is_for_endpoint: bool,
    /// The client that an untrusted peer reports.
    pub(crate) reported_client: Option<ReportedClient>,
    /// The gRPC status of the response. 0 (OK) also for requests that are not gRPC calls.
    pub(crate) grpc_status: u8,
}

/// An attempt at a target.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) target: Span,
    pub(crate) is_hedge: bool,
    /// True if the attempt has ended a race of hedges: it has responded first, or failed last.
    ends_race: bool,
    pub(crate) began: Instant,
    /// `None` if the attempt ends with the request.
    pub(crate) ended: Option<Instant>,
    /// The status of the response, or the reason why there is none. `None` if the request or
    /// another attempt has ended first.
    pub(crate) outcome: Option<Result<StatusCode, Reason>>,
}

impl Attempt {
    /// Returns the time until the response began, or until now.
    pub(crate) fn time(&self) -> Duration {
        self.ended
            .unwrap_or_else(timer::last)
            .saturating_duration_since(self.began)
    }

    fn end(&mut self, outcome: Result<StatusCode, Reason>) {
        self.outcome = Some(outcome);
        // After a success, the target's statistics have just read the clock, so reuse that time.
        let is_success = outcome.is_ok_and(|status| status.as_u16() < 400);
        self.ended = Some(if is_success {
            timer::last()
        } else {
            timer::refresh()
        });
    }
}

/// The first attempt or a retry, together with its hedges.
pub(crate) struct Round<'t> {
    pub(crate) began: Instant,
    /// The attempt whose result counts: the first one, unless a hedge has ended the race.
    pub(crate) deciding: &'t Attempt,
}

impl<'t> Round<'t> {
    fn from_race(race: &'t [Attempt]) -> Option<Self> {
        let first = race.first()?;
        let winner = race.iter().find(|attempt| attempt.ends_race);
        Some(Self {
            began: first.began,
            deciding: winner.unwrap_or(first),
        })
    }
}

/// The unused buffers for the summaries of one worker.
#[derive(Debug, Default)]
pub struct SummaryBuffers(RefCell<Vec<SpareBuffers>>);

#[derive(Debug, Default)]
struct SpareBuffers {
    texts: String,
    attempts: Vec<Attempt>,
}

impl SummaryBuffers {
    /// Begins the summary of a client's request in spare buffers.
    #[inline]
    pub fn begin(
        &self,
        summary: &mut RequestSummary,
        id: &HeaderValue,
        client: IpAddr,
        revision: Revision,
    ) {
        let spare = self.0.borrow_mut().pop().unwrap_or_default();
        summary.texts = spare.texts;
        summary.attempts = spare.attempts;

        summary.id = summary.push(as_text(id));
        summary.client = Some(client.to_canonical());
        summary.revision = revision;
    }

    /// Takes back the buffers of a summary. Its texts must not be read afterwards.
    #[inline]
    pub fn end(&self, summary: &mut RequestSummary) {
        let mut spare = self.0.borrow_mut();
        if spare.len() < SPARE_MAX {
            summary.texts.clear();
            summary.attempts.clear();
            spare.push(SpareBuffers {
                texts: mem::take(&mut summary.texts),
                attempts: mem::take(&mut summary.attempts),
            });
        }
    }
}

/// Returns the value of a header, or an empty string if it is not UTF-8.
fn as_text(value: &HeaderValue) -> &str {
    std::str::from_utf8(value.as_bytes()).unwrap_or_default()
}

impl RequestSummary {
    /// Records the method, and the URL without its query.
    #[inline]
    pub fn read_head(&mut self, head: &Parts, is_https: bool) {
        let host = head.headers.get(header::HOST).map_or("", as_text);
        self.set_head(head.method.as_str(), host, head.uri.path());
        self.is_https = is_https;
    }

    #[inline]
    pub(crate) fn set_head(&mut self, method: &str, host: &str, path: &str) {
        self.method = self.push(super::truncate(method, METHOD_BYTES_MAX));
        self.host = self.push(super::truncate(host, HOST_BYTES_MAX));
        self.path = self.push(super::truncate(path, PATH_BYTES_MAX));
    }

    /// Records the client's address.
    #[inline]
    pub fn set_client(&mut self, client: &ClientAddress) {
        self.client = Some(client.nearest());
        self.reported_client = client.reported_client();
    }

    /// Erases the credentials in the URL. Call this before the summary is shown or stored.
    pub fn redact(&mut self) {
        // A host of the maximum length may be `user:password@host`, truncated before its `@`.
        let may_be_truncated = self.host.len() == HOST_BYTES_MAX;
        if may_be_truncated || redact::has_user(self.text(&self.host)) {
            self.host = self.overwrite(self.host.clone(), "");
        }

        let path = redact::path(self.text(&self.path));
        if path.len() < self.path.len() {
            let redacted = path.into_owned();
            self.path = self.overwrite(self.path.clone(), &redacted);
        }
    }

    /// Replaces a text by a shorter one, and returns its new span. Padding erases the rest of the
    /// old text, and keeps all other spans valid.
    fn overwrite(&mut self, span: Span, text: &str) -> Span {
        let padding = " ".repeat(span.len() - text.len());
        self.texts
            .replace_range(span.clone(), &[text, padding.as_str()].concat());
        span.start..span.start + text.len()
    }

    #[inline]
    fn push(&mut self, text: &str) -> Span {
        let start = self.texts.len();
        self.texts.push_str(text);
        start..self.texts.len()
    }

    /// Returns a text, which is empty if it is missing.
    #[inline]
    pub(crate) fn text(&self, span: &Span) -> &str {
        self.texts.get(span.clone()).unwrap_or_default()
    }

    /// Returns a text, or `None` if it is missing.
    #[inline]
    pub(crate) fn get(&self, span: &Span) -> Option<&str> {
        (!span.is_empty()).then(|| self.text(span))
    }

    /// Returns the scheme of the request, or `None` if its head was invalid.
    pub(crate) fn scheme(&self) -> Option<&'static str> {
        if self.method.is_empty() {
            return None;
        }
        Some(if self.is_https { "https" } else { "http" })
    }

    /// Returns the name of the request's route.
    pub fn route(&self) -> Option<&str> {
        self.get(&self.route)
    }

    /// True if a caller with this visibility may see the request: by its route, or else by its
    /// host prefix.
    pub(crate) fn is_visible(&self, visibility: &Visibility) -> bool {
        match self.route() {
            Some(route) => visibility.includes(route),
            None => visibility.is_all() || visibility.owner().team() == self.get(&self.team),
        }
    }

    /// True if the request was refused or has failed.
    #[inline]
    pub fn has_failed(&self, outcome: &Outcome) -> bool {
        outcome.status.as_u16() >= 400 || outcome.reason.is_some() || self.grpc_status != GRPC_OK
    }

    /// Returns the size of the buffers, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let steps: usize = self.steps.iter().map(StepLine::bytes).sum();
        self.texts.capacity() + self.attempts.capacity() * size_of::<Attempt>() + steps
    }

    /// Returns the ids that the client and the target have given to the request.
    pub(crate) fn other_ids(&self) -> impl Iterator<Item = &str> {
        self.text(&self.other_ids).split_terminator(' ')
    }

    /// True if the gateway, the client or the target has given this id to the request.
    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.text(&self.id) == id || self.other_ids().any(|other| other == id)
    }

    /// Records an id from the client or the target, by which a failed request can be found.
    pub fn add_id(&mut self, id: &HeaderValue) {
        if forwarded::is_id(id) && !self.has_id(as_text(id)) {
            // A span must be contiguous, so the earlier ids are copied to the end of the buffer.
            let start = self.texts.len();
            self.texts.extend_from_within(self.other_ids.clone());
            self.texts.extend([as_text(id), " "]);
            self.other_ids = start..self.texts.len();
        }
    }

    /// Records the route of the request, and its id in the traffic statistics.
    #[inline]
    pub fn set_route(&mut self, route: &Name, label: RouteLabel) {
        self.route = self.push(route.as_str());
        self.route_label = label;
    }

    /// Records the owner of a request that has no route.
    pub fn set_owner(&mut self, owner: Owner<'_>) {
        self.team = self.push(owner.team().unwrap_or_default());
    }

    /// Records the consumer that sent the request.
    pub fn set_consumer(&mut self, consumer: &Name) {
        self.consumer = self.push(consumer.as_str());
    }

    /// Records the groups that the consumer has in the config.
    #[inline]
    pub fn set_groups(&mut self, groups: &[Name]) {
        let start = self.texts.len();
        for group in groups {
            if self.texts.len() > start {
                self.texts.push(GROUP_SEPARATOR);
            }
            self.texts.push_str(group.as_str());
        }
        self.groups = start..self.texts.len();
    }

    /// Records that the request has no consumer.
    #[inline]
    pub fn clear_consumer(&mut self) {
        self.consumer = Span::default();
        self.groups = Span::default();
    }

    /// Records the policy that has refused or failed the request.
    pub fn set_policy(&mut self, policy: &Name) {
        self.policy = self.push(policy.as_str());
    }

    /// Records the rule by which a policy or the gateway has refused the request.
    pub fn set_cause(&mut self, cause: &str) {
        self.cause = self.push(super::truncate(cause, CAUSE_BYTES_MAX));
    }

    /// Records a wait of a policy, such as for the answer of its service. Only the slowest policy
    /// is tracked: another one replaces it with a single wait that is longer than its total.
    pub fn add_wait(&mut self, policy: &Name, wait: Duration) {
        if self.text(&self.slowest_policy) == policy.as_str() {
            self.policy_wait += wait;
        } else if wait > self.policy_wait {
            self.slowest_policy = self.push(policy.as_str());
            self.policy_wait = wait;
        }
    }

    /// Returns the policy that has refused or failed the request. For a success, returns the policy
    /// that has waited for more than half of the latency.
    #[inline]
    pub(crate) fn responsible_policy(&self, outcome: &Outcome, latency: Duration) -> Option<&str> {
        if self.has_failed(outcome) {
            self.get(&self.policy)
        } else if self.policy_wait > latency / 2 {
            self.get(&self.slowest_policy)
        } else {
            None
        }
    }

    /// Records the upstream that the route has chosen.
    #[inline]
    pub fn set_upstream(&mut self, upstream: &Name) {
        self.upstream = self.push(upstream.as_str());
    }

    /// Records the gRPC status in the headers or trailers of a response, if they have one.
    pub fn read_grpc_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get("grpc-status") {
            // A non-numeric status counts as "unknown", as in gRPC clients.
            self.grpc_status = as_text(status).parse().unwrap_or(GRPC_UNKNOWN);
        }
    }

    #[inline]
    pub(super) fn add_attempt(&mut self, target: &str, is_hedge: bool, began: Instant) {
        let target = self.push(target);
        self.attempts.push(Attempt {
            target,
            is_hedge,
            ends_race: false,
            began,
            ended: None,
            outcome: None,
        });
    }

    /// Records an additional attempt that began while another one was running.
    pub fn add_hedge(&mut self, target: &str) {
        let is_hedge = true;
        self.add_attempt(target, is_hedge, timer::refresh());
    }

    /// Ends the last attempt with the status of the response, or the reason why there is none. Does
    /// nothing after a race of hedges.
    #[inline]
    pub fn end_attempt(&mut self, outcome: Result<StatusCode, Reason>) {
        if let Some(attempt) = self.attempts.last_mut()
            && attempt.ended.is_none()
        {
            attempt.end(outcome);
        }
    }

    fn latest_attempt_at(&mut self, target: &str) -> Option<&mut Attempt> {
        let index = self
            .attempts
            .iter()
            .rposition(|attempt| self.text(&attempt.target) == target)?;
        self.attempts.get_mut(index)
    }

    /// Ends the latest attempt at this target. Other attempts may still run.
    pub fn end_attempt_at(&mut self, target: &str, outcome: Result<StatusCode, Reason>) {
        if let Some(attempt) = self.latest_attempt_at(target) {
            attempt.end(outcome);
        }
    }

    /// Ends a race of hedges with the target that has responded first, or failed last. The attempts
    /// that still run end without a result.
    pub fn end_race(&mut self, target: &str, hedge_won: bool) {
        if let Some(attempt) = self.latest_attempt_at(target) {
            attempt.ends_race = true;
        }
        for attempt in &mut self.attempts {
            attempt.ended.get_or_insert_with(timer::last);
        }
        self.hedge_won = hedge_won;
    }

    /// Returns the first attempt and each retry.
    pub(crate) fn rounds(&self) -> impl DoubleEndedIterator<Item = Round<'_>> {
        self.attempts
            .chunk_by(|_, next| next.is_hedge)
            .filter_map(Round::from_race)
    }

    /// Returns the attempt that has responded, or else the last one.
    pub(crate) fn last_attempt(&self) -> Option<&Attempt> {
        self.rounds().next_back().map(|round| round.deciding)
    }

    /// Returns the number of hedges.
    pub(crate) fn hedges(&self) -> usize {
        self.attempts
            .iter()
            .filter(|attempt| attempt.is_hedge)
            .count()
    }

    /// Returns the number of attempts after the first one, without hedges.
    pub fn retries(&self) -> u32 {
        let later = self.attempts.iter().skip(1);
        let retries = later.filter(|attempt| !attempt.is_hedge).count();
        u32::try_from(retries).unwrap_or(u32::MAX)
    }
}
