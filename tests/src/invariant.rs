//! The promises of a cluster, which must hold under any fault. Each has a file with a check of
//! the recorded observations.
//!
//! A test of each check injects a violation that the check must find. The numbers are those in
//! docs/inside/reliability.md.
//!
//! Promises 1 to 13 have their checks here. These tests cover the promises:
//!
//! - Promise 1: `tests/chaos/tests/faults/power.rs`; the simulation;
//!   `tests/tests/clusters/consensus/node_failures.rs`.
//! - Promise 2: the simulation; every run of the fault matrix.
//! - Promise 3: histories, with transactions on two routes and reads of all routes.
//! - Promise 4: histories, in which unknown outcomes stay unknown; `tests/src/written.rs`.
//! - Promise 5: `tests/tests/clusters/consensus/partitions.rs`, `node_failures.rs`;
//!   `tests/chaos/tests/faults/containers`.
//! - Promise 6: every run of the fault matrix; `tests/tests/clusters/security/key_revocation.rs`,
//!   `consensus/basics.rs`.
//! - Promise 7: the simulation.
//! - Promise 8: the fault matrix, which sends joins and removals twice;
//!   `tests/tests/clusters/consensus/basics.rs`.
//! - Promise 9: `tests/chaos/tests/faults/full.rs`.
//! - Promise 10: `raft/src/tests/crash.rs`; `tests/tests/clusters/consensus/node_failures.rs`; the
//!   fault matrix.
//! - Promise 11: every run of the fault matrix, at its end;
//!   `tests/tests/clusters/consensus/backup_restore.rs`, also from a member of a lost majority.
//! - Promise 12: the fault matrix in containers; `tests/chaos/tests/faults/containers`;
//!   `tests/tests/clusters/proxy/floating/takeover.rs`.
//! - Promise 13: every run of the fault matrix; `tests/chaos/tests/faults/bill.rs`.
//! - Promise 14: the fault matrix (`tests/chaos/src/releases.rs`);
//!   `tests/tests/clusters/consensus/files.rs`.

mod atomic;
mod autonomy;
mod bill;
mod corruption;
mod durability;
mod floating;
mod full;
mod idempotent;
mod leaders;
mod prefix;
mod restored;
mod revocation;
#[cfg(test)]
mod samples;
mod unknown;
mod usage;

use std::fmt;

pub use self::{
    bill::BillReport,
    corruption::DamagedStart,
    idempotent::RepeatedRequest,
    restored::{Restored, State},
    revocation::{KeyCheck, RevokedKey},
    usage::{AcceptedLoss, LimitedRequest, LossReason, Usage, UsageReport, UsageRow},
};
use crate::{
    floating::FloatingIpState,
    history::{History, Operation, judge},
    watch::StatusReports,
};

/// How a fault impairs a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    /// The node is stopped, paused or shutting down. Clients can't rely on it.
    Down,
    /// The node can't reach a majority. It serves clients, but acknowledges no writes.
    Isolated,
    /// The disk of the node is full. It serves clients.
    DiskFull,
    /// The disk of the node hangs. It serves clients, from an old config.
    DiskHangs,
}

/// A period in which a node is impaired. Times are in microseconds since the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImpairedPeriod {
    /// The name of the node.
    pub node: String,
    /// How the node is impaired.
    pub impairment: Impairment,
    /// Start of the period.
    pub from_us: u64,
    /// End of the period.
    pub to_us: u64,
}

/// A failed request of a client. Times are in microseconds since the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The node that received the request.
    pub node: String,
    /// When the request was sent.
    pub began_us: u64,
    /// When the request failed.
    pub ended_us: u64,
    /// The reason.
    pub why: String,
}

/// Everything observed of a cluster, from the beginning until it has recovered from the faults.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// The operations of clients of the admin API.
    pub history: History,
    /// Status reports of the nodes.
    pub reports: StatusReports,
    /// A last linearizable read of all routes through each node.
    pub final_reads: Vec<Operation>,
    /// The periods in which nodes were impaired.
    pub impaired_periods: Vec<ImpairedPeriod>,
    /// Requests of clients that failed.
    pub failures: Vec<Failure>,
    /// Membership requests that were sent twice.
    pub repeated_requests: Vec<RepeatedRequest>,
    /// Starts of nodes with damaged files.
    pub damaged_starts: Vec<DamagedStart>,
    /// API keys that were revoked.
    pub revoked: Vec<RevokedKey>,
    /// The state of the cluster before and after a restore.
    pub restored: Option<Restored>,
    /// States of floating IPs that had time to settle, each with its time in microseconds.
    pub floating_ips: Vec<(u64, FloatingIpState)>,
    /// The requests to routes with quotas, and their counts.
    pub usage: Usage,
}

impl Observed {
    /// Returns the periods with this impairment.
    fn periods_with(&self, impairment: Impairment) -> impl Iterator<Item = &ImpairedPeriod> {
        self.impaired_periods
            .iter()
            .filter(move |period| period.impairment == impairment)
    }

    /// Returns the failed requests to nodes that should have served them.
    pub fn unexpected_failures(&self) -> impl Iterator<Item = &Failure> {
        let excused = |failure: &Failure| {
            self.periods_with(Impairment::Down)
                .any(|period| period.overlaps(failure))
        };
        self.failures
            .iter()
            .filter(move |failure| !excused(failure))
    }

    /// Returns the number of acknowledged writes that are missing at the end.
    pub fn lost(&self) -> usize {
        durability::check(self).len()
    }

    /// Returns all violations of the promises.
    pub fn violations(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (invariant, check) in CHECKS {
            violations.extend(check(self).into_iter().map(|what| Violation {
                invariant: *invariant,
                what,
            }));
        }
        violations
    }
}

impl ImpairedPeriod {
    /// Returns true if the request overlaps with this period.
    fn overlaps(&self, failure: &Failure) -> bool {
        self.node == failure.node
            && failure.began_us <= self.to_us
            && self.from_us <= failure.ended_us
    }

    /// Returns the failed requests that lie entirely in this period.
    fn failures<'a>(&'a self, observed: &'a Observed) -> impl Iterator<Item = &'a Failure> {
        let within = |failure: &&Failure| {
            failure.node == self.node
                && self.from_us <= failure.began_us
                && failure.ended_us <= self.to_us
        };
        // The node may also have been stopped in this period.
        observed.unexpected_failures().filter(within)
    }
}

type Check = fn(&Observed) -> Vec<String>;

/// The checks by the number of their promise. 0 is the consistency of the history, which several
/// promises need.
const CHECKS: &[(u8, Check)] = &[
    (0, |observed| {
        judge(&observed.history)
            .into_iter()
            .map(|violation| violation.0)
            .collect()
    }),
    (1, durability::check),
    (2, prefix::check),
    (3, atomic::check),
    (4, unknown::check),
    (5, autonomy::check),
    (6, revocation::check),
    (7, leaders::check),
    (8, idempotent::check),
    (9, full::check),
    (10, corruption::check),
    (11, restored::check),
    (12, floating::check),
    (13, usage::check),
    (13, Observed::bill_mismatches),
];

/// A violation of a promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The number of the promise. 0 if the history is not consistent.
    pub invariant: u8,
    /// A description.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.invariant {
            0 => write!(f, "history: {}", self.what),
            number => write!(f, "promise {number}: {}", self.what),
        }
    }
}
