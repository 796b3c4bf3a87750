//! Records the route, consumer, upstream and targets of each request. Each worker records locally
//! and sends batches to the owner of the gateway, which aggregates them. So a request needs no
//! lock, and no memory that another worker writes.
//!
//! Records contain small ids instead of names. The recorder assigns them, and they are valid for
//! one *epoch* of that recorder.
//!
//! Workers only append to a batch, and one thread adds up the batches. If that thread is behind, a
//! worker adds up its own. So no request is dropped, and no metric counts lost ones.

use std::{
    cell::{Cell, RefCell},
    sync::mpsc::{SyncSender, TrySendError},
    time::Duration,
};

use ahash::HashMap;
use base::{address, clock::Timestamp};
use http::StatusCode;
use model::Name;
use traffic::{Batch, Epoch, RESPOND, Record, Recorder, TargetResponse};

use super::{Outcome, record::RequestSummary};
use crate::{message::reason::Reason, support::timer};

pub use traffic::Verdict;

/// The maximum time that a worker keeps a batch, in milliseconds.
const INTERVAL_MS: u64 = 1_000;
/// The id in a [`Record`] for a missing name.
const NO_ID: u32 = 0;
/// The [`Record::revision`] of a request whose targets have changed since the revision was
/// installed.
const NO_REVISION: u64 = 0;
/// The [`Record::code`] of a request that the gateway itself has not answered with an error.
const NO_CODE: u8 = 0;
/// The [`Record::code`] of [`RESPOND`], a route's fixed error response.
const RESPOND_CODE: u8 = 1;
/// The [`Record::code`] of the first [`Reason`]. The others follow in the order of their indexes.
const FIRST_REASON_CODE: u8 = RESPOND_CODE + 1;
const _: () = assert!(
    Reason::COUNT_MAX + 1 < u8::MAX as usize,
    "the number of a reason must fit into a record"
);

/// The records of one worker. `None` if traffic is not counted.
#[derive(Debug, Default)]
pub struct Traffic(Option<WorkerRecorder>);

#[derive(Debug)]
struct WorkerRecorder {
    recorder: RefCell<Recorder>,
    route_ids: RefCell<NameIds>,
    upstream_ids: RefCell<NameIds>,
    sender: SyncSender<Batch>,
    /// When the worker last tried to send a batch.
    sent_at_ms: Cell<u64>,
    /// The time, updated on each tick of the worker.
    now: Cell<Timestamp>,
}

/// A cache of the ids that the [`Recorder`] has given to names, keyed by the pointer to the name.
/// With many routes, reading the name itself would usually miss the CPU cache.
#[derive(Debug, Default)]
struct NameIds {
    /// Each name with its id. Holding the name keeps its address from being reused.
    by_address: HashMap<usize, (Name, u32)>,
    /// The highest id, as an estimate of the number of distinct names.
    id_max: u32,
    /// The ids are valid only while the recorder has this epoch.
    epoch: Epoch,
}

impl NameIds {
    /// Returns the id of a name. `intern` returns it for a name that is not cached.
    fn get_or_intern(
        &mut self,
        name: &Name,
        recorder: &mut Recorder,
        intern: fn(&mut Recorder, &str) -> u32,
    ) -> u32 {
        let address = name.as_str().as_ptr().addr();
        if let Some((_, id)) = self.by_address.get(&address)
            && self.epoch == recorder.epoch()
        {
            return *id;
        }

        // Config changes reallocate names, so stale entries accumulate.
        let is_mostly_stale = self.by_address.len() > 2 * self.id_max as usize;
        if self.epoch != recorder.epoch() || is_mostly_stale {
            *self = Self {
                epoch: recorder.epoch(),
                ..Self::default()
            };
        }

        let id = intern(recorder, name.as_str());
        self.id_max = self.id_max.max(id);
        self.by_address.insert(address, (name.clone(), id));
        id
    }
}

