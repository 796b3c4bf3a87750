//! Active health checks of targets, which nodes share: each target is checked by some of the nodes,
//! also after a failure of a node or a partition.

use std::{net::Ipv4Addr, sync::atomic::AtomicU32};

use phalanx_tests::{Cluster, Origin, http, until, until_true};
use serde_json::{Value, json};

/// Routes all requests to this target, which `checkers` nodes check.
fn route_to(cluster: &Cluster, target: &str, checkers: u32) {
    let active = json!({
        "http": {"path": "/healthz"},
        "interval": "250ms",
        "timeout": "250ms",
        "healthy": 2,
        "unhealthy": 3,
        "checkers": checkers,
    });
    let upstream = json!({
        "targets": [{"address": target}],
        "health": {"active": active, "passive": {"failures": 0}},
    });
    let document =
        json!({"version": 1, "upstreams": {"u": upstream}, "routes": {"all": {"upstream": "u"}}});
    let applied = cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    assert_eq!(applied["lagging"], Value::Null, "{applied}");
}

/// Returns the value of a metric of this node, or 0 if it is missing.
fn metric(cluster: &Cluster, index: usize, name: &str) -> f64 {
    let Ok(answer) = cluster.admin(index).ask("GET", "/metrics", &Value::Null) else {
        return 0.0;
    };
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        .unwrap_or_default()
}

fn checks(cluster: &Cluster, index: usize) -> f64 {
    metric(
        cluster,
        index,
        "phalanx_upstream_checks_total{upstream=\"u\"}",
    )
}

/// Returns which of these nodes check the target now.
fn checkers(cluster: &Cluster, indexes: &[usize]) -> Vec<usize> {
    let here = "phalanx_upstream_checked_targets{upstream=\"u\",by=\"here\"}";
    indexes
        .iter()
        .copied()
        .filter(|index| metric(cluster, *index, here) == 1.0)
        .collect()
}

