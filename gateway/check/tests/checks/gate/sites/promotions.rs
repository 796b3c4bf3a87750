//! A release from staging to production is no loss, but a copy in an unrelated site is one.

use model::{Kind, Op};
use serde_json::{Value, json};
use testkit::put;

use super::{FILES, copy_route, release, shop, site_route};
use crate::gate::{flag, limit, policy};

type Files<'f> = &'f [(&'f str, &'f str)];

const PDF: (&str, &str) = ("report.pdf", "report");
const HOME: (&str, &str) = ("index.html", "public home");
const ABOUT: (&str, &str) = ("about.html", "public about");
const PRIVATE_HOME: (&str, &str) = ("index.html", "private home");
const PRIVATE_ABOUT: (&str, &str) = ("about.html", "private about");

/// Returns the flag for a release to the site `copy`, which has the `old` files on an open host.
/// The site `shop` has the files of `source`. `setup` changes the routes first.
fn flag_for_release(setup: &[Op], source: Files<'_>, old: Files<'_>, new: Files<'_>) -> String {
    let (mut config, _) = shop(source);
    let first = release(&mut config, "copy", old);
    let second = release(&mut config, "copy", new);
    let config = config.with_ops(&[first, copy_route("b", "/")]);
    flag(&config.with_ops(setup), &[second])
}

/// Like [`flag_for_release`], if all of `shop` needs a key.
fn flag_beside_private(source: Files<'_>, old: Files<'_>, new: Files<'_>) -> String {
    flag_for_release(&[home_route("keys")], source, old, new)
}

/// Like [`flag_for_release`], if `copy` gets the folder of `shop`, whose `/admin` needs a key.
fn flag_for_same_folder(setup: &[Op]) -> String {
    flag_for_release(setup, &FILES, &[HOME], &FILES)
}

/// Returns the route for all of `shop` but `/admin`, with this policy.
fn home_route(policy: &str) -> Op {
    site_route("open", "a.example", "/", json!({"policies": [policy]}))
}

/// Returns a route for all of `copy` with this policy.
fn production_route(policy: &str) -> Op {
    let spec = json!({"site": "copy", "policies": [policy]});
    site_route("b", "b.example", "/", spec)
}

/// Returns policies that admit everybody but a few clients.
fn blocklists() -> [Value; 3] {
    let blocked = ["192.0.2.1"];
    [
        json!({"type": "ip", "deny": blocked}),
        json!({"type": "ip", "allow": ["0.0.0.0/0"], "deny": blocked}),
        json!({"type": "authorize", "deny": [{"addresses": blocked}]}),
    ]
}

#[test]
fn only_the_first_release_from_staging_to_production_needs_a_confirmation() {
    let (config, _) = shop(&FILES);
    let staging = site_route("open", "a.example", "/", json!({"policies": ["keys"]}));
    let mut config = config.with_ops(&[staging]);

    for (version, expected) in [("1", "keys"), ("2", "")] {
        let files = [("index.html", version)];
        let to_staging = release(&mut config, "shop", &files);
        config = config.with_ops(&[to_staging]);

        let ops = [release(&mut config, "copy", &files), copy_route("b", "/")];
        assert_eq!(flag(&config, &ops), expected, "{version}");
        config = config.with_ops(&ops);
    }
}

#[test]
fn a_site_without_a_home_page_counts_as_staging_only_if_all_its_routes_are_protected() {
    for (policies, expected) in [(json!([]), "keys"), (json!(["keys"]), "")] {
        let docs = site_route("open", "a.example", "/docs", json!({"policies": policies}));
        assert_eq!(flag_for_same_folder(&[docs]), expected, "{policies}");
    }
}

#[test]
fn a_required_policy_that_decides_no_access_does_not_make_a_copy_a_promotion() {
    for host in ["a.example", "b.example"] {
        let required = json!({"for": [host], "policies": ["limit"]});
        let setup = [
            policy("limit", limit(9)),
            put(Kind::Requirement, "limited", &required),
        ];
        let names = flag_for_same_folder(&setup);
        assert!(names.contains("keys"), "{host}: {names}");
    }
}

#[test]
fn one_document_of_a_private_site_must_not_go_into_an_unrelated_site() {
    let intranet = [
        PRIVATE_HOME,
        PRIVATE_ABOUT,
        PDF,
        ("staff.html", "staff"),
        ("pay.csv", "pay"),
    ];
    let flag = flag_beside_private(&intranet, &[HOME, ABOUT], &[HOME, ABOUT, PDF]);
    assert_eq!(flag, "keys");
}

