//! Settings of routes that an upstream would replace.

use super::*;

#[test]
fn an_authorization_header_that_a_token_would_replace_is_refused() {
    let token = json!({"issuer": "https://idp.example", "client": {"id": "a", "secret": "s"}});
    let upstream = json!({"targets": [{"address": "10.0.0.1:80"}], "token": token});
    let route = json!({"upstream": "t", "request": {"headers": {"set": {"Authorization": "a"}}}});
    let paths = violation_paths(vec![
        put(Kind::Upstream, "t", &upstream),
        put(Kind::Route, "x", &route),
    ]);
    assert!(
        paths
            .iter()
            .any(|path| path == "routes.x.request.headers.set.Authorization"),
        "{paths:?}"
    );
}

#[test]
fn a_setting_that_all_its_upstreams_replace_is_refused_whichever_comes_last() {
    let host = json!({"host": "b.example"});
    let team = json!({"headers": {"set": {"X-Team": "b"}}});
    let both = json!([{"upstream": "t"}, {"upstream": "u"}]);
    let step = |field: &str, value: Value| {
        json!({
            "compose": {"steps": {"a": {"upstream": "t", field: value}}},
        })
    };
    let fixing = upstream_with(json!({"headers": {"x-key": {"secret": "s"}, "x-team": "a"}}));
    for (route, location) in [
        (
            json!({"upstream": "t", "request": host}),
            Some("request.host"),
        ),
        (
            json!({"upstream": "t", "request": team}),
            Some("request.headers.set.X-Team"),
        ),
        (
            json!({"upstreams": [{"upstream": "t", "request": host}]}),
            Some("upstreams[0].request.host"),
        ),
        (
            json!({"upstream": "u", "mirror": [{"upstream": "t", "request": team}]}),
            Some("mirror[0].request.headers.set.X-Team"),
        ),
        (
            step("headers", json!({"x-team": "b"})),
            Some("compose.steps.a.headers.x-team"),
        ),
        (
            step("send", json!(["x-key"])),
            Some("compose.steps.a.send[0]"),
        ),
        (json!({"upstreams": both, "request": team}), None),
        (
            json!({"upstream": "t", "request": host, "mirror": [{"upstream": "u"}]}),
            None,
        ),
    ] {
        let expected = Vec::from_iter(location.map(|location| format!("routes.x.{location}")));
        let ops = [
            put(Kind::Upstream, "t", &fixing),
            put(Kind::Route, "x", &route),
        ];
        for (first, last) in [(&ops[0], &ops[1]), (&ops[1], &ops[0])] {
            let mut config = valid_config();
            config.apply(&change(
                &config,
                vec![
                    put(Kind::Secret, "s", &json!({"value": "a"})),
                    first.clone(),
                ],
            ));
            let violations = check(&config, &change(&config, vec![last.clone()]));
            assert_eq!(
                Vec::from_iter(violations.into_iter().map(|violation| violation.path)),
                expected
            );
        }
    }
}
