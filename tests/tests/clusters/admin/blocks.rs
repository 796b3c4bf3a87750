//! The block of a consumer outlasts every write that does not ask to end it.

use phalanx_tests::{Admin, gwctl::formed, until_true};
use serde_json::{Value, json};

fn apply_request(consumers: &Value) -> Value {
    let document = json!({"version": 1, "consumers": consumers});
    json!({"document": document.to_string(), "prune": true})
}

fn export_consumers(admin: &Admin) -> Value {
    let target = "/v1/config?consistency=linearizable";
    admin.must("GET", target, &Value::Null)["consumers"].take()
}

#[test]
fn a_block_outlasts_documents_undos_and_a_renaming() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let admin = cluster.admin(0);
    let apply = |consumers: Value| admin.must("POST", "/v1/apply", &apply_request(&consumers));

    let before = admin.must("PUT", "/v1/consumers/other", &json!({}))["revision"].take();
    let file = json!({"acme": {}, "other": {}});
    let created = apply(file.clone())["revision"].take();
    let blocking = gwctl.json("consumer set acme --disabled")["revision"].take();
    let blocked = json!({"acme": {"disabled": true}, "other": {}});

    let mut plan = apply_request(&file);
    plan["dry_run"] = json!(true);
    for (method, path, body) in [
        ("POST", "/v1/apply", plan),
        ("POST", "/v1/apply", apply_request(&file)),
        ("POST", "/v1/apply", apply_request(&json!({"other": {}}))),
        ("POST", "/v1/rollback", json!({"revision": created})),
        ("POST", "/v1/rollback", json!({"revision": before})),
        ("POST", "/v1/revert", json!({"revision": blocking})),
        ("POST", "/v1/revert", json!({"revision": created})),
        ("PUT", "/v1/consumers/acme", json!({})),
    ] {
        let result = admin.must(method, path, &body);
        let warnings = result["warnings"].to_string();
        assert!(
            warnings.contains("gwctl consumer set acme --disabled=false"),
            "{path} {body}: {result}"
        );
        assert_eq!(result["steps"], Value::Null, "{path} {body}");
        assert_eq!(export_consumers(admin), blocked, "{path} {body}");
    }

    gwctl.must("consumer set acme --disabled=false");
    assert_eq!(apply(file)["changed"], false);

    // The block may arrive before or after the deadline, and the result is the same.
    gwctl.must("consumer set acme --label plan=gold --confirm-within 3s");
    gwctl.must("consumer set acme --disabled");
    until_true("the label is reverted", || {
        export_consumers(admin) == blocked
    });

    let renamed = json!({"acme-inc": {"aliases": ["acme"]}});
    apply(renamed.clone());
    let heir = json!({"aliases": ["acme"], "disabled": true});
    assert_eq!(export_consumers(admin), json!({"acme-inc": heir}));

    gwctl.must("consumer delete acme-inc");
    apply(renamed.clone());
    assert_eq!(export_consumers(admin), renamed);
}
