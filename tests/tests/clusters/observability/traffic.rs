//! `gwctl traffic`: any node knows the requests of all nodes.

use phalanx_tests::{Cluster, Origin, gwctl::formed, http, until, until_true};
use serde_json::{Value, json};

fn rows(report: &Value) -> Vec<(String, u64)> {
    let rows = report["rows"].as_array().unwrap().iter();
    let keys = |row: &Value| {
        row["keys"]
            .as_array()
            .unwrap()
            .iter()
            .map(|key| key.as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    };
    rows.map(|row| (keys(row), row["requests"].as_u64().unwrap()))
        .collect()
}

fn pairs(expected: &[(&str, u64)]) -> Vec<(String, u64)> {
    expected
        .iter()
        .map(|(key, requests)| ((*key).to_owned(), *requests))
        .collect()
}

/// Asks a node until all members have answered in time.
fn complete(cluster: &Cluster, index: usize, query: &str) -> Value {
    until("all members answer", || {
        let answer = cluster
            .admin(index)
            .must("GET", &format!("/v1/traffic{query}"), &Value::Null);
        answer["silent"].is_null().then_some(answer)
    })
}

#[test]
fn every_request_is_counted_once_and_any_node_knows_it() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    let document = json!({
        "version": 1,
        "upstreams": {
            "u": {"targets": [{"address": origin.address.to_string()}]},
            "down": {"targets": [{"address": "127.0.0.1:1"}]},
        },
        "routes": {
            "orders": {
                "match": [{"path": {"prefix": "/orders"}}],
                "labels": {"team": "shop"},
                "upstream": "u",
            },
            "broken": {
                "match": [{"path": {"prefix": "/broken"}}],
                "labels": {"team": "shop"},
                "upstream": "down",
            },
            "idle": {"match": [{"path": {"prefix": "/idle"}}], "upstream": "u"},
        },
    });
    let applied = cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    for (at, proxy) in cluster.proxies(&[0, 1, 2]).into_iter().enumerate() {
        for _ in 0..=at {
            assert_eq!(http::get(proxy, "/orders/1", &[]).unwrap().status, 200);
        }
        assert!(http::get(proxy, "/broken", &[]).unwrap().status >= 500);
        assert_eq!(
            http::get(proxy, &format!("/users/{at}"), &[])
                .unwrap()
                .status,
            404
        );
    }

    let ask = |index: usize, query: &str| complete(&cluster, index, query);
    for index in 0..3 {
        until_true("all requests are counted", || {
            ask(index, "")["total"]["requests"] == 12
        });
    }

    let report = ask(1, "?since=1h");
    assert_eq!(
        rows(&report),
        pairs(&[("orders", 6), ("(none)", 3), ("broken", 3)])
    );
    assert_eq!(
        (
            &report["total"]["errors"],
            &report["total"]["client_errors"]
        ),
        (&3.into(), &3.into())
    );
    assert_eq!(
        rows(&ask(0, "?by=label:team")),
        pairs(&[("shop", 9), ("(none)", 3)])
    );

    let mistyped = cluster
        .admin(0)
        .ask("GET", "/v1/traffic?by=label:taem", &Value::Null)
        .unwrap();
    assert_eq!(
        mistyped.json()["detail"],
        "no route has the label taem: use one of team"
    );
    assert_eq!(
        rows(&ask(0, "?by=node"))
            .iter()
            .map(|(_, requests)| requests)
            .sum::<u64>(),
        12
    );
    assert_eq!(
        rows(&ask(0, "?by=status&route=orders")),
        pairs(&[("200", 6)])
    );
    assert_eq!(ask(0, "?by=consumer&route=orders")["total"]["requests"], 6);
    assert_eq!(
        cluster
            .admin(0)
            .ask("GET", "/v1/traffic?route=order", &Value::Null)
            .unwrap()
            .status,
        404
    );
    assert_eq!(ask(2, "/unused?since=1d")["routes"], json!(["idle"]));

    until_true("the samples are counted", || {
        rows(&ask(1, "?by=address")) == pairs(&[("127.0.0.1", 12)])
    });
    assert_eq!(rows(&ask(1, "?by=path")), pairs(&[("/users/{id}", 3)]));

    let series = ask(0, "/series?since=5m");
    let points = series["points"].as_array().unwrap().iter();
    assert_eq!(series["step_s"], 10);
    assert_eq!(
        points
            .map(|point| point["requests"].as_u64().unwrap())
            .sum::<u64>(),
        12
    );

    // A node that stops stores its last minute, and knows it after the next start.
    let id = cluster.admin(2).id();
    cluster.nodes[2].stop();
    until_true("the node is named as silent", || {
        cluster.admin(0).must("GET", "/v1/traffic", &Value::Null)["silent"] == json!([id])
    });
    cluster.nodes[2].start();
    assert_eq!(complete(&cluster, 0, "?since=1h")["total"]["requests"], 12);

    let socket = cluster.admin(0).socket().display().to_string();
    let gwctl =
        |words: &[&str]| cluster.gwctl(&[&["--socket", &socket, "traffic"], words].concat());
    let printed = until("all nodes answer", || {
        Some(gwctl(&["--since", "1h"])).filter(|printed| printed.contains(" 3 of 3 nodes)\n"))
    });
    assert!(printed.starts_with("12 requests ("), "{printed}");

    let revision = applied["revision"].to_string();
    let printed = gwctl(&["--compare", &revision]);
    assert!(
        printed.starts_with(&format!("revision {revision}, installed at ")),
        "{printed}"
    );
}

