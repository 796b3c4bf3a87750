//! Tests of the checks of schemas, rule sets and sites.

use super::*;
use crate::{Change, policy::TestCatalog};

const APP: &[(&str, &str)] = &[("index.html", "page"), ("assets/1.js", "one")];

/// Returns the violations of a new object `a`, each as `PATH: MESSAGE`.
pub(super) fn check(config: &Config, kind: Kind, spec: &Value) -> Vec<String> {
    let change = Change {
        base: config.revision,
        ops: vec![put(kind, "a", spec)],
    };
    let violations = crate::check::check(config, &change, &TestCatalog).into_iter();
    violations
        .map(|violation| format!("{}: {}", violation.path, violation.message))
        .collect()
}

/// Like [`check`], for an object that names these files.
pub(super) fn check_with(
    config: &Config,
    kind: Kind,
    files: &[(&str, &str)],
    mut spec: Value,
) -> Vec<String> {
    let mut config = config.clone();
    spec["digest"] = json!(assume(&mut config, &PLATFORM, files));
    check(&config, kind, &spec)
}

#[track_caller]
pub(super) fn assert_refused(violations: &[String], expected: &str) {
    assert!(
        matches!(violations, [only] if only.contains(expected)),
        "{violations:?}"
    );
}

#[track_caller]
pub(super) fn assert_accepted(violations: &[String]) {
    assert!(violations.is_empty(), "{violations:?}");
}

#[test]
fn an_object_needs_the_digest_of_files_that_its_owner_has() {
    let mut config = Config::default();
    let foreign = assume(&mut config, &team("pay"), APP);
    for (kind, command) in [
        (Kind::Schema, "gwctl schema get a"),
        (Kind::RuleSet, "gwctl rule-set get a"),
        (Kind::Site, "gwctl site get a"),
    ] {
        assert_accepted(&check_with(&config, kind, APP, json!({})));
        assert_refused(
            &check_with(&config, kind, &[], json!({})),
            "a: has no files",
        );
        assert_refused(
            &check(&config, kind, &json!({})),
            "a: has no files: set from",
        );
        assert_refused(&check(&config, kind, &json!({"digest": foreign})), command);

        let from = json!({"from": "dist"});
        assert_refused(&check(&config, kind, &from), "a.from: names a path");
        assert_refused(
            &check_with(&config, kind, APP, from),
            "a.from: names a path",
        );
    }
}

#[test]
fn the_limit_for_the_sites_of_an_owner_counts_each_copy_of_a_path_or_a_digest() {
    let largest = File {
        bytes: FILE_BYTES_MAX,
        chunks: vec![Digest::MIN; 128].into(),
    };
    for (path_bytes, listed, sites_max) in [
        (40, file(b"usual"), 1_157),
        (PATH_BYTES_MAX, file(b"usual"), 220),
        (40, largest, 62),
    ] {
        let mut list = FileList::default();
        for number in 0..1_000 {
            let path = format!("{number:0path_bytes$}");
            list.insert(&path, listed.clone()).unwrap();
        }
        let encoded = list.encode();
        let mut config = Config::default();
        let contents = &mut config.contents;
        contents.add_in_memory(&PLATFORM, encoded.chunks().cloned());
        contents.assume_version(&PLATFORM, encoded.root.digest());

        let site = json!({"digest": encoded.root.digest()});
        let others = (1..sites_max).map(|number| put(Kind::Site, &format!("site-{number}"), &site));
        let config = config.with_ops(&Vec::from_iter(others));
        assert_accepted(&check(&config, Kind::Site, &site));

        // Only the list shows that the fallback is missing, and it is not read.
        let full = config.with_ops(&[put(Kind::Site, "last", &site)]);
        let site = json!({"digest": encoded.root.digest(), "fallback": "/missing"});
        assert_refused(&check(&full, Kind::Site, &site), "may need 256 MiB");
    }
}

