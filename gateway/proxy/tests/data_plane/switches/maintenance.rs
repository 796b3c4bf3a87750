//! A host or a route in maintenance answers with 503, before anything counts the request.

use std::time::Duration;

use base::address_set::AddressSet;
use model::{
    Kind, Name,
    api::PolicyResult,
    switch::{Cause, MaintenanceScope, MaintenanceSubject, MaintenanceTerms, SwitchChange},
};
use serde_json::{Value, json};

use super::{
    CHALLENGE, Object, PEER, PROXY, begin, behind_proxy, forwarded_for, get, route, switch, try_as,
    upstream,
};
use crate::{
    observability::explain::explain,
    support::{Origin, TestGateway, header, holding::HoldingOrigin, start, tcp::to, wait_until},
};

const HTML: &str = "Accept: text/html,*/*;q=0.8\r\n";

fn of_host(host: &str) -> MaintenanceScope {
    MaintenanceScope {
        team: None,
        subject: MaintenanceSubject::Host(host.to_owned()),
    }
}

pub(super) fn of_route(route: &str) -> MaintenanceScope {
    MaintenanceScope {
        team: None,
        subject: MaintenanceSubject::Route(Name::new(route).unwrap()),
    }
}

fn except(networks: &[&str]) -> MaintenanceTerms {
    let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
    MaintenanceTerms {
        except: AddressSet::parse_valid(&networks),
        ..MaintenanceTerms::default()
    }
}

async fn close_with(gateway: &TestGateway, scope: MaintenanceScope, terms: MaintenanceTerms) {
    let change = SwitchChange::StartMaintenance {
        scope,
        terms,
        cause: Cause::default(),
    };
    switch(gateway, &change).await;
}

pub(super) async fn close(gateway: &TestGateway, scope: MaintenanceScope) {
    close_with(gateway, scope, MaintenanceTerms::default()).await;
}

async fn reopen(gateway: &TestGateway, scope: MaintenanceScope) {
    switch(gateway, &SwitchChange::StopMaintenance { scope }).await;
}

async fn status(gateway: &TestGateway, url: &str) -> u16 {
    get(gateway, PEER, url, "").await.status
}

/// Returns a route that answers with 200.
pub(super) fn responding(name: &'static str, policies: &[&str]) -> Object {
    let spec = json!({"respond": {"status": 200}, "policies": policies});
    route(name, spec)
}

#[tokio::test]
async fn a_maintenance_covers_its_host_or_its_route_until_it_stops() {
    let issuer = json!({"type": "token-issuer", "host": "a.example", "audience": ["shop"]});
    let objects = [
        (Kind::Policy, "x", issuer),
        responding("x", &[]),
        responding("y", &[]),
    ];
    let gateway = start(behind_proxy(), &objects);
    let endpoint = "a.example/.auth/x/token";

    close(&gateway, of_host("a.example")).await;
    for url in ["a.example/x", "A.Example.:80/y", "a.example/none", endpoint] {
        assert_eq!(status(&gateway, url).await, 503, "{url}");
    }
    assert_eq!(status(&gateway, "b.example/x").await, 200);
    assert_eq!(status(&gateway, "b.example/none").await, 404);
    assert_eq!(get(&gateway, PEER, CHALLENGE, "").await.body, "proof");

    reopen(&gateway, of_host("a.example")).await;
    close(&gateway, of_route("x")).await;
    assert_eq!(status(&gateway, "b.example/x").await, 503);
    assert_eq!(status(&gateway, "a.example/y").await, 200);
    // The policy only has the same name as the route.
    let response = get(&gateway, PEER, endpoint, "").await;
    assert!(!response.body.contains("maintenance"), "{response:?}");
}

#[tokio::test]
async fn the_maintenance_of_a_team_covers_only_its_routes() {
    let of_team = json!({
        "hosts": ["a.example"],
        "match": [{"path": {"prefix": "/pay"}}],
        "respond": {"status": 200},
    });
    let objects = [
        (Kind::Team, "pay", json!({"owns": ["a.example/pay"]})),
        (Kind::Route, "pay.cards", of_team),
        responding("x", &[]),
    ];
    let gateway = start(behind_proxy(), &objects);
    let scope = MaintenanceScope {
        team: Name::new("pay").ok(),
        ..of_host("a.example")
    };
    close(&gateway, scope).await;

    assert_eq!(status(&gateway, "a.example/pay").await, 503);
    assert_eq!(status(&gateway, "a.example/x").await, 200);
    assert_eq!(status(&gateway, "a.example/none").await, 404);
}

