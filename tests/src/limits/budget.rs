//! Simulates a budget: requests reserve large costs, and get refunds when they end.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
};

use limits::{Decision, Limiter, Pusher, Query, Record, Reply, Rule, Settings, Waiter};

use super::world::{KEY, Net, START_US};
use crate::rng::Rng;

type Channel<T> = (mpsc::Sender<T>, mpsc::Receiver<T>);

struct Node {
    limiter: Arc<Limiter>,
    pusher: Pusher,
    poll_at_us: Option<u64>,
    is_killed: bool,
}

#[derive(Clone, Copy)]
struct Request {
    node: usize,
    reserved: u32,
    /// The final cost.
    cost: u32,
    duration_us: u64,
    arrived_us: u64,
}

enum Event {
    Poll,
    Record(usize, Record),
    Query(usize, Query),
    Reply(usize, Reply),
    /// The admitted request with this index ends, and gets this refund.
    End(usize, u32),
}

/// A simulated cluster with one limit. All clocks agree, so that the limit has one true usage.
pub struct Budget {
    nodes: Vec<Node>,
    rule: Rule,
    net: Net,
    rng: Rng,
    now_us: u64,
    /// Events by time and sequence number, each with its node.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    number: u64,
    /// The decisions about requests that have waited.
    decided: Channel<(Request, Decision)>,
    /// The time and the present charge of each admitted request.
    charges: Vec<(u64, u32)>,
    /// The highest usage at any admission.
    pub used_max: f64,
    /// The number of requests that have waited for an exchange.
    pub waits: usize,
    /// The longest of these waits, in microseconds.
    pub wait_us_max: u64,
}

impl Budget {
    /// Creates a cluster in which nothing is used.
    pub fn new(nodes: usize, rule: Rule, net: Net, seed: u64) -> Self {
        let node = |number: usize| {
            let settings = Settings { keys: 64, shared_keys: 16, peers: nodes, seed: seed + number as u64 };
            let (limiter, pusher) = Limiter::new(settings);
            Node { limiter, pusher, poll_at_us: None, is_killed: false }
        };
        let mut budget = Self {
            nodes: (0..nodes).map(node).collect(),
            rule,
            net,
            rng: Rng::new(seed, 1),
            now_us: START_US,
            events: BTreeMap::new(),
            number: 0,
            decided: mpsc::channel(),
            charges: Vec::new(),
            used_max: 0.0,
            waits: 0,
            wait_us_max: 0,
        };
        budget.detect();
        budget
    }