#[test]
fn only_a_schema_can_skip_what_is_unsupported() {
    let skip = |kind| {
        check_with(
            &Config::default(),
            kind,
            APP,
            json!({"skip_unsupported": true}),
        )
    };
    assert_accepted(&skip(Kind::Schema));
    assert_refused(&skip(Kind::RuleSet), "is only for schemas");
}

#[test]
fn an_owner_can_have_a_schema_for_each_of_many_services() {
    let mut config = Config::default();
    for number in 0..100 {
        let description = format!("title: service {number}");
        let files = [("api.yaml", description.as_str())];
        let spec = json!({"digest": assume(&mut config, &PLATFORM, &files)});
        assert_accepted(&check(&config, Kind::Schema, &spec));
        config = config.with_ops(&[put(Kind::Schema, &format!("service-{number}"), &spec)]);
    }
}

#[test]
fn a_schema_or_a_rule_set_may_have_no_private_key() {
    let pem =
        |label: &str| format!("-----BEGIN {label}-----\nhushhushhushhush\n-----END {label}-----");
    for kind in [Kind::Schema, Kind::RuleSet] {
        let with = |text: &str| check_with(&Config::default(), kind, &[("a.pem", text)], json!({}));
        assert_accepted(&with(&pem("PUBLIC KEY")));
        assert_refused(&with(&pem("PRIVATE KEY")), "a.pem has a private key");
    }
}

#[test]
fn the_fields_of_a_site_must_fit_its_files() {
    let site = |spec: Value| check_with(&Config::default(), Kind::Site, APP, spec);
    assert_accepted(&site(
        json!({"fallback": "/index.html", "assets": "/assets", "keep": "1h"}),
    ));
    assert_accepted(&site(json!({"assets": "/assets/", "keep": "0s"})));
    for (spec, expected) in [
        (
            json!({"fallback": "index.html"}),
            "fallback: must begin with a slash",
        ),
        (
            json!({"fallback": "/index.htm"}),
            "fallback: the site has no file /index.htm",
        ),
        (
            json!({"assets": "assets"}),
            "assets: must begin with a slash",
        ),
        (
            json!({"assets": "/asset"}),
            "assets: the site has no file below /asset",
        ),
        (json!({"assets": "/"}), "assets: includes /index.html"),
        (json!({"keep": "1h"}), "keep: has no effect without assets"),
    ] {
        assert_refused(&site(spec), expected);
    }
    assert_accepted(&site(json!({"keep": "0s"})));
}

#[test]
fn the_staging_of_a_site_is_another_site_of_its_owner() {
    let config = Config::default().with_ops(&[
        put(Kind::Team, "pay", &json!({})),
        put(Kind::Site, "pay.next", &json!({})),
        put(Kind::Site, "next", &json!({})),
    ]);
    let site = |staging: &str| check_with(&config, Kind::Site, APP, json!({"staging": staging}));
    assert_accepted(&site("next"));
    assert_refused(&site("a"), "a.staging: names this site");
    assert_refused(&site("missing"), "a.staging: there is no site");
    assert_refused(&site("pay.next"), "a.staging: pay.next belongs to team pay");
}

#[test]
fn a_release_may_not_change_an_asset_of_the_current_or_an_earlier_version() {
    let mut config = Config::default();
    for files in [APP, &[("assets/2.js", "two")][..]] {
        let digest = assume(&mut config, &PLATFORM, files);
        let ops = [put(
            Kind::Site,
            "a",
            &json!({"digest": digest, "assets": "/assets"}),
        )];
        let after = config.with_ops(&ops);
        let mut contents = after.contents.clone();
        contents.follow(&ops, [&config, &after], &Range::default(), Timestamp::EPOCH);
        config = after;
        config.contents = contents;
    }

    let release = |files: &[(&str, &str)]| {
        check_with(&config, Kind::Site, files, json!({"assets": "/assets"}))
    };
    assert_accepted(&release(&[("index.html", "new"), ("assets/1.js", "one")]));
    assert_accepted(&release(&[("assets/3.js", "new")]));
    for path in ["assets/1.js", "assets/2.js"] {
        assert_refused(
            &release(&[(path, "new")]),
            &format!("the contents of /{path},"),
        );
    }
}
