//! Blocks and maintenances take effect on all nodes at once, and outlast all changes of the config.

use std::{collections::BTreeMap, net::SocketAddr};

use phalanx_tests::{
    Cluster,
    gwctl::{Gwctl, formed},
    http, until_true,
};
use serde_json::{Value, json};

const ATTACKER: &str = "203.0.113.7";
const NEIGHBOUR: &str = "203.0.113.8";
const TRUSTED_PROXIES: &str = "PHALANX_TRUSTED_PROXIES";

/// Applies a document that has only these routes, each for the host `NAME.example`. Returns the
/// revision.
fn apply(cluster: &Cluster, names: &[&str], query: &str) -> Value {
    let mut document = json!({"version": 1, "routes": {}});
    for name in names {
        let hosts = [format!("{name}.example")];
        document["routes"][*name] = json!({"hosts": hosts, "respond": {"status": 200}});
    }
    let request = json!({"document": document.to_string(), "prune": true});
    let target = format!("/v1/apply?wait=all{query}");
    cluster.admin(0).must("POST", &target, &request)["revision"].take()
}

/// Sends the request of a browser for a route, as a trusted proxy would.
fn get(proxy: SocketAddr, route: &str, client: &str) -> http::Answer {
    let host = format!("{route}.example");
    let headers = [
        ("host", host.as_str()),
        ("x-forwarded-for", client),
        ("accept", "text/html"),
    ];
    http::get(proxy, "/", &headers).expect("the node responds")
}

/// Asserts, without waiting, what the attacker gets from `api`, and its neighbour from both routes.
#[track_caller]
fn assert_statuses(cluster: &Cluster, expected: [u16; 3]) {
    for node in &cluster.nodes {
        let statuses = [("api", ATTACKER), ("api", NEIGHBOUR), ("shop", NEIGHBOUR)]
            .map(|(route, client)| get(node.proxy, route, client).status);
        assert_eq!(statuses, expected);
    }
}

#[test]
fn switches_outlast_a_freeze_documents_undos_a_restart_and_a_restore() {
    const SWITCHED: [u16; 3] = [403, 200, 503];

    let environment = BTreeMap::from([(TRUSTED_PROXIES.to_owned(), "127.0.0.1".to_owned())]);
    let mut cluster = Cluster::form_named(3, environment, None);
    let dir = tempfile::tempdir().unwrap();
    let token = cluster.formed["admin_token"].as_str().unwrap();
    let gwctl = Gwctl::with_token(dir.path(), &cluster, token);
    let admin = cluster.admin(0);
    apply(&cluster, &["api", "shop"], "");

    // A follower forwards a page that needs several records.
    let page = "<p>Gleich zurück</p>".repeat(10_000);
    let start = json!({"route": "shop", "page": page});
    let follower = cluster.admin(cluster.others(cluster.leader())[0]);
    admin.must("PUT", "/v1/cluster/freeze", &json!({"reason": "night"}));
    gwctl.must(&format!("block add {ATTACKER} --for 12h -m scraper"));
    follower.must("POST", "/v1/maintenance/start", &start);
    assert_statuses(&cluster, SWITCHED);
    admin.must("DELETE", "/v1/cluster/freeze", &Value::Null);

    let audit = gwctl.must("audit -o json");
    assert!(audit.contains("203.0.113.7 (for 12h)") && audit.contains("scraper"));
    assert!(audit.contains("/v1/maintenance/start") && !audit.contains("Gleich"));

    // Each of the two undos creates the route again.
    let deletion = apply(&cluster, &["api"], "");
    let revert = json!({"revision": deletion});
    let reverted = admin.must("POST", "/v1/revert?wait=all", &revert);
    assert_statuses(&cluster, SWITCHED);
    apply(&cluster, &["api"], "");
    let rollback = json!({"revision": reverted["revision"]});
    admin.must("POST", "/v1/rollback?wait=all", &rollback);
    assert_statuses(&cluster, SWITCHED);

    let restarted = &mut cluster.nodes[2];
    restarted.kill();
    let proxies = "127.0.0.1,198.51.100.0/24".to_owned();
    restarted
        .environment
        .insert(TRUSTED_PROXIES.into(), proxies);
    restarted.start();
    cluster.leader();
    until_true("the restarted node has the page", || {
        get(cluster.nodes[2].proxy, "shop", NEIGHBOUR).body == page.as_bytes()
    });
    assert_statuses(&cluster, SWITCHED);
    until_true("the proxy of another node can't be blocked", || {
        let ran = gwctl.run("block add 198.51.100.7 --for 1s");
        ran.err.contains("a trusted proxy of node node3")
    });

    let backup = dir.path().join("backup");
    gwctl.must(&format!(
        "cluster backup --no-encryption {}",
        backup.display()
    ));
    let restored = Cluster::restored(&backup);
    restored.leader();
    until_true("the restored node has the page", || {
        get(restored.nodes[0].proxy, "shop", NEIGHBOUR).body == page.as_bytes()
    });
    let switches = restored.admin(0).must("GET", "/v1/switches", &Value::Null);
    assert!(switches["blocks"].to_string().contains(ATTACKER));

    // An open change holds up no switch, and a maintenance needs no route to be stopped.
    apply(&cluster, &["api"], "&confirm_within=1h");
    gwctl.must(&format!("block delete {ATTACKER}"));
    assert!(
        gwctl
            .must("maintenance stop --route shop")
            .contains("ended")
    );
    assert_statuses(&cluster, [200, 200, 404]);
}

#[test]
fn the_commands_say_what_they_have_changed_or_why_they_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    apply(&cluster, &["api"], "");
    gwctl.must("consumer add acme");
    gwctl.must("block add --consumer acme");

    for (line, text) in [
        ("block add 127.0.0.7 10.0.0.7/8 --for 1h", "10.0.0.0/8 is"),
        ("block add 127.0.0.7/32 --for ever", "now blocked for ever"),
        ("block delete 192.0.2.1", "nothing was changed"),
        ("block list", "consumer acme"),
        (
            "maintenance start --host API.example.:443",
            "api.example is",
        ),
        ("maintenance start --host api.example -m move", "already"),
        ("maintenance list", "move"),
    ] {
        let out = gwctl.must(line);
        assert!(out.contains(text), "{line}: {out}");
    }

    let long_message = format!("block add 192.0.2.1 --for 1h -m {}", "a".repeat(301));
    for (line, code, why) in [
        ("block add 127.0.0.0/8 --for 1h", 1, "the address of node"),
        ("block add 192.0.2 --for 1h", 1, "not an IP address"),
        (long_message.as_str(), 1, "at most 300 bytes"),
        ("block delete 10.0.0.1", 1, "block delete 10.0.0.0/8"),
        ("maintenance start --host apo.example", 3, "api.example?"),
        ("maintenance start --route apis", 3, "did you mean api?"),
        ("maintenance stop --route api", 1, "--host api.example"),
    ] {
        gwctl.fails(line, code, why);
    }

    gwctl.must("block delete --consumer acme");
    gwctl.must("block delete 10.0.0.0/8");
    let listed = gwctl.json("block list");
    assert_eq!(listed["consumers"], json!([]));
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["items"][0]["until_ms"], Value::Null);
}
