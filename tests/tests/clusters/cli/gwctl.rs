//! Tests `gwctl` from end to end, with real nodes.

use phalanx_tests::{
    Cluster, Origin,
    gwctl::{Gwctl, formed},
    gwnode, http, until_true,
};
use serde_json::Value;

#[test]
fn routes_and_keys_work_as_added() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let origin = Origin::start();
    let proxy = cluster.nodes[0].proxy;
    gwctl.must(&format!(
        "route add orders --path /orders --to http://{} --wait all",
        origin.address
    ));
    assert_eq!(http::get(proxy, "/orders/7", &[]).unwrap().status, 200);
    assert_eq!(http::get(proxy, "/other", &[]).unwrap().status, 404);

    let output = gwctl.must("route explain GET http://api.example/orders/7");
    assert!(output.contains("orders -> forward to orders"), "{output}");
    gwctl.fails("route explain GET /orders/7", 2, "not a URL with a host");
    let again = format!("route add orders --path /x --to http://{}", origin.address);
    gwctl.fails(&again, 4, "already exists");

    // A key gives access to its route until it is revoked.
    let policy = "type: api-key\nin: {header: x-api-key}\n";
    assert_eq!(gwctl.feed("policy add keys -f -", policy).code, 0);
    gwctl.must("consumer add acme");
    gwctl.must("route add private --path /private --policy keys --upstream orders --wait all");
    assert_eq!(http::get(proxy, "/private", &[]).unwrap().status, 401);

    let output = gwctl.must("route explain GET http://api.example/private");
    assert!(
        output.contains("private -> refused by the policy keys with 401 (key_missing)"),
        "{output}"
    );

    let issued = gwctl.json("key create --consumer acme --ttl 1h --wait all");
    let id = issued["id"].as_str().unwrap();
    let key = issued["key"].as_str().unwrap();
    assert_eq!(
        http::get(proxy, "/private", &[("x-api-key", key)])
            .unwrap()
            .status,
        200
    );
    assert!(!gwctl.must("key list").contains(key));

    gwctl.must(&format!("key delete {id} --wait all"));
    assert_eq!(
        http::get(proxy, "/private", &[("x-api-key", key)])
            .unwrap()
            .status,
        401
    );
    gwctl.fails(&format!("key delete {id}"), 3, "there is no key");
}

#[test]
fn documents_can_be_planned_applied_pruned_and_exported() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let document = "version: 1\nroutes:\n  a: {respond: {status: 200}}\n";
    let file = dir.path().join("a.yaml");
    std::fs::write(&file, document).unwrap();
    let file = file.display();
    let plan = gwctl.json(&format!("plan -f {file}"));
    assert_eq!(plan["steps"][0]["verb"], "create");
    for dry in ["plan", "apply --dry-run"] {
        let output = gwctl.must(&format!("{dry} -f {file}"));
        let want =
            "create route a\n  + respond.status: 200\n1 to change at revision 0: 1 to create\n";
        assert_eq!(output, want, "{dry}");
    }

    // A plan is not applied if another user has changed the config meanwhile.
    gwctl.must("consumer add acme");
    let base = &plan["revision"];
    gwctl.fails(&format!("apply -f {file} --base {base}"), 4, "revision");
    gwctl.fails("route get a", 3, "there is no route a");
    let plan = gwctl.json(&format!("plan -f {file} --prune"));
    assert_eq!(plan["steps"].as_array().unwrap().len(), 2, "{plan}");
    let base = &plan["revision"];
    gwctl.must(&format!("apply -f {file} --prune --base {base} --wait all"));
    gwctl.fails("consumer get acme", 3, "there is no consumer acme");

    // Applying an exported document changes nothing.
    for format in ["yaml", "json"] {
        let exported = gwctl.must(&format!("export -o {format}"));
        let again = gwctl.feed("apply -f - --prune", &exported);
        assert!(
            again.code == 0 && again.out.contains("Nothing to change"),
            "{}{}",
            again.out,
            again.err
        );
    }

    let wrong = gwctl.feed("apply -f -", "version: 1\nroutes: {b: {upstream: none}}\n");
    assert!(
        wrong.code == 1 && wrong.err.contains("routes.b.upstream"),
        "{}",
        wrong.err
    );

    // A plan has the warnings of the change, also if that changes only an upstream.
    let upstream = |protocol: &str| {
        format!(
            "version: 1\nupstreams: {{u: {{protocol: {protocol}, targets: [{{address: \
             '127.0.0.1:1'}}]}}}}\n"
        )
    };
    let web = "policies: {web: {type: grpc-web}}\nroutes: {a: {policies: [web], upstream: u}}\n";
    let working = gwctl.feed("apply -f -", &(upstream("http2") + web));
    assert!(
        working.code == 0 && !working.err.contains("warning"),
        "{}",
        working.err
    );

    for command in ["plan -f -", "apply -f -"] {
        let output = gwctl.feed(command, &upstream("http1"));
        assert!(
            output
                .err
                .contains("warning: route a: policy web needs HTTP/2"),
            "{command}: {}",
            output.err
        );
    }
}

