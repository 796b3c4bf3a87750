//! Secrets, and the tokens that a cluster issues.

use std::process::Command;

use phalanx_tests::{Cluster, Origin, http};
use serde_json::{Value, json};

const DAY_S: u64 = 86_400;

fn apply(cluster: &Cluster, document: &Value) {
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
}

#[test]
fn secrets_appear_nowhere() {
    const PLANTED: &str = "planted-7f3a9c";
    let cluster = Cluster::form(1);
    let origin = Origin::start();
    let admin = cluster.admin(0);
    let refused = admin
        .ask("PUT", "/v1/secrets/idp", &json!(PLANTED))
        .unwrap();
    assert_eq!(refused.status, 400);

    let stored = admin.must("PUT", "/v1/secrets/idp", &json!({"value": PLANTED}));
    let client = json!({"id": "gw", "secret": "idp"});
    // Nobody answers at this address, so the log has errors.
    let issuer = "http://127.0.0.1:9";
    let document = json!({
        "version": 1,
        "policies": {
            "opaque": {"type": "introspect", "issuer": issuer, "audience": ["a"], "client": client},
            "tokens": {"type": "token-issuer", "host": "api.example", "audience": ["a"]},
        },
        "upstreams": {"u": {
            "targets": [{"address": origin.address.to_string()}],
            "token": {"issuer": issuer, "client": client},
        }},
        "routes": {"r": {"policies": ["opaque"], "upstream": "u"}},
    });
    apply(&cluster, &document);

    let answer = http::get(
        cluster.nodes[0].proxy,
        "/",
        &[("authorization", "Bearer x")],
    )
    .unwrap();
    assert_eq!(answer.status, 503);

    let mut shown = vec![
        stored.to_string(),
        String::from_utf8(refused.body).unwrap(),
        String::from_utf8(answer.body).unwrap(),
        cluster.nodes[0].log_text(),
    ];
    for path in [
        "/v1/secrets",
        "/v1/secrets/idp",
        "/v1/rotating_keys",
        "/v1/policies",
        "/v1/upstreams",
        "/v1/config",
        "/v1/cluster",
        "/v1/history",
        &format!("/v1/history/{}", stored["revision"].as_u64().unwrap() + 1),
        &format!("/v1/diff?from={}", stored["revision"].as_u64().unwrap() - 1),
        "/v1/audit",
        "/v1/audit/refused",
        "/metrics",
    ] {
        let answer = admin.ask("GET", path, &Value::Null).unwrap();
        assert_eq!(answer.status, 200, "{path}");
        shown.push(String::from_utf8(answer.body).unwrap());
    }

    let node = &cluster.nodes[0];
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let mut write = Command::new(node.program.with_file_name("gwctl"));
    write
        .arg("--socket")
        .arg(node.data.join("admin.sock"))
        .args(["cluster", "backup", "--no-encryption"])
        .arg(&backup);

    let mut check = Command::new(&node.program);
    check.args(["restore", "--check"]).arg(&backup);
    for mut command in [write, check] {
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && text.contains("(idp)"), "{text}");
        shown.push(text);
    }
    for text in shown {
        assert!(!text.contains(PLANTED), "{text}");
        assert!(!text.contains(r#""value""#), "{text}");
    }
}

#[test]
fn tokens_end_on_all_nodes_with_their_key_and_when_the_secrets_are_replaced() {
    let cluster = Cluster::form(3);
    let document = json!({
        "version": 1,
        "policies": {
            "tokens": {"type": "token-issuer", "host": "api.example", "audience": ["a"]},
            "machines": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["a"]},
        },
        "consumers": {"acme": {}},
        "routes": {"r": {"policies": ["machines"], "respond": {"status": 200}}},
    });
    apply(&cluster, &document);

    let issue = || {
        let issued =
            cluster
                .admin(1)
                .must("POST", "/v1/keys?wait=all", &json!({"consumer": "acme"}));
        let id = issued["id"].as_str().unwrap();
        let key = issued["key"].as_str().unwrap();
        let form = format!("grant_type=client_credentials&client_id=acme&client_secret={key}");

        // The cluster creates the first signing key right after the policy.
        let token = phalanx_tests::until("the issuer has a key", || {
            let mut stream = http::connect(cluster.nodes[2].proxy).unwrap();
            let host = [("host", "api.example")];
            let granted = http::exchange(
                &mut stream,
                "POST",
                "/.auth/tokens/token",
                &host,
                form.as_bytes(),
            );
            Some(granted.unwrap().json()["access_token"].as_str()?.to_owned())
        });
        (id.to_owned(), format!("Bearer {token}"))
    };
    let statuses = |token: &str| -> Vec<u16> {
        let send =
            |node: &phalanx_tests::Node| http::get(node.proxy, "/", &[("authorization", token)]);
        cluster
            .nodes
            .iter()
            .map(|node| send(node).unwrap().status)
            .collect()
    };
    let (id, revoked) = issue();
    let (_, kept) = issue();
    assert_eq!(
        (statuses(&revoked), statuses(&kept)),
        (vec![200; 3], vec![200; 3])
    );

    cluster
        .admin(0)
        .must("DELETE", &format!("/v1/keys/{id}?wait=all"), &Value::Null);
    assert_eq!(
        (statuses(&revoked), statuses(&kept)),
        (vec![401; 3], vec![200; 3])
    );

    cluster
        .admin(1)
        .must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
    phalanx_tests::until_true("all nodes refuse the token", || statuses(&kept) == [401; 3]);
    let (_, new) = issue();
    phalanx_tests::until_true("all nodes accept a new token", || {
        statuses(&new) == [200; 3]
    });
}

