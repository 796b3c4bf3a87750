//! Tests encryption at rest with real nodes.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::{Cluster, Node, cluster::back_up_and_restore, until_true};
use serde_json::{Value, json};

const SECRET: &str = "a-credential-that-no-file-may-reveal";

/// Returns all files below a directory, with their content.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            found.extend(files(&path));
        } else if let Ok(content) = fs::read(&path) {
            found.insert(path, content);
        }
    }
    found
}

/// Returns the files of a node with the secret or a private key: plain, in hex, in base64 at any
/// alignment, or in a frame of zstd.
fn revealing(node: &Node) -> Vec<PathBuf> {
    let mut needles = Vec::new();
    for text in [SECRET, "BEGIN PRIVATE KEY"] {
        needles.push(text.to_owned());
        needles.push(
            text.bytes()
                .map(|byte| format!("{byte:02x}"))
                .collect::<Vec<_>>()
                .concat(),
        );
        needles.extend((0..3).map(|skip| STANDARD.encode(&text[skip..skip + 15])));
    }

    let has_needle = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        needles.iter().any(|needle| text.contains(needle.as_str()))
    };
    let reveals = |bytes: &[u8]| {
        let frames =
            (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&[0x28, 0xb5, 0x2f, 0xfd]));
        let mut unpacked = frames.map(|at| {
            let mut plain = Vec::new();
            // Other bytes follow the frame.
            let _ = zstd::stream::copy_decode(&bytes[at..], &mut plain);
            plain
        });
        has_needle(bytes) || unpacked.any(|plain| has_needle(&plain))
    };
    files(&node.data)
        .into_iter()
        .filter(|(_, bytes)| reveals(bytes))
        .map(|(path, _)| path)
        .collect()
}

fn put_secret(node: &Node, name: &str) {
    let route = json!({
        "match": [{"path": {"exact": format!("/{name}")}}],
        "respond": {"status": 200}, "response": {"headers": {"set": {"authorization": SECRET}}},
    });
    node.admin
        .must("PUT", &format!("/v1/routes/{name}"), &route);
}

/// Writes a key file with a line for each digit, for the next start of the node.
fn set_key(node: &mut Node, file: &Path, digits: &[&str]) {
    fs::write(
        file,
        digits
            .iter()
            .map(|digit| digit.repeat(64) + "\n")
            .collect::<String>(),
    )
    .unwrap();
    node.environment.insert(
        "PHALANX_DATA_KEY_FILE".to_owned(),
        file.display().to_string(),
    );
}

fn assert_refused(node: &mut Node, code: i32, reason: &str) {
    let before = files(&node.data);
    let logged = node.log_text().len();
    assert_eq!(
        node.run_until_exit().code(),
        Some(code),
        "{}",
        node.log_text()
    );
    let log = node.log_text().split_off(logged);
    assert!(
        log.contains(reason) && !log.contains("can't be trusted"),
        "{log}"
    );
    assert!(files(&node.data) == before, "a file has changed");
}

/// Lets a node join that has its key as a systemd credential.
fn join_encrypted(cluster: &mut Cluster, credentials: &Path) {
    let join = json!({"address": cluster.nodes[0].peer.to_string(), "token": cluster.token()});
    let node = cluster.add();
    assert!(node.stop().success());
    fs::write(credentials.join("data-key"), "f".repeat(64)).unwrap();
    node.environment.insert(
        "CREDENTIALS_DIRECTORY".to_owned(),
        credentials.display().to_string(),
    );
    node.start();
    node.admin.must("POST", "/v1/cluster/join", &join);
    until_true("the new node has the config", || {
        node.admin.has_route("second")
    });
}

#[test]
fn a_data_key_hides_all_secrets_and_a_wrong_one_changes_nothing() {
    let mut first = Cluster::form(1);
    let keys = tempfile::tempdir().unwrap();
    let key = keys.path().join("key");
    put_secret(&first.nodes[0], "first");
    assert!(first.nodes[0].stop().success());

    // A restored node has a snapshot, and sends it to each node that joins.
    let mut cluster = Cluster::restored(&first.nodes[0].data);
    until_true("the restored node leads", || cluster.admin(0).is_ready());
    put_secret(&cluster.nodes[0], "second");

    let plain = revealing(&cluster.nodes[0]);
    for name in ["identity.json", "snapshots", "log"] {
        assert!(
            plain
                .iter()
                .any(|path| path.starts_with(cluster.nodes[0].data.join(name))),
            "{name}"
        );
    }

    let node = &mut cluster.nodes[0];
    assert!(node.stop().success());
    set_key(node, &key, &["1"]);
    node.start();
    until_true("the node is ready", || node.admin.is_ready());
    put_secret(node, "third");

    // The snapshot is sent between nodes with different keys, and to a node without one.
    join_encrypted(&mut cluster, keys.path());
    cluster.join();
    until_true("the plain node has the config", || {
        cluster.admin(2).has_route("third")
    });
    until_true("the doctor reports the node without a key", || {
        let report = cluster
            .admin(0)
            .must("GET", "/v1/problems", &Value::Null)
            .to_string();
        report.contains("SettingsDiffer") && report.contains("data_key_file")
    });
    for node in &mut cluster.nodes[..2] {
        node.kill();
        assert!(node.data.join("snapshots/current").exists());
        assert_eq!(revealing(node), Vec::<PathBuf>::new());
    }

    let node = &mut cluster.nodes[0];
    node.environment.clear();
    assert_refused(node, 78, "needs its data key");
    set_key(node, &key, &["2"]);
    assert_refused(node, 78, "not with the data key");
    let inside = node.data.join("key");
    set_key(node, &inside, &["1"]);
    assert_refused(node, 2, "must be outside the data directory");
    fs::remove_file(inside).unwrap();

    for digits in [&["2", "1"][..], &["2"]] {
        set_key(node, &key, digits);
        node.start();
        node.kill();
    }
    set_key(node, &key, &["1"]);
    assert_refused(node, 78, "not with the data key");

    // The old key opens the source, and the new one encrypts the restored node.
    let mut restored = Node::new(&node.program, keys.path().join("restored"), None);
    assert_eq!(restored.restore(&node.data).status.code(), Some(78));
    set_key(&mut restored, &key, &["3", "2"]);
    let output = restored.restore_with(&node.data, &["--data-key-file", key.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    set_key(&mut restored, &key, &["3"]);
    restored.start();
    until_true("the restored node has the config", || {
        restored.admin.has_route("third")
    });
    assert_eq!(revealing(&restored), Vec::<PathBuf>::new());

    // A backup is restored without a key.
    let backup = back_up_and_restore(&restored.admin);
    assert!(backup.before.config == backup.after.config);
}
