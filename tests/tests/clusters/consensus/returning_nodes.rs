//! Nodes that return at another address, after a month, with another clock, from a copy, or after
//! the cluster has removed them. The cluster must recover by itself, or tell what to do.
//!
//! These tests also start nodes on slow and full disks.

use std::time::Duration;

use phalanx_tests::{Cluster, Node, Preload, http, member, until, until_true};
use serde_json::{Value, json};

const MONTH_S: i64 = 35 * 24 * 3600;

/// Waits until every node sees all others as healthy, at their current addresses.
fn wait_until_whole(cluster: &Cluster) {
    let is_listed = |status: &Value, node: &Node| {
        let members = status["members"].as_array()?;
        let peer = json!(node.peer.to_string());
        let admin = json!(node.admin_tls.to_string());
        members
            .iter()
            .find(|member| member["address"] == peer && member["admin"] == admin)
            .map(drop)
    };
    until(
        "all nodes see each other at their current addresses",
        || {
            for node in &cluster.nodes {
                let status = node.admin.status();
                if !member::is_whole(&status, cluster.nodes.len()) {
                    return None;
                }
                cluster
                    .nodes
                    .iter()
                    .try_for_each(|other| is_listed(&status, other))?;
            }
            Some(())
        },
    );
}

fn kill_all(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.kill();
    }
}

/// Writes through the first node, and waits until all nodes serve the change.
fn assert_writable(cluster: &Cluster, name: &str) {
    let written = cluster.admin(0).put_route(name, "30s");
    assert_eq!(
        written.status,
        200,
        "{}",
        String::from_utf8_lossy(&written.body)
    );
    until_true("all nodes have the new route", || {
        cluster.nodes.iter().all(|node| node.admin.has_route(name))
    });
}

#[test]
fn a_node_that_returns_at_another_address_is_found_there() {
    let mut cluster = Cluster::form(3);
    for index in [1, cluster.leader()] {
        cluster.nodes[index].kill();
        cluster.nodes[index].change_ports();
        cluster.nodes[index].start();
        wait_until_whole(&cluster);
        assert_writable(&cluster, &format!("after-{index}"));
    }
}

