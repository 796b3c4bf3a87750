//! Version 0.4.0 stored the files of a schema or a rule set in the object itself. They stay there
//! while nodes can go back to that version, and then get a digest.

use std::path::Path;

use phalanx_tests::{
    folders::{read_files, write_file},
    http, until,
};
use serde_json::{Value, json};

use super::{BASE_LEVEL, RELEASES, Recorded, unpack};

/// Checks the route whose policies use the recorded schema and rule set `a1`.
fn check_route(recorded: &Recorded) {
    let post = |target: &str, body: &[u8]| {
        let mut connection = http::connect(recorded.node.proxy).unwrap();
        let headers = [("content-type", "application/json")];
        let answer = http::exchange(&mut connection, "POST", target, &headers, body);
        answer.unwrap().status
    };
    assert_eq!(post("/a", b"{}"), 200);
    assert_eq!(post("/a", b"[]"), 400);
    assert_eq!(post("/a?q=attack", b"{}"), 403);
}

#[test]
fn schemas_and_rule_sets_get_a_digest_when_the_level_rises() {
    let dir = unpack(&Path::new(RELEASES).join("0.4.0"), "cluster");
    let mut recorded = Recorded::new(dir, "data");
    recorded.start();
    let admin = &recorded.node.admin;
    let run = |line: &str| recorded.gwctl.must(&recorded.on_socket(line));
    let export = || admin.must("GET", "/v1/config", &Value::Null);
    let get_schema = |folder: &str| {
        let folder = recorded.dir.path().join(folder);
        run(&format!("schema get a1 --to {}", folder.display()));
        read_files(&folder)
    };

    let route = json!({
        "match": [{"path": {"exact": "/a"}}],
        "policies": ["example-54", "example-56"],
        "respond": {"status": 200},
    });
    let before = admin.must("PUT", "/v1/routes/checked?wait=all", &route);
    check_route(&recorded);
    let packed = get_schema("packed");
    assert!(packed.contains_key("api.json"), "{packed:?}");
    assert_eq!(export()["schemas"], Value::Null);
    assert_eq!(admin.status()["feature_level"], BASE_LEVEL);

    let public = recorded.dir.path().join("public");
    write_file(&public.join("index.html"), "page");
    run(&format!("site set docs {}", public.display()));
    let migrated = until("all schemas and rule sets have a digest", || {
        let config = export();
        let objects = [
            ("schemas", "a1"),
            ("schemas", "protos"),
            ("rule_sets", "a1"),
        ];
        let has_digest = |(kind, name): (&str, &str)| config[kind][name]["digest"].is_string();
        objects.into_iter().all(has_digest).then_some(config)
    });
    assert_eq!(get_schema("migrated"), packed);
    check_route(&recorded);

    run(&format!("rollback {} --yes --wait all", before["revision"]));
    for kind in ["schemas", "rule_sets"] {
        assert_eq!(export()[kind], migrated[kind]);
    }
    check_route(&recorded);
}
