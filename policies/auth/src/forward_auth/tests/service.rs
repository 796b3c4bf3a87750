//! Tests of the requests that the policy sends to a made-up service.

use std::{cell::RefCell, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request};
use model::{Kind, Name};
use policy::{
    CompiledPolicy, Exchange, Reason,
    outbound::{Outbound, Outcome},
};
use serde_json::{Value, json};
use testkit::config;

use super::response;
use crate::{
    KIT,
    testing::{changed, decide, with_request_in},
};

const DENIED: Result<(), Reason> = Err(Reason::RuleDenied);

/// A service that decides by the method and the path. It keeps the headers of its requests.
#[derive(Default)]
struct Service(RefCell<Vec<HeaderMap>>);

impl Outbound for Service {
    fn send(&self, _: &Name, request: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>> {
        let headers = request.headers();
        self.0.borrow_mut().push(headers.clone());

        let uri = headers["x-forwarded-uri"].to_str().unwrap();
        let outcome = match uri {
            _ if headers["x-forwarded-method"] == "DELETE" => response(403, &[]),
            "/admin" | "/only;parameter" => response(403, &[]),
            "/broken" => Err(Reason::ConnectRefused),
            "/renew" => response(200, &[("set-cookie", "a=1")]),
            "/off" => response(200, &[("x-user", "off")]),
            _ => response(200, &[("x-user", "ann")]),
        };
        let delay = Duration::from_secs(if uri == "/slow" { 3 } else { 0 });
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            outcome
        })
    }
}

fn policy(more: &Value) -> Arc<CompiledPolicy> {
    let spec = json!({"type": "forward-auth", "upstream": "a", "take": ["x-user"]});
    KIT.policy(&changed(spec, more).to_string()).unwrap()
}

