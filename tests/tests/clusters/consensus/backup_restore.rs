//! Promise 11: a restored cluster has exactly the config of the backup, a new epoch and a higher
//! revision. A cluster without a majority can be restored from one member.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use phalanx_tests::{
    Admin, Cluster, Node, Origin, http,
    invariant::{Restored, State},
    until_true,
};
use serde_json::{Value, json};

fn backup(cluster: &Cluster, index: usize, file: &Path) {
    let socket = cluster.nodes[index].data.join("admin.sock");
    let socket = socket.to_str().expect("UTF-8");
    let file = file.to_str().expect("UTF-8");
    cluster.gwctl(&[
        "--socket",
        socket,
        "cluster",
        "backup",
        "--no-encryption",
        file,
    ]);
}

/// Creates an admin token, and returns its path in the admin API.
fn create_token(admin: &Admin) -> String {
    let body = json!({"role": "viewer", "label": "ana"});
    let token = admin.must("POST", "/v1/tokens", &body);
    format!("/v1/tokens/{}", token["id"].as_str().unwrap())
}

fn wait_until_ready(cluster: &Cluster) {
    until_true("the restored node is the leader", || {
        cluster.admin(0).is_ready()
    });
}

/// Sends a request with this API key, and returns the status.
fn status_with_key(node: &Node, key: &str) -> u16 {
    http::get(node.proxy, "/keyed", &[("x-api-key", key)])
        .expect("the node responds")
        .status
}

