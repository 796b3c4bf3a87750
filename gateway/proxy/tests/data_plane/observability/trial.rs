//! Trials: requests that run through a route without clients noticing it.

use std::collections::BTreeMap;

use gateway_proxy::trial;
use model::{
    Kind, Name,
    api::{TrialRequest, TrialResponse},
};
use serde_json::json;

use crate::support::{Origin, header, ok, settings, start};

fn request(method: &str) -> TrialRequest {
    TrialRequest {
        method: method.to_owned(),
        url: "https://a.example/x?y=1".to_owned(),
        headers: vec![("authorization".to_owned(), "Bearer secret".to_owned())],
        ..TrialRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_shows_what_the_target_and_the_client_get() {
    let origin = Origin::with_response(|_| ok("{\"a\": 1}")).await;
    let limited = json!({"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1m"}});
    let transform = json!({"type": "transform", "response": {"edit": {"set": {"b": "2"}}}});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (
                Kind::Sink,
                "tracing",
                json!({"type": "otlp", "upstream": "u", "traces": {}}),
            ),
            (Kind::Policy, "limited", limited),
            (Kind::Policy, "short", transform),
            (
                Kind::Route,
                "other",
                json!({"match": [{"scheme": "http"}], "respond": {"status": 404}}),
            ),
            (
                Kind::Route,
                "r",
                json!({
                    "match": [{"scheme": "https"}],
                    "upstream": "u",
                    "policies": ["limited", "short"],
                }),
            ),
        ],
    );
    let config = || gateway.config.borrow().as_ref().clone();
    for _ in 0..2 {
        let trial = trial::run(
            settings(),
            policies_standard::standard(),
            config(),
            &request("GET"),
        )
        .await
        .unwrap();
        assert_eq!(trial.route, Some(Name::new("r").unwrap()));

        let call = &trial.calls[0];
        assert_eq!(
            (trial.calls.len(), &*call.target, call.upstream.as_str()),
            (1, "GET /x?y=1", "u")
        );
        assert!(
            call.sent
                .headers
                .contains(&("authorization".to_owned(), "(hidden)".to_owned())),
            "{call:?}"
        );
        assert_eq!(call.received.as_ref().unwrap().body, "{\"a\": 1}");
        assert_eq!(trial.response.status, Some(200), "no limit counts trials");
    }

    let got = origin.last().head;
    assert_eq!(
        (
            header(&got, "x-phalanx-trial"),
            header(&got, "authorization")
        ),
        (None, Some("Bearer secret"))
    );
    assert_eq!(
        (header(&got, "x-forwarded-for"), header(&got, "via")),
        (Some("127.0.0.1"), Some("1.1 phalanx"))
    );
    assert_eq!(
        got.matches("phalanx").count(),
        1,
        "the target sees one gateway: {got}"
    );
    assert_eq!(
        header(&got, "traceparent"),
        None,
        "sinks get no traces of trials"
    );

    let list = TrialResponse {
        status: 200,
        headers: Vec::new(),
        body: "[]".to_owned(),
    };
    let responses = BTreeMap::from([(String::new(), list)]);
    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config(),
        &TrialRequest {
            responses,
            ..request("GET")
        },
    )
    .await
    .unwrap();
    assert!(
        trial.response.status == Some(502) && trial.problems.len() == 1,
        "{trial:?}"
    );

    let own = TrialResponse {
        status: 201,
        headers: Vec::new(),
        body: "{}".to_owned(),
    };
    let responses = BTreeMap::from([(String::new(), own)]);
    let asked = origin.count();
    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config(),
        &TrialRequest {
            responses,
            ..request("POST")
        },
    )
    .await
    .unwrap();
    assert_eq!(
        (trial.response.status, &*trial.response.body),
        (Some(201), "{\"b\":2}")
    );

    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config(),
        &request("POST"),
    )
    .await
    .unwrap();
    assert_eq!(
        (trial.calls[0].received.is_none(), origin.count()),
        (true, asked),
        "POST may change something"
    );

    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config(),
        &TrialRequest {
            write: true,
            ..request("POST")
        },
    )
    .await
    .unwrap();
    assert_eq!(
        (trial.response.status, origin.count()),
        (Some(200), asked + 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_drops_a_credential_whose_header_another_route_sets() {
    let origin = Origin::with_response(|_| ok("")).await;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let changes = json!({"set": {"x-auth-token": "a"}});
    let other = json!({"hosts": ["b"], "upstream": "u", "request": {"headers": changes}});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream),
            (Kind::Route, "other", other),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ],
    );

    let headers = ["x-auth-token", "x-auth-key"].map(|name| (name.to_owned(), "1".to_owned()));
    let request = TrialRequest {
        headers: headers.to_vec(),
        ..request("GET")
    };
    let config = gateway.config.borrow().as_ref().clone();
    trial::run(settings(), policies_standard::standard(), config, &request)
        .await
        .unwrap();

    let got = origin.last().head;
    assert_eq!(header(&got, "x-auth-token"), None);
    assert_eq!(header(&got, "x-auth-key"), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_without_a_route_and_one_with_a_wrong_step_say_so() {
    let gateway = start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"hosts": ["b"], "respond": {"status": 200}}),
        )],
    );
    let config = gateway.config.borrow().as_ref().clone();
    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config.clone(),
        &request("GET"),
    )
    .await
    .unwrap();
    assert_eq!((trial.route, trial.response.status), (None, Some(404)));

    let response = TrialResponse {
        status: 200,
        headers: Vec::new(),
        body: String::new(),
    };
    let responses = BTreeMap::from([("user".to_owned(), response)]);
    let request = TrialRequest {
        url: "http://b/".to_owned(),
        responses,
        ..request("GET")
    };
    let error = trial::run(settings(), policies_standard::standard(), config, &request)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("user") && error.contains("r has no steps"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_names_the_policy_that_refuses_and_its_reason() {
    let rules = json!({"type": "authorize", "deny": [{"when": "body.tool == 'delete'"}]});
    let route = json!({"policies": ["may"], "respond": {"status": 200}});
    let gateway = start(
        settings(),
        &[(Kind::Policy, "may", rules), (Kind::Route, "r", route)],
    );
    for (tool, expected) in [
        ("delete", (Some("may"), Some("rule_denied"))),
        ("list", (None, None)),
    ] {
        let request = TrialRequest {
            body: json!({"tool": tool}).to_string(),
            ..request("POST")
        };
        let config = gateway.config.borrow().as_ref().clone();
        let trial = trial::run(settings(), policies_standard::standard(), config, &request)
            .await
            .unwrap();
        assert_eq!((trial.policy.as_deref(), trial.reason.as_deref()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trials_and_explanations_refuse_more_headers_than_the_proxy() {
    let gateway = start(
        settings(),
        &[(Kind::Route, "r", json!({"respond": {"status": 200}}))],
    );
    let config = || gateway.config.borrow().as_ref().clone();
    for count in [settings().limits.headers_max + 1, 25_000] {
        let headers: Vec<_> = (0..count)
            .map(|number| (format!("h{number}"), "v".to_owned()))
            .collect();
        let lines: Vec<(&str, &str)> = headers
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        let explanation = crate::observability::explain::explain(&gateway, &lines).await;
        assert_eq!(explanation.reason.as_deref(), Some("headers_too_large"));

        let request = TrialRequest {
            headers,
            ..request("GET")
        };
        let error = trial::run(
            settings(),
            policies_standard::standard(),
            config(),
            &request,
        )
        .await
        .unwrap_err()
        .to_string();
        assert!(error.contains("at most 100 are allowed"), "{error}");
    }

    let headers = (0..25_000)
        .map(|number| (format!("h{number}"), "v".to_owned()))
        .collect();
    let responses = BTreeMap::from([(
        String::new(),
        TrialResponse {
            status: 200,
            headers,
            body: String::new(),
        },
    )]);
    let request = TrialRequest {
        responses,
        ..request("GET")
    };
    let error = trial::run(
        settings(),
        policies_standard::standard(),
        config(),
        &request,
    )
    .await
    .unwrap_err()
    .to_string();
    assert!(error.contains("at most 200 are allowed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_is_called_safe_sends_no_unsafe_method_without_write() {
    let origin = Origin::with_response(|_| ok("{}")).await;
    let step = json!({"upstream": "u", "method": "DELETE", "safe": true});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (Kind::Route, "r", json!({"compose": {"steps": {"a": step}}})),
        ],
    );
    for (write, sent) in [(false, 0), (true, 1)] {
        let config = gateway.config.borrow().as_ref().clone();
        let trial = trial::run(
            settings(),
            policies_standard::standard(),
            config,
            &TrialRequest {
                write,
                ..request("GET")
            },
        )
        .await
        .unwrap();
        assert_eq!((trial.calls.len(), origin.count()), (1, sent));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_runs_required_policies_once() {
    let origin = Origin::with_response(|_| ok("{\"a\": 1}")).await;
    let count = json!({"type": "transform", "response": {"edit": {"set": {"a": "body.a + 1"}}}});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (Kind::Policy, "count", count),
            (Kind::Requirement, "all", json!({"policies": ["count"]})),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ],
    );
    let config = gateway.config.borrow().as_ref().clone();
    let trial = trial::run(
        settings(),
        policies_standard::standard(),
        config,
        &request("GET"),
    )
    .await
    .unwrap();
    assert_eq!(trial.calls[0].received.as_ref().unwrap().body, "{\"a\": 1}");
    assert_eq!(
        trial.response.body.parse::<serde_json::Value>().unwrap(),
        json!({"a": 2})
    );
}
