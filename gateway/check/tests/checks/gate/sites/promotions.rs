//! A release from the site that `staging` names is no loss, but a copy from any other site is one.

use model::{Config, Kind, Op};
use serde_json::{Value, json};
use testkit::put;

use super::{FILES, copy_route, refusal, release, shop, site_route};
use crate::gate::{flag, limit, policy};

type Files<'f> = &'f [(&'f str, &'f str)];

const PDF: (&str, &str) = ("report.pdf", "report");
const PUBLIC: [(&str, &str); 3] = [
    ("index.html", "public home"),
    ("about.html", "public about"),
    ("contact.html", "public contact"),
];
const PRIVATE: [(&str, &str); 4] = [
    ("index.html", "private home"),
    ("about.html", "private about"),
    ("contact.html", "private contact"),
    PDF,
];

/// Returns a config in which `shop` has the files of `source`, and the site `copy` is on an open
/// host. Also returns the release of the `new` files to `copy`, with this `staging`.
fn prepare(source: Files<'_>, new: Files<'_>, staging: Option<&str>) -> (Config, Op) {
    let (mut config, _) = shop(source);
    let other = release(&mut config, "other", &PUBLIC);
    let first = release(&mut config, "copy", &PUBLIC);
    let spec = staging.map_or_else(|| json!({}), |name| json!({"staging": name}));
    let spec = testkit::site(&mut config, "copy", spec, new);
    let config = config.with_ops(&[other, first, copy_route("b", "/")]);
    (config, put(Kind::Site, "copy", &spec))
}

/// Returns the flag for a release to `copy`, if all of `shop` needs a key.
fn flag_beside_private(new: Files<'_>, staging: Option<&str>) -> String {
    let (config, op) = prepare(&PRIVATE, new, staging);
    flag(&config.with_ops(&[home_route("keys")]), &[op])
}

/// Returns the flag if `copy` gets the folder of its staging site `shop`, whose `/admin` needs a
/// key. `setup` changes the routes first.
fn flag_for_promotion(setup: &[Op]) -> String {
    let (config, op) = prepare(&FILES, &FILES, Some("shop"));
    flag(&config.with_ops(setup), &[op])
}

/// Returns the route for all of `shop` but `/admin`, with this policy.
fn home_route(policy: &str) -> Op {
    site_route("open", "a.example", "/", json!({"policies": [policy]}))
}

fn allow_list() -> Value {
    json!({"type": "ip", "allow": ["10.0.0.0/8"]})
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
fn the_folder_of_a_private_site_must_not_go_into_a_site_that_does_not_name_it() {
    for (staging, expected) in [(None, "keys"), (Some("other"), "keys"), (Some("shop"), "")] {
        assert_eq!(
            flag_beside_private(&PRIVATE, staging),
            expected,
            "{staging:?}"
        );
    }
}

#[test]
fn common_page_names_do_not_make_a_private_site_count_as_staging() {
    let new = [&PUBLIC[..], &[PDF]].concat();
    assert_eq!(flag_beside_private(&new, None), "keys");
    assert_eq!(flag_beside_private(&new, Some("shop")), "");
}

#[test]
fn a_refusal_offers_the_link_only_if_it_would_help() {
    let (config, op) = prepare(&FILES, &FILES, None);
    let ops = [op];
    let message = refusal(&config, &ops);
    assert!(message.ends_with("leave it out of the site"), "{message}");

    let message = refusal(&config.with_ops(&[home_route("keys")]), &ops);
    for expected in [
        "leave it out of the site. To publish it in this release only, use `--unprotect`",
        "If site shop is the staging site of copy, give site copy `staging: shop`",
        "That setting stays, and lets ALL files of site shop be published in site copy without a \
         confirmation",
    ] {
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_refusal_offers_no_link_to_a_site_that_has_one() {
    let (config, op) = prepare(&PRIVATE, &PRIVATE, Some("other"));
    let message = refusal(&config.with_ops(&[home_route("keys")]), &[op]);
    assert!(message.contains("leave it out of the site"), "{message}");
    assert!(!message.contains("staging"), "{message}");
}

#[test]
fn a_part_that_staging_protects_more_than_its_home_page_must_stay_protected() {
    assert_eq!(flag_for_promotion(&[]), "keys");
    for spec in blocklists().into_iter().chain([allow_list()]) {
        let setup = [policy("addresses", spec.clone()), home_route("addresses")];
        assert_eq!(flag_for_promotion(&setup), "keys", "{spec}");
    }
}

#[test]
fn production_may_protect_a_part_with_another_policy_but_not_with_a_blocklist() {
    let flag_with = |spec: Value| {
        let route = json!({"site": "copy", "policies": ["addresses"]});
        let route = site_route("b-admin", "b.example", "/admin", route);
        flag_for_promotion(&[policy("addresses", spec), route])
    };
    assert_eq!(flag_with(allow_list()), "");
    for spec in blocklists() {
        assert_eq!(flag_with(spec.clone()), "keys", "{spec}");
    }
}

#[test]
fn a_required_limit_does_not_protect_a_part_in_production() {
    let required = json!({"for": ["b.example/admin"], "policies": ["limit"]});
    let setup = [
        policy("limit", limit(9)),
        put(Kind::Requirement, "limited", &required),
    ];
    assert_eq!(flag_for_promotion(&setup), "keys");
}

#[test]
fn without_a_home_page_a_promotion_leaves_behind_only_what_all_routes_of_staging_have() {
    for (policies, expected) in [(json!([]), "keys"), (json!(["keys"]), "")] {
        let docs = site_route("open", "a.example", "/docs", json!({"policies": policies}));
        assert_eq!(flag_for_promotion(&[docs]), expected, "{policies}");
    }
}
