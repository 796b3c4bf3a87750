//! Voters shut down or crash in a cluster that has nodes without a vote.

use std::time::Instant;

use phalanx_tests::{invariant::Impairment, until};

use super::{
    Fault,
    membership::{add, join, wait_until_settled},
};
use crate::{
    experiment::Experiment,
    metrics::Metric::{CaughtUp, Elections, Failed, Lost, Settled},
};

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "half of the nodes shut down at once, the leader among them",
        requires: &[],
        limits: &[(Failed, 0.0), (Lost, 0.0), (CaughtUp, 5.0)],
        inject: |experiment| {
            let count = experiment.nodes.count();
            // Clients write through the first nodes, so one of them stays.
            let staying = experiment.nodes.follower();
            grow(experiment, count);

            let stopping: Vec<usize> = experiment
                .nodes
                .others(staying)
                .into_iter()
                .take(count)
                .collect();

            // The leadership may first move to a node that has not announced its shutdown yet.
            experiment.expect_elections(2);
            for index in &stopping {
                experiment.begin_impairment(*index, Impairment::Down);
            }
            assert!(
                experiment
                    .nodes
                    .stop_all(&stopping)
                    .iter()
                    .all(|code| *code == 0)
            );

            experiment.wait_for_writes();
            for index in stopping {
                experiment.restart_node(index);
            }
        },
    },
    Fault {
        name: "a killed voter is replaced, then a second one is killed",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (Settled, 10.0),
            (CaughtUp, 5.0),
            (Elections, 0.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let killed = experiment.nodes.others(leader)[..2].to_vec();
            grow(experiment, 1);
            let first = experiment.nodes.admin(killed[0]).id();
            experiment.begin_impairment(killed[0], Impairment::Down);
            experiment.nodes.kill(&killed[..1]);

            let since = Instant::now();
            until("the killed node has lost its vote", || {
                let status = experiment.nodes.admin(leader).status();
                let member = status["members"]
                    .as_array()?
                    .iter()
                    .find(|member| member["id"] == first)?;
                (member["role"] == "non-voter").then_some(())
            });

            experiment.measure(Settled, since);
            experiment.begin_impairment(killed[1], Impairment::Down);
            experiment.nodes.kill(&killed[1..]);
            experiment.wait_for_writes();
            for index in killed {
                experiment.restart_node(index);
            }
        },
    },
];

/// Adds this many nodes, and waits until they have their roles.
pub(super) fn grow(experiment: &mut Experiment, count: usize) {
    for _ in 0..count {
        let index = add(experiment);
        let id = join(experiment, index, 0);
        let since = Instant::now();
        wait_until_settled(experiment, &[0], id, since);
    }
}
