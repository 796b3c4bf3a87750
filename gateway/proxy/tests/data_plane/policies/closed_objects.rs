//! A stored object that can't be parsed or compiled closes only the routes that use it.

use gateway_proxy::trial;
use model::{Config, Kind, Name, api::TrialRequest};
use serde_json::{Value, json};

use crate::{
    observability::{explain::explain, sinks::Syslog},
    support::{
        Origin, TestGateway, header, settings, start, start_config, status, wait_until, with,
        with_any,
    },
};

/// Returns the route `orders`, which uses a policy and an upstream, and a route for all other
/// requests.
fn working(origin: &Origin) -> Vec<(Kind, &'static str, Value)> {
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    vec![
        (Kind::Upstream, "orders", upstream.clone()),
        (Kind::Upstream, "rest", upstream),
        (
            Kind::Policy,
            "staff",
            json!({"type": "ip", "allow": ["127.0.0.1"]}),
        ),
        (Kind::Route, "orders", orders(&json!({}))),
        (Kind::Route, "rest", json!({"upstream": "rest"})),
    ]
}

/// Returns the route `orders` with these further fields.
fn orders(fields: &Value) -> Value {
    let mut route = json!({
        "match": [{"path": {"prefix": "/orders"}}],
        "policies": ["staff"],
        "upstream": "orders",
    });
    for (field, value) in fields.as_object().unwrap() {
        route[field] = value.clone();
    }
    route
}

/// Objects that close the route `orders`. Each can't be parsed, or can't be compiled.
fn closing_objects() -> Vec<(Kind, &'static str, Value)> {
    let unknown_ca = json!({"targets": [{"address": "a:1"}], "tls": {"ca": "no PEM"}});
    let bad_header = json!({"request": {"headers": {"set": {"a b": "1"}}}});
    vec![
        (Kind::Policy, "staff", json!({"type": "gone"})),
        (Kind::Policy, "staff", json!({"type": "ip", "allow": 7})),
        (Kind::Policy, "staff", json!({"type": 7})),
        (Kind::Upstream, "orders", json!({"targets": 7})),
        (Kind::Upstream, "orders", unknown_ca),
        (Kind::Route, "orders", orders(&json!({"timeout": [7]}))),
        (Kind::Route, "orders", orders(&bad_header)),
    ]
}

async fn put_any(gateway: &TestGateway, objects: &[(Kind, &str, Value)]) {
    let config = with_any(&gateway.config.borrow(), objects);
    gateway.install(config).await;
}

async fn get(gateway: &TestGateway, path: &str, headers: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n");
    status(&gateway.send(request).await).to_owned()
}

async fn statuses(gateway: &TestGateway) -> [String; 2] {
    [
        get(gateway, "/orders/1", "").await,
        get(gateway, "/", "").await,
    ]
}

fn closed(gateway: &TestGateway) -> Vec<(Kind, Name)> {
    let compiled = gateway.inner.compiled_config();
    compiled.closed_objects().into_keys().collect()
}

#[tokio::test]
async fn an_object_closes_its_routes_at_a_start_and_later_until_it_is_corrected() {
    let origin = Origin::with_body("").await;
    let objects = working(&origin);
    for (kind, name, doc) in closing_objects() {
        let broken = [(kind, name, doc.clone())];
        let config = with_any(&with(&Config::default(), &objects), &broken);
        let gateway = start_config(settings(), config);
        for _ in 0..2 {
            put_any(&gateway, &broken).await;
            assert_eq!(statuses(&gateway).await, ["503", "200"], "{doc}");
            assert!(closed(&gateway).contains(&(kind, Name::new(name).unwrap())));

            gateway.put(&objects).await;
            assert_eq!(statuses(&gateway).await, ["200", "200"], "{doc}");
            assert_eq!(closed(&gateway), []);
        }
    }
}

#[tokio::test]
async fn no_other_spelling_of_a_closed_path_reaches_the_target() {
    let origin = Origin::with_body("").await;
    for broken in closing_objects() {
        // An upstream protects nothing.
        if broken.0 == Kind::Upstream {
            continue;
        }
        let config = with(&Config::default(), &working(&origin));
        let gateway = start_config(settings(), with_any(&config, std::slice::from_ref(&broken)));
        for path in ["/ORDERS/1", "/orders;a/1", "//orders/1", "/a/../orders/1"] {
            get(&gateway, path, "").await;
            assert_eq!(origin.count(), 0, "{path} with {}", broken.2);
        }
    }
}

