//! Shutdowns, many keys and new secrets, none of which may lose a count.

use std::time::{Duration, Instant};

use phalanx_tests::{Admin, invariant::Impairment, until_true};
use serde_json::Value;

use super::{Fault, Requirement};
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{Failed, Lost, Settled},
    },
    quotas::{TENANT_QUOTA, TENANT_RATE_LIMIT},
};

const LIMITS: &[Limit] = &[(Failed, 0.0), (Lost, 0.0)];

/// The number of keys for the slow link, unless `$PHALANX_KEYS` is set.
const DEFAULT_KEYS: usize = 20_000;
/// 10 Mbit/s, for TCP and UDP together.
const SLOW_BYTES_PER_S: u64 = 1_250_000;
/// How long the traffic between nodes is measured.
const MEASURED: Duration = Duration::from_secs(5);

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "counts: 40,000 keys, then SIGTERM of their node",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            let index = experiment.nodes.follower();
            let member = experiment.nodes.member(index);
            experiment
                .quotas
                .send_new_keys(&member, TENANT_QUOTA, 40_000);
            stop(experiment, &[index]);
            experiment.restart_node(index);
        },
    },
    Fault {
        name: "counts: SIGTERM of all nodes at once",
        requires: &[],
        limits: LIMITS,
        inject: stop_all,
    },
    Fault {
        name: "counts: SIGTERM of an isolated node",
        requires: &[],
        limits: LIMITS,
        inject: stop_isolated,
    },
    Fault {
        name: "counts: a node with many keys restarts behind a slow link",
        requires: &[Requirement::Relays],
        limits: &[(Failed, 0.0), (Lost, 0.0), (Settled, 60.0)],
        inject: restart_behind_slow_link,
    },
    Fault {
        name: "counts: rotate-secrets",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            experiment.wait_for_saved_counts();
            // The admin sockets need no certificate, so they keep working with the new CA.
            let admin = experiment.nodes.admin(0);
            admin.must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
            experiment.measure_convergence(Instant::now());
            experiment.wait_for_saved_counts();
        },
    },
];

fn stop(experiment: &mut Experiment, indexes: &[usize]) {
    for index in indexes {
        experiment.begin_impairment(*index, Impairment::Down);
    }
    let exit_codes = experiment.nodes.stop_all(indexes);
    assert!(
        exit_codes.iter().all(|code| *code == 0),
        "the nodes shut down gracefully: {exit_codes:?}"
    );
}

fn stop_all(experiment: &mut Experiment) {
    experiment.wait_for_saved_counts();
    experiment.expect_elections(1);
    let indexes = experiment.nodes.indexes();
    stop(experiment, &indexes);

    experiment.nodes.start_all(&indexes);
    let started = Instant::now();
    for index in indexes {
        experiment.wait_until_serving(index);
        experiment.end_impairments(index);
    }
    experiment.measure_convergence(started);
}

fn stop_isolated(experiment: &mut Experiment) {
    let index = experiment.nodes.follower();
    experiment.nodes.isolate(index);
    experiment.begin_impairment(index, Impairment::Isolated);
    until_true("the node notices that it has no quorum", || {
        experiment.nodes.admin(index).status()["quorum"] == false
    });
    experiment.wait_for_saved_counts();

    experiment.end_impairments(index);
    stop(experiment, &[index]);
    experiment.nodes.heal();
    experiment.restart_node(index);
}

/// The restarted node must get all keys, and then the repair must end.
fn restart_behind_slow_link(experiment: &mut Experiment) {
    let keys: usize = std::env::var("PHALANX_KEYS").map_or(DEFAULT_KEYS, |text| {
        text.parse().expect("$PHALANX_KEYS is a number")
    });
    let far = experiment.nodes.count() - 1;
    let normal_bytes = measure_sent_bytes(experiment);
    let first = experiment.nodes.member(0);
    experiment
        .quotas
        .send_new_keys(&first, TENANT_RATE_LIMIT, keys);

    for other in experiment.nodes.others(far) {
        experiment
            .links()
            .set_bandwidth(other, far, SLOW_BYTES_PER_S);
    }
    let is_leader = experiment.nodes.leader() == far;
    experiment.expect_elections(u64::from(is_leader));
    stop(experiment, &[far]);
    experiment.restart_node(far);

    let since = experiment.nodes.started_at(far);
    until_true("the restarted node knows all keys", || {
        // With `policy`, the node would fetch the names of all keys over the slow link.
        let admin = experiment.nodes.admin(far);
        let answer = admin.ask("GET", "/v1/limits?limit=1", &Value::Null);
        answer.is_ok_and(|answer| answer.json()["keys"].as_u64() >= Some(keys as u64))
    });
    until_true("the nodes send at most twice as much as before", || {
        let bytes = measure_sent_bytes(experiment);
        println!("  the nodes sent {bytes} bytes in {MEASURED:?}, and {normal_bytes} before");
        bytes <= 2.0 * normal_bytes
    });
    experiment.measure(Settled, since);
    experiment.nodes.heal();
}

/// Returns the bytes of counters that all nodes send during [`MEASURED`].
fn measure_sent_bytes(experiment: &Experiment) -> f64 {
    let members = experiment.nodes.members();
    let total = || -> f64 { members.iter().map(|member| sent_bytes(&member.admin)).sum() };
    let before = total();
    experiment.wait(MEASURED);
    total() - before
}

fn sent_bytes(admin: &Admin) -> f64 {
    let answer = admin
        .ask("GET", "/metrics", &Value::Null)
        .expect("the node responds");
    let text = String::from_utf8_lossy(&answer.body);
    text.lines()
        .find_map(|line| line.strip_prefix("phalanx_rate_limit_sent_bytes_total "))
        .and_then(|number| number.parse().ok())
        .expect("the node has the metric")
}
