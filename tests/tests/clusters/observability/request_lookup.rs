//! `gwctl request` finds a failed request on any node, and shows its details.

use phalanx_tests::{gwctl::formed, http, until, until_true};
use serde_json::json;

#[test]
fn failed_requests_are_found_by_their_ids_and_by_filters() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let second = cluster.join();
    let at = |prefix: &str| json!([{"path": {"prefix": prefix}}]);
    let document = json!({
        "version": 1,
        "upstreams": {
            "dead": {"targets": [{"address": "127.0.0.1:1"}]},
            "idle": {"targets": [{"address": "127.0.0.1:2"}]},
        },
        "policies": {
            "keys": {"type": "api-key", "in": {"header": "x-api-key"}},
            "ids": {"type": "request-id", "header": "x-correlation-id", "accept": true},
            "shield": {"type": "waf", "shadow": false},
        },
        "routes": {
            "guarded": {"match": at("/guarded"), "policies": ["keys"], "respond": {"status": 200}},
            "shielded": {
                "match": at("/shielded"),
                "policies": ["shield"],
                "respond": {"status": 200},
            },
            "tagged": {
                "match": at("/tagged"),
                "policies": ["ids"],
                "respond": {"status": 409, "headers": {"x-request-id": "of-response"}},
            },
            "drained": {"match": at("/drained"), "upstream": "idle"},
            "broken": {"match": at("/broken"), "upstream": "dead", "access_log": false},
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    gwctl.must("upstream drain idle 127.0.0.1:2");
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/shielded", &[])
            .unwrap()
            .status,
        200
    );

    for (target, expected) in [
        (
            "/guarded/7?key=hush",
            [
                "GET http://localhost/guarded/7\n",
                "401 key_missing",
                "policy keys",
            ],
        ),
        (
            "/shielded?q=%3Cscript%3Ehush",
            ["403 attack_found", "policy shield", "gwctl waf explain"],
        ),
        ("/nowhere", ["404 no_route", "(none)", "127.0.0.1"]),
        (
            "/drained",
            ["503 no_target", "Route       drained", "Upstream    idle"],
        ),
        ("/broken", ["ATTEMPT", "dead", "127.0.0.1:1"]),
    ] {
        let problem = http::get(cluster.nodes[1].proxy, target, &[])
            .unwrap()
            .json();
        let command = format!("request {}", problem["request_id"].as_str().unwrap());
        let shown = until(target, || {
            Some(gwctl.run(&command)).filter(|ran| ran.code == 0)
        })
        .out;
        assert!(
            expected.iter().all(|part| shown.contains(part)) && !shown.contains("hush"),
            "{shown}"
        );
    }

    let tagged = |headers: &[(&str, &str)]| {
        let response = http::get(cluster.nodes[1].proxy, "/tagged", headers).unwrap();
        response.header("x-correlation-id").unwrap().to_owned()
    };
    for id in [
        tagged(&[]),
        tagged(&[("x-correlation-id", "order/7")]),
        "of-response".to_owned(),
    ] {
        let shown = until(&id, || {
            Some(gwctl.run(&format!("request {id}"))).filter(|ran| ran.code == 0)
        })
        .out;
        assert!(shown.contains(&id) && shown.contains("/tagged"), "{shown}");
    }
    assert_eq!(
        gwctl.json("requests --route shielded")["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );

    let errors = gwctl.json("requests --status 5xx --limit 1");
    assert!(
        errors["items"][0]["route"] == "broken" && errors["items"][0]["node_id"] == second,
        "{errors}"
    );
    assert_eq!(
        gwctl
            .must("requests --route guarded --reason key_missing")
            .lines()
            .count(),
        2
    );

    // A filter by consumer can't find that refusal, so it points to the command that can.
    gwctl.must("consumer add acme");
    let hint = gwctl.run("requests --consumer acme").err;
    assert!(
        hint.contains("gwctl requests --consumer '(none)'"),
        "{hint}"
    );
    let anonymous = gwctl.must("requests --consumer (none)");
    assert!(anonymous.contains("key_missing"), "{anonymous}");

    gwctl.fails("request 0123", 3, "keep only failed and refused requests");
    gwctl.fails("requests --route guraded", 3, "guraded");
    gwctl.fails("requests --reason key_mising", 1, "key_mising");
    let status = cluster.admin(0).status();
    let name = status["members"][1]["name"].as_str().unwrap();
    cluster.nodes[1].stop();
    gwctl.fails(
        "request 0123",
        3,
        &format!("may be on a node that did not answer: {name}#{second}."),
    );
}

#[test]
fn commands_explain_the_reasons_that_they_show() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let rules = json!([{"methods": ["PUT"]}, {"when": "request.headers.tenant == 'a'"}]);
    let document = json!({
        "version": 1,
        "policies": {"may": {"type": "authorize", "deny": rules}},
        "routes": {"r": {"policies": ["may"], "respond": {"status": 200}}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let problem = http::get(cluster.nodes[0].proxy, "/", &[]).unwrap().json();
    assert!(
        problem["code"] == "denied" && !problem.to_string().contains("tenant"),
        "{problem}"
    );

    let request = format!("request {}", problem["request_id"].as_str().unwrap());
    let is_explained =
        |text: &str| text.contains("rule_failed: The `when`") && text.contains("Next: ");
    for command in [
        &*request,
        "route try GET http://a/",
        "route explain GET http://a/",
    ] {
        let shown = until(command, || {
            Some(gwctl.run(command)).filter(|ran| ran.code == 0)
        })
        .out;
        assert!(
            is_explained(&shown) && shown.contains("`deny[1]") && shown.contains("has failed"),
            "{shown}"
        );
    }

    until_true("traffic has a legend", || {
        is_explained(&gwctl.run("traffic --by reason").out)
    });
    assert!(is_explained(&gwctl.run("requests").err));

    for format in ["json", "csv"] {
        assert!(
            !gwctl
                .must(&format!("traffic --by reason -o {format}"))
                .contains("Next: ")
        );
    }
}
