//! While one node goes first, no other node serves the change, whatever fails.

use std::time::{Duration, Instant};

use phalanx_tests::{Cluster, http, links::Links, until, until_true};
use serde_json::json;

use super::{NEW, OLD, Shop, expect_verdict, find_report, rollouts, traffic::fetch};

/// The index of the node that goes first in most tests.
const FIRST: usize = 2;
/// The indexes of the other nodes.
const OTHERS: [usize; 2] = [0, 1];

/// Moves `orders` to the upstream `v2` on one node, and waits until that node serves the change.
/// Returns the revision.
fn change_on(shop: &Shop, first: usize) -> u64 {
    let name = format!("node{}", first + 1);
    let revision = shop.open_change(&format!(
        "route set orders --set upstream=v2 --one-node-first={name}"
    ));
    let change = &shop.json("rollout status")["change"];
    assert_eq!(
        (&change["phase"], &change["node"]),
        (&json!("one_node"), &json!(name)),
        "{change}"
    );
    shop.wait_until_serves(first, NEW);
    revision
}

/// Waits until the cluster has reverted a change because of its first node.
fn expect_revert(shop: &Shop, revision: u64, failure: &str) {
    let begun = Instant::now();
    expect_verdict(shop.cluster.admin(0), revision, "reverted", Some("node"));
    eprintln!(
        "{failure}: the change was reverted after {:.1} s",
        begun.elapsed().as_secs_f64()
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn the_first_phase_outlasts_the_leader_and_ends_with_a_confirmation() {
    let mut shop = Shop::form();
    let traffic = shop.start_traffic();
    let first = shop.cluster.leader();
    let others = shop.cluster.others(first);
    let revision = change_on(&shop, first);
    // The first node has handed over the leadership.
    let leader = shop.cluster.leader_among(&others);
    traffic.wait_for_responses(60);
    assert_eq!(traffic.responses_of(&others), [OLD]);

    shop.cluster.nodes[leader].kill();
    let next = shop.cluster.leader_among(&shop.cluster.others(leader));
    // These requests take longer than a first node may be silent.
    traffic.wait_for_responses(280);
    let change = &rollouts(shop.cluster.admin(next))["change"];
    assert_eq!(
        (&change["revision"], &change["phase"]),
        (&json!(revision), &json!("one_node")),
        "{change}"
    );

    shop.cluster.nodes[leader].start();
    shop.wait_until_whole();
    shop.wait_until_serves(leader, OLD);
    traffic.wait_for_responses(60);
    assert_eq!(fetch(shop.cluster.nodes[first].proxy, 0), NEW);
    let responses = traffic.responses_of(&others);
    assert!(
        responses.iter().all(|response| response != NEW),
        "{responses:?}"
    );

    shop.must("confirm");
    expect_verdict(shop.cluster.admin(0), revision, "confirmed", None);
    shop.wait_until_all_serve(NEW);
}

#[test]
fn only_the_first_node_previews_a_change_of_routes() {
    let shop = Shop::form();
    let revision = change_on(&shop, FIRST);
    let admin = shop.cluster.admin(0);
    let preview = "/v1/routes/orders?dry_run=true";
    until("another node refuses the preview", || {
        let answer = admin.ask("DELETE", preview, &json!(null)).ok()?;
        (answer.json()["code"] == "unconfirmed").then_some(())
    });
    shop.cluster
        .admin(FIRST)
        .must("DELETE", preview, &json!(null));
    admin.must(
        "POST",
        "/v1/revert",
        &json!({"revision": revision, "dry_run": true}),
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_change_is_reverted_if_its_first_node_is_killed_restarted_or_frozen() {
    let mut shop = Shop::form();
    let traffic = shop.start_traffic();
    let change = "route set orders --set upstream=v2 --guard 10s";
    shop.refuses(
        &format!("{change} --one-node-first=unknown-node"),
        "unknown-node",
    );

    let revision = change_on(&shop, FIRST);
    shop.cluster.nodes[FIRST].kill();
    expect_revert(&shop, revision, "killed");
    shop.refuses(&format!("{change} --one-node-first=node3"), "node3");
    shop.cluster.nodes[FIRST].start();
    shop.wait_until_whole();
    shop.wait_until_serves(FIRST, OLD);

    let revision = change_on(&shop, FIRST);
    shop.cluster.nodes[FIRST].kill();
    shop.cluster.nodes[FIRST].start();
    until_true("the restarted node serves the old config", || {
        let response = fetch(shop.cluster.nodes[FIRST].proxy, 0);
        assert_ne!(response, NEW);
        response == OLD
    });
    expect_revert(&shop, revision, "restarted");
    shop.wait_until_whole();

    let revision = change_on(&shop, FIRST);
    shop.cluster.nodes[FIRST].pause();
    expect_revert(&shop, revision, "frozen");
    shop.cluster.nodes[FIRST].resume();
    shop.wait_until_all_serve(OLD);
    assert_eq!(traffic.responses_of(&OTHERS), [OLD]);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_first_node_without_a_quorum_and_a_restored_backup_serve_the_old_config() {
    let shop = Shop::form_with([].into(), Some(Links::new(0)));
    let traffic = shop.start_traffic();
    let revision = change_on(&shop, FIRST);
    let backup = shop.dir.path().join("backup");
    shop.must(&format!(
        "cluster backup --no-encryption {}",
        backup.display()
    ));

    let begun = Instant::now();
    shop.cluster.isolate(FIRST);
    expect_revert(&shop, revision, "isolated");
    shop.wait_until_serves(FIRST, OLD);
    eprintln!(
        "the isolated node served the old config after {:.1} s",
        begun.elapsed().as_secs_f64()
    );
    shop.cluster.heal();
    expect_verdict(
        shop.cluster.admin(FIRST),
        revision,
        "reverted",
        Some("node"),
    );
    assert_eq!(fetch(shop.cluster.nodes[FIRST].proxy, 0), OLD);
    assert_eq!(traffic.responses_of(&OTHERS), [OLD]);
    drop(traffic);

    let restored = Cluster::restored(&backup);
    let admin = restored.admin(0);
    until_true("the restored node is ready", || admin.is_ready());
    assert_eq!(fetch(restored.nodes[0].proxy, 0), OLD);
    expect_verdict(admin, revision, "reverted", Some("node"));
    assert_eq!(admin.routes().1["orders"]["upstream"], "v1");
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_config_that_crashes_or_blocks_a_node_reaches_no_second_one() {
    let mut shop = Shop::form_with(
        [("PHALANX_TEST_FAULTS".to_owned(), "1".to_owned())].into(),
        None,
    );
    let traffic = shop.start_traffic();
    let add = |route: &str| {
        format!("route add {route} --path /fault --upstream v1 --one-node-first=node3")
    };

    let ran = shop.run_on(0, &format!("{} --guard 1h --detach", add("abort-compiler")));
    assert_ne!(ran.code, 0, "{ran:?}");
    assert!(!shop.cluster.nodes[FIRST].wait_for_exit().success());

    for route in ["abort-worker", "block-worker"] {
        shop.cluster.nodes[FIRST].start();
        shop.wait_until_whole();
        let revision = shop.open_change(&add(route));
        until("the change has a verdict", || {
            for proxy in shop.cluster.proxies(&OTHERS) {
                assert_eq!(
                    http::get(proxy, "/fault", &[]).unwrap().status,
                    404,
                    "{route}"
                );
            }
            drop(http::get_within(
                Duration::from_secs(1),
                shop.cluster.nodes[FIRST].proxy,
                "/fault",
                &[],
            ));
            find_report(shop.cluster.admin(0), revision)
        });
        expect_verdict(shop.cluster.admin(0), revision, "reverted", Some("node"));
        shop.cluster.nodes[FIRST].kill();
    }

    shop.cluster.nodes[FIRST].start();
    shop.wait_until_whole();
    shop.wait_until_all_serve(OLD);
    assert_eq!(
        shop.cluster
            .admin(0)
            .routes()
            .1
            .into_keys()
            .collect::<Vec<_>>(),
        ["orders", "private"]
    );
    assert_eq!(traffic.responses_of(&OTHERS), [OLD]);
}
