//! Replaces machines, evicts a member, and recovers a lost quorum
//! (docs/design/membership.md#replacing-and-evicting,
//! docs/design/consensus.md#restores).
//!
//! With `--fault lifecycle`, empty nodes replace all nodes in `join`, a surplus member is evicted,
//! and a cluster is restored after a lost quorum. These faults have no time limits.

use std::{fs, time::Instant};

use phalanx_tests::{
    invariant::{Impairment, LossReason},
    until, until_true,
};
use serde_json::{Value, json};

use super::{Fault, Requirement, scaling::grow};
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{Failed, Lost, Settled},
    },
};

const LIMITS: &[Limit] = &[(Failed, 0.0), (Lost, 0.0)];

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "lifecycle: new machines at all addresses in join",
        requires: &[Requirement::Processes],
        limits: LIMITS,
        inject: replace_machines,
    },
    Fault {
        name: "lifecycle: an isolated member is evicted, and joins again",
        requires: &[Requirement::Processes],
        limits: LIMITS,
        inject: evict,
    },
    Fault {
        name: "lifecycle: a lost quorum is recovered",
        requires: &[Requirement::Processes],
        limits: LIMITS,
        inject: recover,
    },
];

/// Replaces all nodes in `join` by empty ones. They must join the cluster, and form no second one.
fn replace_machines(experiment: &mut Experiment) {
    let replaced = [0, 1];
    let staying = 2;
    grow(experiment, replaced.len());
    restart_with_join_secret(experiment, &replaced);

    let cluster_id = experiment.nodes.admin(staying).status()["cluster_id"].clone();
    assert!(cluster_id.is_string(), "the node is in a cluster");
    let old_ids = replaced.map(|index| experiment.nodes.admin(index).id());
    experiment.expect_elections(2);
    for index in replaced {
        experiment.begin_impairment(index, Impairment::Down);
    }
    assert_eq!(experiment.nodes.stop_all(&replaced), [0, 0]);

    for index in replaced {
        experiment.nodes.wipe(index);
    }
    let since = Instant::now();
    experiment.nodes.start_all(&replaced);
    for (index, old_id) in replaced.into_iter().zip(old_ids) {
        let status = until("the new node is in a cluster", || {
            Some(experiment.nodes.admin(index).status()).filter(|status| status["node_id"].is_u64())
        });
        assert_eq!(
            status["cluster_id"], cluster_id,
            "the new nodes have formed a second cluster"
        );
        wait_for_rejoin(experiment, index, old_id);
    }
    experiment.measure(Settled, since);
}

/// Isolates a voter, and then a surplus member. The leader must evict only the surplus member,
/// which must join again by itself.
fn evict(experiment: &mut Experiment) {
    let size = experiment.nodes.count();
    grow(experiment, 1);
    let surplus = size;
    experiment
        .nodes
        .set_variable(surplus, "PHALANX_MAY_VOTE", "off");
    for index in experiment.nodes.indexes() {
        experiment
            .nodes
            .set_variable(index, "PHALANX_CLUSTER_SIZE", &size.to_string());
        experiment
            .nodes
            .set_variable(index, "PHALANX_REMOVE_AFTER", "5s");
    }

    restart_with_join_secret(experiment, &[0, 1, 2]);
    let leader = experiment.nodes.leader();
    let voter = until("a follower has a vote", || {
        other_voters(experiment, leader).pop()
    });
    let [voter_id, surplus_id] = [voter, surplus].map(|index| experiment.nodes.admin(index).id());

    let isolated_us = experiment.recording.now_us();
    // The voter is silent for longer, so it would be evicted first if its vote did not count.
    for index in [voter, surplus] {
        experiment.nodes.isolate(index);
        experiment.begin_impairment(index, Impairment::Isolated);
        experiment.wait_for_writes();
    }

    let status = until("the leader has evicted a member", || {
        let status = experiment.nodes.admin(leader).status();
        (status["members"].as_array()?.len() == size).then_some(status)
    });
    assert!(
        role(&status, voter_id).is_some(),
        "the voter was evicted: {status}"
    );
    assert!(
        role(&status, surplus_id).is_none(),
        "the surplus member was not evicted: {status}"
    );

    experiment.end_impairments(voter);
    experiment.end_impairments(surplus);
    // The evicted node restarts itself.
    experiment.begin_impairment(surplus, Impairment::Down);

    let healed = Instant::now();
    experiment.nodes.heal();
    wait_for_rejoin(experiment, surplus, surplus_id);
    experiment
        .nodes
        .accept_loss(surplus, LossReason::Evicted, isolated_us);
    experiment.measure(Settled, healed);
    experiment.measure_convergence(healed);
}