#[test]
fn a_revocation_needs_an_issuer_that_a_policy_has() {
    let cluster = Cluster::form(1);
    let issuer = "http://127.0.0.1:9/shop";
    let policy = json!({"type": "jwt", "issuer": issuer, "audience": ["a"]});
    apply(
        &cluster,
        &json!({"version": 1, "policies": {"staff": policy}}),
    );

    let admin = cluster.admin(0);
    let revoke = |issuer: &str| {
        let request = json!({"issuer": issuer, "tokens": {"subject": "7f"}});
        admin
            .ask("POST", "/v1/revocations?wait=all", &request)
            .unwrap()
    };
    let mistyped = revoke(&format!("{issuer}/"));
    assert_eq!(mistyped.status, 400);
    assert!(
        mistyped.json()["detail"]
            .as_str()
            .unwrap()
            .ends_with(&format!("one of these: {issuer}"))
    );
    assert_eq!((revoke(issuer).status, revoke("staff").status), (201, 201));

    let listed = admin.must("GET", "/v1/revocations", &Value::Null);
    let issuers: Vec<_> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| &one["spec"]["issuer"])
        .collect();
    assert_eq!(issuers, [issuer, issuer]);

    // Without a `ttl`, it lasts until the end of the year 9999.
    let revocation = &listed["items"][0]["spec"];
    assert_eq!(revocation["tokens"], json!({"subject": "7f"}));
    assert_eq!(revocation["ends_at_s"], 253_402_300_799_u64);

    // A chosen end stays. The revocation also covers an issuer whose clock is 30 s ahead.
    let request = json!({"issuer": issuer, "tokens": "all", "ttl": "30d"});
    let created = admin.must("POST", "/v1/revocations?wait=all", &request);
    let stored = list(&cluster, "revocations");
    let chosen = stored.iter().find(|one| one["name"] == created["id"]);
    assert_eq!(
        seconds(&chosen.unwrap()["spec"], "issued_before_s", "ends_at_s"),
        30 * DAY_S + 1 - 30
    );
    for ttl in ["0s", "3651d"] {
        let request = json!({"issuer": issuer, "tokens": "all", "ttl": ttl});
        let refused = admin.ask("POST", "/v1/revocations", &request).unwrap();
        assert_eq!(refused.status, 400, "{ttl}");
    }
}

#[test]
fn rotations_and_revocations_end_credentials_at_the_requested_time() {
    let cluster = Cluster::form(1);
    let issuer =
        json!({"type": "token-issuer", "allow": "all", "host": "api.example", "audience": ["a"]});
    let document = json!({
        "version": 1,
        "policies": {
            "keys": {"type": "api-key", "allow": "all"},
            "other": issuer,
            "tokens": issuer,
        },
        "consumers": {"acme": {}},
        "routes": {"r": {"policies": ["keys"], "respond": {"status": 200}}},
    });
    apply(&cluster, &document);
    check_rotation_of_api_keys(&cluster);
    check_rotation_of_signing_keys(&cluster);

    // The cluster's own tokens need only a margin for the current second.
    let request = json!({"issuer": "tokens", "tokens": "all", "ttl": "1h"});
    cluster
        .admin(0)
        .must("POST", "/v1/revocations?wait=all", &request);
    let revocation = &list(&cluster, "revocations")[0]["spec"];
    assert_eq!(revocation["issuer"], "https://api.example/.auth/tokens");
    assert_eq!(seconds(revocation, "issued_before_s", "ends_at_s"), 3_599);
}

