//! Nodes that are killed, stopped or damaged under traffic.

use std::thread;

use phalanx_tests::{Cluster, Load, Origin, Writers, Written, http, origin, until, until_true};
use serde_json::{Value, json};

#[test]
fn killing_the_leader_fails_no_requests_and_neither_loses_nor_repeats_writes() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let load = Load::start(&cluster.proxies(&others), 4, 2_000, "/load");
    let writers = Writers::start(&[
        cluster.admin(others[0]).clone(),
        cluster.admin(others[1]).clone(),
    ]);
    writers.wait_for_writes(20);
    cluster.nodes[leader].kill();

    let new = cluster.leader_among(&others);
    writers.wait_for_writes(40);
    load.wait_for_requests(1_000);
    load.stop_without_failure();
    writers.stop_and_check(cluster.admin(new));

    // The killed node catches up.
    assert_eq!(cluster.admin(new).put_route("after", "10s").status, 200);
    cluster.nodes[leader].start();
    until_true("the killed node has the newest route", || {
        cluster.admin(leader).has_route("after")
    });
}

#[test]
fn a_paused_leader_returns_no_stale_reads_and_follows_the_new_leader() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let load = Load::start(&cluster.proxies(&others), 2, 500, "/load");
    cluster.nodes[leader].pause();

    let new = cluster.leader_among(&others);
    assert_eq!(cluster.admin(new).put_route("newer", "10s").status, 200);
    // The request is sent while the node is paused, so before the node can hear of the new leader.
    let paused = cluster.admin(leader).clone();
    let read = || {
        paused
            .ask(
                "GET",
                "/v1/routes/newer?consistency=linearizable",
                &Value::Null,
            )
            .unwrap()
    };
    let response = thread::scope(|scope| {
        let reading = scope.spawn(read);
        load.wait_for_requests(100);
        cluster.nodes[leader].resume();
        reading.join().unwrap()
    });
    assert!(
        matches!(response.status, 200 | 503),
        "{} {}",
        response.status,
        response.json()
    );

    until_true("the node follows the new leader", || read().status == 200);
    until_true("the node accepts writes again", || {
        cluster.admin(leader).put_route("newest", "10s").status == 200
    });
    load.stop_without_failure();
}

#[test]
fn a_single_restarted_node_serves_clients_and_rejects_writes() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    cluster.admin(0).must(
        "PUT",
        "/v1/routes/last?wait=all",
        &json!({
            "match": [{"path": {"exact": "/last"}}], "respond": {"status": 418},
        }),
    );

    let mut written = Written::default();
    for n in 0..9 {
        assert!(written.write(cluster.admin(n % 3), format!("before-{n}"), "10s"));
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.nodes[1].start();
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/x", &[]).unwrap().status,
        200
    );
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/last", &[])
            .unwrap()
            .status,
        418
    );

    until("the node has loaded its cluster state", || {
        cluster.admin(1).status()["node_id"].as_u64()
    });
    let refused = cluster.admin(1).put_route("new", "2s");
    assert_eq!(
        (refused.status, &refused.json()["code"]),
        (503, &json!("no_quorum"))
    );

    written.unchanged.push("new".to_owned());
    cluster.nodes[0].start();
    cluster.leader_among(&[0, 1]);
    written.check(cluster.admin(1));
    assert_eq!(cluster.admin(1).put_route("newer", "10s").status, 200);
}

