//! Uploads to a node whose disk is a tmpfs that the test can shrink.

use std::{fs, path::Path, process::Command};

use phalanx_tests::{
    Node,
    folders::{is_served, list_files, noise, write_file},
    gwctl::Gwctl,
    gwnode,
    namespace::in_own_network,
    until_true,
};
use serde_json::{Value, json};

use super::{HOST, publish, site_set, wait_until_served};

/// Too little free space for an upload, but enough for other changes.
const LITTLE_BYTES: u64 = 6 << 20;
const PLENTY_BYTES: u64 = 256 << 20;
const REFUSAL: &str = "has too little free disk space";

fn mount(disk: &Path, options: &str) {
    let mut mount = Command::new("mount");
    mount.args(["--types", "tmpfs", "--options", options, "tmpfs"]);
    assert!(mount.arg(disk).status().unwrap().success(), "{options}");
}

fn set_free_space(disk: &Path, free_bytes: u64) {
    let usage = rustix::fs::statvfs(disk).unwrap();
    let used_bytes = (usage.f_blocks - usage.f_bfree) * usage.f_frsize;
    mount(disk, &format!("remount,size={}", used_bytes + free_bytes));
}

/// Fills the disk between two requests of an upload. Then ends the upload, as `gwctl` does.
fn fill_during_upload(node: &Node, disk: &Path) {
    let version = "1".repeat(64);
    let upload = format!("/v1/uploads/{version}?object=docs");
    let chunks = format!("/v1/uploads/{version}/chunks?object=docs");
    let admin = &node.admin;
    admin.must("PUT", &upload, &json!({"bytes": 8_192}));
    admin.must("POST", &chunks, &json!({"chunks": ["AAAA"]}));

    set_free_space(disk, LITTLE_BYTES);
    let refused = admin.ask("POST", &chunks, &json!({"chunks": ["BBBB"]}));
    let problem = refused.unwrap().json().to_string();
    assert!(problem.contains(REFUSAL), "{problem}");
    admin.must("DELETE", &upload, &Value::Null);
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn a_refused_upload_leaves_nothing_behind_and_works_later() {
    in_own_network(
        "consensus::files::full_disk::a_refused_upload_leaves_nothing_behind_and_works_later",
        upload_to_a_full_disk,
    );
}

fn upload_to_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let [disk, old, new] = ["disk", "old", "new"].map(|name| dir.path().join(name));
    write_file(&old.join("index.html"), "old");
    write_file(&new.join("two-chunks.bin"), noise(1, 600 << 10));
    fs::create_dir(&disk).unwrap();
    mount(&disk, &format!("size={PLENTY_BYTES}"));

    let mut node = Node::new(&gwnode(), disk.join("data"), None);
    node.start();
    node.admin.must("POST", "/v1/cluster/init", &json!({}));
    until_true("the node is ready", || node.admin.is_ready());
    publish(&gwctl, &node, &old);
    let (revision, _) = node.admin.routes();
    let list_chunks = || list_files(&node.data.join("files"));
    let chunks = list_chunks();

    fill_during_upload(&node, &disk);
    gwctl.fails(&site_set(&node, &new), 1, REFUSAL);
    until_true("no chunk of the uploads is left", || {
        list_chunks() == chunks
    });
    assert_eq!(node.admin.routes().0, revision);
    assert!(is_served(&old, node.proxy, HOST));

    set_free_space(&disk, PLENTY_BYTES);
    gwctl.must(&site_set(&node, &new));
    wait_until_served(&node, &new);
}