fn check_rotation_of_api_keys(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let rotate = |key: &Value, request: Value| {
        let path = format!("/v1/keys/{}/rotate?wait=all", key["id"].as_str().unwrap());
        admin.must("POST", &path, &request)
    };
    let spec = |key: &Value| {
        let keys = list(cluster, "keys");
        let stored = keys.iter().find(|stored| stored["name"] == key["id"]);
        stored.unwrap()["spec"].clone()
    };
    let status = |key: &Value| {
        let header = [("x-api-key", key["key"].as_str().unwrap())];
        http::get(cluster.nodes[0].proxy, "/", &header)
            .unwrap()
            .status
    };

    let old = admin.must(
        "POST",
        "/v1/keys?wait=all",
        &json!({"consumer": "acme", "ttl": "30d"}),
    );
    assert_eq!(
        seconds(&spec(&old), "issued_at_s", "expires_at_s"),
        30 * DAY_S
    );
    let new = rotate(&old, json!({}));
    assert_eq!(
        seconds(&spec(&new), "issued_at_s", "expires_at_s"),
        30 * DAY_S
    );
    let overlap_end_s = spec(&new)["issued_at_s"].as_u64().unwrap() + 7 * DAY_S;
    assert_eq!(spec(&old)["expires_at_s"], overlap_end_s);
    assert_eq!([status(&old), status(&new)], [200, 200]);

    // A second rotation can shorten the life of the old key, but not extend it.
    let second = rotate(&old, json!({"overlap": "100d"}));
    assert_eq!(spec(&old)["expires_at_s"], overlap_end_s);
    let third = rotate(&old, json!({"overlap": "0s"}));
    phalanx_tests::until_true("the old key is refused", || status(&old) == 401);
    assert_eq!(status(&new), 200);

    // Each new key gets the lifetime with which the old key was issued.
    for key in [&second, &third] {
        let stored = spec(key);
        assert_eq!(seconds(&stored, "issued_at_s", "expires_at_s"), 30 * DAY_S);
        assert_eq!(key["rotation"]["new_expires_at_s"], stored["expires_at_s"]);
    }
    assert_eq!(second["rotation"]["old_expires_at_s"], overlap_end_s);

    // That also holds without an expiry, and after a rotation of the successor.
    let endless = admin.must("POST", "/v1/keys?wait=all", &json!({"consumer": "acme"}));
    let successor = rotate(&endless, json!({}));
    rotate(&successor, json!({}));
    let repeated = rotate(&endless, json!({"overlap": "1h"}));
    assert_eq!(spec(&repeated)["expires_at_s"], Value::Null);

    // Without the successor, the lifetime is unknown.
    let path = |key: &Value| format!("/v1/keys/{}", key["id"].as_str().unwrap());
    admin.must("DELETE", &path(&repeated), &Value::Null);
    let rotation = format!("{}/rotate", path(&endless));
    let refused = admin.ask("POST", &rotation, &json!({})).unwrap();
    assert_eq!(refused.json()["code"], "conflict");
}

fn check_rotation_of_signing_keys(cluster: &Cluster) {
    let keys = |policy: &str| -> Vec<Value> {
        let all = list(cluster, "rotating_keys").into_iter();
        all.filter(|key| key["spec"]["policy"] == policy).collect()
    };
    let rotate = |policy: &str, is_immediate: bool| {
        let path = format!("/v1/issuers/{policy}/rotate?wait=all");
        let answer = cluster
            .admin(0)
            .ask("POST", &path, &json!({"now": is_immediate}));
        answer.unwrap().status
    };
    phalanx_tests::until_true("both issuers have a key", || {
        keys("tokens").len() == 1 && keys("other").len() == 1
    });
    let other = keys("other");

    assert_eq!(rotate("keys", true), 404);
    assert_eq!(
        [rotate("tokens", false), rotate("tokens", false)],
        [200, 409]
    );
    let replaced = keys("tokens");
    assert_eq!(replaced.len(), 2, "the old key stays");

    assert_eq!(rotate("tokens", true), 200);
    let remaining = keys("tokens");
    assert!(
        remaining.len() == 1 && !replaced.contains(&remaining[0]),
        "{remaining:?}"
    );
    assert_eq!(keys("other"), other);
}

/// Returns all objects of a kind.
fn list(cluster: &Cluster, kind: &str) -> Vec<Value> {
    let listed = cluster
        .admin(0)
        .must("GET", &format!("/v1/{kind}"), &Value::Null);
    listed["items"].as_array().unwrap().clone()
}

/// Returns the seconds between two fields of an object.
fn seconds(spec: &Value, from: &str, to: &str) -> u64 {
    spec[to].as_u64().unwrap() - spec[from].as_u64().unwrap()
}

#[test]
fn every_node_knows_when_a_key_was_last_used() {
    let mut cluster = Cluster::form(2);
    let document = json!({
        "version": 1,
        "policies": {"keys": {"type": "api-key"}},
        "consumers": {"acme": {}},
        "routes": {"r": {"policies": ["keys"], "respond": {"status": 200}}},
    });
    apply(&cluster, &document);

    let issue = || {
        cluster
            .admin(0)
            .must("POST", "/v1/keys?wait=all", &json!({"consumer": "acme"}))
    };
    let used = issue();
    let unused = issue();
    let key = [("x-api-key", used["key"].as_str().unwrap())];
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/", &key).unwrap().status,
        200
    );

    let list = |cluster: &Cluster| {
        cluster
            .admin(0)
            .must("GET", "/v1/keys?last_use=true", &Value::Null)
    };
    let listed = list(&cluster);
    for key in listed["items"].as_array().unwrap() {
        let fields = ["last_used_s", "unused_since_s"].map(|field| key["spec"][field].is_u64());
        assert_eq!(
            fields,
            [key["name"] == used["id"], key["name"] == unused["id"]],
            "{listed}"
        );
    }
    assert!(listed.get("silent").is_none(), "{listed}");

    let killed = cluster.admin(1).id();
    cluster.nodes[1].kill();
    assert_eq!(list(&cluster)["silent"], json!([killed]));
}
