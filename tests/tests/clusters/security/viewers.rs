//! Viewers see no credentials and no content of clients, in any operation of the admin API.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
};

use phalanx_tests::{Cluster, Origin, folders::write_file, http, until_true};
use serde_json::{Value, json};

/// Stands in each value that viewers must not see. No name in this file shows that its value is
/// secret.
const MARKER: &str = "hush";

fn document(origin: &Origin) -> Value {
    let at = |path: &str| json!([{"path": {"prefix": path}}]);
    let changes = json!({"set": {"x-a": "hush"}, "add": {"x-b": "hush {request.method + 'hush'}"}});
    let mapping = json!({
        "when": "request.method != 'hush' // hush",
        "headers": changes,
        "query": {"set": {"a": "hush"}},
        "edit": {"set": {"a": "'hush'"}},
    });
    let by = json!([{"header": "x-tenant"}, {"expression": "request.query.q + 'hush'"}]);
    let step = json!({
        "upstream": "origin",
        "method": "POST",
        "path": "/hooks/0123456789abhush",
        "query": {"a": "hush"},
        "headers": {"x-a": "hush"},
        "body": "{'a': 'hush'}",
        "when": "request.method != 'hush'",
        "default": {"a": ["hush"]},
        "safe": true,
    });
    json!({
        "version": 1,
        "upstreams": {
            "origin": {
                "targets": [{"address": origin.address.to_string()}],
                "health": {"active": {"http": {"path": "/health?a=hush"}}},
            },
        },
        "policies": {
            "change": {"type": "transform", "request": mapping},
            "rules": {
                "type": "authorize",
                "allow": [{"when": "int('hush' + request.method) == 1"}],
            },
            "tokens": {
                "type": "introspect",
                "issuer": "http://a:hush@127.0.0.1:1",
                "audience": ["a"],
                "url": "http://127.0.0.1:1/?a=hush",
                "client": {"id": "a", "secret": "stored"},
            },
            "limit": {"type": "rate-limit", "by": by, "limit": {"requests": 1, "per": "1h"}},
            "monthly": {"type": "quota", "by": by, "limit": {"requests": 5, "per": "month"}},
            "pages": {"type": "cache", "ttl": {"200": "1h"}},
            "shield": {"type": "waf", "shadow": false},
        },
        "routes": {
            "fixed": {
                "match": [
                    {"headers": {"x-a": {"exact": "hush"}}, "query": {"a": {"regex": "hush.*"}}},
                ],
                "respond": {"status": 200, "headers": {"x-a": "hush"}, "body": "hush"},
            },
            "changed": {
                "match": at("/changed"),
                "policies": ["change"],
                "upstream": "origin",
                "request": {"headers": changes, "path": {"full": "/a?b=hush"}},
                "response": {"headers": changes},
            },
            "composed": {
                "match": at("/composed"),
                "compose": {"steps": {"a": step}, "respond": {"body": "'hush'"}},
            },
            "ruled": {"match": at("/ruled"), "policies": ["rules"], "upstream": "origin"},
            "guarded": {"match": at("/guarded"), "policies": ["tokens"], "upstream": "origin"},
            "limited": {
                "match": at("/limited"),
                "policies": ["limit", "monthly"],
                "upstream": "origin",
            },
            "cached": {"match": at("/cached"), "policies": ["pages"], "upstream": "origin"},
            "shielded": {
                "match": at("/shielded"),
                "policies": ["shield"],
                "respond": {"status": 200},
            },
        },
        "sinks": {
            "out": {
                "type": "otlp",
                "upstream": "origin",
                "path": "/hush",
                "headers": {"x-a": "hush"},
                "logs": {"when": "false && path == 'hush'"},
            },
        },
    })
}

/// Stores the site `app`, whose file has the marker. Viewers can't get its chunks.
fn add_site(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("app");
    write_file(&folder.join("index.html"), MARKER);
    let socket = admin.socket().to_str().unwrap();
    let folder = folder.to_str().unwrap();
    cluster.gwctl(&["--socket", socket, "site", "set", "app", folder]);

    let target = "/v1/files/sites/app";
    let listed = admin.must("GET", target, &Value::Null);
    let chunks = json!({"digests": listed["files"]["index.html"]["chunks"]});
    for (role, status) in [("operator", 200), ("viewer", 403)] {
        let answer = admin.ask_with("POST", target, &[("x-phalanx-role", role)], &chunks);
        assert_eq!(answer.unwrap().status, status, "{role}");
    }
}

/// Sends requests with the marker in the query, the headers and the body. Returns the id of an
/// attack.
fn send_requests(cluster: &Cluster) -> String {
    let proxy = cluster.nodes[0].proxy;
    let mut headers = ["x-tenant", "user-agent", "referer"]
        .map(|name| (name, MARKER))
        .to_vec();
    for path in ["/cached", "/limited", "/limited", "/ruled", "/nowhere"] {
        http::get(proxy, &format!("{path}?q=hush"), &headers).unwrap();
    }

    let form = ("content-type", "application/x-www-form-urlencoded");
    headers.extend([("cookie", "a=hush"), ("authorization", "Bearer hush"), form]);
    http::get(proxy, "/guarded?q=hush", &headers).unwrap();
    let mut connection = http::connect(proxy).unwrap();
    let body = b"comment=hush<script>&hush<script>=1";
    let refused =
        http::exchange(&mut connection, "POST", "/shielded?q=hush", &headers, body).unwrap();
    refused.json()["request_id"].as_str().unwrap().to_owned()
}

