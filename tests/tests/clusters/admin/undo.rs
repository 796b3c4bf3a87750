//! The history is exact: after any number of changes, and although nodes are killed.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use phalanx_tests::{Admin, Cluster, http, rng::Rng, until, until_true};
use serde_json::{Value, json};

/// The routes have conditions for these headers. A request with several of them fits several routes
/// equally well, and then the oldest route gets it.
const HEADERS: [&str; 5] = ["x-a", "x-b", "x-c", "x-d", "x-e"];

/// The exported config, and the responses to all combinations of the headers.
fn behaviour(cluster: &Cluster) -> (Value, Vec<u16>) {
    let mut connection = http::connect(cluster.nodes[0].proxy).unwrap();
    let status = |combination: usize| {
        let chosen = HEADERS
            .iter()
            .enumerate()
            .filter(|(bit, _)| combination & (1 << bit) != 0);
        let headers: Vec<(&str, &str)> = chosen.map(|(_, name)| (*name, "1")).collect();
        http::exchange(&mut connection, "GET", "/", &headers, b"")
            .unwrap()
            .status
    };
    let statuses = (0..1 << HEADERS.len()).map(status).collect();
    (
        cluster.admin(0).must("GET", "/v1/config", &Value::Null),
        statuses,
    )
}

#[test]
fn a_rollback_brings_back_the_config_and_the_choice_of_routes() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    let mut rng = Rng::new(26, 0);
    let mut seen = Vec::new();
    for number in 0..80 {
        let header = *rng.choose(&HEADERS);
        let path = format!("/v1/routes/{header}?wait=all");
        if rng.percent(30) {
            // The route may not exist.
            admin.ask("DELETE", &path, &Value::Null).unwrap();
            continue;
        }

        let spec = json!({
            "match": [{"headers": {header: {"exact": "1"}}}],
            "respond": {"status": 400 + number},
        });
        let revision = admin.must("PUT", &path, &spec)["revision"].take();
        if rng.percent(40) {
            seen.push((revision, behaviour(&cluster)));
        }
    }
    assert!(seen.len() > 10);

    // Rollbacks are changes too, so these go back and forth.
    for _ in 0..20 {
        let (revision, expected) = rng.choose(&seen);
        admin.must(
            "POST",
            "/v1/rollback?wait=all",
            &json!({"revision": revision}),
        );
        assert_eq!(behaviour(&cluster), *expected, "revision {revision}");
    }

    assert_undoing_spares_keys_and_later_changes(admin);
    assert_only_reversible_changes_are_opened(admin);
}

/// Asserts that a response is an error with this text.
#[track_caller]
fn assert_refused(answer: io::Result<http::Answer>, expected: &str) {
    let answer = answer.unwrap();
    let text = String::from_utf8_lossy(&answer.body);
    assert!(answer.status >= 400 && text.contains(expected), "{text}");
}

fn exists(admin: &Admin, path: &str) -> bool {
    let target = format!("{path}?consistency=linearizable");
    admin.ask("GET", &target, &Value::Null).unwrap().status == 200
}

fn assert_undoing_spares_keys_and_later_changes(admin: &Admin) {
    let put = |path: &str| admin.must("PUT", path, &json!({}))["revision"].take();
    let before = put("/v1/groups/old");
    let added = put("/v1/consumers/ann");
    admin.must("POST", "/v1/keys", &json!({"consumer": "ann"}));
    let last = put("/v1/groups/new");

    let keeping = json!({"revision": before, "keep": ["consumer"]});
    for (path, body, expected) in [
        (
            "/v1/rollback",
            &json!({"revision": before}),
            "but has a key",
        ),
        ("/v1/revert", &json!({"revision": added}), "has a key now"),
        ("/v1/revert", &keeping, "leave out keep"),
    ] {
        assert_refused(admin.ask("POST", path, body), expected);
    }
    let outdated = format!("\"{added}\"");
    let answer = admin.ask_with(
        "POST",
        "/v1/rollback",
        &[("if-match", outdated.as_str())],
        &keeping,
    );
    assert_refused(answer, "was made for revision");
    admin.must(
        "POST",
        "/v1/revert",
        &json!({"revision": last, "dry_run": true}),
    );
    assert!(exists(admin, "/v1/groups/new"));

    admin.must("POST", "/v1/rollback", &keeping);
    assert!(exists(admin, "/v1/consumers/ann") && !exists(admin, "/v1/groups/new"));

    for (query, is_accepted, remains) in [
        ("with_keys=false", false, true),
        ("with_keys=true&dry_run=true", true, true),
        ("with_keys=true&dry_run=false", true, false),
    ] {
        let target = format!("/v1/consumers/ann?{query}");
        let answer = admin.ask("DELETE", &target, &Value::Null).unwrap();
        assert_eq!(answer.status < 300, is_accepted, "{query}");
        assert_eq!(exists(admin, "/v1/consumers/ann"), remains, "{query}");
    }
}

