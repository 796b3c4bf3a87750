//! A canary moves the clients of a route to a new version in steps.

use std::{collections::BTreeSet, net::SocketAddr, thread, time::Instant};

use phalanx_tests::{until, until_true};
use serde_json::{Value, json};

use super::{
    NEW, OLD, Shop, rollouts,
    traffic::{fetch, fetch_with},
};

const USERS: usize = 400;
/// How many users send a request at the same time.
const CONCURRENCY: usize = 100;

/// Returns the command that applies the first config with this canary for `orders`.
fn apply_command(shop: &Shop, mut canary: Value) -> String {
    canary["by"] = json!({"header": "x-user"});
    let mut document = shop.document.clone();
    document["routes"]["orders"]["canary"] = canary;
    format!("{} --wait all", shop.apply_command(&document))
}

/// Returns the users to whom this node serves the new version.
fn canary_users(proxy: SocketAddr) -> BTreeSet<usize> {
    let is_on_canary = move |user: &usize| {
        let response = fetch(proxy, *user);
        assert!(response == OLD || response == NEW, "{response}");
        response == NEW
    };
    let start = |first: usize| {
        thread::spawn(move || {
            (first..USERS)
                .step_by(CONCURRENCY)
                .filter(is_on_canary)
                .collect::<Vec<_>>()
        })
    };
    let clients: Vec<_> = (0..CONCURRENCY).map(start).collect();
    clients
        .into_iter()
        .flat_map(|client| client.join().unwrap())
        .collect()
}

/// Waits until all nodes choose the same users for the step with this percentage, and returns these
/// users. No user of the `earlier` step may get the stable version.
fn expect_step(shop: &Shop, percent: usize, earlier: &BTreeSet<usize>) -> BTreeSet<usize> {
    wait_for_status(shop, "percent", &json!(percent));
    until(
        &format!("all nodes send the same {percent} % of the users to the canary"),
        || {
            let chosen: Vec<_> = shop
                .cluster
                .nodes
                .iter()
                .map(|node| canary_users(node.proxy))
                .collect();
            assert!(
                chosen.iter().all(|users| users.is_superset(earlier)),
                "a user has returned"
            );
            eprintln!("step {percent} %: {} of {USERS} users", chosen[0].len());
            let is_near = chosen[0].len().abs_diff(USERS * percent / 100) <= USERS / 10;
            (is_near && chosen.iter().all(|users| *users == chosen[0])).then(|| chosen[0].clone())
        },
    )
}

