//! A node uses the content of each kind of file that a release wrote. The name server, the identity
//! provider and the receivers of the recording no longer exist.

use std::fs;

use phalanx_tests::{Cluster, Node, Origin, dns::Dns, gwnode, http, until_true};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Recorded, kinds, unpack_all};

/// Creates the node of the directory `data`, with a name server that never responds.
fn without_dns(dir: TempDir) -> Recorded {
    let dns = Dns::start();
    dns.silence(true);

    let mut recorded = Recorded::new(dir, "data");
    let contexts = recorded.gwctl.contexts.display().to_string();
    recorded.node.environment.extend([
        ("PHALANX_DNS_SERVERS".to_owned(), dns.address.to_string()),
        ("PHALANX_CONTEXT".to_owned(), contexts),
    ]);
    recorded
}

fn status(node: &Node, path: &str, headers: &[(&str, &str)]) -> u16 {
    http::get(node.proxy, path, headers).unwrap().status
}

/// Checks the counts of rate limits, the key set of the provider, and a session cookie.
fn check_policies(recorded: &Recorded) {
    let node = &recorded.node;
    assert_eq!(status(node, "/limited", &[]), 429);

    let bearer = format!("Bearer {}", recorded.expected["jwt"].as_str().unwrap());
    until_true("the stored key set verifies the token", || {
        status(node, "/api", &[("authorization", bearer.as_str())]) == 200
    });

    let host = ("host", "site.example");
    let cookie = ("cookie", recorded.expected["cookies"].as_str().unwrap());
    until_true("the session is valid", || {
        status(node, "/", &[host, cookie]) == 200
    });
    assert_eq!(status(node, "/", &[host]), 401);
}

fn check_dns_answers(recorded: &Recorded) {
    let admin = &recorded.node.admin;
    let addresses = recorded.expected["addresses"].as_array().unwrap();
    until_true("the targets have their stored addresses", || {
        let report = admin.must("GET", "/v1/health/targets", &Value::Null);
        let targets = report["items"].as_array().unwrap();
        addresses
            .iter()
            .all(|address| targets.iter().any(|target| target["address"] == *address))
    });
}

/// Checks the node's own past day, the copy of another node's day, and the crash.
fn check_statistics(recorded: &Recorded) {
    let line = recorded.on_socket("traffic --route counted --since 7d");
    until_true("the statistics have the request of each day", || {
        recorded.gwctl.json(&line)["total"]["requests"] == 2
    });

    let admin = &recorded.node.admin;
    let report = admin.must("GET", "/v1/traffic/admitted", &Value::Null);
    assert_eq!(report["crashes"][0]["node_id"], admin.id(), "{report}");
}

fn check_spool(recorded: &Recorded) {
    let receiver = Origin::start();
    let upstream = json!({"targets": [{"address": receiver.address.to_string()}]});
    let admin = &recorded.node.admin;
    admin.must("PUT", "/v1/upstreams/logs", &upstream);
    until_true("the sink sends the waiting record", || {
        receiver.served() > 0
    });
}

/// Checks the assets of the current version of a site, and those of the version before it.
fn check_site(recorded: &Recorded) {
    // Version 0.4.0 had no sites.
    if recorded.expected["config"]["sites"].is_null() {
        return;
    }
    for release in [1, 2] {
        let path = format!("/assets/app-{release}.js");
        let answer = http::get(recorded.node.proxy, &path, &[("host", "app.example")]).unwrap();
        assert_eq!(answer.body, format!("script {release}").into_bytes());
    }
}

#[test]
fn a_node_continues_with_the_files_of_each_release() {
    for dir in unpack_all("files") {
        let mut recorded = without_dns(dir);
        recorded.start();
        recorded.check_config();
        check_policies(&recorded);
        check_dns_answers(&recorded);
        check_statistics(&recorded);
        check_spool(&recorded);
        check_site(&recorded);

        let contexts = recorded.gwctl.must("context list");
        assert!(contexts.contains("serve"), "{contexts}");

        recorded.node.stop();
        kinds::check_recorded(&recorded.node.data);
    }
}

#[test]
fn a_node_reports_the_backlog_of_quotas_of_each_release() {
    let has_backlog = |dir: &TempDir| dir.path().join("moving/quota-backlog").exists();
    let dirs: Vec<TempDir> = unpack_all("files")
        .into_iter()
        .filter(has_backlog)
        .collect();
    assert!(!dirs.is_empty());
    for dir in dirs {
        // `data` has the restored cluster, to which the other node was moving.
        let backlog = |node: &str| dir.path().join(node).join("quota-backlog");
        fs::copy(backlog("moving"), backlog("data")).unwrap();
        let mut recorded = without_dns(dir);
        recorded.start();

        let line = recorded.on_socket("usage --policy monthly");
        until_true("the usage is stored", || {
            recorded.gwctl.json(&line)["items"][0]["replicated"] == 1
        });
    }
}

#[test]
fn a_killed_node_keeps_the_open_minute_of_each_release() {
    for dir in unpack_all("files") {
        // Version 0.4.0 did not save it.
        if !dir.path().join("killed").exists() {
            continue;
        }
        let mut recorded = Recorded::new(dir, "killed");
        recorded.start();
        let line = recorded.on_socket("traffic --route counted --since 7d");
        assert_eq!(recorded.gwctl.json(&line)["total"]["requests"], 1);
    }
}

#[test]
fn a_node_knows_which_objects_came_from_the_served_file_of_each_release() {
    for dir in unpack_all("files") {
        let file = dir.path().join("served.yaml");
        let name = dir.path().file_name().unwrap().to_string_lossy();
        // Only later releases mark that a document has disabled a consumer.
        let is_blocked = name.starts_with("0.4.0");
        // A file without any route would wait for a confirmation.
        let text = "version: 1
consumers: {paused: {}}
routes: {new: {match: [{path: {exact: /new}}], respond: {status: 200}}}
";
        fs::write(&file, text).unwrap();
        let mut recorded = without_dns(dir);
        recorded.node.subcommand = vec![
            "serve".to_owned(),
            "-f".to_owned(),
            file.display().to_string(),
        ];
        recorded.start();

        let admin = &recorded.node.admin;
        until_true("the route of the old file is deleted", || {
            !admin.has_route("from-file")
        });
        assert!(admin.has_route("counted"));
        let exported = recorded.gwctl.json(&recorded.on_socket("export"));
        let is_disabled = exported["consumers"]["paused"]["disabled"] == true;
        assert_eq!(is_disabled, is_blocked, "{exported}");
    }
}

#[test]
fn a_node_finishes_forming_the_cluster_of_each_release() {
    for dir in unpack_all("files") {
        let mut recorded = Recorded::new(dir, "forming");
        recorded.start();
        assert_eq!(recorded.node.admin.put_route("new", "30s").status, 200);
    }
}

#[test]
fn a_node_joins_a_cluster_after_the_interrupted_join_or_move_of_each_release() {
    for dir in unpack_all("files") {
        let mut joining = Node::new(&gwnode(), dir.path().join("joining"), None);
        joining.start();
        let mut moving = Node::new(&gwnode(), dir.path().join("moving"), None);
        moving.start();
        until_true("the node continues its move", || {
            moving.log_text().contains("not joined yet")
        });

        let cluster = Cluster::form(1);
        let address = cluster.nodes[0].peer.to_string();
        for node in [&joining, &moving] {
            let request = json!({"address": address, "token": cluster.token()});
            node.admin.must("POST", "/v1/cluster/join", &request);
            until_true("the node is ready", || node.admin.is_ready());
        }
    }
}
