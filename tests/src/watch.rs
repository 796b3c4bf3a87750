//! Polls the status of every node in the background.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{
    Member,
    history::{Action, Operation, Outcome, response},
    member::installed,
    until,
};

/// Interval between two polls of a node.
const INTERVAL: Duration = Duration::from_millis(50);
/// Every how many polls all routes are read as well.
const POLLS_PER_VIEW: u32 = 4;
/// Timeout of a request. A paused node does not respond.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The status of a node at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// When the response was received, in microseconds since the beginning.
    pub at_us: u64,
    /// The name of the node.
    pub node: String,
    /// Its id.
    pub id: u64,
    /// Its current Raft term.
    pub term: u64,
    /// The id of the leader, as this node knows it.
    pub leader: Option<u64>,
    /// The newest revision that it has applied.
    pub revision: u64,
    /// The revision with which it serves clients.
    pub installed: u64,
    /// Whether it reports a quorum.
    pub quorum: bool,
    /// The ids of the members, as this node knows them.
    pub members: BTreeSet<u64>,
}

/// The status reports of all nodes.
#[derive(Debug, Clone, Default)]
pub struct StatusReports {
    /// Status samples, in order for each node.
    pub samples: Vec<Sample>,
    /// Reads of all routes. They may be stale.
    pub views: Vec<Operation>,
}

struct Shared {
    began: Instant,
    prefix: String,
    reports: Mutex<StatusReports>,
    stop: AtomicBool,
}

/// Polls nodes in the background.
pub struct Watch {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Watch {
    /// Starts without nodes. Times are relative to `began`. Only routes with this prefix are
    /// recorded.
    pub fn new(began: Instant, prefix: &str) -> Self {
        let reports = Mutex::default();
        let stop = AtomicBool::new(false);
        let shared = Shared {
            began,
            prefix: prefix.to_owned(),
            reports,
            stop,
        };
        Self {
            shared: Arc::new(shared),
            threads: Vec::new(),
        }
    }

    /// Starts to poll this node.
    pub fn add(&mut self, member: Member) {
        let shared = self.shared.clone();
        self.threads.push(thread::spawn(move || {
            let mut poll = 0;
            while !shared.stop.load(Ordering::Relaxed) {
                shared.poll(&member, poll % POLLS_PER_VIEW == 0);
                poll += 1;
                thread::park_timeout(INTERVAL);
            }
        }));
    }

    /// Returns the reports so far.
    pub fn reports(&self) -> StatusReports {
        self.shared.lock().clone()
    }

    /// Stops polling, and returns all reports.
    pub fn stop(self) -> StatusReports {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("the thread does not panic");
        }
        std::mem::take(&mut *self.shared.lock())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, StatusReports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn poll(&self, member: &Member, view: bool) {
        let admin = member.admin.within(TIMEOUT);
        if let Some(sample) = sample(&member.name, &admin.status()) {
            // The time is taken while holding the lock, so that samples of a node are in order.
            let mut reports = self.lock();
            reports.samples.push(Sample {
                at_us: self.now_us(),
                ..sample
            });
        }

        let called_us = self.now_us();
        if view && let Ok(answer) = admin.ask("GET", "/v1/routes?limit=10000", &Value::Null) {
            let outcome = response::outcome(&Action::ReadAll, &answer, &self.prefix);
            let returned_us = self.now_us();
            let node = member.name.clone();
            let action = Action::ReadAll;
            self.lock().views.push(Operation {
                client: 0,
                node,
                called_us,
                returned_us,
                action,
                outcome,
            });
        }
    }
}

/// Converts a status. Returns `None` if the node is not in a cluster.
fn sample(node: &str, status: &Value) -> Option<Sample> {
    let members = status["members"].as_array()?;
    Some(Sample {
        at_us: 0,
        node: node.to_owned(),
        id: status["node_id"].as_u64()?,
        term: status["term"].as_u64()?,
        leader: status["leader"].as_u64(),
        revision: status["revision"].as_u64()?,
        // A removed node is not in its own list of members.
        installed: installed(status).unwrap_or_default(),
        quorum: status["quorum"].as_bool()?,
        members: members
            .iter()
            .filter_map(|member| member["id"].as_u64())
            .collect(),
    })
}

/// Reads all routes with this prefix through one node, linearizably. Retries until a leader
/// confirms the read.
pub fn last_read(member: &Member, began: Instant, prefix: &str) -> Operation {
    let now_us = || u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    let called_us = now_us();
    let node = member.name.clone();
    let target = "/v1/routes?limit=10000&consistency=linearizable";
    let outcome = until("a final read succeeds", || {
        let answer = member.admin.ask("GET", target, &Value::Null).ok()?;
        let outcome = response::outcome(&Action::ReadAll, &answer, prefix);
        matches!(outcome, Outcome::Returned(..)).then_some(outcome)
    });
    Operation {
        client: 0,
        node,
        called_us,
        returned_us: now_us(),
        action: Action::ReadAll,
        outcome,
    }
}
