//! Drains of targets, and the state of targets in a cluster.

use std::net::SocketAddr;

use phalanx_tests::{
    Cluster, Origin, gwctl::Gwctl, http, node::free_port, origin::HELD, until, until_true,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Applies a config with one upstream `u`, and returns the revision.
fn route_to(cluster: &Cluster, targets: &[SocketAddr], retries: u32) -> Value {
    let targets: Vec<Value> = targets
        .iter()
        .map(|address| json!({"address": address.to_string()}))
        .collect();
    let upstream = json!({
        "targets": targets, "retry": {"attempts": retries}, "timeout": {"response": "5m"},
        "health": {"passive": {"failures": 1, "eject": "10m"}},
    });
    let document =
        json!({"version": 1, "upstreams": {"u": upstream}, "routes": {"all": {"upstream": "u"}}});
    let applied = cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    applied["revision"].clone()
}

/// Returns the row of a target, as the first node reports it.
fn row(cluster: &Cluster, target: SocketAddr) -> Value {
    let report = cluster.admin(0).must(
        "GET",
        &format!("/v1/health/targets?target={target}"),
        &Value::Null,
    );
    report["items"][0].clone()
}

/// Returns a command line for the socket of the first node.
fn line(cluster: &Cluster, words: &str) -> String {
    format!("--socket {} {words}", cluster.admin(0).socket().display())
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_drain_waits_for_all_nodes_and_survives_changes_restarts_and_backups() {
    let mut cluster = Cluster::form(3);
    let old = Origin::start();
    let new = Origin::start();
    let dir = TempDir::new().unwrap();
    let gwctl = Gwctl::new(dir.path());
    route_to(&cluster, &[old.address], 1);
    let proxy = cluster.nodes[2].proxy;
    let request = std::thread::spawn(move || http::get(proxy, HELD, &[]).unwrap().status);
    until_true("the request has arrived", || old.held() == 1);
    let revision = route_to(&cluster, &[old.address, new.address], 1);

    gwctl.fails(
        &line(&cluster, "upstream drain u 192.0.2.1:80"),
        3,
        "has no target 192.0.2.1:80",
    );
    gwctl.fails(
        &line(&cluster, "targets --upstream v"),
        3,
        "there is no upstream v",
    );
    cluster
        .admin(0)
        .must("PUT", "/v1/cluster/freeze", &json!({"reason": "test"}));

    let drain = format!("upstream drain u {}", old.address);
    gwctl.fails(
        &line(&cluster, &format!("{drain} --timeout 3s")),
        6,
        "is not idle",
    );

    let drained = row(&cluster, old.address);
    assert_eq!(
        (&drained["state"], &drained["open_requests"]),
        (&json!("drained"), &json!(1))
    );

    old.release();
    assert_eq!(request.join().unwrap(), 200);
    gwctl.must(&line(&cluster, &drain));
    cluster
        .admin(0)
        .must("DELETE", "/v1/cluster/freeze", &Value::Null);
    assert_eq!(route_to(&cluster, &[old.address, new.address], 1), revision);
    assert!(
        gwctl
            .must(&line(&cluster, "audit -o json"))
            .contains(&old.address.to_string())
    );

    route_to(&cluster, &[old.address, new.address], 2);
    cluster.nodes[2].kill();
    cluster.leader_among(&[0, 1]);
    gwctl.fails(
        &line(&cluster, &format!("{drain} --timeout 5s")),
        6,
        "is not idle",
    );
    cluster.nodes[2].start();
    let served = old.served();
    for proxy in cluster.proxies(&[0, 1, 2]).repeat(4) {
        assert_eq!(http::get(proxy, "/", &[]).unwrap().status, 200);
    }
    assert_eq!(old.served(), served);

    let backup = dir.path().join("backup");
    gwctl.must(&line(
        &cluster,
        &format!("cluster backup --no-encryption {}", backup.display()),
    ));
    let restored = Cluster::restored(&backup);
    until_true("the restored node leads", || restored.admin(0).is_ready());
    assert_eq!(row(&restored, old.address)["state"], "drained");

    let undrain = line(&cluster, &format!("upstream undrain u {}", old.address));
    assert!(gwctl.must(&undrain).contains("has ended"));
    assert!(gwctl.must(&undrain).contains("was not drained"));
    until_true("the target gets requests again", || {
        http::get(cluster.nodes[2].proxy, "/", &[]).unwrap();
        old.served() > served
    });
}

#[test]
fn a_target_that_one_node_has_ejected_is_shown_with_that_node() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    let dead = free_port();
    route_to(&cluster, &[origin.address, dead], 1);

    let ejected = until("the third node ejects the target", || {
        http::get(cluster.nodes[2].proxy, "/", &[]).unwrap();
        Some(row(&cluster, dead)).filter(|row| row["state"] == "ejected")
    });
    let summary = ejected["summary"].as_str().unwrap();
    assert!(
        summary.starts_with("ejected on ") && summary.ends_with(", in use on 2 nodes"),
        "{summary}"
    );
    assert_eq!(
        (&ejected["address"], &ejected["source"]),
        (&json!(dead.to_string()), &json!("config"))
    );
}
