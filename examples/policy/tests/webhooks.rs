//! Runs `gwnode-webhooks` as a cluster with one node.

use phalanx_tests::{Cluster, gwnode, http, until};
use serde_json::{Value, json};

// The example in GitHub's "Validating webhook deliveries".
const SECRET: &str = "It's a Secret to Everybody";
const BODY: &str = "Hello, World!";
const SIGNATURE: &str = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

#[test]
fn a_node_checks_counts_and_logs_webhooks_and_keeps_their_secret() {
    let settings = [
        ("PHALANX_ACCESS_LOG", "stderr"),
        ("PHALANX_LOG_FORMAT", "json"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let cluster = Cluster::form_of(
        env!("CARGO_BIN_EXE_gwnode-webhooks").into(),
        settings.into(),
        1,
    );
    let node = &cluster.nodes[0];
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/secrets/github", &json!({"value": SECRET}));
    admin.must(
        "PUT",
        "/v1/policies/signed",
        &json!({"type": "webhook-signature", "secret": "github"}),
    );
    let route = json!({"policies": ["signed"], "respond": {"status": 200}});
    admin.must("PUT", "/v1/routes/hooks?wait=all", &route);

    let deliver = |headers: &[(&str, &str)], body: &str| {
        let mut connection = http::connect(node.proxy).unwrap();
        http::exchange(&mut connection, "POST", "/hooks", headers, body.as_bytes())
            .unwrap()
            .status
    };
    let signed = [("x-hub-signature-256", SIGNATURE)];
    assert_eq!(deliver(&signed, BODY), 200);
    assert_eq!(deliver(&signed, "Hello, World?"), 403);
    assert_eq!(deliver(&[], ""), 403);

    let metrics =
        String::from_utf8(admin.ask("GET", "/metrics", &Value::Null).unwrap().body).unwrap();
    for expected in [
        r#"webhook_deliveries_total{policy="signed",result="accepted"} 1"#,
        r#"webhook_deliveries_total{policy="signed",result="refused"} 2"#,
    ] {
        assert!(
            metrics.lines().any(|line| line == expected),
            "{expected} is not in {metrics}"
        );
    }

    let logged = |signature: &str| {
        until(&format!("the access log has signature={signature}"), || {
            let log = node.log_text();
            let mut lines = log
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["signature"] == signature)
        })
    };
    assert_eq!(logged("valid")["status"], 200);
    assert_eq!(logged("invalid")["reason"], "signature_invalid");
    assert_eq!(logged("missing")["policy"], "signed");

    let report = admin.must("GET", "/v1/webhooks/signed", &Value::Null);
    assert_eq!(report, json!({"accepted": 1, "refused": 2, "silent": []}));
    assert_eq!(
        admin
            .ask("GET", "/v1/webhooks/other", &Value::Null)
            .unwrap()
            .status,
        404
    );

    let refused = admin
        .ask("DELETE", "/v1/secrets/github", &Value::Null)
        .unwrap();
    let problem = String::from_utf8(refused.body).unwrap();
    assert!(
        problem.contains("is still used by policies.signed.secret"),
        "{problem}"
    );
    for object in ["routes/hooks", "policies/signed", "secrets/github"] {
        admin.must("DELETE", &format!("/v1/{object}"), &Value::Null);
    }
}

#[test]
fn a_policy_is_refused_while_a_member_lacks_its_type() {
    let mut cluster = Cluster::form_of(
        env!("CARGO_BIN_EXE_gwnode-webhooks").into(),
        Default::default(),
        2,
    );
    cluster
        .admin(0)
        .must("PUT", "/v1/secrets/github", &json!({"value": SECRET}));
    cluster.nodes[1].stop();
    cluster.nodes[1].program = gwnode();
    cluster.nodes[1].start();

    let policy = json!({"type": "webhook-signature", "secret": "github"});
    until("gossip has brought the types of the standard build", || {
        let response = cluster
            .admin(0)
            .ask("PUT", "/v1/policies/signed?timeout=1s", &policy)
            .ok()?;
        String::from_utf8_lossy(&response.body)
            .contains("has no policy type webhook-signature")
            .then_some(())
    });
}