#[test]
fn all_nodes_may_move_at_once_if_one_address_still_works() {
    let mut cluster = Cluster::form(3);
    kill_all(&mut cluster);
    for index in [0, 2] {
        cluster.nodes[index].change_ports();
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    wait_until_whole(&cluster);
    assert_writable(&cluster, "moved");
}

#[test]
fn nodes_may_exchange_their_addresses() {
    let mut cluster = Cluster::form(3);
    kill_all(&mut cluster);
    cluster.rotate_addresses();
    for node in &mut cluster.nodes {
        node.start();
    }
    wait_until_whole(&cluster);
    assert_writable(&cluster, "exchanged");
}

#[test]
fn one_command_reconnects_a_cluster_whose_nodes_all_moved() {
    let mut cluster = Cluster::form(3);
    kill_all(&mut cluster);
    for node in &mut cluster.nodes {
        node.change_ports();
        node.start();
    }

    let socket = cluster.admin(0).socket().display().to_string();
    let addresses = [1, 2].map(|index| cluster.nodes[index].peer.to_string());
    let output = cluster.gwctl(&[
        "--socket",
        &socket,
        "cluster",
        "reconnect",
        &addresses[0],
        &addresses[1],
    ]);
    assert!(output.contains("These members responded"), "{output}");
    wait_until_whole(&cluster);
    assert_writable(&cluster, "reconnected");
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_cluster_works_again_after_a_month_and_with_wrong_clocks() {
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut cluster = Cluster::form(3);
    // The cluster is off for a month. Then it runs with clocks that differ, and finally with
    // correct ones.
    for (round, clocks) in [[MONTH_S; 3], [MONTH_S, -7_200, 7_200], [0; 3]]
        .into_iter()
        .enumerate()
    {
        kill_all(&mut cluster);
        for (node, ahead_s) in cluster.nodes.iter_mut().zip(clocks) {
            preload.load(node, ahead_s);
            node.start();
        }
        wait_until_whole(&cluster);
        assert_writable(&cluster, &format!("round-{round}"));

        until("certificates are valid for the clocks", || {
            let now_ms = std::time::SystemTime::now()
                .duration_since(std::time::UNIX_EPOCH)
                .ok()?
                .as_millis();
            let is_valid = |(index, ahead_s): (usize, i64)| {
                let status = cluster.admin(index).status();
                let members = status["members"].as_array()?;
                let own = members
                    .iter()
                    .find(|member| member["id"] == status["node_id"])?;
                let left_ms = i128::from(own["certificate_expires_at_ms"].as_u64()?)
                    - i128::try_from(now_ms).ok()?
                    - i128::from(ahead_s) * 1000;
                (left_ms > 0 && left_ms <= 31 * 24 * 3_600_000).then_some(())
            };
            clocks.into_iter().enumerate().try_for_each(is_valid)
        });
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_leader_is_elected_and_writes_work_while_every_sync_takes_a_second() {
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut cluster = Cluster::form(3);
    kill_all(&mut cluster);
    for node in &mut cluster.nodes {
        preload.load(node, 0);
        node.start();
    }

    let leader = cluster.leader();
    preload.set_sync_time(Duration::from_secs(1));
    cluster.nodes[leader].kill();
    let others = cluster.others(leader);
    let new_leader = cluster.leader_among(&others);
    until_true("changes are accepted", || {
        cluster.admin(new_leader).put_route("slow", "20s").status == 200
    });
}

#[test]
fn a_node_removed_while_it_was_off_reports_that() {
    let mut cluster = Cluster::form(3);
    let removed = cluster.admin(2).id();
    cluster.nodes[2].kill();
    cluster.admin(0).must(
        "DELETE",
        &format!("/v1/cluster/members/{removed}"),
        &Value::Null,
    );
    cluster.nodes[2].start();
    until(
        "the node knows that it was removed, and is not ready",
        || {
            let ready = cluster.admin(2).ask("GET", "/readyz", &Value::Null).ok()?;
            let text = String::from_utf8_lossy(&ready.body).into_owned();
            (ready.status == 503 && text.contains("was removed from its cluster. With `join`"))
                .then_some(())
        },
    );
    assert_eq!(cluster.admin(2).status()["removed"], true);

    until("the log says what to do", || {
        cluster.nodes[2].log_text().find("empty its data directory")
    });

    // Joining with the old data directory fails at once, with the right advice.
    let request = json!({"address": cluster.nodes[0].peer.to_string(), "token": cluster.token()});
    let refused = cluster
        .admin(2)
        .ask("POST", "/v1/cluster/join", &request)
        .unwrap();
    let text = String::from_utf8_lossy(&refused.body).into_owned();
    assert!(
        refused.status == 409 && text.contains("empty its data directory"),
        "{} {text}",
        refused.status
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_copy_of_a_member_stops_and_the_original_stays_healthy() {
    let mut cluster = Cluster::form(3);
    let dir = tempfile::tempdir().unwrap();
    cluster.nodes[1].kill();
    let mut copy = cluster.nodes[1].copy_to(dir.path().join("copy"));
    cluster.nodes[1].start();
    wait_until_whole(&cluster);
    assert!(!copy.run_until_exit().success());
    assert!(
        copy.log_text()
            .contains("another process already runs as node"),
        "{}",
        copy.log_text()
    );

    until_true("the original knows of the copy", || {
        cluster.nodes[1]
            .log_text()
            .contains("with the identity of this node")
    });
    wait_until_whole(&cluster);
    assert_writable(&cluster, "original");
}

#[test]
fn a_founder_that_lost_its_disk_forms_no_second_cluster() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let mut founder = Node::new(&cluster.nodes[0].program, dir.path().join("founder"), None);
    let join = dir.path().join("join");
    let admin = dir.path().join("admin");
    let set = [
        ("PHALANX_BOOTSTRAP", "init".to_owned()),
        ("PHALANX_JOIN_TOKEN_FILE", join.display().to_string()),
        ("PHALANX_ADMIN_TOKEN_FILE", admin.display().to_string()),
    ];
    founder
        .environment
        .extend(set.map(|(name, value)| (name.to_owned(), value)));
    founder.start();
    until_true("the cluster is formed", || join.exists());
    founder.kill();
    founder.start();
    until_true("a restart with the data is fine", || {
        founder.admin.is_ready()
    });
    founder.kill();

    let token = std::fs::read(&admin).unwrap();
    std::fs::remove_dir_all(&founder.data).unwrap();
    assert!(!founder.run_until_exit().success());
    assert!(
        founder.log_text().contains("has formed a cluster before"),
        "{}",
        founder.log_text()
    );
    assert_eq!(
        std::fs::read(&admin).unwrap(),
        token,
        "the admin token's file was overwritten"
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn forming_a_cluster_on_a_slow_disk_shows_the_admin_token_to_the_next_call() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut node = Node::new(&cluster.nodes[0].program, dir.path().join("slow"), None);
    preload.load(&mut node, 0);
    node.start();
    preload.set_sync_time(Duration::from_millis(600));

    let init = |timeout| {
        node.admin
            .within(timeout)
            .ask("POST", "/v1/cluster/init", &json!({}))
    };
    assert!(
        init(Duration::from_millis(300)).is_err(),
        "the disk is not slow"
    );

    let formed = until("the cluster is formed", || {
        init(Duration::from_secs(60)).ok()
    })
    .json();
    assert!(
        formed["admin_token"]
            .as_str()
            .is_some_and(|token| !token.is_empty()),
        "{formed}"
    );
    assert_eq!(init(Duration::from_secs(60)).unwrap().status, 409);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_node_that_starts_with_a_full_disk_serves_clients_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut cluster = Cluster::form(3);
    assert_writable(&cluster, "before");

    cluster.nodes[1].kill();
    preload.load(&mut cluster.nodes[1], 0);
    preload.set_full(true);
    cluster.nodes[1].start_in_background();

    let proxy = cluster.nodes[1].proxy;
    let is_served = || http::get(proxy, "/before", &[]).is_ok_and(|answer| answer.status == 200);
    until_true("clients are served from the last config", is_served);

    let admin = cluster.admin(1).clone();
    let ask = |path| admin.ask("GET", path, &Value::Null).ok();
    let ready = until("load balancers can ask the node", || ask("/readyz"));
    assert_eq!(ready.status, 200);
    assert!(
        std::net::TcpStream::connect(cluster.nodes[1].admin_tls).is_ok(),
        "the admin port is closed"
    );

    let refused = ask("/v1/routes").unwrap();
    assert_eq!(
        (refused.status, refused.json()["code"].as_str()),
        (503, Some("disk"))
    );

    preload.set_full(false);
    wait_until_whole(&cluster);
    assert_writable(&cluster, "after");
    assert!(is_served());
}

#[test]
fn a_write_that_waits_for_all_nodes_waits_for_one_that_restarts() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[2].kill();
    let admin = cluster.admin(0).clone();
    let spec = json!({"match": [{"path": {"exact": "/x"}}], "respond": {"status": 200}});
    let writing =
        std::thread::spawn(move || admin.must("PUT", "/v1/routes/x?wait=all&timeout=50s", &spec));
    until_true("the change is made, and the write still waits", || {
        cluster.admin(1).has_route("x")
    });
    assert!(!writing.is_finished());
    cluster.nodes[2].start();
    let applied = writing.join().unwrap();
    assert_eq!(applied["lagging"], Value::Null, "{applied}");
}