#[tokio::test]
async fn only_a_known_address_is_exempt() {
    let gateway = start(behind_proxy(), &[responding("x", &[])]);
    close_with(&gateway, of_host("a"), except(&["192.0.2.0/24"])).await;
    close_with(&gateway, of_host("b"), except(&["127.0.0.0/8"])).await;

    for (from, url, lines, expected) in [
        (PROXY, "a/x", forwarded_for("192.0.2.7"), 200),
        (PROXY, "a/x", forwarded_for("192.0.2.7, 203.0.113.7"), 503),
        (PEER, "a/x", forwarded_for("192.0.2.7"), 503),
        (PEER, "b/x", String::new(), 200),
        // The clients of a proxy don't get the rights of its address.
        (PEER, "b/x", forwarded_for("203.0.113.7"), 503),
        (PROXY, "b/x", forwarded_for("unknown"), 503),
    ] {
        let response = get(&gateway, from, url, &lines).await;
        assert_eq!(response.status, expected, "{from} {url} {lines}");
    }
}

#[tokio::test]
async fn each_client_gets_the_refusal_in_its_format() {
    let pages = json!({"type": "error-pages", "pages": {"5xx": {"html": "<h1>Oops</h1>"}}});
    let objects = [
        (Kind::Policy, "pages", pages),
        responding("x", &[]),
        responding("paged", &["pages"]),
    ];
    let gateway = start(behind_proxy(), &objects);
    let terms = MaintenanceTerms {
        page: Some("<h1>Sorry</h1>".into()),
        retry_after: Duration::from_secs(600),
        ..MaintenanceTerms::default()
    };
    close(&gateway, of_host("a")).await;
    close_with(&gateway, of_host("b"), terms).await;

    let problem = r#""code":"maintenance""#;
    for (url, lines, content_type, text, retry_after) in [
        ("a/x", HTML, "text/html", "<h1>Down for", "60"),
        ("a/paged", HTML, "text/html", "<h1>Oops", "60"),
        ("b/x", HTML, "text/html", "<h1>Sorry", "600"),
        ("b/paged", HTML, "text/html", "<h1>Sorry", "600"),
        ("b/x", "Accept: */*\r\n", "problem+json", problem, "600"),
    ] {
        let response = get(&gateway, PEER, url, lines).await;
        let value = |name: &str| header(&response.head, name).unwrap_or_default();
        assert_eq!(response.status, 503);
        assert!(response.body.contains(text), "{url}: {response:?}");
        assert!(value("content-type").contains(content_type), "{url}");
        assert_eq!(value("retry-after"), retry_after);
        assert_eq!(value("cache-control"), "no-store");
    }

    let lines = "Content-Type: application/grpc\r\nContent-Length: 0\r\n";
    let mut call = begin(&gateway, PEER, "POST", "b/x", lines).await;
    assert_eq!(header(&call.head().await, "grpc-status"), Some("14"));
}

#[tokio::test]
async fn no_policy_authenticates_or_counts_a_refused_request() {
    let limit = |kind: &str, by: &str, per: &str| -> Value {
        json!({"type": kind, "by": by, "limit": {"requests": 1, "per": per}})
    };
    let objects = [
        (Kind::Policy, "early", limit("rate-limit", "address", "1d")),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "quota", limit("quota", "all", "month")),
        responding("x", &["early", "keys"]),
        responding("y", &["quota"]),
    ];
    let gateway = start(behind_proxy(), &objects);

    close(&gateway, of_host("a")).await;
    for url in ["a/x", "a/x", "a/y", "a/y"] {
        assert_eq!(status(&gateway, url).await, 503, "{url}");
    }
    for (policy, counts) in gateway.inner.policy_counts(None) {
        assert_eq!(counts.admitted + counts.refused, 0, "{policy}");
    }

    reopen(&gateway, of_host("a")).await;
    assert_eq!(status(&gateway, "a/x").await, 401);
}

