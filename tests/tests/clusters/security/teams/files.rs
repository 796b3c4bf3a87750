//! A team has files of its own, within its budget, and can't use or detect those of other owners.

use std::{collections::BTreeMap, path::Path};

use phalanx_tests::{
    Cluster,
    folders::{is_served, noise, write_file},
    gwctl::Gwctl,
    gwnode,
};
use serde_json::{Value, json};

use super::{HOST, apply, document, log_in, route};

/// The budget of a team has room for two such files.
const FILE_BYTES: usize = 400 << 10;

/// Writes a folder with one file, and returns the command that uploads it to a site.
fn site_set(name: &str, folder: &Path, contents: &[u8]) -> String {
    write_file(&folder.join("data.bin"), contents);
    format!("site set {name} {} --wait all", folder.display())
}

#[test]
fn a_team_has_only_its_own_files_and_its_own_budget() {
    let dir = tempfile::tempdir().unwrap();
    let budget = ("PHALANX_TEAM_FILES_BYTES_MAX".to_owned(), "1MiB".to_owned());
    let cluster = Cluster::form_of(gwnode(), BTreeMap::from([budget]), 1);
    let token = cluster.formed["admin_token"].as_str().unwrap();
    let platform = Gwctl::with_token(dir.path(), &cluster, token);
    apply(&platform, json!({"teams": {"pay": {"owns": [HOST]}}}));
    let pay = log_in(&cluster, &platform, "pay");

    let own = dir.path().join("own");
    pay.must(&site_set("pay.app", &own, &noise(1, FILE_BYTES)));
    let app = route("/", json!({"site": "pay.app"}));
    apply(&pay, json!({"routes": {"pay.app": app}}));
    assert!(is_served(&own, cluster.nodes[0].proxy, HOST));

    // The budget of a team does not apply to the platform.
    let foreign = dir.path().join("foreign");
    platform.must(&site_set("shop", &foreign, &noise(2, 3 * FILE_BYTES)));
    check_foreign_digests(&cluster, &pay);
    check_budget(&cluster, &pay, dir.path());
}

/// The digests of the platform's site `shop` are like unknown ones to the team.
fn check_foreign_digests(cluster: &Cluster, pay: &Gwctl) {
    let admin = cluster.admin(0);
    let listed = admin.must("GET", "/v1/files/sites/shop", &Value::Null);
    let digest = listed["digest"].as_str().unwrap();
    let chunks = json!({"digests": listed["files"]["data.bin"]["chunks"]});

    let copy = document(json!({"sites": {"pay.copy": {"digest": digest}}}));
    let refused = pay.feed("apply -f -", &copy);
    assert!(
        refused.code != 0 && refused.err.contains("no files with this digest"),
        "{refused:?}"
    );

    let missing = |query: &str| format!("/v1/uploads/{digest}/missing?{query}");
    let of_platform = admin.must("POST", &missing("object=shop"), &chunks);
    assert_eq!(of_platform, json!({"digests": []}));
    let of_team = admin.must("POST", &missing("object=pay.copy&team=pay"), &chunks);
    assert_eq!(of_team, chunks);
    let probe = admin.ask("POST", &missing("object=shop&team=pay"), &chunks);
    let probe = probe.unwrap();
    assert!(probe.status >= 400 || probe.json() == chunks, "{probe:?}");

    let read = admin.ask("POST", "/v1/files/sites/pay.app?team=pay", &chunks);
    assert!(read.unwrap().json()["chunks"][0].is_null());

    let upload = format!("/v1/uploads/{digest}?object=pay.copy&team=pay");
    admin.must("PUT", &upload, &json!({"bytes": 0}));
    let finish = upload.replace('?', "/finish?");
    let finished = admin.ask("POST", &finish, &json!({})).unwrap();
    assert!((400..500).contains(&finished.status), "{finished:?}");
    admin.must("DELETE", &upload, &Value::Null);
}

fn check_budget(cluster: &Cluster, pay: &Gwctl, dir: &Path) {
    let second = dir.join("second");
    let released = pay.json(&site_set("pay.app", &second, &noise(3, FILE_BYTES)));
    let revert = format!("revert {} --yes", released["revision"]);

    // The first version can make room, but the version in use can't.
    let other = dir.join("other");
    let refused = pay.run(&site_set("pay.docs", &other, &noise(4, 2 * FILE_BYTES)));
    assert!(
        refused.code != 0 && refused.err.contains("team_files_bytes_max"),
        "{refused:?}"
    );
    let dry_run = json!({"revision": released["revision"], "dry_run": true});
    cluster
        .admin(0)
        .must("POST", "/v1/revert?team=pay", &dry_run);

    pay.must(&site_set("pay.docs", &other, &noise(5, FILE_BYTES)));
    let refused = pay.run(&revert);
    assert!(
        refused.code != 0 && refused.err.contains("Upload them again"),
        "{refused:?}"
    );
    assert!(is_served(&second, cluster.nodes[0].proxy, HOST));
}
