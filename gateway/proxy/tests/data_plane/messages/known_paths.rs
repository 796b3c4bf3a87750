//! Paths that some targets read differently from the gateway. In other gateways and servers, each
//! of them has bypassed policies.

use crate::support::{TestGateway, header, recorder::Recorder, settings, start, status};
use model::Kind;
use serde_json::json;

async fn get(gateway: &TestGateway, path: &str) -> String {
    gateway
        .send(format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
        ))
        .await
}

/// Starts a gateway with five routes: `/admin` refuses all clients, `/old` redirects to `/new`,
/// `/files` is forwarded as `/data`, `/cut` is forwarded without its prefix, and all other paths
/// are forwarded unchanged.
async fn start_gateway() -> (Recorder, TestGateway) {
    let target = Recorder::start().await;
    let prefix = |prefix: &str| json!([{"path": {"prefix": prefix}}]);
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": target.address.to_string()}]}),
        ),
        (
            Kind::Policy,
            "inside",
            json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
        ),
        (
            Kind::Route,
            "admin",
            json!({"match": prefix("/admin"), "policies": ["inside"], "upstream": "u"}),
        ),
        (
            Kind::Route,
            "old",
            json!({
                "match": prefix("/old"),
                "redirect": {"path": {"prefix": "/new"}, "status": 308},
            }),
        ),
        (
            Kind::Route,
            "files",
            json!({
                "match": prefix("/files"),
                "request": {"path": {"prefix": "/data"}},
                "upstream": "u",
            }),
        ),
        (
            Kind::Route,
            "cut",
            json!({"match": prefix("/cut"), "request": {"path": {"prefix": "/"}}, "upstream": "u"}),
        ),
        (Kind::Route, "rest", json!({"upstream": "u"})),
    ];
    let gateway = start(settings(), &objects);
    (target, gateway)
}

#[tokio::test]
async fn a_path_that_targets_may_read_differently_is_refused() {
    let (target, gateway) = start_gateway().await;
    for (failure, path) in [
        (
            "Apache Shiro CVE-2020-1957, F5 BIG-IP CVE-2020-5902",
            "/public/..;/admin",
        ),
        ("the same with a value", "/public/..;a=b/admin"),
        ("the same, encoded", "/public/%2e%2E;/admin"),
        ("the same, all of it encoded", "/public/%2e%2e%3b/admin"),
        ("the same, encoded twice", "/public/%252e%252e%253b/admin"),
        ("the same with backslashes", "/public\\..;\\admin"),
        ("a single dot", "/.;/admin"),
        ("behind a redirect", "/old/..;/admin"),
        ("behind a new prefix", "/files/..;/admin"),
        ("behind a prefix that is cut off", "/cut/..;/admin"),
        (
            "Apache Shiro CVE-2020-11989, Confluence CVE-2021-26085",
            "/;/admin",
        ),
        ("Apache Shiro CVE-2020-13933", "/admin%3bx"),
        (
            "a parameter after the name of a guarded folder",
            "/admin;x/page",
        ),
        ("Spring Security CVE-2016-9879", "/public;x=%2F..%2Fadmin"),
        ("Tomcat CVE-2008-2938", "/public/%c0%ae%c0%ae/admin"),
        ("IIS MS00-078, Resin", "/public%c0%afadmin"),
        (
            "Apache httpd CVE-2021-42013",
            "/public/%%32%65%%32%65/admin",
        ),
        ("Jetty CVE-2021-34429", "/%u002e/admin"),
        ("Jetty CVE-2021-34429 with NUL", "/public/..%00/admin"),
        ("WebLogic CVE-2020-14882", "/public/%252e%252e%252fadmin"),
    ] {
        let response = get(&gateway, path).await;
        assert_eq!(
            (status(&response), target.take()),
            ("400", Vec::new()),
            "{failure}: {path}"
        );
    }
    for (failure, path) in [
        ("Apache httpd CVE-2021-41773", "/public/.%2e/admin"),
        ("Jetty CVE-2021-28164", "/%2e/admin"),
        ("behind a new prefix", "/files/../admin"),
        ("a parameter below a guarded folder", "/admin/a;x"),
    ] {
        let response = get(&gateway, path).await;
        assert_eq!(
            (status(&response), target.take()),
            ("403", Vec::new()),
            "{failure}: {path}"
        );
    }
}

#[tokio::test]
async fn other_path_parameters_are_forwarded() {
    let (target, gateway) = start_gateway().await;
    for (path, forwarded) in [
        ("/a;v=1/b", "/a;v=1/b"),
        ("/a/b;jsessionid=1.2", "/a/b;jsessionid=1.2"),
        ("/files/a;v=1", "/data/a;v=1"),
        ("/cut/a;v=1", "/a;v=1"),
        // nginx with `alias` would serve a file outside of the folder. Here, a prefix only matches
        // complete segments.
        ("/files../secret", "/files../secret"),
    ] {
        assert_eq!(status(&get(&gateway, path).await), "200", "{path}");
        assert_eq!(target.take()[0].line(), format!("GET {forwarded} HTTP/1.1"));
    }

    let response = get(&gateway, "/old/a;v=1").await;
    assert_eq!(
        (status(&response), header(&response, "location")),
        ("308", Some("http://a/new/a;v=1"))
    );
}

/// Most targets read `%40` as `@`, and `%3A` as `:`.
#[tokio::test]
async fn an_encoded_delimiter_does_not_get_around_a_route() {
    let target = Recorder::start().await;
    let open = |path| json!({"match": [{"path": path}], "upstream": "u"});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.address.to_string()}]}),
            ),
            (
                Kind::Policy,
                "inside",
                json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
            ),
            (Kind::Route, "open", open(json!({"prefix": "/v1"}))),
            (Kind::Route, "named", open(json!({"prefix": "/%40named"}))),
            (
                Kind::Route,
                "guarded",
                json!({
                    "match": [
                        {"path": {"exact": "/v1/db:drop"}},
                        {"path": {"prefix": "/v1/@private"}},
                        {},
                    ],
                    "policies": ["inside"],
                    "upstream": "u",
                }),
            ),
        ],
    );
    for path in [
        "/v1/db%3Adrop",
        "/v1/db%3adrop",
        "/v1/%40private/a",
        "/v1/%40private;x/a",
    ] {
        let response = get(&gateway, path).await;
        assert_eq!(
            (status(&response), target.take()),
            ("400", Vec::new()),
            "{path}"
        );
        assert!(response.contains("the path of another route"), "{response}");
    }

    for path in ["/v1/users/ann%40example.com", "/%40named/a"] {
        assert_eq!(status(&get(&gateway, path).await), "200", "{path}");
        assert_eq!(target.take()[0].line(), format!("GET {path} HTTP/1.1"));
    }
}

#[tokio::test]
async fn a_refusal_names_the_rule_and_the_remedy() {
    let (_target, gateway) = start_gateway().await;
    let response = get(&gateway, "/projects/a%2Fb").await;
    assert!(
        response.contains("encoded slash") && response.contains("`raw_path`"),
        "{response}"
    );
}
