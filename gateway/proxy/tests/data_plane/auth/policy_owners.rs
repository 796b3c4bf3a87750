//! Policies keep the consumers and the cached pages of different owners apart.

use std::sync::Arc;

use model::{Config, Kind, config::Secrets};
use serde_json::{Value, json};

use crate::{
    auth::{
        any_of::{Issuer, PEPPER, issued_key, key_of},
        jwt::new_key,
    },
    support::{Origin, TestGateway, header, settings, start_config, with},
};

/// Starts a gateway with two teams. The keys 1 to 3 belong to the platform, `pay` and `web`.
fn start_teams(origin: &Origin, more: &[(Kind, &str, Value)]) -> TestGateway {
    let uses = json!({"upstreams": ["u"], "policies": ["shared"]});
    let team = |share: &str| json!({"owns": [share], "uses": uses});
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let mut objects = vec![
        (Kind::Team, "pay", team("a.example/pay")),
        (Kind::Team, "web", team("a.example/web")),
        (Kind::Upstream, "u", upstream),
        (Kind::Consumer, "acme", json!({})),
        (Kind::Consumer, "pay.acme", json!({})),
        (Kind::Consumer, "web.acme", json!({})),
        (Kind::Key, "k1", key_of("acme", &issued_key(1))),
        (Kind::Key, "k2", key_of("pay.acme", &issued_key(2))),
        (Kind::Key, "k3", key_of("web.acme", &issued_key(3))),
        (Kind::Policy, "pay.keys", json!({"type": "api-key"})),
    ];
    objects.extend_from_slice(more);

    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));
    start_config(settings(), config)
}

/// Returns a route whose path follows from its name: `pay.a` takes `/pay/a`.
fn route<'n>(name: &'n str, policies: &[&str]) -> (Kind, &'n str, Value) {
    let path = format!("/{}", name.replace('.', "/"));
    let spec = json!({
        "hosts": ["a.example"], "match": [{"path": {"prefix": path}}],
        "policies": policies, "upstream": "u",
    });
    (Kind::Route, name, spec)
}

/// Sends a request with one more header line, and returns the status.
async fn send(gateway: &TestGateway, request: &str, line: &str) -> u16 {
    let head = format!("{request} HTTP/1.1\r\nHost: a.example\r\n{line}\r\n\r\n");
    let mut client = gateway.client().await;
    client.write(head).await;
    client.response().await.status
}

fn key_line(seed: u8) -> String {
    format!("X-Api-Key: {}", issued_key(seed))
}

#[tokio::test]
async fn a_policy_accepts_only_the_keys_of_its_owner() {
    let origin = Origin::with_body("hello").await;
    let objects = [
        (Kind::Policy, "shared", json!({"type": "api-key"})),
        route("pay.own", &["pay.keys"]),
        route("pay.shared", &["shared"]),
    ];
    let gateway = start_teams(&origin, &objects);
    for (request, valid_seed) in [("GET /pay/shared", 1), ("GET /pay/own", 2)] {
        for seed in 1..=3 {
            let expected = if seed == valid_seed { 200 } else { 401 };
            let status = send(&gateway, request, &key_line(seed)).await;
            assert_eq!(status, expected, "{request} with key {seed}");
        }
    }
}

#[tokio::test]
async fn a_token_does_not_identify_the_consumer_of_a_team() {
    let origin = Origin::with_body("hello").await;
    let issuer = Issuer("https://staff", new_key());
    let tokens = issuer.policy(&json!({"consumer": "claims.sub"}));
    let objects = [
        (Kind::Policy, "shared", tokens),
        route("pay.a", &["shared"]),
    ];
    let gateway = start_teams(&origin, &objects);
    for (subject, is_accepted) in [("acme", true), ("pay.acme", false)] {
        let line = format!("Authorization: Bearer {}", issuer.token(subject));
        let status = send(&gateway, "GET /pay/a", &line).await;
        assert_eq!(status == 200, is_accepted, "{subject}");
    }
}

#[tokio::test]
async fn the_consumer_of_a_team_satisfies_no_rule_of_the_platform() {
    let origin = Origin::with_body("hello").await;
    let by_name = json!({"when": "caller.consumer.endsWith('acme')"});
    let shared = json!({"type": "authorize", "allow": [{"methods": ["GET"]}, by_name]});
    let own = json!({"type": "authorize", "allow": [by_name]});
    let objects = [
        (Kind::Policy, "shared", shared),
        (Kind::Policy, "pay.may", own),
        route("pay.a", &["pay.keys", "shared", "pay.may"]),
    ];
    let gateway = start_teams(&origin, &objects);
    assert_eq!(send(&gateway, "DELETE /pay/a", &key_line(2)).await, 403);

    // Later policies and the target still get the consumer.
    assert_eq!(send(&gateway, "GET /pay/a", &key_line(2)).await, 200);
    assert_eq!(header(&origin.last().head, "x-consumer"), Some("pay.acme"));
}

/// Returns a consumer with the label `customer`.
fn customer<'n>(name: &'n str, number: &str) -> (Kind, &'n str, Value) {
    (
        Kind::Consumer,
        name,
        json!({"labels": {"customer": number}}),
    )
}

/// Returns the changes of a request that put the label `customer` into this header.
fn send_customer(name: &str) -> Value {
    json!({"headers": {"set": {name: "{caller.labels.?customer.orValue('none')}"}}})
}

