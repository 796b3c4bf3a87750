//! Tests the import of consumers and keys in a real cluster.

use phalanx_tests::{Cluster, http};
use serde_json::{Value, json};

const CUSTOMERS: usize = 300;

fn key(number: usize) -> String {
    format!("9f0c2b7e0f5d4a57{number:08}")
}

fn row(number: usize) -> Value {
    json!({
        "line": number + 2,
        "consumer": format!("C-{number}"),
        "key": key(number),
        "groups": ["paid"],
    })
}

#[test]
fn an_import_is_one_revision_or_none_and_its_repeat_undoes_no_revocation() {
    let cluster = Cluster::form(3);
    let admin = cluster.admin(cluster.others(cluster.leader())[0]);
    let document = json!({
        "version": 1,
        "policies": {"keys": {"type": "api-key"}},
        "groups": {"paid": {}},
        "routes": {"api": {"policies": ["keys"], "respond": {"status": 200}}},
    });
    let apply = json!({"document": document.to_string()});
    let applied = admin.must("POST", "/v1/apply?wait=all", &apply);
    let before = applied["revision"].as_u64().unwrap();
    let rows: Vec<Value> = (0..CUSTOMERS).map(row).collect();
    let statuses = |number: usize| -> Vec<u16> {
        let key = key(number);
        let nodes = cluster.nodes.iter();
        let answers = nodes.map(|node| http::get(node.proxy, "/", &[("x-api-key", &key)]));
        answers.map(|answer| answer.unwrap().status).collect()
    };

    // Only the checks of the config know that a label has no line break.
    let mut bad = rows.clone();
    bad[100]["labels"] = json!({"email": "a\nb"});
    let refused_lines = |rows: &[Value]| -> Vec<Value> {
        let answer = admin.ask("POST", "/v1/import", &json!({"rows": rows}));
        let answer = answer.unwrap();
        assert_eq!(answer.status, 422);
        let problem = answer.json();
        let violations = problem["violations"].as_array().unwrap().iter();
        violations.map(|error| error["path"].clone()).collect()
    };
    assert_eq!(refused_lines(&bad), ["line 102"]);
    bad[200]["groups"] = json!(["gold"]);
    assert_eq!(refused_lines(&bad), ["line 102", "line 202"]);

    let dry_run = json!({"rows": rows, "dry_run": true});
    let planned = admin.must("POST", "/v1/import", &dry_run);
    assert_eq!(planned["revision"], before);
    assert_eq!(planned["new_keys"], CUSTOMERS);

    let import = || {
        let headers = [("idempotency-key", "once")];
        let request = json!({"rows": rows});
        let answer = admin.ask_with("POST", "/v1/import?wait=all", &headers, &request);
        answer.unwrap().json()
    };
    let imported = import();
    assert_eq!(imported["revision"], before + 1, "{imported}");
    assert_eq!(imported["new_consumers"], CUSTOMERS);
    assert_eq!(statuses(7), [200; 3]);

    let deletion = "/v1/consumers/c-7?with_keys=true&wait=all";
    admin.must("DELETE", deletion, &Value::Null);
    let repeated = import();
    assert_eq!(repeated["revision"], before + 2, "{repeated}");
    assert_eq!(repeated["revoked_keys"], 1);
    assert_eq!(statuses(7), [401; 3]);
    assert_eq!(statuses(CUSTOMERS - 1), [200; 3]);

    let records = admin.must("GET", "/v1/key_imports", &Value::Null);
    assert_eq!(records["items"][0]["spec"], json!({}));
}
