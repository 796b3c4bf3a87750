//! Encoded and double slashes reach the target as they did before, or the report says why not.

use gateway_proxy::CompiledConfig;
use import::{Effect, Finding, Imported, Options};

use crate::{config, route};

fn nginx(locations: &str, options: &Options) -> Imported {
    let text = format!("server {{ client_max_body_size 0; {locations} }}");
    import::nginx("n", &text, &|_: &str| Vec::new(), options).unwrap()
}

/// Returns the name of the route that takes a path, or `None` if the path is refused.
fn route_for(imported: &Imported, path: &str) -> Option<String> {
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap();
    route(&compiled, "GET", &format!("http://a.example{path}"))
}

fn upstream_for<'i>(imported: &'i Imported, path: &str) -> Option<&'i str> {
    imported.value["routes"][route_for(imported, path)?.as_str()]["upstream"].as_str()
}

/// Returns the finding that names both `raw_path` and routes.
fn finding(imported: &Imported) -> Option<&Finding> {
    imported
        .findings
        .iter()
        .find(|finding| finding.text.contains("raw_path") && !finding.routes.is_empty())
}

#[test]
fn nginx_keeps_encoded_slashes_unless_it_rewrites_the_path() {
    for (content, is_raw) in [
        ("proxy_pass http://t;", true),
        ("proxy_pass http://t$request_uri;", true),
        ("proxy_pass http://t$uri;", false),
        ("proxy_pass http://t/a/;", false),
        ("proxy_pass http://t/b/;", false),
        ("rewrite ^/a/(.*)$ /b/$1 break; proxy_pass http://t;", false),
    ] {
        let imported = nginx(
            &format!("location /a/ {{ {content} }}"),
            &Options::default(),
        );
        assert_eq!(
            upstream_for(&imported, "/a/b%2Fc"),
            is_raw.then_some("t"),
            "{content}"
        );
        assert_eq!(finding(&imported).is_none(), is_raw, "{content}");
    }
}

#[test]
fn traefik_and_kong_keep_encoded_slashes_when_they_strip_a_prefix() {
    let traefik = "http:
  routers: {a: {rule: 'PathPrefix(`/a/`)', middlewares: [m], service: t}}
  middlewares: {m: {stripPrefix: {prefixes: [/a]}}}
  services: {t: {loadBalancer: {servers: [{url: 'http://t'}]}}}";
    let kong = "services: [{name: t, url: 'http://t', routes: [{paths: [/a/]}]}]";
    let options = Options::default();
    for imported in [
        import::traefik(&[("t", traefik)], &|_| None, &options),
        import::kong("k", kong, &options),
    ] {
        assert_eq!(upstream_for(&imported.unwrap(), "/a/b%2Fc"), Some("t"));
    }
}

#[test]
fn a_redirect_to_another_host_accepts_encoded_slashes() {
    let imported = nginx(
        "return 301 https://b.example$request_uri;",
        &Options::default(),
    );
    assert!(route_for(&imported, "/a%2Fb").is_some());
}

