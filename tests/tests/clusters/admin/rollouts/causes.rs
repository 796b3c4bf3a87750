//! Guards and `doctor` find out whose fault a failure is. The simulation of the judge tests the
//! statistics. These tests show that the judge gets its facts from real requests.

use std::time::Duration;

use phalanx_tests::{advice, try_until, until, until_true};
use serde_json::{Value, json};

use super::{
    OLD, Shop, expect_verdict, find_report, rollouts,
    traffic::{Backend, OUTSIDER, address_of, fetch, fetch_with},
    upstream_of,
};

/// Makes a harmless change of `orders` with a short guard, and returns its revision.
fn change_header(shop: &Shop, value: &str) -> u64 {
    let line = format!(
        "route set orders --set-request-header x-step={value} --guard 10s --detach --wait all"
    );
    shop.json(&line)["revision"].as_u64().unwrap()
}

fn a_redirect_loop_is_reverted(shop: &Shop) {
    let revision = shop.open_change("route set orders --https-redirect");
    expect_verdict(
        shop.cluster.admin(0),
        revision,
        "reverted",
        Some("redirects"),
    );
    shop.wait_until_all_serve(OLD);
}

fn one_address_reverts_nothing(shop: &Shop) {
    let revision = change_header(shop, "attack");
    let attack = shop.send(10, |proxy, turn| {
        if turn.is_multiple_of(2) {
            fetch_with(proxy, OUTSIDER, "/orders?status=500", &[])
        } else {
            fetch_with(proxy, OUTSIDER, "/orders", &[("via", "1.1 phalanx"); 9])
        }
    });
    let report = until("the change has a verdict", || {
        find_report(shop.cluster.admin(0), revision)
    });
    assert_ne!(report["verdict"], "reverted", "{report}");
    assert!(
        report["message"]
            .as_str()
            .unwrap()
            .contains(&address_of(OUTSIDER)),
        "{report}"
    );

    let responses = attack.responses_of(&[0]);
    for status in ["500", "508"] {
        assert!(
            responses
                .iter()
                .any(|response| response.starts_with(status)),
            "{responses:?}"
        );
    }
}

fn the_lockout_of_a_small_consumer_is_reverted(shop: &Shop) {
    let revision = shop.open_change("policy set keys --remove allow.consumers=acme");
    let message = expect_verdict(
        shop.cluster.admin(0),
        revision,
        "reverted",
        Some("client_errors"),
    );
    assert!(
        message.contains("acme") && message.contains("--guard off"),
        "{message}"
    );
}

fn a_revert_enables_no_consumer_that_the_change_has_disabled(shop: &Shop) {
    let mut document = shop.document.clone();
    document["consumers"]["acme"] = json!({"disabled": true});
    document["routes"]["orders"]["upstream"] = json!("broken");
    let revision = shop.open_change(&shop.apply_command(&document));
    let message = expect_verdict(shop.cluster.admin(0), revision, "reverted", Some("errors"));
    assert!(message.ends_with("stay disabled"), "{message}");

    shop.wait_until_all_serve(OLD);
    assert_eq!(shop.json("export")["consumers"]["acme"]["disabled"], true);
    shop.apply();
}

fn an_outage_is_not_blamed_on_a_header(shop: &Shop) {
    let revision = change_header(shop, "outage");
    shop.v1.stop();
    let message = expect_verdict(shop.cluster.admin(0), revision, "undecided", None);
    assert!(message.contains("v1"), "{message}");
}

fn a_slow_repair_of_the_outage_stays(shop: &Shop) {
    // The command fails if the change is reverted.
    let report = &shop.json("route set orders --set upstream=slow --guard 10s")["guard"];
    let rows = report["rows"].as_array().unwrap();
    assert!(
        rows.iter()
            .any(|row| row["after"]["slow"].as_u64() > Some(0)),
        "{report}"
    );
    shop.wait_until_all_serve("200 slow");
}

