//! The history of the config: who changed what, and how to undo it.

use phalanx_tests::{Admin, Cluster, gwctl::formed, http, until, until_true};
use serde_json::{Value, json};

/// Applies a document with these routes, which respond with a status each. Returns the revision.
fn apply(admin: &Admin, query: &str, routes: &[(&str, u16)]) -> u64 {
    let routes = routes.iter().map(|(name, status)| {
        let spec = json!({
            "match": [{"path": {"exact": format!("/{name}")}}],
            "respond": {"status": status},
        });
        ((*name).to_owned(), spec)
    });
    let document = json!({"version": 1, "routes": routes.collect::<serde_json::Map<_, _>>()});
    let applied = admin.must(
        "POST",
        &format!("/v1/apply{query}"),
        &json!({"document": document.to_string()}),
    );
    applied["revision"].as_u64().unwrap()
}

/// The response status of a route on this node; null if there is no such route.
fn status_of(admin: &Admin, route: &str) -> Value {
    let answer = admin
        .ask("GET", &format!("/v1/routes/{route}"), &Value::Null)
        .expect("the node answers");
    answer.json()["spec"]["respond"]["status"].clone()
}

#[test]
fn a_change_can_be_found_and_undone_with_gwctl() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let admin = cluster.admin(0);
    gwctl.must("upstream add orders --to 10.0.1.11:8080 --to 10.0.1.12:8080");

    let first = admin.status()["revision"].as_u64().unwrap();
    let file = dir.path().join("new.yaml");
    let targets = "{targets: [{address: '10.0.1.11:8080'}, {address: '10.0.1.13:8080'}]}";
    std::fs::write(
        &file,
        format!("version: 1\nupstreams:\n  orders: {targets}\n"),
    )
    .unwrap();

    let file = file.display();
    assert_eq!(gwctl.run(&format!("plan -f {file} --exit-code")).code, 8);
    let applied = gwctl.must(&format!("apply -f {file} -m new-target"));
    assert!(
        applied.contains("~ targets[1].address: 10.0.1.12:8080 -> 10.0.1.13:8080"),
        "{applied}"
    );
    assert_eq!(gwctl.run(&format!("plan -f {file} --exit-code")).code, 0);
    gwctl.must("consumer add acme");
    let last = first + 2;

    let history = gwctl.must("history --since 1d --upstream orders");
    let lines: Vec<&str> = history.lines().collect();
    assert!(
        lines[1].contains("update upstream orders") && lines[1].ends_with("new-target"),
        "{history}"
    );
    assert!(
        lines
            .iter()
            .all(|line| line.chars().count() <= 100 && !line.contains("acme")),
        "{history}"
    );

    let event = &gwctl.json("history")["items"][1];
    assert_eq!(
        (&event["tool"], &event["role"]),
        (&json!("gwctl"), &json!("admin")),
        "{event}"
    );
    assert!(
        event["address"] == "127.0.0.1" && event["request"] == "POST /v1/apply",
        "{event}"
    );

    let changed = gwctl.must(&format!("history {}", first + 1));
    assert!(
        changed.contains("new-target") && changed.contains("10.0.1.13:8080"),
        "{changed}"
    );

    let diff = gwctl.must(&format!("diff {first} {}", first + 1));
    assert!(
        diff.starts_with("update upstream orders\n  ~ targets[1].address: "),
        "{diff}"
    );

    // The answer to a conflict names the later changes.
    gwctl.fails(
        &format!("apply -f {file} --base {first}"),
        4,
        "(upstream orders); revision",
    );

    // Without a terminal, gwctl can't ask for confirmation.
    gwctl.fails(&format!("revert {}", first + 1), 2, "add --yes");
    gwctl.must(&format!("revert {} --yes", first + 1));
    let orders = gwctl.json("upstream get orders");
    assert_eq!(orders["spec"]["targets"][1]["address"], "10.0.1.12:8080");

    gwctl.must("consumer get acme");
    gwctl.fails(
        &format!("revert {} --yes", first + 1),
        4,
        "is already undone, by revision",
    );

    // A consumer with keys can't disappear.
    let issued = gwctl.json("key create --consumer acme");
    let key_id = issued["id"].as_str().unwrap();
    let shown = gwctl.must(&format!("history {}", issued["revision"]));
    assert!(shown.contains(&format!("create key {key_id}")), "{shown}");
    gwctl.fails(&format!("rollback {first} --yes"), 1, "but has a key");
    gwctl.must(&format!("key rotate {key_id}"));
    gwctl.must("key delete --consumer acme");

    // The history of a consumer has its keys, also the deleted ones.
    let history = gwctl.must("history --consumer acme");
    for verb in ["create", "update", "delete"] {
        assert!(
            history.contains(&format!("{verb} key {key_id}")),
            "{history}"
        );
    }
    gwctl.must(&format!("rollback {first} --yes -m back"));
    gwctl.fails("consumer get acme", 3, "there is no consumer acme");

    let exported = gwctl.must(&format!("export --revision {last}"));
    assert!(
        exported.contains("acme") && exported.contains("10.0.1.13:8080"),
        "{exported}"
    );

    gwctl.fails("rollback 999 --yes", 3, "there is no revision 999");
    let refused = admin
        .ask("PUT", "/v1/consumers/a?message=a%0Ab", &json!({}))
        .unwrap();
    assert!(
        refused.status == 400 || refused.status == 422,
        "{}",
        refused.json()
    );
    assert!(
        refused.json()["detail"]
            .as_str()
            .unwrap()
            .contains("control characters")
    );

    gwctl.must("consumer add first --confirm-within 1h");
    gwctl.fails("group add second", 4, "confirm");
}

