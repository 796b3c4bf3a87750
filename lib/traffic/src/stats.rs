//! Aggregated statistics for a group of requests, such as those of one route.

use std::{collections::BTreeMap, time::Duration};

use base::clock;

use crate::{Histogram, Record, Verdict, histogram, names::OTHERS_ID};

/// The maximum number of distinct statuses that are counted per route.
const KEYS_MAX: usize = 64;
/// The maximum number of revisions in a summary. Only the newest are kept.
const INSTALLS_MAX: usize = 64;

/// Statistics that can be merged.
pub(crate) trait Mergeable: Clone + Default {
    fn requests(&self) -> u64;
    fn merge(&mut self, other: &Self);
}

/// Totals of requests, bytes and time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// All requests.
    pub requests: u64,
    /// 4xx responses.
    pub client_errors: u64,
    /// Server errors: see [`Record::is_error`].
    pub errors: u64,
    /// Requests with [`Verdict::Refused`].
    pub refused: u64,
    /// Requests with [`Verdict::Failed`].
    pub failed: u64,
    /// The total size of request and response bodies.
    pub bytes: u64,
    /// The sum of the durations, in microseconds.
    pub duration_us: u64,
    /// The sum of the costs that policies have reported.
    pub cost: u64,
}

impl Tally {
    /// The average duration in whole microseconds, or zero without requests.
    pub(crate) fn average_duration(&self) -> Duration {
        let average_us = self.duration_us.checked_div(self.requests);
        Duration::from_micros(average_us.unwrap_or_default())
    }
}

impl From<&Record> for Tally {
    fn from(record: &Record) -> Self {
        Self {
            requests: 1,
            client_errors: record.is_client_error().into(),
            errors: record.is_error().into(),
            refused: (record.verdict == Verdict::Refused).into(),
            failed: (record.verdict == Verdict::Failed).into(),
            bytes: record.bytes_in.saturating_add(record.bytes_out),
            duration_us: clock::micros(record.duration),
            cost: record.cost,
        }
    }
}

impl Mergeable for Tally {
    fn requests(&self) -> u64 {
        self.requests
    }

    fn merge(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.client_errors = self.client_errors.saturating_add(other.client_errors);
        self.errors = self.errors.saturating_add(other.errors);
        self.refused = self.refused.saturating_add(other.refused);
        self.failed = self.failed.saturating_add(other.failed);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.duration_us = self.duration_us.saturating_add(other.duration_us);
        self.cost = self.cost.saturating_add(other.cost);
    }
}

/// Requests by status or code.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Breakdown(Vec<(u32, u64)>);

impl Breakdown {
    pub(crate) fn add(&mut self, key: u32, count: u64) {
        let is_full = self.0.len() >= KEYS_MAX;
        let key = if is_full && self.0.iter().all(|(known, _)| *known != key) {
            OTHERS_ID
        } else {
            key
        };
        match self.0.iter_mut().find(|(known, _)| *known == key) {
            Some((_, sum)) => *sum = sum.saturating_add(count),
            None => {
                // Most routes have one or two keys.
                self.0.reserve_exact(1);
                self.0.push((key, count));
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, u64)> {
        self.0.iter().copied()
    }
}

/// The statistics of a route, or of all requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestStats {
    /// Totals of requests, bytes and time.
    pub tally: Tally,
    /// The latencies. Client errors are left out, since any client can add fast or slow ones.
    pub durations: Histogram,
    pub(crate) statuses: Breakdown,
    /// Failed requests, keyed by the code's id in `Counts`. 0 stands for errors from targets.
    pub(crate) codes: Breakdown,
}

impl RequestStats {
    /// Adds a request. `code` is the id of its code, or 0.
    pub(crate) fn count(&mut self, tally: &Tally, bucket: usize, status: u16, code: u32) {
        self.tally.merge(tally);
        if tally.client_errors == 0 {
            self.durations.add(bucket, 1);
        }
        self.statuses.add(status.into(), 1);
        if code > 0 || tally.errors > 0 {
            self.codes.add(code, 1);
        }
    }

    /// Merges `other`. `codes` maps its code ids to the code ids of `self`.
    pub(crate) fn merge_with(&mut self, other: &Self, codes: &[u32]) {
        self.merge_counts(other, |code| {
            codes.get(code as usize).copied().unwrap_or(OTHERS_ID)
        });
    }

    fn merge_counts(&mut self, other: &Self, code_id: impl Fn(u32) -> u32) {
        self.tally.merge(&other.tally);
        self.durations.merge(&other.durations);
        for (status, count) in other.statuses.iter() {
            self.statuses.add(status, count);
        }
        for (code, count) in other.codes.iter() {
            self.codes.add(code_id(code), count);
        }
    }
}

impl Mergeable for RequestStats {
    fn requests(&self) -> u64 {
        self.tally.requests
    }

    fn merge(&mut self, other: &Self) {
        self.merge_counts(other, |code| code);
    }
}

/// The statistics of a consumer on a route.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) tally: Tally,
    /// The time of the last request, in seconds since 1970.
    pub(crate) last_s: u64,
}

impl Mergeable for Caller {
    fn requests(&self) -> u64 {
        self.tally.requests
    }

    fn merge(&mut self, other: &Self) {
        self.tally.merge(&other.tally);
        self.last_s = self.last_s.max(other.last_s);
    }
}

/// Totals with a distribution of times.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Timed {
    pub(crate) tally: Tally,
    pub(crate) times: Histogram,
}

impl Timed {
    /// Counts an attempt at a target. `response` is its status and the time until it began, in
    /// microseconds. An attempt without a response is an error.
    pub(crate) fn count_attempt(&mut self, response: Option<(u16, u64)>) {
        let status = response.map(|(status, _)| status);
        self.tally.merge(&Tally {
            requests: 1,
            client_errors: matches!(status, Some(400..500)).into(),
            errors: matches!(status, None | Some(500..)).into(),
            ..Tally::default()
        });
        if let Some((_, us)) = response {
            self.times.add(histogram::bucket(us), 1);
        }
    }
}

impl Mergeable for Timed {
    fn requests(&self) -> u64 {
        self.tally.requests
    }

    fn merge(&mut self, other: &Self) {
        self.tally.merge(&other.tally);
        self.times.merge(&other.times);
    }
}

/// The statistics of all requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// The requests that were counted.
    pub stats: RequestStats,
    /// The time until the response of a target began.
    pub response_times: Histogram,
    /// When revisions of the config were installed, in seconds since 1970.
    pub installs: BTreeMap<u64, u64>,
}

impl Totals {
    /// Merges the totals of another thread. `codes` maps its code ids to the code ids of `self`.
    pub(crate) fn merge(&mut self, other: &Self, codes: &[u32]) {
        self.stats.merge_with(&other.stats, codes);
        self.response_times.merge(&other.response_times);
        for (revision, at_s) in &other.installs {
            self.install(*revision, *at_s);
        }
    }

    /// Records when a revision was installed. Other nodes may have installed it earlier.
    pub(crate) fn install(&mut self, revision: u64, at_s: u64) {
        let first_s = self.installs.entry(revision).or_insert(at_s);
        *first_s = at_s.min(*first_s);
        if self.installs.len() > INSTALLS_MAX {
            self.installs.pop_first();
        }
    }
}