/// The route for which a request or an attempt counts. The default stands for no route.
#[derive(Debug, Clone, Copy, Default)]
pub struct RouteLabel {
    epoch: Epoch,
    id: u32,
}

impl Traffic {
    /// Creates a recorder that sends its batches to `sender`. With `None`, nothing is counted.
    pub fn new(sender: Option<SyncSender<Batch>>) -> Self {
        // The names of the codes, in the order in which `record_code` numbers them.
        let codes: Vec<&str> = [RESPOND]
            .into_iter()
            .chain(Reason::all().map(Reason::as_str))
            .collect();
        Self(sender.map(|sender| WorkerRecorder {
            recorder: RefCell::new(Recorder::new(&codes)),
            route_ids: RefCell::default(),
            upstream_ids: RefCell::default(),
            sender,
            sent_at_ms: Cell::default(),
            now: Cell::new(Timestamp::now()),
        }))
    }

    /// Returns the label under which the requests and attempts of a route count.
    pub fn route_label(&self, route: &Name) -> RouteLabel {
        let Some(worker) = &self.0 else {
            return RouteLabel::default();
        };
        let mut recorder = worker.recorder.borrow_mut();
        let mut route_ids = worker.route_ids.borrow_mut();
        let id = route_ids.get_or_intern(route, &mut recorder, Recorder::route_id);
        RouteLabel {
            epoch: recorder.epoch(),
            id,
        }
    }

    /// Counts a finished request. Its `latency` is the time from the end of the request to the
    /// response head, which a slow client can't change.
    pub fn count(&self, summary: &RequestSummary, outcome: &Outcome, latency: Duration) {
        let Some(worker) = &self.0 else { return };
        let revision = if summary.has_new_targets {
            NO_REVISION
        } else {
            summary.revision.0
        };
        let consumer = summary
            .get(&summary.consumer)
            .filter(|_| !summary.is_for_endpoint);
        let groups = summary.get(&summary.groups);
        let upstream = summary.get(&summary.upstream);
        let policy = summary.responsible_policy(outcome, latency);

        worker.record(|recorder| {
            // The epoch can end while a request runs.
            let route = if summary.route_label.epoch == recorder.epoch() {
                summary.route_label.id
            } else {
                summary
                    .route()
                    .map_or(NO_ID, |name| recorder.route_id(name))
            };
            let record = Record {
                ended_at: worker.now.get(),
                duration: latency,
                bytes_in: outcome.bytes_in,
                bytes_out: outcome.bytes_out,
                cost: outcome.cost.unwrap_or_default(),
                revision,
                route,
                consumer: consumer.map_or(NO_ID, |name| recorder.consumer_id(name)),
                groups: groups.map_or(NO_ID, |names| recorder.key_id(names)),
                upstream: upstream.map_or(NO_ID, |name| recorder.key_id(name)),
                policy: policy.map_or(NO_ID, |name| recorder.key_id(name)),
                address: summary.client.map(address::network),
                fault: outcome.fault(),
                is_preflight: summary.text(&summary.method) == "OPTIONS",
                verdict: summary.verdict,
                side: summary.side,
                status: outcome.status.as_u16(),
                code: record_code(summary, outcome),
                grpc_status: summary.grpc_status,
                is_past_deadline: summary.is_past_deadline,
                is_incomplete: matches!(
                    outcome.reason,
                    Some(Reason::ResponseIncomplete | Reason::ResponseTimeout)
                ),
                is_abandoned: summary.is_abandoned,
                is_switched_off: summary.is_in_maintenance
                    || summary.is_for_endpoint
                    || matches!(outcome.reason, Some(Reason::AddressBlocked)),
                reported_client: summary.reported_client,
            };
            recorder.record(recorder.epoch(), record);
        });
    }

