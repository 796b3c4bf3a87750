//! `gwctl tap` shows the requests of all nodes, to admins with the right role.

use std::{
    io::{BufRead, BufReader, Lines, Write},
    os::unix::net::UnixStream,
    process::{Child, ChildStdout, Stdio},
};

use phalanx_tests::{
    Origin,
    gwctl::{Gwctl, formed},
    http, until, until_true,
};
use serde_json::{Value, json};

/// Starts `gwctl tap`, and returns its lines once the tap runs on all nodes.
fn start(gwctl: &Gwctl, options: &str, when: &str) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut command = gwctl.command(&format!("tap {options}"));
    let mut child = command
        .args(["--when", when])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut note = String::new();
    BufReader::new(child.stderr.as_mut().unwrap())
        .read_line(&mut note)
        .unwrap();
    assert!(note.starts_with("Watching all nodes"), "{note}");
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    (child, lines)
}

#[test]
fn a_tap_shows_all_nodes_and_is_limited_by_roles_and_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let (mut cluster, gwctl) = formed(dir.path());
    let second = cluster.join();
    cluster.route_to(&origin, 0);

    let post = |index: usize, path: &str| {
        let mut connection = http::connect(cluster.nodes[index].proxy).unwrap();
        http::exchange(
            &mut connection,
            "POST",
            path,
            &[("cookie", "hush")],
            b"hello",
        )
        .unwrap();
    };
    let audit_log = || cluster.admin(0).must("GET", "/v1/audit", &Value::Null)["items"].clone();

    // A client that never reads, and two that do.
    let mut stuck = UnixStream::connect(cluster.admin(0).socket()).unwrap();
    stuck
        .write_all(b"GET /v1/tap?for=10m HTTP/1.1\r\nHost: a\r\n\r\n")
        .unwrap();

    let before = audit_log();
    let (rows, mut row_lines) = start(&gwctl, "", "path == '/wanted'");
    assert_eq!(audit_log(), before);
    let (objects, mut object_lines) =
        start(&gwctl, "--headers --body 4KiB -o json", "path == '/wanted'");
    let record = &audit_log()[0];
    assert_eq!(record["request"], "GET /v1/tap");
    assert_eq!(
        record["message"],
        "headers and 4KiB of bodies for 1m when path == '/wanted'"
    );

    for (index, id) in [(1, second), (0, cluster.admin(0).id())] {
        post(index, "/other");
        post(index, "/wanted");
        let seen: Value = serde_json::from_str(&object_lines.next().unwrap().unwrap()).unwrap();
        assert!(
            seen["node_id"] == id
                && seen["path"] == "/wanted"
                && seen["request"]["body"] == "hello",
            "{seen}"
        );
        assert_eq!(seen["request"]["headers"]["cookie"], json!(["<hidden>"]));
    }
    assert!(row_lines.next().unwrap().unwrap().starts_with("TIME "));
    assert!(
        row_lines
            .next()
            .unwrap()
            .unwrap()
            .ends_with("  127.0.0.1        POST /wanted")
    );

    let viewer = cluster.admin(0).must(
        "POST",
        "/v1/tokens",
        &json!({"role": "viewer", "label": "vera"}),
    );
    let viewer = format!("--token {}", viewer["token"].as_str().unwrap());
    gwctl.fails(
        &format!("tap --headers {viewer}"),
        7,
        "need the role operator",
    );
    gwctl.fails("tap --when stauts>1", 1, "the condition is invalid");
    gwctl.fails("tap --for 11m", 1, "at most 10m");
    gwctl.fails("tap --body 1MiB", 1, "at most 64KiB");

    let (last, _) = start(&gwctl, &viewer, "false");
    until("all places are taken", || {
        gwctl.run("tap --for 1ms").err.find("has 4 taps already")
    });
    for mut child in [rows, objects, last] {
        child.kill().unwrap();
        child.wait().unwrap();
    }

    let ended = until("a place is free", || {
        Some(gwctl.run("tap --for 1ms")).filter(|ran| ran.code == 0)
    });
    assert!(ended.err.ends_with("0 requests in 1ms.\n"), "{}", ended.err);
}

#[test]
fn a_tap_ends_with_its_token() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let made = cluster.admin(0).must(
        "POST",
        "/v1/tokens",
        &json!({"role": "operator", "label": "thief"}),
    );
    let (mut tap, _lines) = start(
        &gwctl,
        &format!("--for 10m --token {}", made["token"].as_str().unwrap()),
        "true",
    );
    cluster.admin(0).must(
        "DELETE",
        &format!("/v1/tokens/{}", made["id"].as_str().unwrap()),
        &Value::Null,
    );
    assert!(!until("the tap has ended", || tap.try_wait().unwrap()).success());
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_node_that_has_missed_the_deletion_of_a_token_cannot_tap_the_others() {
    let cluster = phalanx_tests::Cluster::form_linked(3);
    let dir = tempfile::tempdir().unwrap();
    let leader = cluster.leader();
    let [lagging, other] = cluster.others(leader)[..] else {
        panic!("there are two followers")
    };

    let made = cluster.admin(lagging).must(
        "POST",
        "/v1/tokens",
        &json!({"role": "viewer", "label": "thief"}),
    );
    let id = made["id"].as_str().unwrap();
    let is_known = || {
        cluster
            .admin(other)
            .must("GET", "/v1/tokens", &Value::Null)
            .to_string()
            .contains(id)
    };
    until_true("the token has arrived", is_known);
    cluster.cut(leader, lagging);
    cluster.cut(lagging, leader);
    cluster
        .admin(leader)
        .must("DELETE", &format!("/v1/tokens/{id}"), &Value::Null);
    until_true("the deletion has arrived", || !is_known());

    let ca = dir.path().join("ca.pem");
    std::fs::write(&ca, cluster.formed["ca_certificate"].as_str().unwrap()).unwrap();
    let address = cluster.nodes[lagging].admin_tls;
    let token = made["token"].as_str().unwrap();
    let tap = Gwctl::new(dir.path()).run(&format!(
        "--address {address} --ca {} --token {token} tap --for 1s",
        ca.display()
    ));
    let notice = format!("#{} ", cluster.admin(other).id());
    assert!(
        tap.err
            .lines()
            .any(|line| line.contains(&notice) && line.contains("not answer")),
        "{}",
        tap.err
    );
}
