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

/// Each route has one policy, which has the same name.
const ONE_POLICY_EACH: &str = "
version: 1
consumers: {acme: {}}
policies:
  key: {type: api-key, allow: all}
  hook: {type: signature, format: github, secrets: [hook]}
  mtls: {type: client-certificate}
  rate: {type: rate-limit, by: all, limit: {requests: 100000, per: 1s}}
  quota: {type: quota, by: address, limit: {requests: 100000, per: month}}
  slots: {type: concurrency, by: all, limit: 10}
  own: {type: rate-limit, by: all, scope: node, limit: {requests: 100000, per: 1s}}
  tokens: {type: token-issuer, allow: all, host: auth.example, audience: [api]}
routes:
  key: {match: [{path: {exact: /key}}], policies: [key], respond: {status: 200}}
  hook: {match: [{path: {exact: /hook}}], policies: [hook], respond: {status: 200}}
  mtls: {match: [{path: {exact: /mtls}}], policies: [mtls], respond: {status: 200}}
  rate: {match: [{path: {exact: /rate}}], policies: [rate], respond: {status: 200}}
  quota: {match: [{path: {exact: /quota}}], policies: [quota], respond: {status: 200}}
  slots: {match: [{path: {exact: /slots}}], policies: [slots], respond: {status: 200}}
  own: {match: [{path: {exact: /own}}], policies: [own], respond: {status: 200}}
";

#[test]
fn a_removed_node_refuses_credentials_and_shared_limits_after_its_shutdown_delay() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    cluster
        .environment
        .insert("PHALANX_SHUTDOWN_DELAY".to_owned(), "1h".to_owned());
    cluster.join();
    gwctl.feed("secret set hook", "0123456789abcdef0123456789abcdef");
    let applied = gwctl.feed("apply -f -", ONE_POLICY_EACH);
    assert_eq!(applied.code, 0, "{applied:?}");
    let key = gwctl.json("key create --consumer acme --wait all");

    let headers = [
        ("x-api-key", key["key"].as_str().unwrap()),
        ("host", "auth.example"),
    ];
    let proxies = cluster.proxies(&[0, 1, 2]);
    let statuses = |node: usize| {
        [
            "/key",
            "/hook",
            "/mtls",
            "/.auth/tokens/token",
            "/rate",
            "/quota",
            "/slots",
            "/own",
        ]
        .map(|path| http::get(proxies[node], path, &headers).unwrap().status)
    };
    let as_member = [200, 401, 403, 405, 200, 200, 200, 200];
    let as_removed = [503, 503, 503, 503, 503, 503, 503, 200];

    for node in [2, 1] {
        until_true("the node is ready", || cluster.admin(node).is_ready());
        assert_eq!(statuses(node), as_member);
        let printed = gwctl.must(&format!("cluster remove {}", cluster.admin(node).id()));
        assert!(printed.contains("Stop this node"), "{printed}");
    }
    until_true("the removed node refuses", || statuses(1) == as_removed);
    assert_eq!(statuses(0), as_member);
    // Its load balancer needs an hour. But nobody would get the counts of its quota.
    assert_eq!(statuses(2), [200, 401, 403, 405, 200, 503, 200, 200]);

    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    until_true("a restart grants no new delay", || {
        statuses(2) == as_removed
    });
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
