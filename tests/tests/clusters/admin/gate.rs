//! Each way to write passes the gate. `gateway/check` tests what counts as a loss.

use phalanx_tests::{
    Cluster,
    gwctl::{Gwctl, formed},
    http,
};
use serde_json::{Value, json};

const CONFIG: &str = "
version: 1
upstreams: {u: {targets: [{address: '127.0.0.1:1'}]}}
policies: {keys: {type: api-key}}
routes:
  site: {upstream: u}
  admin: {match: [{path: {prefix: /admin}}], policies: [keys], upstream: u}
";

fn apply(gwctl: &Gwctl, options: &str, document: &str) {
    let applied = gwctl.feed(&format!("apply -f - --wait all {options}"), document);
    assert_eq!(applied.code, 0, "{applied:?}");
}

fn is_protected(cluster: &Cluster) -> bool {
    let response = http::get(cluster.nodes[0].proxy, "/admin", &[]).unwrap();
    response.status == 401
}

#[test]
fn each_command_that_opens_a_path_is_refused_until_it_names_the_route() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let open = CONFIG.replace("policies: [keys], ", "");
    let file = dir.path().join("open.yaml");
    std::fs::write(&file, &open).unwrap();
    apply(&gwctl, "", &open);
    apply(&gwctl, "", CONFIG);

    let planned = gwctl.json(&format!("plan -f {}", file.display()));
    assert_eq!(planned["unprotect"], json!(["admin"]));
    for command in [
        &format!("apply -f {}", file.display()),
        "route delete admin",
        "route set admin --remove policies --yes",
        "policy set keys --set shadow=true",
        "route add users --path /admin --method GET --upstream u",
        "rollback 1 --yes",
    ] {
        let refused = gwctl.run(command);
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.err.contains("/admin would "), "{refused:?}");
        assert!(
            refused.err.ends_with("add --unprotect admin\n"),
            "{refused:?}"
        );
        gwctl.fails(
            &format!("{command} --unprotect site"),
            1,
            "--unprotect admin",
        );
        assert!(is_protected(&cluster), "{command}");

        gwctl.must(&format!("{command} --unprotect admin --wait all"));
        assert!(!is_protected(&cluster), "{command}");
        apply(&gwctl, "--prune", CONFIG);
    }

    for command in ["history", "audit"] {
        let printed = gwctl.must(command);
        assert!(printed.contains("[--unprotect"), "{printed}");
    }

    let cut_off = CONFIG.split_inclusive("routes:").next().unwrap();
    for document in ["version: 1", cut_off] {
        let refused = gwctl.feed("apply -f - --prune", document);
        assert!(
            refused.err.contains("--unprotect all-objects"),
            "{refused:?}"
        );
    }
    apply(&gwctl, "--prune --keep routes", cut_off);
    assert!(is_protected(&cluster));
    apply(&gwctl, "--prune --unprotect all-objects", "version: 1");
}

#[test]
fn the_leader_judges_the_writes_of_all_nodes_together() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    apply(&gwctl, "", CONFIG);

    let refused = cluster
        .admin(1)
        .ask("DELETE", "/v1/routes/admin", &Value::Null)
        .unwrap();
    assert_eq!(refused.status, 422);
    assert_eq!(refused.json()["code"], "unprotected");
    assert_eq!(refused.json()["unprotect"], json!(["admin"]));
    cluster
        .admin(1)
        .must("DELETE", "/v1/routes/admin?unprotect=keys", &Value::Null);

    // Each write alone is harmless. Together, the route for the host would outrank the other.
    gwctl.must("route delete site --wait all");
    let routes = [
        json!({"match": [{"path": {"prefix": "/ops"}}], "policies": ["keys"], "upstream": "u"}),
        json!({"hosts": ["a.example"], "upstream": "u"}),
    ];
    let mut statuses = std::thread::scope(|scope| {
        let writers = [0, 1].map(|node| {
            let admin = cluster.admin(node);
            let route = &routes[node];
            scope.spawn(move || admin.ask("PUT", &format!("/v1/routes/r{node}"), route))
        });
        writers.map(|writer| writer.join().unwrap().unwrap().status)
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 422]);
}

#[test]
fn only_the_revert_of_the_open_change_needs_no_confirmation() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    apply(&gwctl, "", &CONFIG.replace("policies: [keys], ", ""));
    let protect = |options: &str| {
        let result = gwctl.json(&format!("route set admin --add policies=keys {options}"));
        format!("revert {} --yes --wait all", result["revision"])
    };

    gwctl.must(&protect("--confirm-within 1h"));
    assert!(!is_protected(&cluster));
    gwctl.fails(&protect(""), 1, "--unprotect admin");
}
