//! Network partitions between nodes.

use std::thread;

use phalanx_tests::{Cluster, Load, Origin, Written, http, until, until_true};
use serde_json::{Value, json};

/// Writes through this node until it reports that there is no quorum. No write may be acknowledged.
fn assert_writes_fail(cluster: &Cluster, written: &mut Written, index: usize) {
    let mut n = 0;
    until_true("a write fails without a quorum", || {
        n += 1;
        let name = format!("cut-off-{index}-{n}");
        assert!(
            !written.write(cluster.admin(index), name, "1s"),
            "a node without a quorum acknowledged a write"
        );
        !written.unchanged.is_empty()
    });
}

fn wait_until_writable(cluster: &Cluster, written: &mut Written, index: usize) {
    let mut n = 0;
    until_true("a write succeeds again", || {
        n += 1;
        written.write(cluster.admin(index), format!("after-{n}"), "10s")
    });
}

fn get_route(cluster: &Cluster, index: usize, route: &str) -> Option<http::Answer> {
    let answer = http::get(cluster.nodes[index].proxy, &format!("/{route}"), &[]).ok()?;
    (answer.status == 200 && answer.body.is_empty()).then_some(answer)
}

/// Tests a partition, which `cut` creates between this node and the majority. Clients use all nodes
/// meanwhile, and both sides receive writes.
fn test_partition(cluster: &Cluster, index: usize, cut: impl FnOnce()) {
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let load = Load::start(&cluster.proxies(&[0, 1, 2]), 2, 600, "/load");
    let others = cluster.others(index);
    let mut written = Written::default();
    assert!(written.write(cluster.admin(index), "before".to_owned(), "10s"));

    cut();
    let alone = cluster.admin(index).clone();
    let reading = thread::spawn(move || {
        alone.ask(
            "GET",
            "/v1/routes/before?consistency=linearizable",
            &Value::Null,
        )
    });
    assert_writes_fail(cluster, &mut written, index);

    cluster.leader_among(&others);
    for n in 0..5 {
        assert!(written.write(
            cluster.admin(others[n % 2]),
            format!("meanwhile-{n}"),
            "10s"
        ));
    }
    assert!(!cluster.admin(index).has_route("meanwhile-4"));

    let read = reading
        .join()
        .expect("the thread does not panic")
        .expect("the node responds");
    assert_eq!(
        (read.status, &read.json()["code"]),
        (503, &json!("no_quorum")),
        "a linearizable read needs a quorum"
    );

    load.wait_for_requests(300);
    cluster.heal();
    until("the reconnected node serves the newest route", || {
        get_route(cluster, index, "meanwhile-4")
    });
    wait_until_writable(cluster, &mut written, index);
    load.wait_for_requests(300);
    load.stop_without_failure();
    for index in 0..3 {
        written.check(cluster.admin(index));
    }
}

#[test]
fn an_isolated_leader_serves_clients_rejects_writes_and_catches_up() {
    let cluster = Cluster::form_linked(3);
    let leader = cluster.leader();
    test_partition(&cluster, leader, || cluster.isolate(leader));
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn an_isolated_follower_serves_clients_and_causes_no_elections() {
    let cluster = Cluster::form_linked(3);
    let leader = cluster.leader();
    let term = cluster.term();
    let follower = (leader + 1) % 3;
    test_partition(&cluster, follower, || cluster.isolate(follower));
    // A follower asks the others before it starts an election. One election is allowed for other
    // reasons.
    assert!(cluster.term() <= term + 1);
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn a_follower_without_a_link_to_the_leader_causes_no_elections() {
    let cluster = Cluster::form_linked(3);
    let leader = cluster.leader();
    let term = cluster.term();
    let follower = (leader + 1) % 3;
    test_partition(&cluster, follower, || {
        cluster.cut(leader, follower);
        cluster.cut(follower, leader);
    });
    assert!(cluster.term() <= term + 1);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_follower_that_is_isolated_together_with_the_leader_reports_no_quorum() {
    let cluster = Cluster::form_linked(5);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    for (inside, outside) in [leader, others[0]]
        .into_iter()
        .flat_map(|at| others[1..].iter().map(move |to| (at, *to)))
    {
        cluster.cut(inside, outside);
        cluster.cut(outside, inside);
    }
    until_true("the follower reports that there is no quorum", || {
        let status = cluster.admin(others[0]).status();
        status["quorum"] == false && status["is_electing"] != true
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_leader_that_receives_nothing_is_replaced() {
    let cluster = Cluster::form_linked(3);
    let leader = cluster.leader();
    test_partition(&cluster, leader, || {
        for other in cluster.others(leader) {
            cluster.cut(other, leader);
        }
    });
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn isolated_nodes_serve_clients_and_reject_writes() {
    let cluster = Cluster::form_linked(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let load = Load::start(&cluster.proxies(&[0, 1, 2]), 2, 600, "/load");
    for index in 0..3 {
        cluster.isolate(index);
    }

    let mut refused: [Written; 3] = Default::default();
    for (index, written) in refused.iter_mut().enumerate() {
        assert_writes_fail(&cluster, written, index);
    }
    until(
        "each node reports that it has no quorum and reaches no other node",
        || {
            let is_isolated = |index: usize| {
                let status = cluster.admin(index).status();
                let members = status["members"].as_array()?;
                let missing = members
                    .iter()
                    .filter(|member| member["health"] != "healthy")
                    .count();
                (status["quorum"] == json!(false) && missing == 2).then_some(())
            };
            (0..3).map(is_isolated).collect::<Option<Vec<()>>>()
        },
    );

    load.wait_for_requests(300);
    cluster.heal();
    let leader = cluster.leader();
    let mut written = Written::default();
    wait_until_writable(&cluster, &mut written, (leader + 1) % 3);
    load.stop_without_failure();
    for written in [&refused[0], &refused[1], &refused[2], &written] {
        written.check(cluster.admin(leader));
    }
}
