//! `gwctl plan`: what a change would do to requests.

use phalanx_tests::{gwctl::formed, http, until_true};
use serde_json::{Value, json};

fn route(prefix: &str, policies: &[&str]) -> Value {
    json!({
        "match": [{"path": {"prefix": prefix}}],
        "policies": policies,
        "respond": {"status": 200},
    })
}

#[test]
fn shares_are_right_across_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    let document = json!({"version": 1, "routes": {"all": route("/", &[])}}).to_string();
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));

    // The nodes get different paths, one after the other.
    for (node, name, count) in [(0, "a", 1_000), (1, "a", 400), (1, "b", 500), (0, "c", 100)] {
        for number in 0..count {
            let answer =
                http::get(cluster.nodes[node].proxy, &format!("/{name}/{number}"), &[]).unwrap();
            assert_eq!(answer.status, 200);
        }
    }

    let file = dir.path().join("new.json");
    let routes = json!({"a": route("/a", &[]), "b": route("/b", &[]), "c": route("/c", &[])});
    std::fs::write(&file, json!({"version": 1, "routes": routes}).to_string()).unwrap();
    until_true("each share is within 5 points", || {
        let planned = gwctl.json(&format!("plan -f {}", file.display()));
        let is_right = |(at, (to, share)): (usize, (&str, f64))| {
            let reroute = &planned["reroutes"][at];
            reroute["to"] == to
                && reroute["share"]
                    .as_f64()
                    .is_some_and(|have| (have - share).abs() < 0.05)
        };
        [("a", 0.7), ("b", 0.25), ("c", 0.05)]
            .into_iter()
            .enumerate()
            .all(is_right)
    });
}

#[test]
fn plans_name_paths_that_lose_their_protection_before_anybody_calls_them() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let document = |routes: Value| {
        json!({"version": 1, "policies": {"keys": {"type": "api-key"}}, "routes": routes})
            .to_string()
    };
    let apply = |routes: Value| {
        cluster.admin(0).must(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document(routes)}),
        )
    };
    let first = apply(json!({"all": route("/", &[])}));
    let second = apply(json!({"pay": route("/pay", &["keys"])}));

    let file = dir.path().join("new.json");
    std::fs::write(&file, document(json!({"cards": route("/pay/cards", &[])}))).unwrap();
    let planned = gwctl.must(&format!("plan -f {}", file.display()));
    let line = "  pay -> cards loses the policy keys: for example GET /pay/cards\n";
    assert!(planned.contains(line), "{planned}");

    let expected = json!([{
        "from": "pay", "to": "all", "kind": "policy", "cause": "change", "policies": ["keys"],
        "share": 0.0, "examples": ["GET /pay"],
    }]);
    for (method, path, body) in [
        ("DELETE", "/v1/routes/pay?dry_run=true", Value::Null),
        (
            "POST",
            "/v1/revert",
            json!({"revision": second["revision"], "dry_run": true}),
        ),
        (
            "POST",
            "/v1/rollback",
            json!({"revision": first["revision"], "dry_run": true}),
        ),
    ] {
        assert_eq!(
            cluster.admin(0).must(method, path, &body)["unprotected"],
            expected,
            "{path}"
        );
    }
}

#[test]
fn every_write_names_the_requests_that_lose_a_protection() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let document = |policies: &[&str]| {
        json!({
            "version": 1,
            "policies": {"keys": {"type": "api-key"}},
            "requirements": {"staff": {"policies": ["keys"], "for": ["/admin"]}},
            "routes": {"all": route("/", &[]), "pay": route("/pay", policies)},
        })
        .to_string()
    };
    for (command, input, routes) in [
        ("apply -f -", document(&[]), "pay"),
        ("route set pay -f -", route("/pay", &[]).to_string(), "pay"),
        (
            "route add cards --path /pay/cards --respond 200",
            String::new(),
            "pay -> cards",
        ),
        ("route delete pay", String::new(), "pay -> all"),
        ("policy set keys --set shadow=true", String::new(), "pay"),
        ("requirement delete staff", String::new(), "all"),
        (
            "route set pay --path /new --guard 1h --detach --yes",
            String::new(),
            "pay -> all",
        ),
    ] {
        let reset = gwctl.feed("apply --prune --wait all -f -", &document(&["keys"]));
        assert!(
            reset.code == 0 && !reset.out.contains("protection"),
            "{reset:?}"
        );
        let ran = gwctl.feed(command, &input);
        let line = format!("\n  {routes} loses the policy keys: ");
        assert!(
            ran.code == 0 && ran.out.contains(&line),
            "{command}: {ran:?}"
        );
    }
}
