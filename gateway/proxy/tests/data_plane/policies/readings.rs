//! An expression that decides access holds in each reading of a request.

use std::collections::BTreeSet;

use model::Kind;
use serde_json::{Value, json};

use crate::support::{Origin, TestGateway, settings, start};

/// The fields whose expressions decide no access by the request, by the ends of their paths in the
/// schema. Any other field with expressions needs a row in `deciding_fields`.
const OTHER_FIELDS: [&str; 25] = [
    // They read only the claims of a credential.
    "Policy.consumer",
    "Policy.groups",
    "Policy.headers",
    // They select what is logged.
    "AccessLog",
    "SinkLogs.when",
    "SinkTraces.always",
    // They compute the cost of an admitted request.
    "cost.expression.value",
    "cost.response_body.reserve",
    "cost.response_body.value",
    // They compute a part of a message.
    "ComposedResponse.body",
    "ComposedResponse.headers",
    "Each.in",
    "HeaderChanges.add",
    "HeaderChanges.set",
    "Status",
    "Step.body",
    "Step.headers",
    "Step.query",
    "edit.set",
    "query.add",
    "query.set",
    "request.body",
    "response.body",
    "response.status",
    // It runs after the target has got the request.
    "response.when",
];

/// The query and the header lines of a request.
type Request = (&'static str, &'static str);

/// A part of a request that names a tenant.
struct Part {
    expression: &'static str,
    /// A request that names only the tenant `mine`.
    plain: Request,
    /// Requests that name `mine` first, and in which some targets read `other`.
    ambiguous: &'static [Request],
}

const PARTS: [Part; 3] = [
    Part {
        expression: "request.query.tenant",
        plain: ("?tenant=mine&x=1&x=2", ""),
        ambiguous: &[
            ("?tenant=mine&tenant=other", ""),
            ("?tenant=mine&Tenant=other", ""),
            ("?tenant=mine&tenant[]=other", ""),
            ("?tenant=mine&x=1;tenant=other", ""),
        ],
    },
    Part {
        expression: "request.cookies.tenant",
        plain: ("", "Cookie: tenant=mine; x=1; x=2\r\n"),
        ambiguous: &[("", "Cookie: tenant=mine; tenant=other\r\n")],
    },
    Part {
        expression: "request.headers.tenant",
        plain: ("", "Tenant: mine\r\nX: 1\r\nX: 2\r\n"),
        ambiguous: &[("", "Tenant: mine\r\nTenant: other\r\n")],
    },
];

/// Returns each field that decides access, with a policy and a route in which it reads `tenant`.
fn deciding_fields(tenant: &str) -> Vec<(&'static str, Option<Value>, Value)> {
    let is_mine = format!("{tenant} == 'mine'");
    let is_other = format!("{tenant} == 'other'");
    let request = json!({"when": is_mine, "body": "{'a': 'b'}"});
    let policies = [
        (
            "AuthorizePolicy.allow.when",
            json!({"type": "authorize", "allow": [{"when": is_mine}]}),
        ),
        (
            "AuthorizePolicy.deny.when",
            json!({"type": "authorize", "deny": [{"when": is_other}]}),
        ),
        (
            "ForwardAuthPolicy.service_headers",
            json!({
                "type": "forward-auth",
                "upstream": "auth",
                "service_headers": {"x-tenant": format!("{{{tenant}}}")},
            }),
        ),
        (
            "CountedBy.expression",
            json!({
                "type": "rate-limit",
                "by": {"expression": tenant},
                "limit": {"requests": 1_000, "per": "1s"},
            }),
        ),
        (
            "TransformPolicy.request.when",
            json!({"type": "transform", "request": request}),
        ),
        (
            "SoapPolicy.request.when",
            json!({"type": "soap", "action": "a", "request": request}),
        ),
    ];
    let routes = [
        (
            "SplitUpstream.when",
            json!({"upstreams": [{"upstream": "u", "when": is_mine}, {"upstream": "auth"}]}),
        ),
        (
            "Step.when",
            json!({"compose": {"steps": {"a": {"upstream": "u", "when": is_mine}}}}),
        ),
    ];

    let route = json!({"upstream": "u", "policies": ["p"]});
    let policies = policies.map(|(field, policy)| (field, Some(policy), route.clone()));
    let routes = routes.map(|(field, route)| (field, None, route));
    policies.into_iter().chain(routes).collect()
}

/// Adds the paths of all fields in a schema that take expressions.
fn find_expressions(schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    if schema["x-text"] == "expression" || schema["x-text"] == "template" {
        found.insert(path.to_owned());
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        find_expressions(field, &format!("{path}.{name}"), found);
    }
    for keyword in ["anyOf", "oneOf", "allOf"] {
        for form in schema[keyword].as_array().into_iter().flatten() {
            find_expressions(form, path, found);
        }
    }
    for keyword in ["items", "additionalProperties", "then"] {
        if let Some(inner) = schema.get(keyword) {
            find_expressions(inner, path, found);
        }
    }
}

async fn send(gateway: &TestGateway, (query, lines): Request) -> u16 {
    let mut client = gateway.client().await;
    let request = format!("GET /{query} HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
    client.write(request).await;
    client.response().await.status
}

#[test]
fn each_field_with_expressions_is_swept_or_decides_no_access() {
    let schema = model::schema::document(&policies_standard::standard().schemas());
    let mut fields = BTreeSet::new();
    for (name, definition) in schema["$defs"].as_object().unwrap() {
        find_expressions(definition, name, &mut fields);
    }
    fields.retain(|field| !OTHER_FIELDS.iter().any(|end| field.ends_with(*end)));

    let swept: BTreeSet<String> = deciding_fields("")
        .into_iter()
        .map(|(field, ..)| field.to_owned())
        .collect();
    assert_eq!(fields, swept);
}

#[tokio::test]
async fn no_field_that_decides_access_forwards_an_ambiguous_request() {
    let target = Origin::with_body("{}").await;
    let auth = Origin::with_body("").await;
    let upstream = |origin: &Origin| json!({"targets": [{"address": origin.address.to_string()}]});

    for part in PARTS {
        for (field, policy, route) in deciding_fields(part.expression) {
            let mut objects = vec![
                (Kind::Upstream, "u", upstream(&target)),
                (Kind::Upstream, "auth", upstream(&auth)),
                (Kind::Route, "r", route),
            ];
            objects.extend(policy.map(|policy| (Kind::Policy, "p", policy)));
            let gateway = start(settings(), &objects);

            let forwarded = target.count() + 1;
            send(&gateway, part.plain).await;
            assert_eq!(target.count(), forwarded, "{field}: {:?}", part.plain);
            for request in part.ambiguous {
                let status = send(&gateway, *request).await;
                assert!(
                    matches!(status, 400 | 403),
                    "{field}: {request:?}: {status}"
                );
                assert_eq!(target.count(), forwarded, "{field}: {request:?}");
            }
        }
    }
}
