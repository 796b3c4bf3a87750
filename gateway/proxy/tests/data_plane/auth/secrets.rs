//! Stored secrets in requests to targets: who gets them, and who does not.

use gateway_proxy::trial;
use model::{Kind, api::TrialRequest};
use serde_json::{Value, json};

use crate::support::{Origin, TestGateway, header, ok, settings, start, status, wait_until};

fn upstream(origin: &Origin) -> Value {
    json!({"targets": [{"address": origin.address.to_string()}]})
}

fn upstream_with_secret(origin: &Origin) -> Value {
    let mut spec = upstream(origin);
    spec["headers"] = json!({"x-key": {"secret": "s", "prefix": "Key "}, "x-team": "blue"});
    spec
}

/// Starts a gateway with the secret `s`, and with the policy `add`, which sends it.
fn start_with(upstream: Value, route: Value, more: &[(Kind, &str, Value)]) -> TestGateway {
    let request = json!({
        "headers": {"set": {"x-b": {"secret": "s"}}},
        "query": {"set": {"b": {"secret": "s"}}},
    });
    let mut objects = vec![
        (Kind::Secret, "s", json!({"value": "hush/1"})),
        (
            Kind::Policy,
            "add",
            json!({"type": "transform", "request": request}),
        ),
        (Kind::Upstream, "u", upstream),
        (Kind::Route, "r", route),
    ];
    objects.extend_from_slice(more);
    start(settings(), &objects)
}

