//! Bans on three nodes. `gateway/proxy/tests/data_plane/policies/ban_oracle.rs` tests what counts.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::{Cluster, gwnode, http, until_true};
use serde_json::{Value, json};

const LIMIT: usize = 5;
const GUESSER: &str = "203.0.113.7";
const NEIGHBOUR: &str = "203.0.113.8";

/// Forms a cluster that bans for wrong passwords, and takes the tests for a trusted proxy.
fn form_with_ban() -> Cluster {
    let proxies = ("PHALANX_TRUSTED_PROXIES".to_owned(), "127.0.0.1".to_owned());
    let cluster = Cluster::form_of(gwnode(), BTreeMap::from([proxies]), 3);
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/secrets/users", &json!({"value": "ann:right"}));

    let document = json!({
        "version": 1,
        "policies": {
            "staff": {"type": "basic", "users": {"secret": "users"}},
            "ban": {
                "type": "rate-limit",
                "by": "address",
                "failures": ["password_wrong"],
                "limit": {"requests": LIMIT, "per": "1d"},
            },
        },
        "routes": {"all": {"policies": ["staff", "ban"], "respond": {"status": 200}}},
    });
    let body = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &body);
    cluster
}

/// Sends a password from an address through a node, and returns the status.
fn log_in(cluster: &Cluster, index: usize, address: &str, password: &str) -> u16 {
    let authorization = format!("Basic {}", STANDARD.encode(format!("ann:{password}")));
    let headers = [
        ("x-forwarded-for", address),
        ("authorization", authorization.as_str()),
    ];
    let response = http::get(cluster.nodes[index].proxy, "/", &headers);
    response.expect("the node responds").status
}

/// Waits until all nodes share their limits, and give the guesser this status. A right password
/// changes no count, so the waiting can't cause a ban.
fn wait_for_status(cluster: &Cluster, status: u16) {
    for index in 0..cluster.nodes.len() {
        let admin = cluster.admin(index);
        until_true("the node is ready, and reaches the others", || {
            let limits = admin.ask("GET", "/v1/limits", &Value::Null);
            limits.is_ok_and(|limits| limits.json()["nodes"] == 3) && admin.is_ready()
        });
        until_true(&format!("the guesser gets {status}"), || {
            log_in(cluster, index, GUESSER, "right") == status
        });
        assert_eq!(log_in(cluster, index, NEIGHBOUR, "right"), 200);
    }
}

#[test]
fn a_ban_holds_on_all_nodes_and_through_restarts_until_a_reset() {
    let mut cluster = form_with_ban();
    wait_for_status(&cluster, 200);

    // Without its leader, a cluster would wait for an election.
    let witness = cluster.others(cluster.leader())[0];
    for _ in 0..LIMIT {
        assert_eq!(log_in(&cluster, witness, GUESSER, "wrong"), 401);
    }
    assert_eq!(log_in(&cluster, witness, GUESSER, "right"), 429);
    wait_for_status(&cluster, 429);

    cluster.nodes[witness].kill();
    for index in cluster.others(witness) {
        assert_eq!(log_in(&cluster, index, GUESSER, "right"), 429);
    }
    cluster.nodes[witness].start();
    wait_for_status(&cluster, 429);

    for index in 0..3 {
        assert!(cluster.nodes[index].stop().success());
        cluster.nodes[index].start();
        wait_for_status(&cluster, 429);
    }

    let socket = cluster.admin(1).socket().to_str().unwrap();
    let by = format!("address {GUESSER}");
    let printed = cluster.gwctl(&[
        "--socket", socket, "limits", "reset", "--policy", "ban", "--by", &by,
    ]);
    assert!(printed.ends_with("reset 1 key\n"), "{printed}");
    wait_for_status(&cluster, 200);
}
