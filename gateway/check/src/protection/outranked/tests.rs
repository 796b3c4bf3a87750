//! Tests of the warnings about requests that a route does not get.

use gateway_routes::CompiledConfig;
use model::{Config, Op, document::Document};
use serde_json::{Value, json};

/// Reads a route from words such as `prefix=/admin method=POST policy=keys`.
fn route(words: &str) -> Value {
    let mut route = json!({"match": [{}], "respond": {"status": 200}});
    for word in words.split_whitespace() {
        match word.split_once('=').unwrap() {
            ("host", host) => route["hosts"] = json!([host]),
            ("policy", name) => route["policies"] = json!([name]),
            ("status", status) => {
                route["respond"]["status"] = json!(status.parse::<u16>().unwrap())
            }
            (action @ ("upstream" | "redirect"), name) => {
                route.as_object_mut().unwrap().remove("respond");
                route[action] = match action {
                    "upstream" => json!(name),
                    _ => json!({"host": name}),
                };
            }
            ("method", methods) => route["match"][0]["methods"] = methods.split(',').collect(),
            ("header", name) => route["match"][0]["headers"] = json!({name: {"present": true}}),
            ("no-header", name) => route["match"][0]["headers"] = json!({name: {"present": false}}),
            ("scheme", scheme) => route["match"][0]["scheme"] = json!(scheme),
            (kind, path) => route["match"][0]["path"] = json!({kind: path}),
        }
    }
    route
}

/// Returns the operations that create two policies, the upstream `app` and the routes.
fn create(routes: &[&str]) -> Vec<Op> {
    let policies = json!({"keys": {"type": "api-key"}, "other": {"type": "api-key"}});
    let mut document = json!({"version": 1, "policies": policies});
    document["upstreams"]["app"] = json!({"targets": [{"address": "a:1"}]});
    for (number, words) in routes.iter().enumerate() {
        document["routes"][format!("r{number}")] = route(words);
    }
    Document::read(&document.to_string())
        .unwrap()
        .change(&Config::default())
        .ops
}

/// Returns the warnings for the routes `r0`, `r1` and so on. They must be the same if only one of
/// the first two routes is new.
fn warnings(routes: &[&str]) -> String {
    let ops = create(routes);
    let config = Config::default().with_ops(&ops);
    let mut found = crate::warnings(
        &CompiledConfig::new(policies_standard::standard()),
        &config,
        &ops,
    );
    // The two policies get warnings of their own.
    found.retain(|warning| !warning.starts_with("policy "));

    let installed = CompiledConfig::new(policies_standard::standard())
        .install(&config)
        .unwrap();
    for op in ops
        .iter()
        .filter(|op| ["r0", "r1"].contains(&op.name().as_str()))
    {
        assert_eq!(
            crate::warnings(&installed, &config, std::slice::from_ref(op)),
            found,
            "{routes:?}"
        );
    }
    found.join("\n")
}

#[test]
fn a_route_that_takes_protected_requests_is_named_with_an_example() {
    for (protected, open, request) in [
        ("prefix=/admin", "host=a.example", "GET a.example/admin"),
        (
            "prefix=/admin host=*.example",
            "host=*.a.example",
            "GET any.a.example/admin",
        ),
        ("prefix=/admin", "template=/{page}/edit", "GET /admin/edit"),
        ("prefix=/admin", "template=/admin/{rest...}", "GET /admin/"),
        ("prefix=/admin", "template=/admin/{id}", "GET /admin/1"),
        ("prefix=/admin", "prefix=/admin header=x-beta", "GET /admin"),
        ("prefix=/admin", "prefix=/admin scheme=https", "GET /admin"),
        (
            "prefix=/admin",
            "prefix=/admin method=GET,POST,PUT,DELETE",
            "GET /admin",
        ),
        ("prefix=/admin", r"regex=/admin/.+\.css", "GET /admin/a.css"),
        (
            "prefix=/admin",
            "regex=(?i)^/admin/health$",
            "GET /admin/health",
        ),
        ("", r"regex=.*\.css", "GET /"),
        (
            "prefix=/api method=DELETE",
            "prefix=/api/items",
            "DELETE /api/items",
        ),
        (
            "prefix=/api header=x-admin",
            "prefix=/api method=GET",
            "GET /api",
        ),
        (
            "template=/{tenant}/admin/{id}",
            "template=/acme/{page}/new",
            "GET /acme/admin/new",
        ),
        (
            "regex=/api/v[0-9]+/admin",
            "prefix=/api/v27",
            "GET /api/v27/admin",
        ),
        ("regex=/(admin|staff)/.+", "prefix=/staff", "GET /staff/"),
        ("regex=/(admin|staff)(/.*)?", "prefix=/staff", "GET /staff"),
        (r"regex=.*\.php", "prefix=/blog/old", "GET /blog/old"),
        (
            "regex=.*/admin/.*",
            r"regex=.*\.(css|png|js)",
            "GET /admin/",
        ),
        (
            "regex=/api/v[0-9]+/admin/.*",
            r"regex=/api/v1/.*\.json",
            "GET /api/v1/admin/",
        ),
        (
            "regex=/[^/]+/private/.*",
            r"regex=/files/.*\.pdf",
            "GET /files/private/",
        ),
        (
            "regex=/(admin|staff)/.*",
            "regex=/admin/pub/.*",
            "GET /admin/pub/",
        ),
    ] {
        let found = warnings(&[&format!("{protected} policy=keys"), open]);
        assert!(
            found.starts_with(request),
            "{protected} beside {open}: {found}"
        );
        assert!(
            found.contains("goes to route r1") && found.contains("lacks policy keys"),
            "{found}"
        );
    }
    for open in ["host=a.example", "regex=/internal/report[0-9]+"] {
        let found = warnings(&["prefix=/internal status=403", open]);
        assert!(found.contains("does not refuse it"), "{open}: {found}");
    }
}