#[tokio::test]
async fn a_header_gets_the_text_of_a_label_and_nothing_without_a_consumer() {
    let origin = Origin::with_body("hello").await;
    let mut objects = vec![route("pay.a", &["pay.keys"]), route("pay.open", &[])];
    objects[0].2["request"] = send_customer("x-customer");
    objects[1].2["request"] = json!({"headers": {"set": {"x-count": "{size(caller.labels)}"}}});
    let gateway = start_teams(&origin, &objects);

    for text in ["0047", "1e3", "null", "{1 + 1}", r#"["a","b"]"#, "Zoë"] {
        gateway.put(&[customer("pay.acme", text)]).await;
        assert_eq!(send(&gateway, "GET /pay/a", &key_line(2)).await, 200);
        assert_eq!(header(&origin.last().head, "x-customer"), Some(text));
    }
    assert_eq!(send(&gateway, "GET /pay/open", "Accept: */*").await, 200);
    assert_eq!(header(&origin.last().head, "x-count"), Some("0"));
}

#[tokio::test]
async fn an_expression_reads_only_the_labels_of_its_owners_consumers() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
            .to_owned()
    })
    .await;
    let tag = |name: &str| json!({"type": "transform", "request": send_customer(name)});
    let objects = [
        customer("acme", "1"),
        customer("pay.acme", "2"),
        (Kind::Policy, "shared", json!({"type": "api-key"})),
        (Kind::Policy, "tag", tag("x-platform")),
        (Kind::Policy, "pay.tag", tag("x-team")),
    ];
    let gateway = start_teams(&origin, &objects);

    for (keys, seed, for_platform, for_team) in
        [("shared", 1, "1", "none"), ("pay.keys", 2, "none", "2")]
    {
        // The last policy belongs to the platform, and the route to the team.
        let policies = [keys, "pay.tag", "tag"];
        let mut plain = route("pay.plain", &policies);
        plain.2["request"] = send_customer("x-route");

        let mut chosen = route("pay.chosen", &policies);
        chosen.2.as_object_mut().unwrap().remove("upstream");
        chosen.2["upstreams"] = json!([{"upstream": "u", "when": "has(caller.labels.customer)"}]);

        let mut composed = route("pay.composed", &policies);
        composed.2.as_object_mut().unwrap().remove("upstream");
        let path = "/{caller.labels.?customer.orValue('none')}";
        composed.2["compose"] = json!({"steps": {"a": {"upstream": "u", "path": path}}});
        gateway.put(&[plain, chosen, composed]).await;

        let key = key_line(seed);
        assert_eq!(send(&gateway, "GET /pay/plain", &key).await, 200);
        let head = origin.last().head;
        assert_eq!(
            ["x-platform", "x-team", "x-route"].map(|name| header(&head, name)),
            [for_platform, for_team, for_team].map(Some)
        );

        let is_chosen = send(&gateway, "GET /pay/chosen", &key).await == 200;
        assert_eq!(is_chosen, for_team != "none", "{keys}");

        assert_eq!(send(&gateway, "GET /pay/composed", &key).await, 200);
        let head = origin.last().head;
        assert!(head.starts_with(&format!("GET /{for_team} ")), "{head}");
    }
}

#[tokio::test]
async fn a_cached_page_that_depends_on_labels_is_personal_and_ends_with_them() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: public, max-age=600\r\nContent-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let mut objects = vec![
        route("pay.own", &["pay.keys", "own"]),
        route("pay.all", &["pay.keys", "shared"]),
        customer("pay.acme", "1"),
        (
            Kind::Policy,
            "own",
            json!({"type": "cache", "by": "consumer"}),
        ),
        (Kind::Policy, "shared", json!({"type": "cache"})),
    ];
    objects[0].2["request"] = send_customer("x-customer");
    objects[1].2["request"] = send_customer("x-customer");
    let gateway = start_teams(&origin, &objects);

    for (number, request, forwarded_count) in [
        ("1", "GET /pay/all", 1),
        ("1", "GET /pay/all", 2),
        ("1", "GET /pay/own", 3),
        ("1", "GET /pay/own", 3),
        ("2", "GET /pay/own", 4),
    ] {
        gateway.put(&[customer("pay.acme", number)]).await;
        assert_eq!(send(&gateway, request, &key_line(2)).await, 200);
        assert_eq!(origin.count(), forwarded_count, "{request} with {number}");
    }
}

#[tokio::test]
async fn a_write_invalidates_only_the_pages_of_its_team() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nLocation: /web/a\r\n\
         Content-Location: /pay/a\r\nContent-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let objects = [
        (Kind::Policy, "shared", json!({"type": "cache"})),
        route("pay.a", &["shared"]),
        route("web.a", &["shared"]),
    ];
    let gateway = start_teams(&origin, &objects);
    for (request, forwarded_count) in [
        ("GET /pay/a", 1),
        ("GET /web/a", 2),
        ("DELETE /pay/a/7", 3),
        ("GET /web/a", 3),
        ("GET /pay/a", 4),
    ] {
        assert_eq!(send(&gateway, request, "Accept: */*").await, 200);
        assert_eq!(origin.count(), forwarded_count, "{request}");
    }
}