/// Kills most voters permanently, restores the leader, and moves the remaining nodes to it. Only
/// one of the remaining nodes is down at a time. The leader has all acknowledged writes, so none
/// may be lost.
fn recover(experiment: &mut Experiment) {
    grow(experiment, 2);
    let leader = experiment.nodes.leader();
    let mut lost = until("the cluster has five voters", || {
        Some(other_voters(experiment, leader)).filter(|voters| voters.len() == 4)
    });

    // Clients write through the first nodes, so one of them stays.
    lost.remove(0);
    for index in &lost {
        experiment.begin_impairment(*index, Impairment::Down);
    }
    let lost_us = experiment.recording.now_us();
    experiment.nodes.kill(&lost);

    let mut remaining = experiment.nodes.others(leader);
    remaining.retain(|index| !lost.contains(index));
    until_true("the leader has lost its quorum", || {
        experiment.nodes.admin(leader).status()["quorum"] == false
    });
    for index in &remaining {
        experiment.begin_impairment(*index, Impairment::Isolated);
    }

    let since = Instant::now();
    experiment.expect_elections(1);
    restore(experiment, leader);
    for index in lost.into_iter().chain([leader]) {
        experiment
            .nodes
            .accept_loss(index, LossReason::Restored, lost_us);
    }
    for index in remaining {
        move_node(experiment, index, leader);
        experiment
            .nodes
            .accept_loss(index, LossReason::Restored, lost_us);
    }
    experiment.measure(Settled, since);
}

/// Restores the cluster from the data directory of this node, at the same address.
fn restore(experiment: &mut Experiment, index: usize) {
    let old_id = experiment.nodes.admin(index).id();
    experiment.begin_impairment(index, Impairment::Down);
    let node = &mut experiment.processes().nodes[index];
    node.stop();
    let old = node.data.with_extension("old");
    fs::rename(&node.data, &old).expect("move the data directory");
    let restored = node.restore(&old);
    assert!(restored.status.success(), "{restored:?}");
    node.start();
    wait_for_rejoin(experiment, index, old_id);
}

/// Runs `gwctl cluster join` on a member of the old cluster, which restarts itself.
fn move_node(experiment: &mut Experiment, index: usize, restored: usize) {
    let old_id = experiment.nodes.admin(index).id();
    let made = experiment
        .nodes
        .admin(restored)
        .must("POST", "/v1/cluster/tokens", &json!({}));
    let token = made["token"].as_str().expect("a token");
    let address = experiment.nodes.peer(restored);
    experiment.end_impairments(index);
    experiment.begin_impairment(index, Impairment::Down);

    let mut command = experiment.processes().gwctl_command();
    command.args(["cluster", "join", &address, "--token", token]);
    let joined = command
        .arg("--data")
        .arg(experiment.nodes.data(index))
        .output()
        .expect("gwctl runs");
    assert!(joined.status.success(), "{joined:?}");
    wait_for_rejoin(experiment, index, old_id);
}

/// Restarts all nodes with `bootstrap = "auto"`, and with the addresses of these nodes in `join`.
fn restart_with_join_secret(experiment: &mut Experiment, join: &[usize]) {
    let file = experiment.nodes.data(0).with_extension("secret");
    fs::write(&file, "0123456789abcdef0123456789abcdef\n").expect("write the join secret");
    let addresses: Vec<String> = join
        .iter()
        .map(|index| experiment.nodes.peer(*index))
        .collect();

    // The newest node is first, so that its settings apply before any other node stops.
    for index in experiment.nodes.indexes().into_iter().rev() {
        experiment.begin_impairment(index, Impairment::Down);
        assert_eq!(
            experiment.nodes.stop(index),
            0,
            "the node shuts down gracefully"
        );

        experiment
            .nodes
            .set_variable(index, "PHALANX_BOOTSTRAP", "auto");
        experiment
            .nodes
            .set_variable(index, "PHALANX_JOIN", &addresses.join(","));
        experiment.nodes.set_variable(
            index,
            "PHALANX_JOIN_SECRET_FILE",
            &file.display().to_string(),
        );
        experiment.restart_node(index);
    }
    experiment.wait_for_writes();
    experiment.restart_measurements();
}

/// Waits until a node is a member with a new id, and serves clients. Ends its impairments.
fn wait_for_rejoin(experiment: &mut Experiment, index: usize, old_id: u64) {
    let admin = experiment.nodes.admin(index);
    until("the node has a new id and a quorum, and is ready", || {
        let status = admin.status();
        (status["node_id"].as_u64()? > old_id && status["quorum"] == true && admin.is_ready())
            .then_some(())
    });
    experiment.wait_until_serving(index);
    experiment.end_impairments(index);
}

/// Returns the indexes of the voters besides the leader.
fn other_voters(experiment: &Experiment, leader: usize) -> Vec<usize> {
    let status = experiment.nodes.admin(leader).status();
    let mut others = experiment.nodes.others(leader);
    others.retain(|index| role(&status, experiment.nodes.admin(*index).id()) == Some("voter"));
    others
}

/// Returns the role of a member, or `None` if the status does not list it.
fn role(status: &Value, id: u64) -> Option<&str> {
    status["members"]
        .as_array()?
        .iter()
        .find(|member| member["id"] == id)?["role"]
        .as_str()
}
