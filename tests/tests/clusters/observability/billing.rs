//! The requests of a consumer and of each side of a split, by their outcome.

use std::{
    io::Write,
    net::{TcpListener, TcpStream},
    process::Command,
};

use phalanx_tests::{Cluster, Origin, gwctl::formed, http, until, until_true};
use serde_json::{Value, json};

#[test]
fn only_admitted_requests_are_billed_and_each_failure_has_its_part() {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let (cluster, gwctl) = formed(dir.path());
    let on = |path: &str| json!([{"path": {"prefix": path}}]);
    let document = json!({
        "version": 1,
        "upstreams": {
            "up": {"targets": [{"address": origin.address.to_string()}]},
            "down": {"targets": [{"address": "127.0.0.1:1"}]},
        },
        "policies": {
            "keys": {"type": "api-key", "in": {"header": "x-api-key"}},
            "plan": {"type": "rate-limit", "by": "consumer", "limit": {"requests": 2, "per": "1h"}},
            "json": {
                "type": "transform",
                "response": {"edit": {"remove": ["a"]}, "other": "refuse"},
            },
        },
        "consumers": {"acme": {"labels": {"customer": "=4711"}}, "idle": {}},
        "routes": {
            "orders": {"match": on("/orders"), "policies": ["keys", "plan"], "upstream": "up"},
            "broken": {"match": on("/broken"), "policies": ["keys"], "upstream": "down"},
            "text": {"match": on("/text"), "policies": ["keys", "json"], "upstream": "up"},
            "closed": {"match": on("/closed"), "policies": ["keys"], "respond": {"status": 503}},
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let issued: Value =
        serde_json::from_str(&gwctl.must("key create --consumer acme --wait all -o json")).unwrap();
    let headers = [("x-api-key", issued["key"].as_str().unwrap())];
    for path in [
        "/orders", "/orders", "/orders", "/orders", "/orders", "/broken", "/closed",
    ] {
        http::get(cluster.nodes[0].proxy, path, &headers).unwrap();
    }

    // The target responds, but not with JSON, so the response hook fails.
    assert_eq!(
        http::get(cluster.nodes[0].proxy, "/text", &headers)
            .unwrap()
            .status,
        502
    );

    let ask = |path: &str| {
        cluster
            .admin(0)
            .must("GET", &format!("/v1/traffic{path}"), &Value::Null)
    };
    until_true("all requests are counted", || {
        ask("")["total"]["requests"] == 8
    });

    let acme = json!({
        "consumer": "acme",
        "labels": {"customer": "=4711"},
        "admitted": 2,
        "refused": 3,
        "failed": 3,
        "abandoned": 0,
    });
    let idle = json!({
        "consumer": "idle",
        "admitted": 0,
        "refused": 0,
        "failed": 0,
        "abandoned": 0,
    });
    assert_eq!(ask("/admitted?since=1h")["items"], json!([acme, idle]));

    gwctl.fails(
        "usage --month 2001-01 -o csv",
        8,
        "no node has statistics for this month",
    );
    for (options, row) in [
        (
            "--consumer acme --by reason,policy",
            "rate_limited,plan,3".to_owned(),
        ),
        ("--route closed --by code", "(respond),1".to_owned()),
        ("--route broken --by upstream", "down,1,0,1,".to_owned()),
        (
            "--route orders --by target",
            format!("{},up,2,0,0,", origin.address),
        ),
    ] {
        let printed = gwctl.must(&format!("traffic -o csv {options}"));
        assert!(
            printed
                .lines()
                .nth(1)
                .is_some_and(|line| line.starts_with(&row)),
            "{options}: {printed}"
        );
        assert!(!printed.contains(",,,,"), "{options}: {printed}");
    }

    for (filter, requests) in [
        ("consumer=acme", 8),
        ("upstream=up", 3),
        ("consumer=acme&route=broken", 1),
    ] {
        let series = ask(&format!("/series?{filter}"));
        let points = series["points"].as_array().unwrap().iter();
        assert_eq!(
            points
                .map(|point| point["requests"].as_u64().unwrap())
                .sum::<u64>(),
            requests,
            "{filter}"
        );
    }
}

#[test]
fn a_request_counts_under_the_groups_of_its_time_and_as_abandoned_without_a_response() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    mute.set_nonblocking(true).unwrap();
    let on = |path: &str| json!([{"path": {"prefix": path}}]);
    let document = json!({
        "version": 1,
        "upstreams": {"mute": {"targets": [{"address": mute.local_addr().unwrap().to_string()}]}},
        "policies": {
            "keys": {"type": "api-key", "in": {"header": "x-api-key"}},
            "ask": {"type": "forward-auth", "upstream": "mute"},
            "plan": {"type": "quota", "by": "consumer", "limit": {"requests": 9, "per": "month"}},
        },
        "groups": {"free": {}, "paid": {}, "eu": {}},
        "consumers": {"acme": {"groups": ["free"]}, "idle": {"groups": ["paid"]}},
        "routes": {
            "fast": {"match": on("/fast"), "policies": ["keys"], "respond": {"status": 200}},
            "slow": {"match": on("/slow"), "policies": ["keys", "plan"], "upstream": "mute"},
            "held": {"match": on("/held"), "policies": ["keys", "ask"], "respond": {"status": 200}},
        },
    });
    let admin = cluster.admin(0);
    let document = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &document);
    let issued = gwctl.json("key create --consumer acme --wait all");
    let key = issued["key"].as_str().unwrap();
    let proxy = cluster.nodes[0].proxy;

    for groups in [
        json!(["free"]),
        json!(["paid", "eu"]),
        json!(["eu", "paid"]),
    ] {
        let consumer = json!({"groups": groups});
        admin.must("PUT", "/v1/consumers/acme?wait=all", &consumer);
        http::get(proxy, "/fast", &[("x-api-key", key)]).unwrap();
    }

    // The client leaves while a target has its request, and while a policy waits.
    let mut unanswered = Vec::new();
    for path in ["/slow", "/held"] {
        let mut client = TcpStream::connect(proxy).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nx-api-key: {key}\r\n\r\n");
        client.write_all(request.as_bytes()).unwrap();
        unanswered.push(until("the request is passed on", || mute.accept().ok()));
    }

    let rows = |by: &str| -> Vec<Value> {
        let path = format!("/v1/traffic/admitted?since=1h&by={by}");
        let report = admin.must("GET", &path, &Value::Null);
        let fields = ["consumer", "group", "route", "admitted", "abandoned"];
        let items = report["items"].as_array().unwrap().iter();
        items
            .map(|item| json!(fields.map(|field| &item[field])))
            .collect()
    };
    let by_group = [
        json!(["acme", "eu+paid", null, 2, 2]),
        json!(["acme", "free", null, 1, 0]),
        json!(["idle", "paid", null, 0, 0]),
    ];
    until_true("all requests are counted", || rows("group") == by_group);
    let by_route = [
        json!(["acme", null, "fast", 3, 0]),
        json!(["acme", null, "held", 0, 1]),
        json!(["acme", null, "slow", 0, 1]),
        json!(["idle", null, "(none)", 0, 0]),
    ];
    assert_eq!(rows("route"), by_route);
    assert_eq!(rows("group,route").len(), 5);
    until_true("the abandoned request has used the quota", || {
        admin.must("GET", "/v1/usage", &Value::Null)["items"][0]["used"] == 1
    });
}

#[test]
fn a_bill_warns_of_a_killed_node_but_not_of_a_stopped_one() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    let id = cluster.admin(1).id();
    let crashes = |cluster: &Cluster| {
        until("both nodes answer", || {
            let path = "/v1/traffic/admitted?since=1h";
            let report = cluster.admin(0).must("GET", path, &Value::Null);
            let crashes = report["crashes"].as_array().cloned().unwrap_or_default();
            report["silent"].is_null().then_some(crashes)
        })
    };

    cluster.nodes[1].stop();
    cluster.nodes[1].start();
    assert!(crashes(&cluster).is_empty());

    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    until_true("the crash is reported", || crashes(&cluster).len() == 1);
    until_true("the other node keeps the crash for its backups", || {
        let stored = std::fs::read(cluster.nodes[0].data.join("crashes")).unwrap_or_default();
        String::from_utf8_lossy(&stored).contains(&format!("\"{id}\":"))
    });

    // The node still knows of the crash after an orderly restart.
    cluster.nodes[1].stop();
    cluster.nodes[1].start();
    let crash = until("the crash is reported again", || crashes(&cluster).pop());
    assert_eq!(crash["node_id"], id);

    let time = format!("@{}", crash["to_s"]);
    let date = Command::new("date")
        .args(["-u", "-d", &time, "+%Y-%m"])
        .output();
    let month = String::from_utf8(date.unwrap().stdout).unwrap();
    let command = format!("usage --month {}", month.trim());
    gwctl.fails(&command, 8, "crashed or was killed");
}

