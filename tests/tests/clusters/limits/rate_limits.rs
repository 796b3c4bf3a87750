//! Rate limits that the nodes of a cluster share, also during partitions and after restarts and
//! config changes.

use phalanx_tests::{Cluster, gwnode, http, links::Protocol, until, until_true};
use serde_json::{Value, json};

/// The limit is per day, so that no window ends during a test.
const LIMIT: u32 = 90;

/// Limits requests for `/`, but not for `/free`.
fn apply_limit(cluster: &Cluster, requests: u32, more: &Value) {
    let mut policy =
        json!({"type": "rate-limit", "by": "all", "limit": {"requests": requests, "per": "1d"}});
    for (field, value) in more.as_object().into_iter().flatten() {
        policy[field] = value.clone();
    }

    let document = json!({
        "version": 1,
        "policies": {"all": policy},
        "routes": {
            "all": {"policies": ["all"], "respond": {"status": 200}},
            "free": {"match": [{"path": {"exact": "/free"}}], "respond": {"status": 200}},
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
}

/// Sends requests through a node, and returns how many were admitted.
fn admits(cluster: &Cluster, index: usize, times: u32) -> u32 {
    let send = || {
        http::get(cluster.nodes[index].proxy, "/", &[])
            .expect("the node responds")
            .status
    };
    (0..times)
        .map(|_| match send() {
            200 => 1,
            429 => 0,
            status => panic!("status {status}"),
        })
        .sum()
}

/// Sends requests through these nodes in turn until all of them reject 20 in a row. Returns the
/// number of admitted requests.
fn use_up_limit(cluster: &Cluster, indexes: &[usize]) -> u32 {
    let mut admitted = 0;
    let mut refused = 0;
    until_true("all nodes reject requests", || {
        let now: u32 = indexes.iter().map(|index| admits(cluster, *index, 1)).sum();
        admitted += now;
        refused = if now == 0 { refused + 1 } else { 0 };
        refused >= 20
    });
    admitted
}

/// Like [`use_up_limit`] for an isolated node, which needs no time to hear from the others.
fn use_up_limit_alone(cluster: &Cluster, index: usize) -> u32 {
    admits(cluster, index, LIMIT + 20)
}

/// Returns a range around this number of requests. Nodes don't share fractions of a request, and
/// two may admit the last one at the same time.
fn about(requests: u32) -> std::ops::RangeInclusive<u32> {
    requests - 2..=requests + 2
}

/// Returns how many nodes share limits with this one, and whether it is isolated. Returns 0 nodes
/// if it does not respond.
fn connected_nodes(cluster: &Cluster, index: usize) -> (u64, bool) {
    let limits = cluster.admin(index).ask("GET", "/v1/limits", &Value::Null);
    let limits = limits.map(|answer| answer.json()).unwrap_or_default();
    (
        limits["nodes"].as_u64().unwrap_or_default(),
        limits["partitioned"] == true,
    )
}

fn wait_until_connected(cluster: &Cluster) {
    for index in 0..cluster.nodes.len() {
        until_true("the node reaches all others", || {
            connected_nodes(cluster, index) == (cluster.nodes.len() as u64, false)
        });
    }
}

/// Waits until all nodes know of this many admitted requests. After a partition, the counters
/// arrive shortly after the first contact.
fn wait_for_count(cluster: &Cluster, admitted: u32) {
    for index in 0..cluster.nodes.len() {
        until_true("the node knows all admitted requests", || {
            let used = cluster
                .admin(index)
                .must("GET", "/v1/limits?limit=1", &Value::Null);
            used["items"][0]["admitted"] == admitted
        });
    }
}

#[test]
fn three_nodes_share_a_limit_and_report_its_usage() {
    let mut cluster = Cluster::form(3);
    apply_limit(&cluster, LIMIT, &json!({}));
    wait_until_connected(&cluster);
    let admitted = use_up_limit(&cluster, &[0, 1, 2]);
    assert!(about(LIMIT).contains(&admitted), "{admitted}");

    let answer = http::get(cluster.nodes[1].proxy, "/", &[]).expect("the node responds");
    assert_eq!(
        answer.json()["type"],
        "https://iana.org/assignments/http-problem-types#quota-exceeded"
    );
    assert_eq!(answer.json()["violated-policies"], json!(["all"]));
    assert_eq!(
        answer.header("ratelimit-policy"),
        Some(format!("\"all\";q={LIMIT};w=86400").as_str())
    );

    let socket = cluster
        .admin(1)
        .socket()
        .to_str()
        .expect("the path is UTF-8");
    let shown = cluster.gwctl(&["--socket", socket, "limits", "--policy", "all"]);
    assert!(
        shown.contains("90 in 1d") && shown.contains("3 nodes share the limits"),
        "{shown}"
    );

    let used = cluster
        .admin(2)
        .must("GET", "/v1/limits?limit=1", &Value::Null);
    let item = &used["items"][0];
    assert_eq!(
        (&item["policy"], &item["admitted"]),
        (&json!("all"), &json!(admitted))
    );
    assert_eq!(item["remaining"], json!(LIMIT.saturating_sub(admitted)));

    let by_node: Vec<u64> = (0..3)
        .filter_map(|at| item["nodes"][at]["admitted"].as_u64())
        .collect();
    assert_eq!(
        (by_node.len(), by_node.iter().sum::<u64>()),
        (3, u64::from(admitted)),
        "{used}"
    );

    // Other changes of the config keep the counters. A higher limit admits only the difference.
    cluster.admin(0).must(
        "PUT",
        "/v1/policies/other?wait=all",
        &json!({"type": "ip", "deny": ["10.0.0.1"]}),
    );
    assert!((0..3).map(|index| admits(&cluster, index, 3)).sum::<u32>() <= 2);
    apply_limit(
        &cluster,
        LIMIT + 10,
        &json!({"refusal": {"detail": "more"}}),
    );
    let more = use_up_limit(&cluster, &[0, 1, 2]);
    assert!(about(10).contains(&more), "{more}");

    // A restarted node gets the counters of the others, and they still have its own.
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    until_true("the restarted node and the others reach each other", || {
        (0..3).all(|index| connected_nodes(&cluster, index) == (3, false))
    });
    assert!(admits(&cluster, 0, 5) + admits(&cluster, 2, 5) <= 2);

    let metrics = cluster
        .admin(0)
        .ask("GET", "/metrics", &Value::Null)
        .expect("the node responds")
        .body;
    let metrics = String::from_utf8_lossy(&metrics).into_owned();
    for line in [
        "phalanx_rate_limit_nodes 3",
        "phalanx_rate_limit_isolated 0",
        "phalanx_policy_requests_total{policy=\"all\",outcome=\"refused\"}",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
}

#[test]
fn each_side_of_a_partition_admits_the_whole_limit() {
    let cluster = Cluster::form_linked(3);
    apply_limit(&cluster, LIMIT, &json!({}));
    wait_until_connected(&cluster);
    cluster.isolate(2);
    until_true("the node notices that it is isolated", || {
        connected_nodes(&cluster, 2) == (1, true)
    });
    until_true("the first of the others notices it too", || {
        connected_nodes(&cluster, 0) == (2, false)
    });
    until_true("the second of the others notices it too", || {
        connected_nodes(&cluster, 1) == (2, false)
    });
    assert_eq!(use_up_limit_alone(&cluster, 2), LIMIT);

    let by_others = use_up_limit(&cluster, &[0, 1]);
    assert!(about(LIMIT).contains(&by_others), "{by_others}");
    cluster.heal();
    wait_until_connected(&cluster);
    wait_for_count(&cluster, LIMIT + by_others);
    assert!(use_up_limit(&cluster, &[0, 1, 2]) <= 2);

    // Routes without a limit are not affected.
    assert_eq!(
        http::get(cluster.nodes[2].proxy, "/free", &[])
            .expect("the node responds")
            .status,
        200
    );
}

#[test]
fn nodes_without_gossip_each_admit_the_rest_of_the_limit() {
    let cluster = Cluster::form_linked(3);
    apply_limit(&cluster, LIMIT, &json!({}));
    wait_until_connected(&cluster);
    // Until a node is ready, it may still fetch the counts of the others over TCP.
    until_true("all nodes are ready", || {
        (0..3).all(|index| cluster.admin(index).is_ready())
    });
    let used = 30;
    assert_eq!(admits(&cluster, 0, used), used);
    wait_for_count(&cluster, used);

    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        cluster.links().cut_protocol(Protocol::Udp, from, to);
    }
    until_true("each node notices that it is isolated", || {
        (0..3).all(|index| connected_nodes(&cluster, index) == (1, true))
    });
    let admitted = [0, 1, 2].map(|index| use_up_limit_alone(&cluster, index));
    assert_eq!(admitted, [LIMIT - used; 3]);
    let total = used + 3 * (LIMIT - used);

    // Raft still works, so the config can be changed.
    apply_limit(&cluster, total + LIMIT, &json!({}));
    cluster.heal();
    wait_until_connected(&cluster);
    wait_for_count(&cluster, total);
    let more = use_up_limit(&cluster, &[0, 1, 2]);
    assert!(about(LIMIT).contains(&more), "{more}");
}

#[test]
fn the_last_of_three_nodes_serves_clients_within_their_limits() {
    let mut cluster = Cluster::form(3);
    let mut document = json!({"version": 1, "policies": {}, "routes": {}});
    for (name, kind, requests, per) in [
        ("second", "rate-limit", 1, "1s"),
        ("minute", "rate-limit", 2, "1m"),
        ("day", "rate-limit", 300, "1d"),
        ("month", "quota", 300, "month"),
    ] {
        let limit = json!({"requests": requests, "per": per});
        document["policies"][name] =
            json!({"type": kind, "by": {"header": "x-client"}, "limit": limit});
        let path = json!({"exact": format!("/{name}")});
        document["routes"][name] =
            json!({"match": [{"path": path}], "policies": [name], "respond": {"status": 200}});
    }

    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    wait_until_connected(&cluster);

    let proxies = [0, 1, 2].map(|index| cluster.nodes[index].proxy);
    let status = |index: usize, path: &str, client: &str| {
        let answer = http::get(proxies[index], path, &[("x-client", client)]);
        answer.expect("the node responds").status
    };
    for path in ["/day", "/month"] {
        for request in 0..120 {
            assert_eq!(
                status(request % 3, path, "ann"),
                200,
                "request {request} for {path}"
            );
        }
    }

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    until_true("the node notices that it is isolated", || {
        connected_nodes(&cluster, 0) == (1, true)
    });
    let metrics = cluster
        .admin(0)
        .ask("GET", "/metrics", &Value::Null)
        .expect("the node responds")
        .body;
    assert!(String::from_utf8_lossy(&metrics).contains("phalanx_rate_limit_isolated 1"));

    for client in ["ann", "bob"] {
        assert_eq!(status(0, "/second", client), 200);
        assert_eq!(
            [(); 3].map(|()| status(0, "/minute", client)),
            [200, 200, 429]
        );
    }
    for path in ["/day", "/month"] {
        for request in 120..300 {
            assert_eq!(status(0, path, "ann"), 200, "request {request} for {path}");
        }
        until_true("the limit still applies", || status(0, path, "ann") == 429);
    }
}

#[test]
fn an_isolated_node_rejects_requests_with_on_partition_deny() {
    let cluster = Cluster::form(3);
    apply_limit(&cluster, LIMIT, &json!({"on_partition": "deny"}));
    wait_until_connected(&cluster);
    assert_eq!(admits(&cluster, 0, 1), 1);

    // Two nodes are paused. The remaining one can't know whether they still serve clients.
    cluster.nodes[1].pause();
    cluster.nodes[2].pause();
    until_true("the node notices that it is isolated", || {
        connected_nodes(&cluster, 0) == (1, true)
    });

    let answer = http::get(cluster.nodes[0].proxy, "/", &[]).expect("the node responds");
    assert_eq!(
        (answer.status, &answer.json()["code"]),
        (503, &json!("unavailable"))
    );

    cluster.nodes[1].resume();
    cluster.nodes[2].resume();
    wait_until_connected(&cluster);
    assert_eq!(
        admits(&cluster, 0, 1) + admits(&cluster, 1, 1) + admits(&cluster, 2, 1),
        3
    );
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn invented_keys_refuse_nobody_and_harm_no_other_policy() {
    let small_table = [("PHALANX_RATE_LIMIT_KEYS".to_owned(), "1000".to_owned())];
    let cluster = Cluster::form_of(gwnode(), small_table.into(), 3);
    let limit = json!({
        "type": "rate-limit",
        "by": {"header": "x-user"},
        "limit": {"requests": 5, "per": "1d"},
    });
    let document = json!({
        "version": 1,
        "policies": {"visitors": limit, "logins": limit},
        "routes": {
            "all": {"policies": ["logins"], "respond": {"status": 200}},
            "visit": {
                "match": [{"path": {"exact": "/visit"}}],
                "policies": ["visitors"],
                "respond": {"status": 200},
            },
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    wait_until_connected(&cluster);
    assert_eq!(admits(&cluster, 0, 1), 1);

    for visitor in 0..1_500 {
        let proxy = cluster.nodes[visitor % 3].proxy;
        let answer = http::get(proxy, "/visit", &[("x-user", &visitor.to_string())]);
        assert_eq!(answer.expect("the node responds").status, 200);
    }
    until("the doctor names the policy with too many keys", || {
        let report = cluster.admin(1).must("GET", "/v1/problems", &Value::Null);
        let found = report["problems"]
            .as_array()?
            .iter()
            .find(|found| found["problem"] == "LimitKeysFull")?;
        found["what"]
            .as_str()?
            .ends_with("policy visitors")
            .then_some(())
    });
    assert_eq!(admits(&cluster, 1, 10), 4);
}
