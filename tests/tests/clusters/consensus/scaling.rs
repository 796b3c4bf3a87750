//! A cluster with few voters grows and shrinks.

use phalanx_tests::{Cluster, cluster::gwnode, until};
use serde_json::{Value, json};

fn members(cluster: &Cluster, index: usize) -> Vec<Value> {
    cluster.admin(index).status()["members"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn all_voters_of_six_nodes_can_be_shut_down_at_once() {
    let settings = [("PHALANX_CLUSTER_SIZE".to_owned(), "3".to_owned())];
    let mut cluster = Cluster::form_of(gwnode(), settings.into(), 6);
    let roles = members(&cluster, 0);
    let (staying, voters): (Vec<usize>, Vec<usize>) =
        (0..6).partition(|at| roles[*at]["role"] == "non-voter");
    assert_eq!(voters.len(), 3, "{roles:#?}");

    for index in &voters {
        cluster.nodes[*index].terminate();
    }
    for index in &voters {
        assert!(cluster.nodes[*index].wait_for_exit().success());
    }

    let admin = cluster.admin(staying[0]);
    admin.must("PUT", "/v1/consumers/first", &json!({}));
    until(
        "the stopped nodes are no problem, and the others are not isolated",
        || {
            let stopped = members(&cluster, staying[0])
                .iter()
                .filter(|one| one["health"] == "stopped")
                .count();
            let metrics =
                String::from_utf8(admin.ask("GET", "/metrics", &Value::Null).ok()?.body).ok()?;
            let has = |line: &str| metrics.lines().any(|found| found == line);
            let has_all = has("phalanx_rate_limit_nodes 3") && has("phalanx_rate_limit_isolated 0");
            (stopped == 3 && has_all && admin.status()["tolerates"] == 1).then_some(())
        },
    );

    let written = admin.must("PUT", "/v1/consumers/after?wait=all", &json!({}));
    assert!(
        written["lagging"].as_array().is_none_or(Vec::is_empty),
        "{written}"
    );

    // All nodes have the name of this machine, so the id follows the name.
    let skipped = format!("#{} was shut down", roles[voters[0]]["id"]);
    assert!(
        written["warnings"].to_string().contains(&skipped),
        "{written}"
    );

    cluster.nodes[voters[0]].start();
    until("the node is back, without a vote", || {
        let back = members(&cluster, staying[0]).get(voters[0])?.clone();
        (back["health"] == "healthy" && back["role"] == "non-voter").then_some(())
    });
}

#[test]
fn a_node_that_may_not_vote_replaces_no_voter() {
    let mut cluster = Cluster::form(3);
    assert!(cluster.nodes[0].stop().success());
    let settings = [("PHALANX_MAY_VOTE", "off"), ("PHALANX_ZONE", "west")];
    cluster.nodes[0]
        .environment
        .extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
    cluster.nodes[0].start();
    until("the node has given up its vote", || {
        let first = members(&cluster, 1).first()?.clone();
        (first["role"] == "non-voter" && first["zone"] == "west").then_some(())
    });

    let remove = |index: usize| {
        let target = format!("/v1/cluster/members/{}", cluster.admin(index).id());
        cluster
            .admin(0)
            .ask("DELETE", &target, &Value::Null)
            .unwrap()
            .status
    };
    assert_eq!(
        [remove(1), remove(2)],
        [204, 409],
        "the last node that may vote stays"
    );

    cluster
        .admin(0)
        .must("PUT", "/v1/consumers/after?wait=all", &json!({}));
}

#[test]
fn a_stopped_member_lags_unless_the_cluster_has_scaled_in() {
    let mut cluster = Cluster::form(3);
    let stopped = cluster.admin(2).id();
    assert!(cluster.nodes[2].stop().success());
    cluster.leader_among(&[0, 1]);
    for (method, path, body) in [
        ("PUT", "consumers/ann", json!({})),
        ("POST", "cache/purge", json!({"tags": ["a"]})),
    ] {
        until("only the stopped member lags", || {
            let answer = cluster
                .admin(0)
                .ask(method, &format!("/v1/{path}?wait=all&timeout=1s"), &body)
                .ok()?;
            let written: Value = serde_json::from_slice(&answer.body).ok()?;
            (written["lagging"] == json!([stopped])).then_some(())
        });
    }

    cluster.nodes[2].start();
    let written = cluster
        .admin(0)
        .must("PUT", "/v1/consumers/bob?wait=all", &json!({}));
    assert!(
        written["lagging"].as_array().is_none_or(Vec::is_empty),
        "{written}"
    );
}
