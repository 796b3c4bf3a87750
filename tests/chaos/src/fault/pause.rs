//! The leader is paused, and continues as if nothing had happened.

use std::time::{Duration, Instant};

use phalanx_tests::{invariant::Impairment, until_true};

use super::Fault;
use crate::metrics::Metric::{Failed, Lost, NewLeader, SteppedDown};

/// How long the leader is paused.
const PAUSE: Duration = Duration::from_secs(10);

pub(super) const FAULTS: &[Fault] = &[Fault {
    name: "SIGSTOP of the leader for 10 s",
    requires: &[],
    limits: &[
        (Failed, 0.0),
        (SteppedDown, 1.0),
        (NewLeader, 5.0),
        (Lost, 0.0),
    ],
    inject: |experiment| {
        let leader = experiment.nodes.leader();
        let others = experiment.nodes.others(leader);
        experiment.expect_elections(1);
        experiment.begin_impairment(leader, Impairment::Down);

        let held = Instant::now();
        experiment.nodes.pause(leader);
        experiment.measure_election(&others, held);
        experiment.observe_floating_ips();
        experiment.wait(PAUSE.saturating_sub(held.elapsed()));

        let resumed = Instant::now();
        experiment.nodes.resume(leader);
        until_true("the node is no longer the leader", || {
            let status = experiment.nodes.admin(leader).status();
            status.is_object() && status["leader"] != status["node_id"]
        });
        experiment.measure(SteppedDown, resumed);
        experiment.wait_until_serving(leader);
        experiment.end_impairments(leader);
        experiment.measure_catch_up(leader, resumed);
    },
}];
