//! The requests of a consumer and of each side of a split, by their outcome.

use std::process::Command;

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
    });
    let idle = json!({"consumer": "idle", "admitted": 0, "refused": 0, "failed": 0});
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