/// Returns routes that send the secret in a header and in the query, each with the name of the
/// parameter.
fn routes_with_secrets() -> [(Value, &'static str); 4] {
    let headers = json!({"x-a": {"secret": "s"}});
    let query = json!({"a": {"secret": "s"}});
    let request = json!({"headers": {"set": headers}, "query": {"set": query}});
    [
        (json!({"upstream": "u", "request": request}), "a"),
        (
            json!({"upstreams": [{"upstream": "u", "request": request}]}),
            "a",
        ),
        (json!({"upstream": "u", "policies": ["add"]}), "b"),
        (
            json!({
                "compose": {
                    "steps": {"one": {"upstream": "u", "headers": headers, "query": query}},
                },
            }),
            "a",
        ),
    ]
}

async fn send(gateway: &TestGateway, line: &str, headers: &str) -> String {
    gateway
        .send(format!(
            "{line} HTTP/1.1\r\nHost: a\r\n{headers}Connection: close\r\n\r\n"
        ))
        .await
}

#[tokio::test]
async fn the_headers_of_an_upstream_replace_all_others_in_each_attempt_and_follow_the_secret() {
    let failing =
        Origin::with_response(|_| "HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n".to_owned()).await;
    let origin = Origin::with_body("hello").await;
    let mut spec = upstream_with_secret(&origin);
    spec["targets"] =
        json!([{"address": failing.address.to_string()}, {"address": origin.address.to_string()}]);
    spec["retry"] = json!({"on": ["gateway_error"]});

    let request = json!({"host": "other.example", "headers": {"add": {"x-key": "forged"}}});
    // Without a second upstream, the changes would be refused.
    let route = json!({
        "upstreams": [{"upstream": "u"}, {"upstream": "v", "weight": 0}],
        "request": request,
    });
    let gateway = start_with(spec, route, &[(Kind::Upstream, "v", upstream(&origin))]);
    for _ in 0..2 {
        assert_eq!(
            status(&send(&gateway, "GET /", "X-Key: forged\r\nX-Team: forged\r\n").await),
            "200"
        );
    }
    for target in [&failing, &origin] {
        let head = target.last().head;
        assert_eq!(
            (header(&head, "x-key"), header(&head, "x-team")),
            (Some("Key hush/1"), Some("blue"))
        );
        assert_eq!(
            header(&head, "host"),
            Some(target.address.to_string().as_str())
        );
        assert!(!head.contains("forged"), "{head}");
    }

    gateway
        .put(&[(Kind::Secret, "s", json!({"value": "new"}))])
        .await;
    send(&gateway, "GET /", "").await;
    assert_eq!(header(&origin.last().head, "x-key"), Some("Key new"));
}

#[tokio::test]
async fn health_checks_have_the_headers_of_their_upstream() {
    let origin = Origin::with_body("hello").await;
    let mut spec = upstream_with_secret(&origin);
    spec["headers"]["host"] = json!("inner.example");
    spec["health"] = json!({"active": {"http": {}, "interval": "100ms", "timeout": "100ms"}});
    let _gateway = start_with(spec, json!({"upstream": "u"}), &[]);
    wait_until(|| origin.count() > 0).await;
    let head = origin.last().head;
    assert_eq!(
        (header(&head, "x-key"), header(&head, "host")),
        (Some("Key hush/1"), Some("inner.example"))
    );
}

#[tokio::test]
async fn routes_splits_policies_and_steps_send_the_current_value_of_a_secret() {
    let origin = Origin::with_body("{}").await;
    for (route, name) in routes_with_secrets() {
        let gateway = start_with(upstream(&origin), route, &[]);
        for (value, encoded) in [("hush/1", "hush%2F1"), ("new", "new")] {
            gateway
                .put(&[(Kind::Secret, "s", json!({"value": value}))])
                .await;
            send(
                &gateway,
                &format!("GET /?{name}=forged"),
                &format!("X-{name}: forged\r\n"),
            )
            .await;

            let head = origin.last().head;
            assert!(
                head.starts_with(&format!("GET /?{name}={encoded} ")),
                "{head}"
            );
            assert_eq!(header(&head, &format!("x-{name}")), Some(value));
        }
    }
}

/// A template that reads all places in which the tests put a secret, and the harmless parameter
/// `c`.
const READ_ALL: &str = "{request.query_string} {request.query[?'b'].orValue('-')} \
                        {request.headers[?'x-b'].orValue('-')} \
                        {request.headers[?'X-B'].orValue('-')} \
                        {request.cookies[?'k'].orValue('-')}";

#[tokio::test]
async fn no_expression_reads_a_secret_that_was_added_to_the_request() {
    let origin = Origin::with_body("{}").await;
    let set = json!({"headers": {"set": {"x-read": READ_ALL}}});
    let cookie = json!({"headers": {"set": {"cookie": {"secret": "s", "prefix": "k="}}}});
    let more = [
        (
            Kind::Policy,
            "cookie",
            json!({"type": "transform", "request": cookie}),
        ),
        (
            Kind::Policy,
            "copy",
            json!({"type": "transform", "request": set}),
        ),
        (
            Kind::Policy,
            "show",
            json!({"type": "transform", "response": set}),
        ),
    ];
    let compose = |mut step: Value, shown: &str| {
        step["upstream"] = json!("u");
        step["query"]["c"] = json!("1");
        json!({"steps": {"one": step}, "respond": {"headers": {"x-read": shown}, "body": "one"}})
    };
    let of_step = |step: Value| compose(step, "{steps.one.headers['x-read']}");
    for route in [
        json!({"upstream": "u", "policies": ["add", "cookie"], "response": set}),
        json!({"upstream": "u", "policies": ["add", "cookie"], "request": set}),
        json!({"upstream": "u", "policies": ["add", "cookie", "copy"]}),
        json!({"upstream": "u", "policies": ["add", "cookie", "show"]}),
        json!({
            "compose": compose(json!({"send": ["x-b"]}), READ_ALL),
            "policies": ["add", "cookie"],
        }),
        json!({
            "compose": of_step(json!({"send": ["x-b"], "policies": ["show"]})),
            "policies": ["add"],
        }),
        json!({
            "compose": of_step(json!({"headers": {"x-b": {"secret": "s"}}, "policies": ["show"]})),
        }),
        json!({"compose": of_step(json!({"policies": ["add", "show"]}))}),
    ] {
        let gateway = start_with(upstream(&origin), route.clone(), &more);
        let response = send(&gateway, "GET /?c=1", "").await;
        let sent = origin.last().head;
        assert_eq!(header(&sent, "x-b"), Some("hush/1"), "{route}");
        assert_eq!(
            header(&response, "x-read").or(header(&sent, "x-read")),
            Some("c=1 - - - -"),
            "{route}"
        );
    }
}

#[tokio::test]
async fn links_in_the_response_of_a_step_lose_their_secrets() {
    let origin = Origin::with_response(|request| {
        let target = request.head.split(' ').nth(1).unwrap();
        format!("HTTP/1.1 200 OK\r\nLink: <{target}>\r\nContent-Length: 2\r\n\r\n{{}}")
    })
    .await;
    for step in [
        json!({"upstream": "u", "query": {"a": {"secret": "s"}}}),
        json!({"upstream": "u", "query": {"a": {"secret": "s"}}, "policies": ["add"]}),
    ] {
        let respond = json!({"headers": {"link": "{steps.one.headers['link']}"}, "body": "one"});
        let route = json!({"compose": {"steps": {"one": step}, "respond": respond}});
        let response = send(&start_with(upstream(&origin), route, &[]), "GET /", "").await;
        assert_eq!(header(&response, "link"), Some("</>"), "{response}");
    }
}

#[tokio::test]
async fn trace_is_refused_wherever_a_secret_is_added() {
    let origin = Origin::with_body("hello").await;
    let forwarding = routes_with_secrets()
        .into_iter()
        .take(3)
        .map(|(route, _)| (upstream(&origin), route));
    for (spec, route) in
        forwarding.chain([(upstream_with_secret(&origin), json!({"upstream": "u"}))])
    {
        let gateway = start_with(spec, route, &[]);
        for (line, headers) in [
            ("TRACE /", ""),
            ("GET /", "X-HTTP-Method-Override: TRACE\r\n"),
        ] {
            let response = send(&gateway, line, headers).await;
            assert!(
                status(&response) == "405" && header(&response, "allow").is_some(),
                "{response}"
            );
        }
    }
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn a_mirror_gets_its_own_changes_but_no_secrets_and_no_replaced_headers() {
    let origin = Origin::with_body("hello").await;
    let copies = Origin::with_body("copied").await;
    let [(mut route, _), ..] = routes_with_secrets();
    let changes = json!({"remove": ["cookie"], "set": {"x-copy": "{request.method}"}});
    route["mirror"] = json!([{"upstream": "copies", "request": {"headers": changes}}]);
    route["policies"] = json!(["add"]);

    let gateway = start_with(
        upstream_with_secret(&origin),
        route,
        &[(Kind::Upstream, "copies", upstream(&copies))],
    );
    send(
        &gateway,
        "GET /?c=1",
        "X-Key: personal\r\nCookie: a=personal\r\n",
    )
    .await;
    wait_until(|| copies.count() == 1).await;

    let copy = copies.last().head;
    let real = origin.last().head;
    assert!(
        copy.starts_with("GET /?c=1 ") && !copy.contains("hush") && !copy.contains("personal"),
        "{copy}"
    );
    assert_eq!(
        (header(&copy, "x-copy"), header(&real, "x-copy")),
        (Some("GET"), None)
    );
    assert_eq!(
        (header(&real, "cookie"), real.matches("hush").count()),
        (Some("a=personal"), 5)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_sends_secrets_but_never_shows_them() {
    let origin = Origin::with_response(|request| ok(&json!(request.head).to_string())).await;
    let request = TrialRequest {
        method: "GET".into(),
        url: "http://a/".into(),
        ..TrialRequest::default()
    };
    for (route, _) in routes_with_secrets() {
        let gateway = start_with(upstream_with_secret(&origin), route, &[]);
        let config = gateway.config.borrow().as_ref().clone();
        let trial = trial::run(settings(), policies_standard::standard(), config, &request)
            .await
            .unwrap();
        assert_eq!(origin.last().head.matches("hush").count(), 3);
        assert!(!json!(trial).to_string().contains("hush"), "{trial:?}");

        let shown = &trial.calls[0].sent.headers;
        let real = origin.last().head;
        let (_, host) = shown.iter().find(|(name, _)| name == "host").unwrap();
        assert_eq!(host, "(address of the target)");
        for name in ["x-team", "x-key"] {
            let (_, value) = shown.iter().find(|(own, _)| own == name).unwrap();
            assert!(
                value.ends_with("(hidden)") || header(&real, name) == Some(value.as_str()),
                "{name}: {value}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_hides_the_secret_of_a_required_policy_that_a_target_repeats_in_json() {
    let origin =
        Origin::with_response(|request| ok(&json!(request.head).to_string().replace('/', r"\/")))
            .await;
    let more = [
        (Kind::Secret, "t", json!({"value": r#"hush/"2\"#})),
        (
            Kind::Policy,
            "pay",
            json!({"type": "transform", "request": {"headers": {"set": {"x-c": {"secret": "t"}}}}}),
        ),
        (
            Kind::Requirement,
            "all",
            json!({"policies": ["pay"], "for": ["a"]}),
        ),
    ];
    let gateway = start_with(
        upstream(&origin),
        json!({"hosts": ["a"], "upstream": "u"}),
        &more,
    );
    let config = gateway.config.borrow().as_ref().clone();
    let request = TrialRequest {
        method: "GET".into(),
        url: "http://a/".into(),
        ..TrialRequest::default()
    };
    let trial = trial::run(settings(), policies_standard::standard(), config, &request)
        .await
        .unwrap();
    assert!(
        origin.last().head.contains("hush") && !json!(trial).to_string().contains("hush"),
        "{trial:?}"
    );
}

#[tokio::test]
async fn expressions_verify_and_sign_with_the_present_value_of_a_secret() {
    let origin = Origin::with_body("hello").await;
    let sign = "{hex.encode(hmac.sha256(secret('s'), request.path))}";
    let allow = json!([{"when": "secureEquals(request.headers['x-token'], secret('s'))"}]);
    let request = json!({"headers": {"set": {"x-policy": sign}}});
    let policies = [
        (
            Kind::Policy,
            "check",
            json!({"type": "authorize", "allow": allow}),
        ),
        (
            Kind::Policy,
            "sign",
            json!({"type": "transform", "request": request}),
        ),
    ];
    let request = json!({"headers": {"set": {"x-route": sign}}});
    let route = json!({"upstream": "u", "policies": ["check", "sign"], "request": request});
    let gateway = start_with(upstream(&origin), route, &policies);
    for (value, other, signature) in [
        (
            "hush/1",
            "new",
            "12d54a9ddd9525d625da91f6d1c2d283d3f2e4d44ee680a785c723255c414df6",
        ),
        (
            "new",
            "hush/1",
            "ad237774cf2ff93bda4e20f59d07d5aaeaa243c020d8599ed5d70b4beab79932",
        ),
    ] {
        assert_eq!(
            status(&send(&gateway, "GET /a", &format!("X-Token: {other}\r\n")).await),
            "403"
        );
        assert_eq!(
            status(&send(&gateway, "GET /a", &format!("X-Token: {value}\r\n")).await),
            "200"
        );

        let head = origin.last().head;
        assert_eq!(
            (header(&head, "x-route"), header(&head, "x-policy")),
            (Some(signature), Some(signature))
        );

        gateway
            .put(&[(Kind::Secret, "s", json!({"value": other}))])
            .await;
    }
}