#[test]
fn a_removed_node_hands_over_its_last_requests_or_leaves_a_warning() {
    let cluster = &mut Cluster::form(3);
    let quota = json!({"requests": 100, "per": "month"});
    let document = json!({
        "version": 1,
        "policies": {"plan": {"type": "quota", "by": "route", "limit": quota}},
        "routes": {"orders": {"policies": ["plan"], "respond": {"status": 200}}},
    });
    let document = json!({"document": document.to_string()});
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &document);
    let ids = [1, 2].map(|index| cluster.admin(index).id());
    let remove = |cluster: &Cluster, id: u64| {
        let path = format!("/v1/cluster/members/{id}");
        cluster.admin(0).must("DELETE", &path, &Value::Null);
    };
    let get = |cluster: &Cluster, path: &str| cluster.admin(0).must("GET", path, &Value::Null);

    cluster.nodes[2].kill();
    remove(cluster, ids[1]);

    for _ in 0..3 {
        http::get(cluster.nodes[1].proxy, "/", &[]).unwrap();
    }
    remove(cluster, ids[0]);
    cluster.nodes[1].kill();

    until_true("the last requests are in both reports", || {
        get(cluster, "/v1/usage")["items"][0]["replicated"] == 3
            && get(cluster, "/v1/traffic")["total"]["requests"] == 3
    });
    let usage = get(cluster, "/v1/usage");
    let crashes = usage["gaps"]["crashes"].as_array().unwrap();
    assert!(
        crashes.len() == 1 && crashes[0]["node_id"] == ids[1],
        "{usage}"
    );

    // No node has ever copied a request of the killed one.
    let bill = get(cluster, "/v1/traffic/admitted?since=2d");
    assert_eq!(bill["left"], json!([ids[1]]), "{bill}");
    assert_eq!(bill["lost"][0]["node_id"], ids[1], "{bill}");
    let traffic = get(cluster, "/v1/traffic?since=2d");
    assert_eq!(traffic["left"], json!([ids[1]]), "{traffic}");
}
