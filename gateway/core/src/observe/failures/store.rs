//! Keeps failed requests in bounded memory. Requests with the same route or team, consumer, reason
//! and status form a group. The largest group loses its oldest requests first, so a flood displaces
//! only itself.
//!
//! Clients can't create groups at will, because routes and consumers come from the config. But a
//! flood evicts an anonymous request of the same group early.
//!
//! Why not one ring buffer: a scanner would empty it within seconds. Why not samples: the reported
//! id would be missing.
//!
//! When the memory is full, requests older than an hour go first.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use ahash::{HashMap, RandomState};
use base::clock::Timestamp;
use model::{
    NodeId, StatusPattern, Visibility,
    api::{FailedRequest, ListFailedRequests, RequestAttempt},
};
use traffic::{NONE, Record, TARGET_ERROR};

use crate::{
    message::reason::Reason,
    observe::{Outcome, access::millis, record::RequestSummary},
    support::timer,
};

/// The memory for failed requests on a node.
const MEMORY_BYTES: usize = 16 * 1024 * 1024;
/// An eviction frees this much memory, so that its work is shared by many requests.
const EVICTED_BYTES: usize = MEMORY_BYTES / 32;
/// The estimated cost of a request's allocations and of its slot in a group.
const OVERHEAD_BYTES: usize = 96;
/// When the memory is full, requests of this age go first. Otherwise the groups of past incidents
/// would leave little room for new ones.
const STALE_AFTER: Duration = Duration::from_secs(3_600);
/// The maximum number of attempts that the admin API shows for a request.
const ATTEMPTS_MAX: usize = 32;
/// The gRPC status of a successful call, and of any request that is not a gRPC call.
const GRPC_OK: u8 = 0;

/// A request that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    summary: RequestSummary,
    outcome: Outcome,
    ended: Instant,
    /// The end of the request, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
}

impl Failure {
    /// Creates the record of a request that has just ended.
    pub(super) fn new(summary: RequestSummary, outcome: Outcome) -> Self {
        Self {
            summary,
            outcome,
            ended: timer::last(),
            at_ms: Timestamp::now().as_millis(),
        }
    }

    /// Returns the estimated memory use, which counts against [`MEMORY_BYTES`].
    fn bytes(&self) -> usize {
        size_of::<Self>() + OVERHEAD_BYTES + self.summary.heap_bytes()
    }

    /// Returns the route, as traffic statistics name it.
    fn route(&self) -> &str {
        self.summary.get(&self.summary.route).unwrap_or(NONE)
    }

    /// Returns the consumer, as traffic statistics name it.
    fn consumer(&self) -> &str {
        self.summary.get(&self.summary.consumer).unwrap_or(NONE)
    }

    /// Returns the reason, as traffic statistics name it.
    fn reason(&self) -> &str {
        self.outcome.reason.map_or(TARGET_ERROR, Reason::as_str)
    }

    /// True if the request's group matches the filter.
    fn is_selected(&self, filter: &ListFailedRequests) -> bool {
        let matches = |wanted: Option<&str>, name: &str| wanted.is_none_or(|wanted| wanted == name);
        let has_names = matches(filter.route.as_deref(), self.route())
            && matches(filter.consumer.as_deref(), self.consumer())
            && matches(filter.reason.as_deref(), self.reason());
        let status = filter.status.as_deref();
        has_names && status.is_none_or(|pattern| self.has_status(pattern))
    }

    /// True if the status matches a pattern. A failed gRPC call usually has the HTTP status 200, so
    /// its gRPC status decides whether it counts as `4xx` or `5xx`.
    fn has_status(&self, pattern: &str) -> bool {
        let status = self.outcome.status.as_u16();
        let grpc_status = self.summary.grpc_status;
        match StatusPattern::parse(pattern) {
            Some(StatusPattern::Class(class)) if grpc_status != GRPC_OK => {
                // Let the traffic statistics classify the call, so that both agree.
                let record = Record {
                    status,
                    grpc_status,
                    fault: self.outcome.fault(),
                    is_past_deadline: self.summary.is_past_deadline,
                    ..Record::default()
                };
                let grpc_class = if record.is_error() { 5 } else { 4 };
                class == grpc_class
            }
            Some(pattern) => pattern.statuses().contains(&status),
            None => false,
        }
    }

    /// Returns the request for the admin API, without the id of the node.
    pub(super) fn describe(&self) -> FailedRequest {
        let Self {
            summary, outcome, ..
        } = self;
        let text = |span| summary.get(span).map(str::to_owned);
        let path = summary.text(&summary.path);
        let url = if let Some(scheme) = summary.scheme()
            && let Some(host) = summary.get(&summary.host)
        {
            Some(format!("{scheme}://{host}{path}"))
        } else {
            text(&summary.path)
        };

        FailedRequest {
            request_id: summary.text(&summary.id).to_owned(),
            other_ids: summary.other_ids().map(str::to_owned).collect(),
            node_id: NodeId::default(),
            at_ms: self.at_ms,
            duration_ms: millis(outcome.duration),
            revision: summary.revision,
            client: summary
                .client
                .map(|client| client.to_string())
                .unwrap_or_default(),
            method: text(&summary.method),
            url,
            route: text(&summary.route),
            consumer: text(&summary.consumer),
            upstream: text(&summary.upstream),
            status: outcome.status.as_u16(),
            grpc_status: (summary.grpc_status != GRPC_OK).then_some(summary.grpc_status),
            reason: outcome.reason.map(|reason| reason.as_str().to_owned()),
            policy: text(&summary.policy),
            cause: text(&summary.cause),
            bytes_in: outcome.bytes_in,
            bytes_out: outcome.bytes_out,
            attempts: self.describe_attempts(),
        }
    }

