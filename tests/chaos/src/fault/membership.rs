//! Adds and removes nodes during other faults.

use std::time::{Duration, Instant};

use phalanx_tests::{
    invariant::{Impairment, RepeatedRequest},
    until, until_true,
};
use serde_json::{Value, json};

use super::Fault;
use crate::{
    experiment::Experiment,
    metrics::Metric::{CaughtUp, Elections, Failed, Lost, NewLeader, Settled},
};

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "a node joins during a partition",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (Settled, 10.0),
            (CaughtUp, 5.0),
            (Elections, 1.0),
        ],
        inject: |experiment| {
            let follower = experiment.nodes.follower();
            experiment.nodes.isolate(follower);
            experiment.begin_impairment(follower, Impairment::Isolated);
            let index = add(experiment);

            // The isolated follower can't reach the new node either.
            experiment.nodes.cut(follower, index);
            experiment.nodes.cut(index, follower);
            let via = experiment.nodes.others(follower)[0];
            let since = Instant::now();
            let id = join(experiment, index, via);
            wait_until_settled(experiment, &[via], id, since);
            experiment.end_impairments(follower);

            let healed = Instant::now();
            experiment.nodes.heal();
            experiment.measure_convergence(healed);
        },
    },
    Fault {
        name: "the leader is killed while a vote is given",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (Settled, 10.0),
            (NewLeader, 5.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let others = experiment.nodes.others(leader);
            experiment.expect_elections(1);
            let index = add(experiment);
            let id = join(experiment, index, others[0]);

            // It becomes a voter after about 200 ms as a learner.
            let moment = experiment.rng.ms(0..500);
            experiment.wait(moment);
            experiment.begin_impairment(leader, Impairment::Down);
            experiment.nodes.kill(&[leader]);

            let killed = Instant::now();
            // The new node may be a voter by now, and become the leader.
            experiment.measure_election(&[others.clone(), vec![index]].concat(), killed);
            wait_until_settled(experiment, &others, id, killed);
            experiment.restart_node(leader);
        },
    },
    Fault {
        name: "3 → 5 → 3, the leader among the removed",
        requires: &[],
        limits: &[(Failed, 0.0), (Lost, 0.0)],
        inject: |experiment| {
            for _ in 0..2 {
                let index = add(experiment);
                let id = join(experiment, index, 0);
                let since = Instant::now();
                wait_until_settled(experiment, &[0], id, since);
            }
            for _ in 0..2 {
                let leader = experiment.nodes.leader();
                experiment.expect_elections(1);
                remove(experiment, leader);
            }
            experiment.wait_for_writes();
        },
    },
    Fault {
        name: "wiped disk, same address",
        requires: &[],
        limits: &[
            (Failed, 0.0),
            (Lost, 0.0),
            (CaughtUp, 5.0),
            (Elections, 0.0),
        ],
        inject: |experiment| {
            let leader = experiment.nodes.leader();
            let wiped = experiment.nodes.others(leader)[0];
            let old = experiment.nodes.admin(wiped).id();
            experiment.begin_impairment(wiped, Impairment::Down);
            experiment.nodes.kill(&[wiped]);
            experiment.nodes.wipe(wiped);
            experiment.nodes.start(wiped);

            let body = join_request(experiment, leader);
            let refused = experiment
                .nodes
                .admin(wiped)
                .ask("POST", "/v1/cluster/join", &body);
            assert_eq!(
                refused.expect("the node responds").status,
                409,
                "the old member still has this address"
            );

            let target = format!("/v1/cluster/members/{old}");
            request_twice(experiment, leader, "DELETE", &target, &Value::Null);
            let since = Instant::now();
            let id =
                request_twice(experiment, wiped, "POST", "/v1/cluster/join", &body).expect("an id");
            assert!(id > old, "the id {id} is not higher than {old}");

            wait_until_settled(experiment, &[leader], id, since);
            experiment.wait_until_serving(wiped);
            experiment.end_impairments(wiped);
            experiment.measure_catch_up(wiped, since);
        },
    },
];

/// Starts a new node without a cluster, and returns its index.
pub(super) fn add(experiment: &mut Experiment) -> usize {
    experiment.nodes.add()
}

/// Returns the body of a request to join through this node.
fn join_request(experiment: &Experiment, via: usize) -> Value {
    let made = experiment
        .nodes
        .admin(via)
        .must("POST", "/v1/cluster/tokens", &json!({}));
    json!({"address": experiment.nodes.peer(via), "token": made["token"]})
}

/// Lets a node join through another one. Sends the request twice, and returns the id of the node.
pub(super) fn join(experiment: &mut Experiment, index: usize, via: usize) -> u64 {
    let body = join_request(experiment, via);
    let id = request_twice(experiment, index, "POST", "/v1/cluster/join", &body).expect("an id");
    until("the new node serves clients", || {
        let was_ready = experiment.nodes.admin(index).is_ready();
        let answer =
            phalanx_tests::http::get(experiment.nodes.member(index).proxy, "/load", &[]).ok()?;
        assert!(
            !was_ready || answer.status != 404,
            "the new node is ready before it has the config"
        );
        (answer.status == 200).then_some(())
    });
    experiment.add_member(index);
    id
}

/// Sends the same request to a node twice, and returns the node id in the first response.
fn request_twice(
    experiment: &mut Experiment,
    index: usize,
    method: &str,
    target: &str,
    body: &Value,
) -> Option<u64> {
    let admin = experiment
        .nodes
        .admin(index)
        .within(Duration::from_secs(30));
    let send = || {
        let answer = until("the node responds", || admin.ask(method, target, body).ok());
        (answer.status, answer.json()["node_id"].as_u64())
    };
    let first = send();
    let second = send();
    experiment.repeated_requests.push(RepeatedRequest {
        what: format!("{method} {target}"),
        first,
        second,
    });
    first.1
}

/// Waits until these nodes no longer see the member with this id as a learner, and measures the
/// time since `since`.
pub(super) fn wait_until_settled(
    experiment: &mut Experiment,
    indexes: &[usize],
    id: u64,
    since: Instant,
) {
    until("the new member has its role", || {
        let settled = |index: &usize| {
            let status = experiment.nodes.admin(*index).status();
            let member = status["members"]
                .as_array()?
                .iter()
                .find(|member| member["id"] == id)
                .cloned();
            member
                .is_none_or(|member| member["role"] != "learner")
                .then_some(())
        };
        indexes
            .iter()
            .all(|index| settled(index).is_some())
            .then_some(())
    });
    experiment.measure(Settled, since);
}

/// Removes a node from the cluster, through another node.
fn remove(experiment: &mut Experiment, index: usize) {
    let id = experiment.nodes.admin(index).id();
    let indexes: Vec<usize> = experiment.nodes.others(index);
    let is_member = |other: &usize| {
        let status = experiment.nodes.admin(*other).status();
        status["removed"] != true && status["quorum"] == true
    };
    let remaining = indexes
        .into_iter()
        .find(is_member)
        .expect("another node is in the cluster");
    request_twice(
        experiment,
        remaining,
        "DELETE",
        &format!("/v1/cluster/members/{id}"),
        &Value::Null,
    );
    until("the node is removed, and another one is the leader", || {
        let status = experiment.nodes.admin(remaining).status();
        let is_removed = status["members"]
            .as_array()?
            .iter()
            .all(|member| member["id"] != id);
        (is_removed && status["leader"].is_u64() && status["leader"] != id).then_some(())
    });

    let removed = experiment.nodes.admin(index).clone();
    until_true("the node knows that it was removed", || {
        removed.status()["removed"] == true || removed.status().is_null()
    });
}