#[test]
fn an_unconfirmed_change_is_reverted_although_the_leader_is_killed() {
    let mut cluster = Cluster::form(3);
    apply(cluster.admin(0), "?wait=all", &[("a", 201)]);
    let consumer = json!({"document": "{\"version\": 1, \"consumers\": {\"acme\": {}}}"});
    cluster.admin(0).must("POST", "/v1/apply", &consumer);

    let key = cluster
        .admin(0)
        .must("POST", "/v1/keys", &json!({"consumer": "acme"}));
    let leader = cluster.leader();
    let others = cluster.others(leader);
    let one = others[0];
    let other = others[1];
    let revision = apply(
        cluster.admin(one),
        "?wait=all&confirm_within=3s",
        &[("a", 202), ("b", 202)],
    );
    cluster.nodes[leader].kill();
    for index in [one, other] {
        until_true("the change is reverted on this node", || {
            let admin = cluster.admin(index);
            status_of(admin, "a") == 201 && status_of(admin, "b") == Value::Null
        });
    }

    let history = cluster.admin(one).must("GET", "/v1/history", &Value::Null);
    let event = &history["items"][0];
    assert!(
        event["message"]
            .as_str()
            .unwrap()
            .contains(&format!("confirmed revision {revision}")),
        "{event}"
    );
    assert_eq!(history["unconfirmed"], Value::Null);

    let revision = apply(cluster.admin(one), "?confirm_within=1h", &[("a", 203)]);
    // Until it is confirmed, only keys can change.
    let refused = cluster.admin(other).put_route("c", "5s");
    assert_eq!(
        (refused.status, &refused.json()["code"]),
        (409, &json!("unconfirmed"))
    );
    cluster
        .admin(other)
        .must("POST", "/v1/keys", &json!({"consumer": "acme"}));
    let path = format!("/v1/keys/{}", key["id"].as_str().unwrap());
    cluster.admin(one).must("DELETE", &path, &Value::Null);

    // A change that is confirmed stays.
    let confirmed = cluster.admin(other).must("POST", "/v1/confirm", &json!({}));
    assert_eq!(confirmed["revision"], revision);
    assert_eq!(cluster.admin(other).put_route("c", "5s").status, 200);
    assert_eq!(status_of(cluster.admin(other), "a"), 203);
    let again = cluster
        .admin(other)
        .ask("POST", "/v1/confirm", &json!({}))
        .unwrap();
    assert_eq!(again.status, 409, "{}", again.json());

    // People can also undo it at once.
    let revision = apply(cluster.admin(one), "?confirm_within=1h", &[("a", 204)]);
    cluster
        .admin(other)
        .must("POST", "/v1/revert", &json!({"revision": revision}));
    assert_eq!(cluster.admin(other).put_route("d", "5s").status, 200);
    assert_eq!(status_of(cluster.admin(other), "a"), 203);
}

