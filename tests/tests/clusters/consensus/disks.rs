//! A disk that hangs or is rolled back is named, and its node does not pass for healthy.

use std::{path::Path, process::Command, time::Duration};

use phalanx_tests::{Cluster, Preload, http, member, until, until_true};
use serde_json::{Value, json};

fn wait_until_whole(cluster: &Cluster, route: &str) {
    until_true(
        "all nodes are healthy and ready, and have the route",
        || {
            let is_well = |index: usize| {
                let admin = cluster.admin(index);
                member::is_whole(&admin.status(), 3) && admin.is_ready() && admin.has_route(route)
            };
            (0..3).all(is_well)
        },
    );
}

/// Forms a cluster of three. The returned library controls the disk of the second node.
fn form_with_preload(folder: &Path) -> (Cluster, Preload) {
    let preload = Preload::build(folder);
    let mut cluster = Cluster::form(3);
    cluster.nodes[1].kill();
    preload.load(&mut cluster.nodes[1], 0);
    cluster.nodes[1].start();
    (cluster, preload)
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_and_named_and_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, preload) = form_with_preload(dir.path());
    let hung = cluster.admin(1);
    let other = cluster.admin(0).within(Duration::from_secs(60));
    let id = until("the node is a member again", || {
        hung.status()["node_id"].as_u64()
    });
    until_true("the node leads", || {
        drop(other.ask("POST", "/v1/cluster/transfer", &json!({"to": id})));
        other.status()["leader"] == id
    });

    preload.set_sync_time(Duration::from_secs(3_600));
    until_true("a change is accepted", || {
        other.put_route("new", "10s").status == 200
    });

    let refusal = until("the node is not ready", || {
        hung.ask("GET", "/readyz", &Value::Null)
            .ok()
            .filter(|answer| answer.status == 503)
    });
    assert!(
        refusal.json().to_string().contains("its disk is stalled"),
        "{}",
        refusal.json()
    );

    until("the status names the disk", || {
        let status = other.status();
        let member = status["members"]
            .as_array()?
            .iter()
            .find(|member| member["id"] == id)?;
        let is_named =
            member["health"] == "faulty" && member["problem"].as_str()?.contains("a sync of");
        (is_named && status["quorum"] == true && status["tolerates"] == 0).then_some(())
    });

    until("the doctor names the disk", || {
        let report = other.must("GET", "/v1/problems", &Value::Null);
        report["problems"]
            .as_array()?
            .iter()
            .find(|found| found["problem"] == "DiskFault")
            .map(drop)
    });
    assert!(other.is_ready());

    let refused = hung
        .within(Duration::from_secs(60))
        .put_route("refused", "1s");
    assert_eq!(
        (refused.status, refused.json()["code"].as_str()),
        (503, Some("disk"))
    );

    preload.set_sync_time(Duration::ZERO);
    wait_until_whole(&cluster, "new");
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_node_whose_disk_hangs_announces_its_shutdown_and_exits() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, preload) = form_with_preload(dir.path());
    // A node saves the counts of such a limit when it stops.
    let document = json!({
        "version": 1,
        "policies": {
            "daily": {
                "type": "rate-limit",
                "by": "address",
                "limit": {"requests": 100, "per": "1d"},
            },
        },
        "routes": {
            "limited": {
                "match": [{"path": {"prefix": "/"}}],
                "policies": ["daily"],
                "respond": {"status": 200},
            },
        },
    });
    until_true("the node is ready", || cluster.admin(1).is_ready());
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/", &[]).unwrap().status,
        200
    );
    let id = cluster.admin(1).id();

    preload.set_sync_time(Duration::from_secs(3_600));
    cluster.nodes[1].stop();
    until("the others know of the shutdown", || {
        let status = cluster.admin(0).status();
        let member = status["members"]
            .as_array()?
            .iter()
            .find(|member| member["id"] == id)?;
        (member["phase"] == "stopped").then_some(())
    });
}

#[test]
fn a_node_whose_data_directory_is_rolled_back_says_so_and_catches_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    let data = cluster.nodes[follower].data.clone();
    let copy = dir.path().join("copy");
    let copy_tree = |from: &Path, to: &Path| {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([from, to])
                .status()
                .unwrap()
                .success()
        );
    };
    cluster.nodes[follower].kill();
    copy_tree(&data, &copy);
    cluster.nodes[follower].start();
    assert_eq!(cluster.admin(leader).put_route("lost", "10s").status, 200);

    wait_until_whole(&cluster, "lost");
    // Once the follower has this change, the leader has its acknowledgement of the one before.
    assert_eq!(cluster.admin(leader).put_route("last", "10s").status, 200);
    wait_until_whole(&cluster, "last");

    cluster.nodes[follower].kill();
    std::fs::remove_dir_all(&data).unwrap();
    copy_tree(&copy, &data);
    cluster.nodes[follower].start();
    wait_until_whole(&cluster, "last");
    until_true("the node logs the cause", || {
        cluster.nodes[follower]
            .log_text()
            .contains("was rolled back")
    });
}
