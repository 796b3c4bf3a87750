//! The states of a cluster in which clients must be served.

use std::time::Duration;

use super::{Call, Cluster, Fault, Setup, rate};
use crate::rng::Rng;

/// The error of a wrong clock.
const CLOCK_ERROR: Duration = Duration::from_secs(2);
/// The size of a step of a clock.
const CLOCK_STEP: Duration = Duration::from_secs(45);
/// The number of keys in a full table.
const FULL_TABLE_KEYS: usize = 16;
/// The number of clients that fill a table.
const VISITORS: u32 = 200;
/// The number of nodes that restart, one after the other.
const RESTARTS: usize = 3;

/// The state of a cluster during a run. A fault lasts for about the middle half of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// No fault, apart from the usual loss of 1 %.
    Healthy,
    /// More than half of the nodes are killed, and start again later.
    LostMajority,
    /// One node is isolated.
    Isolation,
    /// No datagram arrives between two nodes. The others are bystanders, and hear both.
    CutLink,
    /// No datagram arrives.
    BlockedUdp,
    /// Three nodes stop gracefully and start again, one after the other.
    Restarts,
    /// Three nodes are killed and start again, one after the other.
    Crashes,
    /// 30 % of the datagrams are lost, for the whole run.
    HeavyLoss,
    /// Other keys of the same policy overflow the tables, and each has used its whole limit.
    FullTables,
    /// One clock is 2 s ahead, for the whole run.
    ClockAhead,
    /// One clock is 2 s behind, for the whole run.
    ClockBehind,
    /// One clock jumps forward by 45 s and another jumps back. Later both are corrected.
    ClockSteps,
}

impl Condition {
    /// All conditions.
    pub const ALL: [Self; 12] = [
        Self::Healthy,
        Self::LostMajority,
        Self::Isolation,
        Self::CutLink,
        Self::BlockedUdp,
        Self::Restarts,
        Self::Crashes,
        Self::HeavyLoss,
        Self::FullTables,
        Self::ClockAhead,
        Self::ClockBehind,
        Self::ClockSteps,
    ];

    /// Returns the name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::LostMajority => "a majority is killed, and returns",
            Self::Isolation => "one node is isolated",
            Self::CutLink => "the link between two nodes is cut",
            Self::BlockedUdp => "all UDP is blocked",
            Self::Restarts => "rolling restart",
            Self::Crashes => "three nodes crash in turn",
            Self::HeavyLoss => "30 % loss",
            Self::FullTables => "the key is evicted again and again",
            Self::ClockAhead => "a clock is 2 s ahead",
            Self::ClockBehind => "a clock is 2 s behind",
            Self::ClockSteps => "two clocks jump by 45 s",
        }
    }

    /// Starts a cluster of at least three nodes, and schedules the faults for a run of this length.
    pub fn start(self, nodes: usize, length: Duration, seed: u64) -> Cluster {
        let mut setup = Setup::new(nodes, seed);
        match self {
            Self::HeavyLoss => setup.network.loss = 30,
            Self::FullTables => setup.keys = FULL_TABLE_KEYS,
            _ => {}
        }
        let mut cluster = Cluster::new(setup);

        let begin = Rng::new(seed, 3).duration(length / 5..length / 4);
        let end = begin + length / 2;
        let mut between = |fault, repair| {
            cluster.inject_at(begin, fault);
            cluster.inject_at(end, repair);
        };
        match self {
            Self::Healthy | Self::HeavyLoss => {}
            Self::LostMajority => {
                for node in 0..=nodes / 2 {
                    between(Fault::Kill(node), Fault::Start(node));
                }
            }
            Self::Isolation => between(Fault::Isolate(0), Fault::Heal),
            Self::CutLink => between(Fault::CutLink(1, 2), Fault::Heal),
            Self::BlockedUdp => between(Fault::BlockUdp, Fault::Heal),
            Self::ClockSteps => {
                between(
                    Fault::StepForward(0, CLOCK_STEP),
                    Fault::StepBack(0, CLOCK_STEP),
                );
                between(
                    Fault::StepBack(1, CLOCK_STEP),
                    Fault::StepForward(1, CLOCK_STEP),
                );
            }
            Self::Restarts => restart_in_turn(&mut cluster, Fault::Stop, begin, length / 6),
            Self::Crashes => restart_in_turn(&mut cluster, Fault::Kill, begin, length / 6),
            Self::FullTables => send_visitors(&mut cluster, length),
            Self::ClockAhead => cluster.inject(Fault::StepForward(0, CLOCK_ERROR)),
            Self::ClockBehind => cluster.inject(Fault::StepBack(0, CLOCK_ERROR)),
        }
        cluster
    }
}

fn restart_in_turn(
    cluster: &mut Cluster,
    stop: fn(usize) -> Fault,
    mut at: Duration,
    interval: Duration,
) {
    for node in 0..RESTARTS {
        cluster.inject_at(at, stop(node));
        cluster.inject_at(at + interval / 4, Fault::Start(node));
        at += interval;
    }
}

fn send_visitors(cluster: &mut Cluster, length: Duration) {
    let call = Call::charge(rate(1, Duration::from_hours(1)), 1);
    for visitor in 1..=VISITORS {
        cluster.send_anywhere_at(length / VISITORS * visitor, call.by_client(visitor.into()));
    }
}
