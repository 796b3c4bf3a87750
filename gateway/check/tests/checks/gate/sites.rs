//! A second way to a protected file of a site is a loss.

use model::{Config, Kind, Op};
use serde_json::{Value, json};
use testkit::put;

use super::{delete, flag, policy, route_with};

const FILES: [(&str, &str); 3] = [
    ("index.html", "home"),
    ("admin/index.html", "secret"),
    ("docs/a b.html", "docs"),
];

fn site_route(name: &str, host: &str, prefix: &str, mut spec: Value) -> Op {
    spec["hosts"] = json!([host]);
    spec["match"] = json!([{"path": {"prefix": prefix}}]);
    if spec["site"].is_null() {
        spec["site"] = json!("shop");
    }
    put(Kind::Route, name, &spec)
}

fn admin_route() -> Op {
    site_route(
        "admin",
        "a.example",
        "/admin",
        json!({"policies": ["keys"]}),
    )
}

/// Returns a config with the site `shop` on `a.example`, where `/admin` needs a key. Also returns
/// the spec of the site.
fn shop(files: &[(&str, &str)]) -> (Config, Value) {
    let mut config = Config::default();
    let spec = testkit::site(&mut config, "shop", json!({}), files);
    let upstream = json!({"targets": [{"address": "10.0.0.1:80"}]});
    let config = config.with_ops(&[
        put(Kind::Upstream, "u", &upstream),
        put(Kind::Site, "shop", &spec),
        policy("keys", json!({"type": "api-key"})),
        site_route("open", "a.example", "/", json!({})),
        admin_route(),
    ]);
    (config, spec)
}

#[test]
fn another_host_or_a_rewrite_must_not_reach_a_protected_file() {
    let (before, _) = shop(&FILES);
    let rewrite = |path: Value| json!({"request": {"path": path}});
    for (host, prefix, spec, expected) in [
        ("b.example", "/", json!({}), "keys"),
        ("b.example", "/", json!({"policies": ["keys"]}), ""),
        ("b.example", "/docs", json!({}), ""),
        ("a.example", "/x", rewrite(json!({"prefix": "/"})), "keys"),
        (
            "a.example",
            "/x",
            rewrite(json!({"full": "/admin/"})),
            "keys",
        ),
        ("a.example", "/x", rewrite(json!({"prefix": "/docs"})), ""),
    ] {
        let ops = [site_route("second", host, prefix, spec.clone())];
        assert_eq!(flag(&before, &ops), expected, "{host}{prefix} {spec}");
    }
}

#[test]
fn the_fallback_must_not_be_a_protected_file() {
    let (before, mut spec) = shop(&FILES);
    for (fallback, expected) in [("/index.html", ""), ("/admin/index.html", "keys")] {
        spec["fallback"] = json!(fallback);
        let ops = [put(Kind::Site, "shop", &spec)];
        assert_eq!(flag(&before, &ops), expected, "{fallback}");
    }
}

#[test]
fn a_new_copy_of_a_site_must_not_open_its_files() {
    let (before, spec) = shop(&FILES);
    let ops = [
        put(Kind::Site, "copy", &spec),
        site_route("second", "b.example", "/", json!({"site": "copy"})),
    ];
    assert_eq!(flag(&before, &ops), "keys");
}

#[test]
fn only_the_release_that_opens_a_protected_file_needs_a_confirmation() {
    let (config, _) = shop(&FILES[..1]);
    let mut config = config.with_ops(&[site_route("second", "b.example", "/", json!({}))]);
    for (file, expected) in [("admin/1.js", "keys"), ("admin/2.js", "")] {
        let spec = testkit::site(&mut config, "shop", json!({}), &[FILES[0], (file, "")]);
        let ops = [put(Kind::Site, "shop", &spec)];
        assert_eq!(flag(&config, &ops), expected, "{file}");
        config = config.with_ops(&ops);
    }
}

#[test]
fn a_site_can_replace_an_upstream_if_the_protections_stay() {
    let (with_site, _) = shop(&FILES);
    assert_eq!(flag(&with_site, &[delete(Kind::Route, "admin")]), "admin");

    let admin = json!({
        "hosts": ["a.example"],
        "match": [{"path": {"prefix": "/admin"}}],
        "policies": ["keys"],
    });
    let to_upstream = [route_with("admin", admin)];
    assert_eq!(flag(&with_site, &to_upstream), "");

    let with_upstream = with_site.with_ops(&to_upstream);
    assert_eq!(flag(&with_upstream, &[admin_route()]), "");
    let open = site_route("admin", "a.example", "/admin", json!({}));
    assert_eq!(flag(&with_upstream, &[open]), "admin");
}