/// Returns the requests with which the test calls an operation.
fn requests(method: &str, path: &str, document: &Value, attack: &str) -> Vec<(String, Value)> {
    let with = |queries: &[&str]| -> Vec<(String, Value)> {
        queries
            .iter()
            .map(|query| (format!("{path}?{query}"), Value::Null))
            .collect()
    };
    let named = |name: &str| {
        (
            format!("{}{name}", path.split('{').next().unwrap()),
            Value::Null,
        )
    };
    match (method, path) {
        ("POST", "/v1/explain") => {
            let routes = document["routes"].as_object().unwrap().keys();
            let request = |route| json!({"method": "GET", "url": format!("http://a/{route}")});
            routes
                .map(|route| (path.to_owned(), request(route)))
                .collect()
        }
        ("POST", "/v1/explain/tcp") => vec![(path.to_owned(), json!({}))],
        // These have no content, or the test reads it while requests run.
        ("POST", "/v1/session") | ("DELETE", "/v1/login") | (_, "/v1/tap") => Vec::new(),
        // This needs an ACME authority, and has only its errors and a fingerprint.
        (_, "/v1/certificates/{name}/renewal") => Vec::new(),
        (_, "/v1/config") => with(&["", "format=yaml", "revision=2"]),
        (_, "/v1/diff") => with(&["from=1"]),
        (_, "/v1/history/{revision}") => vec![named("2")],
        (_, "/v1/cache/pages") => with(&["url=http://localhost/cached"]),
        (_, "/v1/waf/requests/{id}" | "/v1/requests/{id}") => vec![named(attack)],
        (_, "/v1/traffic") => with(&["by=route", "by=path", "by=consumer", "by=target", "by=code"]),
        (_, "/v1/traffic/compare") => with(&["revision=2"]),
        (_, "/v1/secrets/{name}") => vec![named("stored")],
        (_, "/v1/sites/{name}" | "/v1/files/sites/{name}") => vec![named("app")],
        ("GET", _) if path.ends_with("/{name}") => {
            let objects = document[path.split('/').nth(2).unwrap()].as_object();
            objects
                .into_iter()
                .flatten()
                .map(|(name, _)| named(name))
                .collect()
        }
        ("GET", _) if !path.contains('{') => with(&[""]),
        _ => panic!("add a request for {method} {path} to this test"),
    }
}

#[test]
fn no_operation_shows_a_viewer_a_credential_or_the_content_of_a_client() {
    let cluster = Cluster::form(1);
    let origin = Origin::start();
    let admin = cluster.admin(0);
    let document = document(&origin);
    admin.must("PUT", "/v1/secrets/stored", &json!({"value": MARKER}));
    admin.must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    add_site(&cluster);
    let trial = json!({"method": "GET", "url": "http://a/?hush", "document": r#"{"version": 1}"#});
    admin.must("POST", "/v1/explain", &trial);

    let mut tap = UnixStream::connect(admin.socket()).unwrap();
    tap.write_all(b"GET /v1/tap HTTP/1.1\r\nhost: a\r\nx-phalanx-role: viewer\r\n\r\n")
        .unwrap();
    let mut lines = BufReader::new(tap).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains("200"));
    let attack = send_requests(&cluster);
    let is_last = |line: String| {
        assert!(!line.contains(MARKER), "{line}");
        line.contains("/shielded")
    };
    assert!(lines.any(is_last));

    // Operators see the marker, so viewers would have a chance to.
    let finding = format!("/v1/waf/requests/{attack}");
    let pages = "/v1/cache/pages?url=http://localhost/cached";
    for target in [
        "/v1/config",
        "/v1/limits",
        "/v1/usage",
        "/v1/waf/exceptions",
        &finding,
        pages,
    ] {
        until_true(target, || {
            admin
                .must("GET", target, &Value::Null)
                .to_string()
                .contains(MARKER)
        });
    }

    let mut seen = String::new();
    let description = admin.must("GET", "/openapi.json", &Value::Null);
    for (path, methods) in description["paths"].as_object().unwrap() {
        let operations = methods.as_object().unwrap().iter();
        for (method, _) in
            operations.filter(|(_, operation)| operation["x-phalanx-role"] == "viewer")
        {
            let method = method.to_uppercase();
            for (target, body) in requests(&method, path, &document, &attack) {
                let answer = admin
                    .ask_with(&method, &target, &[("x-phalanx-role", "viewer")], &body)
                    .unwrap();
                let text = String::from_utf8_lossy(&answer.body);
                assert!(
                    answer.status == 200 && !text.contains(MARKER),
                    "{method} {target}: {text}"
                );
                seen.push_str(&text);
            }
        }
    }

    for useful in [
        "ARGS:comment",
        "Cross-site scripting",
        "x-tenant <hidden",
        "request.query.q + '<hidden",
    ] {
        assert!(seen.contains(useful), "viewers don't see {useful}");
    }
}
