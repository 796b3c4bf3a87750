//! The counts of quotas and long rate limits under wrong clocks, restarts and resets.

use std::time::UNIX_EPOCH;

use phalanx_tests::{Cluster, Preload, http, until, until_true};
use serde_json::{Value, json};

const LIMIT: u64 = 30;
const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 24 * HOUR_S;
/// The paths of a daily quota, and of a daily rate limit.
const PATHS: [&str; 2] = ["/quota", "/rate"];

/// Returns the seconds since midnight UTC.
fn time_of_day_s() -> i64 {
    let now = UNIX_EPOCH.elapsed().expect("the clock is after 1970");
    i64::try_from(now.as_secs()).expect("the seconds fit") % DAY_S
}

/// Returns a time zone whose day does not end within 12 hours. Kamchatka is always at UTC+12.
fn zone_far_from_midnight() -> &'static str {
    if time_of_day_s() < 12 * HOUR_S {
        "UTC"
    } else {
        "Asia/Kamchatka"
    }
}

/// Applies both limits, and one for each node. The quota counts the days of `time_zone`.
/// Returns the API keys of two consumers.
fn apply_limits(cluster: &Cluster, time_zone: &str) -> [String; 2] {
    let limit = json!({"requests": LIMIT, "per": "day"});
    let quota = json!({"requests": LIMIT, "per": "day", "time_zone": time_zone});
    let route = |name: &str| {
        json!({
            "match": [{"path": {"exact": format!("/{name}")}}],
            "policies": ["keys", name],
            "respond": {"status": 200},
        })
    };
    let document = json!({
        "version": 1,
        "consumers": {"acme": {}, "shop": {}},
        "policies": {
            "keys": {"type": "api-key", "in": {"header": "x-api-key"}},
            "quota": {"type": "quota", "by": "consumer", "limit": quota},
            "rate": {"type": "rate-limit", "by": "consumer", "limit": limit},
            "local": {"type": "rate-limit", "by": "consumer", "scope": "node", "limit": limit},
        },
        "routes": {"quota": route("quota"), "rate": route("rate"), "local": route("local")},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    ["acme", "shop"].map(|consumer| {
        let issued =
            cluster
                .admin(0)
                .must("POST", "/v1/keys?wait=all", &json!({"consumer": consumer}));
        issued["key"]
            .as_str()
            .expect("the response has the key")
            .to_owned()
    })
}

/// Sends requests through a node, and returns how many were admitted.
fn admits(cluster: &Cluster, index: usize, (path, key): (&str, &str), times: u64) -> u64 {
    let send = || {
        http::get(cluster.nodes[index].proxy, path, &[("x-api-key", key)])
            .expect("the node responds")
    };
    let statuses = (0..times).map(|_| send().status);
    statuses
        .inspect(|status| assert!([200, 429].contains(status), "{status}"))
        .map(|status| u64::from(status == 200))
        .sum()
}

/// Sends requests through a node until it has admitted `count`. After a burst on another node, its
/// share of the rest is small for a moment.
fn use_up(cluster: &Cluster, index: usize, client: (&str, &str), count: u64) {
    let mut admitted = 0;
    until_true("the node has admitted the requests", || {
        admitted += admits(cluster, index, client, count - admitted);
        admitted == count
    });
}

/// Sends requests through all nodes until they refuse ten rounds in a row, and checks that about
/// `expected` were admitted. Returns their number.
#[track_caller]
fn assert_left(cluster: &Cluster, client: (&str, &str), expected: u64) -> u64 {
    let mut admitted = 0;
    let mut refused = 0;
    until_true("all nodes refuse requests", || {
        let now: u64 = (0..cluster.nodes.len())
            .map(|index| admits(cluster, index, client, 1))
            .sum();
        admitted += now;
        refused = if now == 0 { refused + 1 } else { 0 };
        refused >= 10
    });

    // Each node may admit the last request at the same time.
    assert!(
        admitted.abs_diff(expected) <= 3,
        "{}: {admitted} instead of {expected}",
        client.0
    );
    admitted
}

fn wait_until_ready(cluster: &Cluster) {
    for index in 0..cluster.nodes.len() {
        until("the node is ready, and reaches the others", || {
            let limits = cluster
                .admin(index)
                .ask("GET", "/v1/limits", &Value::Null)
                .ok()?
                .json();
            (limits["nodes"] == cluster.nodes.len() && cluster.admin(index).is_ready())
                .then_some(())
        });
    }
}

/// Returns the quota of the consumer `acme`.
fn usage(cluster: &Cluster) -> Value {
    cluster
        .admin(0)
        .must("GET", "/v1/usage?consumer=acme", &Value::Null)["items"][0]
        .clone()
}

/// Waits until the Raft log has this usage. Before that, a killed node can lose its last counts.
fn wait_until_committed(cluster: &Cluster, used: u64) {
    until_true("the usage is committed", || {
        usage(cluster)["replicated"] == used
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn no_wrong_clock_changes_the_usage_and_the_next_period_shows_it() {
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut cluster = Cluster::form(3);
    // For all nodes it is 16:00 UTC.
    let right_s = (16 * HOUR_S - time_of_day_s()).rem_euclid(DAY_S);
    for node in &mut cluster.nodes {
        node.kill();
        preload.load(node, right_s);
    }
    for node in cluster.nodes.iter_mut() {
        node.start();
    }
    wait_until_ready(&cluster);

    let [key, _] = apply_limits(&cluster, "UTC");
    let clients = PATHS.map(|path| (path, key.as_str()));
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    for client in clients.iter() {
        use_up(&cluster, follower, *client, 10);
    }

    // The leader's clock is in the next day: first unnoticed, and then for long.
    preload.set_clock(&cluster.nodes[leader], right_s + 9 * HOUR_S);
    for client in clients.iter() {
        use_up(&cluster, leader, *client, 5);
    }
    until_true("the leader has compared the clocks", || {
        cluster.nodes[leader]
            .log_text()
            .contains("another member differ")
    });
    let mut used = 15 + clients.map(|client| assert_left(&cluster, client, LIMIT - 15))[0];
    wait_until_committed(&cluster, used);
    preload.set_clock(&cluster.nodes[leader], right_s);

    // A follower starts with a wrong clock.
    for ahead_s in [40 * DAY_S, -3 * DAY_S] {
        cluster.nodes[follower].kill();
        preload.set_clock(&cluster.nodes[follower], right_s + ahead_s);
        cluster.nodes[follower].start();
        wait_until_ready(&cluster);
        used += clients.map(|client| assert_left(&cluster, client, 0))[0];
        wait_until_committed(&cluster, used);
    }

    // The day ends.
    for node in &cluster.nodes {
        preload.set_clock(node, right_s + 9 * HOUR_S);
    }
    until_true("the node is in the next day", || {
        usage(&cluster)["over"] == true
    });
    until_true("the quota is there again", || {
        admits(&cluster, 0, clients[0], 1) == 1
    });
    until_true("both days are shown", || {
        let shown = usage(&cluster);
        shown["used"] == 1 && shown["previous"] == used
    });
}

#[test]
fn a_single_node_keeps_its_counts_through_a_wrong_clock() {
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    let mut cluster = Cluster::form(1);
    cluster.nodes[0].kill();
    preload.load(&mut cluster.nodes[0], 0);
    cluster.nodes[0].start();
    wait_until_ready(&cluster);

    let [key, _] = apply_limits(&cluster, zone_far_from_midnight());
    let clients = PATHS.map(|path| (path, key.as_str()));
    for client in clients.iter() {
        assert_eq!(admits(&cluster, 0, *client, 2 * LIMIT), LIMIT);
    }
    for ahead_s in [400 * DAY_S, -3 * DAY_S] {
        // A wrong clock is in another period of the quota. Under the rate limit, requests keep
        // their age.
        for (ahead_s, expected) in [(ahead_s, [1, 0]), (0, [0, 0])] {
            let steps = || {
                cluster.nodes[0]
                    .log_text()
                    .matches("has changed the time")
                    .count()
            };
            let before = steps();
            preload.set_clock(&cluster.nodes[0], ahead_s);
            until_true("the node follows its clock", || steps() > before);
            assert_eq!(
                clients.map(|client| admits(&cluster, 0, client, 1)),
                expected,
                "{ahead_s} s"
            );
        }
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn long_rate_limits_survive_restarts() {
    let mut cluster = Cluster::form(3);
    let [key, _] = apply_limits(&cluster, zone_far_from_midnight());
    wait_until_ready(&cluster);
    let shared = ("/rate", key.as_str());
    let local = ("/local", key.as_str());
    for index in 0..3 {
        use_up(&cluster, index, shared, 5);
    }
    assert_eq!(admits(&cluster, 0, local, 20), 20);

    // Nobody is left to ask, so each node reads its own counts.
    for node in cluster.nodes.iter_mut() {
        assert!(node.stop().success());
    }
    for node in cluster.nodes.iter_mut() {
        node.start();
    }
    wait_until_ready(&cluster);
    assert_eq!(admits(&cluster, 0, local, 20), LIMIT - 20);
    assert_left(&cluster, shared, LIMIT - 15);

    // A killed node saves nothing, and learns its counts from the others.
    for index in 0..3 {
        cluster.nodes[index].kill();
        cluster.nodes[index].start();
        wait_until_ready(&cluster);
    }
    assert_left(&cluster, shared, 0);
}

#[test]
fn every_node_finds_the_limits_of_a_consumer_that_only_one_node_has_served() {
    let cluster = Cluster::form(3);
    let [acme, _] = apply_limits(&cluster, zone_far_from_midnight());
    wait_until_ready(&cluster);
    use_up(&cluster, 0, (PATHS[1], &acme), 20);
    until_true("another node shows the consumer", || {
        let report = cluster
            .admin(1)
            .must("GET", "/v1/limits?consumer=acme", &Value::Null);
        report["items"][0]["by"] == "consumer acme"
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_reset_applies_to_one_consumer_on_all_nodes_and_is_not_undone() {
    let mut cluster = Cluster::form(3);
    let [acme, shop] = apply_limits(&cluster, zone_far_from_midnight());
    wait_until_ready(&cluster);
    let socket = cluster
        .admin(1)
        .socket()
        .to_str()
        .expect("the path is UTF-8")
        .to_owned();
    for (path, command) in PATHS.into_iter().zip(["usage", "limits"]) {
        assert_left(&cluster, (path, &shop), LIMIT);
        assert_left(&cluster, (path, &acme), LIMIT);
        // The usage need not be in the Raft log yet.
        let printed = cluster.gwctl(&[
            "--socket",
            &socket,
            command,
            "reset",
            "--consumer",
            "acme",
            "-m",
            "ticket",
        ]);
        assert!(
            printed.contains("consumer acme") && printed.ends_with("reset 1 key\n"),
            "{printed}"
        );

        for index in 0..3 {
            use_up(&cluster, index, (path, &acme), 4);
        }
    }

    until_true("only the new requests are committed", || {
        usage(&cluster)["replicated"] == 12
    });
    assert!(cluster.nodes[2].stop().success());

    cluster.nodes[2].start();
    wait_until_ready(&cluster);
    for path in PATHS {
        assert_left(&cluster, (path, &acme), LIMIT - 12);
        assert_left(&cluster, (path, &shop), 0);
    }

    let audit = cluster
        .admin(0)
        .must("GET", "/v1/audit", &Value::Null)
        .to_string();
    assert!(
        audit.contains("quota (consumer acme)") && audit.contains("ticket"),
        "{audit}"
    );

    for (body, status) in [
        (json!({"policy": "quota"}), 400),
        (json!({"consumer": "nobody"}), 404),
    ] {
        assert_eq!(
            cluster
                .admin(0)
                .ask("POST", "/v1/usage/reset", &body)
                .unwrap()
                .status,
            status,
            "{body}"
        );
    }
}