#[test]
fn new_nodes_and_restored_clusters_know_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let first = apply(
        cluster.admin(0),
        "?message=first",
        &[("a", 201), ("b", 201)],
    );
    let body = json!({"document": "{\"version\": 1}", "prune": true});
    cluster
        .admin(0)
        .must("POST", "/v1/apply?unprotect=all-objects", &body);
    apply(cluster.admin(0), "", &[("a", 202)]);

    let history = |admin: &Admin| admin.must("GET", "/v1/history", &Value::Null);
    cluster.join();
    let seen = until("the new node has the newest change", || {
        let old = history(cluster.admin(0));
        let new = history(cluster.admin(1));
        (old == new).then_some(new)
    });
    assert_eq!(seen["items"].as_array().unwrap().len(), 3, "{seen}");

    let backup = dir.path().join("backup").display().to_string();
    gwctl.must(&format!("cluster backup --no-encryption {backup}"));
    let restored = Cluster::restored(backup.as_ref());
    let admin = restored.admin(0);
    until_true("the restored node leads", || admin.is_ready());
    assert_eq!(history(admin)["items"], seen["items"]);
    admin.must("POST", "/v1/rollback", &json!({"revision": first}));
    let route = admin.must("GET", "/v1/routes/a", &Value::Null);
    assert_eq!(
        (&route["spec"]["respond"]["status"], &route["created"]),
        (&json!(201), &json!(first))
    );
    assert_eq!(status_of(admin, "b"), 201);
}

#[test]
fn of_two_equally_specific_routes_the_older_one_is_the_older_one_again() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    let proxy = cluster.nodes[0].proxy;
    let put = |name: &str, header: &str, status: u16| {
        let spec = json!({
            "match": [{"headers": {header: {"exact": "1"}}}],
            "respond": {"status": status},
        });
        admin.must("PUT", &format!("/v1/routes/{name}?wait=all"), &spec)["revision"].clone()
    };
    put("first", "x-one", 201);

    let both = put("second", "x-two", 202);
    let winner = || {
        http::get(proxy, "/", &[("x-one", "1"), ("x-two", "1")])
            .unwrap()
            .status
    };
    assert_eq!(winner(), 201);

    admin.must("DELETE", "/v1/routes/first", &Value::Null);
    put("first", "x-one", 201);
    assert_eq!(winner(), 202);
    admin.must("POST", "/v1/rollback?wait=all", &json!({"revision": both}));
    assert_eq!(winner(), 201);
}

#[test]
fn the_audit_log_has_actions_and_refused_attempts_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    apply(cluster.admin(0), "?wait=all", &[("a", 201)]);
    gwctl.must("token create --role viewer --label ben");
    gwctl.must(&format!(
        "cluster backup --no-encryption {}",
        dir.path().join("backup").display()
    ));

    let events = gwctl.json("audit");
    let requests: Vec<&str> = events["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|event| event["request"].as_str())
        .collect();
    assert_eq!(
        requests[..3],
        [
            "GET /v1/cluster/backup",
            "POST /v1/tokens",
            "POST /v1/apply"
        ]
    );

    let numbers = events["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|event| event["number"].as_u64().unwrap());
    assert!(
        numbers.clone().eq((1..=numbers.len() as u64).rev()),
        "{events}"
    );
    let created = events["items"][1]["objects"][0]["name"].as_str().unwrap();
    assert!(created.ends_with(" (ben)") && !events.to_string().contains("digest"));

    // Wrong tokens at another node are listed separately, because an attacker could add any number
    // of them.
    let address = cluster.nodes[1].admin_tls;
    gwctl.fails(
        &format!("--address {address} --token wrong route list"),
        7,
        "token",
    );
    let refused = gwctl.must("audit --refused --since 1h");
    assert!(
        refused.contains("GET /v1/routes") && refused.contains("token invalid"),
        "{refused}"
    );
    assert_eq!(gwctl.json("audit"), events);
}
