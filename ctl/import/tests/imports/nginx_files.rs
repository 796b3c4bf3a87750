//! Locations of nginx that serve files. They become sites, unless that would publish more.

use gateway_proxy::CompiledConfig;
use import::{Effect, Imported, Options};
use model::api::ExplainRequest;
use serde_json::{Value, json};

use crate::{config, route};

const APP: &str = "root /www; location / { try_files $uri $uri/ /index.html; }";

/// Imports a server for `a.example`.
fn server(text: &str) -> Imported {
    let text = format!("server {{ server_name a.example; {text} }}");
    import::nginx("n", &text, &|_: &str| Vec::new(), &Options::default()).unwrap()
}

fn compile(imported: &Imported) -> CompiledConfig {
    CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap()
}

/// Returns the route for a path.
fn get(imported: &Imported, path: &str) -> Value {
    let url = format!("http://a.example{path}");
    let name = route(&compile(imported), "GET", &url).unwrap();
    imported.value["routes"][name.as_str()].clone()
}

/// Asserts how the action for a path begins, in the words of `route explain`. The redirect of a
/// route counts like the redirect of a site.
#[track_caller]
fn assert_action(imported: &Imported, path: &str, want: &str) {
    let request = ExplainRequest {
        method: "GET".to_owned(),
        url: format!("http://a.example{path}"),
        ..ExplainRequest::default()
    };
    let action = match get(imported, path)["redirect"]["path"]["full"].as_str() {
        Some(location) => format!("redirect to {location}"),
        None => compile(imported).explain(&request).action.unwrap(),
    };
    let document = &imported.document;
    assert!(action.starts_with(want), "{path}: {action}\n{document}");
}

/// Returns the site for a path, or null.
fn site(imported: &Imported, path: &str) -> Value {
    let route = get(imported, path);
    imported.value["sites"][route["site"].as_str().unwrap_or_default()].clone()
}

/// Returns the effect of the first finding that contains `part`.
fn effect(imported: &Imported, part: &str) -> Option<Effect> {
    let mut findings = imported.findings.iter();
    let found = findings.find(|finding| finding.text.contains(part));
    found.map(|finding| finding.effect)
}

