//! A target of an upstream refuses connections, hangs or resets them.

use std::time::{Duration, Instant};

use phalanx_tests::{Load, http, until};

use super::Fault;
use crate::{
    experiment::{BREAKABLE, Experiment},
    metrics::{
        Limit,
        Metric::{Ejected, Elections, Failed, Lost, Repeated},
    },
    target::TargetMode,
};

const LIMITS: &[Limit] = &[
    (Failed, 0.0),
    (Lost, 0.0),
    (Elections, 0.0),
    (Ejected, 2.0),
    (Repeated, 0.0),
];
/// The target counts as ejected if it receives no requests for this long. Ejections last 10 s.
const QUIET: Duration = Duration::from_secs(2);
/// Number of requests that must not be retried.
const POSTS: usize = 60;

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "a target refuses",
        requires: &[],
        limits: LIMITS,
        inject: |s| break_target(s, TargetMode::Refuses),
    },
    Fault {
        name: "a target hangs",
        requires: &[],
        limits: LIMITS,
        inject: |s| break_target(s, TargetMode::Hangs),
    },
    Fault {
        name: "a target resets",
        requires: &[],
        limits: LIMITS,
        inject: |s| break_target(s, TargetMode::Resets),
    },
];

fn break_target(experiment: &mut Experiment, mode: TargetMode) {
    let load = Load::start(&experiment.nodes.proxies(), 4, 600, BREAKABLE);
    load.wait_for_requests(300);
    let broken = Instant::now();
    experiment.targets.set_mode(1, mode);

    // While the target is being detected as broken, every node receives requests that must not be
    // retried.
    for number in 0..POSTS {
        let proxy = experiment
            .nodes
            .member(number % experiment.nodes.count())
            .proxy;
        // These requests may fail, and the client then gets an error.
        let _ = http::connect(proxy).and_then(|mut stream| {
            http::exchange(
                &mut stream,
                "POST",
                &format!("{BREAKABLE}/{number}"),
                &[],
                b"once",
            )
        });
    }

    let last = until("the target is ejected", || {
        let last = experiment.targets.last_broken_request();
        last.is_none_or(|last| last.elapsed() > QUIET)
            .then_some(last)
    });
    let last = last.map_or(Duration::ZERO, |last| {
        last.saturating_duration_since(broken)
    });
    experiment.metrics.add(Ejected, last.as_secs_f64());
    experiment
        .metrics
        .add(Repeated, experiment.targets.repeated().into());
    experiment.targets.set_mode(1, TargetMode::Serves);

    let (_, failures) = load.stop();
    // Requests to a hanging target fail with 504, and are not retried.
    experiment.add_failures(
        failures
            .iter()
            .filter(|why| mode != TargetMode::Hangs || *why != "status 504"),
    );
}
