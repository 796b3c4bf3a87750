//! `/users.json` has the protection of `/users`.

use model::Kind;
use serde_json::{Value, json};

use crate::support::{Origin, TestGateway, settings, start, status};

/// Starts a gateway with an open route for `/` to the upstream `u`, and these objects.
fn start_with(origin: &Origin, more: &[(Kind, &str, Value)]) -> TestGateway {
    let limit = json!({"requests": 1, "per": "1d"});
    let mut objects = vec![
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (
            Kind::Upstream,
            "other",
            json!({"targets": [{"address": "127.0.0.1:1"}]}),
        ),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (
            Kind::Policy,
            "local",
            json!({"type": "ip", "allow": ["127.0.0.0/8"]}),
        ),
        (
            Kind::Policy,
            "limit",
            json!({"type": "rate-limit", "by": "address", "limit": limit}),
        ),
        (Kind::Route, "site", json!({"upstream": "u"})),
    ];
    objects.extend(more.iter().cloned());
    start(settings(), &objects)
}

fn route<'n>(name: &'n str, path: Value, policies: &[&str]) -> (Kind, &'n str, Value) {
    (
        Kind::Route,
        name,
        json!({"match": [{"path": path}], "policies": policies, "upstream": "u"}),
    )
}

async fn assert_statuses(gateway: &TestGateway, expected: &[(&str, &str)]) {
    for (path, expected) in expected {
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        assert_eq!(status(&gateway.send(request).await), *expected, "{path}");
    }
}

#[tokio::test]
async fn a_suffix_gets_the_protection_of_access() {
    let origin = Origin::with_body("").await;
    let mut elsewhere = route("elsewhere", json!({"prefix": "/shop"}), &["keys"]);
    elsewhere.2["upstream"] = json!("other");
    let hidden = json!({"match": [{"path": {"prefix": "/debug"}}], "respond": {"status": 404}});
    let objects = [
        route("users", json!({"prefix": "/users"}), &["keys"]),
        route("groups", json!({"exact": "/groups/"}), &["keys"]),
        route("cards", json!({"template": "/shops/{id}/cards"}), &["keys"]),
        route("bills", json!({"regex": "/bills/[0-9]+"}), &["keys"]),
        route("slow", json!({"prefix": "/slow"}), &["limit"]),
        route("script", json!({"exact": "/users.js"}), &[]),
        route("feeds", json!({"regex": ".*[.]xml"}), &[]),
        (Kind::Route, "hidden", hidden),
        elsewhere,
    ];
    let expected = [
        ("/users.json", "401"),
        ("/users.", "401"),
        ("/users.json/", "401"),
        ("/Users.JSON", "401"),
        ("/users%2Ejson", "401"),
        ("/users.tar.gz", "401"),
        ("/users.xml", "401"),
        ("/groups.json", "401"),
        ("/shops/v1.2/cards.json", "401"),
        ("/bills/7.pdf", "401"),
        ("/debug.txt", "404"),
        ("/users.js", "200"),
        ("/users.d/a", "200"),
        ("/usersx.json", "200"),
        ("/shop.js", "200"),
        ("/shop.json", "401"),
        ("/shop.", "401"),
        ("/slow.js", "200"),
        ("/slow.js", "200"),
    ];
    assert_statuses(&start_with(&origin, &objects), &expected).await;
}

#[tokio::test]
async fn a_requirement_holds_for_a_suffix_unless_it_is_excepted() {
    let origin = Origin::with_body("").await;
    let keys = json!({"for": ["/users"], "except": ["/users.js"], "policies": ["keys"]});
    let limit = json!({"for": ["/slow"], "policies": ["limit"]});
    let objects = [
        (Kind::Requirement, "keys", keys),
        (Kind::Requirement, "limit", limit),
    ];
    let expected = [
        ("/users.json", "401"),
        ("/USERS.", "401"),
        ("/users.js", "200"),
        ("/slow.js", "200"),
        ("/slow.js", "200"),
    ];
    assert_statuses(&start_with(&origin, &objects), &expected).await;
}

#[tokio::test]
async fn the_target_gets_the_suffix_and_rules_see_the_path_without_it() {
    let origin = Origin::with_body("").await;
    let mut rewritten = route("users", json!({"prefix": "/api/users"}), &["local"]);
    rewritten.2["request"] = json!({"path": {"prefix": "/v2/users"}});
    let deny = json!({"type": "authorize", "deny": [{"when": "request.path == '/bills'"}]});
    let objects = [
        rewritten,
        (Kind::Policy, "rules", deny),
        route("bills", json!({"prefix": "/bills"}), &["rules"]),
    ];
    let gateway = start_with(&origin, &objects);
    assert_statuses(
        &gateway,
        &[("/bills.json", "403"), ("/api/users.json", "200")],
    )
    .await;
    assert!(origin.last().head.starts_with("GET /v2/users.json "));
}

#[tokio::test]
async fn a_suffix_stays_closed_beneath_a_fixed_response_and_by_a_condition() {
    let origin = Origin::with_body("").await;
    let answer = |name, matches: Value, status: u16| {
        (
            Kind::Route,
            name,
            json!({"match": [matches], "respond": {"status": status}}),
        )
    };
    let refusal = json!({"when": "request.method == 'GET'", "respond": {"status": 403}});
    let staff = json!({
        "match": [{"path": {"prefix": "/staff"}}],
        "upstreams": [refusal, {"upstream": "u"}],
    });
    let objects = [
        answer("closed", json!({"path": {"prefix": "/shop"}}), 503),
        route("users", json!({"prefix": "/users"}), &["keys"]),
        answer("mock", json!({"path": {"exact": "/users"}}), 200),
        (Kind::Route, "staff", staff),
    ];
    let expected = [
        ("/shop.json", "503"),
        ("/users.json", "400"),
        ("/staff.json", "403"),
        ("/STAFF", "403"),
    ];
    assert_statuses(&start_with(&origin, &objects), &expected).await;
}
