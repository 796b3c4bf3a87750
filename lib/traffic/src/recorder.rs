//! Records requests on one thread, so that another thread can add them up.
//!
//! Adding a request to its sums touches a dozen cache lines. Between two system calls, few of these
//! are in the CPU cache. Recording only appends to a list, and a whole list is added up in one
//! loop.

use crate::{
    BillCounts, Counts, Record,
    epoch::{ByKind, Epoch},
    names::{NONE_ID, NameList, Names, OTHERS_ID},
    stats::TargetResponse,
};

/// The number of requests or attempts at which a batch is full. Such a batch has about 240 KiB.
const BATCH_RECORDS_MAX: usize = 2_048;

/// A request that was sent to a target.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    response_us: u64,
    route: u32,
    upstream: u32,
    target: u32,
    /// 0 if there was no response.
    status: u16,
}

/// Requests that are not yet aggregated, with the names for their ids. See [`Counts::add_batch`].
#[derive(Debug)]
pub struct Batch {
    epoch: Epoch,
    pub(crate) names: ByKind<NameList>,
    records: Records,
}

impl Batch {
    /// Returns the requests. Batches that were put back have only sums, so their requests are
    /// missing.
    pub(crate) fn requests(&self) -> &[Record] {
        &self.records.requests
    }
}

#[derive(Debug, Default)]
struct Records {
    requests: Vec<Record>,
    attempts: Vec<Attempt>,
    /// The sum of earlier batches that were put back.
    earlier: Option<Box<Counts>>,
}

/// Records the requests of one thread in batches.
#[derive(Debug)]
pub struct Recorder {
    epoch: Epoch,
    names: ByKind<Names>,
    records: Records,
}

/// Returns the tables of a new epoch. They have room for every name, so that no request is missing
/// from a bill. A full table only grows until the batch is taken.
fn empty_names(codes: Names) -> ByKind<Names> {
    ByKind {
        routes: Names::unlimited(),
        consumers: Names::unlimited(),
        keys: Names::unlimited(),
        codes,
    }
}

impl Recorder {
    /// Creates a recorder with an empty batch. `codes` are the gateway's own error codes, in the
    /// order of [`Record::code`].
    #[must_use]
    pub fn new(codes: &[&str]) -> Self {
        Self {
            epoch: Epoch::next(),
            names: empty_names(Counts::new(codes).codes),
            records: Records::default(),
        }
    }

    /// Returns the current epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the id of a route for [`Record::route`].
    pub fn route_id(&mut self, name: &str) -> u32 {
        self.names.routes.intern(name)
    }

    /// Returns the id of a consumer for [`Record::consumer`].
    pub fn consumer_id(&mut self, name: &str) -> u32 {
        self.names.consumers.intern(name)
    }

    /// Returns the id of a name for [`Record::upstream`], [`Record::policy`] or [`Record::groups`].
    pub fn key_id(&mut self, name: &str) -> u32 {
        self.names.keys.intern(name)
    }

    /// Records a request whose ids are from this epoch. If the epoch is over, the request counts
    /// for [`OTHERS`](crate::OTHERS).
    #[inline]
    pub fn record(&mut self, epoch: Epoch, mut record: Record) {
        if epoch != self.epoch && record.route != NONE_ID {
            record.route = OTHERS_ID;
            record.consumer = OTHERS_ID;
            record.groups = NONE_ID;
            record.upstream = NONE_ID;
            record.policy = NONE_ID;
        }
        self.records.requests.push(record);
    }

    /// Records a request that was sent to a target, as [`Counts::count_attempt`] counts it. `route`
    /// is an id with its epoch, and `upstream` is from [`Recorder::key_id`] in the current epoch.
    pub fn record_attempt(
        &mut self,
        (epoch, route): (Epoch, u32),
        upstream: u32,
        target: &str,
        response: Option<TargetResponse>,
    ) {
        let route = if epoch == self.epoch || route == NONE_ID {
            route
        } else {
            OTHERS_ID
        };
        let target = self.names.keys.intern(target);
        self.records.attempts.push(Attempt {
            response_us: response.map_or(0, |response| response.latency_us),
            route,
            upstream,
            target,
            status: response.map_or(0, |response| response.status),
        });
    }

