//! Customers rotate their API keys with the policy `account`.

use std::net::SocketAddr;

use phalanx_tests::{Cluster, http, until_true};
use serde_json::{Value, json};

fn send(proxy: SocketAddr, method: &str, path: &str, key: &str) -> http::Answer {
    let mut connection = http::connect(proxy).expect("the node listens");
    http::exchange(&mut connection, method, path, &[("x-api-key", key)], b"")
        .expect("the node responds")
}

fn rotate(proxy: SocketAddr, key: &str) -> http::Answer {
    send(proxy, "POST", "/.auth/me/rotate", key)
}

fn key_in(document: &Value) -> String {
    let key = document["key"].as_str();
    key.unwrap_or_else(|| panic!("{document}")).to_owned()
}

#[test]
fn a_customer_rotates_its_key_within_limits_and_only_with_a_quorum() {
    let mut cluster = Cluster::form(3);
    let follower = (cluster.leader() + 1) % 3;
    let proxy = cluster.nodes[follower].proxy;
    let other_proxy = cluster.nodes[(follower + 1) % 3].proxy;
    let status = |key: &str| send(proxy, "GET", "/api", key).status;

    let admin = cluster.admin(0);
    let route = json!({
        "match": [{"path": {"prefix": "/api"}}],
        "policies": ["keys", "me"],
        "respond": {"status": 200},
    });
    let document = json!({
        "version": 1,
        "consumers": {"ann": {}, "bob": {}},
        "policies": {
            "keys": {"type": "api-key"},
            "me": {"type": "account", "allow": ["usage", "rotate"], "overlap": "1h"},
        },
        "routes": {"api": route},
    });
    let apply = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &apply);
    let [first, of_bob] = ["ann", "bob"].map(|consumer| {
        let request = json!({"consumer": consumer, "ttl": "30d"});
        key_in(&admin.must("POST", "/v1/keys?wait=all", &request))
    });
    let listed = send(proxy, "GET", "/.auth/me/keys", &first).json();
    let expiry = &listed["keys"][0]["expires_at_s"];

    // A repeated call replaces the key of a lost response, and does not restart the overlap.
    let lost = rotate(other_proxy, &first).json();
    let repeated = rotate(proxy, &first).json();
    let mut newest = key_in(&repeated);
    assert_eq!(
        [status(&first), status(&key_in(&lost)), status(&newest)],
        [200, 401, 200]
    );
    assert!(expiry.is_u64() && repeated["expires_at_s"] == *expiry);
    assert_eq!(repeated["old_expires_at_s"], lost["old_expires_at_s"]);

    for _ in 2..10 {
        newest = key_in(&rotate(proxy, &newest).json());
    }
    assert_eq!(rotate(proxy, &first).status, 409);
    let limited = rotate(proxy, &newest);
    assert!(limited.status == 429 && limited.header("retry-after").is_some());

    let audit = admin.must("GET", "/v1/audit?consistency=linearizable", &Value::Null);
    let audit = audit.to_string();
    assert_eq!(audit.matches("ann has rotated its key").count(), 10);
    assert!(!audit.contains(&newest));
    for node in &cluster.nodes {
        assert!(!node.log_text().contains(&newest));
    }

    let freeze = json!({"reason": "a secret merger"});
    admin.must("PUT", "/v1/cluster/freeze", &freeze);
    let frozen = rotate(proxy, &of_bob);
    assert_eq!(frozen.status, 503);
    assert!(!frozen.json().to_string().contains("merger"));
    admin.must("DELETE", "/v1/cluster/freeze", &Value::Null);

    for index in cluster.others(follower) {
        cluster.nodes[index].kill();
    }
    until_true("rotations are refused", || {
        rotate(proxy, &of_bob).status == 503
    });
    assert_eq!(send(proxy, "GET", "/.auth/me/usage", &of_bob).status, 200);
}
