//! Policies that allow or deny the addresses of a list.

use std::time::Duration;

use gateway_proxy::{AccessLog, ChallengeAnswer, Destination};
use model::{Config, Kind};
use serde_json::{Value, json};
use testkit::address_list;

use crate::{
    observability::explain::explain,
    support::{TestGateway, settings, start_config, status, with, with_timeout},
};

const LOCAL: &str = "127.0.0.0/8";
const FOREIGN: &str = "192.0.2.0/24";

fn with_list(config: &Config, networks: &str) -> Config {
    let mut config = config.clone();
    let list = address_list(&mut config, "edge", json!({"private": "keep"}), networks);
    config.with_ops(&[list])
}

/// Returns a config in which all requests get this policy.
fn config(policy: Value, networks: &str) -> Config {
    let route = json!({"policies": ["p"], "respond": {"status": 200}});
    let objects = [(Kind::Policy, "p", policy), (Kind::Route, "r", route)];
    with(&with_list(&Config::default(), networks), &objects)
}

async fn get(gateway: &TestGateway, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    status(&gateway.send(request).await).to_owned()
}

#[tokio::test]
async fn a_refreshed_list_refuses_and_is_named_in_the_log_and_the_explanation() {
    let items = json!([{"list": "edge"}]);
    let rules = json!([{"addresses": items}]);
    for (policy, serving, refusing) in [
        (json!({"type": "ip", "deny": items}), FOREIGN, LOCAL),
        (json!({"type": "ip", "allow": items}), LOCAL, FOREIGN),
        (json!({"type": "authorize", "deny": rules}), FOREIGN, LOCAL),
        (json!({"type": "authorize", "allow": rules}), LOCAL, FOREIGN),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let mut settings = settings();
        settings.access_log = Some(AccessLog {
            to: Destination::File(path.clone()),
            json: true,
        });
        let first = config(policy.clone(), serving);
        let gateway = start_config(settings, first.clone());
        assert_eq!(get(&gateway, "/").await, "200", "{policy}");

        gateway.install(with_list(&first, refusing)).await;
        assert_eq!(get(&gateway, "/").await, "403", "{policy}");
        let explanation = explain(&gateway, &[]).await;
        let why = explanation.policies[0].why.as_deref().unwrap();
        assert!(why.contains("address list edge"), "{why}");

        with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
        let log = std::fs::read_to_string(&path).unwrap();
        let lines = log.lines().map(serde_json::from_str::<Value>);
        let lists = Vec::from_iter(lines.map(|line| line.unwrap()["address_list"].clone()));
        assert_eq!(lists, [Value::Null, json!("edge")], "{policy}");
    }
}

#[tokio::test]
async fn an_acme_challenge_passes_a_list_that_denies_its_sender() {
    let settings = settings();
    settings.challenges.add(ChallengeAnswer::Http {
        token: "known".into(),
        content: "answer".into(),
    });
    let policy = json!({"type": "ip", "deny": [{"list": "edge"}]});
    let gateway = start_config(settings, config(policy, LOCAL));
    for (token, expected) in [("known", "200"), ("other", "403")] {
        let path = format!("/.well-known/acme-challenge/{token}");
        assert_eq!(get(&gateway, &path).await, expected);
    }
}