#[test]
fn a_join_returns_once_the_node_serves_and_can_wait_for_its_vote() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let settings = [("PHALANX_PROMOTE_AFTER".to_owned(), "1h".to_owned())];
    let mut cluster = Cluster::form_of(gwnode(), settings.into(), 1);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let [second, third] = [(); 2].map(|()| {
        let address = cluster.nodes[0].peer;
        let token = cluster.token();
        let data = cluster.add().data.display();
        format!("cluster join {address} --token {token} --data {data}")
    });

    let joined = gwctl.run(&second);
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/", &[]).unwrap().status,
        200
    );
    assert!(
        joined.code == 0 && joined.out.contains("does not vote yet"),
        "{joined:?}"
    );
    assert!(
        joined.err.starts_with("Joining ") && joined.err.contains("\nLoading "),
        "{joined:?}"
    );

    // The step prints dots while it waits.
    until_true("the wait for a vote times out", || {
        let waited = gwctl.run(&format!("{second} --wait-for-vote --within 2s"));
        assert_eq!(waited.code, 6, "{waited:?}");
        waited.err.contains("Waiting for a vote ....")
    });

    let joined = gwctl.must(&format!("{third} --wait-for-vote"));
    assert!(joined.contains("It votes."), "{joined}");
    cluster.nodes[0].kill();
    cluster.leader_among(&[1, 2]);
    gwctl.must("consumer add acme");
}

#[test]
fn nodes_can_join_and_be_removed_and_errors_have_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let made = gwctl.json("cluster token create --ttl 1h --uses 1");
    let address = made["address"].as_str().unwrap();
    let token = made["token"].as_str().unwrap();
    let data = cluster.add().data.display().to_string();
    until_true("the second node responds", || {
        cluster.nodes[1]
            .admin
            .ask("GET", "/healthz", &Value::Null)
            .is_ok()
    });
    gwctl.must(&format!(
        "cluster join {address} --token {token} --data {data}"
    ));

    let status = gwctl.json("cluster status");
    assert_eq!(status["members"].as_array().unwrap().len(), 2, "{status}");
    let id = cluster.nodes[1].admin.id();
    gwctl.fails("upstream add u --to 10.0.0.1:1 --wait 99", 1, "no member");

    // A removed node reports that, and rejects changes.
    gwctl.must(&format!("cluster remove {id}"));
    until_true("the removed node knows that it was removed", || {
        let status = gwctl.run(&format!("--socket {data}/admin.sock cluster status"));
        status.code == 5 && status.out.contains("REMOVED")
    });
    gwctl.fails(
        &format!("--socket {data}/admin.sock consumer add acme"),
        5,
        "removed",
    );

    gwctl.fails("route list --token wrong", 7, "token");
    gwctl.fails(
        "--address 127.0.0.1:1 route list",
        5,
        "no node can be reached",
    );
    gwctl.fails("--context none route list", 3, "there is no context");
    gwctl.fails("apply -f /nonexistent", 2, "/nonexistent");
    gwctl.fails("upstream add u --to ftp://a", 2, "http and https");
    assert_eq!(gwctl.run("route").code, 2);
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(&gwctl.contexts, open).unwrap();
    gwctl.fails("route list", 1, "chmod 600");
}

#[test]
fn a_timer_can_copy_a_secret_from_a_vault() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let copy = |value: &str| {
        (
            gwctl.feed("secret set llm-key", value).code,
            gwctl.must("secret list"),
        )
    };
    let (code, first) = copy("sk-1");
    assert_eq!(code, 0);

    // The list has the revision of the last change. A failed `vault` prints nothing.
    for (value, code) in [("sk-1", 0), ("sk-1\n", 0), ("", 2), ("\n", 2)] {
        assert_eq!(copy(value), (code, first.clone()), "{value:?}");
    }
    assert_ne!(copy("sk-2").1, first);
}
