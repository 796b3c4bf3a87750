//! The access log: a line for each request, and for each connection of a TCP route. Workers collect
//! lines in buffers of their own, and one thread writes them out. If that thread falls behind,
//! lines are dropped and counted, so that no request waits.

mod line;
pub(crate) mod otlp;
mod rule;
pub(crate) mod sinks;
mod steps;
mod syslog;
mod tcp;
mod writer;

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, mpsc::SyncSender},
    time::{Duration, Instant, SystemTime},
};

use expression::Program;
use http::{HeaderValue, Method, Uri, header, request::Parts};
use model::Name;

use self::{line::Line, steps::StepRequest};
use super::{Outcome, trace::Trace};
use crate::observe::metrics::Metrics;

pub(crate) use rule::{LogRule, compile_condition, condition};
pub(crate) use steps::{StepLine, StepTrace};
pub(crate) use tcp::TcpLine;
pub(crate) use writer::start;

/// A worker sends its buffer to the writer at each tick, or when it has this many bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// The destination and format of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLog {
    /// The destination.
    pub to: Destination,
    /// True for lines in JSON, false for text.
    pub json: bool,
}

/// The destination of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// Standard output.
    Stdout,
    /// Standard error, between the other log lines.
    Stderr,
    /// This file. It is created if it does not exist, and lines are added at its end.
    File(PathBuf),
}

/// Complete lines on their way to the writer.
#[derive(Debug)]
pub(crate) struct Lines {
    bytes: Vec<u8>,
    count: u64,
}

/// The part of the access log that belongs to one worker.
#[derive(Debug)]
pub(crate) struct Log {
    json: bool,
    buffer: RefCell<Vec<u8>>,
    count: Cell<u64>,
    writer: SyncSender<Lines>,
    metrics: Arc<Metrics>,
}

impl Log {
    pub(crate) fn new(json: bool, writer: SyncSender<Lines>, metrics: Arc<Metrics>) -> Self {
        Self { json, buffer: RefCell::default(), count: Cell::new(0), writer, metrics }
    }

    /// Writes the line of a finished request, unless it belongs only to sinks.
    pub(crate) fn write(&self, entry: &Entry, outcome: &Outcome) {
        if !entry.is_logged {
            return;
        }
        let line = Line::new(entry, SystemTime::now(), outcome);
        if entry.condition.as_ref().is_some_and(|condition| !rule::takes(condition, &line)) {
            return;
        }
        self.put(|json, buffer| if json { line.json(buffer) } else { line.text(buffer) });
    }

    /// Writes the line of a finished connection of a TCP route.
    pub(crate) fn write_tcp(&self, line: &TcpLine<'_>) {
        let now = SystemTime::now();
        self.put(|json, buffer| if json { line.json(now, buffer) } else { line.text(now, buffer) });
    }

    fn put(&self, line: impl FnOnce(bool, &mut Vec<u8>)) {
        let mut buffer = self.buffer.borrow_mut();
        if buffer.capacity() == 0 {
            buffer.reserve(BUFFER_BYTES);
        }
        line(self.json, &mut buffer);
        self.count.set(self.count.get() + 1);
        let full = buffer.len() >= BUFFER_BYTES;
        drop(buffer);
        if full {
            self.flush();
        }
    }

    /// Sends the buffer to the writer, or drops it if the writer is too far behind.
    pub(crate) fn flush(&self) {
        let count = self.count.take();
        if count > 0 && self.writer.try_send(Lines { bytes: self.buffer.take(), count }).is_err() {
            self.metrics.access_log_dropped.add(count);
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.flush();
    }
}

/// The facts about a request that its line will contain.
#[derive(Debug)]
pub(crate) struct Entry {
    client: IpAddr,
    id: HeaderValue,
    /// True if the request belongs into the log of the node, and not only to sinks.
    is_logged: bool,
    /// The line is only written if this is true.
    condition: Option<Arc<Program>>,
    /// `None` if the request head was invalid.
    head: Option<RequestHead>,
    route: Option<Name>,
    /// The policy that rejected the request.
    policy: Option<Name>,
    /// The policy that found the caller.
    auth: Option<Name>,
    consumer: Option<Name>,
    upstream: Option<Name>,
    attempts: u32,
    /// Hedges: attempts that began while an earlier one was still running.
    hedges: u32,
    hedge_won: bool,
    target: Option<Box<str>>,
    attempt_began: Option<Instant>,
    target_time: Option<Duration>,
    steps: Vec<StepLine>,
    /// The requests of steps that have spans. All running steps add to it.
    step_requests: RefCell<Vec<StepRequest>>,
    cache: Option<&'static str>,
    attack: Option<Attack>,
    trace: Option<Box<Trace>>,
    first_attempt: Option<Instant>,
    last_attempt: Option<Instant>,
}

/// What firewalls have found in a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attack {
    /// The first rule that has found something.
    pub(crate) rule: u32,
    /// The score of the request.
    pub(crate) score: u32,
}