/// Neither the guard nor the missing confirmation reverts the change.
fn no_revert_strands_the_clients_that_are_still_served(shop: &Shop, old: &Backend) {
    let [broken, working] =
        ["broken", "v2"].map(|name| &shop.document["upstreams"][name]["targets"][0]);
    let mut document = shop.document.clone();
    // Without ejections, half of the requests keep failing.
    document["upstreams"]["stock"] = json!({
        "targets": [broken, working],
        "balance": "round_robin",
        "health": {"passive": {"failures": 0}},
    });
    let revision = shop.revision() + 1;
    let line = format!(
        "{} --guard 20s --confirm-within 21s",
        shop.apply_command(&document)
    );
    let ran = std::thread::scope(|scope| {
        let running = scope.spawn(|| shop.run_on(0, &line));
        until_true("the change is made", || shop.revision() == revision);
        old.stop();
        running.join().unwrap()
    });

    let obstacle = "in the old config, the targets of upstream stock are down";
    assert!(ran.code == 10 && ran.err.contains(obstacle), "{ran:?}");
    let admin = shop.cluster.admin(0);
    expect_verdict(admin, revision, "undecided", Some("errors"));
    until_true("the change is no longer open", || {
        rollouts(admin)["change"].is_null()
    });
    assert_eq!(shop.revision(), revision);
}

fn a_wrong_address_is_reverted_although_the_old_target_refuses_the_check(
    shop: &Shop,
    old: &Backend,
) {
    old.set_status(503);
    let targets = json!({"targets": [{"address": "127.0.0.1:1"}]});
    let changed =
        shop.cluster
            .admin(0)
            .must("PUT", "/v1/upstreams/cart?confirm_within=1s", &targets);

    let revision = changed["revision"].as_u64().unwrap();
    until_true("the change is reverted", || shop.revision() > revision);
}

fn an_unconfirmed_route_stays_if_it_has_replaced_one_whose_targets_are_gone(
    shop: &Shop,
    old: &Backend,
) {
    old.stop();
    let route = json!({"match": [{"path": {"prefix": "/cart/items"}}], "upstream": "v2"});
    let admin = shop.cluster.admin(0);
    let changed = admin.must("PUT", "/v1/routes/items?wait=all&confirm_within=3s", &route);

    until_true("the change is no longer open", || {
        rollouts(admin)["change"].is_null()
    });
    assert_eq!(changed["revision"], shop.revision());
}