    /// Returns the attempts at targets, or the steps of a composition that have begun.
    fn describe_attempts(&self) -> Vec<RequestAttempt> {
        let summary = &self.summary;
        let attempts = summary.attempts.iter().map(|attempt| RequestAttempt {
            target: Some(summary.text(&attempt.target).to_owned()),
            status: attempt.outcome.and_then(Result::ok).map(u16::from),
            reason: attempt
                .outcome
                .and_then(Result::err)
                .map(|reason| reason.as_str().to_owned()),
            ..self.timed_attempt(
                summary.text(&summary.upstream),
                attempt.began,
                attempt.ended,
            )
        });
        let steps = summary.steps.iter().filter_map(|step| {
            let times = step.trace.as_ref()?;
            Some(RequestAttempt {
                step: Some(step.step.to_string()),
                status: step.status,
                reason: step.reason.map(str::to_owned),
                ..self.timed_attempt(step.upstream.as_str(), times.began, times.ended)
            })
        });
        attempts.chain(steps).take(ATTEMPTS_MAX).collect()
    }

    /// Returns an attempt with only its upstream and its times. An attempt without an end lasts
    /// until the end of the request.
    fn timed_attempt(
        &self,
        upstream: &str,
        began: Instant,
        ended: Option<Instant>,
    ) -> RequestAttempt {
        // The start of the request is not stored, so count back from its end.
        let until_request_end = self.ended.duration_since(began);
        RequestAttempt {
            upstream: upstream.to_owned(),
            start_ms: millis(self.outcome.duration.saturating_sub(until_request_end)),
            duration_ms: millis(ended.unwrap_or(self.ended).duration_since(began)),
            ..RequestAttempt::default()
        }
    }
}

/// The failed requests of a node.
#[derive(Default)]
pub(super) struct FailureStore {
    /// The groups, by the hash of their names and statuses.
    groups: HashMap<u64, Group>,
    hasher: RandomState,
    /// The estimated memory use of all groups.
    bytes: usize,
}

#[derive(Default)]
struct Group {
    /// The requests, the oldest first.
    failures: VecDeque<Arc<Failure>>,
    bytes: usize,
}

/// The order of eviction: the largest group first, and then the group with the oldest request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    bytes: usize,
    oldest: Reverse<Instant>,
    key: u64,
}

impl Group {
    /// Removes the oldest request, and returns its size.
    fn pop(&mut self) -> usize {
        let bytes = self
            .failures
            .pop_front()
            .map_or(0, |failure| failure.bytes());
        self.bytes -= bytes;
        bytes
    }

    /// Returns `None` if the group is empty.
    fn rank(&self, key: u64) -> Option<EvictionRank> {
        Some(EvictionRank {
            bytes: self.bytes,
            oldest: Reverse(self.failures.front()?.ended),
            key,
        })
    }
}

impl FailureStore {
    /// Stores a request, and evicts others if the memory is full.
    pub(super) fn add(&mut self, failure: Arc<Failure>) {
        let key = self.hasher.hash_one((
            failure.route(),
            failure.summary.text(&failure.summary.team),
            failure.consumer(),
            failure.reason(),
            failure.outcome.status,
            failure.summary.grpc_status,
        ));
        let group = self.groups.entry(key).or_default();
        let bytes = failure.bytes();
        let now = failure.ended;
        group.failures.push_back(failure);
        group.bytes += bytes;
        self.bytes += bytes;

        if self.bytes > MEMORY_BYTES {
            self.evict(now);
        }
    }

    /// Removes all stale requests, and then more requests until [`EVICTED_BYTES`] are free.
    fn evict(&mut self, now: Instant) {
        self.evict_stale(now);
        self.evict_from_largest_groups();

        // `bytes` does not count unused capacity, so release most of it.
        self.groups.retain(|_, group| !group.failures.is_empty());
        for group in self.groups.values_mut() {
            group.failures.shrink_to(2 * group.failures.len());
        }
    }

    fn evict_stale(&mut self, now: Instant) {
        for group in self.groups.values_mut() {
            while let Some(oldest) = group.failures.front()
                && oldest.ended + STALE_AFTER < now
            {
                self.bytes -= group.pop();
            }
        }
    }

    fn evict_from_largest_groups(&mut self) {
        let mut ranks: BinaryHeap<_> = self
            .groups
            .iter()
            .filter_map(|(key, group)| group.rank(*key))
            .collect();
        while self.bytes > MEMORY_BYTES - EVICTED_BYTES
            && let Some(EvictionRank { key, .. }) = ranks.pop()
            && let Some(group) = self.groups.get_mut(&key)
        {
            self.bytes -= group.pop();
            if let Some(rank) = group.rank(key) {
                ranks.push(rank);
            }
        }
    }

    /// Returns the newest requests of each group that match the filter, and are visible.
    pub(super) fn find(
        &self,
        filter: &ListFailedRequests,
        visibility: &Visibility,
    ) -> Vec<Arc<Failure>> {
        let mut selected = Vec::new();
        for Group { failures, .. } in self.groups.values() {
            // Apart from the id, the filter reads only fields that the whole group shares.
            if let Some(oldest) = failures.front()
                && oldest.summary.is_visible(visibility)
                && oldest.is_selected(filter)
            {
                let matching = failures.iter().rev().filter(|failure| {
                    filter
                        .id
                        .as_ref()
                        .is_none_or(|id| failure.summary.has_id(id))
                });
                selected.extend(matching.take(filter.items_max()).cloned());
            }
        }
        selected
    }
}