#[derive(Debug)]
struct RequestHead {
    method: Method,
    uri: Uri,
    host: Option<HeaderValue>,
}

impl Entry {
    /// Creates an entry for a request with an invalid head.
    pub(crate) fn new(client: IpAddr, id: HeaderValue) -> Self {
        Self {
            client,
            id,
            is_logged: true,
            condition: None,
            head: None,
            route: None,
            policy: None,
            auth: None,
            consumer: None,
            upstream: None,
            attempts: 0,
            hedges: 0,
            hedge_won: false,
            target: None,
            attempt_began: None,
            target_time: None,
            steps: Vec::new(),
            step_requests: RefCell::default(),
            cache: None,
            attack: None,
            trace: None,
            first_attempt: None,
            last_attempt: None,
        }
    }
}

/// The entry of a request, or nothing if the access log does not contain the request.
#[derive(Debug, Default)]
pub(crate) struct Note(Option<Box<Entry>>);

impl Note {
    pub(crate) fn new(client: IpAddr, head: &Parts, id: &HeaderValue) -> Self {
        let host = head.headers.get(header::HOST).cloned();
        let head = Some(RequestHead { method: head.method.clone(), uri: head.uri.clone(), host });
        Self(Some(Box::new(Entry { head, ..Entry::new(client, id.clone()) })))
    }

    /// True if nobody wants to know about the request.
    pub(crate) fn is_off(&self) -> bool {
        self.0.is_none()
    }

    /// Records whether the request belongs into the log of the node.
    pub(crate) fn log(&mut self, is_logged: bool) {
        if let Some(entry) = &mut self.0 {
            entry.is_logged = is_logged;
        }
    }

    /// Records the place of the request in a trace.
    pub(crate) fn trace(&mut self, trace: Trace) {
        if let Some(entry) = &mut self.0 {
            entry.trace = Some(Box::new(trace));
        }
    }

    pub(crate) fn take(&mut self) -> Option<Box<Entry>> {
        self.0.take()
    }

    /// Writes the line only if this condition is true in the end.
    pub(crate) fn only_if(&mut self, condition: &Arc<Program>) {
        if let Some(entry) = &mut self.0 {
            entry.condition = Some(condition.clone());
        }
    }

    /// Records the route of the request.
    pub(crate) fn route(&mut self, route: &Name) {
        if let Some(entry) = &mut self.0 {
            entry.route = Some(route.clone());
        }
    }

    /// Records the policy that has rejected the request.
    pub(crate) fn rejected_by(&mut self, policy: &Name) {
        if let Some(entry) = &mut self.0 {
            entry.policy = Some(policy.clone());
        }
    }

    /// Records the policy that has found the caller.
    pub(crate) fn authenticated_by(&mut self, policy: &Name) {
        if let Some(entry) = &mut self.0 {
            entry.auth = Some(policy.clone());
        }
    }

    /// Records the consumer that sent the request.
    pub(crate) fn consumer(&mut self, consumer: &Name) {
        if let Some(entry) = &mut self.0 {
            entry.consumer = Some(consumer.clone());
        }
    }

    /// Records what the cache has done.
    pub(crate) fn cache(&mut self, outcome: Option<&'static str>) {
        if let Some(entry) = &mut self.0 {
            entry.cache = outcome;
        }
    }

    /// Records what firewalls have found.
    pub(crate) fn attack(&mut self, attack: Option<Attack>) {
        if let Some(entry) = &mut self.0 {
            entry.attack = attack;
        }
    }

    /// Records a new attempt at this target.
    pub(crate) fn attempt(&mut self, upstream: &Name, target: &str) {
        if let Some(entry) = &mut self.0 {
            entry.upstream = Some(upstream.clone());
            entry.attempts += 1;
            entry.target = Some(target.into());
            let now = Instant::now();
            entry.attempt_began = Some(now);
            entry.first_attempt.get_or_insert(now);
            entry.last_attempt = Some(now);
        }
    }

    /// Records an additional attempt that began while another one was running.
    pub(crate) fn add_hedge(&mut self) {
        if let Some(entry) = &mut self.0 {
            entry.attempts += 1;
            entry.hedges += 1;
        }
    }

    /// Records the result of hedged attempts: the target that responded first, or failed last, and
    /// its time.
    pub(crate) fn end_hedged_attempts(&mut self, target: &str, took: Duration, is_hedge: bool) {
        if let Some(entry) = &mut self.0 {
            entry.target = Some(target.into());
            entry.attempt_began = None;
            entry.target_time = Some(took);
            entry.hedge_won = is_hedge;
        }
    }

    /// Records the end of an attempt: the target has responded, or the attempt has failed.
    pub(crate) fn end_attempt(&mut self) {
        if let Some(entry) = &mut self.0 {
            entry.target_time = entry.attempt_began.take().map(|began| began.elapsed());
        }
    }
}
