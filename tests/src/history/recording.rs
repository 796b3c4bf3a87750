//! Runs concurrent clients, and records their operations.

use std::{
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::{Action, ClientFault, Condition, History, Operation, Outcome, Values, client::Client};
use crate::{Member, rng::Rng, until_true};

/// How many requests are sent.
#[derive(Debug, Clone)]
pub struct Pace {
    /// The number of clients. Each sends requests to random nodes.
    pub clients: u32,
    /// The range of pauses after each response, in milliseconds.
    pub rest_ms: Range<u64>,
}

impl Pace {
    /// As many requests as a small cluster on a small machine handles.
    pub const BUSY: Self = Self {
        clients: 8,
        rest_ms: 0..10,
    };
    /// Few enough requests to leave the machine time for other tests.
    pub const STEADY: Self = Self {
        clients: 6,
        rest_ms: 50..150,
    };
}

/// The operations recorded so far.
#[derive(Default)]
struct Log {
    operations: Mutex<Vec<Operation>>,
    done: AtomicUsize,
    acknowledged: AtomicUsize,
    stop: AtomicBool,
}

/// Running clients. Other changes of the config must be made through [`Recording::record_write`],
/// because [`judge`](super::judge) counts revisions.
pub struct Recording {
    began: Instant,
    log: Arc<Log>,
    clients: Vec<JoinHandle<()>>,
}

impl Recording {
    /// Starts clients that write routes whose names begin with `prefix`. There must be no such
    /// routes yet.
    pub fn start(members: &[Member], prefix: &str, seed: u64, pace: &Pace) -> Self {
        Self::start_with(ClientFault::Nothing, members, prefix, seed, pace)
    }

    /// Like [`Recording::start`], with a fault in the clients, to test that [`judge`](super::judge)
    /// finds it.
    pub fn start_with(
        fault: ClientFault,
        members: &[Member],
        prefix: &str,
        seed: u64,
        pace: &Pace,
    ) -> Self {
        let began = Instant::now();
        let log = Arc::<Log>::default();
        let numbers = Arc::<AtomicU64>::default();
        let client = |number| {
            let mut client = Client {
                number,
                members: members.to_vec(),
                prefix: prefix.to_owned(),
                rng: Rng::new(seed, number.into()),
                began,
                numbers: numbers.clone(),
                known: Default::default(),
                newest: 0,
                fault,
                avoided: Default::default(),
            };
            let log = log.clone();
            let rest_ms = pace.rest_ms.clone();
            thread::spawn(move || {
                while !log.stop.load(Ordering::Relaxed) {
                    if let Some(operation) = client.perform() {
                        log.add(operation);
                    }
                    thread::park_timeout(client.rng.ms(rest_ms.clone()));
                }
            })
        };
        let clients = (0..pace.clients).map(client).collect();
        Self {
            began,
            log,
            clients,
        }
    }

    /// Microseconds since the recording began, on the same clock as the operations.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Time since the recording began.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Runs and records a change that touches none of the clients' routes. `write` returns the new
    /// revision.
    pub fn record_write(&self, write: impl FnOnce() -> u64) {
        let called_us = self.now_us();
        let outcome = Outcome::Committed(write());
        let action = Action::Write {
            values: Values::new(),
            only_if: Condition::Always,
        };
        let node = String::new();
        let returned_us = self.now_us();
        self.log.add(Operation {
            client: u32::MAX,
            node,
            called_us,
            returned_us,
            action,
            outcome,
        });
    }

    /// Returns the number of operations that have ended.
    pub fn done(&self) -> usize {
        self.log.done.load(Ordering::Relaxed)
    }

    /// Waits until `more` more writes are acknowledged. On a long link, that can take over a
    /// minute, so the timeout applies to each ten writes.
    pub fn wait_for_writes(&self, more: usize) {
        let acknowledged = || self.log.acknowledged.load(Ordering::Relaxed);
        let enough = acknowledged() + more;
        while acknowledged() < enough {
            let next = (acknowledged() + 10).min(enough);
            until_true("writes are acknowledged", || acknowledged() >= next);
        }
    }

    /// Waits until this many operations have ended since the recording began.
    pub fn wait_for_operations(&self, operations: usize) {
        while self.done() < operations {
            let more = (self.done() + 1_000).min(operations);
            until_true("clients are answered", || self.done() >= more);
        }
    }

    /// Stops the clients, and returns the recorded operations.
    pub fn stop(self) -> History {
        self.log.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.join().expect("a client does not panic");
        }
        let mut operations = std::mem::take(
            &mut *self
                .log
                .operations
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
        operations.sort_by_key(|operation| (operation.called_us, operation.returned_us));
        History { operations }
    }
}

impl Log {
    fn add(&self, operation: Operation) {
        let acknowledged = matches!(operation.outcome, Outcome::Committed(_));
        self.acknowledged
            .fetch_add(usize::from(acknowledged), Ordering::Relaxed);
        self.operations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(operation);
        self.done.fetch_add(1, Ordering::Relaxed);
    }
}
