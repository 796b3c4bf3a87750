//! Long and thin links.

use std::time::Instant;

use phalanx_tests::{
    links::{NetworkQuality, Protocol},
    until_true,
};
use serde_json::{Map, Value, json};

use super::{Fault, Requirement};
use crate::{
    experiment::Experiment,
    metrics::Metric::{CaughtUp, Elections, Failed, Lost},
};

/// The large change has this many routes, each with a body of [`BODY_BYTES`].
const ROUTES: usize = 100;
const BODY_BYTES: usize = 20_000;
/// 0.8 Mbit/s. The large change needs 20 s.
const THIN_BYTES_PER_S: u64 = 100_000;

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "a round trip of 600 ms",
        requires: &[Requirement::Relays],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (Elections, 0.0),
            (CaughtUp, 5.0),
        ],
        inject: |experiment| {
            experiment.links().set_quality(&NetworkQuality {
                loss_percent: 0,
                delay_ms: 300..301,
            });
            experiment.wait_for_writes();
            until_true("the status shows the round trip", || {
                let is_far = |member: &Value| member["round_trip_ms"].as_u64() >= Some(600);
                any_member(experiment, 0, is_far)
            });
            experiment.nodes.heal();
            experiment.measure_convergence(Instant::now());
        },
    },
    Fault {
        name: "a large change for a follower behind a thin link",
        requires: &[Requirement::Relays],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (Elections, 0.0),
            (CaughtUp, 30.0),
        ],
        inject: thin_link,
    },
];

/// Returns true if the status of this node shows a member with this property.
fn any_member(
    experiment: &Experiment,
    index: usize,
    has_property: impl Fn(&Value) -> bool,
) -> bool {
    let status = experiment.nodes.admin(index).status();
    status["members"]
        .as_array()
        .is_some_and(|members| members.iter().any(has_property))
}

fn thin_link(experiment: &mut Experiment) {
    let leader = experiment.nodes.leader();
    let far = experiment.nodes.others(leader)[0];
    let quality = NetworkQuality {
        loss_percent: 0,
        delay_ms: 20..21,
    };
    for other in experiment.nodes.others(far) {
        for (from, to) in [(other, far), (far, other)] {
            experiment.links().set_bandwidth(from, to, THIN_BYTES_PER_S);
            experiment
                .links()
                .set_link_quality(Protocol::Tcp, from, to, &quality);
        }
    }

    // The observers read all routes many times, so the admin API is busy too.
    let route = |number: usize| {
        let respond = json!({"status": 200, "body": "x".repeat(BODY_BYTES)});
        let spec =
            json!({"match": [{"path": {"exact": format!("/large/{number}")}}], "respond": respond});
        (format!("large-{number}"), spec)
    };
    let document =
        json!({"version": 1, "routes": (0..ROUTES).map(route).collect::<Map<String, Value>>()});
    let since = Instant::now();
    experiment.recording.record_write(|| {
        let body = json!({"document": document.to_string()});
        let applied = experiment
            .nodes
            .admin(leader)
            .must("POST", "/v1/apply", &body);
        applied["revision"]
            .as_u64()
            .expect("a change has a revision")
    });

    until_true("the status shows the progress", || {
        let is_receiving = |member: &Value| member["transfer"]["done_bytes"].as_u64() > Some(0);
        any_member(experiment, leader, is_receiving)
    });
    experiment.measure_catch_up(far, since);
    experiment.nodes.heal();
}
