//! Adds up requests and summaries.

use ahash::HashMap;
use base::clock::Timestamp;

use crate::{
    Bill, BillCounts, BillRow, ROWS_MAX, Record, RequestStats, Sampled, Tally, Totals,
    epoch::{ByKind, Epoch, IdMap},
    grid::Grid,
    histogram,
    names::{NONE_ID, Names, OTHERS_ID, Table},
    stats::{ConsumerStats, Mergeable, TargetResponse},
};

/// The traffic in an interval, by route, consumer, upstream and target. [`ROWS_MAX`] bounds its
/// memory, except for the bill.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    pub(crate) totals: Totals,
    pub(crate) routes: Table<RequestStats>,
    pub(crate) consumers: Names,
    /// Keyed by route id and consumer id.
    pub(crate) callers: HashMap<(u32, u32), ConsumerStats>,
    /// All names in the keys of the following three grids.
    pub(crate) keys: Names,
    /// Requests and their durations, by route and upstream.
    pub(crate) upstreams: Grid<2>,
    /// Attempts and their response times, by route, upstream and target.
    pub(crate) targets: Grid<3>,
    /// Refused and failed requests, by route, code, policy and consumer. They have no times.
    pub(crate) failures: Grid<4>,
    /// Maps the ids of routes, consumers and codes to the ids of the same names in `keys`.
    key_ids: ByKind<IdMap>,
    pub(crate) codes: Names,
    /// The id translation tables for the epochs of the added batches.
    pub(crate) translations: HashMap<Epoch, ByKind<IdMap>>,
    /// The same for the ids in `bill`.
    pub(crate) bill_translations: HashMap<Epoch, ByKind<IdMap>>,
    /// The exact counts of each consumer.
    pub bill: Bill,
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
            counts.codes.intern(code);
        }
        counts
    }

    /// Returns the id of a route for [`Record::route`].
    pub fn route_id(&mut self, name: &str) -> u32 {
        self.routes.intern(name)
    }

    /// Returns the id of a consumer for [`Record::consumer`].
    pub fn consumer_id(&mut self, name: &str) -> u32 {
        self.consumers.intern(name)
    }

    /// Returns the id of a name for [`Record::upstream`], [`Record::policy`] or [`Record::groups`].
    pub fn key_id(&mut self, name: &str) -> u32 {
        self.keys.intern(name)
    }

    /// Returns the id in `keys` for the id of a route.
    fn route_key(&mut self, route: u32) -> u32 {
        self.key_ids
            .routes
            .translate(route, &self.routes.names.list, &mut self.keys)
    }

    /// Counts an attempt at a target. `route` is an id as in [`Record::route`]. `response` is
    /// `None` if there was none. With retries, one client request causes several attempts.
    pub fn count_attempt(
        &mut self,
        route: u32,
        upstream: &str,
        target: &str,
        response: Option<TargetResponse>,
    ) {
        let ids = [route, self.keys.intern(upstream), self.keys.intern(target)];
        self.count_attempt_by_ids(ids, response);
    }

    pub(crate) fn count_attempt_by_ids(
        &mut self,
        [route, upstream, target]: [u32; 3],
        response: Option<TargetResponse>,
    ) {
        let key = [self.route_key(route), upstream, target];
        self.targets.row(key).count_attempt(response);
        if let Some(TargetResponse { latency_us, .. }) = response {
            self.totals
                .response_times
                .add(histogram::bucket(latency_us), 1);
        }
    }

    /// Counts a request.
    pub fn count(&mut self, record: &Record) {
        self.count_with_code(record, self.codes.id_or_none(record.code_id()));
        self.bill.add_row(&BillRow {
            consumer: self.consumers.name(record.consumer),
            groups: self.keys.name(record.groups),
            route: self.routes.names.name(record.route),
            counts: BillCounts::from(record),
        });
    }

    /// Counts a request whose code has this id, in all tables except the bill.
    pub(crate) fn count_with_code(&mut self, record: &Record, code: u32) {
        let tally = Tally::from(record);
        let bucket = histogram::bucket(tally.duration_us);
        self.totals.stats.count(&tally, bucket, record.status, code);
        let route = self.routes.names.id_or_none(record.route);
        self.routes
            .row(route)
            .count(&tally, bucket, record.status, code);

        let caller = ConsumerStats {
            tally,
            last_request_s: record.ended_at.as_secs(),
        };
        let consumer = self.consumers.id_or_none(record.consumer);
        self.add_caller(route, consumer, &caller);

        if record.upstream != NONE_ID {
            let key = [self.route_key(route), self.keys.id_or_none(record.upstream)];
            let row = self.upstreams.row(key);
            row.tally.merge(&tally);
            if tally.client_errors == 0 {
                row.times.add(bucket, 1);
            }
        }

        if code != NONE_ID || tally.errors > 0 {
            self.count_failure(record, route, consumer, code);
        }
    }

    /// Counts a refused or failed request, whose route, consumer and code have these ids.
    fn count_failure(&mut self, record: &Record, route: u32, consumer: u32, code: u32) {
        let route = self.route_key(route);
        let ByKind {
            codes, consumers, ..
        } = &mut self.key_ids;
        let code = codes.translate(code, &self.codes.list, &mut self.keys);
        let policy = self.keys.id_or_none(record.policy);
        let consumer = consumers.translate(consumer, &self.consumers.list, &mut self.keys);

        let row = self.failures.row([route, code, policy, consumer]);
        row.tally.merge(&Tally {
            requests: 1,
            cost: record.cost,
            ..Tally::default()
        });
    }

    /// Adds other counts.
    pub fn merge(&mut self, other: &Self) {
        let codes = self.codes.intern_all(other.codes.iter());
        self.totals.merge(&other.totals, &codes);
        self.sampled.merge(&other.sampled);
        self.bill.merge(&other.bill);

        let routes = self.routes.names.intern_all(other.routes.names.iter());
        for (route, (_, stats)) in routes.iter().zip(other.routes.iter()) {
            if stats.tally.requests > 0 {
                self.routes.row(*route).merge_translated(stats, &codes);
            }
        }

        let consumers = self.consumers.intern_all(other.consumers.iter());
        for ((route, consumer), caller) in &other.callers {
            self.add_caller(
                routes[*route as usize],
                consumers[*consumer as usize],
                caller,
            );
        }

        let keys = self.keys.intern_all(other.keys.iter());
        self.upstreams.merge(&other.upstreams, &keys);
        self.targets.merge(&other.targets, &keys);
        self.failures.merge(&other.failures, &keys);
    }

    /// Records when a revision of the config was installed.
    pub fn install(&mut self, revision: u64, installed_at: Timestamp) {
        self.totals.install(revision, installed_at.as_secs());
    }

    /// Adds the traffic of a consumer on a route. Beyond [`ROWS_MAX`] rows, it counts as "others".
    pub(crate) fn add_caller(&mut self, route: u32, consumer: u32, caller: &ConsumerStats) {
        let mut key = (route, consumer);
        if self.callers.len() >= ROWS_MAX && !self.callers.contains_key(&key) {
            key = (route, OTHERS_ID);
        }
        self.callers.entry(key).or_default().merge(caller);
    }

    /// The statistics of all requests.
    #[must_use]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Returns the routes with requests.
    pub fn routes(&self) -> impl Iterator<Item = &str> {
        self.routes
            .iter()
            .filter(|(_, stats)| stats.tally.requests > 0)
            .map(|(name, _)| name)
    }

    /// The statistics of a route. `None` if it had no requests.
    #[must_use]
    pub fn route(&self, name: &str) -> Option<&RequestStats> {
        self.routes
            .find(name)
            .filter(|stats| stats.tally.requests > 0)
    }
}
