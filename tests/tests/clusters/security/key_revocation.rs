//! Promise 6: every node that can be reached rejects a revoked key. An isolated node does so too
//! after its confirmation has expired, if the policy has `on_partition: deny`.

use std::{
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use phalanx_tests::{Cluster, Origin, http, until, until_true};
use serde_json::{Value, json};

/// The lowest maximum age of a confirmation that can be configured.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(5);

/// Creates the routes `/closed` and `/open`, which need an API key, and a route for all other
/// paths, which does not. Returns a key and its id.
fn apply_config(cluster: &Cluster, origin: &Origin) -> (String, String) {
    let keyed = |policy: &str, prefix: &str| {
        json!({
            "match": [{"path": {"prefix": prefix}}],
            "upstream": "origin",
            "policies": [policy],
        })
    };
    let document = json!({
        "version": 1,
        "upstreams": {"origin": {"targets": [{"address": origin.address.to_string()}]}},
        "policies": {
            "closed": {
                "type": "api-key",
                "allow": "all",
                "on_partition": "deny",
                "partition_after": "5s",
            },
            "open": {"type": "api-key", "allow": "all"},
        },
        "consumers": {"ann": {}},
        "routes": {
            "closed": keyed("closed", "/closed"),
            "open": keyed("open", "/open"),
            "other": {"upstream": "origin"},
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let key = cluster
        .admin(0)
        .must("POST", "/v1/keys?wait=all", &json!({"consumer": "ann"}));
    let text = |field: &str| key[field].as_str().expect("a text").to_owned();
    (text("key"), text("id"))
}

fn status(proxy: SocketAddr, path: &str, key: &str) -> u16 {
    http::get(proxy, path, &[("x-api-key", key)])
        .expect("the node responds")
        .status
}

fn revoke(cluster: &Cluster, index: usize, id: &str) {
    cluster
        .admin(index)
        .must("DELETE", &format!("/v1/keys/{id}"), &Value::Null);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn an_isolated_node_rejects_requests_only_where_configured() {
    let mut cluster = Cluster::form_linked(3);
    let origin = Origin::start();
    let (key, id) = apply_config(&cluster, &origin);
    let isolated = cluster.leader();
    let others = cluster.others(isolated);
    let proxy = cluster.nodes[isolated].proxy;
    assert_eq!(status(proxy, "/closed", &key), 200);

    cluster.isolate(isolated);
    cluster.leader_among(&others);
    revoke(&cluster, others[0], &id);
    for other in &others {
        until_true("the connected nodes reject the key", || {
            status(cluster.nodes[*other].proxy, "/closed", &key) == 401
        });
    }
    until_true("the confirmation of the isolated node has expired", || {
        status(proxy, "/closed", &key) == 503
    });

    // Other routes still work, as promise 5 demands.
    assert_eq!(
        [status(proxy, "/open", &key), status(proxy, "/other", "")],
        [200, 200]
    );

    let report = cluster.admin(isolated).status();
    assert!(
        report["confirmed_ms"]
            .as_u64()
            .is_some_and(|ms| ms >= 5_000),
        "{report}"
    );

    // After a restart the node has no confirmation either: it may have been off for long.
    cluster.nodes[isolated].kill();
    cluster.nodes[isolated].start();
    let proxy = cluster.nodes[isolated].proxy;
    assert_eq!(
        [status(proxy, "/closed", &key), status(proxy, "/open", &key)],
        [503, 200]
    );

    // A load balancer may send requests for the other routes, even while the node is isolated.
    until_true("the node is ready", || cluster.admin(isolated).is_ready());
    cluster.heal();

    let first = until("the node has a confirmation again", || {
        Some(status(proxy, "/closed", &key)).filter(|status| *status != 503)
    });
    assert_eq!(
        first, 401,
        "the first response with a confirmation rejects the key"
    );
    assert_eq!(status(proxy, "/open", &key), 401);
}

#[test]
fn a_paused_node_checks_its_freshness_before_it_responds() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    let (key, id) = apply_config(&cluster, &origin);
    let paused = (cluster.leader() + 1) % 3;
    let proxy = cluster.nodes[paused].proxy;
    assert_eq!(status(proxy, "/closed", &key), 200);

    cluster.nodes[paused].pause();
    let since = Instant::now();
    revoke(&cluster, cluster.others(paused)[0], &id);
    until_true("the confirmation has expired", || {
        since.elapsed() > CONFIRMATION_AGE_MAX
    });

    // The request waits in the socket buffer when the process resumes, so the node reads it before
    // any message of the others.
    let request = thread::spawn(move || status(proxy, "/closed", &key));
    until_true("the request is sent", || {
        since.elapsed() > CONFIRMATION_AGE_MAX + Duration::from_millis(300)
    });
    cluster.nodes[paused].resume();
    let status = request.join().expect("the thread does not panic");
    assert!([401, 503].contains(&status), "{status}");
}

#[test]
fn a_revocation_names_a_node_that_is_down_and_the_node_catches_up_before_it_responds() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    let (key, id) = apply_config(&cluster, &origin);
    let leader = cluster.leader();
    let down = (leader + 1) % 3;
    cluster.nodes[down].kill();

    let target = format!("/v1/keys/{id}");
    let result = cluster.admin(leader).must("DELETE", &target, &Value::Null);
    let warnings = result["warnings"].to_string();
    assert!(
        warnings.contains("not confirmed the revocation"),
        "{result}"
    );

    cluster.nodes[down].start_in_background();
    let proxy = cluster.nodes[down].proxy;
    let first = until("the node responds", || {
        http::get(proxy, "/open", &[("x-api-key", key.as_str())]).ok()
    });
    assert_eq!(first.status, 401);
}
