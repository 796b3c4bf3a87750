//! A key without a value is never read as an absent one, in any kind of object or type of policy.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

use std::collections::BTreeSet;

use model::{
    Change, Config, Kind, Name, ObjectSchema, Op, Owner, Policy, PolicyCatalog,
    document::{Document, canonical},
    policy::{CredentialUse, Reference},
    schema,
};
use policies_standard::standard;
use serde_json::{Map, Value, json};

/// The fields in which `null` is a value. Add one only if its `null` can't allow more.
const NULLABLE_FIELDS: [&str; 2] = [
    // A key set is pasted as its provider publishes it.
    "jwt.keys.set",
    // The JSON that stands in for the response of a step.
    "route.compose.steps.a.default",
];

/// A value with a single `null`.
struct Case {
    /// The path of the `null`, such as `.allow[0].when`.
    path: String,
    value: Value,
}

/// Returns the cases for a field with this schema: the field is `null`, or has one within it.
fn cases_of_field(schemas: &Map<String, Value>, schema: &Value) -> Vec<Case> {
    let mut cases = cases_within(schemas, schema);
    cases.push(Case {
        path: String::new(),
        value: Value::Null,
    });
    cases
}

/// Returns a case for each field, entry and item of all forms of a schema, at any depth.
fn cases_within(schemas: &Map<String, Value>, schema: &Value) -> Vec<Case> {
    let mut cases = Vec::new();
    if let Some(reference) = schema["$ref"].as_str() {
        let (_, name) = reference.rsplit_once('/').unwrap();
        cases.extend(cases_within(schemas, &schemas[name]));
    }
    for keyword in ["anyOf", "oneOf", "allOf"] {
        for form in schema[keyword].as_array().into_iter().flatten() {
            cases.extend(cases_within(schemas, form.get("then").unwrap_or(form)));
        }
    }

    if let Some(item) = schema.get("items") {
        for case in cases_of_field(schemas, item) {
            cases.push(Case {
                path: format!("[0]{}", case.path),
                value: Value::Array(vec![case.value]),
            });
        }
    }
    for (name, member) in members(schema) {
        for case in cases_of_field(schemas, member) {
            let mut value = json!({});
            if let Some(policy_type) = schema["properties"]["type"].get("const") {
                value["type"] = policy_type.clone();
            }
            value[name] = case.value;
            let path = format!(".{name}{}", case.path);
            cases.push(Case { path, value });
        }
    }
    cases
}

/// Returns the names and schemas of the fields of a struct. The entry of a map has the name `a`.
fn members(schema: &Value) -> Vec<(&str, &Value)> {
    let mut members = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        members.push((name.as_str(), field));
    }
    let patterns = schema["patternProperties"].as_object();
    for (_, entry) in patterns.into_iter().flatten() {
        members.push(("a", entry));
    }
    if let Some(entry) = schema.get("additionalProperties")
        && entry.as_bool() != Some(false)
    {
        members.push(("a", entry));
    }
    members
}

/// The standard types with a parser that accepts everything. So the sweep needs no valid objects,
/// and no other error hides a `null` that would be accepted.
struct WithoutParser(policy::Catalog);

impl PolicyCatalog for WithoutParser {
    fn references(&self, _: &Policy) -> Option<Vec<Reference>> {
        Some(Vec::new())
    }

    fn credentials(&self, _: &Name, _: &Policy) -> Option<CredentialUse> {
        None
    }

    fn schema(&self, policy_type: &str) -> Option<&ObjectSchema> {
        self.0.schema(policy_type)
    }
}

/// Returns the paths that the check of a change refuses as empty keys.
fn empty_keys(config: &Config, change: &Change, catalog: &dyn PolicyCatalog) -> Vec<String> {
    model::check::check(config, change, catalog)
        .into_iter()
        .filter(|violation| violation.message.starts_with("is empty (null): "))
        .map(|violation| violation.path)
        .collect()
}

fn change(config: &Config, yaml: &str) -> Change {
    let document = Document::read(&format!("version: 1\n{yaml}")).unwrap();
    document.change(config)
}

/// Returns a config that was stored without a check, as by an earlier release.
fn stored(yaml: &str) -> Config {
    let empty = Config::default();
    empty.with_ops(&change(&empty, yaml).ops)
}

