//! Gossip is blocked while Raft works.

use std::time::{Duration, Instant};

use phalanx_tests::links::Protocol;

use super::Fault;
use crate::metrics::Metric::{CaughtUp, Elections, Failed, Lost};

/// Longer than nodes need to notice missing gossip.
const DURATION: Duration = Duration::from_secs(8);

pub(super) const FAULTS: &[Fault] = &[Fault {
    name: "gossip cut while Raft works",
    requires: &[],
    limits: &[
        (Failed, 0.0),
        (Lost, 0.0),
        (Elections, 0.0),
        (CaughtUp, 5.0),
    ],
    inject: |experiment| {
        for from in experiment.nodes.indexes() {
            for to in experiment.nodes.others(from) {
                experiment.nodes.cut_protocol(Protocol::Udp, from, to);
            }
        }
        experiment.wait(DURATION);
        experiment.wait_for_writes();
        // All nodes must get the newest config before the links are restored.
        experiment.measure_convergence(Instant::now());
        experiment.nodes.heal();
    },
}];