#[test]
fn a_redirect_does_not_hide_the_same_page_with_a_final_slash() {
    let text = warnings(&[
        "exact=/Admin/users policy=keys upstream=app",
        "host=a.example prefix=/admin upstream=app",
        "host=a.example template=/admin/{page} redirect=b.example",
    ]);
    assert!(
        text.contains("GET a.example/admin/users/ fits route r0 ")
            && text
                .contains(" if the target ignores case and a final slash, but goes to route r1 "),
        "{text}"
    );
}

#[test]
fn exceptions_and_equally_protected_routes_are_quiet() {
    let admin = "prefix=/admin policy=keys";
    for routes in [
        &[admin, ""][..],
        &[admin, "exact=/admin/health"],
        &[admin, "prefix=/admin/1"],
        &[admin, "template=/admin/{id}/avatar"],
        &[admin, "prefix=/admin method=GET"],
        &[admin, "prefix=/admin host=inside.example"],
        &[admin, r"regex=.*\.css"],
        &[admin, "regex=/admin/.+ policy=other"],
        &[admin, "regex=/admin/.+ status=403"],
        &[
            admin,
            "host=a.example",
            "host=a.example prefix=/admin policy=keys",
        ],
        &[admin, "regex=/admin/public/.+", "prefix=/admin/public"],
        &["regex=^/admin/.* policy=keys", "prefix=/admin/health", ""],
        &[
            "template=/users/{id}/{tab} policy=keys",
            "template=/users/{id}/avatar",
        ],
        &["regex=/admin/.* policy=keys", "regex=/admin/pub/.*"],
        &["policy=keys", "host=docs.example"],
        &[
            r"regex=.*/\..* status=403",
            "prefix=/app",
            r"regex=/app/(.*/)?\..* status=403",
        ],
        &["status=404", "regex=/v[0-9]+/.*"],
    ] {
        assert_eq!(warnings(routes), "", "{routes:?}");
    }
}

#[test]
fn a_route_is_unreachable_only_if_it_loses_all_requests() {
    for (loser, winner, is_unreachable) in [
        ("prefix=/api", "regex=/api.*", true),
        ("regex=/users/[0-9]+", "template=/users/{id}", true),
        ("prefix=/api/v1 header=x-a", "template=/api/{rest...}", true),
        ("prefix=/api", "regex=/api(/[0-9]+)?", false),
        ("regex=/users/.+", "template=/users/{id}", false),
        ("regex=/(cart|shop)", "exact=/cart", false),
        ("template=/users/{id}", "exact=/users/1", false),
        (
            "prefix=/api",
            "prefix=/api method=GET,POST,PUT,DELETE",
            false,
        ),
        ("prefix=/api", "prefix=/api scheme=https", false),
        ("prefix=/api", "prefix=/api no-header=x-a", false),
    ] {
        let found = warnings(&[loser, winner]);
        assert_eq!(
            found.starts_with("route r0 gets no requests"),
            is_unreachable,
            "{loser}: {found}"
        );
    }
}

#[test]
fn a_protected_regex_that_leaves_longer_paths_open_gets_a_warning() {
    let ops = create(&["regex=/v[0-9]+/admin policy=keys", ""]);
    let found = crate::warnings(
        &CompiledConfig::new(policies_standard::standard()),
        &Config::default().with_ops(&ops),
        &ops,
    )
    .concat();
    assert!(
        found.contains("/admin/1, and route r1 lacks policy keys"),
        "{found}"
    );
    assert_eq!(warnings(&["regex=/v[0-9]+/admin$ policy=keys", ""]), "");
    assert_eq!(
        warnings(&["regex=/v[0-9]+/admin policy=keys", "policy=keys"]),
        ""
    );
}

#[test]
fn a_regex_without_operators_gets_a_warning() {
    for regex in ["/admin", "(?i)/api/admin", r"/\.git"] {
        assert!(
            warnings(&[&format!("regex={regex}")]).contains("must match the whole path"),
            "{regex}"
        );
    }
    for regex in [
        "^/admin$",
        "^/admin/.*",
        "^/admin(/.*)?",
        "/users/[0-9]+",
        r"/a\*",
    ] {
        assert_eq!(warnings(&[&format!("regex={regex}")]), "", "{regex}");
    }
}
