//! Messages that the policy `transform` and the headers of routes change.

mod removed_members;

use std::io::Write;

use crate::support::{Origin, TestGateway, header, settings, start, wait_until};
use model::Kind;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

fn with_route(origin: &Origin, policies: &[(&str, Value)], route: Value) -> TestGateway {
    let names: Vec<&str> = policies.iter().map(|(name, _)| *name).collect();
    let mut spec = json!({"upstream": "u", "policies": names});
    spec.as_object_mut()
        .unwrap()
        .extend(route.as_object().unwrap().clone());
    let mut objects: Vec<_> = policies
        .iter()
        .map(|(name, policy)| (Kind::Policy, *name, policy.clone()))
        .collect();
    let targets = json!({"targets": [{"address": origin.address.to_string()}]});
    objects.extend([(Kind::Upstream, "u", targets), (Kind::Route, "r", spec)]);
    start(settings(), &objects)
}

fn json_response(body: &str, headers: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\
         {headers}Content-Length: {length}\r\n\r\n{body}"
    )
}

fn post(body: &str) -> String {
    let length = body.len();
    format!(
        "POST /a?b=1 HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
}

#[tokio::test]
async fn a_ban_counts_the_status_of_a_target_that_a_later_policy_hides() {
    let origin = Origin::with_response(|_| {
        json_response(r#"{"error": 1}"#, "").replace("200 OK", "401 Unauthorized")
    })
    .await;
    let ban = json!({
        "type": "rate-limit",
        "by": "address",
        "failures": [401],
        "limit": {"requests": 2, "per": "1h"},
    });
    for (mapping, status) in [
        (
            json!({"when": "response.status == 401", "status": "200"}),
            200,
        ),
        (
            json!({"when": "response.status == 401", "body": "{'data': body}", "max": 2}),
            502,
        ),
    ] {
        let hiding = json!({"type": "transform", "response": mapping});
        let gateway = with_route(&origin, &[("ban", ban.clone()), ("p", hiding)], json!({}));
        for expected in [status, status, 429] {
            let mut client = gateway.client().await;
            client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert_eq!(client.response().await.status, expected, "{mapping}");
        }
    }
}

#[tokio::test]
async fn requests_and_responses_are_changed_on_their_way() {
    let origin = Origin::with_response(|_| {
        json_response(r#"{"price": 1.50, "secret": 1}"#, "ETag: \"1\"\r\n")
    })
    .await;
    let policy = json!({
        "type": "transform",
        "request": {
            "edit": {"remove": ["debug"], "set": {"source": "request.query.b"}},
            "headers": {"set": {"x-count": "{body.items.size()}"}},
            "query": {"set": {"b": "{body.items}"}},
        },
        "response": {
            "edit": {"remove": ["secret"]},
            "headers": {"set": {"x-price": "{body.price} EUR"}},
        },
    });
    let gateway = with_route(&origin, &[("p", policy)], json!({}));
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write(post(r#"{"debug": true, "items": [1, 2.0]}"#))
            .await;
        let answer = client.response().await;
        assert_eq!(
            serde_json::from_str::<Value>(&answer.body).unwrap(),
            json!({"price": 1.5})
        );
        assert!(answer.body.contains("1.50"), "{}", answer.body);
        assert_eq!(header(&answer.head, "x-price"), Some("1.50 EUR"));

        let tag = header(&answer.head, "etag").unwrap();
        assert!(tag.starts_with("W/\"1;s"), "{tag}");
        let got = origin.last();
        assert!(
            got.head.starts_with("POST /a?b=1&b=2.0 HTTP/1.1\r\n"),
            "{}",
            got.head
        );
        assert_eq!(
            serde_json::from_str::<Value>(&got.body).unwrap(),
            json!({"items": [1, 2.0], "source": "1"})
        );
        assert_eq!(
            header(&got.head, "content-length"),
            Some(&*got.body.len().to_string())
        );
        assert_eq!(
            (
                header(&got.head, "x-count"),
                header(&got.head, "accept-encoding")
            ),
            (Some("2"), Some("identity"))
        );

        // The target gets its own ETag back.
        client
            .write(format!(
                "GET / HTTP/1.1\r\nHost: a\r\nIf-None-Match: {tag}\r\n\r\n"
            ))
            .await;
        client.response().await;
        assert_eq!(header(&origin.last().head, "if-none-match"), Some("\"1\""));
    }
}

#[tokio::test]
async fn long_and_compressed_bodies_are_changed_without_delaying_others() {
    let origin = Origin::with_response(|got| json_response(&got.body, "")).await;
    let policy = json!({
        "type": "transform",
        "request": {"edit": {"set": {"in": "body.items.size()"}}},
        "response": {"edit": {"set": {"out": "body.items.size()"}}},
    });
    let gateway = with_route(&origin, &[("p", policy)], json!({}));
    let mut client = gateway.client().await;
    let long = json!({"items": vec!["x".repeat(100); 2_000]}).to_string();
    client.write(post(&long)).await;

    let changed: Value = serde_json::from_str(&client.response().await.body).unwrap();
    assert_eq!(
        (&changed["in"], &changed["out"]),
        (&json!(2_000), &json!(2_000))
    );

    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(long.as_bytes()).unwrap();
    let zipped = encoder.finish().unwrap();
    let head = post("").replace(
        "Content-Length: 0",
        &format!("Content-Encoding: gzip\r\nContent-Length: {}", zipped.len()),
    );
    client.write([head.as_bytes(), &zipped].concat()).await;
    let changed: Value = serde_json::from_str(&client.response().await.body).unwrap();
    assert_eq!(
        (&changed["in"], &changed["out"]),
        (&json!(2_000), &json!(2_000))
    );
    assert_eq!(header(&origin.last().head, "content-encoding"), None);
}

#[tokio::test]
async fn a_body_that_cannot_be_changed_is_refused_or_passes() {
    let origin = Origin::with_response(|got| json_response(&got.body, "")).await;
    for (otherwise, statuses) in [("refuse", [413, 400, 502]), ("pass", [200, 200, 200])] {
        let part = json!({
            "edit": {"set": {"a": "1"}},
            "max": 30,
            "larger": otherwise,
            "invalid": otherwise,
        });
        for (part, body, status) in [
            ("request", format!("[{}1]", "1,".repeat(20)), statuses[0]),
            ("request", "{".to_owned(), statuses[1]),
            ("response", format!("[{}1]", "1,".repeat(20)), statuses[2]),
            ("response", "{".to_owned(), statuses[2]),
        ]
        .map(|(name, body, status)| {
            (
                json!({"type": "transform", name: part.clone()}),
                body,
                status,
            )
        }) {
            let gateway = with_route(&origin, &[("p", part)], json!({}));
            let mut client = gateway.client().await;
            client.write(post(&body)).await;
            let answer = client.response().await;
            assert_eq!(answer.status, status, "{otherwise} {body}");
            if status == 200 {
                assert_eq!(answer.body, body);
            } else {
                assert!(answer.body.contains("request_id"), "{}", answer.body);
            }
        }
    }
}

#[tokio::test]
async fn errors_of_the_gateway_and_other_types_are_not_changed() {
    let origin = Origin::with_response(|got| match got.head.split(' ').nth(1).unwrap() {
        "/text" => {
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\n{}".to_owned()
        }
        "/error" => {
            "HTTP/1.1 500 No\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
                .to_owned()
        }
        "/empty" => "HTTP/1.1 204 No\r\n\r\n".to_owned(),
        _ => json_response("{}", ""),
    })
    .await;
    let policy = json!({"type": "transform", "response": {"edit": {"set": {"a": "1"}}}});
    let gateway = with_route(
        &origin,
        &[("p", policy)],
        json!({"match": [{"methods": ["GET", "HEAD"]}]}),
    );
    let mut client = gateway.client().await;
    for (path, status, body) in [
        ("/text", 200, "{}"),
        ("/error", 500, "{}"),
        ("/empty", 204, ""),
        ("/json", 200, r#"{"a":1}"#),
    ] {
        client
            .write(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n"))
            .await;
        let answer = client.response().await;
        assert_eq!((answer.status, &*answer.body), (status, body), "{path}");
    }

    let head = gateway
        .send("HEAD /json HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert!(
        !head.contains("content-length"),
        "the length is that of the unchanged body: {head}"
    );

    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
        .await;
    let answer = client.response().await;
    assert!(
        answer.status == 404 && answer.body.contains("no_route"),
        "{}",
        answer.body
    );

    wait_until(|| {
        gateway.metric("phalanx_refusals_total{reason=\"no_route\",code=\"no_route\"}") == Some(1.0)
    })
    .await;
}

#[tokio::test]
async fn headers_of_a_route_contain_expressions() {
    let origin = Origin::with_response(|_| json_response("{}", "")).await;
    let route = json!({
        "match": [{"path": {"template": "/users/{id}"}}],
        "request": {
            "headers": {
                "set": {
                    "x-user": "{request.params.id}",
                    "x-caller": "{caller.consumer}",
                    "x-json": "{\"a\": [1]}",
                    "x-brace": "{{x}}",
                },
            },
        },
        "response": {"headers": {"add": {"x-status": "{response.status} for {request.method}"}}},
    });
    let gateway = with_route(&origin, &[], route);
    let mut client = gateway.client().await;
    client
        .write("GET /users/a%20b HTTP/1.1\r\nHost: a\r\nX-Caller: forged\r\n\r\n")
        .await;

    let answer = client.response().await;
    assert_eq!(header(&answer.head, "x-status"), Some("200 for GET"));
    let got = origin.last().head;
    let names = ["x-user", "x-caller", "x-json", "x-brace"];
    assert_eq!(
        names.map(|name| header(&got, name)),
        [Some("a b"), None, Some("{\"a\": [1]}"), Some("{x}")]
    );
}

#[tokio::test]
async fn the_path_for_the_target_contains_expressions() {
    let origin = Origin::with_response(|_| json_response("{}", "")).await;
    let route = json!({
        "match": [{"path": {"prefix": "/customers"}}],
        "request": {"path": {"full": "/users/{request.query.id}/x"}},
    });
    let gateway = with_route(&origin, &[], route);
    let mut client = gateway.client().await;
    for (query, target) in [
        ("id=a%20b", Some("/users/a%20b/x")),
        ("id=..", None),
        ("other", None),
    ] {
        client
            .write(format!(
                "GET /customers/7?{query} HTTP/1.1\r\nHost: a\r\n\r\n"
            ))
            .await;

        let answer = client.response().await;
        assert_eq!(
            answer.status,
            if target.is_some() { 200 } else { 400 },
            "{query}"
        );

        if let Some(target) = target {
            assert!(
                origin
                    .last()
                    .head
                    .starts_with(&format!("GET {target}?{query} HTTP/1.1\r\n")),
                "{query}"
            );
        }
    }
}

#[tokio::test]
async fn an_incomplete_body_is_not_shown_unchanged() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let targets = json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]});
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let _ = client.read(&mut [0; 4096]).await.unwrap();
        let head =
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 99\r\n\r\n";
        client
            .write_all(format!("{head}{{\"ssn\": 1").as_bytes())
            .await
            .unwrap();
    });

    let objects = [
        (Kind::Upstream, "u", targets),
        (
            Kind::Policy,
            "p",
            json!({"type": "transform", "response": {"edit": {"remove": ["ssn"]}}}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["p"]}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let response = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert!(
        response.starts_with("HTTP/1.1 502") && !response.contains("ssn"),
        "{response}"
    );
}

#[tokio::test]
async fn a_condition_without_the_body_is_decided_before_the_body_is_read() {
    let origin = Origin::with_response(|_| json_response("[1, 2, 3", "ETag: \"1\"\r\n")).await;
    let part = |when: &str| json!({"when": when, "body": "1", "max": 2});
    let policy = json!({
        "type": "transform",
        "request": part("request.method == 'PUT'"),
        "response": part("response.status >= 400"),
    });
    let gateway = with_route(&origin, &[("p", policy)], json!({}));
    let mut client = gateway.client().await;
    client.write(post("[1, 2, 3")).await;

    let answer = client.response().await;
    assert_eq!(
        (answer.status, &*answer.body, &*origin.last().body),
        (200, "[1, 2, 3", "[1, 2, 3")
    );
}

#[tokio::test]
async fn no_content_type_hides_members_from_the_policy() {
    let origin = Origin::with_response(|got| json_response(&got.body, "")).await;
    let request = json!({"edit": {"remove": ["admin"]}, "other": "refuse"});
    let gateway = with_route(
        &origin,
        &[("p", json!({"type": "transform", "request": request}))],
        json!({}),
    );
    let mut client = gateway.client().await;
    for (kinds, status) in [
        (
            "Content-Type: text/plain\r\nContent-Type: application/json\r\n",
            200,
        ),
        ("", 200),
        ("Content-Type: text/plain\r\n", 415),
    ] {
        let request = post(r#"{"admin":1}"#).replace("Content-Type: application/json\r\n", kinds);
        client.write(request).await;
        let answer = client.response().await;
        assert_eq!(answer.status, status, "{kinds}");
        assert!(
            status != 200 || answer.body == "{}",
            "{kinds}: {}",
            answer.body
        );
    }
}

#[tokio::test]
async fn no_target_reads_the_json_of_a_mapping_as_a_form() {
    let origin = Origin::with_response(|_| json_response("{}", "")).await;
    let edit = json!({"remove": ["role"]});
    for (request, status) in [
        (json!({"edit": edit}), 200),
        (json!({"edit": edit, "when": "has(body.role)"}), 415),
        (json!({"headers": {"set": {"x-note": "{body.note}"}}}), 415),
    ] {
        let gateway = with_route(
            &origin,
            &[("p", json!({"type": "transform", "request": request}))],
            json!({}),
        );
        for kind in [
            "",
            "Content-Type: application/json; a=application/x-www-form-urlencoded\r\n",
        ] {
            let mut client = gateway.client().await;
            let smuggler = post(r#"{"note":"&role=admin&"}"#);
            client
                .write(smuggler.replace("Content-Type: application/json\r\n", kind))
                .await;
            assert_eq!(client.response().await.status, status, "{request} {kind}");
            assert_eq!(
                header(&origin.last().head, "content-type"),
                Some("application/json")
            );
        }
    }
}

#[tokio::test]
async fn unchanged_files_of_the_route_can_be_validated_and_personal_responses_are_private() {
    let origin = Origin::with_response(|got| match header(&got.head, "if-none-match") {
        Some("\"1\"") => "HTTP/1.1 304 Not Modified\r\nETag: \"1\"\r\n\r\n".to_owned(),
        _ => "HTTP/1.1 200 OK\r\nContent-Type: font/ttf\r\nAccept-Ranges: bytes\r\nETag: \"1\"\r\n\
              Cache-Control: public, max-age=9\r\nContent-Length: 2\r\n\r\n{}"
            .to_owned(),
    })
    .await;
    let policy =
        json!({"type": "transform", "response": {"edit": {"set": {"a": "caller.consumer"}}}});
    let gateway = with_route(&origin, &[("p", policy)], json!({}));
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;

    let first = client.response().await;
    assert_eq!(header(&first.head, "accept-ranges"), Some("bytes"));
    assert_eq!(
        header(&first.head, "cache-control"),
        Some("max-age=9, private")
    );

    let tag = header(&first.head, "etag").unwrap();
    client
        .write(format!(
            "GET / HTTP/1.1\r\nHost: a\r\nIf-None-Match: {tag}\r\n\r\n"
        ))
        .await;

    let second = client.head().await;
    assert!(second.starts_with("HTTP/1.1 304"), "{second}");
    assert_eq!(header(&second, "etag"), Some(tag));
}

#[tokio::test]
async fn metrics_show_times_failed_expressions_and_memory() {
    let origin = Origin::with_body("").await;
    let request = json!({"body": "body.a", "headers": {"set": {"x-a": "{1 / body.a}"}}});
    let gateway = with_route(
        &origin,
        &[("p", json!({"type": "transform", "request": request}))],
        json!({}),
    );
    for (body, status) in [(r#"{"a": 0}"#, 200), ("{}", 400)] {
        let mut client = gateway.client().await;
        client.write(post(body)).await;
        assert_eq!(client.response().await.status, status);
    }
    for (metric, count) in [
        (
            r#"phalanx_expression_failures_total{policy="p",reason="invalid"}"#,
            1.0,
        ),
        (
            r#"phalanx_expression_failures_total{policy="p",reason="missing"}"#,
            1.0,
        ),
        (r#"phalanx_transform_seconds_count{policy="p"}"#, 2.0),
    ] {
        assert_eq!(gateway.metric(metric), Some(count), "{metric}");
    }

    let memory = || {
        gateway
            .metric(r#"phalanx_body_memory_bytes{budget="requests"}"#)
            .unwrap()
    };
    wait_until(|| memory() == 0.0).await;

    let mut slow = gateway.client().await;
    slow.write(post("[1, 2]").trim_end_matches(']')).await;
    wait_until(|| memory() > 0.0).await;
    drop(slow);
    wait_until(|| memory() == 0.0).await;
}

#[tokio::test]
async fn a_mapping_has_a_limit_of_memory_and_charges_it() {
    let request =
        json!({"to": "json", "when": "body.a.map(i, body.b + 'x').size() > 0", "body": "1"});
    let route = json!({"policies": ["p"], "respond": {"status": 200}});
    let policy = json!({"type": "transform", "request": request});
    let objects = [(Kind::Policy, "p", policy), (Kind::Route, "r", route)];
    let copies =
        |count: usize| post(&json!({"a": vec![0; count], "b": "b".repeat(100_000)}).to_string());
    let xml = post(&format!("<r>{}</r>", "<a/><b/>".repeat(40_000))).replace("/json", "/xml");
    let form = post(&"a&".repeat(100_000)).replace("/json", "/x-www-form-urlencoded");
    for (memory, request, status) in [
        (256 << 20, copies(30), 200),
        (2 << 20, copies(30), 503),
        (256 << 20, copies(200), 413),
        (256 << 20, xml, 413),
        (256 << 20, form, 413),
    ] {
        let mut settings = settings();
        settings.limits.body_memory = memory;
        let gateway = start(settings, &objects);
        let mut client = gateway.client().await;
        client.write(request).await;
        assert_eq!(client.response().await.status, status, "{memory}");
    }
}

#[tokio::test]
async fn a_body_that_has_grown_must_fit_into_the_memory_for_bodies() {
    let policy = json!({"type": "transform", "request": {"body": "body.a.map(i, body.b)"}});
    let route = json!({"policies": ["p"], "respond": {"status": 200}});
    let mut settings = settings();
    settings.limits.body_memory = 400_000;

    let gateway = start(
        settings,
        &[(Kind::Policy, "p", policy), (Kind::Route, "r", route)],
    );
    for (copies, status) in [(50, 200), (200, 503)] {
        let mut client = gateway.client().await;
        client
            .write(post(
                &json!({"a": vec![0; copies], "b": "b".repeat(1_000)}).to_string(),
            ))
            .await;
        assert_eq!(client.response().await.status, status);
    }
}

#[tokio::test]
async fn a_client_can_not_choose_a_format_that_escapes_an_edit() {
    let origin = Origin::with_response(|got| {
        let kind = header(&got.head, "accept").unwrap();
        format!("HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: 6\r\n\r\nsecret")
    })
    .await;
    let data = [
        "application/xml",
        "text/csv",
        "application/x-ndjson",
        "application/yaml",
        "application/cbor",
    ];
    let texts = [
        "text/html; charset=utf-8",
        "text/plain",
        "application/javascript",
        "text/event-stream",
    ];
    let files = ["image/svg+xml", "video/mp4", "application/octet-stream"];
    let edit = json!({"remove": ["secret"]});
    for (response, statuses) in [
        (json!({"edit": edit}), [502, 502, 200]),
        (
            json!({"edit": {"set": {"secret": "'***'"}}}),
            [502, 502, 200],
        ),
        (json!({"body": "body.id"}), [502, 502, 200]),
        (json!({"edit": edit, "other": "pass"}), [200, 200, 200]),
        (json!({"edit": edit, "other": "refuse"}), [502, 502, 502]),
        (json!({"edit": {"set": {"a": "1"}}}), [502, 200, 200]),
        (json!({"body": "{'data': body}"}), [502, 200, 200]),
        (json!({"status": "body.code"}), [200, 200, 200]),
    ] {
        let policy = json!({"type": "transform", "response": response});
        let gateway = with_route(&origin, &[("p", policy)], json!({}));
        let mut client = gateway.client().await;
        for (kinds, status) in [&data[..], &texts[..], &files[..]]
            .into_iter()
            .zip(statuses)
        {
            for kind in kinds {
                client
                    .write(format!(
                        "GET / HTTP/1.1\r\nHost: a\r\nAccept: {kind}\r\n\r\n"
                    ))
                    .await;
                assert_eq!(client.response().await.status, status, "{response} {kind}");
            }
        }
    }
}

#[tokio::test]
async fn head_does_not_get_the_length_of_an_unchanged_composition() {
    let origin = Origin::with_response(|_| json_response(r#"{"secret":1}"#, "")).await;
    let objects = [
        (
            Kind::Policy,
            "p",
            json!({"type": "transform", "response": {"edit": {"remove": ["one.secret"]}}}),
        ),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": ["p"], "compose": {"steps": {"one": {"upstream": "u"}}}}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let head = gateway
        .send("HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert!(
        head.starts_with("HTTP/1.1 200") && !head.contains("content-length"),
        "{head}"
    );
}

#[tokio::test]
async fn a_changed_etag_matches_on_a_route_without_the_policy() {
    let origin =
        Origin::with_response(|_| json_response(r#"{"secret":1}"#, "ETag: \"1\"\r\n")).await;
    let edit = json!({"type": "transform", "response": {"edit": {"remove": ["secret"]}}});
    for policy in [edit, json!({"type": "compress", "min_size": "1B"})] {
        let objects = [
            (Kind::Policy, "p", policy),
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (
                Kind::Route,
                "read",
                json!({"hosts": ["read"], "policies": ["p"], "upstream": "u"}),
            ),
            (
                Kind::Route,
                "write",
                json!({"hosts": ["write"], "upstream": "u"}),
            ),
        ];
        let gateway = start(settings(), &objects);
        let read =
            "HEAD / HTTP/1.1\r\nHost: read\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n";
        let head = gateway.send(read).await;
        let tag = header(&head, "etag").unwrap();
        assert_ne!(tag, "\"1\"");

        gateway
            .send(format!(
                "DELETE / HTTP/1.1\r\nHost: write\r\nIf-Match: {tag}\r\nConnection: close\r\n\r\n"
            ))
            .await;
        assert_eq!(header(&origin.last().head, "if-match"), Some("\"1\""));
    }
}