/// Waits until a field in the status of the canary has this value, and returns the status.
fn wait_for_status(shop: &Shop, field: &str, value: &Value) -> Value {
    until(&format!("the canary's {field} is {value}"), || {
        let status = rollouts(shop.cluster.admin(0))["canaries"][0].clone();
        (status[field] == *value).then_some(status)
    })
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn users_move_to_a_canary_in_steps_and_never_return() {
    let mut shop = Shop::form();
    let apply = apply_command(&shop, json!({"upstream": "v2", "every": "1h"}));
    shop.must(&apply);
    let users = expect_step(&shop, 5, &BTreeSet::new());
    shop.must("rollout promote orders");
    assert_eq!(shop.json(&apply)["changed"], false);
    shop.must("cluster freeze incident");
    shop.refuses("rollout promote orders", "frozen");
    shop.must("cluster unfreeze");

    for node in &mut shop.cluster.nodes {
        node.kill();
    }
    for node in &mut shop.cluster.nodes {
        node.start();
    }
    shop.wait_until_whole();
    let revision = shop.revision();
    let mut users = expect_step(&shop, 25, &users);
    for percent in [50, 100] {
        shop.must("rollout promote orders");
        users = expect_step(&shop, percent, &users);
    }
    assert_eq!(users.len(), USERS);
    assert_eq!(
        shop.json("rollout status")["canaries"][0]["state"],
        "running"
    );

    shop.must("rollout promote orders");
    assert_eq!(
        wait_for_status(&shop, "state", &json!("passed"))["percent"],
        100
    );

    let admin = shop.cluster.admin(0);
    let promote = |route: &str| {
        admin
            .ask(
                "POST",
                &format!("/v1/rollouts/{route}/promote"),
                &Value::Null,
            )
            .unwrap()
            .status
    };
    assert_eq!((promote("orders"), promote("private")), (409, 404));

    shop.must("rollout abort orders");
    let status = wait_for_status(&shop, "state", &json!("failed"));
    assert_eq!(
        (&status["percent"], &status["reason"]),
        (&json!(0), &json!("person")),
        "{status}"
    );

    shop.wait_until_all_serve(OLD);
    assert_eq!(promote("orders"), 409);
    shop.must("rollout restart orders");
    assert_eq!(
        wait_for_status(&shop, "state", &json!("running"))["percent"],
        5
    );
    assert_eq!(
        shop.revision(),
        revision,
        "the cluster has edited the config"
    );
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_good_canary_passes_and_a_bad_one_fails_by_itself() {
    let shop = Shop::form();
    for canary in [
        json!({"upstream": "v1"}),
        json!({"upstream": "missing"}),
        json!({"upstream": "v2", "steps": [5, 50]}),
        json!({"upstream": "v2", "steps": [50, 25, 100]}),
        json!({"upstream": "v2", "every": "9s"}),
    ] {
        shop.refuses(&apply_command(&shop, canary), "canary");
    }
    let mut document = shop.document.clone();
    document["routes"]["orders"] =
        json!({"respond": {"status": 200}, "canary": {"upstream": "v2"}});
    shop.refuses(&shop.apply_command(&document), "canary");

    // The traffic starts after the freeze, so the step can't have ended before.
    shop.must(&apply_command(
        &shop,
        json!({"upstream": "v2", "steps": [50, 100], "every": "10s"}),
    ));
    shop.refuses("upstream delete v2", "orders");
    shop.must("cluster freeze incident");
    let traffic = shop.start_traffic();
    traffic.wait_for_responses(480);
    assert_eq!(shop.json("rollout status")["canaries"][0]["percent"], 50);
    shop.must("cluster unfreeze");
    wait_for_status(&shop, "state", &json!("passed"));
    shop.wait_until_all_serve(NEW);

    shop.refuses(
        &apply_command(&shop, json!({"upstream": "broken"})),
        "upstream: v2",
    );
    shop.must("rollout abort orders");

    // Another value of the field starts at the first step. A freeze does not prevent a failure.
    let begun = Instant::now();
    shop.must(&apply_command(
        &shop,
        json!({"upstream": "broken", "steps": [50, 100], "every": "1h"}),
    ));
    shop.must("cluster freeze incident");

    let status = wait_for_status(&shop, "state", &json!("failed"));
    eprintln!(
        "the canary failed after {:.1} s",
        begun.elapsed().as_secs_f64()
    );
    assert_eq!(
        (&status["percent"], &status["reason"]),
        (&json!(0), &json!("errors")),
        "{status}"
    );
    assert!(
        status["canary"]["errors"].as_u64() > status["stable"]["errors"].as_u64(),
        "{status}"
    );

    for node in &shop.cluster.nodes {
        until_true("no user gets the canary", || {
            (0..5).all(|user| fetch(node.proxy, user) == OLD)
        });
    }
    until("the doctor reports the canary", || {
        let report: Value = serde_json::from_str(&shop.run_on(0, "doctor -o json").out).ok()?;
        let is_wanted =
            |found: &Value| found["problem"] == "CanaryFailed" && found["subject"] == "orders";
        report["problems"]
            .as_array()?
            .iter()
            .any(is_wanted)
            .then_some(())
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_canary_fails_in_its_last_step_but_not_without_a_stable_side_or_requests() {
    let mut shop = Shop::form_single();
    let canary = |upstream: &str, every: &str| {
        let by = json!({"header": "x-user"});
        json!({"canary": {"upstream": upstream, "steps": [50, 100], "every": every, "by": by}})
    };
    let weak = shop.add_upstream("weak");
    shop.add_route("peak", canary("weak", "1h"));

    let stable = shop.add_route("catalog", canary("v2", "1h"));
    shop.add_route("idle", canary("v2", "10s"));
    shop.apply();
    let status_of = |route: &str| {
        let status = rollouts(shop.cluster.admin(0));
        status["canaries"]
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["route"] == route)
            .unwrap()
            .clone()
    };

    let peak = shop.send(20, |proxy, user| fetch_with(proxy, user, "/peak", &[]));
    // A side that has stopped has no 404s any more, so the other side has more of them.
    let _catalog = shop.send(20, |proxy, user| {
        fetch_with(
            proxy,
            user,
            if user.is_multiple_of(3) {
                "/catalog?status=404"
            } else {
                "/catalog"
            },
            &[],
        )
    });
    peak.wait_for_responses(240);
    stable.stop();
    shop.must("rollout promote peak");
    weak.set_status(503);

    let failed = until("the last step ends", || {
        Some(status_of("peak")).filter(|now| now["state"] != "running")
    });
    assert_eq!(
        (&failed["state"], &failed["reason"]),
        (&json!("failed"), &json!("errors")),
        "{failed}"
    );
    drop(peak);
    until("the stable side has been down for five slices", || {
        let status = status_of("catalog");
        assert_eq!(status["state"], "running", "{status}");
        (status["stable"]["errors"].as_u64()? >= 150).then_some(())
    });

    until_true("the doctor reports the canary without requests", || {
        shop.problems_of("idle")
            .iter()
            .any(|found| found["problem"] == "CanaryWaits")
    });
    let idle = status_of("idle");
    assert!(
        idle["percent"] == 50 && idle["note"].is_string() && idle["left_ms"].is_u64(),
        "{idle}"
    );
}