#[tokio::test]
async fn the_cache_does_not_replace_the_refusal() {
    let origin = Origin::with_body("hello").await;
    let cache = json!({"type": "cache", "ttl": "1h", "stale": {"if_error": "1h"}});
    let objects = [
        upstream(origin.address),
        (Kind::Policy, "pages", cache),
        route("x", json!({"upstream": "u", "policies": ["pages"]})),
    ];
    let gateway = start(behind_proxy(), &objects);
    assert_eq!(status(&gateway, "a/x").await, 200);

    close(&gateway, of_route("x")).await;
    assert_eq!(status(&gateway, "a/x").await, 503);
    reopen(&gateway, of_route("x")).await;
    assert_eq!(status(&gateway, "a/x").await, 200);
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_client_that_an_ip_policy_refuses_does_not_learn_of_the_maintenance() {
    let objects = [
        (Kind::Policy, "ip", json!({"type": "ip", "deny": [PEER]})),
        responding("x", &["ip"]),
    ];
    let gateway = start(behind_proxy(), &objects);
    close(&gateway, of_route("x")).await;

    assert_eq!(status(&gateway, "a/x").await, 403);
    assert_eq!(get(&gateway, PROXY, "a/x", "").await.status, 503);
}

#[tokio::test]
async fn the_scripts_of_an_allowed_origin_can_read_the_refusal() {
    let cors = json!({"type": "cors", "origins": ["https://shop.example"]});
    let objects = [(Kind::Policy, "cors", cors), responding("x", &["cors"])];
    let gateway = start(behind_proxy(), &objects);
    close(&gateway, of_route("x")).await;

    let origin = "Origin: https://shop.example\r\n";
    let lines = format!("{origin}Access-Control-Request-Method: PUT\r\n");
    let mut preflight = begin(&gateway, PEER, "OPTIONS", "a/x", &lines).await;
    assert_eq!(preflight.response().await.status / 100, 2);

    let response = get(&gateway, PEER, "a/x", origin).await;
    let allowed = header(&response.head, "access-control-allow-origin");
    assert_eq!(response.status, 503);
    assert_eq!(allowed, Some("https://shop.example"));
}

#[tokio::test]
async fn a_closed_route_sends_no_steps_or_copies_but_other_routes_still_reach_its_upstream() {
    let one = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 1\r\n\r\n1";
    let origin = Origin::with_response(move |_| one.to_owned()).await;
    let composed = json!({"compose": {"steps": {"a": {"upstream": "u"}}}});
    let main = Origin::with_body("").await;
    let mirrored = json!({"upstream": "main", "mirror": [{"upstream": "u"}]});
    let objects = [
        upstream(origin.address),
        (Kind::Upstream, "main", to(&[main.address])),
        route("x", json!({"upstream": "u"})),
        route("composed", composed),
        route("mirrored", mirrored),
    ];
    let gateway = start(behind_proxy(), &objects);
    close(&gateway, of_route("x")).await;
    close(&gateway, of_host("b")).await;

    for url in ["b/composed", "b/mirrored"] {
        assert_eq!(status(&gateway, url).await, 503, "{url}");
    }
    assert_eq!(origin.count(), 0);
    for url in ["a/composed", "a/mirrored"] {
        assert_eq!(status(&gateway, url).await, 200, "{url}");
    }
    wait_until(|| origin.count() == 2).await;
}

#[tokio::test]
async fn a_request_that_is_under_way_gets_its_response() {
    let origin = HoldingOrigin::start().await;
    let objects = [
        (Kind::Upstream, "u", origin.upstream()),
        route("held", json!({"upstream": "u"})),
    ];
    let gateway = start(behind_proxy(), &objects);
    let mut client = begin(&gateway, PEER, "GET", "a/held", "").await;
    wait_until(|| origin.held() == 1).await;

    close(&gateway, of_route("held")).await;
    origin.release();
    assert_eq!(client.response().await.body, "hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_and_a_trial_show_a_maintenance() {
    let origin = Origin::with_body("hello").await;
    let ip = json!({"type": "ip", "deny": ["203.0.113.9"]});
    let limit = json!({"type": "rate-limit", "by": "all", "limit": {"requests": 9, "per": "1m"}});
    let objects = [
        upstream(origin.address),
        (Kind::Policy, "ip", ip),
        (Kind::Policy, "limit", limit),
        route("x", json!({"upstream": "u", "policies": ["ip", "limit"]})),
    ];
    let gateway = start(behind_proxy(), &objects);
    close_with(&gateway, of_host("a"), except(&["192.0.2.7"])).await;

    let closed = explain(&gateway, &[]).await;
    assert_eq!(closed.reason.as_deref(), Some("maintenance"));
    assert_eq!(closed.refused.unwrap(), "the host a is in maintenance");
    assert_eq!(closed.policies[0].result, PolicyResult::Passes);
    assert_eq!(closed.policies[1].result, PolicyResult::NotReached);
    for client in ["192.0.2.7", "203.0.113.9"] {
        let explanation = explain(&gateway, &[("x-forwarded-for", client)]).await;
        assert_eq!(explanation.refused, None, "{client}");
    }

    let trial = try_as(&gateway, "203.0.113.7").await;
    assert_eq!(trial.reason.as_deref(), Some("maintenance"));

    // The relay of a trial has a route with the name of the upstream.
    close(&gateway, of_route("u")).await;
    let trial = try_as(&gateway, "192.0.2.7").await;
    assert_eq!(trial.response.status, Some(200));
}