#[test]
fn an_app_with_an_api_imports_whole() {
    let imported = server(&format!(
        r#"{APP} index index.html index.htm; gzip on;
           location /assets/ {{ expires 1y; add_header Cache-Control "public, immutable"; }}
           location /api/ {{ proxy_pass http://api; }}
           location ~ /\. {{ deny all; }}"#
    ));
    let document = &imported.document;
    assert_eq!(imported.closed, 0, "{document}");
    let mut findings = imported.findings.iter();
    assert!(
        findings.all(|finding| finding.effect >= Effect::Changed),
        "{document}"
    );

    assert_eq!(
        site(&imported, "/cart/7"),
        json!({"from": "/www", "fallback": "/index.html"})
    );
    assert_eq!(site(&imported, "/assets/a.js"), json!({"from": "/www"}));
    assert_eq!(
        get(&imported, "/assets/a.js")["response"]["headers"],
        json!({"set": {"cache-control":
            "{response.status < 400 ? 'max-age=31536000, public, immutable' : 'no-cache'}"}})
    );
    assert_eq!(get(&imported, "/api/orders")["upstream"], "api");
    for path in ["/.env", "/assets/.env"] {
        assert_eq!(get(&imported, path)["respond"]["status"], 403, "{path}");
    }

    assert_eq!(effect(&imported, "uploads all files"), Some(Effect::Step));
    for part in ["only navigations", "begin with a dot"] {
        assert_eq!(effect(&imported, part), Some(Effect::Changed), "{part}");
    }
}

#[test]
fn the_usual_forms_of_try_files_become_sites() {
    let plain = json!({"from": "/www"});
    let app = json!({"from": "/www", "fallback": "/index.html"});
    for (files, want) in [
        ("$uri =404", &plain),
        ("$uri $uri/ =404", &plain),
        ("$uri /index.html", &app),
        ("$uri $uri/ /index.html?$args", &app),
    ] {
        // The second server has no location.
        for text in [
            format!("location / {{ root /www/; try_files {files}; }}"),
            format!("root /www; try_files {files};"),
        ] {
            assert_eq!(&site(&server(&text), "/a"), want, "{text}");
        }
    }
}

#[test]
fn a_site_gets_only_the_files_of_its_location() {
    let imported = server(
        "root /srv/app;
         location / { proxy_pass http://app; }
         location /static/ { }
         location = /robots.txt { }
         location = /terms { alias /srv/legal/terms.html; }
         location /shop/ { alias /srv/shop/; try_files $uri /shop/index.html; }",
    );
    for (path, want, rewrite) in [
        (
            "/static/a.css",
            json!({"from": "/srv/app/static"}),
            json!({"prefix": "/"}),
        ),
        (
            "/robots.txt",
            json!({"from": "/srv/app/robots.txt"}),
            json!({"full": "/robots.txt"}),
        ),
        (
            "/terms",
            json!({"from": "/srv/legal/terms.html"}),
            json!({"full": "/terms.html"}),
        ),
        (
            "/shop/cart",
            json!({"from": "/srv/shop", "fallback": "/index.html"}),
            json!({"prefix": "/"}),
        ),
    ] {
        assert_eq!(site(&imported, path), want, "{path}");
        assert_eq!(get(&imported, path)["request"]["path"], rewrite, "{path}");
    }
    assert_eq!(get(&imported, "/settings.py")["upstream"], "app");
}

#[test]
fn a_folder_redirects_to_its_slash_with_and_without_a_regex_location() {
    for (locations, top_folder) in [
        (
            "location /docs { alias /srv/manual; }",
            "redirect to /docs/",
        ),
        ("location /docs { root /srv; }", "redirect to /docs/"),
        (
            "root /srv; location /docs { } location /docs/ { expires 1d; }",
            "redirect to /docs/",
        ),
        // These locations don't match `/docs`.
        ("location /docs/ { alias /srv/manual/; }", "forward to app"),
        ("location /docs/ { root /srv; }", "forward to app"),
    ] {
        for regex in ["", r"location ~ /\. { deny all; }"] {
            let imported = server(&format!(
                "location / {{ proxy_pass http://app; }} {locations} {regex}"
            ));
            assert_action(&imported, "/docs", top_folder);
            assert_action(&imported, "/docs/", "serve /index.html");
            assert_action(&imported, "/docs/sub", "redirect to /docs/sub/");
            assert_action(&imported, "/docs/sub/", "serve /sub/index.html");
        }
    }
}

#[test]
fn the_redirect_of_a_folder_has_the_checks_and_headers_of_its_location() {
    let imported = server(
        r"location /docs { alias /srv/manual; allow 10.0.0.0/8; deny all; expires 1d; }
          location ~ /\. { deny all; }",
    );
    let redirect = get(&imported, "/docs");
    let files = get(&imported, "/docs/a");
    assert_eq!(redirect["redirect"]["status"], 301);
    assert_eq!(redirect["policies"][0], "ip");
    assert_eq!(redirect["response"], files["response"]);
}

#[test]
fn a_regex_location_wins_against_the_redirect_of_a_folder() {
    let imported = server("location /docs { alias /srv/manual; } location ~ cs$ { return 204; }");
    assert_eq!(get(&imported, "/docs")["respond"]["status"], 204);
    assert_eq!(site(&imported, "/docs/a")["from"], "/srv/manual");
}

#[test]
fn locations_that_protect_files_still_take_their_requests() {
    let imported = server(&format!(
        r"{APP}
          location /private/ {{ internal; }}
          location /staff/ {{ allow 10.0.0.0/8; deny all; }}
          location ~* \.(sql|bak|php)$ {{ deny all; }}"
    ));
    assert_eq!(site(&imported, "/")["from"], "/www");
    assert_eq!(get(&imported, "/private/a")["respond"]["status"], 404);
    assert_eq!(get(&imported, "/staff/a")["policies"][0], "ip");
    assert_eq!(get(&imported, "/a/dump.SQL")["respond"]["status"], 403);
}

#[test]
fn a_location_that_does_more_than_send_files_is_closed() {
    for (inner, beside, reason) in [
        ("autoindex on;", "", "`autoindex`"),
        ("ssi on;", "", "`ssi`"),
        ("passenger_enabled on;", "", "`passenger_enabled`"),
        ("root /www/$host;", "", "has variables"),
        ("root html;", "", "is relative"),
        ("alias /other;", "", "paths of this location"),
        ("index index.php index.html;", "", "only index"),
        ("try_files $uri /index.php;", "", "this `try_files`"),
        ("try_files $uri $uri.html =404;", "", "this `try_files`"),
        ("try_files $uri @a;", "location @a { }", "this `try_files`"),
        ("error_page 404 = @a;", "location @a { }", "named location"),
        ("rewrite ^ /b.html break;", "", "new path"),
        ("", "location /b { fastcgi_pass a:9000; }", "their sources"),
        (
            "",
            r"location ~ \.php$ { proxy_pass http://a; }",
            "their sources",
        ),
    ] {
        let imported = server(&format!("root /www; location /a/ {{ {inner} }} {beside}"));
        let route = get(&imported, "/a/x");
        assert_eq!(route["respond"]["status"], 501, "{inner} {beside}");
        let mut findings = imported.findings.iter();
        assert!(
            findings.any(|found| found.effect == Effect::Closed && found.text.contains(reason)),
            "{}",
            imported.document
        );
    }
}

#[test]
fn an_index_or_a_fallback_skips_no_check() {
    for beside in [
        "location = /index.html { deny all; }",
        "location = /a/index.html { allow 10.0.0.0/8; deny all; }",
        "location /a/index { internal; }",
        r"location ~ ^/a/.*\.html$ { return 403; }",
        "location = /index.html { root /other; }",
        r"if ($uri ~ \.html$) { return 403; }",
    ] {
        let route = get(&server(&format!("{APP} {beside}")), "/a/");
        assert_eq!(route["respond"]["status"], 501, "{beside}");
    }

    let open_part =
        server("root /www; deny all; location /a/ { allow all; try_files $uri /index.html; }");
    assert_eq!(get(&open_part, "/a/x")["respond"]["status"], 501);
}

#[test]
fn the_headers_of_the_index_are_reported() {
    for (header, want) in [
        ("Cache-Control no-store", Effect::Changed),
        ("X-Frame-Options DENY", Effect::Breaking),
    ] {
        let imported = server(&format!(
            "{APP} location = /index.html {{ add_header {header}; }}"
        ));
        assert_eq!(imported.closed, 0);
        assert_eq!(effect(&imported, "name the file"), Some(want), "{header}");
    }
}

#[test]
fn the_page_for_404_is_reported_unless_the_site_has_it() {
    for (location, is_reported) in [
        ("location = /404.html { internal; }", false),
        ("location = /404.html { internal; root /errors; }", true),
    ] {
        let imported = server(&format!("root /www; error_page 404 /404.html; {location}"));
        assert_eq!(site(&imported, "/a"), json!({"from": "/www"}));
        assert_eq!(effect(&imported, "`error_page`").is_some(), is_reported);
    }
}
