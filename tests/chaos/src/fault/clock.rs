//! Wrong clocks, with libfaketime. The monotonic clock stays correct, because setting a clock does
//! not change it either.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use phalanx_tests::{gwnode, invariant::Impairment, until_true};

use super::{Fault, Requirement};
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{CaughtUp, Elections, Failed, Lost},
    },
};

/// How long the clocks stay wrong.
const DURATION: Duration = Duration::from_secs(5);
/// Interval between two jumps of a clock.
const JUMP_INTERVAL: Duration = Duration::from_millis(100);

const LIMITS: &[Limit] = &[
    (Failed, 0.0),
    (Lost, 0.0),
    (CaughtUp, 5.0),
    (Elections, 0.0),
];

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "clocks an hour ahead, of the leader, and behind, of a follower",
        requires: &[Requirement::Clocks],
        limits: LIMITS,
        inject: |experiment| {
            let [leader, follower] = make_adjustable(experiment);
            set(experiment, leader, "+3600");
            set(experiment, follower, "-3600");
            experiment.wait(DURATION);
            experiment.wait_for_writes();
            correct(experiment, [leader, follower]);
        },
    },
    Fault {
        name: "clocks that jump an hour every 100 ms",
        requires: &[Requirement::Clocks],
        limits: LIMITS,
        inject: |experiment| {
            let indexes = make_adjustable(experiment);
            let since = Instant::now();
            while since.elapsed() < DURATION {
                for index in indexes {
                    let shift = if experiment.rng.percent(50) {
                        "+3600"
                    } else {
                        "-3600"
                    };
                    set(experiment, index, shift);
                }
                experiment.wait(JUMP_INTERVAL);
            }
            correct(experiment, indexes);
        },
    },
];

/// The path of libfaketime, or `None` if neither the system nor `cargo xtask` has installed it.
pub(super) fn library() -> Option<PathBuf> {
    let multiarch = format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let mut folders = vec![Path::new("/").join(&multiarch), PathBuf::from("/usr/lib")];
    if let Some(tools) = std::env::var_os("PHALANX_TOOLS") {
        folders.push(Path::new(&tools).join("debian").join(&multiarch));
    }
    folders
        .into_iter()
        .map(|folder| folder.join("faketime/libfaketimeMT.so.1"))
        .find(|path| path.exists())
}

/// True if `gwnode` is linked statically, and so would silently ignore libfaketime.
pub(super) fn is_node_static() -> bool {
    // With this variable, the dynamic linker lists the libraries instead of running the program.
    let output = Command::new(gwnode())
        .arg("--version")
        .env("LD_TRACE_LOADED_OBJECTS", "1")
        .output()
        .expect("run gwnode");
    !String::from_utf8_lossy(&output.stdout).contains("libc.so")
}

fn clock_file(experiment: &Experiment, index: usize) -> PathBuf {
    experiment.nodes.data(index).with_extension("clock")
}

/// Sets how many seconds the clock of this node is ahead or behind, such as `+3600`.
fn set(experiment: &Experiment, index: usize, shift: &str) {
    let new = clock_file(experiment, index).with_extension("new");
    let file = clock_file(experiment, index);
    fs::write(&new, shift)
        .and_then(|()| fs::rename(new, file))
        .expect("write the clock file");
}

/// Restarts the leader and a follower with adjustable clocks. The restarts do not count as part of
/// the fault.
fn make_adjustable(experiment: &mut Experiment) -> [usize; 2] {
    let library = library().expect("libfaketime is installed");
    let indexes = [experiment.nodes.leader(), experiment.nodes.follower()];
    for index in indexes {
        set(experiment, index, "+0");
        let file = clock_file(experiment, index).display().to_string();
        let environment = [
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        experiment.begin_impairment(index, Impairment::Down);
        assert_eq!(
            experiment.nodes.stop(index),
            0,
            "the node shuts down gracefully"
        );

        for (name, value) in environment {
            experiment.nodes.set_variable(index, name, &value);
        }
        experiment.restart_node(index);
    }

    let to = serde_json::json!({"to": experiment.nodes.admin(indexes[0]).id()});
    until_true("the first of the two nodes leads again", || {
        let leader = experiment.nodes.leader();
        if leader != indexes[0] {
            // The leader refuses this until the node has caught up.
            let _ = experiment
                .nodes
                .admin(leader)
                .ask("POST", "/v1/cluster/transfer", &to);
        }
        leader == indexes[0]
    });

    experiment.wait_for_writes();
    experiment.restart_measurements();
    indexes
}

fn correct(experiment: &mut Experiment, indexes: [usize; 2]) {
    for index in indexes {
        set(experiment, index, "+0");
    }
    experiment.measure_convergence(Instant::now());
}
