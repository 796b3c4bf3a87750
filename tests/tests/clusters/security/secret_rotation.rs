//! Replacing the secrets of a running cluster.

use phalanx_tests::{Cluster, Load, Origin, http, member::is_whole, until_true};
use serde_json::{Value, json};

/// Returns the certificate of the cluster's CA as reported by this node.
fn ca(cluster: &Cluster, index: usize) -> Value {
    cluster
        .admin(index)
        .must("GET", "/v1/cluster/ca", &Value::Null)["pem"]
        .clone()
}

fn wait_until_healthy(cluster: &Cluster) {
    until_true("all nodes see three healthy voters", || {
        cluster
            .nodes
            .iter()
            .all(|node| is_whole(&node.admin.status(), 3))
    });
}

#[test]
fn all_secrets_are_replaced_under_traffic_and_api_keys_stay_valid() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let document = json!({
        "version": 1,
        "policies": {
            "keys": {"type": "api-key", "in": {"header": "x-api-key"}},
            "once": {"type": "quota", "by": "consumer", "limit": {"requests": 1, "per": "month"}},
        },
        "consumers": {"acme": {}},
        "upstreams": {"origin": {"targets": [{"address": origin.address.to_string()}]}},
        "routes": {
            "all": {"match": [{"path": {"prefix": "/"}}], "upstream": "origin"},
            "private": {
                "match": [{"path": {"prefix": "/private"}}],
                "policies": ["keys"],
                "respond": {"status": 200},
            },
            "paid": {
                "match": [{"path": {"prefix": "/paid"}}],
                "policies": ["keys", "once"],
                "respond": {"status": 200},
            },
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let issue = |index: usize| {
        let issued =
            cluster
                .admin(index)
                .must("POST", "/v1/keys?wait=all", &json!({"consumer": "acme"}));
        issued["key"].as_str().expect("a key").to_owned()
    };
    let old_key = issue(1);
    let first_proxy = cluster.nodes[0].proxy;
    let get_paid = |key: &str| {
        http::get(first_proxy, "/paid", &[("x-api-key", key)])
            .unwrap()
            .status
    };
    assert_eq!(get_paid(&old_key), 200);
    let old_ca = ca(&cluster, 0);
    let old_token = cluster.token();
    let load = Load::start(&cluster.proxies(&[0, 1, 2]), 2, 600, "/load");

    let replaced = cluster
        .admin(1)
        .must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
    assert_eq!(
        replaced["waiting"],
        json!([]),
        "every node has a certificate of the new CA"
    );
    assert_ne!(replaced["ca_certificate"], old_ca);

    for index in 0..3 {
        assert_eq!(ca(&cluster, index), replaced["ca_certificate"]);
    }
    // Issuing a key waits for all nodes, so they have also installed the new secrets.
    let new_key = issue(2);
    assert_eq!(replaced["keeps_counts"], true);
    assert_eq!(get_paid(&old_key), 429, "the quota stays used");
    for node in &cluster.nodes {
        for key in [&old_key, &new_key] {
            let answer = http::get(node.proxy, "/private", &[("x-api-key", key)]).unwrap();
            assert_eq!(answer.status, 200);
        }
    }
    wait_until_healthy(&cluster);
    load.wait_for_requests(100);
    load.stop_without_failure();

    // A join token names the CA, so the old ones are gone; new ones work through every node.
    let address = cluster.nodes[0].peer.to_string();
    let join = |node: &phalanx_tests::Node, token: &str| {
        let body = json!({"address": address, "token": token});
        node.admin
            .ask("POST", "/v1/cluster/join", &body)
            .unwrap()
            .status
    };
    let token = cluster.token();
    let fourth = cluster.add();
    assert_eq!(join(fourth, &old_token), 403);
    assert_eq!(join(fourth, &token), 201);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_node_that_was_off_returns_after_the_secrets_were_replaced_twice() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[2].kill();
    let off = cluster.admin(0).status()["members"][2]["id"].clone();
    let others = cluster.others(2);
    cluster.leader_among(&others);
    for _ in 0..2 {
        let replaced = cluster.admin(0).must(
            "POST",
            "/v1/cluster/rotate-secrets?timeout=60s",
            &Value::Null,
        );
        assert_eq!(replaced["waiting"], json!([off]));
        assert_eq!(replaced["keeps_counts"], true);
    }

    cluster.nodes[2].start();
    wait_until_healthy(&cluster);
    assert_eq!(ca(&cluster, 2), ca(&cluster, 0));
}

#[test]
fn a_node_shows_a_change_immediately_after_confirming_it() {
    let cluster = Cluster::form(3);
    for index in (0..3).cycle().take(30) {
        let admin = cluster.admin(index);
        let created = admin.must(
            "POST",
            "/v1/tokens",
            &json!({"role": "viewer", "label": "test"}),
        );
        let listed = admin.must("GET", "/v1/tokens", &Value::Null);
        assert!(
            listed
                .to_string()
                .contains(created["id"].as_str().expect("an id")),
            "{created} in {listed}"
        );
    }
}

#[test]
fn secrets_can_be_replaced_during_a_freeze() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    let old_ca = ca(&cluster, 0);
    let issuer = json!({"type": "token-issuer", "host": "api.example", "audience": ["shop"]});
    admin.must("PUT", "/v1/policies/tokens", &issuer);

    let route = json!({
        "response": {"headers": {"set": {"authorization": "hush"}}},
        "respond": {"status": 200},
    });
    admin.must("PUT", "/v1/routes/orders", &route);
    admin.must("PUT", "/v1/cluster/freeze", &json!({"reason": "incident"}));

    let replaced = admin.must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
    assert_ne!(ca(&cluster, 0), old_ca);
    assert_eq!(replaced["ca_certificate"], ca(&cluster, 0));
    assert_eq!(
        replaced["members"],
        json!({"1": cluster.nodes[0].peer.to_string()})
    );

    let remaining = replaced["remaining"].to_string();
    assert!(
        remaining.contains("route orders") && !remaining.contains("issuers"),
        "{remaining}"
    );
}