    /// Counts an attempt at this target. `status` is `None` if it has not reached the target.
    pub fn count_attempt(
        &self,
        route: RouteLabel,
        upstream: &Name,
        target: &str,
        status: Option<StatusCode>,
        latency: Duration,
    ) {
        let Some(worker) = &self.0 else { return };
        let response = status.map(|status| TargetResponse::new(status.as_u16(), latency));
        worker.record(|recorder| {
            let mut upstream_ids = worker.upstream_ids.borrow_mut();
            let upstream = upstream_ids.get_or_intern(upstream, recorder, Recorder::key_id);
            recorder.record_attempt((route.epoch, route.id), upstream, target, response);
        });
    }

    /// Sends the batch if it is due. If the receiver is behind, the requests are carried over to
    /// the next batch, so none is lost.
    pub fn flush(&self) {
        let Some(worker) = &self.0 else { return };
        worker.now.set(Timestamp::now());
        if timer::now_ms().saturating_sub(worker.sent_at_ms.get()) >= INTERVAL_MS {
            worker.try_send_batch(&mut worker.recorder.borrow_mut());
        }
    }
}

/// Returns the [`Record::code`] of a request.
fn record_code(summary: &RequestSummary, outcome: &Outcome) -> u8 {
    match outcome.reason {
        Some(reason) => {
            // The assertion at the top of this file ensures that every index fits.
            u8::try_from(reason.index()).map_or(NO_CODE, |index| FIRST_REASON_CODE + index)
        }
        None if summary.is_fixed_response && outcome.status.as_u16() >= 400 => RESPOND_CODE,
        None => NO_CODE,
    }
}

impl WorkerRecorder {
    /// Lets `add` write to the recorder, and sends the batch early if that has filled it.
    fn record(&self, add: impl FnOnce(&mut Recorder)) {
        let mut recorder = self.recorder.borrow_mut();
        add(&mut recorder);
        if recorder.is_full() {
            self.try_send_batch(&mut recorder);
        }
    }

    /// Sends the batch without blocking. If the channel is full, the recorder keeps the records.
    #[cold]
    fn try_send_batch(&self, recorder: &mut Recorder) {
        self.sent_at_ms.set(timer::now_ms());
        if recorder.is_empty() {
            return;
        }
        let batch = recorder.take();
        if let Err(TrySendError::Full(batch)) = self.sender.try_send(batch) {
            recorder.put_back(batch);
        }
    }
}

