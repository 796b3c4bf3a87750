//! A guard reverts a change that harms the traffic, and keeps other changes.

use std::{
    net::{TcpListener, TcpStream},
    time::Instant,
};

use phalanx_tests::{gwctl::formed, http, until_true};
use serde_json::{Value, json};

use super::{NEW, OLD, Shop, expect_verdict, rollouts, traffic::fetch};

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn changes_that_break_a_route_are_reverted() {
    let shop = Shop::form();
    let traffic = shop.start_traffic();
    let mut without_orders = shop.document.clone();
    without_orders["routes"]
        .as_object_mut()
        .unwrap()
        .remove("orders");

    let delete_orders = format!("{} --prune", shop.apply_command(&without_orders));
    for (line, reason) in [
        ("route set orders --set upstream=broken", "errors"),
        ("route set orders --add policies=keys", "client_errors"),
        (delete_orders.as_str(), "client_errors"),
    ] {
        traffic.wait_for_responses(120);
        let revision = shop.revision() + 1;
        let begun = Instant::now();
        let ran = shop.run_on(0, &format!("{line} --guard 2m"));
        let sentence = format!("revision {revision} was reverted after ");
        assert!(
            ran.code == 9 && ran.err.contains(&sentence),
            "{line}: {ran:?}"
        );
        shop.wait_until_all_serve(OLD);
        eprintln!(
            "{line}: the old config was back after {:.1} s",
            begun.elapsed().as_secs_f64()
        );

        expect_verdict(shop.cluster.admin(0), revision, "reverted", Some(reason));
        let row = &shop.json(&format!("history {revision}"))["guard"]["rows"][0];
        assert!(
            row["routes"].as_array().unwrap().contains(&json!("orders")),
            "{row}"
        );

        let share = |side: &str| {
            row[side][reason].as_f64().unwrap() / row[side]["requests"].as_f64().unwrap()
        };
        assert!(share("after") > share("before"), "{line}: {row}");

        let revert = &shop.json("history")["items"][0];
        assert_eq!(revert["author"], "cluster", "{revert}");
        assert!(
            revert["message"].as_str().unwrap().contains(&sentence),
            "{revert}"
        );
    }
}

