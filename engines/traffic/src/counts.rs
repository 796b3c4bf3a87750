//! Adds up requests and summaries.

use ahash::HashMap;

use crate::{
    ROWS_MAX, Record, RequestStats, Sampled, Tally, Totals,
    epoch::{ByKind, Epoch, IdMap},
    histogram,
    names::{Names, OTHERS_ID, Table},
    stats::{Caller, Mergeable, Target},
};

/// The traffic in an interval, by route, consumer and target. [`ROWS_MAX`] bounds its memory.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    pub(crate) totals: Totals,
    pub(crate) routes: Table<RequestStats>,
    pub(crate) consumers: Names,
    /// Keyed by route id and consumer id.
    pub(crate) callers: HashMap<(u32, u32), Caller>,
    pub(crate) targets: Table<Target>,
    pub(crate) codes: Names,
    /// The id translation tables for the epochs of the added batches.
    pub(crate) translations: HashMap<Epoch, ByKind<IdMap>>,
    /// The busiest client addresses, and the paths that matched no route.
    pub sampled: Sampled,
}

impl Counts {
    /// Creates empty counts. `codes` are the gateway's own error codes, in the order of
    /// [`Record::code`].
    #[must_use]
    pub fn new(codes: &[&str]) -> Self {
        let mut counts = Self::default();
        for code in codes {
            counts.codes.id(code);
        }
        counts
    }

    /// Returns the id of a route for [`Record::route`].
    pub fn route_id(&mut self, name: &str) -> u32 {
        self.routes.id(name)
    }

    /// Returns the id of a consumer for [`Record::consumer`].
    pub fn consumer_id(&mut self, name: &str) -> u32 {
        self.consumers.id(name)
    }

    /// Counts an attempt at a target. `response_us` is the time until the response began, in
    /// microseconds. With retries, one client request causes several attempts.
    pub fn count_attempt(&mut self, target: &str, has_failed: bool, response_us: Option<u64>) {
        let id = self.targets.id(target);
        self.count_attempt_by_id(id, has_failed, response_us);
    }

    pub(crate) fn count_attempt_by_id(&mut self, target: u32, has_failed: bool, response_us: Option<u64>) {
        self.targets.row(target).count(has_failed, response_us);
        if let Some(us) = response_us {
            self.totals.response_times.add(histogram::bucket(us), 1);
        }
    }

    /// Counts a request.
    pub fn count(&mut self, record: &Record) {
        self.count_with_code(record, self.codes.known(record.code_id()));
    }

    /// Counts a request whose code has this id.
    pub(crate) fn count_with_code(&mut self, record: &Record, code: u32) {
        let (tally, bucket) = (Tally::from(record), histogram::bucket(record.duration_us));
        self.totals.stats.count(&tally, bucket, record.status, code);
        let route = self.routes.names.known(record.route);
        self.routes.row(route).count(&tally, bucket, record.status, code);
        let caller = Caller { tally, last_s: record.ended_ms / 1_000 };
        self.add_caller(route, self.consumers.known(record.consumer), &caller);
    }

    /// Adds other counts.
    pub fn merge(&mut self, other: &Self) {
        let codes: Vec<u32> = other.codes.iter().map(|name| self.codes.id(name)).collect();
        self.totals.merge(&other.totals, &codes);
        self.sampled.merge(&other.sampled);
        let routes: Vec<u32> = other.routes.names.iter().map(|name| self.routes.id(name)).collect();
        for (route, (_, stats)) in routes.iter().zip(other.routes.iter()) {
            if stats.tally.requests > 0 {
                self.routes.row(*route).merge_with(stats, &codes);
            }
        }
        let consumers: Vec<u32> = other.consumers.iter().map(|name| self.consumers.id(name)).collect();
        for ((route, consumer), caller) in &other.callers {
            self.add_caller(routes[*route as usize], consumers[*consumer as usize], caller);
        }
        for (name, target) in other.targets.iter().filter(|(_, target)| target.requests > 0) {
            let id = self.targets.id(name);
            self.targets.row(id).merge(target);
        }
    }

    /// Records when a revision of the config was installed, in seconds since 1970.
    pub fn install(&mut self, revision: u64, at_s: u64) {
        self.totals.install(revision, at_s);
    }

    pub(crate) fn add_caller(&mut self, route: u32, consumer: u32, caller: &Caller) {
        let mut key = (route, consumer);
        if self.callers.len() >= ROWS_MAX && !self.callers.contains_key(&key) {
            key.1 = OTHERS_ID;
        }
        self.callers.entry(key).or_default().merge(caller);
    }

    /// The statistics of all requests.
    #[must_use]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// The statistics of a route. `None` if it had no requests.
    #[must_use]
    pub fn route(&self, name: &str) -> Option<&RequestStats> {
        self.routes.find(name).filter(|stats| stats.tally.requests > 0)
    }
}
