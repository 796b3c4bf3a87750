//! Restarts and upgrades one node after another.

use phalanx_tests::{Load, invariant::Impairment, until_true};

use super::{Fault, Requirement};
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{CaughtUp, Failed, Lost},
    },
};

const LIMITS: &[Limit] = &[(Failed, 0.0), (Lost, 0.0), (CaughtUp, 5.0)];

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "rolling restart",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| roll(experiment, &[None]),
    },
    Fault {
        name: "rolling upgrade N−1 → N → N−1 → N",
        requires: &[Requirement::BuildBefore],
        limits: LIMITS,
        inject: |experiment| {
            let before = experiment.nodes.build(0);
            let now = experiment.platform.build();
            roll(experiment, &[Some(now.clone()), Some(before), Some(now)]);
        },
    },
];

/// Restarts each node under load through a load balancer, once for each of these builds.
fn roll(experiment: &mut Experiment, builds: &[Option<String>]) {
    let load = Load::start_balanced(&experiment.nodes.members(), 6, 600, "/load");
    for build in builds {
        for index in experiment.nodes.indexes() {
            experiment.expect_elections(u64::from(experiment.nodes.leader() == index));
            experiment.begin_impairment(index, Impairment::Down);
            assert_eq!(
                experiment.nodes.stop(index),
                0,
                "the node shuts down gracefully"
            );

            load.wait_for_requests(100);
            experiment.observe_floating_ips();
            if let Some(build) = build {
                experiment.nodes.set_build(index, build);
            }
            experiment.restart_node(index);
            until_true("the node is ready", || {
                experiment.nodes.admin(index).is_ready()
            });
            load.wait_for_requests(100);
        }
    }
    let (_, failures) = load.stop();
    experiment.add_failures(failures.iter());
}
