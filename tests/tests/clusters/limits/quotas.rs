//! Quotas for calendar periods: all nodes share them, and they survive a restart of the whole
//! cluster.

use phalanx_tests::{Cluster, http, until, until_true};
use serde_json::{Value, json};

const QUOTA: u64 = 60;

/// Applies a monthly quota for each tenant.
fn apply_quota(cluster: &Cluster, requests: u64) {
    let document = json!({
        "version": 1,
        "policies": {"monthly": {
            "type": "quota",
            "by": {"header": "x-tenant"},
            "limit": {"requests": requests, "per": "month", "time_zone": "Europe/Berlin"},
        }},
        "routes": {"all": {"policies": ["monthly"], "respond": {"status": 200}}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
}

/// Sends requests of this tenant through a node, and returns how many were admitted.
fn admits(cluster: &Cluster, index: usize, tenant: &str, times: u64) -> u64 {
    let proxy = cluster.nodes[index].proxy;
    let send = || {
        http::get(proxy, "/", &[("x-tenant", tenant)])
            .expect("the node responds")
            .status
    };
    (0..times).map(|_| u64::from(send() == 200)).sum()
}

/// Returns the usage of this tenant as reported by a node.
fn usage(cluster: &Cluster, index: usize, tenant: &str) -> Option<Value> {
    let usage = cluster
        .admin(index)
        .ask("GET", "/v1/usage?policy=monthly", &Value::Null)
        .ok()?
        .json();
    let items = usage["items"].as_array()?;
    items
        .iter()
        .find(|item| item["by"] == format!("x-tenant {tenant}"))
        .cloned()
}

fn committed_usage(cluster: &Cluster, index: usize, tenant: &str) -> Option<u64> {
    usage(cluster, index, tenant)?["replicated"].as_u64()
}

fn wait_for_usage(cluster: &Cluster, index: usize, tenant: &str, expected: u64) {
    until_true("the usage is committed", || {
        committed_usage(cluster, index, tenant) == Some(expected)
    });
}

fn wait_until_connected(cluster: &Cluster, index: usize) {
    until("the node reaches the others", || {
        let limits = cluster
            .admin(index)
            .ask("GET", "/v1/limits", &Value::Null)
            .ok()?
            .json();
        (limits["nodes"] == 3).then_some(())
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn usage_is_shared_and_survives_a_restart_of_all_nodes() {
    let mut cluster = Cluster::form(3);
    apply_quota(&cluster, QUOTA);
    for index in 0..3 {
        wait_until_connected(&cluster, index);
    }
    for index in 0..3 {
        assert_eq!(admits(&cluster, index, "a", 10), 10);
    }
    assert_eq!(admits(&cluster, 1, "b", 5), 5);

    for index in 0..3 {
        wait_for_usage(&cluster, index, "a", 30);
    }
    let shown = usage(&cluster, 1, "a").expect("the tenant has a usage");
    assert_eq!(
        (&shown["requests"], &shown["used"]),
        (&json!(QUOTA), &json!(30))
    );
    assert_eq!(shown["nodes"].as_array().map(Vec::len), Some(3), "{shown}");

    // A restarted node continues to count.
    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    wait_for_usage(&cluster, 2, "a", 30);
    wait_until_connected(&cluster, 2);
    assert_eq!(admits(&cluster, 2, "a", 10), 10);

    for index in 0..3 {
        wait_for_usage(&cluster, index, "a", 40);
    }
    // All nodes restart. One of them shuts down gracefully, and so reports its last requests.
    assert_eq!(admits(&cluster, 0, "b", 7), 7);

    cluster.nodes[0].stop();
    for index in 1..3 {
        wait_for_usage(&cluster, index, "b", 12);
        cluster.nodes[index].kill();
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    for index in 0..3 {
        wait_for_usage(&cluster, index, "a", 40);
    }
    for index in 0..3 {
        wait_until_connected(&cluster, index);
    }

    let mut left = 0;
    let mut refused = 0;
    until_true("all nodes reject requests", || {
        let now: u64 = (0..3).map(|index| admits(&cluster, index, "a", 1)).sum();
        left += now;
        refused = if now == 0 { refused + 1 } else { 0 };
        refused >= 20
    });
    assert!((18..=22).contains(&left), "{left}");

    let answer =
        http::get(cluster.nodes[1].proxy, "/", &[("x-tenant", "a")]).expect("the node responds");
    let after = answer
        .header("retry-after")
        .and_then(|text| text.parse::<u64>().ok())
        .expect("a number");
    assert!(
        answer.status == 429 && after <= 31 * 86_400 + 3_600,
        "{answer:?}"
    );

    // A larger quota takes effect immediately. The other tenant still has the rest of its quota.
    apply_quota(&cluster, QUOTA + 10);
    let more = admits(&cluster, 1, "a", 30) + admits(&cluster, 2, "a", 30);
    assert!((8..=12).contains(&more), "{more}");
    assert_eq!(admits(&cluster, 0, "b", 5), 5);
    let socket = cluster
        .admin(1)
        .socket()
        .to_str()
        .expect("the path is UTF-8");
    let shown = cluster.gwctl(&["--socket", socket, "usage", "--policy", "monthly"]);
    assert!(
        shown.contains("x-tenant b") && shown.contains("2 of 2 keys"),
        "{shown}"
    );
}

#[test]
fn the_usage_shows_a_new_limit_before_the_next_request() {
    let cluster = Cluster::form(1);
    apply_quota(&cluster, QUOTA);
    assert_eq!(admits(&cluster, 0, "a", 3), 3);

    apply_quota(&cluster, 2 * QUOTA);
    let shown = usage(&cluster, 0, "a").expect("the tenant has a usage");
    assert_eq!(shown["requests"], 2 * QUOTA, "{shown}");
}

#[test]
fn a_quota_counts_all_that_a_node_serves_during_its_removal() {
    let cluster = Cluster::form(3);
    apply_quota(&cluster, 1_000_000_000);
    wait_until_connected(&cluster, 2);
    let proxy = cluster.nodes[2].proxy;
    let path = format!("/v1/cluster/members/{}", cluster.admin(2).id());
    let mut served = admits(&cluster, 2, "a", 5);

    let admin = cluster.admin(0).clone();
    let removing = std::thread::spawn(move || admin.must("DELETE", &path, &Value::Null));
    let mut connection = http::connect(proxy).expect("the node listens");
    while !removing.is_finished() {
        let answer = http::exchange(&mut connection, "GET", "/", &[("x-tenant", "a")], b"");
        let answer = answer.expect("the node responds");
        served += u64::from(answer.status == 200);
        if answer.header("connection") == Some("close") {
            break;
        }
    }
    removing.join().expect("the node is removed");

    assert_eq!(admits(&cluster, 2, "a", 5), 0);
    wait_for_usage(&cluster, 0, "a", served);
    let report = cluster.admin(0).must("GET", "/v1/usage", &Value::Null);
    assert!(report["gaps"]["crashes"][0].is_null(), "{report}");
}

#[test]
fn a_node_admits_requests_again_after_its_removal_was_refused() {
    let mut cluster = Cluster::form(3);
    apply_quota(&cluster, QUOTA);
    until_true("all nodes vote", || {
        cluster.admin(0).status()["tolerates"] == 1
    });
    let leader = cluster.leader();
    let followers = cluster.others(leader);
    cluster.nodes[followers[1]].kill();

    let path = format!("/v1/cluster/members/{}", cluster.admin(followers[0]).id());
    let answer = cluster.admin(leader).ask("DELETE", &path, &Value::Null);
    let answer = answer.expect("the node responds");
    assert!(answer.status >= 400, "{answer:?}");
    assert_eq!(admits(&cluster, followers[0], "a", 1), 1);
}

#[test]
fn the_others_report_the_usage_of_a_dead_node() {
    let mut cluster = Cluster::form(3);
    apply_quota(&cluster, QUOTA);
    for index in 0..3 {
        wait_until_connected(&cluster, index);
    }

    let admitted = admits(&cluster, 2, "a", 2 * QUOTA);
    until_true("another node knows that the quota is used up", || {
        admits(&cluster, 0, "a", 1) == 0
    });
    cluster.nodes[2].kill();

    let is_committed = |cluster: &Cluster| {
        committed_usage(cluster, 0, "a")
            .filter(|usage| *usage >= admitted)
            .map(drop)
    };
    until("the usage at the dead node is committed", || {
        is_committed(&cluster)
    });
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    until("the usage is known after a restart", || {
        is_committed(&cluster)
    });
    until_true("the restarted node rejects requests", || {
        admits(&cluster, 0, "a", 1) == 0
    });
}

#[test]
fn a_refunded_request_never_uses_up_the_quota_at_another_node() {
    let cluster = Cluster::form(3);
    let document = json!({
        "version": 1,
        "upstreams": {
            "dead": {"targets": [{"address": phalanx_tests::node::free_port().to_string()}]},
        },
        "policies": {"once": {"type": "quota", "by": "all", "limit": {"requests": 1, "per": "month"}}},
        "routes": {"all": {"policies": ["once"], "upstream": "dead"}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    for index in 0..3 {
        wait_until_connected(&cluster, index);
    }

    for node in cluster.nodes.iter().cycle().take(60) {
        let answer = http::get(node.proxy, "/", &[]).expect("the node responds");
        assert!(answer.status >= 502, "{answer:?}");
    }
}
