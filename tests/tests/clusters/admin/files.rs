//! An app, its API and the description of that API are released and reverted together.

use std::{
    fs,
    path::{Path, PathBuf},
};

use phalanx_tests::{
    Cluster, Load, Origin,
    folders::{is_served, list_files, read_files, write_file},
    gwctl::Gwctl,
    http::{self, Answer},
    until_true,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cli::doc_examples::blocks;

const HOST: &str = "shop.example";

const RECIPE: &str = include_str!("../../../../docs/recipes/sites.md");

/// A cluster, and the repository of a shop.
struct Shop {
    cluster: Cluster,
    gwctl: Gwctl,
    dir: TempDir,
}

impl Shop {
    fn start(origin: &Origin, nodes: usize) -> Self {
        let dir = TempDir::new().unwrap();
        let cluster = Cluster::form(nodes);
        let token = cluster.formed["admin_token"].as_str().unwrap();
        let gwctl = Gwctl::with_token(dir.path(), &cluster, token);
        let mut blocks = blocks(RECIPE).into_iter();
        let objects = blocks.find(|block| block.language == "yaml,part").unwrap();
        let document = format!("version: 1\n{}", objects.text)
            .replace("10.0.1.11:8080", &origin.address.to_string());
        write_file(&dir.path().join("gateway.yaml"), document);
        Self {
            cluster,
            gwctl,
            dir,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a release of the app, and a description of an API with this one path.
    fn build(&self, release: u32, api_path: &str) {
        let dist = self.path("dist");
        if dist.exists() {
            fs::remove_dir_all(&dist).unwrap();
        }
        for (name, text) in [
            ("index.html".to_owned(), "page"),
            (format!("assets/app-{release}.js"), "script"),
            (format!("notes-{release}.txt"), "notes"),
        ] {
            write_file(&dist.join(name), format!("{text} {release}"));
        }

        let description = json!({
            "openapi": "3.1.0",
            "info": {"title": "shop", "version": release.to_string()},
            "paths": {api_path: {"get": {"responses": {"200": {"description": "a list"}}}}},
        });
        write_file(&self.path("openapi.json"), description.to_string());
    }

    /// Appends the document to a command.
    fn with_document(&self, command: &str) -> String {
        format!("{command} -f {}", self.path("gateway.yaml").display())
    }

    /// Applies the document, and returns the revision when all nodes serve it.
    fn apply(&self) -> u64 {
        let applied = self.gwctl.json(&self.with_document("apply --wait all"));
        applied["revision"].as_u64().unwrap()
    }

    /// Applies an export with `--prune`. Returns true if that has changed the config.
    fn prune_to(&self, export: &Value) -> bool {
        let command = "apply -f - --prune --wait all -o json";
        let ran = self.gwctl.feed(command, &export.to_string());
        assert_eq!(ran.code, 0, "{ran:?}");
        let applied: Value = serde_json::from_str(&ran.out).unwrap();
        applied["changed"].as_bool().unwrap()
    }

    fn get(&self, node: usize, path: &str) -> Answer {
        http::get(self.cluster.nodes[node].proxy, path, &[("host", HOST)]).unwrap()
    }

    fn assert_served(&self, folder: &Path) {
        for (index, node) in self.cluster.nodes.iter().enumerate() {
            assert!(is_served(folder, node.proxy, HOST), "node {index}");
        }
    }

    fn stored_chunks(&self) -> Vec<PathBuf> {
        let nodes = self.cluster.nodes.iter();
        nodes
            .flat_map(|node| list_files(&node.data.join("files")))
            .collect()
    }
}

#[test]
fn an_app_and_its_api_are_released_and_reverted_together() {
    let origin = Origin::start();
    let mut shop = Shop::start(&origin, 3);

    check_first_release(&shop);
    check_get(&shop);
    let second = check_second_release(&shop);
    check_restart(&mut shop);
    check_changed_asset(&shop);
    check_revert(&shop, second);
    check_prune(&shop);
}

fn check_first_release(shop: &Shop) {
    shop.build(1, "/api/orders");
    let (before, _) = shop.cluster.admin(0).routes();
    shop.gwctl.must(&shop.with_document("plan"));
    check_preview(shop);
    assert_eq!(shop.stored_chunks(), Vec::<PathBuf>::new());

    assert_eq!(shop.apply(), before + 1);
    shop.assert_served(&shop.path("dist"));
    assert_eq!(shop.get(0, "/api/orders").status, 200);
    for path in ["/", "/assets/app-1.js"] {
        let first = shop.get(0, path);
        assert!(first.header("etag").is_some(), "{first:?}");
        for node in 1..3 {
            assert_eq!(shop.get(node, path).header("etag"), first.header("etag"));
        }
    }

    assert_eq!(shop.apply(), before + 1, "equal files are no change");
}

/// `route explain` and `route try` use the local files, which the cluster does not have yet.
fn check_preview(shop: &Shop) {
    let preview = |verb: &str, path: &str| {
        let command = format!("route {verb} GET http://{HOST}{path}");
        shop.gwctl.json(&shop.with_document(&command))
    };
    let explanation = preview("explain", "/");
    assert_eq!(explanation["action"], "serve /index.html of site shop");
    assert_eq!(preview("try", "/")["response"]["body"], "page 1");
    assert_eq!(preview("try", "/api/carts")["policy"], "contract");
}

/// Leaves the first release in the folder `first`.
fn check_get(shop: &Shop) {
    for (kind, folder) in [("site", "first"), ("schema", "description")] {
        let to = shop.path(folder);
        shop.gwctl
            .must(&format!("{kind} get shop --to {}", to.display()));
    }
    assert_eq!(
        read_files(&shop.path("first")),
        read_files(&shop.path("dist"))
    );
    assert_eq!(
        fs::read(shop.path("description/openapi.json")).unwrap(),
        fs::read(shop.path("openapi.json")).unwrap()
    );
}

/// Returns the revision of the release.
fn check_second_release(shop: &Shop) -> u64 {
    shop.build(2, "/api/carts");
    until_true("the plan names the requests that would be refused", || {
        assert_eq!(shop.get(0, "/api/orders").status, 200);
        let plan = shop.gwctl.run(&shop.with_document("plan"));
        assert_eq!(plan.code, 0, "{plan:?}");
        format!("{}{}", plan.out, plan.err).contains("GET shop.example/api/orders is removed")
    });
    let kept = format!("route try GET http://{HOST}/assets/app-1.js");
    let trial = shop.gwctl.json(&shop.with_document(&kept));
    assert_eq!(trial["response"]["body"], "script 1");

    let revision = shop.apply();
    shop.assert_served(&shop.path("dist"));
    assert_eq!(shop.get(1, "/api/carts").status, 200);
    assert_ne!(shop.get(1, "/api/orders").status, 200);
    assert_eq!(shop.get(1, "/assets/app-1.js").body, b"script 1");
    assert_eq!(shop.get(1, "/notes-1.txt").status, 404);
    revision
}

fn check_restart(shop: &mut Shop) {
    let follower = shop.cluster.others(shop.cluster.leader())[0];
    let node = &mut shop.cluster.nodes[follower];
    node.kill();
    node.start();
    until_true("the node is ready", || node.admin.is_ready());

    let dist = shop.path("dist");
    until_true("the node serves the second release", || {
        is_served(&dist, shop.cluster.nodes[follower].proxy, HOST)
    });
    assert_eq!(shop.get(follower, "/assets/app-1.js").body, b"script 1");
}

/// Browsers have the assets of the current release, and also those of the one before.
fn check_changed_asset(shop: &Shop) {
    let chunks = shop.stored_chunks();
    for asset in ["/assets/app-1.js", "/assets/app-2.js"] {
        shop.build(3, "/api/carts");
        write_file(&shop.path(&format!("dist{asset}")), "other contents");
        let refused = shop.gwctl.run(&shop.with_document("apply"));
        assert!(
            refused.code != 0 && refused.err.contains(asset),
            "{refused:?}"
        );
    }
    assert_eq!(shop.stored_chunks(), chunks, "nothing was uploaded");
}

fn check_revert(shop: &Shop, revision: u64) {
    let reverted = shop
        .gwctl
        .must(&format!("revert {revision} --yes --wait all"));
    assert!(
        reverted.contains("1 deleted asset is still served for 7d"),
        "{reverted}"
    );
    shop.assert_served(&shop.path("first"));
    assert_eq!(shop.get(2, "/api/orders").status, 200);
    assert_ne!(shop.get(2, "/api/carts").status, 200);
    assert_eq!(shop.get(2, "/assets/app-2.js").body, b"script 2");
}

fn check_prune(shop: &Shop) {
    let export = shop.gwctl.json("export");
    assert!(export["schemas"]["shop"]["digest"].is_string(), "{export}");
    assert!(!shop.prune_to(&export), "an export changes nothing");

    let description = shop.path("openapi.json");
    shop.gwctl
        .must(&format!("schema set spare -f {}", description.display()));
    let mut without_files = export.clone();
    for kind in ["schemas", "sites"] {
        without_files.as_object_mut().unwrap().remove(kind);
    }
    assert!(!shop.prune_to(&without_files));

    assert!(shop.prune_to(&export));
    assert_eq!(shop.gwctl.json("export"), export);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_guard_reverts_a_schema_that_refuses_the_traffic_together_with_the_site() {
    let origin = Origin::start();
    let shop = Shop::start(&origin, 1);
    shop.build(1, "/api/orders");
    shop.apply();

    let proxy = shop.cluster.nodes[0].proxy;
    let client = move || {
        let answer = http::get(proxy, "/api/orders", &[("host", HOST)]);
        answer.map(drop).map_err(|error| error.to_string())
    };
    let load = Load::start_clients(vec![Box::new(client)], 40);
    load.wait_for_requests(160);

    shop.build(2, "/api/carts");
    let release = shop.with_document("apply --guard 5m");
    shop.gwctl.fails(&release, 9, "was reverted after");
    until_true("the first release is back", || {
        shop.get(0, "/").body == b"page 1" && shop.get(0, "/api/orders").status == 200
    });
    assert_eq!(shop.get(0, "/assets/app-2.js").body, b"script 2");
    load.stop_without_failure();
}
