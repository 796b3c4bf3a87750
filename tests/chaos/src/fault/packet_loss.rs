//! Delayed and lost packets.

use std::time::{Duration, Instant};

use phalanx_tests::links::NetworkQuality;

use super::{Fault, Requirement};
use crate::metrics::Metric::{CaughtUp, Failed, Lost};

/// How long the links stay bad. Few writes succeed meanwhile.
const DURATION: Duration = Duration::from_secs(20);

pub(super) const FAULTS: &[Fault] = &[Fault {
    name: "30 % loss, 100 ± 50 ms delay",
    requires: &[Requirement::Relays],
    limits: &[(Failed, 0.0), (Lost, 0.0), (CaughtUp, 5.0)],
    inject: |experiment| {
        experiment.links().set_quality(&NetworkQuality {
            loss_percent: 30,
            delay_ms: 50..150,
        });
        experiment.wait(DURATION);
        experiment.observe_floating_ips();
        experiment.nodes.heal();
        experiment.measure_convergence(Instant::now());
    },
}];