#[test]
fn the_numbers_outlive_the_nodes_that_have_counted_them() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let ids: Vec<u64> = (0..3).map(|index| cluster.admin(index).id()).collect();
    for (at, proxy) in cluster.proxies(&[0, 1, 2]).into_iter().enumerate() {
        for _ in 0..=at {
            assert_eq!(http::get(proxy, "/", &[]).unwrap().status, 200);
        }
    }

    let expected: Vec<(String, u64)> = (0..3)
        .rev()
        .map(|at| (ids[at].to_string(), at as u64 + 1))
        .collect();
    let by_node = |cluster: &Cluster, index| rows(&complete(cluster, index, "?by=node&since=90d"));
    until_true("all requests are counted", || {
        by_node(&cluster, 0) == expected
    });

    // One node leaves while it runs. Another one is stopped, and removed afterwards.
    cluster
        .admin(2)
        .must("POST", "/v1/cluster/leave", &json!({}));
    cluster.nodes[2].kill();
    assert_eq!(by_node(&cluster, 0), expected);

    let request = json!({"address": cluster.nodes[0].peer.to_string(), "token": cluster.token()});
    cluster
        .add()
        .admin
        .must("POST", "/v1/cluster/join", &request);
    until_true("the new node votes", || {
        cluster.admin(0).status()["tolerates"] == 1
    });
    cluster.nodes[1].stop();
    until("the stopped node is removed", || {
        let answer = cluster.admin(0).ask(
            "DELETE",
            &format!("/v1/cluster/members/{}", ids[1]),
            &Value::Null,
        );
        answer.ok().filter(|answer| answer.status < 300)
    });
    assert_eq!(by_node(&cluster, 0), expected);

    // The new node has the days of all three, although it has never met one of them.
    until("the last of the first nodes has left", || {
        cluster
            .admin(0)
            .ask("POST", "/v1/cluster/leave", &json!({}))
            .ok()
            .filter(|answer| answer.status < 300)
    });
    cluster.nodes[0].kill();
    assert_eq!(by_node(&cluster, 3), expected);
    assert_eq!(
        complete(&cluster, 3, "/unused?since=1m")["routes"],
        json!([])
    );

    let addresses = complete(&cluster, 3, "?by=address&since=90d");
    assert_eq!(
        (rows(&addresses), &addresses["left"]),
        (vec![], &json!(ids))
    );
}

#[test]
fn a_plan_names_recent_requests_that_would_get_another_route() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    let route = |matcher: Value| json!({"match": [matcher], "respond": {"status": 200}});
    let orders = json!({"prefix": "/orders"});
    let old = json!({"prefix": "/old"});
    let first =
        json!({"orders": route(json!({"path": orders})), "old": route(json!({"path": old}))});
    let document = json!({"version": 1, "routes": first}).to_string();
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));

    // Only the other node gets requests, and no route has a condition for their header yet.
    for (path, beta) in [
        ("/orders/7", "1"),
        ("/orders/8/items", "0"),
        ("/old?token=hush", "0"),
        ("/new", "0"),
    ] {
        http::get(cluster.nodes[1].proxy, path, &[("x-beta", beta)]).unwrap();
    }

    let routes = json!({
        "orders": first["orders"],
        "beta": route(json!({"path": orders, "headers": {"X-Beta": {"exact": "1"}}})),
        "new": route(json!({"path": {"prefix": "/new"}})),
    });
    let file = dir.path().join("new.json");
    std::fs::write(&file, json!({"version": 1, "routes": routes}).to_string()).unwrap();

    let planned = until("the plan knows all requests", || {
        Some(gwctl.must(&format!("plan -f {} --prune", file.display())))
            .filter(|text| text.matches(": 25.0 %, such as GET ").count() == 3)
    });
    for (routes, path) in [
        ("(no route) -> new", "/new"),
        ("old -> (no route)", "/old"),
        ("orders -> beta", "/orders/{id}"),
    ] {
        let is_listed = planned
            .lines()
            .any(|line| line.trim().starts_with(routes) && line.ends_with(path));
        assert!(is_listed, "{planned}");
    }
}