/// Only one change can be open. So the situations take turns, and share the time for a baseline.
#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_guard_reverts_only_the_harm_that_its_change_has_caused() {
    let mut shop = Shop::form_single();
    shop.document["consumers"] = json!({"globex": {}, "acme": {}});
    shop.document["policies"]["keys"]["allow"] = json!({"consumers": ["globex", "acme"]});
    let cart = shop.add_route("cart", json!({}));
    let stock = shop.add_route("stock", json!({}));
    shop.apply();

    // The share of `acme` is below the margin for client errors.
    let consumers = [
        shop.send_as("globex", 40, "/private"),
        shop.send_as("acme", 2, "/private"),
    ];
    let cart_traffic = shop.send(4, |proxy, user| fetch_with(proxy, user, "/cart/items", &[]));
    let stock_traffic = shop.send(10, |proxy, user| fetch_with(proxy, user, "/stock", &[]));
    let traffic = shop.send(20, fetch);
    traffic.wait_for_responses(140);

    a_redirect_loop_is_reverted(&shop);
    one_address_reverts_nothing(&shop);
    the_lockout_of_a_small_consumer_is_reverted(&shop);
    drop(consumers);
    a_revert_enables_no_consumer_that_the_change_has_disabled(&shop);
    no_revert_strands_the_clients_that_are_still_served(&shop, &stock);
    drop(stock_traffic);
    a_wrong_address_is_reverted_although_the_old_target_refuses_the_check(&shop, &cart);
    an_unconfirmed_route_stays_if_it_has_replaced_one_whose_targets_are_gone(&shop, &cart);
    drop(cart_traffic);
    an_outage_is_not_blamed_on_a_header(&shop);
    a_slow_repair_of_the_outage_stays(&shop);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_change_does_not_pass_while_a_part_of_its_requests_hangs() {
    let mut shop = Shop::form_single();
    let hanging = Backend::start("hanging", 200, Duration::from_secs(3_600));
    shop.document["upstreams"]["hanging"] = upstream_of(&hanging);
    shop.apply();
    let _traffic = shop.start_traffic();

    let route = &mut shop.document["routes"]["orders"];
    route.as_object_mut().unwrap().remove("upstream");
    route["upstreams"] =
        json!([{"upstream": "v1", "weight": 3}, {"upstream": "hanging", "weight": 1}]);
    let apply = shop.apply_command(&shop.document);
    let ran = shop.run_on(0, &format!("{apply} --guard 10s"));
    // The clients give up at about the time at which the guard stops waiting for them.
    let has_seen_them = ran.out.contains("have not ended") || ran.err.contains("have left");
    assert!(has_seen_them, "{ran:?}");
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn the_first_phase_holds_while_the_other_nodes_fail_alike() {
    let shop = Shop::form();
    let traffic = shop.start_traffic();
    traffic.wait_for_responses(160);
    let admin = shop.cluster.admin(0);
    let revision =
        shop.open_change("route set orders --set-request-header x-step=1 --one-node-first=node3");
    shop.v1.set_status(500);

    let open_change = || {
        assert_eq!(find_report(admin, revision), None);
        rollouts(admin)["change"].clone()
    };
    until_true("the status says why the change stays", || {
        open_change()["note"].is_string()
    });
    // The leader judges at least once more.
    traffic.wait_for_responses(120);
    assert_eq!(open_change()["phase"], "one_node");
}

/// Waits for a problem of this route's traffic whose texts contain all `names`. Runs the commands
/// that it suggests.
fn expect_problem(shop: &Shop, route: &str, names: [&str; 2]) -> Value {
    let is_wanted = |found: &Value| {
        let text = format!("{} {}", found["what"], found["clients"]);
        found["impact"].is_object() && names.iter().all(|name| text.contains(*name))
    };
    let problem =
        try_until(|| shop.problems_of(route).into_iter().find(is_wanted)).unwrap_or_else(|| {
            panic!(
                "no problem of {route} names {names:?}: {:?}",
                shop.problems_of(route)
            )
        });
    advice::follow(&shop.cluster, &problem);
    problem
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn the_doctor_names_policies_and_consumers_until_a_problem_is_accepted() {
    let mut shop = Shop::form_single();
    let login = shop.add_upstream("login-server");
    shop.document["policies"]["staff-sso"] =
        json!({"type": "forward-auth", "upstream": "login-server"});
    shop.document["policies"]["free-plan"] =
        json!({"type": "quota", "by": "consumer", "limit": {"requests": 200, "per": "month"}});
    shop.document["consumers"] = json!({"acme": {}});
    shop.add_route("wiki", json!({"policies": ["staff-sso"]}));
    shop.add_route("reports", json!({"policies": ["keys", "free-plan"]}));
    shop.apply();

    let _wiki = shop.send(20, |proxy, user| fetch_with(proxy, user, "/wiki", &[]));
    let reports = shop.send_as("acme", 20, "/reports");
    reports.wait_for_responses(160);
    login.set_status(500);
    // This revision comes just before the quota is used up, but it can't cause a refusal.
    let innocent = shop.json("route set reports --set-request-header x-step=1")["revision"].clone();

    let outage = expect_problem(&shop, "wiki", ["staff-sso", "login-server"]);
    assert_eq!(outage["revision"], Value::Null, "{outage}");
    let quota = expect_problem(&shop, "reports", ["free-plan", "acme"]);
    assert_ne!(quota["revision"], innocent, "{quota}");
    assert_eq!(quota["consumer"], "acme", "{quota}");

    shop.must("doctor --accept reports");
    until_true("the accepted problem has ended", || {
        shop.problems_of("reports").is_empty()
    });
    assert!(
        !shop.problems_of("wiki").is_empty(),
        "the problem of another route has ended"
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn the_doctor_blames_the_deletion_of_a_key_that_is_in_use() {
    let mut shop = Shop::form_single();
    shop.document["consumers"] = json!({"acme": {}});
    shop.add_route("reports", json!({"policies": ["keys"]}));
    shop.apply();

    let reports = shop.send_as("acme", 20, "/reports");
    reports.wait_for_responses(160);
    shop.must("key delete --consumer acme");
    let revision = format!("revision {}", shop.revision());
    expect_problem(&shop, "reports", ["key_unknown", &revision]);
}