    /// Stops a node. The others notice that only at [`Self::detect`].
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].is_killed = true;
    }

    /// Tells all nodes which nodes run.
    pub fn detect(&mut self) {
        let running: Vec<u64> =
            (0..).zip(&self.nodes).filter(|(_, it)| !it.is_killed).map(|it| it.0).collect();
        for (me, node) in (0..).zip(&mut self.nodes) {
            node.limiter.set_nodes(u32::try_from(running.len()).unwrap_or(u32::MAX), false);
            node.pusher.set_peers(me, running.iter().copied().filter(|id| *id != me).collect());
        }
    }

    /// Returns the number of admitted requests.
    pub fn admitted(&self) -> usize {
        self.charges.len()
    }

    /// Returns the true usage of the limit: the final costs and the open reservations. For a large limit,
    /// that is the usage in this window, because refunds let earlier requests expire early.
    pub fn used(&self) -> f64 {
        let window_us = u64::from(self.rule.window_ms()) * 1_000;
        let weight = |at_us: u64| match self.rule.period() {
            Some(_) => 1.0,
            None if self.rule.is_small() => f64::from(at_us + window_us > self.now_us),
            None => f64::from(at_us / window_us == self.now_us / window_us),
        };
        self.charges.iter().map(|(at_us, cost)| weight(*at_us) * f64::from(*cost)).sum()
    }

    /// Sends a request to a node now. If it is admitted, `cost` replaces `reserved` after `duration_us`.
    pub fn request(&mut self, node: usize, (reserved, cost): (u32, u32), duration_us: u64) {
        let request = Request { node, reserved, cost, duration_us, arrived_us: self.now_us };
        let (sender, mut is_due) = (self.decided.0.clone(), false);
        let waiter = || -> Waiter {
            Box::new(move |decision, _| sender.send((request, decision)).unwrap_or_default())
        };
        match self.nodes[node].limiter.reserve(KEY, self.rule, reserved, self.now_us, &mut is_due, waiter) {
            Some(decision) => self.decide(request, decision),
            None => self.waits += 1,
        }
        self.wake(node, is_due);
    }

    /// Lets this many microseconds pass.
    pub fn run(&mut self, time_us: u64) {
        let end_us = self.now_us + time_us;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end_us) {
            let ((at_us, _), (node, event)) = next.remove_entry();
            self.now_us = at_us;
            if !self.nodes[node].is_killed {
                self.handle(node, &event);
            }
        }
        self.now_us = end_us;
    }

    fn handle(&mut self, number: usize, event: &Event) {
        let (node, now_us) = (&mut self.nodes[number], self.now_us);
        match *event {
            Event::Poll if node.poll_at_us != Some(now_us) => return,
            Event::Poll => {}
            Event::Record(from, record) => node.pusher.receive(from, &record, now_us),
            Event::Reply(from, reply) => node.pusher.receive_reply(from as u64, from, &reply, now_us),
            Event::Query(from, query) => {
                let reply = node.pusher.reply(from as u64, query, now_us);
                self.send(from, Event::Reply(number, reply));
            }
            Event::End(index, refund) => {
                let ((at_us, charge), mut is_due) = (&mut self.charges[index], false);
                *charge -= refund;
                node.limiter.refund(KEY, self.rule, refund, *at_us, &mut is_due);
                return self.wake(number, is_due);
            }
        }
        self.poll(number);
    }

    fn poll(&mut self, number: usize) {
        let (nodes, now_us, mut sent) = (self.nodes.len(), self.now_us, Vec::new());
        let pusher = &mut self.nodes[number].pusher;
        let exchange_us = pusher.exchange(now_us, |to, query| {
            sent.push((usize::try_from(to).unwrap_or_default(), Event::Query(number, query)));
        });
        let push_us = pusher.poll(now_us, |record| {
            sent.extend((0..nodes).filter(|to| *to != number).map(|to| (to, Event::Record(number, record))));
        });
        let next_us = exchange_us.into_iter().chain(push_us).min().map(|at_us| at_us.max(now_us + 1));
        if std::mem::replace(&mut self.nodes[number].poll_at_us, next_us) != next_us
            && let Some(at_us) = next_us
        {
            self.schedule(at_us - now_us, number, Event::Poll);
        }
        sent.into_iter().for_each(|(to, event)| self.send(to, event));
        while let Ok((request, decision)) = self.decided.1.try_recv() {
            self.decide(request, decision);
        }
    }

    fn decide(&mut self, request: Request, decision: Decision) {
        self.wait_us_max = self.wait_us_max.max(self.now_us - request.arrived_us);
        if matches!(decision, Decision::Admit { .. }) {
            if request.cost < request.reserved {
                let end = Event::End(self.charges.len(), request.reserved - request.cost);
                self.schedule(request.duration_us, request.node, end);
            }
            self.charges.push((self.now_us, request.reserved));
            self.used_max = self.used_max.max(self.used());
        }
    }

    fn wake(&mut self, node: usize, is_due: bool) {
        let delay_us = self.net.wake_us.start + self.rng.below(self.net.wake_us.end - self.net.wake_us.start);
        let at_us = self.now_us + delay_us;
        if is_due && self.nodes[node].poll_at_us.is_none_or(|planned_us| planned_us > at_us) {
            self.nodes[node].poll_at_us = Some(at_us);
            self.schedule(delay_us, node, Event::Poll);
        }
    }

    fn send(&mut self, to: usize, event: Event) {
        let delay_us =
            self.net.delay_us.start + self.rng.below(self.net.delay_us.end - self.net.delay_us.start);
        if !self.rng.percent(self.net.loss) {
            self.schedule(delay_us, to, event);
        }
    }

    fn schedule(&mut self, delay_us: u64, node: usize, event: Event) {
        self.number += 1;
        self.events.insert((self.now_us + delay_us, self.number), (node, event));
    }
}