#[test]
fn no_spelling_of_a_path_bypasses_a_protected_route() {
    let with_old = Options {
        old_gateway: Some("http://old".to_owned()),
        ..Options::default()
    };
    for (check, options, is_reported) in [
        ("allow 10.0.0.0/8; deny all;", &Options::default(), false),
        ("unknown_check on;", &Options::default(), false),
        ("unknown_check on;", &with_old, true),
    ] {
        let locations = format!(
            "location / {{ proxy_pass http://open; }} location /api/ {{ proxy_pass http://api; }}
             location /admin/ {{ {check} proxy_pass http://admin; }}"
        );
        let imported = nginx(&locations, options);
        for path in ["//admin/x", "/admin%2Fx", "/%61dmin/x", "/x/../admin/x"] {
            assert_ne!(
                upstream_for(&imported, path),
                Some("open"),
                "{check} {path}"
            );
        }
        assert_eq!(
            upstream_for(&imported, "/api/a%2Fb"),
            Some("api"),
            "{check}"
        );
        assert_eq!(
            finding(&imported).map(|finding| finding.effect),
            is_reported.then_some(Effect::Breaking)
        );

        if is_reported {
            assert_eq!(upstream_for(&imported, "/admin/a%2Fb"), Some("old-gateway"));
        }
    }
}

#[test]
fn findings_name_all_routes_of_a_location_by_their_final_names() {
    let locations = "location = /a { proxy_pass http://t; }
        location /a/ { rewrite ^/a/([0-9]+)/x$ /x/$1 break; mirror /m; proxy_pass http://t; }";
    let imported = nginx(locations, &Options::default());
    let found = imported
        .findings
        .iter()
        .find(|finding| finding.text.contains("`mirror`"))
        .unwrap();
    assert!(
        found
            .routes
            .contains(&route_for(&imported, "/a/7/x").unwrap()),
        "{found}"
    );
    assert!(
        found
            .routes
            .contains(&route_for(&imported, "/a/y").unwrap()),
        "{found}"
    );
    assert!(
        !found.routes.contains(&route_for(&imported, "/a").unwrap()),
        "{found}"
    );
}

#[test]
fn the_report_abridges_the_routes_of_a_finding_and_the_document_lists_all() {
    let locations =
        ["a", "b", "c"].map(|name| format!("location /{name}/ {{ proxy_pass http://t/; }}"));
    let imported = nginx(&locations.concat(), &Options::default());
    let finding = finding(&imported).unwrap();
    assert!(finding.to_string().ends_with(" and 1 more)"), "{finding}");
    assert!(
        imported
            .document
            .contains(&format!("(routes {})", finding.routes.join(", ")))
    );
}

#[test]
fn no_spelling_of_a_path_bypasses_changes_to_request_headers() {
    for (inner, outer, is_raw) in [
        ("X-Role ''", "X-A a", false),
        ("X-Role guest", "X-A a", false),
        ("X-Role guest", "X-Role ''", true),
        ("X-Role ''", "X-Role $http_x_role", false),
        ("X-Role $http_x_role", "X-Role $http_x_role", true),
    ] {
        let locations = format!(
            "location /api/int/ {{ proxy_set_header {inner}; proxy_pass http://inner; }}
             location / {{ proxy_set_header {outer}; proxy_pass http://outer; }}"
        );
        let imported = nginx(&locations, &Options::default());
        assert_eq!(
            upstream_for(&imported, "/api//int/x") == Some("outer"),
            is_raw,
            "{locations}"
        );
        assert_eq!(finding(&imported).is_none(), is_raw, "{locations}");
    }
}

#[test]
fn a_trailing_slash_that_another_route_blocks_is_reported() {
    for (content, is_blocked) in [
        ("root /www;", true),
        ("return 403;", true),
        ("return 204;", false),
        ("deny 10.0.0.1; proxy_pass http://t;", true),
        ("proxy_pass http://u;", false),
    ] {
        let locations = format!(
            "location = /upload {{ {content} }} location /upload/ {{ proxy_pass http://t; }}"
        );
        let imported = nginx(&locations, &Options::default());
        assert_eq!(
            route_for(&imported, "/upload/") == route_for(&imported, "/upload"),
            is_blocked,
            "{content}"
        );

        let found = imported
            .findings
            .iter()
            .find(|finding| finding.text.contains("`/upload/` goes to"));
        assert_eq!(
            found.map(|finding| finding.effect),
            is_blocked.then_some(Effect::Breaking),
            "{content}"
        );
    }
}

#[test]
fn a_line_feed_bypasses_no_regex() {
    let locations = r"location / { proxy_pass http://t; }
        location ~ ^/public/.*\.php$ { proxy_pass http://public; }
        location ~ \.php$ { deny all; }";
    let imported = nginx(locations, &Options::default());
    for path in ["/a.php%0a", "/public/a%0Ab.php"] {
        assert_eq!(route_for(&imported, path), None, "{path}");
    }
    assert_eq!(upstream_for(&imported, "/a%0Ab"), Some("t"));
}