/// Runs `gwctl cluster join` on a member of `from`, with a token of the first node of `to`.
fn try_move(from: &Cluster, index: usize, to: &Cluster) -> Result<(), String> {
    let made = to.admin(0).must("POST", "/v1/cluster/tokens", &json!({}));
    let address = to.nodes[0].peer.to_string();
    let token = made["token"].as_str().unwrap();
    let mut gwctl = from.gwctl_command();
    gwctl.args(["cluster", "join", &address, "--token", token]);
    gwctl.arg("--data").arg(&from.nodes[index].data);

    let output = gwctl.output().unwrap();
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_backup_is_restored_exactly_with_a_new_epoch_and_a_higher_revision() {
    let mut old = Cluster::form(3);
    let origin = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    let document = json!({
        "version": 1,
        "upstreams": {"origin": {"targets": [{"address": origin.address.to_string()}]}},
        "policies": {"keys": {"type": "api-key"}},
        "consumers": {"ann": {}},
        "routes": {
            "keyed": {
                "match": [{"path": {"prefix": "/keyed"}}],
                "upstream": "origin",
                "policies": ["keys"],
            },
            "open": {"upstream": "origin"},
        },
    });
    old.admin(1).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let key = old
        .admin(0)
        .must("POST", "/v1/keys?wait=all", &json!({"consumer": "ann"}))["key"]
        .clone();
    let key = key.as_str().unwrap();
    let file = dir.path().join("backup");
    let before = State::read(old.admin(0));
    backup(&old, 1, &file);
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );

    // Changes after the backup are not in it.
    assert_eq!(old.admin(2).put_route("later", "10s").status, 200);
    // The restored revision must also be higher than the revision of this change.
    let before = State {
        status: old.admin(0).status(),
        ..before
    };

    let mut new = Cluster::restored(&file);
    wait_until_ready(&new);
    let restored = Restored {
        before,
        after: State::read(new.admin(0)),
    };
    assert_eq!(restored.problems(), Vec::<String>::new());
    assert_eq!(restored.after.status["epoch"], 2);
    assert_eq!(status_with_key(&new.nodes[0], key), 200);
    assert_eq!(status_with_key(&new.nodes[0], "no key"), 401);

    // A member does not move to a cluster that lacks its changes.
    until_true("the old node has the later change", || {
        old.admin(0).has_route("later")
    });
    let errors = try_move(&old, 0, &new).unwrap_err();
    assert!(errors.contains("may lack changes of this node"), "{errors}");

    // The restored cluster works like any other: nodes can join and restart, and the config can
    // change.
    new.join();
    new.join();
    assert_eq!(new.admin(2).put_route("new", "10s").status, 200);
    let index = new.leader();
    new.nodes[index].kill();
    let others = new.others(index);
    new.leader_among(&others);
    new.nodes[index].start();
    until_true("the restarted node has the newest config", || {
        new.admin(index).has_route("new")
    });
    assert_eq!(status_with_key(&new.nodes[index], key), 200);

    // The old cluster still works, and neither cluster knows of the other.
    assert_eq!(old.admin(1).put_route("older", "10s").status, 200);
    assert!(!old.admin(1).has_route("new") && !new.admin(index).has_route("older"));
    assert_eq!(
        old.admin(1).status()["members"].as_array().unwrap().len(),
        3
    );

    // Restoring a backup of the restored cluster increases the epoch again.
    let second = dir.path().join("second");
    backup(&new, 0, &second);
    for node in new.nodes[1..].iter_mut().chain(&mut old.nodes[1..]) {
        node.kill();
    }
    let third = Cluster::restored(&second);
    wait_until_ready(&third);
    assert_eq!(third.admin(0).status()["epoch"], 3);
    assert!(third.admin(0).has_route("new"));

    // Only a member of the epoch before moves there.
    let errors = try_move(&old, 0, &third).unwrap_err();
    assert!(errors.contains("may lack changes of this node"), "{errors}");
    try_move(&new, 0, &third).unwrap();
    until_true("the node has moved", || new.admin(0).status()["epoch"] == 3);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_cluster_without_a_majority_is_restored_from_one_member() {
    let mut old = Cluster::form(3);
    let origin = Origin::start();
    old.route_to(&origin, 0);
    for n in 0..10 {
        assert_eq!(
            old.admin(n % 3)
                .put_route(&format!("route-{n}"), "10s")
                .status,
            200
        );
    }

    until_true("the third node has all routes", || {
        old.admin(2).has_route("route-9")
    });
    let before = State::read(old.admin(2));
    for index in [0, 1] {
        old.nodes[index].kill();
        fs::remove_dir_all(&old.nodes[index].data).unwrap();
    }
    until_true("there is no quorum", || {
        old.admin(2).put_route("in-vain", "10s").status == 503
    });
    assert_eq!(http::get(old.nodes[2].proxy, "/", &[]).unwrap().status, 200);

    // A data directory in use can't be restored.
    let idle = Node::new(
        &old.nodes[2].program,
        old.nodes[2].data.with_file_name("restored"),
        None,
    );
    let refused = idle.restore(&old.nodes[2].data);
    assert!(!refused.status.success());
    let errors = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(errors.contains("is in use by a running gwnode"), "{errors}");

    old.nodes[2].kill();
    let mut new = Cluster::restored(&old.nodes[2].data);
    wait_until_ready(&new);
    assert_eq!(
        Restored {
            before,
            after: State::read(new.admin(0))
        }
        .problems(),
        Vec::<String>::new()
    );
    assert_eq!(http::get(new.nodes[0].proxy, "/", &[]).unwrap().status, 200);

    new.join();
    new.join();
    assert_eq!(new.admin(1).put_route("after", "10s").status, 200);
}

#[test]
fn a_node_that_has_run_without_a_cluster_accepts_a_restore() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(cluster.admin(0).put_route("a", "10s").status, 200);
    let file = dir.path().join("backup");
    backup(&cluster, 0, &file);

    let mut node = Node::new(&cluster.nodes[0].program, dir.path().join("data"), None);
    node.start();
    node.stop();
    let restored = node.restore(&file);
    assert!(restored.status.success(), "{restored:?}");

    let text = String::from_utf8_lossy(&restored.stdout);
    assert!(
        text.contains("Time of its last change: 2") && text.contains("backup_dir"),
        "{text}"
    );

    node.start();
    until_true("the restored node is the leader", || node.admin.is_ready());
    assert!(node.admin.has_route("a"));
    assert_steps_after_a_restore_are_checked(&node.admin);
}

