//! A power failure of all nodes.

use phalanx_tests::invariant::Impairment;

use super::{Fault, Requirement};
use crate::{
    disk::Loss,
    metrics::Metric::{Failed, Lost, Proxying},
};

pub(super) const FAULTS: &[Fault] = &[Fault {
    name: "power loss of every node, unsynced data dropped",
    requires: &[Requirement::Disks],
    limits: &[(Failed, 0.0), (Lost, 0.0), (Proxying, 10.0)],
    inject: |experiment| {
        experiment.wait_for_saved_counts();
        experiment.expect_elections(1);
        let indexes = experiment.nodes.indexes();
        for index in &indexes {
            experiment.begin_impairment(*index, Impairment::Down);
        }
        experiment.lose_power(Loss::All);
        experiment.nodes.start_all(&indexes);

        // Measured from the start of each process, because docker starts one after another.
        let mut last = None;
        for index in indexes {
            let began = experiment.nodes.started_at(index);
            experiment.wait_until_serving(index);
            experiment.end_impairments(index);
            experiment.measure(Proxying, began);
            last = last.max(Some(began));
        }
        experiment.measure_convergence(last.expect("there are nodes"));
    },
}];
