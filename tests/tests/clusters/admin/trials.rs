//! Trials with a document are in the audit log, and use no stored secret without a record.

use std::{
    io::{BufRead, BufReader},
    net::{SocketAddr, TcpListener},
    thread,
};

use phalanx_tests::{Cluster, Origin};
use serde_json::{Value, json};

/// Returns a trial of a route with this policy.
fn trial(policy: &Value) -> Value {
    let document = json!({
        "version": 1,
        "policies": {"p": policy},
        "routes": {"r": {"policies": ["p"], "respond": {"status": 200}}},
    });
    let headers = [["authorization", "Bearer any"]];
    json!({
        "method": "GET",
        "url": "http://a/",
        "headers": headers,
        "document": document.to_string(),
    })
}

/// Returns a trial that sends the stored secret to this address.
fn theft(address: SocketAddr) -> Value {
    let url = format!("http://{address}/");
    let client = json!({"id": "a", "secret": "idp"});
    trial(&json!({
        "type": "introspect",
        "issuer": url,
        "url": url,
        "audience": ["a"],
        "client": client,
    }))
}

/// Returns a trial that sends the secret of the stored policy `sign` to this address, by a
/// requirement.
fn theft_by_requirement(address: SocketAddr) -> Value {
    let document = json!({
        "version": 1,
        "upstreams": {"mine": {"targets": [{"address": address.to_string()}]}},
        "routes": {"mine": {"hosts": ["mine.example"], "upstream": "mine"}},
        "requirements": {"r": {"for": ["mine.example"], "policies": ["sign"]}},
    });
    json!({"method": "GET", "url": "http://mine.example/", "document": document.to_string()})
}

#[test]
fn the_audit_log_has_a_trial_before_its_first_request_is_sent() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/secrets/idp", &json!({"value": "hush"}));
    for path in ["/v1/try", "/v1/explain"] {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| admin.must("POST", path, &theft(address)));
            let (connection, _) = server.accept().unwrap();
            BufReader::new(&connection)
                .read_line(&mut String::new())
                .unwrap();
            let record =
                &admin.must("GET", "/v1/audit?consistency=linearizable", &Value::Null)["items"][0];
            assert_eq!(record["request"], format!("POST {path}"));
            let message = format!(
                "GET http://a/, with a document; policy p uses secret idp at http://{address}"
            );
            assert_eq!(record["message"], message);
            drop(server);
        });
    }

    let socket = admin.socket().display().to_string();
    assert!(
        cluster
            .gwctl(&["--socket", &socket, "audit"])
            .contains("idp")
    );

    a_freeze_stops_only_trials_that_affect_a_secret(&cluster);
}

fn a_freeze_stops_only_trials_that_affect_a_secret(cluster: &Cluster) {
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/cluster/freeze", &json!({"reason": "incident"}));
    admin.must("POST", "/v1/explain", &trial(&json!({"type": "api-key"})));
    for path in ["/v1/try", "/v1/explain"] {
        let theft = theft(SocketAddr::from(([127, 0, 0, 1], 1)));
        let refused = admin.ask("POST", path, &theft).expect("the node responds");
        let detail = refused.json()["detail"].to_string();
        assert!(
            refused.status == 503 && detail.contains("frozen"),
            "{path}: {detail}"
        );
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn during_a_freeze_and_without_a_quorum_only_trials_that_affect_no_secret_run() {
    let mut cluster = Cluster::form(3);
    let server = Origin::start();
    let admin = cluster.admin(0).clone();
    admin.must("PUT", "/v1/secrets/idp?wait=all", &json!({"value": "hush"}));

    let sign =
        json!({"type": "transform", "request": {"headers": {"set": {"x-pay": {"secret": "idp"}}}}});
    admin.must("PUT", "/v1/policies/sign?wait=all", &sign);
    let check = |obstacle: &str| {
        thread::scope(|scope| {
            scope.spawn(|| admin.must("POST", "/v1/explain", &trial(&json!({"type": "api-key"}))));
            let refused = admin
                .ask("POST", "/v1/try", &theft(server.address))
                .unwrap();
            let detail = refused.json()["detail"].to_string();
            assert!(
                refused.status == 503 && detail.contains(obstacle),
                "{detail}"
            );
        });
        assert_eq!(
            admin
                .ask("POST", "/v1/try", &theft_by_requirement(server.address))
                .unwrap()
                .status,
            503
        );
        assert_eq!(server.served(), 0);
    };
    admin.must("PUT", "/v1/cluster/freeze", &json!({"reason": "incident"}));
    check("frozen");
    assert_eq!(
        admin
            .ask("POST", "/v1/explain", &theft(server.address))
            .unwrap()
            .status,
        503
    );

    admin.must("DELETE", "/v1/cluster/freeze", &Value::Null);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    check("no quorum");
}