#[test]
fn a_backup_does_not_undo_the_revocations_of_a_directory_that_was_moved_away() {
    let mut cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let token = create_token(cluster.admin(0));
    let outdated = dir.path().join("outdated");
    backup(&cluster, 0, &outdated);
    cluster.admin(0).must("DELETE", &token, &Value::Null);
    let current = dir.path().join("current");
    backup(&cluster, 0, &current);

    let node = &mut cluster.nodes[0];
    node.stop();
    let _copy = node.copy_to(node.data.with_extension("copy"));
    fs::rename(&node.data, node.data.with_extension("old")).unwrap();
    let rehearsal = node.restore_with(&outdated, &["--discard-newer"]);
    assert!(rehearsal.status.success(), "{rehearsal:?}");
    fs::rename(&node.data, node.data.with_extension("drill")).unwrap();

    let refused = node.restore(&outdated);
    let errors = String::from_utf8_lossy(&refused.stderr);
    for name in [".old", ".copy"] {
        let line = format!("{name} has later changes: revision ");
        assert!(errors.contains(&line), "{errors}");
    }
    assert!(errors.contains(", last change 2"), "{errors}");
    assert!(!errors.contains(".drill"), "{errors}");
    assert!(!node.data.exists());

    assert!(node.restore(&current).status.success());
    fs::remove_dir_all(&node.data).unwrap();
    let restored = node.restore_with(&outdated, &["--discard-newer"]);
    assert!(restored.status.success(), "{restored:?}");
}

#[test]
fn a_node_does_not_move_to_a_cluster_with_a_token_that_it_has_deleted() {
    let old = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let token = create_token(old.admin(0));
    let file = dir.path().join("backup");
    backup(&old, 0, &file);
    old.admin(0).must("DELETE", &token, &Value::Null);

    let new = Cluster::restored(&file);
    wait_until_ready(&new);
    let errors = try_move(&old, 0, &new).unwrap_err();
    let id = token.rsplit('/').next().unwrap();
    assert!(errors.contains(id), "{errors}");

    // The old node also lacks a new token, which is no reason to stay.
    new.admin(0).must("DELETE", &token, &Value::Null);
    create_token(new.admin(0));
    try_move(&old, 0, &new).unwrap();
}

/// Sends invalid variants of the requests with which an admin takes over a restored cluster.
fn assert_steps_after_a_restore_are_checked(admin: &Admin) {
    let assert_refused = |method: &str, path: &str, body: &Value, expected: &str| {
        let answer = admin.ask(method, path, body).unwrap();
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status >= 400 && text.contains(expected), "{text}");
    };

    assert_refused(
        "DELETE",
        "/v1/tokens/none",
        &Value::Null,
        "no such admin token",
    );
    assert_refused(
        "DELETE",
        "/v1/cluster/tokens/none",
        &Value::Null,
        "no such join token",
    );
    assert_refused(
        "POST",
        "/v1/cluster/transfer",
        &json!({"to": 99}),
        "has no vote",
    );
    for (addresses, expected) in [
        (vec!["127.0.0.1:1"; 7], "give at most 6 addresses"),
        (vec!["127.0.0.1:1", "127.0.0.1"], "is not an address"),
        (vec!["127.0.0.1:0"], "is not an address"),
        (vec![":7000"], "is not an address"),
    ] {
        let body = json!({"addresses": addresses});
        assert_refused("POST", "/v1/cluster/reconnect", &body, expected);
    }

    let freeze = "/v1/cluster/freeze";
    let too_long = "x".repeat(301);
    for reason in ["", " ", "a\nb", too_long.as_str()] {
        assert_refused("PUT", freeze, &json!({"reason": reason}), "1 to 300 bytes");
    }
    let reason = "x".repeat(300);
    admin.must("PUT", freeze, &json!({"reason": reason}));
    assert_refused("PUT", "/v1/consumers/ann", &json!({}), "is frozen");
    admin.must("DELETE", freeze, &Value::Null);
    admin.must("PUT", "/v1/consumers/ann", &json!({}));
}