    /// True if nothing was recorded since the last batch was taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.requests.is_empty()
            && self.records.attempts.is_empty()
            && self.records.earlier.is_none()
    }

    /// True if the batch should be taken now.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.records.requests.len().max(self.records.attempts.len()) >= BATCH_RECORDS_MAX
    }

    /// Takes the batch out, and starts the next one. This may end the epoch.
    pub fn take(&mut self) -> Batch {
        let ByKind {
            routes,
            consumers,
            keys,
            codes,
        } = &self.names;
        let next = Records {
            requests: Vec::with_capacity(self.records.requests.len()),
            attempts: Vec::with_capacity(self.records.attempts.len()),
            earlier: None,
        };
        let batch = Batch {
            epoch: self.epoch,
            names: ByKind {
                routes: routes.list.clone(),
                consumers: consumers.list.clone(),
                keys: keys.list.clone(),
                codes: codes.list.clone(),
            },
            records: std::mem::replace(&mut self.records, next),
        };

        // Start with empty tables, so that names which are no longer used free their ids.
        if routes.is_full() || consumers.is_full() || keys.is_full() {
            self.names = empty_names(codes.clone());
            self.epoch = Epoch::next();
        }
        batch
    }

    /// Puts back a batch that could not be delivered. It is aggregated right away to bound its
    /// memory, and becomes part of the next batch.
    pub fn put_back(&mut self, mut batch: Batch) {
        let mut earlier = batch.records.earlier.take().unwrap_or_default();
        earlier.add_batch(&batch);
        if let Some(other) = self.records.earlier.take() {
            earlier.merge(&other);
        }
        self.records.earlier = Some(earlier);
    }
}

impl Counts {
    /// Adds the requests of a batch.
    pub fn add_batch(&mut self, batch: &Batch) {
        let Batch {
            epoch,
            names,
            records,
        } = batch;
        // Taken out of `self` for the loops, which borrow `self` mutably.
        let mut ids = self.translations.remove(epoch).unwrap_or_default();
        let ByKind {
            routes,
            consumers,
            keys,
            codes,
        } = &mut ids;

        for record in &records.requests {
            let code = codes.translate(record.code_id(), &names.codes, &mut self.codes);
            let translated = Record {
                route: routes.translate(record.route, &names.routes, &mut self.routes.names),
                consumer: consumers.translate(
                    record.consumer,
                    &names.consumers,
                    &mut self.consumers,
                ),
                upstream: keys.translate(record.upstream, &names.keys, &mut self.keys),
                policy: keys.translate(record.policy, &names.keys, &mut self.keys),
                ..*record
            };
            self.count_with_code(&translated, code);
        }

        for attempt in &records.attempts {
            let route = routes.translate(attempt.route, &names.routes, &mut self.routes.names);
            let upstream = keys.translate(attempt.upstream, &names.keys, &mut self.keys);
            let target = keys.translate(attempt.target, &names.keys, &mut self.keys);
            let response = (attempt.status > 0).then_some(TargetResponse {
                status: attempt.status,
                latency_us: attempt.response_us,
            });
            self.count_attempt_by_ids([route, upstream, target], response);
        }

        self.translations.insert(*epoch, ids);
        self.add_to_bill(batch);
        if let Some(earlier) = &records.earlier {
            self.merge(earlier);
        }
    }

    /// Adds the requests of a batch to the bill, which has its own ids.
    fn add_to_bill(&mut self, batch: &Batch) {
        let ids = self.bill_translations.entry(batch.epoch).or_default();
        let from = &batch.names;
        for record in batch.requests() {
            if record.consumer == NONE_ID {
                continue;
            }
            let to = &mut self.bill.names;
            let key = [
                ids.consumers
                    .translate(record.consumer, &from.consumers, to),
                ids.keys.translate(record.groups, &from.keys, to),
                ids.routes.translate(record.route, &from.routes, to),
            ];
            self.bill.add_by_ids(key, &BillCounts::from(record));
        }
    }
}
