//! Network partitions.

use std::time::{Duration, Instant};

use phalanx_tests::{invariant::Impairment, until_true};

use super::Fault;
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{CaughtUp, Elections, Failed, Lost},
    },
};

const LIMITS: &[Limit] = &[
    (Failed, 0.0),
    (Lost, 0.0),
    (CaughtUp, 5.0),
    (Elections, 1.0),
];

/// How long the partition lasts after it was detected.
const DURATION: Duration = Duration::from_secs(5);

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "partition: a follower alone",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            let follower = experiment.nodes.follower();
            isolate(experiment, follower);
        },
    },
    Fault {
        name: "partition: the leader alone",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            experiment.expect_elections(1);
            let leader = experiment.nodes.leader();
            isolate(experiment, leader);
        },
    },
    Fault {
        name: "partition: the leader is heard, and hears nobody",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            experiment.expect_elections(1);
            let leader = experiment.nodes.leader();
            let others = experiment.nodes.others(leader);
            for other in &others {
                experiment.nodes.cut(*other, leader);
            }
            experiment.nodes.leader_among(&others);
            heal(experiment);
        },
    },
    Fault {
        name: "partition: a bridge between the leader and a follower",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let follower = experiment.nodes.others(leader)[0];
            experiment.nodes.cut(leader, follower);
            experiment.nodes.cut(follower, leader);
            heal(experiment);
        },
    },
];

/// Isolates a node from all others.
fn isolate(experiment: &mut Experiment, index: usize) {
    let others = experiment.nodes.others(index);
    experiment.nodes.isolate(index);
    experiment.begin_impairment(index, Impairment::Isolated);
    experiment.nodes.leader_among(&others);
    let admin = experiment.nodes.admin(index).clone();
    until_true("the node notices that it has no quorum", || {
        admin.status()["quorum"] == false
    });
    let refused = admin.put_route("apart", "1s");
    assert_eq!(refused.status, 503, "{}", refused.json());
    heal(experiment);
    experiment.end_impairments(index);
}

fn heal(experiment: &mut Experiment) {
    experiment.wait_for_writes();
    experiment.wait(DURATION);
    // The impairments end before the first message can pass.
    for index in experiment.nodes.indexes() {
        experiment.end_impairments(index);
    }
    let healed = Instant::now();
    experiment.nodes.heal();
    experiment.measure_convergence(healed);
}
