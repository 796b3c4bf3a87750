//! Killed nodes.

use std::time::Instant;

use phalanx_tests::invariant::Impairment;

use super::Fault;
use crate::{
    experiment::Experiment,
    metrics::Metric::{CaughtUp, Elections, Failed, Lost, NewLeader},
};

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "kill -9 of a follower",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (CaughtUp, 5.0),
            (Lost, 0.0),
            (Elections, 0.0),
        ],
        inject: |experiment| {
            experiment.wait_for_saved_counts();
            let follower = experiment.nodes.follower();
            kill(experiment, follower);
            experiment.wait_for_writes();
            experiment.restart_node(follower);
        },
    },
    Fault {
        name: "kill -9 of the leader",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (NewLeader, 5.0),
            (CaughtUp, 5.0),
            (Lost, 0.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let others = experiment.nodes.others(leader);
            experiment.expect_elections(1);
            kill(experiment, leader);
            experiment.measure_election(&others, Instant::now());
            experiment.wait_for_writes();
            experiment.restart_node(leader);
        },
    },
];

fn kill(experiment: &mut Experiment, index: usize) {
    experiment.begin_impairment(index, Impairment::Down);
    experiment.nodes.kill(&[index]);
}
