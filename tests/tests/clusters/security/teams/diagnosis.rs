//! With only its token and `gwctl`, a team finds the cause of failed requests.

use phalanx_tests::{
    Origin,
    advice::find_commands,
    gwctl::{Gwctl, formed},
    http::Answer,
    until_true,
};
use serde_json::{Value, json};

use super::{apply, get, log_in, route, wait_for_status};

/// Returns what `gwctl request` says about a refused request.
fn look_up(team: &Gwctl, refused: &Answer) -> String {
    let command = format!("request {}", refused.json()["request_id"].as_str().unwrap());
    until_true(&command, || team.run(&command).code == 0);
    team.must(&command)
}

fn problems(team: &Gwctl) -> Vec<Value> {
    let report: Value = serde_json::from_str(&team.run("doctor -o json").out).unwrap();
    report["problems"].as_array().unwrap().clone()
}

#[test]
fn a_team_finds_the_causes_of_failures_and_undoes_its_change() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, platform) = formed(dir.path());
    let team = |share: &str| json!({"owns": [share], "targets": ["127.0.0.0/8"]});
    let teams = json!({"pay": team("api.example/pay"), "web": team("api.example")});
    apply(&platform, json!({"teams": teams}));
    let pay = log_in(&cluster, &platform, "pay");
    let web = log_in(&cluster, &platform, "web");

    let origin = Origin::start();
    let upstreams = |address: &str| json!({"pay.cards": {"targets": [{"address": address}]}});
    let limited = json!({"upstream": "pay.cards", "policies": ["pay.keys", "pay.hourly"]});
    apply(
        &pay,
        json!({
            "upstreams": upstreams(&origin.address.to_string()),
            "consumers": {"pay.acme": {}},
            "policies": {
                "pay.keys": {"type": "api-key"},
                "pay.hourly": {
                    "type": "rate-limit",
                    "by": "consumer",
                    "limit": {"requests": 1, "per": "1h"},
                },
            },
            "routes": {
                "pay.cards": route("/pay/cards", limited),
                "pay.open": route("/pay/open", json!({"upstream": "pay.cards"})),
            },
        }),
    );

    // A wrong path.
    let refused = get(&cluster, "/pay/card", None);
    assert!(look_up(&pay, &refused).contains("no_route"));
    assert!(pay.must("requests --route (none)").contains("/pay/card"));
    assert!(!web.must("requests").contains("/pay/card"));

    // A used-up limit.
    let created = pay.json("key create --consumer pay.acme --wait all");
    let key = created["key"].as_str();
    wait_for_status(&cluster, "/pay/cards", key, 429);
    assert!(look_up(&pay, &get(&cluster, "/pay/cards", key)).contains("pay.hourly"));
    assert_eq!(pay.json("limits")["items"][0]["remaining"], 0);
    assert_eq!(web.json("limits")["keys"], 0);

    // An expired key.
    let created = pay.json("key create --consumer pay.acme --ttl 1s --wait all");
    let key = created["key"].as_str();
    wait_for_status(&cluster, "/pay/cards", key, 401);
    assert!(look_up(&pay, &get(&cluster, "/pay/cards", key)).contains("key_expired"));

    // A change that leads to a dead target.
    let revision = apply(&pay, json!({"upstreams": upstreams("127.0.0.1:1")}));
    let find_outage = |team: &Gwctl| {
        problems(team)
            .into_iter()
            .find(|problem| problem["problem"] == "TargetsOut")
    };
    until_true("doctor blames the change", || {
        get(&cluster, "/pay/open", None);
        find_outage(&pay).is_some_and(|problem| problem["revision"] == revision)
    });
    assert_eq!(find_outage(&web), None);
    assert!(pay.must("top --once -o json").contains("TargetsOut"));

    let outage = find_outage(&pay).unwrap();
    for mut command in find_commands(outage["next"].as_str().unwrap()) {
        if command[0] == "revert" {
            command.push("--yes");
        }
        pay.must(&command.join(" "));
    }
    wait_for_status(&cluster, "/pay/open", None, 200);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_team_accepts_a_problem_only_for_its_own_routes() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, platform) = formed(dir.path());
    let dead = json!({"targets": [{"address": "127.0.0.1:1"}]});
    let team = json!({
        "owns": ["api.example/pay"],
        "targets": ["127.0.0.0/8"],
        "uses": {"upstreams": ["shared"]},
    });
    apply(
        &platform,
        json!({
            "teams": {"pay": team},
            "upstreams": {"shared": dead},
            "routes": {"site": route("/site", json!({"upstream": "shared"}))},
        }),
    );
    let pay = log_in(&cluster, &platform, "pay");
    apply(
        &pay,
        json!({
            "upstreams": {"pay.cards": dead},
            "routes": {
                "pay.cards": route("/pay/cards", json!({"upstream": "pay.cards"})),
                "pay.bills": route("/pay/bills", json!({"upstream": "shared"})),
            },
        }),
    );

    let has_incident = |name: &str| {
        problems(&platform).iter().any(|problem| {
            let routes = problem["routes"].as_array();
            problem["impact"].is_object() && routes.is_some_and(|all| all.contains(&json!(name)))
        })
    };
    until_true("each route has an incident", || {
        for path in ["/site", "/pay/cards", "/pay/bills"].repeat(5) {
            get(&cluster, path, None);
        }
        ["site", "pay.cards", "pay.bills"]
            .into_iter()
            .all(has_incident)
    });

    pay.must("doctor --accept pay.cards");
    assert!(!has_incident("pay.cards"));
    assert!(has_incident("pay.bills"));

    pay.must("doctor --accept pay.bills");
    assert!(!has_incident("pay.bills"));
    assert!(has_incident("site"));
}
