//! The requests of clients, from their arrival to their end.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    time::Duration,
};

use limits::{Decision, Key, KeyName, LimitName, Receipt, Waiter};

use super::{Cluster, Event};
use crate::limits::{Call, Outcome, Status};

/// All requests of a run. Each is identified by its index in `outcomes`.
pub(super) struct Requests {
    outcomes: Vec<Outcome>,
    /// The receipts of the running requests.
    receipts: BTreeMap<usize, Receipt>,
    /// The open requests of workers, each with the time at which its worker stops.
    workers: BTreeMap<usize, Duration>,
    /// Carries the decisions about requests that have waited.
    sender: mpsc::Sender<(usize, Decision)>,
    decisions: mpsc::Receiver<(usize, Decision)>,
    /// The number of requests that wait.
    waiting: usize,
}

impl Requests {
    pub(super) fn new() -> Self {
        let (sender, decisions) = mpsc::channel();
        let receipts = BTreeMap::new();
        Self {
            outcomes: Vec::new(),
            receipts,
            workers: BTreeMap::new(),
            sender,
            decisions,
            waiting: 0,
        }
    }

    fn waiter(&self, request: usize) -> Box<dyn Waiter> {
        let sender = self.sender.clone();
        Box::new(move |decision: Decision| {
            sender
                .send((request, decision))
                .expect("the cluster still exists")
        })
    }
}

impl Cluster {
    /// Returns the outcomes of all requests for a key, in the order of their arrival.
    pub fn outcomes(&self, key: Key) -> Vec<Outcome> {
        self.requests
            .outcomes
            .iter()
            .filter(|outcome| outcome.call.request.key == key)
            .copied()
            .collect()
    }

    /// Returns the number of requests for a key that have this status.
    pub fn count(&self, key: Key, status: Status) -> usize {
        self.outcomes(key)
            .iter()
            .filter(|outcome| outcome.status == status)
            .count()
    }

    /// Sends a request at a later time.
    pub fn send_at(&mut self, at: Duration, node: usize, call: Call) {
        self.timeline.schedule(
            at,
            Event::Send {
                node,
                call: Box::new(call),
            },
        );
    }

    /// Sends a request to a random node at a later time.
    pub fn send_anywhere_at(&mut self, at: Duration, call: Call) {
        let node = self.rng.index(self.setup.nodes);
        self.send_at(at, node, call);
    }

    /// Starts a worker, which sends a request to a random node as soon as its last one has ended.
    /// It gives up after a refusal. `call` must have a hold.
    pub fn start_worker(&mut self, call: Call, stops_at: Duration) {
        if self.now < stops_at {
            self.requests
                .workers
                .insert(self.requests.outcomes.len(), stops_at);
            let node = self.rng.index(self.setup.nodes);
            self.send(node, call);
        }
    }

    /// Sends a request now. If the node is down, the load balancer chooses another one.
    ///
    /// # Panics
    /// If no node runs.
    pub fn send(&mut self, mut node: usize, call: Call) {
        if self.gateway(node).is_none() {
            let running: Vec<usize> = self
                .indexes()
                .filter(|node| self.gateway(*node).is_some())
                .collect();
            node = *self.rng.choose(&running);
        }

        let request = self.requests.outcomes.len();
        let status = Status::Waiting;
        let outcome = Outcome {
            call,
            node,
            status,
            sent_at: self.now,
            admitted_at: None,
            ended_at: None,
        };
        self.requests.outcomes.push(outcome);

        let clock = self.clock(node);
        let limiter = &self.gateway(node).expect("the node runs").limiter;
        let rule = call.request.rule;
        let waiter = || self.requests.waiter(request);
        let decision = match call.hold {
            None if rule.period().is_none() => Some(limiter.acquire(call.request, clock)),
            Some(_) if !rule.is_in_flight() => limiter.reserve(call.request, clock, waiter),
            _ => limiter.hold(call.request, clock, waiter),
        };
        match decision {
            Some(decision) => self.apply_decision(request, decision),
            None => self.requests.waiting += 1,
        }
        self.wake_if_asked(node);
    }

    /// Applies the decisions that a poll has made.
    pub(super) fn take_decisions(&mut self) {
        while self.requests.waiting > 0
            && let Ok((request, decision)) = self.requests.decisions.try_recv()
        {
            self.requests.waiting -= 1;
            self.apply_decision(request, decision);
        }
    }

    fn apply_decision(&mut self, request: usize, decision: Decision) {
        let Outcome { call, node, .. } = self.requests.outcomes[request];
        // Only a key with a name can enter the store.
        if decision.needs_name
            && let Some(gateway) = self.gateway(node)
        {
            let limit = Arc::new(LimitName {
                policy: String::new(),
                limit: None,
            });
            gateway.limiter.set_name(
                call.request.key,
                KeyName {
                    limit,
                    by: Box::default(),
                },
            );
        }

        let Some(admission) = decision.admission else {
            return self.end(request, Status::Refused);
        };
        self.requests.outcomes[request].admitted_at = Some(self.now);
        let Some(hold) = call.hold else {
            if let Some(gateway) = self.gateway(node) {
                gateway.limiter.confirm(admission.receipt);
                self.wake_if_asked(node);
            }
            return self.end(request, Status::Served);
        };

        self.requests.outcomes[request].status = Status::Running;
        self.requests.receipts.insert(request, admission.receipt);
        self.timeline
            .schedule(self.now + hold.duration, Event::End { request });
    }

    /// Ends a running request with its final cost, unless it was lost.
    pub(super) fn settle(&mut self, request: usize) {
        let Some(receipt) = self.requests.receipts.remove(&request) else {
            return;
        };
        let Outcome { call, node, .. } = self.requests.outcomes[request];
        let limiter = &self
            .gateway(node)
            .expect("the node of a running request runs")
            .limiter;
        match call.hold.map_or(0, |hold| hold.final_cost) {
            0 => limiter.refund(receipt),
            final_cost => limiter.settle(receipt, final_cost, self.clock(node)),
        }

        self.wake_if_asked(node);
        self.end(request, Status::Served);
    }

    /// Ends the open requests of a node that has stopped.
    pub(super) fn lose_requests(&mut self, node: usize) {
        for request in 0..self.requests.outcomes.len() {
            let outcome = &self.requests.outcomes[request];
            if outcome.node == node && outcome.ended_at.is_none() {
                self.requests.waiting -= usize::from(outcome.status == Status::Waiting);
                self.requests.receipts.remove(&request);
                self.end(request, Status::Lost);
            }
        }
    }

    fn end(&mut self, request: usize, status: Status) {
        let outcome = &mut self.requests.outcomes[request];
        outcome.status = status;
        outcome.ended_at = Some(self.now);

        let call = outcome.call;
        if let Some(stops_at) = self.requests.workers.remove(&request)
            && status != Status::Refused
        {
            self.start_worker(call, stops_at);
        }
    }
}