#[test]
fn a_node_serves_requests_during_the_shutdown_delay() {
    let mut cluster = Cluster::form(1);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let node = &mut cluster.nodes[0];
    assert!(node.stop().success());

    // The delay is too long to wait for, so a second SIGTERM ends it.
    node.environment
        .insert("PHALANX_SHUTDOWN_DELAY".to_owned(), "10m".to_owned());
    node.start();
    until_true("the node is ready", || node.admin.is_ready());
    node.terminate();
    until_true("the node reports that it is not ready", || {
        !node.admin.is_ready()
    });
    assert_eq!(http::get(node.proxy, "/new", &[]).unwrap().status, 200);
    node.terminate();
    assert!(node.wait_for_exit().success());
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn a_rolling_restart_behind_a_load_balancer_fails_no_requests() {
    // The kernel resets a connection that arrives just as a listener closes. So the load balancer
    // needs time to notice the drain.
    let delay = [("PHALANX_SHUTDOWN_DELAY".to_owned(), "500ms".to_owned())];
    let mut cluster = Cluster::form_of(phalanx_tests::cluster::gwnode(), delay.into(), 3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let load = Load::start_balanced(&cluster.members(), 6, 600, "/load");
    for index in 0..3 {
        let proxy = cluster.nodes[index].proxy;
        let in_flight = thread::spawn(move || http::get(proxy, origin::HELD, &[]));
        until_true("the request is in flight", || origin.held() == 1);
        cluster.nodes[index].terminate();
        until_true("the node reports that it is not ready", || {
            let answer = cluster
                .admin(index)
                .ask("GET", "/readyz", &Value::Null)
                .unwrap();
            answer.status == 503
        });
        load.wait_for_requests(100);
        origin.release();
        assert_eq!(in_flight.join().unwrap().unwrap().status, 200);
        assert!(cluster.nodes[index].wait_for_exit().success());

        let other = (index + 1) % 3;
        let name = format!("while-{index}-is-away");
        assert_eq!(cluster.admin(other).put_route(&name, "10s").status, 200);
        load.wait_for_requests(100);
        cluster.nodes[index].start();
        until_true("the node is ready and up to date", || {
            cluster.admin(index).is_ready() && cluster.admin(index).has_route(&name)
        });
        load.wait_for_requests(100);
    }
    load.stop_without_failure();
}

#[test]
fn a_node_with_a_damaged_log_does_not_start_and_explains_how_to_rejoin() {
    let mut cluster = Cluster::form(3);
    for n in 0..20 {
        assert_eq!(
            cluster
                .admin(0)
                .put_route(&format!("route-{n}"), "10s")
                .status,
            200
        );
    }

    let id = cluster.admin(2).id();
    cluster.nodes[2].kill();
    let file = cluster.nodes[2].data.join("log/00000000000000000000.log");
    flip_the_middle(&file);
    assert_eq!(cluster.nodes[2].run_until_exit().code(), Some(78));

    let log = cluster.nodes[2].log_text();
    assert!(
        log.contains(file.to_str().unwrap()),
        "the log does not name the file: {log}"
    );

    for step in [
        "gwctl cluster remove ID",
        "move the data directory away",
        "gwctl cluster join HOST:PORT --token-file FILE",
    ] {
        assert!(
            log.contains(step),
            "the log does not contain the step {step:?}: {log}"
        );
    }

    // Follow these steps.
    let healthy = cluster.nodes[0].data.join("admin.sock");
    let data = cluster.nodes[2].data.clone();
    let healthy = healthy.to_str().unwrap();
    let here = data.to_str().unwrap();
    cluster.gwctl(&["--socket", healthy, "cluster", "remove", &id.to_string()]);
    std::fs::rename(&data, data.with_extension("damaged")).unwrap();
    cluster.nodes[2].start();

    let address = cluster.nodes[1].peer.to_string();
    let token = cluster.token();
    cluster.gwctl(&[
        "cluster", "join", &address, "--token", &token, "--data", here,
    ]);

    let status = cluster.admin(2).status();
    assert!(status["node_id"].as_u64().unwrap() > id, "{status}");
    assert_eq!(status["members"].as_array().unwrap().len(), 3);
    assert_eq!(cluster.admin(2).routes().1.len(), 20);

    until_true("the cluster tolerates a failure again", || {
        cluster.admin(0).status()["tolerates"] == 1
    });
}

/// Inverts the middle third of the used part of a file. The end of the file may be unused zeros.
fn flip_the_middle(file: &std::path::Path) {
    let mut bytes = std::fs::read(file).expect("read the file");
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("the file is not empty");
    for byte in bytes[used / 3..used * 2 / 3].iter_mut() {
        *byte = !*byte;
    }
    std::fs::write(file, bytes).expect("write the file");
}

#[test]
fn a_missing_store_is_rebuilt_from_the_log() {
    let mut cluster = Cluster::form(1);
    assert_eq!(cluster.admin(0).put_route("a", "10s").status, 200);
    cluster.nodes[0].kill();
    std::fs::remove_dir_all(cluster.nodes[0].data.join("store")).unwrap();
    cluster.nodes[0].start();
    until_true("the node is the leader again", || {
        cluster.admin(0).is_ready()
    });
    assert_eq!(cluster.admin(0).routes().1.len(), 1);
    assert_eq!(cluster.admin(0).put_route("b", "10s").status, 200);
}

#[test]
fn a_node_with_a_damaged_high_water_file_does_not_start_and_names_the_file() {
    let mut cluster = Cluster::form(1);
    assert_eq!(cluster.admin(0).put_route("a", "10s").status, 200);
    cluster.nodes[0].kill();
    let file = cluster.nodes[0].data.join("high-water");
    let length = std::fs::metadata(&file).unwrap().len();
    std::fs::write(&file, vec![0x55; usize::try_from(length).unwrap()]).unwrap();
    assert_eq!(cluster.nodes[0].run_until_exit().code(), Some(78));
    let log = cluster.nodes[0].log_text();
    assert!(
        log.contains("high-water") && log.contains("gwctl cluster join"),
        "{log}"
    );
}