#[tokio::test]
async fn an_object_that_no_route_uses_closes_nothing_and_later_changes_are_installed() {
    let origin = Origin::with_body("").await;
    let unused = [
        (Kind::Upstream, "unused", json!({"targets": 7})),
        (Kind::Policy, "unused", json!({"type": "ip", "allow": 7})),
        (
            Kind::Policy,
            "issuer",
            json!({"type": "token-issuer", "host": "a b", "audience": ["a"]}),
        ),
        (Kind::Sink, "unused", json!({"type": 7})),
    ];
    let config = with_any(&with(&Config::default(), &working(&origin)), &unused);
    let gateway = start_config(settings(), config);
    assert_eq!(statuses(&gateway).await, ["200", "200"]);
    assert_eq!(closed(&gateway).len(), unused.len());

    let nobody = json!({"type": "ip", "allow": ["10.0.0.1"]});
    put_any(&gateway, &[(Kind::Policy, "staff", nobody)]).await;
    assert_eq!(statuses(&gateway).await, ["403", "200"]);
}

#[tokio::test]
async fn a_client_can_t_send_a_header_that_a_closed_policy_would_set() {
    let origin = Origin::with_body("").await;
    let setter = json!({"type": "gone", "header": "x-auth-key"});
    let gateway = start_config(settings(), with(&Config::default(), &working(&origin)));
    let is_forwarded = async || {
        assert_eq!(get(&gateway, "/", "x-auth-key: 1\r\n").await, "200");
        header(&origin.last().head, "x-auth-key").is_some()
    };
    assert!(is_forwarded().await);
    gateway.put(&[(Kind::Policy, "staff", setter)]).await;
    assert!(!is_forwarded().await);
}

#[tokio::test]
async fn a_sink_does_not_get_the_credential_of_a_closed_policy() {
    let server = Syslog::start().await;
    let target = json!({"targets": [{"address": server.address.to_string()}]});
    let sink =
        json!({"type": "syslog", "upstream": "u", "logs": {"headers": ["x-partner", "x-b"]}});
    let keys = json!({"type": "api-key", "in": {"header": "X-Partner"}, "gone": 7});
    let route = json!({"policies": ["keys"], "respond": {"status": 200}});
    let objects = [
        (Kind::Upstream, "u", target),
        (Kind::Sink, "s", sink),
        (Kind::Policy, "keys", keys),
        (Kind::Route, "r", route),
    ];
    let gateway = start(settings(), &objects);

    let headers = "x-partner: SECRET\r\nx-b: PLAIN\r\n";
    assert_eq!(get(&gateway, "/", headers).await, "503");
    wait_until(|| !server.messages().is_empty()).await;
    let line = server.messages()[0].to_string();
    assert!(line.contains("PLAIN") && !line.contains("SECRET"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_and_a_trial_show_what_clients_get() {
    let policy = (Kind::Policy, "gone", json!({"type": "gone"}));
    for (policies, status) in [(json!([]), 200), (json!(["gone"]), 503)] {
        let route = json!({"policies": policies, "respond": {"status": 200}});
        let gateway = start(settings(), &[policy.clone(), (Kind::Route, "r", route)]);

        let explanation = explain(&gateway, &[]).await;
        let refusal = explanation.policies.first().and_then(|own| own.status);
        assert_eq!(refusal.unwrap_or(200), status);

        let request = TrialRequest {
            method: "GET".to_owned(),
            url: "http://a/".to_owned(),
            ..TrialRequest::default()
        };
        let config = Config::clone(&gateway.config.borrow());
        let trial = trial::run(settings(), policies_standard::standard(), config, &request).await;
        assert_eq!(trial.unwrap().response.status, Some(status));
    }
}

#[tokio::test]
async fn an_object_whose_requests_are_not_known_keeps_the_previous_config() {
    let origin = Origin::with_body("").await;
    let config = with(&Config::default(), &working(&origin));
    for (kind, doc) in [
        (Kind::Route, json!({"match": 7})),
        (Kind::Requirement, json!({"policies": 7})),
    ] {
        let gateway = start_config(settings(), config.clone());
        let next = with_any(&config, &[(kind, "broken", doc)]);
        gateway.config.send_replace(next.into());

        let installed = gateway.inner.installed();
        wait_until(|| installed.borrow().error.is_some()).await;
        let installed = installed.borrow().clone();
        assert_eq!(installed.revision, config.revision);
        assert_eq!(
            installed.violations[0].path,
            format!("{}.broken", kind.plural())
        );
    }
}
