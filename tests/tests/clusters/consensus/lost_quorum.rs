//! Follows the recipe for a lost quorum (docs/recipes/recovery.md).

use std::fs;

use phalanx_tests::{Cluster, Load, Origin, http, until, until_true};
use serde_json::{Value, json};

/// Runs `step` while clients use these nodes. No request may fail.
fn under_load(cluster: &mut Cluster, serving: &[usize], step: impl FnOnce(&mut Cluster)) {
    let load = Load::start(&cluster.proxies(serving), 1, 100, "/");
    load.wait_for_requests(5);
    step(cluster);
    load.wait_for_requests(5);
    load.stop_without_failure();
}

/// Restores the cluster from the data directory of this stopped node, at the same address.
fn restore(cluster: &mut Cluster, index: usize) {
    let node = &mut cluster.nodes[index];
    let old = node.data.with_extension("old");
    fs::rename(&node.data, &old).unwrap();
    let restored = node.restore(&old);
    assert!(restored.status.success(), "{restored:?}");
    node.start();
    until_true("the restored node is the leader", || node.admin.is_ready());
    let socket = node.admin.socket().display().to_string();
    cluster.gwctl(&["--socket", &socket, "cluster", "rotate-secrets"]);
}

/// Returns a new join token of this node's cluster, and the address of the node.
fn invite(cluster: &Cluster, index: usize) -> (String, String) {
    let made = cluster
        .admin(index)
        .must("POST", "/v1/cluster/tokens", &json!({}));
    (
        made["token"].as_str().unwrap().to_owned(),
        cluster.nodes[index].peer.to_string(),
    )
}

/// Runs `gwctl cluster join` on a node, which restarts itself.
fn move_node(cluster: &mut Cluster, index: usize, restored: usize) {
    let (token, address) = invite(cluster, restored);
    let mut command = cluster.gwctl_command();
    command.args(["cluster", "join", &address, "--token", &token]);
    let joined = command
        .arg("--data")
        .arg(&cluster.nodes[index].data)
        .output()
        .unwrap();
    assert!(joined.status.success(), "{joined:?}");
    until("the node serves again", || {
        let status = http::get(cluster.nodes[index].proxy, "/", &[]).ok()?.status;
        (status == 200 && cluster.admin(index).is_ready()).then_some(())
    });
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn a_lost_quorum_is_recovered_while_the_other_nodes_serve() {
    let mut cluster = Cluster::form(5);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let status = cluster.admin(0).status();
    let voters: Vec<usize> = (0..5)
        .filter(|at| status["members"][*at]["role"] != "non-voter")
        .collect();
    let lost = &voters[..=voters.len() / 2];
    let first = voters[voters.len() - 1];
    let others: Vec<usize> = (0..5)
        .filter(|at| !lost.contains(at) && *at != first)
        .collect();
    for index in lost {
        cluster.nodes[*index].kill();
    }
    until_true("the doctor names the recipe and the newest node", || {
        let report = cluster
            .admin(first)
            .must("GET", "/v1/problems", &Value::Null)
            .to_string();
        let has_advice = report.contains("recovery.md") && report.contains("has the newest config");
        has_advice && !report.contains("cluster remove")
    });

    under_load(&mut cluster, &others, |cluster| {
        cluster.nodes[first].stop();
        restore(cluster, first);
    });
    for index in &others {
        let serving: Vec<usize> = others
            .iter()
            .copied()
            .filter(|at| at != index)
            .chain([first])
            .collect();
        let old_data = cluster.nodes[*index]
            .data
            .join(format!("removed-{}", cluster.admin(*index).id()));
        under_load(&mut cluster, &serving, |cluster| {
            move_node(cluster, *index, first)
        });
        assert!(old_data.join("identity.json").exists());
    }
    assert_eq!(cluster.admin(others[0]).put_route("new", "10s").status, 200);
    assert_eq!(
        cluster.admin(first).status()["members"]
            .as_array()
            .unwrap()
            .len(),
        others.len() + 1
    );

    // The lost voters return. A change on their local socket must not get lost in a move.
    for index in lost {
        cluster.nodes[*index].start();
    }
    let returned = cluster.admin(lost[0]);
    let (token, address) = invite(&cluster, first);
    until_true("the old voters accept a change", || {
        returned.put_route("old", "10s").status == 200
    });
    until_true("the node has the change", || returned.has_route("old"));

    let refused = returned
        .ask(
            "POST",
            "/v1/cluster/join",
            &json!({"address": address, "token": token}),
        )
        .unwrap();
    let reason = String::from_utf8_lossy(&refused.body);
    assert!(
        refused.status == 409 && reason.contains("may lack changes of this node"),
        "{reason}"
    );
    assert!(!returned.has_route("new") && !cluster.admin(first).has_route("old"));
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_moved_node_brings_the_quota_usage_that_the_restored_node_had_missed() {
    let mut cluster = Cluster::form(3);
    let document = json!({
        "version": 1,
        "policies": {
            "plan": {"type": "quota", "by": "all", "limit": {"requests": 1_000, "per": "month"}},
        },
        "routes": {
            "open": {"match": [{"path": {"exact": "/"}}], "respond": {"status": 200}},
            "paid": {
                "match": [{"path": {"exact": "/paid"}}],
                "policies": ["plan"],
                "respond": {"status": 200},
            },
        },
    });
    let apply = json!({"document": document.to_string()});
    cluster.admin(0).must("POST", "/v1/apply?wait=all", &apply);
    let stored = |cluster: &Cluster, index: usize| -> u64 {
        let usage = cluster.admin(index).must("GET", "/v1/usage", &Value::Null);
        let item = &usage["items"][0];
        // The month may end during the test.
        item["replicated"].as_u64().unwrap_or(0) + item["previous"].as_u64().unwrap_or(0)
    };

    cluster.nodes[0].stop();
    for _ in 0..7 {
        let response = http::get(cluster.nodes[1].proxy, "/paid", &[]).unwrap();
        assert_eq!(response.status, 200);
    }
    until_true("the usage is committed", || stored(&cluster, 2) == 7);
    let lost_id = cluster.admin(1).id();
    cluster.nodes[1].kill();

    restore(&mut cluster, 0);
    assert_eq!(stored(&cluster, 0), 0);
    move_node(&mut cluster, 2, 0);
    let bill = cluster
        .admin(2)
        .must("GET", "/v1/traffic/admitted?since=90d", &Value::Null);
    let left = bill["left"].as_array();
    assert!(
        left.is_some_and(|ids| ids.contains(&json!(lost_id))),
        "the moved node names the gap of the lost one: {bill}"
    );
    until_true("the restored cluster has the usage", || {
        stored(&cluster, 0) == 7
    });
}