fn assert_only_reversible_changes_are_opened(admin: &Admin) {
    let empty = json!({});
    for within in ["999ms", "3601s"] {
        let target = format!("/v1/groups/open?confirm_within={within}");
        assert_refused(admin.ask("PUT", &target, &empty), "from 1s to 1h");
    }
    let secret = json!({"value": "hush"});
    let answer = admin.ask("PUT", "/v1/secrets/open?confirm_within=1h", &secret);
    assert_refused(answer, "confirm_within");

    let open = admin.must("PUT", "/v1/groups/open?confirm_within=1h", &empty)["revision"].take();
    let other = json!({"revision": 1});
    assert_refused(admin.ask("POST", "/v1/confirm", &other), "does not wait");
    let same = json!({"revision": open});
    assert_refused(
        admin.ask("PUT", "/v1/groups/other", &empty),
        "must be confirmed first",
    );
    admin.must("POST", "/v1/revert", &same);
    assert_refused(admin.ask("POST", "/v1/confirm", &empty), "no change waits");
}

/// Creates routes through any node that answers, until `made` has reached `count`.
fn write_routes(admins: &[Admin], writer: usize, made: &AtomicUsize, count: usize) {
    let mut attempts = 0..;
    while made.load(Ordering::Relaxed) < count {
        until("a change is acknowledged", || {
            let attempt = attempts.next()?;
            let name = format!("w{writer}-{attempt}");
            let spec = json!({
                "match": [{"path": {"exact": format!("/{name}")}}],
                "respond": {"status": 200},
            });
            let admin = &admins[(writer + attempt) % admins.len()];
            let answer = admin.ask(
                "PUT",
                &format!("/v1/routes/{name}?timeout=2s&message={name}"),
                &spec,
            );
            answer.ok().filter(|answer| answer.status == 200)
        });
        made.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn every_change_has_its_event_and_every_event_its_change_although_leaders_are_killed() {
    const CHANGES: usize = 300;
    let mut cluster = Cluster::form(3);
    let admins: Vec<Admin> = (0..3).map(|index| cluster.admin(index).clone()).collect();
    let made = AtomicUsize::new(0);
    thread::scope(|scope| {
        for writer in 0..8 {
            let admins = &admins;
            let made = &made;
            scope.spawn(move || write_routes(admins, writer, made, CHANGES));
        }
        for goal in [50, 150] {
            until_true("the writers get on", || {
                made.load(Ordering::Relaxed) >= goal
            });
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
    });

    for admin in &admins {
        let read = |path: &str| {
            let target = format!("{path}?limit=10000&consistency=linearizable");
            let answer = until("the node has a quorum", || {
                admin
                    .ask("GET", &target, &Value::Null)
                    .ok()
                    .filter(|answer| answer.status == 200)
            });
            answer.json()["items"].as_array().unwrap().clone()
        };
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let routes: BTreeMap<u64, String> = read("/v1/routes")
            .iter()
            .map(|route| (route["created"].as_u64().unwrap(), text(&route["name"])))
            .collect();
        let events = read("/v1/audit");
        let numbers = events.iter().map(|event| event["number"].as_u64().unwrap());
        assert!(
            numbers.eq((1..=events.len() as u64).rev()),
            "the numbers of the events have gaps"
        );

        let changes = events.iter().rev().filter_map(|event| {
            let revision = event["revision"].as_u64()?;
            assert_eq!(event["objects"][0]["name"], event["message"], "{event}");
            Some((revision, text(&event["message"])))
        });
        assert!(routes.len() >= CHANGES);
        assert_eq!(changes.collect::<Vec<_>>(), Vec::from_iter(routes));
    }
}
