//! Records the route, consumer, upstream and targets of each request. Each worker records locally
//! and sends batches to the owner of the gateway, which aggregates them. So a request needs no
//! lock, and no memory that another worker writes.

use std::{
    cell::{Cell, RefCell},
    sync::mpsc::{SyncSender, TrySendError},
    time::Duration,
};

use ahash::HashMap;
use base::clock;
use http::{HeaderMap, StatusCode};
use model::Name;
use traffic::{Batch, Epoch, RESPOND, Record, Recorder, Variant};

use super::Outcome;
use crate::{message::reason::Reason, support::timer};

pub use traffic::Verdict;

/// The maximum time that a worker keeps a batch, in milliseconds.
const INTERVAL_MS: u64 = 1_000;
/// The [`Record::code`] of [`RESPOND`]. The reasons follow it.
const RESPOND_CODE: u8 = 1;
const _: () =
    assert!(Reason::COUNT_MAX + 1 < u8::MAX as usize, "the number of a reason must fit into a record");

/// The records of one worker.
#[derive(Debug, Default)]
pub struct Traffic(Option<WorkerRecorder>);

#[derive(Debug)]
struct WorkerRecorder {
    recorder: RefCell<Recorder>,
    route_ids: RefCell<NameIds>,
    /// The ids of upstreams and policies.
    key_ids: RefCell<NameIds>,
    to: SyncSender<Batch>,
    given_at_ms: Cell<u64>,
    /// The Unix time in milliseconds, updated on each tick of the worker.
    unix_ms: Cell<u64>,
}

/// Ids, keyed by the pointer to their name. With many routes, reading the name itself would
/// usually miss the CPU cache.
#[derive(Debug, Default)]
struct NameIds {
    /// Holding the name keeps its address from being reused.
    by_address: HashMap<usize, (Name, u32)>,
    id_max: u32,
    epoch: Epoch,
}

