//! A second way to a protected file of a site is a loss.

mod promotions;

use std::ops::Range;

use base::clock::Timestamp;
use gateway_check::{Write, gate};
use gateway_routes::CompiledConfig;
use model::{Config, Kind, Op, Owner, Revision, gate::Intent};
use serde_json::{Value, json};
use testkit::put;

use super::{delete, flag, judge, policy, route_with};

const FILES: [(&str, &str); 3] = [
    ("index.html", "home"),
    ("admin/index.html", "secret"),
    ("docs/a b.html", "docs"),
];
/// Files that unrelated apps have in common.
const SHARED: [(&str, &str); 5] = [
    ("favicon.ico", "icon"),
    ("vendor.js", "vendor"),
    ("empty.html", ""),
    ("LICENSE", "licence"),
    ("404.html", "not found"),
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

/// Adds the files to `config`, and returns the operation that releases them.
fn release(config: &mut Config, site: &str, files: &[(&str, &str)]) -> Op {
    let spec = testkit::site(config, site, json!({}), files);
    put(Kind::Site, site, &spec)
}

/// Returns an open route to the site `copy`, on `b.example`.
fn copy_route(name: &str, prefix: &str) -> Op {
    site_route(name, "b.example", prefix, json!({"site": "copy"}))
}

/// Returns the config after an operation that undoes these revisions.
fn commit(before: &Config, op: &Op, undone: &Range<Revision>) -> Config {
    let ops = std::slice::from_ref(op);
    before
        .with_ops(ops)
        .into_committed(before, ops, undone, Timestamp::now())
}

/// Returns the flag for the release of a protected page of `shop` to the existing public site
/// `copy`, after these operations.
fn flag_for_copy(setup: &[Op]) -> String {
    let (mut config, _) = shop(&FILES);
    let first = release(&mut config, "copy", &[("index.html", "other")]);
    let second = release(&mut config, "copy", &[("index.html", "secret")]);
    let config = config.with_ops(&[first, copy_route("b", "/")]);
    flag(&config.with_ops(setup), &[second])
}

fn refusal(before: &Config, ops: &[Op]) -> String {
    let judged = judge(before, ops, Owner::Platform, &Intent::default());
    judged.unwrap_err().to_string()
}

#[test]
fn a_deleted_route_must_not_uncover_a_protected_file() {
    let cover = |name: &str, prefix: &str| {
        let matches = json!([{"path": {"prefix": prefix}}]);
        route_with(name, json!({"hosts": ["b.example"], "match": matches}))
    };
    let (before, _) = shop(&FILES);
    let before = before.with_ops(&[
        site_route("b", "b.example", "/", json!({})),
        cover("api", "/api"),
        cover("staff", "/admin"),
    ]);
    assert_eq!(flag(&before, &[delete(Kind::Route, "api")]), "");
    assert_eq!(flag(&before, &[delete(Kind::Route, "staff")]), "keys");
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
fn a_new_site_or_a_release_must_not_publish_a_protected_page() {
    let with_more = [FILES[0], FILES[1], FILES[2], ("more.txt", "more")];
    for (files, expected) in [
        (&FILES[..], "keys"),
        (&with_more[..], "keys"),
        (&[("index.html", "secret")][..], "keys"),
        (&[("404.html", "secret")][..], "keys"),
        (&[FILES[0], FILES[2]][..], ""),
    ] {
        let (mut config, _) = shop(&FILES);
        let ops = [release(&mut config, "copy", files), copy_route("b", "/")];
        assert_eq!(flag(&config, &ops), expected, "new site: {files:?}");

        let first = release(&mut config, "copy", &[("index.html", "other")]);
        let config = config.with_ops(&[first, copy_route("b", "/")]);
        assert_eq!(flag(&config, &ops[..1]), expected, "release: {files:?}");
    }
}

#[test]
fn an_exact_copy_must_not_publish_any_protected_file() {
    let (before, spec) = shop(&[FILES[0], ("admin/users.json", "users")]);
    let ops = [put(Kind::Site, "copy", &spec), copy_route("b", "/")];
    assert_eq!(flag(&before, &ops), "keys");
}

#[test]
fn a_later_route_or_fallback_of_a_copy_must_not_publish_a_protected_page() {
    let (config, mut spec) = shop(&FILES);
    let ops = [put(Kind::Site, "copy", &spec), copy_route("docs", "/docs")];
    assert_eq!(flag(&config, &ops), "");

    let config = config.with_ops(&ops);
    let message = refusal(&config, &[copy_route("b", "/")]);
    let expected = "route b serves /admin/index.html of site copy, which is a copy of \
                    /admin/index.html of site shop";
    assert!(message.contains(expected), "{message}");

    spec["fallback"] = json!("/admin/index.html");
    assert_eq!(flag(&config, &[put(Kind::Site, "copy", &spec)]), "keys");
}

#[test]
fn a_release_of_the_parent_folder_must_not_move_a_protected_page_to_an_open_path() {
    let (mut config, _) = shop(&FILES);
    let files = [
        ("dist/index.html", "home"),
        ("dist/admin/index.html", "secret"),
    ];
    let ops = [release(&mut config, "shop", &files)];
    assert_eq!(flag(&config, &ops), "keys");
}

#[test]
fn apps_may_share_files_that_are_no_documents() {
    let (config, _) = shop(&[&SHARED[..], &[("index.html", "private")]].concat());
    let closed = site_route("open", "a.example", "/", json!({"policies": ["keys"]}));
    let mut config = config.with_ops(&[closed]);

    let files = [&SHARED[..], &[("index.html", "public")]].concat();
    let ops = [release(&mut config, "copy", &files), copy_route("b", "/")];
    assert_eq!(flag(&config, &ops), "");
}

#[test]
fn a_release_must_not_move_a_protected_page_to_an_open_route_of_its_site() {
    let docs = site_route("open", "a.example", "/docs", json!({}));
    for protected in ["/admin", "/"] {
        let (config, _) = shop(&FILES);
        let admin = site_route(
            "admin",
            "a.example",
            protected,
            json!({"policies": ["keys"]}),
        );
        let mut config = config.with_ops(&[docs.clone(), admin]);
        let ops = [release(
            &mut config,
            "shop",
            &[("docs/admin/index.html", "secret")],
        )];
        assert_eq!(flag(&config, &ops), "keys", "{protected}");
    }
}

#[test]
fn a_copy_must_not_publish_a_page_that_only_a_refusal_or_a_requirement_protects() {
    let refusing = json!({
        "hosts": ["a.example"],
        "match": [{"path": {"prefix": "/admin"}}],
        "respond": {"status": 403},
    });
    assert_eq!(flag_for_copy(&[route_with("admin", refusing)]), "admin");

    let required = json!({"for": ["a.example/admin"], "policies": ["keys"]});
    let setup = [
        delete(Kind::Route, "admin"),
        put(Kind::Requirement, "staff", &required),
    ];
    assert_eq!(flag_for_copy(&setup), "keys");
}

#[test]
fn an_undo_must_not_restore_protected_assets_to_an_open_host() {
    let (mut config, _) = shop(&FILES[..1]);
    let files = [FILES[0], ("admin/1.js", "secret")];
    let mut version = |keep: &str, files: &[(&str, &str)]| {
        let spec = json!({"assets": "/admin", "keep": keep});
        put(
            Kind::Site,
            "shop",
            &testkit::site(&mut config, "shop", spec, files),
        )
    };
    let first = version("7d", &files);
    let second = version("7d", &files[..1]);
    let withdrawal = version("0s", &files[..1]);
    for op in [&first, &second, &withdrawal] {
        config = commit(&config, op, &Range::default());
    }
    let withdrawn = config.revision;

    let open = [site_route("second", "b.example", "/", json!({}))];
    assert_eq!(flag(&config, &open), "");
    let before = config.with_ops(&open);
    let ops = [second];
    assert_eq!(flag(&before, &ops), "");

    let empty = CompiledConfig::new(policies_standard::standard());
    let installed = empty.install(&before).unwrap();
    for last in [withdrawn, before.revision] {
        let write = Write {
            before: &before,
            after: &commit(&before, &ops[0], &(withdrawn..last.next())),
            ops: &ops,
            sender: Owner::Platform,
            intent: &Intent::default(),
        };
        assert_eq!(gate(&installed, write).unwrap_err().unprotect, ["keys"]);
    }
}

#[test]
fn another_host_must_not_reach_the_protected_assets_that_a_release_keeps() {
    let (mut config, _) = shop(&FILES);
    let files = [FILES[0], ("admin/1.js", "secret")];
    let spec = testkit::site(&mut config, "shop", json!({"assets": "/admin"}), &files);
    let mut config = config.with_ops(&[put(Kind::Site, "shop", &spec)]);

    for (keep, expected) in [("7d", "keys"), ("0s", "")] {
        let spec = json!({"assets": "/admin", "keep": keep});
        let spec = testkit::site(&mut config, "shop", spec, &files[..1]);
        let ops = [
            put(Kind::Site, "shop", &spec),
            site_route("second", "b.example", "/", json!({})),
        ];
        assert_eq!(flag(&config, &ops), expected, "{keep}");
    }
}

#[test]
fn a_protection_on_one_of_two_hosts_is_refused_with_the_other_route() {
    let (config, _) = shop(&FILES);
    let second = site_route("second", "b.example", "/", json!({}));
    let config = config.with_ops(&[second, delete(Kind::Route, "admin")]);
    assert_eq!(
        refusal(&config, &[admin_route()]),
        "routes.admin: route second is another way to /admin/index.html of site shop, so GET \
         b.example/admin/ avoids the protection that route admin gives to GET a.example/admin/: \
         protect the file on route second too, or move it to a separate site"
    );
}

#[test]
fn a_folder_without_its_slash_may_redirect_to_a_protected_index_but_not_serve_it() {
    let exact = |name: &str, path: &str, mut spec: Value| {
        spec["hosts"] = json!(["a.example"]);
        spec["match"] = json!([{"path": {"exact": path}}]);
        spec["site"] = json!("shop");
        put(Kind::Route, name, &spec)
    };
    let protect = |path: &str| exact("admin", path, json!({"policies": ["keys"]}));
    let (config, _) = shop(&FILES);
    let redirecting = exact("bare", "/admin", json!({}));
    let config = config.with_ops(&[redirecting, delete(Kind::Route, "admin")]);
    assert_eq!(flag(&config, &[protect("/admin/index.html")]), "");

    let rewrite = json!({"request": {"path": {"full": "/admin/"}}});
    let serving = [exact("bare", "/admin", rewrite)];
    for path in ["/admin/", "/admin/index.html"] {
        let before = config.with_ops(&[protect(path)]);
        assert_eq!(flag(&before, &serving), "keys", "{path}");
    }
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
