//! Fields that would be accepted, but would not do what they say.

use super::*;

/// Asserts that the violations of an object contain this text, or that there are none for "".
fn assert_violation(kind: Kind, object: &Value, expected: &str) {
    let config = valid_config();
    let violations = check(&config, &change(&config, vec![put(kind, "x", object)]));
    let lines: Vec<String> = violations
        .iter()
        .map(|one| format!("{}: {}", one.path, one.message))
        .collect();
    assert!(lines.concat().contains(expected), "{object}: {lines:?}");
    assert_eq!(lines.is_empty(), expected.is_empty(), "{object}: {lines:?}");
}

#[test]
fn variables_of_other_proxies_are_refused_with_our_spelling() {
    for (value, expected) in [
        ("$remote_addr", "write {request.address}"),
        ("https://${host}/", "write {request.host}"),
        ("$http_user_agent", "write {request.headers['user-agent']}"),
        ("$proxy_add_x_forwarded_for", "delete it"),
        ("$upstream_addr", "write an expression"),
        ("$(headers.host)", "write an expression"),
        ("{{ .Request.Host }}", "write an expression"),
        ("%DOWNSTREAM_REMOTE_ADDRESS%", "write an expression"),
        ("%[src]", "write an expression"),
        ("${request.host}", "write an expression"),
        ("Bearer ${API_KEY}", "!sub"),
        ("$filter, $5, 100%, %C3%BC_A%20", ""),
        ("{'$'}host", ""),
    ] {
        let route = json!({"upstream": "u", "request": {"headers": {"set": {"a": value}}}});
        assert_violation(Kind::Route, &route, expected);
    }
    assert_violation(
        Kind::Upstream,
        &upstream_with(json!({"headers": {"a": "$host"}})),
        "text is fixed",
    );
}

#[test]
fn the_advice_for_a_literal_text_is_accepted() {
    let header =
        |text: &str| json!({"upstream": "u", "request": {"headers": {"set": {"a": text}}}});
    let prefix = |text: &str| json!({"upstream": "u", "request": {"path": {"prefix": text}}});
    let body = |text: &str| json!({"respond": {"status": 200, "body": text}});
    for (refused, advice, accepted) in [
        (header("pa$$word_1"), "{'$'}", header("pa{'$'}{'$'}word_1")),
        (header("%[a]"), "{'%'}", header("{'%'}[a]")),
        (header("{{.A"), "{'{'}", header("{'{'}{'{'}.A")),
        (prefix("/$a_b"), "%24", prefix("/%24a_b")),
        (prefix("/:a"), "%3A", prefix("/%3Aa")),
        (body("$a_b"), "line break", body("\n$a_b")),
    ] {
        assert_violation(Kind::Route, &refused, advice);
        assert_violation(Kind::Route, &accepted, "");
    }
    let upstream = upstream_with(json!({"headers": {"a": "pa$$word_1"}}));
    assert_violation(Kind::Upstream, &upstream, "stored secret");
}

#[test]
fn placeholders_and_wildcards_that_stay_literal_are_refused() {
    let request = |changes: Value| json!({"upstream": "u", "request": changes});
    let respond = |field: &str, value: Value| json!({"respond": {"status": 200, field: value}});
    let mut with_regex = request(json!({"headers": {"set": {"a": "$1"}}}));
    with_regex["match"] = json!([{"path": {"regex": "/(.+)"}}]);
    for (route, expected) in [
        (with_regex, "request.params['1']"),
        (
            request(json!({"path": {"full": "/v2/$1"}})),
            "request.params['1']",
        ),
        (
            request(json!({"path": {"full": "/users/:id"}})),
            ":id is not replaced",
        ),
        (
            request(json!({"path": {"full": "/v1/jobs:run?fields=*"}})),
            "",
        ),
        (
            request(json!({"path": {"prefix": "/{request.host}"}})),
            "write `full`",
        ),
        (
            request(json!({"headers": {"remove": ["x-internal-*"]}})),
            "wildcard",
        ),
        (request(json!({"query": {"remove": ["utm_*"]}})), "wildcard"),
        (json!({"upstream": "u", "hosts": ["_"]}), "wildcard"),
        (
            request(json!({"path": {"full": "/v2{request.path}"}})),
            "write `prefix`",
        ),
        (
            request(json!({"path": {"full": "/login?next={request.path}"}})),
            "",
        ),
        (
            json!({"redirect": {"path": {"full": "/new$request_uri"}}}),
            "the new path as a `prefix`",
        ),
        (
            json!({"compose": {"steps": {"a": {"upstream": "u", "path": "/:id"}}}}),
            ":id is not replaced",
        ),
        (
            json!({"upstream": "u", "match": [{"methods": ["ANY"]}]}),
            "not a method",
        ),
        (
            respond("headers", json!({"a": "{request.id}"})),
            "response.headers.set",
        ),
        (
            respond("body", json!("{request.address}")),
            "can't have expressions",
        ),
        (respond("body", json!("$remote_addr\n")), "text is fixed"),
        (respond("body", json!("#!/bin/sh\necho $host\n")), ""),
    ] {
        assert_violation(Kind::Route, &route, expected);
    }
}

#[test]
fn a_field_that_another_field_cancels_is_refused() {
    let compose = json!({"steps": {"a": {"upstream": "u", "timeout": "2s"}}});
    let host = json!({"host": "a"});
    for (route, expected) in [
        (
            json!({"upstream": "u", "timeout": {"request": "1s", "attempt": "2s"}}),
            "timeout.attempt:",
        ),
        (
            json!({"upstream": "u", "timeout": {"request": "0s", "attempt": "2s"}}),
            "",
        ),
        (
            json!({"compose": compose, "timeout": {"request": "1s"}}),
            "steps.a.timeout:",
        ),
        (
            json!({"compose": compose, "response": {"public_urls": true}}),
            "public_urls:",
        ),
        (
            json!({"respond": {"status": 200}, "timeout": {"request": "1s"}}),
            "x.timeout:",
        ),
        (
            json!({"request": host, "upstreams": [{"upstream": "u", "request": host}]}),
            "x.request.host:",
        ),
    ] {
        assert_violation(Kind::Route, &route, expected);
    }

    for (fields, expected) in [
        (
            json!({"limits": {"requests": 9, "pending": 9}}),
            "limits.pending:",
        ),
        (
            json!({"health": {"passive": {"rate": {"window": "1m"}}}}),
            "passive.rate:",
        ),
        (
            json!({"sticky": {"cookie": "__Secure-a"}}),
            "sticky.cookie:",
        ),
        (
            json!({"sticky": {"cookie": "__Host-a", "secure": true, "path": "/a"}}),
            "sticky.path:",
        ),
    ] {
        assert_violation(Kind::Upstream, &upstream_with(fields), expected);
    }

    for (except, expected) in [
        ("/api", "for[0]:"),
        ("/api/admin/health", ""),
        ("a.example/api", ""),
    ] {
        let requirement = json!({"policies": ["p"], "for": ["/api/admin"], "except": [except]});
        assert_violation(Kind::Requirement, &requirement, expected);
    }
}

#[test]
fn a_header_of_a_sink_that_its_upstream_replaces_is_refused() {
    let upstream = upstream_with(json!({"headers": {"x-team": "a"}}));
    let sink = json!({"type": "webhook", "upstream": "t", "headers": {"X-Team": "b"}});
    let ops = vec![
        put(Kind::Upstream, "t", &upstream),
        put(Kind::Sink, "x", &sink),
    ];
    assert_eq!(violation_paths(ops), ["sinks.x.headers.X-Team"]);
}