impl NameIds {
    /// Returns the id of a name. `intern` returns it for a name that is not cached.
    fn get(&mut self, name: &Name, recorder: &mut Recorder, intern: fn(&mut Recorder, &str) -> u32) -> u32 {
        let address = name.as_str().as_ptr().addr();
        if let Some((_, id)) = self.by_address.get(&address)
            && self.epoch == recorder.epoch()
        {
            return *id;
        }
        // Config changes reallocate names, so stale entries accumulate.
        if self.epoch != recorder.epoch() || self.by_address.len() > 2 * self.id_max as usize {
            *self = Self { epoch: recorder.epoch(), ..Self::default() };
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

/// The parts of a request's record that are known before the request ends.
#[derive(Debug, Clone, Copy, Default)]
pub struct Labels {
    /// The route of the request.
    pub route: RouteLabel,
    /// Whether the gateway has served the request.
    pub verdict: Verdict,
    /// The version that has got the request, if the route has a canary.
    pub side: Variant,
    /// True if the route has answered with its `respond`.
    pub is_fixed_response: bool,
    /// True for a gRPC call that has lasted until the client's deadline.
    pub is_past_deadline: bool,
    consumer: u32,
    upstream: u32,
    policy: u32,
    pub(super) grpc_status: u8,
}

impl Labels {
    /// Returns the labels of a request that was refused before it had a route.
    pub fn refused() -> Self {
        Self { verdict: Verdict::Refused, ..Self::default() }
    }

    /// Records the gRPC status in the headers or trailers of a response, if they have one.
    pub fn read_grpc_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get("grpc-status") {
            // A non-numeric status counts as "unknown", as in gRPC clients.
            const UNKNOWN: u8 = 2;
            let status = status.to_str().ok().and_then(|status| status.parse().ok());
            self.grpc_status = status.unwrap_or(UNKNOWN);
        }
    }
}

impl Traffic {
    /// Creates a recorder that sends its batches to `to`. With `None`, nothing is counted.
    pub fn new(to: Option<SyncSender<Batch>>) -> Self {
        let codes: Vec<&str> = [RESPOND].into_iter().chain(Reason::all().map(Reason::as_str)).collect();
        Self(to.map(|to| WorkerRecorder {
            recorder: RefCell::new(Recorder::new(&codes)),
            route_ids: RefCell::default(),
            key_ids: RefCell::default(),
            to,
            given_at_ms: Cell::default(),
            unix_ms: Cell::new(clock::unix_ms()),
        }))
    }

    /// Records the route of a request.
    pub fn route(&self, labels: &mut Labels, route: &Name) {
        if let Some(counting) = &self.0 {
            let mut recorder = counting.recorder.borrow_mut();
            let id = counting.route_ids.borrow_mut().get(route, &mut recorder, Recorder::route_id);
            labels.route = RouteLabel { epoch: recorder.epoch(), id };
        }
    }

    /// Returns the route that was recorded for a request, if it is still known. This is slow.
    pub fn route_name(&self, labels: &Labels) -> Option<Name> {
        let ids = self.0.as_ref()?.route_ids.borrow();
        let mut routes = ids.by_address.values().filter(|(_, id)| *id == labels.route.id);
        let (name, _) = routes.next().filter(|_| ids.epoch == labels.route.epoch)?;
        // Routes beyond the limit of names share one id.
        routes.all(|(other, _)| other == name).then(|| name.clone())
    }

    /// Records the consumer that sent a request, after its route.
    pub fn consumer(&self, labels: &mut Labels, consumer: &Name) {
        if let Some(counting) = &self.0 {
            labels.consumer = counting.recorder.borrow_mut().consumer_id(consumer.as_str());
        }
    }

    /// Records the upstream that the route of a request has chosen.
    pub fn upstream(&self, labels: &mut Labels, upstream: &Name) {
        if let Some(counting) = &self.0 {
            labels.upstream = counting.key_id(upstream, &mut counting.recorder.borrow_mut());
        }
    }

    /// Records the policy that has refused a request, after its route.
    pub fn policy(&self, labels: &mut Labels, policy: &Name) {
        if let Some(counting) = &self.0 {
            labels.policy = counting.key_id(policy, &mut counting.recorder.borrow_mut());
        }
    }

    /// Counts a finished request. Its `latency` is the time from the end of the request to the response head,
    /// which a slow client can't change.
    pub fn count(&self, labels: &Labels, outcome: &Outcome, latency: Duration) {
        let Some(counting) = &self.0 else { return };
        let Outcome { status, reason, bytes_in, bytes_out, cost, .. } = outcome;
        let code = match reason {
            Some(reason) => u8::try_from(reason.index() + 1).map_or(0, |number| RESPOND_CODE + number),
            None if labels.is_fixed_response && status.as_u16() >= 400 => RESPOND_CODE,
            None => 0,
        };
        let record = Record {
            ended_ms: counting.unix_ms.get(),
            duration_us: u64::try_from(latency.as_micros()).unwrap_or(u64::MAX),
            bytes_in: *bytes_in,
            bytes_out: *bytes_out,
            cost: cost.unwrap_or_default(),
            route: labels.route.id,
            consumer: labels.consumer,
            upstream: labels.upstream,
            policy: labels.policy,
            verdict: labels.verdict,
            side: labels.side,
            status: status.as_u16(),
            code,
            grpc_status: labels.grpc_status,
            is_past_deadline: labels.is_past_deadline,
            is_incomplete: matches!(reason, Some(Reason::ResponseIncomplete | Reason::ResponseTimeout)),
        };
        counting.record(|recorder| recorder.record(labels.route.epoch, record));
    }

    /// Counts a request that was sent to this target. `status` is `None` if there was no response.
    pub fn count_attempt(
        &self,
        route: RouteLabel,
        upstream: &Name,
        target: &str,
        status: Option<StatusCode>,
        latency: Duration,
    ) {
        let Some(counting) = &self.0 else { return };
        let response =
            status.map(|status| (status.as_u16(), u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)));
        counting.record(|recorder| {
            let upstream = counting.key_id(upstream, recorder);
            recorder.record_attempt((route.epoch, route.id), upstream, target, response);
        });
    }

    /// Sends the batch if it is due. If the receiver is behind, the requests are carried over to
    /// the next batch, so none is lost.
    pub fn flush(&self) {
        let Some(counting) = &self.0 else { return };
        counting.unix_ms.set(clock::unix_ms());
        if timer::now_ms().saturating_sub(counting.given_at_ms.get()) >= INTERVAL_MS {
            counting.try_send_batch(&mut counting.recorder.borrow_mut());
        }
    }
}

impl WorkerRecorder {
    fn key_id(&self, name: &Name, recorder: &mut Recorder) -> u32 {
        self.key_ids.borrow_mut().get(name, recorder, Recorder::key_id)
    }

