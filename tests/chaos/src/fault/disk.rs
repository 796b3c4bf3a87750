//! Disks that are full or slow, or hang.

use std::time::{Duration, Instant};

use phalanx_tests::{invariant::Impairment, until, until_true};

use super::{Fault, Requirement};
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{CaughtUp, Elections, Failed, Lost, NewLeader, Slowdown},
    },
};

/// How long latencies are measured, before and during slow syncs.
const MEASURED: Duration = Duration::from_secs(5);
const SLOW: &[Limit] = &[
    (Failed, 0.0),
    (Lost, 0.0),
    (Elections, 0.0),
    (Slowdown, 2.0),
];

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "disk full, of a follower",
        requires: &[Requirement::Disks],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (CaughtUp, 5.0),
            (Elections, 0.0),
        ],
        inject: |experiment| {
            let follower = experiment.nodes.follower();
            fill(experiment, follower);
            free(experiment, follower);
        },
    },
    Fault {
        name: "disk full, of the leader",
        requires: &[Requirement::Disks],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (CaughtUp, 5.0),
            (NewLeader, 10.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let others = experiment.nodes.others(leader);
            let full = Instant::now();
            experiment.expect_elections(1);
            fill(experiment, leader);
            experiment.measure_election(&others, full);
            free(experiment, leader);
        },
    },
    Fault {
        name: "syncs hang, on a follower",
        requires: &[Requirement::Disks],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (CaughtUp, 5.0),
            (Elections, 0.0),
        ],
        inject: |experiment| {
            let follower = experiment.nodes.follower();
            hang(experiment, follower);
            release(experiment, follower);
        },
    },
    Fault {
        name: "syncs hang, on the leader",
        requires: &[Requirement::Disks],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (CaughtUp, 5.0),
            (NewLeader, 5.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let others = experiment.nodes.others(leader);
            let hung = Instant::now();
            experiment.expect_elections(1);
            hang(experiment, leader);
            experiment.measure_election(&others, hung);
            release(experiment, leader);
        },
    },
    Fault {
        name: "syncs take 100 ms",
        requires: &[Requirement::Disks],
        limits: SLOW,
        inject: |experiment| slow(experiment, 100),
    },
    Fault {
        name: "syncs take 500 ms",
        requires: &[Requirement::Disks],
        limits: SLOW,
        inject: |experiment| slow(experiment, 500),
    },
    Fault {
        name: "syncs take 2,000 ms",
        requires: &[Requirement::Disks],
        limits: SLOW,
        inject: |experiment| slow(experiment, 2_000),
    },
];

fn fill(experiment: &mut Experiment, index: usize) {
    experiment.begin_impairment(index, Impairment::DiskFull);
    experiment.disks().get(index).set_room(Some(0));
    until_true("a write has failed", || {
        experiment.disks().get(index).counters().full > 0
    });
}

/// Frees space. The node then exits, and must be restarted, as a supervisor would do.
fn free(experiment: &mut Experiment, index: usize) {
    experiment.wait_for_writes();
    experiment.end_impairments(index);
    experiment.begin_impairment(index, Impairment::Down);
    experiment.disks().get(index).set_room(None);
    let exit_code = experiment.nodes.wait_for_exit(index);
    assert_ne!(
        exit_code, 0,
        "a node whose disk was full exits with an error"
    );
    experiment.restart_node(index);
}

fn hang(experiment: &mut Experiment, index: usize) {
    experiment.begin_impairment(index, Impairment::DiskHangs);
    experiment
        .disks()
        .get(index)
        .set_fsync_delay(Duration::from_secs(3_600));
}

/// Waits until the others have gone on and the node is known to be faulty. Then ends the hang.
fn release(experiment: &mut Experiment, index: usize) {
    experiment.wait_for_writes();
    let id = experiment.nodes.admin(index).id();
    let other = experiment.nodes.others(index)[0];
    until("the node is faulty and not ready", || {
        let status = experiment.nodes.admin(other).status();
        let member = status["members"]
            .as_array()?
            .iter()
            .find(|member| member["id"] == id)?;
        (member["health"] == "faulty" && !experiment.nodes.admin(index).is_ready()).then_some(())
    });

    let released = Instant::now();
    experiment
        .disks()
        .get(index)
        .set_fsync_delay(Duration::ZERO);
    experiment.measure_catch_up(index, released);
    until_true("the node is ready", || {
        experiment.nodes.admin(index).is_ready()
    });
    experiment.end_impairments(index);
}

fn slow(experiment: &mut Experiment, ms: u64) {
    let delay = |experiment: &Experiment, ms| {
        for disk in experiment.disks().iter() {
            disk.set_fsync_delay(Duration::from_millis(ms));
        }
    };
    let median = |experiment: &Experiment| {
        let from_us = experiment.recording.now_us();
        experiment.wait(MEASURED);
        let median = experiment
            .traffic
            .median_us(from_us, experiment.recording.now_us())
            .expect("requests are served");
        u32::try_from(median).map_or(f64::INFINITY, f64::from)
    };
    let normal = median(experiment);
    delay(experiment, ms);

    let slowdown = median(experiment) / normal;
    experiment.metrics.add(Slowdown, slowdown);
    experiment.wait(MEASURED);
    delay(experiment, 0);
    experiment.wait_for_writes();
}