#[test]
fn null_is_refused_in_each_field_of_the_schema_unless_it_is_a_value_there() {
    let catalog = WithoutParser(standard());
    let schemas = schema::components(&standard().schemas());
    let config = Config::default();

    let mut count = 0;
    let mut nullable = BTreeSet::new();
    for kind in Kind::ALL {
        for case in cases_within(&schemas, &schemas[schema::component(kind)]) {
            count += 1;
            let change = Change {
                base: config.revision,
                ops: vec![Op::Put {
                    kind,
                    name: Name::new("x").unwrap(),
                    doc: canonical(&case.value),
                }],
            };
            let path = format!("{}.x{}", kind.plural(), case.path);
            if empty_keys(&config, &change, &catalog) == [path] {
                continue;
            }

            let object = case.value["type"].as_str().unwrap_or(kind.singular());
            let field = format!("{object}{}", case.path);
            let reasoned = NULLABLE_FIELDS
                .into_iter()
                .find(|parent| field == *parent || field.starts_with(&format!("{parent}.")));
            assert!(reasoned.is_some(), "{field} accepts null");
            nullable.extend(reasoned);
        }
    }

    assert!(count > 500, "the schema has only {count} fields");
    assert_eq!(nullable, BTreeSet::from(NULLABLE_FIELDS));
}

#[test]
fn an_empty_key_that_would_open_access_is_refused() {
    let config = Config::default();
    let assert_refused = |yaml: &str, path: &str| {
        let found = empty_keys(&config, &change(&config, yaml), &standard());
        assert_eq!(found, [path], "{yaml}");
    };

    for field in ["addresses", "consumers", "groups", "scopes", "when"] {
        let rule = format!("    allow:\n      - methods: [GET]\n        {field}:\n");
        assert_refused(
            &format!("policies:\n  p:\n    type: authorize\n{rule}"),
            &format!("policies.p.allow[0].{field}"),
        );
    }
    for (fields, path) in [
        ("type: api-key, allow: ~", "allow"),
        (
            "type: authorize, deny: [{methods: [PUT]}], allow: ~",
            "allow",
        ),
        ("type: ip, deny: [10.0.0.1], allow: ~", "allow"),
        (
            "type: cors, origins: ['https://a.example'], methods: ~",
            "methods",
        ),
        (
            "type: cors, origins: ['https://a.example'], headers: ~",
            "headers",
        ),
        ("type: cache, query: {only: ~}", "query.only"),
    ] {
        assert_refused(
            &format!("policies: {{p: {{{fields}}}}}"),
            &format!("policies.p.{path}"),
        );
    }
    assert_refused(
        "upstreams: {u: {targets: [{address: '10.0.0.1:8443'}], tls: ~}}",
        "upstreams.u.tls",
    );
    assert_refused(
        "routes: {r: {match: [{path: ~}], respond: {status: 200}}}",
        "routes.r.match[0].path",
    );
    assert_refused(
        "groups: {g: {policies: {p: {limit: {requests: 9, per: 1s, burst: ~}}}}}",
        "groups.g.policies.p.limit.burst",
    );
}

#[test]
fn an_empty_section_an_empty_object_and_null_as_json_are_accepted() {
    let yaml = "
sinks:
consumers:
  acme:
upstreams:
  u: {targets: [{address: '10.0.0.1:80'}]}
routes:
  r:
    match: [{methods: [GET]}]
    compose:
      steps:
        a: {upstream: u, optional: true, default: null}
        b: {upstream: u, optional: true, default: {items: [null], next: null}}
";
    let config = Config::default();
    let found = empty_keys(&config, &change(&config, yaml), &standard());
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn an_unquoted_expression_is_left_to_the_parser_of_its_policy() {
    let yaml = "policies: {p: {type: transform, request: {headers: {set: {a: {request.path}}}}}}";
    let config = Config::default();
    let found = empty_keys(&config, &change(&config, yaml), &standard());
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn a_stored_empty_key_is_exported_applied_and_restored_until_its_object_changes() {
    let yaml = "policies: {p: {type: api-key, allow: ~}}";
    let config = stored(yaml);
    let exported = Document::export(&config, Owner::Platform);
    assert_eq!(exported["policies"]["p"].get("allow"), Some(&Value::Null));
    let document = Document::read(&exported.to_string()).unwrap();
    assert!(document.change(&config).ops.is_empty());

    let restore = change(&Config::default(), yaml);
    let violations = model::check::check_restored(&config, &restore, &standard());
    assert!(violations.is_empty(), "{violations:?}");

    let edit = change(&config, &yaml.replace("allow", "hide: false, allow"));
    assert_eq!(
        empty_keys(&config, &edit, &standard()),
        ["policies.p.allow"]
    );
}

#[test]
fn a_stored_empty_key_does_not_hold_up_a_new_deny_entry() {
    let policy = |entry: &str| {
        let deny = format!("[{{methods: [PUT]}}, {entry}]");
        format!("policies: {{p: {{type: authorize, allow: ~, deny: {deny}}}}}")
    };
    let config = stored(&policy(""));

    let revocation = change(&config, &policy("{addresses: [10.0.0.1]}"));
    let found = empty_keys(&config, &revocation, &standard());
    assert!(found.is_empty(), "{found:?}");

    let unfinished = change(&config, &policy("{addresses: ~}"));
    assert_eq!(
        empty_keys(&config, &unfinished, &standard()),
        ["policies.p.deny[1].addresses"]
    );
}