/// Returns the decision about a request, and the headers of each request to the service.
fn send_with(
    policy: &CompiledPolicy,
    head: &str,
    prepare: fn(&mut Exchange<'_>),
) -> (Result<(), Reason>, Vec<HeaderMap>) {
    let disabled = [(Kind::Consumer, "off", r#"{"disabled": true}"#)];
    let compiled = KIT.compiled_config().install(&config(&disabled)).unwrap();
    // Leaked, because exchanges borrow the service.
    let service: &'static Service = Box::leak(Box::<Service>::default());
    let decision = with_request_in(&compiled, head, |exchange| {
        exchange.outbound = service;
        prepare(exchange);
        decide(policy, exchange, || ())
    });
    (decision, service.0.take())
}

fn send(policy: &CompiledPolicy, head: &str) -> (Result<(), Reason>, Vec<HeaderMap>) {
    send_with(policy, head, |_| ())
}

#[test]
fn the_service_must_approve_each_reading_of_a_request() {
    let policy = policy(&json!({}));
    for (head, want) in [
        ("POST /a;b?_method=PUT", Ok(())),
        ("POST /a?_method=DELETE", DENIED),
        ("POST /a\nx-http-method-override: DELETE", DENIED),
        ("DELETE /a?_method=GET", DENIED),
        ("GET /admin;a", DENIED),
        ("GET /only;parameter", DENIED),
        ("GET /broken;a", Err(Reason::AuthUnavailable)),
        ("POST /a?_method=A,B,C,D", Err(Reason::Invalid)),
        ("POST /a;b?_method=A,B", Err(Reason::Invalid)),
        ("POST /a\nx-http-method-override: A B", Err(Reason::Invalid)),
    ] {
        assert_eq!(send(&policy, head).0, want, "{head}");
    }
}

#[test]
fn a_request_is_refused_after_the_timeout_or_in_a_loop() {
    let default = policy(&json!({}));
    assert_eq!(send(&default, "GET /slow").0, Err(Reason::AuthUnavailable));
    assert_eq!(
        send(&policy(&json!({"timeout": "4s"})), "GET /slow").0,
        Ok(())
    );

    let looping = format!("GET /{}", "\nvia: 1.1 phalanx".repeat(8));
    for policy in [default, policy(&json!({"send": ["cookie"]}))] {
        assert_eq!(send(&policy, &looping).0, Err(Reason::Loop));
    }
}

#[test]
fn only_plain_approvals_of_unambiguous_requests_are_cached() {
    let policy = policy(&json!({
        "send": ["x-key"],
        "client_headers": ["set-cookie"],
        "cache": {"by": ["x-key"], "ttl": "1h"},
    }));
    for (line, key, want, calls) in [
        ("GET /admin", "a", DENIED, 1),
        ("GET /renew", "a", Ok(()), 1),
        ("GET /a;b", "a", Ok(()), 2),
        ("GET /a", "a", Ok(()), 1),
        ("GET /b", "a", Ok(()), 0),
        ("GET /a?_method=DELETE", "a", DENIED, 2),
        ("GET /a", "b", Ok(()), 1),
    ] {
        let (decision, requests) = send(&policy, &format!("{line}\nx-key: {key}"));
        assert_eq!((decision, requests.len()), (want, calls), "{line} {key}");
    }
}

#[test]
fn an_approval_does_not_admit_a_disabled_consumer_even_from_the_cache() {
    let policy = policy(&json!({
        "consumer": "claims['x-user']",
        "send": ["x-key"],
        "cache": {"by": ["x-key"], "ttl": "1h"},
    }));
    for _ in 0..2 {
        assert_eq!(
            send(&policy, "GET /off\nx-key: a").0,
            Err(Reason::ConsumerDisabled)
        );
    }
}

#[test]
fn the_service_gets_no_forged_identity_and_no_headers_of_the_body() {
    let left_out = "connection upgrade te trailer content-type content-length content-encoding \
                    expect range if-match if-none-match if-modified-since if-unmodified-since \
                    if-range x-original-uri x-original-method x-original-host x-replaced-path \
                    x-user x_user";
    let names = || {
        left_out
            .split(' ')
            .chain(["authorization", "cookie", "x-other"])
    };
    let mut head = "GET /".to_owned();
    for name in names() {
        head.push_str(&format!("\n{name}: 1"));
    }

    let take = json!({"take": ["x-user", "authorization", "cookie"]});
    for (fields, want) in [
        (take, vec!["authorization", "cookie", "x-other"]),
        (json!({"send": ["cookie"]}), vec!["cookie"]),
    ] {
        let (_, requests) = send(&policy(&fields), &head);
        let sent: Vec<&str> = names()
            .filter(|name| requests[0].contains_key(*name))
            .collect();
        assert_eq!(sent, want);
    }
}

#[test]
fn a_client_can_not_describe_another_request_to_the_service() {
    let policy = policy(&json!({"service_headers": {"x-role": "guest"}}));
    let described = [
        ("x-forwarded-method", "PUT"),
        ("x-forwarded-uri", "/a?b"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-request-id", "id"),
        ("x-role", "guest"),
    ];
    let mut head = "PUT /a?b\nhost: a.example\nx_role: admin".to_owned();
    for (name, _) in described {
        head.push_str(&format!("\n{name}: forged"));
    }

    let (_, requests) = send(&policy, &head);
    for (name, value) in described {
        let values: Vec<_> = requests[0].get_all(name).iter().collect();
        assert_eq!(values, [value], "{name}");
    }
    assert_eq!(requests[0]["x-forwarded-host"], "a.example");
    assert!(!requests[0].contains_key("x_role"));

    let (_, requests) = send_with(&policy, &head, |exchange| {
        exchange.client = testkit::unreadable_client_address();
    });
    assert!(!requests[0].contains_key("x-forwarded-for"));
}

#[test]
fn a_public_client_does_not_get_the_address_of_an_unlisted_proxy() {
    let policy = policy(&json!({"service_headers": {"x-real-ip": "{request.address}"}}));
    let (_, public) = send_with(&policy, "GET /", |exchange| {
        exchange.client = testkit::behind_unlisted_proxy([203, 0, 113, 9]);
    });
    let (_, private) = send_with(&policy, "GET /", |exchange| {
        exchange.client = testkit::behind_unlisted_proxy([10, 0, 0, 7]);
    });
    for name in ["x-forwarded-for", "x-real-ip"] {
        assert_eq!(public[0][name], "0.0.0.0");
        assert_eq!(private[0][name], "10.0.0.5");
    }
}

#[test]
fn new_and_cached_approvals_replace_the_identity_headers_of_the_client() {
    let policy = policy(&json!({
        "take": ["x-user", "x-mail"],
        "headers": {"x-contact": "{claims['x-mail']}"},
        "send": ["x-key"],
        "cache": {"by": ["x-key"], "ttl": "1h"},
    }));
    let service: &'static Service = Box::leak(Box::<Service>::default());
    let head = "GET /\nx-key: a\nx-user: forged\nx-mail: forged\nx-contact: forged";
    for _ in 0..2 {
        with_request_in(&KIT.compiled_config(), head, |exchange| {
            exchange.outbound = service;
            assert_eq!(decide(&policy, exchange, || ()), Ok(()));
            let users: Vec<_> = exchange.headers.get_all("x-user").iter().collect();
            assert_eq!(users, ["ann"]);
            assert!(!exchange.headers.contains_key("x-mail"));
            assert!(!exchange.headers.contains_key("x-contact"));
        });
    }
    assert_eq!(service.0.borrow().len(), 1);
}