/// Returns the state of the target on this node, and the results of the checks by node
/// id.
fn target_health(cluster: &Cluster, index: usize) -> (String, Vec<(u64, bool)>) {
    let health = cluster
        .admin(index)
        .must("GET", "/v1/health/targets", &Value::Null);
    let item = &health["items"][0];
    let found = item["found"].as_array().into_iter().flatten();
    let found =
        found.filter_map(|found| Some((found["node_id"].as_u64()?, found["healthy"].as_bool()?)));
    let id = cluster.admin(index).id();
    let own = item["nodes"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|node| node["node_id"] == id);
    (
        own.and_then(|node| node["state"].as_str())
            .unwrap_or_default()
            .to_owned(),
        found.collect(),
    )
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn another_node_checks_a_target_if_its_checker_dies() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    let all = [0, 1, 2];
    route_to(&cluster, &origin.address.to_string(), 1);

    let only = until(
        "one node checks the target, and all nodes know the result",
        || {
            let found = checkers(&cluster, &all);
            let [only] = found[..] else { return None };
            let expected = [(cluster.admin(only).id(), true)];
            all.iter()
                .all(|index| target_health(&cluster, *index).1 == expected)
                .then_some(only)
        },
    );
    let others = cluster.others(only);
    assert_eq!(
        target_health(&cluster, others[0]),
        ("in_use".to_owned(), vec![(cluster.admin(only).id(), true)])
    );

    let before: Vec<f64> = others
        .iter()
        .map(|index| checks(&cluster, *index))
        .collect();
    let checked = checks(&cluster, only);
    let served = origin.served();
    until_true("the target is checked 30 times more", || {
        origin.served() >= served + 30
    });

    // The other nodes have sent few checks or none. On a busy machine, results may sometimes arrive
    // too late for them.
    let after = others
        .iter()
        .zip(&before)
        .map(|(index, before)| checks(&cluster, *index) - before);
    let by_others = after.sum::<f64>();
    let by_checker = checks(&cluster, only) - checked;
    assert!(
        by_checker >= 20.0 && by_others <= by_checker / 2.0,
        "{by_others} checks by the others, {by_checker} by the checker"
    );

    let output = cluster.gwctl(&[
        "--socket",
        &cluster.admin(others[0]).socket().display().to_string(),
        "targets",
    ]);
    assert!(output.contains("pass on "), "{output}");

    cluster.nodes[only].kill();
    // The checker may change until both nodes know of the failure.
    let by_others = || {
        others
            .iter()
            .map(|index| checks(&cluster, *index))
            .sum::<f64>()
    };
    let before = by_others();
    until_true("one of the others has taken over", || {
        by_others() >= before + 10.0 && checkers(&cluster, &others).len() == 1
    });
    for index in &others {
        assert_eq!(
            http::get(cluster.nodes[*index].proxy, "/", &[])
                .expect("the node answers")
                .status,
            200
        );
    }

    cluster.nodes[only].start();
    until_true("one of three nodes checks the target again", || {
        checkers(&cluster, &all).len() == 1
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn isolated_nodes_check_targets_themselves_and_trust_their_own_results() {
    let cluster = Cluster::form_linked(3);
    let origin = Origin::start();
    let all = [0, 1, 2];
    // The relay to the target has the index 3. Its link can be cut for a single node.
    let relay = cluster.links().add_relay(
        (Ipv4Addr::LOCALHOST, 0).into(),
        origin.address,
        Some(AtomicU32::new(u32::MAX).into()),
    );
    route_to(&cluster, &relay.to_string(), 1);

    let only = until("one node checks", || match checkers(&cluster, &all)[..] {
        [only] => Some(only),
        _ => None,
    });
    let others = cluster.others(only);

    cluster.cut(only, 3);
    until_true(
        "the node without a link to the target does not use it",
        || target_health(&cluster, only).0 == "unhealthy",
    );

    let id = cluster.admin(only).id();
    until_true(
        "the others know of the failure, and check the target themselves",
        || {
            let knows = |index: &usize| target_health(&cluster, *index).1.contains(&(id, false));
            others.iter().all(knows) && checkers(&cluster, &all).len() == 3
        },
    );

    let before: Vec<f64> = others
        .iter()
        .map(|index| checks(&cluster, *index))
        .collect();
    until_true("the others have sent several checks", || {
        let is_checked =
            |(index, before): (&usize, &f64)| checks(&cluster, *index) >= before + 10.0;
        others.iter().zip(&before).all(is_checked)
    });
    for index in &others {
        // On a busy machine, a late response may count as a failure for a moment.
        until_true("the others use the target", || {
            target_health(&cluster, *index).0 == "in_use"
        });
        assert_eq!(
            http::get(cluster.nodes[*index].proxy, "/", &[])
                .expect("the node answers")
                .status,
            200
        );
    }

    cluster.links().restore(only, 3);
    until_true("one node checks the target for all again", || {
        let in_use = all
            .iter()
            .all(|index| target_health(&cluster, *index).0 == "in_use");
        in_use && checkers(&cluster, &all).len() == 1
    });

    // During a partition, each side checks the target.
    let isolated = *others.first().expect("two other nodes");
    cluster.isolate(isolated);
    until_true("the isolated node checks the target", || {
        checkers(&cluster, &[isolated]).len() == 1
    });
    let rest = cluster.others(isolated);
    until_true("one of the others checks it too", || {
        checkers(&cluster, &rest).len() == 1
    });
    cluster.heal();
    until_true("one node checks the target for all again", || {
        checkers(&cluster, &all).len() == 1
    });
}

#[test]
fn no_node_uses_a_target_that_does_not_respond() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    let all = [0, 1, 2];
    // The target does not respond while the links of all nodes to its relay are cut.
    let links = phalanx_tests::links::Links::new(0);
    for node in &cluster.nodes {
        let pid = AtomicU32::new(node.pid().expect("the node runs"));
        links.add_relay((Ipv4Addr::LOCALHOST, 0).into(), node.peer, Some(pid.into()));
    }

    let relay = links.add_relay(
        (Ipv4Addr::LOCALHOST, 0).into(),
        origin.address,
        Some(AtomicU32::new(u32::MAX).into()),
    );
    route_to(&cluster, &relay.to_string(), 2);
    until_true("two nodes check the target", || {
        checkers(&cluster, &all).len() == 2
    });
    for index in &all {
        links.cut(*index, 3);
    }
    until_true("no node uses the target", || {
        all.iter()
            .all(|index| target_health(&cluster, *index).0 == "unhealthy")
    });
    links.heal();
    until_true("all nodes use the target again, and two check it", || {
        let in_use = all
            .iter()
            .all(|index| target_health(&cluster, *index).0 == "in_use");
        in_use && checkers(&cluster, &all).len() == 2
    });
}