#[test]
fn the_copies_and_the_pages_that_all_sites_have_do_not_show_that_a_tiny_site_is_staging() {
    let not_found = ("404.html", "not found");
    let second = ("plan.pdf", "plan");
    let old = [HOME, not_found];
    for (own, copied) in [
        (&[][..], &[PDF][..]),
        (&[PRIVATE_HOME][..], &[PDF][..]),
        (&[PRIVATE_HOME, not_found][..], &[PDF][..]),
        (&[PRIVATE_HOME][..], &[PDF, second][..]),
    ] {
        let source = [own, copied].concat();
        let new = [&old[..], copied].concat();
        assert_eq!(
            flag_beside_private(&source, &old, &new),
            "keys",
            "{source:?}"
        );
    }
}

#[test]
fn a_small_site_is_not_the_staging_of_a_larger_site_that_has_its_paths() {
    let old = [
        HOME,
        ABOUT,
        ("prices.html", "prices"),
        ("jobs.html", "jobs"),
    ];
    let new = [&old[..], &[PDF]].concat();
    let flag = flag_beside_private(&[PRIVATE_HOME, PRIVATE_ABOUT, PDF], &old, &new);
    assert_eq!(flag, "keys");
}

#[test]
fn production_may_get_the_folder_of_staging_with_any_new_documents() {
    for folder in [&[PDF][..], &[PRIVATE_HOME, PRIVATE_ABOUT, PDF][..]] {
        assert_eq!(
            flag_beside_private(folder, &[HOME], folder),
            "",
            "{folder:?}"
        );
    }
}

#[test]
fn production_may_get_the_pages_of_staging_with_its_own_settings() {
    let staging = [PRIVATE_HOME, PDF, ("settings.json", "staging")];
    let new = [PRIVATE_HOME, PDF, ("settings.json", "production")];
    assert_eq!(flag_beside_private(&staging, &[HOME], &new), "");
}

#[test]
fn production_may_get_a_release_while_staging_is_one_ahead() {
    let first = [("index.html", "home 1"), ("about.html", "about 1")];
    let second = [("index.html", "home 2"), ("about.html", "about 2"), PDF];
    let third = [
        ("index.html", "home 3"),
        second[1],
        PDF,
        ("news.html", "news"),
    ];
    assert_eq!(flag_beside_private(&third, &first, &second), "");
}

#[test]
fn builds_for_different_base_urls_may_share_a_new_document_only_at_the_same_path() {
    let pages = [("terms.html", "terms"), ("jobs.html", "jobs")];
    let staging = [&pages[..], &[PRIVATE_HOME, PRIVATE_ABOUT, PDF]].concat();
    let old = [&pages[..], &[HOME, ABOUT]].concat();
    for (path, expected) in [(PDF.0, ""), ("other.pdf", "keys")] {
        let new = [&old[..], &[(path, PDF.1)]].concat();
        assert_eq!(
            flag_beside_private(&staging, &old, &new),
            expected,
            "{path}"
        );
    }
}

#[test]
fn a_blocklist_does_not_make_a_public_site_count_as_staging() {
    for spec in blocklists() {
        let setup = [policy("blocked", spec.clone()), home_route("blocked")];
        assert_eq!(flag_for_same_folder(&setup), "keys", "{spec}");
    }
}

#[test]
fn an_allow_list_protects_a_copy_but_a_blocklist_does_not() {
    let flag_with = |spec: Value| {
        flag_for_same_folder(&[policy("addresses", spec), production_route("addresses")])
    };
    assert_eq!(
        flag_with(json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
        ""
    );
    for spec in blocklists() {
        assert_eq!(flag_with(spec.clone()), "keys", "{spec}");
    }
}

#[test]
fn a_promotion_may_leave_behind_the_blocklist_of_a_whole_site_but_not_that_of_a_path() {
    let [blocklist, ..] = blocklists();
    let blocked = policy("blocked", blocklist);
    let admin = json!({"policies": ["blocked"]});
    let admin = site_route("admin", "a.example", "/admin", admin);

    let mut setup = vec![blocked, admin];
    assert_eq!(flag_for_same_folder(&setup), "blocked");
    setup.push(home_route("blocked"));
    assert_eq!(flag_for_same_folder(&setup), "");
}