impl Drop for WorkerRecorder {
    fn drop(&mut self) {
        self.try_send_batch(&mut self.recorder.borrow_mut());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use traffic::Counts;

    use super::*;

    fn outcome(reason: Option<Reason>) -> Outcome {
        let status = if reason.is_some() {
            StatusCode::GATEWAY_TIMEOUT
        } else {
            StatusCode::OK
        };
        Outcome {
            status,
            reason,
            bytes_in: 1,
            bytes_out: 2,
            duration: Duration::from_millis(3),
            cost: None,
        }
    }

    #[test]
    fn no_request_is_lost_while_the_receiver_is_behind() {
        let (sender, receiver) = sync_channel(1);
        let traffic = Traffic::new(Some(sender));
        let mut summary = RequestSummary::default();
        let route = Name::new("orders").unwrap();
        summary.set_route(&route, traffic.route_label(&route));
        summary.set_consumer(&Name::new("acme").unwrap());
        for _ in 0..3 {
            traffic.count(
                &summary,
                &outcome(Some(Reason::RequestTimeout)),
                Duration::ZERO,
            );
            let counting = traffic.0.as_ref().unwrap();
            counting.try_send_batch(&mut counting.recorder.borrow_mut());
        }

        let mut sum = Counts::default();
        sum.add_batch(&receiver.recv().unwrap());
        assert_eq!(sum.route("orders").unwrap().tally.requests, 1);
        drop(traffic);
        sum.add_batch(&receiver.recv().unwrap());

        let figures = sum.route("orders").unwrap();
        assert_eq!(
            (
                figures.tally.requests,
                figures.tally.errors,
                figures.tally.bytes
            ),
            (3, 3, 9)
        );
    }

    #[test]
    fn a_request_that_outlasts_an_epoch_is_billed_with_its_names() {
        let (sender, receiver) = sync_channel(1);
        let traffic = Traffic::new(Some(sender));
        let [route, consumer, paid, eu] =
            ["orders", "acme", "paid", "eu"].map(|name| Name::new(name).unwrap());
        let mut summary = RequestSummary::default();
        summary.set_route(&route, traffic.route_label(&route));
        summary.set_consumer(&consumer);
        summary.set_groups(&[paid, eu]);

        let worker = traffic.0.as_ref().unwrap();
        worker.recorder.replace(Recorder::new(&[]));
        traffic.count(&summary, &outcome(None), Duration::ZERO);
        drop(traffic);

        let mut sum = Counts::default();
        sum.add_batch(&receiver.recv().unwrap());
        let row = sum.bill.rows()[0];
        assert_eq!(
            [row.consumer, row.groups, row.route],
            ["acme", "paid+eu", "orders"]
        );
    }

    #[test]
    fn a_5xx_is_an_error_unless_a_client_can_cause_it_at_will() {
        let of_client = [
            Reason::Loop,
            Reason::HttpVersion,
            Reason::OverBudget,
            Reason::NoUpgrade,
        ];
        // A client that leaves does not excuse the 5xx that it has got.
        let of_server = [
            Reason::Overloaded,
            Reason::ConnectRefused,
            Reason::Panic,
            Reason::ClientGone,
        ];
        for (reasons, expected) in [(of_client, (0, 4)), (of_server, (4, 0))] {
            let (sender, receiver) = sync_channel(1);
            let traffic = Traffic::new(Some(sender));
            for reason in reasons {
                traffic.count(
                    &RequestSummary::default(),
                    &outcome(Some(reason)),
                    Duration::ZERO,
                );
            }
            drop(traffic);
            let mut sum = Counts::default();
            sum.add_batch(&receiver.recv().unwrap());
            let tally = sum.totals().stats.tally;
            assert_eq!((tally.errors, tally.client_errors), expected, "{reasons:?}");
        }
    }

    #[test]
    fn a_success_names_the_policy_that_has_waited_for_most_of_its_latency() {
        let mut summary = RequestSummary::default();
        let ms = Duration::from_millis;
        for (policy, wait) in [("quota", 5), ("auth", 30), ("auth", 30), ("waf", 10)] {
            summary.add_wait(&Name::new(policy).unwrap(), ms(wait));
        }
        assert_eq!(
            summary.responsible_policy(&outcome(None), ms(119)),
            Some("auth")
        );
        assert_eq!(summary.responsible_policy(&outcome(None), ms(120)), None);
        assert_eq!(
            summary.responsible_policy(&outcome(Some(Reason::TargetClosed)), ms(80)),
            None
        );
    }

    #[test]
    fn a_failed_call_of_grpc_is_an_error_despite_its_status_200() {
        let (sender, receiver) = sync_channel(1);
        let traffic = Traffic::new(Some(sender));
        for status in ["0", "13", "5", "?"] {
            let mut summary = RequestSummary::default();
            summary.read_grpc_status(
                &[("grpc-status".parse().unwrap(), status.parse().unwrap())]
                    .into_iter()
                    .collect(),
            );
            traffic.count(&summary, &outcome(None), Duration::ZERO);
        }

        drop(traffic);
        let mut sum = Counts::default();
        sum.add_batch(&receiver.recv().unwrap());
        assert_eq!(sum.totals().stats.tally.errors, 2);
    }

    #[test]
    fn names_of_earlier_configs_keep_their_ids_and_are_released() {
        let mut ids = NameIds::default();
        let mut recorder = Recorder::new(&[]);
        for _ in 0..1_000 {
            for route in ["orders", "search"] {
                let id = ids.get_or_intern(
                    &Name::new(route).unwrap(),
                    &mut recorder,
                    Recorder::route_id,
                );
                assert_eq!(id, recorder.route_id(route));
            }
        }
        assert!(ids.by_address.len() < 10);
    }
}
