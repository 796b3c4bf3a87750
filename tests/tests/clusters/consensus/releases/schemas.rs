//! The config, the admin API, the settings and the metrics keep all that the last release had,
//! except for the intended removals. New parts of the config have a feature level
//! (docs/design/consensus.md#giving-a-change-its-level).

use std::process::Command;

use phalanx_tests::gwnode;
use serde_json::{Value, json};

use super::{interface::Interface, read_json, unpack_all};

/// The intended removals, each as a part of the text of its violations. The changelog must say what
/// users have to do.
const REMOVED: &[&str] = &["counts_lost_reason"];

#[test]
fn the_schemas_are_compatible_with_the_last_release() {
    let dir = tempfile::tempdir().unwrap();
    let described = Command::new(gwnode())
        .arg("describe")
        .arg(dir.path().join("data"))
        .output()
        .unwrap();
    assert!(
        described.status.success(),
        "{}",
        String::from_utf8_lossy(&described.stderr)
    );

    let described: Value = serde_json::from_slice(&described.stdout).unwrap();
    let current = Interface::new(&described);
    let mut violations = Vec::new();
    for release in unpack_all("schemas") {
        let released = read_json(&release.path().join("described.json"));
        let level = released["feature_level"].as_u64().unwrap();
        violations.extend(current.violations(&Interface::new(&released), level));
    }

    let is_removal = |violation: &str, part: &str| {
        violation.starts_with("removed: ") && violation.contains(part)
    };
    for part in REMOVED {
        assert!(
            violations
                .iter()
                .any(|violation| is_removal(violation, part)),
            "{part} was not removed"
        );
    }

    violations.retain(|violation| !REMOVED.iter().any(|part| is_removal(violation, part)));
    assert!(
        violations.is_empty(),
        "see docs/reference/compatibility.md. List intended removals in REMOVED. New parts need \
         an x-level above the released level \
         (docs/design/consensus.md#giving-a-change-its-level):\n{}",
        violations.join("\n")
    );
}

fn policy_type(name: &str, schema: &Value) -> Value {
    json!({"if": {"properties": {"type": {"const": name}}}, "then": schema})
}

/// A small description of a release with level 1.
fn released() -> Value {
    let body =
        json!({"content": {"json": {"schema": {"properties": {"id": {}}, "required": ["id"]}}}});
    json!({
        "schema": {
            "properties": {"routes": {"items": {"$ref": "#/$defs/Route"}}, "policy": {
                "properties": {"type": {"enum": ["cors"]}},
                "allOf": [policy_type("cors", &json!({}))],
            }},
            "$defs": {"Route": {"properties": {
                "mode": {"oneOf": [{"const": "a"}]},
                "port": {"type": "integer"},
                "next": {"$ref": "#/$defs/Route"},
            }}},
        },
        "openapi": {"paths": {"/a": {"post": {"requestBody": body, "responses": {"200": body}}}}},
        "settings": [{"name": "zone", "flag": "zone", "variable": "ZONE"}],
        "metrics": [{"name": "up", "labels": ["node"]}],
    })
}

/// Sets the values at these JSON pointers in [`released`], and returns the violations.
fn violations_after(changes: &[(&str, Value)]) -> Vec<String> {
    let mut changed = released();
    for (pointer, value) in changes {
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        match changed.pointer_mut(parent).unwrap() {
            Value::Array(list) if name == "-" => list.push(value.clone()),
            parent => parent[name.replace("~1", "/")] = value.clone(),
        }
    }
    Interface::new(&changed).violations(&Interface::new(&released()), 1)
}

#[test]
fn new_parts_of_the_config_need_a_level_above_the_released_one() {
    for level in [Value::Null, json!(1), json!(2)] {
        let marked = json!({"x-level": level, "properties": {"id": {}}, "required": ["id"]});
        let put = json!({"put": {"requestBody": {"content": {"json": {"schema": marked}}}}});
        let value = json!({"const": "b", "x-level": level});
        let policy = vec![
            (
                "/schema/properties/policy/properties/type/enum/-",
                json!("new"),
            ),
            (
                "/schema/properties/policy/allOf/-",
                policy_type("new", &marked),
            ),
        ];
        for (changes, path) in [
            (
                vec![("/schema/$defs/Route/properties/new", marked.clone())],
                "config.routes.*.new",
            ),
            (
                vec![("/schema/$defs/Route/properties/mode/oneOf/-", value)],
                "config.routes.*.mode = \"b\"",
            ),
            (
                vec![("/schema/properties/kind", marked.clone())],
                "config.kind",
            ),
            (
                vec![("/openapi/paths/~1kinds~1{name}", put)],
                "PUT /kinds/{name} body",
            ),
            (policy, "config.policy.type = \"new\""),
        ] {
            let found = violations_after(&changes);
            if level == 2 {
                assert!(found.is_empty(), "{found:?}");
            } else {
                assert!(
                    found.contains(&format!("new without x-level: {path}")),
                    "{path}: {found:?}"
                );
            }
        }
    }
}

#[test]
fn removed_and_newly_required_parts_are_violations() {
    for (pointer, value, expected) in [
        (
            "/schema/$defs/Route/properties/port",
            Value::Null,
            "removed: config.routes.*.port",
        ),
        (
            "/schema/$defs/Route/properties/port/type",
            json!("string"),
            "removed: config.routes.*.port = integer",
        ),
        (
            "/schema/$defs/Route/properties/mode/oneOf",
            json!([]),
            "removed: config.routes.*.mode = \"a\"",
        ),
        (
            "/schema/$defs/Route/required",
            json!(["port"]),
            "newly required: config.routes.* requires port",
        ),
        ("/openapi/paths", json!({}), "removed: POST /a"),
        (
            "/openapi/paths/~1a/post/parameters",
            json!([{"name": "new", "required": true}]),
            "newly required: POST /a requires new",
        ),
        (
            "/openapi/paths/~1a/post/responses/200/content/json/schema/required",
            json!([]),
            "removed: POST /a 200 json requires id",
        ),
        (
            "/settings/0/variable",
            json!("AREA"),
            "removed: setting variable \"ZONE\"",
        ),
        (
            "/metrics/0/labels",
            json!([]),
            "removed: metric up label \"node\"",
        ),
    ] {
        let found = violations_after(&[(pointer, value)]);
        assert!(
            found.iter().any(|violation| violation == expected),
            "{expected}: {found:?}"
        );
    }
}

#[test]
fn additions_outside_the_config_need_no_level() {
    let found = violations_after(&[
        (
            "/openapi/paths/~1a/get",
            json!({"parameters": [{"name": "id", "required": true}]}),
        ),
        (
            "/openapi/paths/~1a/post/requestBody/content/json/schema/required",
            json!([]),
        ),
        (
            "/openapi/paths/~1a/post/responses/200/content/json/schema/properties/new",
            json!({}),
        ),
        (
            "/settings/-",
            json!({"name": "new", "flag": "new", "variable": "NEW"}),
        ),
    ]);
    assert!(found.is_empty(), "{found:?}");
}