/// Other tests may keep the machine busy, so both outcomes occur. The oracle of the crate `verdict`
/// controls the load.
#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_slow_change_is_reverted_unless_the_machine_is_busy() {
    let shop = Shop::form_single();
    let traffic = shop.start_traffic();
    traffic.wait_for_responses(120);
    let admin = shop.cluster.admin(0);
    let revision = shop.revision() + 1;

    let ran = shop.run_on(0, "route set orders --set upstream=slow --guard 30s");
    if ran.code == 0 {
        let message = expect_verdict(admin, revision, "undecided", None);
        assert!(
            message.contains("slow responses of orders rose"),
            "{message}"
        );
    } else {
        expect_verdict(admin, revision, "reverted", Some("slow"));
        shop.wait_until_all_serve(OLD);
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_short_guard_waits_for_requests_to_a_target_that_drops_all_packets() {
    // Linux drops each SYN once one connection fills the backlog.
    let black_hole = TcpListener::bind("127.0.0.1:0").unwrap();
    rustix::net::listen(&black_hole, 0).unwrap();
    let address = black_hole.local_addr().unwrap();
    let _filler = TcpStream::connect(address).unwrap();

    let shop = Shop::form_single();
    let traffic = shop.send(10, fetch);
    traffic.wait_for_responses(40);
    let admin = shop.cluster.admin(0);
    let targets = json!({"targets": [{"address": address.to_string()}]});
    let changed = admin.must("PUT", "/v1/upstreams/v1?guard=10s", &targets);

    let revision = changed["revision"].as_u64().unwrap();
    expect_verdict(admin, revision, "reverted", Some("errors"));
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn harmless_changes_stay() {
    let shop = Shop::form();
    let traffic = shop.start_traffic();
    let admin = shop.cluster.admin(0);

    // Nobody calls `private` or its upstreams, so the guard does not wait for the hour.
    let idle = shop.open_change("route set private --set upstream=v2");
    expect_verdict(admin, idle, "undecided", None);
    let revision = shop.revision() + 1;
    shop.must("route set private --set upstream=private --guard 10s --confirm-within 1h");
    expect_verdict(admin, revision, "undecided", None);
    let change = &shop.json("rollout status")["change"];
    assert_eq!(
        (&change["revision"], &change["guard_ms"]),
        (&json!(revision), &Value::Null),
        "{change}"
    );
    shop.refuses("route set orders --set upstream=v2", "confirm");
    shop.must("confirm");

    traffic.wait_for_responses(160);
    let mut renamed = shop.document.clone();
    let route = renamed["routes"]
        .as_object_mut()
        .unwrap()
        .remove("orders")
        .unwrap();
    renamed["routes"]["purchases"] = route;

    let report = &shop.json(&format!(
        "{} --prune --guard 10s",
        shop.apply_command(&renamed)
    ))["guard"];
    assert_eq!(report["verdict"], "passed", "{report}");

    let routes = report["rows"][0]["routes"].as_array().unwrap();
    assert!(
        routes.contains(&json!("orders")) && routes.contains(&json!("purchases")),
        "{report}"
    );
    assert_eq!(traffic.responses_of(&[0, 1, 2]), [OLD]);

    let changed = shop.json("route set purchases --set upstream=v2 --guard 10s --one-node-first");
    assert_eq!(changed["guard"]["verdict"], "passed", "{changed}");
    shop.wait_until_all_serve(NEW);
    assert_eq!(traffic.responses_of(&[0, 1, 2]), [OLD, NEW]);
    assert_eq!(shop.json("rollout status")["change"], Value::Null);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn access_can_be_taken_away_in_both_phases_and_no_revert_returns_it() {
    let shop = Shop::form();
    let _traffic = shop.start_traffic();
    let admin = shop.cluster.admin(0);
    let issue = |consumer: &str| shop.json(&format!("key create --consumer {consumer} --wait all"));
    let accepting_nodes = |issued: &Value| {
        let headers = [("x-api-key", issued["key"].as_str().unwrap())];
        let statuses = shop
            .cluster
            .nodes
            .iter()
            .map(|node| http::get(node.proxy, "/private", &headers));
        statuses
            .filter(|answer| answer.as_ref().unwrap().status == 200)
            .count()
    };
    shop.must("consumer add acme");
    for (phase, option, consumer) in [
        ("one_node", "--one-node-first=node3", "ann"),
        ("all_nodes", "", "ben"),
    ] {
        shop.must(&format!("consumer add {consumer}"));
        let revoked = issue("acme");
        let disabled = issue(consumer);
        assert_eq!([&revoked, &disabled].map(accepting_nodes), [3, 3]);
        let revision = shop.open_change(&format!("route set orders --set upstream=v2 {option}"));
        shop.wait_until_serves(2, NEW);

        shop.must(&format!(
            "key delete {} --wait all",
            revoked["id"].as_str().unwrap()
        ));
        shop.must(&format!("consumer set {consumer} --disabled --wait all"));
        shop.must(&format!("consumer add new-{consumer}"));

        let added = issue(&format!("new-{consumer}"));
        assert_eq!(
            [&revoked, &disabled, &added].map(accepting_nodes),
            [0, 0, 3],
            "{phase}"
        );

        let refused = shop.cluster.admin(1).put_route("other", "20s");
        assert_eq!(
            (refused.status, &refused.json()["code"]),
            (409, &json!("unconfirmed"))
        );
        assert_eq!(shop.json("rollout status")["change"]["phase"], phase);
        shop.wait_until_serves(0, if phase == "one_node" { OLD } else { NEW });

        shop.must(&format!("revert {revision} --yes --wait all"));
        expect_verdict(admin, revision, "reverted", Some("person"));
        shop.wait_until_all_serve(OLD);
        assert_eq!(
            [&revoked, &disabled, &added].map(accepting_nodes),
            [0, 0, 3],
            "{phase}"
        );
    }
}

#[test]
fn the_default_guard_has_exceptions_and_wrong_guards_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let shop = Shop::configure(cluster, dir);
    let _traffic = shop.start_traffic();
    let admin = shop.cluster.admin(0);
    let change = "route set orders --set upstream=v2";
    shop.refuses(&format!("{change} --guard 9s"), "10s to 1h");
    shop.refuses(&format!("{change} --guard 61m"), "10s to 1h");
    shop.refuses(
        &format!("{change} --guard 1m --confirm-within 1m"),
        "longer",
    );
    shop.refuses(&format!("{change} --one-node-first"), "guard");
    shop.refuses(
        &format!("{change} --guard 10s --one-node-first"),
        "one node",
    );
    shop.refuses("cluster guard 9s", "10s to 1h");

    shop.must("consumer add acme");
    shop.must("consumer add former");
    let operator = gwctl.json("token create --role operator --label ben");
    gwctl.fails(
        &format!(
            "--token {} cluster guard 1h",
            operator["token"].as_str().unwrap()
        ),
        7,
        "admin",
    );

    gwctl.must("cluster guard 1h --one-node-first");
    assert_eq!(
        gwctl.json("audit")["items"][0]["request"],
        "PUT /v1/cluster/guard"
    );
    assert_eq!(
        rollouts(admin)["default_guard"],
        json!({"duration": "1h", "one_node_first": true})
    );

    // A single node skips the first phase.
    let start = shop.revision();
    let revision = shop.json(&format!("{change} --detach"))["revision"]
        .as_u64()
        .unwrap();
    shop.must("consumer add during-the-guard");
    let open = &shop.json("rollout status")["change"];
    assert_eq!(
        (&open["revision"], &open["phase"]),
        (&json!(revision), &json!("all_nodes")),
        "{open}"
    );
    shop.must("confirm");
    expect_verdict(admin, revision, "confirmed", None);
    shop.wait_until_all_serve(NEW);

    let unguarded = |method: &str, target: &str, body: Value| {
        let written = admin.must(method, target, &body);
        assert_eq!(
            written["guarded"],
            Value::Null,
            "{method} {target}: {written}"
        );
        assert_eq!(rollouts(admin)["change"], Value::Null, "{method} {target}");
    };
    unguarded("POST", "/v1/revert", json!({"revision": revision}));
    assert_eq!(
        shop.json(&format!("{change} --guard off"))["guard"],
        Value::Null
    );

    unguarded("POST", "/v1/rollback", json!({"revision": start}));
    unguarded("PUT", "/v1/consumers/customer", json!({}));
    unguarded("POST", "/v1/keys", json!({"consumer": "acme"}));
    unguarded("PUT", "/v1/consumers/acme", json!({"disabled": true}));
    unguarded("DELETE", "/v1/consumers/former", Value::Null);

    gwctl.must("cluster guard off");
    assert_eq!(
        gwctl.json("audit")["items"][0]["request"],
        "DELETE /v1/cluster/guard"
    );
    until_true("there is no default guard", || {
        rollouts(admin)["default_guard"].is_null()
    });
    unguarded("PUT", "/v1/routes/orders", json!({"upstream": "v2"}));
}
