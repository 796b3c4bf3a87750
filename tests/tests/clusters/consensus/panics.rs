//! A bug costs one operation, and an input that crashes a node reaches no second one.

use phalanx_tests::{Cluster, Load, Origin, gwnode, http, until, until_true};
use serde_json::{Value, json};

/// Forms a cluster in which policies with certain names cause a bug when they are compiled.
fn buggy(count: usize) -> Cluster {
    Cluster::form_of(
        gwnode(),
        [("PHALANX_TEST_FAULTS".to_owned(), "1".to_owned())].into(),
        count,
    )
}

fn fault() -> Value {
    json!({"type": "fault", "abort": {"status": 503}})
}

/// Returns how many operations of this kind have panicked on a node.
fn panic_count(cluster: &Cluster, index: usize, operation: &str) -> usize {
    let metrics = cluster
        .admin(index)
        .ask("GET", "/metrics", &Value::Null)
        .unwrap()
        .body;
    let series = format!("phalanx_panics_total{{operation=\"{operation}\"}} ");
    let metrics = String::from_utf8(metrics).unwrap();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&series))
        .unwrap()
        .parse()
        .unwrap()
}

fn assert_internal(answer: &http::Answer) {
    assert_eq!(
        (answer.status, &answer.json()["code"]),
        (500, &json!("internal")),
        "{}",
        answer.json()
    );
}

#[test]
fn panics_of_requests_cost_no_other_request_and_no_election() {
    const PANICS: usize = 100;
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);

    let document = json!({
        "version": 1,
        "policies": {"drill": {"type": "fault", "panic": {}}},
        "routes": {
            "buggy": {
                "match": [{"path": {"exact": "/bug"}}],
                "policies": ["drill"],
                "upstream": "origin",
            },
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let leader = cluster.leader();
    let term = cluster.term();
    let node = &cluster.nodes[leader];
    let load = Load::start(&[node.proxy], 2, 100, "/");
    load.wait_for_requests(10);
    for _ in 0..PANICS {
        assert_internal(&http::get(node.proxy, "/bug", &[]).unwrap());
    }
    load.wait_for_requests(10);
    load.stop_without_failure();
    assert_eq!(cluster.term(), term);
    assert_eq!(panic_count(&cluster, leader, "request"), PANICS);

    let log = until("a panic is logged", || {
        Some(node.log_text()).filter(|log| log.contains("panicked"))
    });
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("panicked"))
        .collect();
    assert!(lines.len() < PANICS / 2, "{log}");

    for part in [
        "route=buggy",
        "policy=drill",
        "request_id=",
        "fault/panic.rs",
    ] {
        assert!(lines[0].contains(part), "{}", lines[0]);
    }
}

#[test]
fn a_panic_in_a_check_refuses_the_change_and_one_in_an_installation_keeps_the_config() {
    let mut cluster = buggy(1);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let admin = cluster.admin(0);
    let proxy = cluster.nodes[0].proxy;
    assert_internal(
        &admin
            .ask("PUT", "/v1/policies/panic-in-check", &fault())
            .unwrap(),
    );

    let document = json!({"version": 1, "policies": {"panic-in-check": fault()}}).to_string();
    assert_internal(
        &admin
            .ask(
                "POST",
                "/v1/apply",
                &json!({"document": document, "dry_run": true}),
            )
            .unwrap(),
    );
    assert_eq!(
        admin
            .ask("GET", "/v1/policies/panic-in-check", &Value::Null)
            .unwrap()
            .status,
        404
    );

    // An explanation compiles its document on another thread.
    let document = json!({"version": 1, "policies": {"panic-in-install": fault()}}).to_string();
    let request = json!({"method": "GET", "url": "http://a/", "document": document});
    assert_internal(&admin.ask("POST", "/v1/explain", &request).unwrap());
    let labels = "policy=panic-in-install method=POST path=/v1/explain";
    until("the panic is logged", || {
        cluster.nodes[0].log_text().find(labels)
    });

    let reported = |cluster: &Cluster| {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        report["problems"].as_array().unwrap().iter().any(|found| {
            found["problem"] == "ConfigStuck"
                && found["what"].as_str().unwrap().contains("fault/panic.rs")
        })
    };
    admin.must("PUT", "/v1/policies/panic-in-install", &fault());
    until_true("the doctor reports the panic", || reported(&cluster));
    assert_eq!(http::get(proxy, "/", &[]).unwrap().status, 200);
    assert_eq!(
        ["check", "admin", "install"].map(|kind| panic_count(&cluster, 0, kind)),
        [1, 2, 1]
    );

    // After a restart there is no previous config, but the change can still be undone.
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.leader();
    assert!(reported(&cluster) && !cluster.admin(0).is_ready());
    cluster.admin(0).must(
        "DELETE",
        "/v1/policies/panic-in-install?wait=all",
        &Value::Null,
    );
    assert_eq!(
        http::get(cluster.nodes[0].proxy, "/", &[]).unwrap().status,
        200
    );
    assert!(!reported(&cluster));
}

#[test]
fn a_change_that_crashes_a_node_reaches_no_second_one() {
    let mut cluster = buggy(3);
    let dir = tempfile::tempdir().unwrap();
    let leader = cluster.leader();
    let term = cluster.term();
    let follower = cluster.others(leader)[0];
    assert!(
        cluster
            .admin(follower)
            .ask("PUT", "/v1/policies/crash-in-check", &fault())
            .is_err()
    );
    cluster.nodes[follower].wait_for_exit();
    assert_eq!(cluster.admin(leader).put_route("after", "30s").status, 200);
    assert_eq!(cluster.term(), term);

    // gwctl skips the node that is down, and crashes only the next one.
    let order = [follower, cluster.others(leader)[1], leader];
    let file = dir.path().join("crash.json");
    std::fs::write(
        &file,
        json!({"version": 1, "policies": {"crash-in-check": fault()}}).to_string(),
    )
    .unwrap();

    let output = cluster
        .gwctl_command()
        .env(
            "PHALANX_ADDRESS",
            order
                .map(|index| cluster.nodes[index].admin_tls.to_string())
                .join(","),
        )
        .env(
            "PHALANX_TOKEN",
            cluster.formed["admin_token"].as_str().unwrap(),
        )
        .env(
            "PHALANX_CA",
            cluster.formed["ca_certificate"].as_str().unwrap(),
        )
        .args(["apply", "-f"])
        .arg(&file)
        .output()
        .unwrap();
    assert_eq!(
        output.status.code(),
        Some(6),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    cluster.nodes[order[1]].wait_for_exit();
    assert!(cluster.admin(leader).has_route("after"));
}