#[test]
fn invalid_backups_and_folders_in_use_are_rejected_without_changes() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(cluster.admin(0).put_route("a", "10s").status, 200);
    let file = dir.path().join("backup");
    backup(&cluster, 0, &file);

    let original = fs::read(&file).unwrap();
    let node = Node::new(&cluster.nodes[0].program, dir.path().join("data"), None);
    let refused = |source: &Path| {
        let refused = node.restore(source);
        assert_eq!(refused.status.code(), Some(1));
        assert!(!node.data.join("identity.json").exists());
        String::from_utf8_lossy(&refused.stderr).into_owned()
    };
    for at in [0, 9, original.len() / 2, original.len() - 1] {
        let mut bytes = original.clone();
        bytes[at] ^= 0x10;
        fs::write(&file, &bytes).unwrap();
        let errors = refused(&file);
        assert!(
            errors.contains(file.to_str().unwrap()) && errors.contains("frame"),
            "{errors}"
        );
        fs::write(&file, &original[..at]).unwrap();
        assert!(refused(&file).contains("frame"));
    }
    assert!(refused(&dir.path().join("none")).contains("No such file"));
    assert!(refused(dir.path()).contains("is not the data directory of a node"));
    assert!(refused(&cluster.nodes[0].data).contains("is in use by a running gwnode"));

    fs::write(dir.path().join("lock"), "").unwrap();
    let with_key = node.restore_with(dir.path(), &["--identity", "key"]);
    let errors = String::from_utf8_lossy(&with_key.stderr);
    assert!(errors.contains("leave out the key"), "{errors}");

    fs::write(&file, &original).unwrap();
    fs::create_dir(&node.data).unwrap();
    fs::write(node.data.join("other"), "").unwrap();
    assert!(refused(&file).contains("is not empty (it contains other)"));

    fs::remove_file(node.data.join("other")).unwrap();
    assert!(node.restore(&file).status.success());
    // The restored data is not overwritten.
    let identity = fs::read(node.data.join("identity.json")).unwrap();
    assert!(!node.restore(&file).status.success());
    assert_eq!(fs::read(node.data.join("identity.json")).unwrap(), identity);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn the_traffic_of_all_nodes_survives_restores_and_counts_once() {
    let mut old = Cluster::form(2);
    let origin = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    old.route_to(&origin, 0);

    let send = |node: &Node| assert_eq!(http::get(node.proxy, "/", &[]).unwrap().status, 200);
    let until_counted = |cluster: &Cluster, index: usize, requests: u64| {
        until_true("each request counts once", || {
            let report = cluster
                .admin(index)
                .must("GET", "/v1/traffic?since=90d", &Value::Null);
            report["silent"].is_null() && report["total"]["requests"] == requests
        });
    };
    for node in &old.nodes {
        send(node);
    }
    until_counted(&old, 0, 2);
    backup(&old, 0, &dir.path().join("first"));
    for node in &mut old.nodes {
        node.kill();
    }

    let mut second = Cluster::restored(&dir.path().join("first"));
    wait_until_ready(&second);
    second.join();
    send(&second.nodes[0]);
    until_counted(&second, 1, 3);
    backup(&second, 1, &dir.path().join("second"));
    for node in &mut second.nodes {
        node.kill();
    }

    let mut third = Cluster::restored(&dir.path().join("second"));
    wait_until_ready(&third);
    send(&third.nodes[0]);
    until_counted(&third, 0, 4);
    third.nodes[0].stop();

    let fourth = Cluster::restored(&third.nodes[0].data);
    wait_until_ready(&fourth);
    until_counted(&fourth, 0, 4);
    let bill = fourth
        .admin(0)
        .must("GET", "/v1/traffic/admitted?since=90d", &Value::Null);
    assert_eq!(
        bill["former"].as_array().map(Vec::len),
        Some(4),
        "former members keep their names"
    );
    assert_eq!(
        bill["left"],
        Value::Null,
        "all members have answered, so none has a gap"
    );
    assert!(
        bill["restores"][0]["from_s"].is_u64(),
        "the gaps of restores survive further restores: {bill}"
    );
}

#[test]
fn a_bill_names_the_members_whose_requests_a_restore_lacks() {
    let mut old = Cluster::form(3);
    let dir = tempfile::tempdir().unwrap();
    let leader = old.leader_among(&[0, 1, 2]);
    let silent = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let silent_id = old.admin(silent).id();
    let other_id = old.admin(other).id();
    old.nodes[silent].kill();
    backup(&old, leader, &dir.path().join("backup"));
    old.nodes[leader].kill();
    old.nodes[other].kill();

    let gaps = |source: &Path| {
        let new = Cluster::restored(source);
        wait_until_ready(&new);
        let bill = new
            .admin(0)
            .must("GET", "/v1/traffic/admitted?since=90d", &Value::Null);
        // Only a backup lacks the time until its restore.
        assert_eq!(bill["restores"].is_array(), source.is_file(), "{bill}");
        bill["left"].clone()
    };
    assert_eq!(gaps(&dir.path().join("backup")), json!([silent_id]));
    assert_eq!(
        gaps(&old.nodes[leader].data),
        json!([silent_id.min(other_id), silent_id.max(other_id)])
    );
}