    fn record(&self, add: impl FnOnce(&mut Recorder)) {
        let mut recorder = self.recorder.borrow_mut();
        add(&mut recorder);
        if recorder.is_full() {
            self.try_send_batch(&mut recorder);
        }
    }

    #[cold]
    fn try_send_batch(&self, recorder: &mut Recorder) {
        self.given_at_ms.set(timer::now_ms());
        if !recorder.is_empty()
            && let Err(TrySendError::Full(batch)) = self.to.try_send(recorder.take())
        {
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
        let status = if reason.is_some() { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::OK };
        Outcome { status, reason, bytes_in: 1, bytes_out: 2, duration: Duration::from_millis(3), cost: None }
    }

    #[test]
    fn no_request_is_lost_while_the_receiver_is_behind() {
        let (sender, receiver) = sync_channel(1);
        let traffic = Traffic::new(Some(sender));
        let mut labels = Labels::default();
        traffic.route(&mut labels, &Name::new("orders").unwrap());
        traffic.consumer(&mut labels, &Name::new("acme").unwrap());
        for _ in 0..3 {
            traffic.count(&labels, &outcome(Some(Reason::RequestTimeout)), Duration::ZERO);
            let counting = traffic.0.as_ref().unwrap();
            counting.try_send_batch(&mut counting.recorder.borrow_mut());
        }
        let mut sum = Counts::default();
        sum.add_batch(&receiver.recv().unwrap());
        assert_eq!(sum.route("orders").unwrap().tally.requests, 1);
        drop(traffic);
        sum.add_batch(&receiver.recv().unwrap());
        let figures = sum.route("orders").unwrap();
        assert_eq!((figures.tally.requests, figures.tally.errors, figures.tally.bytes), (3, 3, 9));
    }

    #[test]
    fn a_failed_call_of_grpc_is_an_error_despite_its_status_200() {
        let (sender, receiver) = sync_channel(1);
        let traffic = Traffic::new(Some(sender));
        for status in ["0", "13", "5", "?"] {
            let mut labels = Labels::default();
            labels.read_grpc_status(
                &[("grpc-status".parse().unwrap(), status.parse().unwrap())].into_iter().collect(),
            );
            traffic.count(&labels, &outcome(None), Duration::ZERO);
        }
        drop(traffic);
        let mut sum = Counts::default();
        sum.add_batch(&receiver.recv().unwrap());
        assert_eq!(sum.totals().stats.tally.errors, 2);
    }

    #[test]
    fn names_of_earlier_configs_keep_their_ids_and_are_released() {
        let (mut ids, mut recorder) = (NameIds::default(), Recorder::new(&[]));
        for _ in 0..1_000 {
            for route in ["orders", "search"] {
                let id = ids.get(&Name::new(route).unwrap(), &mut recorder, Recorder::route_id);
                assert_eq!(id, recorder.route_id(route));
            }
        }
        assert!(ids.by_address.len() < 10);
    }
}
