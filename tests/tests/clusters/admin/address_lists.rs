//! An address list is set, exported, reverted and fetched like all files of the config.

use std::fs;

use phalanx_tests::{folders::write_file, gwctl::formed, http};
use serde_json::Value;

const DOCUMENT: &str = "\
version: 1
address_lists:
  drop: {from: drop.txt, private: keep}
policies:
  edge: {type: ip, deny: [{list: drop}]}
upstreams:
  app: {targets: [{address: '127.0.0.1:9'}]}
routes:
  all: {policies: [edge], respond: {status: 200}}
  app: {hosts: [app.example], policies: [edge], upstream: app}
";

#[test]
fn an_address_list_is_replaced_exported_reverted_and_fetched() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let path = |name: &str| dir.path().join(name);
    let status = || http::get(cluster.nodes[0].proxy, "/", &[]).unwrap().status;

    let list =
        "; DROP\n192.0.2.128/25 ; SBL2\n192.0.2.0/25 ; SBL1\n198.51.100.0/24\n203.0.113.0/24\n";
    write_file(&path("drop.txt"), list);
    write_file(&path("gateway.yaml"), DOCUMENT);
    let document = path("gateway.yaml");
    gwctl.must(&format!("apply --wait all -f {}", document.display()));
    assert_eq!(status(), 200);

    // The list keeps its `private: keep`.
    let longer = format!("{list}127.0.0.1\n");
    let plan = gwctl.feed("address-list set drop - --dry-run", &longer);
    assert!(plan.out.contains("networks: 3 before, 4 after"), "{plan:?}");
    write_file(&path("drop.txt"), longer);
    let set = format!("address-list set drop {}", path("drop.txt").display());
    let revision = gwctl.json(&format!("{set} --wait all"))["revision"].clone();
    assert_eq!(status(), 403);
    assert_eq!(gwctl.json("address-list get drop")["spec"]["networks"], 4);

    write_file(&path("drop.txt"), "192.0.2.0/24\n");
    let cause = "address list drop loses half or more of its networks (4 before, 1 after)";
    gwctl.fails(&set, 1, cause);

    let mut export = gwctl.json("export");
    let prune = |document: String| {
        let ran = gwctl.feed("apply -f - --prune -o json", &document);
        let applied: Value = serde_json::from_str(&ran.out).unwrap();
        applied["changed"].as_bool().unwrap()
    };
    assert_eq!(export["address_lists"]["drop"]["private"], "keep");
    assert!(!prune(export.to_string()));
    export.as_object_mut().unwrap().remove("address_lists");
    assert!(!prune(export.to_string()));
    gwctl.fails("address-list delete drop", 1, "is still used by");

    gwctl.must(&format!("revert {revision} --yes --wait all"));
    assert_eq!(status(), 200);
    let folder = path("out");
    gwctl.must(&format!("address-list get drop --to {}", folder.display()));
    let stored = fs::read_to_string(folder.join("networks.txt")).unwrap();
    assert_eq!(stored, "192.0.2.0/24\n198.51.100.0/24\n203.0.113.0/24\n");

    let typo = gwctl.feed("address-list set drpo -", list);
    assert!(
        typo.err.contains("no policy uses address list drpo"),
        "{typo:?}"
    );
}
