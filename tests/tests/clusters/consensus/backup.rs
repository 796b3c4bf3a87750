//! Tests the contents of backups, their file mode, and that encrypted backups open only with their
//! key. Also tests scheduled backups.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

use phalanx_tests::{
    Cluster, Node,
    folders::{list_files, noise, write_file},
    until, until_true,
};
use serde_json::{Value, json};

/// Two key pairs of `age-keygen`.
const KEYS: [(&str, &str); 2] = [
    (
        "age1mwmc8p0w3yvskgzsgz84y6drwnm7tm94v5x8j6zqacwafmcms5sq2m2twa",
        "AGE-SECRET-KEY-10R7Y9LESH9TG0ZJJLFZYVDR0GJQKDRCNMP9HUM0NT89FT6LC8GGQ7SARTN",
    ),
    (
        "age1j0gwjs89ccjf3420h6dm2ce0mv0tj4rdg6pqtj8xycdwen7hfqzs4thezy",
        "AGE-SECRET-KEY-15RA9JZTPRC8WR8MTL5TC47PLLYP7EN9GND4ECMT82UC8LXRV3S3SVS6ECE",
    ),
];

/// Returns whether a program succeeded, and its output.
fn result(output: &Output) -> (bool, String) {
    let text = [&output.stdout[..], &output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

fn backup(node: &Node, file: &Path, options: &[&str]) -> (bool, String) {
    let mut gwctl = Command::new(node.program.with_file_name("gwctl"));
    gwctl
        .arg("--socket")
        .arg(node.data.join("admin.sock"))
        .args(["cluster", "backup"])
        .arg(file)
        .args(options);
    result(&gwctl.output().expect("gwctl runs"))
}

fn check(node: &Node, file: &Path, options: &[&str]) -> (bool, String) {
    let mut gwnode = Command::new(&node.program);
    result(
        &gwnode
            .args(["restore", "--check"])
            .arg(file)
            .args(options)
            .output()
            .expect("gwnode runs"),
    )
}

#[test]
fn a_backup_lists_its_secrets_and_only_its_owner_can_read_it() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let node = &cluster.nodes[0];
    let file = dir.path().join("backup");
    let route = json!({
        "respond": {"status": 200},
        "response": {"headers": {"set": {"authorization": "hush"}}},
    });
    cluster.admin(0).must("PUT", "/v1/routes/orders", &route);

    let (done, text) = backup(node, &file, &["--no-encryption"]);
    assert!(done && text.contains("NOT encrypted"), "{text}");
    let (is_valid, checked) = check(node, &file, &[]);
    assert!(is_valid, "{checked}");

    for secret in [
        "CA key: 1",
        "pepper of API keys: 1",
        "gossip keys: 1",
        "admin tokens, as digests: 1 (",
        " admin)",
    ] {
        assert!(
            text.contains(secret) && checked.contains(secret),
            "{secret} in {text}{checked}"
        );
    }

    let credential = "credentials in the config: 1 (route orders)";
    assert!(
        text.contains(credential) && checked.contains(credential),
        "{text}{checked}"
    );
    assert!(!text.contains("hush") && !checked.contains("hush"));
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let before = fs::read(&file).unwrap();
    let (done, text) = backup(node, &file, &[]);
    assert!(!done && text.contains("already exists"), "{text}");
    assert_eq!(fs::read(&file).unwrap(), before);
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        1,
        "no temporary file is left"
    );

    let admin = cluster.admin(0);
    let audit = admin.must("GET", "/v1/audit?consistency=linearizable", &Value::Null);
    assert_eq!(audit["items"][0]["request"], "GET /v1/cluster/backup");

    let is_refused = || {
        let answer = admin
            .ask("GET", "/v1/cluster/backup", &Value::Null)
            .unwrap();
        String::from_utf8_lossy(&answer.body).contains("already sending two backups")
    };
    until_true("one of three concurrent backups is refused", || {
        thread::scope(|scope| {
            let downloads = [(); 3].map(|()| scope.spawn(is_refused));
            let refusals = downloads.map(|download| download.join().unwrap());
            refusals.into_iter().filter(|refused| *refused).count() == 1
        })
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn only_its_key_opens_an_encrypted_backup() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let node = &cluster.nodes[0];
    assert_eq!(cluster.admin(0).put_route("orders", "10s").status, 200);
    let write = |name: &str, text: &str| {
        let file = dir.path().join(name);
        fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let [first, second] = [0, 1].map(|at| write(&format!("key-{at}"), KEYS[at].1));
    let passphrase = write("passphrase", "correct horse\n");
    let wrong = write("wrong", "battery staple\n");

    let to_first = dir.path().join("to-first");
    let by_passphrase = dir.path().join("by-passphrase");
    let to_both = dir.path().join("to-both");
    for (file, options) in [
        (&to_first, &["--encrypt-to", KEYS[0].0][..]),
        (
            &to_both,
            &["--encrypt-to", KEYS[0].0, "--encrypt-to", KEYS[1].0],
        ),
        (&by_passphrase, &["--passphrase-file", &passphrase]),
    ] {
        let (done, text) = backup(node, file, options);
        assert!(
            done && text.contains("encrypted. It contains these secrets"),
            "{text}"
        );
        assert!(
            fs::read(file)
                .unwrap()
                .starts_with(b"age-encryption.org/v1\n")
        );
        assert_eq!(
            fs::metadata(file).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    for (file, options, expected) in [
        (&to_first, &["--identity", &first[..]][..], None),
        (
            &to_first,
            &["--identity", &second],
            Some("no private key in"),
        ),
        (
            &to_first,
            &[],
            Some("give the private key with --identity FILE"),
        ),
        (
            &to_first,
            &["--passphrase-file", &passphrase],
            Some("give the private key with --identity FILE"),
        ),
        (&to_both, &["--identity", &second], None),
        (&by_passphrase, &["--passphrase-file", &passphrase], None),
        (
            &by_passphrase,
            &["--passphrase-file", &wrong],
            Some("does not open"),
        ),
        (
            &by_passphrase,
            &[],
            Some("give it with --passphrase-file FILE"),
        ),
    ] {
        let (is_valid, text) = check(node, file, options);
        assert_eq!(is_valid, expected.is_none(), "{text}");
        assert!(text.contains(expected.unwrap_or("CA key: 1")), "{text}");
    }

    // Any damage is found, including a missing end.
    let original = fs::read(&to_first).unwrap();
    let damaged = dir.path().join("damaged");
    for at in [30, original.len() / 2, original.len() - 1] {
        let mut bytes = original.clone();
        bytes[at] ^= 1;
        for bytes in [&bytes[..], &original[..at]] {
            fs::write(&damaged, bytes).unwrap();
            let (is_valid, text) = check(node, &damaged, &["--identity", &first]);
            assert!(!is_valid, "{text}");
        }
    }

    let restored = Cluster::restored_with(&by_passphrase, &["--passphrase-file", &passphrase]);
    until_true("the restored node is the leader", || {
        restored.admin(0).is_ready()
    });
    assert!(restored.admin(0).has_route("orders"));
}

#[test]
fn a_backup_is_not_written_if_it_cannot_be_encrypted_as_asked() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let empty = dir.path().join("empty");
    fs::write(&empty, "\n").unwrap();
    for (options, expected) in [
        (&["--encrypt-to", KEYS[0].1][..], "this is a private key"),
        (
            &["--encrypt-to", "ssh-ed25519 AAAA"],
            "not a public key of age",
        ),
        (
            &["--passphrase-file", empty.to_str().unwrap()],
            "its first line is empty",
        ),
        (&["--passphrase-file", "/none"], "No such file"),
        (&[], "the node names no key"),
        (
            &["--passphrase-file", "/none", "--encrypt-to", KEYS[0].0],
            "cannot be used with",
        ),
    ] {
        let (done, text) = backup(&cluster.nodes[0], &file, options);
        assert!(!done && text.contains(expected), "{text}");
        assert!(
            !text.contains(KEYS[0].1),
            "a private key is never repeated: {text}"
        );
        assert!(!file.exists());
    }
}

#[test]
fn a_node_does_not_start_after_an_interrupted_restore() {
    let mut cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    assert!(backup(&cluster.nodes[0], &file, &["--no-encryption"]).0);

    let node = &mut cluster.nodes[0];
    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    assert!(node.restore(&file).status.success());

    // A restore writes this file last.
    fs::remove_file(node.data.join("identity.json")).unwrap();
    assert!(node.try_start().is_err());
    assert!(
        node.log_text().contains("If a restore has failed"),
        "{}",
        node.log_text()
    );
    // The storage has a cluster, so another restore does not delete it.
    let (done, text) = result(&node.restore(&file));
    assert!(!done && text.contains("is not empty"), "{text}");
}

/// Restarts a node with scheduled backups, of which it keeps two.
fn schedule(node: &mut Node, folder: &Path, every: &str) {
    assert!(node.stop().success());
    for (name, value) in [
        ("DIR", folder.to_str().unwrap()),
        ("ENCRYPT_TO", KEYS[0].0),
        ("EVERY", every),
        ("KEEP", "2"),
    ] {
        node.environment
            .insert(format!("PHALANX_BACKUP_{name}"), value.to_owned());
    }
    node.start();
}

#[test]
fn a_backup_is_encrypted_to_the_key_of_the_node_unless_the_user_chooses() {
    let mut cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    schedule(&mut cluster.nodes[0], dir.path(), "1h");
    until_true("the node is ready again", || cluster.admin(0).is_ready());
    let node = &cluster.nodes[0];
    let key = dir.path().join("key");
    fs::write(&key, KEYS[0].1).unwrap();
    let with_key = ["--identity", key.to_str().unwrap()];

    let by_default = dir.path().join("by-default");
    let (done, text) = backup(node, &by_default, &[]);
    assert!(done && text.contains("backup_encrypt_to"), "{text}");
    assert!(!check(node, &by_default, &[]).0);
    assert!(check(node, &by_default, &with_key).0);

    let to_other = dir.path().join("to-other");
    assert!(backup(node, &to_other, &["--encrypt-to", KEYS[1].0]).0);
    assert!(!check(node, &to_other, &with_key).0);

    let plain = dir.path().join("plain");
    assert!(backup(node, &plain, &["--no-encryption"]).0);
    assert!(check(node, &plain, &[]).0);
}

/// Returns the backups in a folder whose names begin with `prefix`, the oldest first.
fn list_backups(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "age"))
        .collect();
    files.retain(|file| {
        file.file_name()
            .unwrap()
            .to_str()
            .unwrap()
            .starts_with(prefix)
    });
    files.sort();
    files
}

/// Changes the config until two more backups have been written. The second has begun after this
/// call.
fn wait_for_two_backups(cluster: &Cluster, folder: &Path, prefix: &str) {
    static ROUTES: AtomicU32 = AtomicU32::new(0);
    for _ in 0..2 {
        let newest = until("there is a backup", || list_backups(folder, prefix).pop());
        let name = format!("r{}", ROUTES.fetch_add(1, Ordering::Relaxed));
        until_true("the route is added", || {
            cluster.admin(0).put_route(&name, "10s").status == 200
        });
        until("there is a newer backup", || {
            list_backups(folder, prefix)
                .pop()
                .filter(|file| *file != newest)
        });
    }
}

/// Waits for a backup whose description by `gwnode restore --check` contains `text`.
fn wait_for_backup_with(node: &Node, folder: &Path, key: &Path, text: &str) {
    until(&format!("a backup has {text}"), || {
        let newest = list_backups(folder, "").pop()?;
        check(node, &newest, &["--identity", key.to_str().unwrap()])
            .1
            .contains(text)
            .then_some(())
    });
}

#[test]
#[ignore = "encrypts and reads 17 MiB: run `cargo xtask test`"]
fn scheduled_backups_share_large_files_in_a_folder_that_a_restore_needs() {
    let mut cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let [backups, site, key] = ["backups", "site", "key"].map(|name| dir.path().join(name));
    fs::create_dir(&backups).unwrap();
    fs::write(&key, KEYS[0].1).unwrap();
    write_file(&site.join("video.bin"), noise(1, 17 << 20));
    let socket = cluster.admin(0).socket().display().to_string();
    cluster.gwctl(&[
        "--socket",
        &socket,
        "site",
        "set",
        "a",
        site.to_str().unwrap(),
    ]);

    schedule(&mut cluster.nodes[0], &backups, "1s");
    wait_for_two_backups(&cluster, &backups, "");
    assert!(cluster.nodes[0].stop().success());
    let sizes = list_files(&backups)
        .into_iter()
        .map(|file| fs::metadata(file).unwrap().len());
    assert_eq!(sizes.sum::<u64>() >> 20, 17);

    let newest = list_backups(&backups, "").pop().unwrap();
    let with_key = ["--identity", key.to_str().unwrap()];
    let (is_valid, text) = check(&cluster.nodes[0], &newest, &with_key);
    assert!(is_valid, "{text}");

    // Each chunk in the folder needs the key, but a pipe can be read only once.
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(KEYS[0].1.as_bytes()).unwrap();
    drop(writer);
    let pipe = format!("/proc/{}/fd/{}", std::process::id(), reader.as_raw_fd());
    let restored = Cluster::restored_with(&newest, &["--identity", &pipe]);
    let chunk_names = |cluster: &Cluster| {
        let chunks = list_files(&cluster.nodes[0].data.join("files"));
        let names = chunks.iter().filter_map(|path| path.file_name());
        Vec::from_iter(names.map(ToOwned::to_owned))
    };
    assert_eq!(chunk_names(&restored), chunk_names(&cluster));

    let alone = dir.path().join("alone.age");
    fs::copy(&newest, &alone).unwrap();
    let (is_valid, text) = check(&cluster.nodes[0], &alone, &with_key);
    assert!(
        !is_valid && text.contains("copy it from backup_dir"),
        "{text}"
    );

    let is_of_video = |file: &PathBuf| {
        file.parent() != Some(backups.as_path()) && fs::metadata(file).unwrap().len() > 512 << 10
    };
    let damaged = list_files(&backups).into_iter().find(is_of_video).unwrap();
    let side_folder = damaged.parent().unwrap().file_name().unwrap();
    fs::create_dir(dir.path().join(side_folder)).unwrap();
    let (is_valid, text) = check(&cluster.nodes[0], &alone, &with_key);
    assert!(
        !is_valid && text.contains("no file in the folder"),
        "{text}"
    );

    // One damaged file costs only its chunk, and the next backup writes it again.
    let whole = fs::read(&damaged).unwrap();
    fs::write(&damaged, &whole[..whole.len() - 1]).unwrap();
    let (is_valid, text) = check(&cluster.nodes[0], &newest, &with_key);
    assert!(
        !is_valid && text.contains(damaged.to_str().unwrap()),
        "{text}"
    );
    let partly = Cluster::restored_with(&newest, &with_key);
    assert_eq!(chunk_names(&partly).len() + 1, chunk_names(&cluster).len());

    cluster.nodes[0].start();
    wait_for_two_backups(&cluster, &backups, "");
    assert!(cluster.nodes[0].stop().success());
    let newest = list_backups(&backups, "").pop().unwrap();
    let (is_valid, text) = check(&cluster.nodes[0], &newest, &with_key);
    assert!(is_valid, "{text}");
}

#[test]
fn the_last_node_writes_backups_that_restore_the_cluster() {
    let mut cluster = Cluster::form(3);
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("backups");
    let key = dir.path().join("key");
    fs::write(&key, KEYS[0].1).unwrap();
    schedule(&mut cluster.nodes[0], &folder, "1s");
    until_true("the node is ready again", || cluster.admin(0).is_ready());

    // `None` if no node has answered in time.
    let has_failed = |cluster: &Cluster| {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        let is_found = report["problems"]
            .as_array()?
            .iter()
            .any(|found| found["problem"] == "BackupFailed");
        report["nodes"].get(0).map(|_| is_found)
    };
    until("the missing folder is reported", || {
        has_failed(&cluster).filter(|failed| *failed)
    });

    assert_eq!(cluster.admin(0).put_route("orders", "10s").status, 200);
    until_true("the first node has the route", || {
        cluster.admin(0).has_route("orders")
    });
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    fs::create_dir(&folder).unwrap();
    until("the problem is gone", || {
        has_failed(&cluster).filter(|failed| !*failed)
    });
    let newest = &until("there is a backup", || list_backups(&folder, "").pop());
    let metrics = cluster.admin(0).ask("GET", "/metrics", &Value::Null);
    let metrics = String::from_utf8(metrics.unwrap().body).unwrap();
    assert!(!metrics.contains("\nphalanx_backup_last_success_timestamp_seconds 0\n"));
    // A download needs a quorum, unless it may be stale.
    for query in ["timeout=1s", "timeout=1s&stale=false"] {
        let target = format!("/v1/cluster/backup?{query}");
        let download = cluster.admin(0).ask("GET", &target, &Value::Null);
        assert_eq!(download.unwrap().status, 503, "{query}");
    }
    cluster.nodes[0].kill();

    assert_eq!(
        fs::metadata(newest).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let restored = Cluster::restored_with(newest, &["--identity", key.to_str().unwrap()]);
    until_true("the restored node is the leader", || {
        restored.admin(0).is_ready()
    });
    assert!(restored.admin(0).has_route("orders"));
}

#[test]
fn a_change_without_a_revision_is_backed_up_and_a_new_cluster_keeps_the_old_backups() {
    let mut old = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    let key = dir.path().join("key");
    fs::write(&key, KEYS[0].1).unwrap();
    assert_eq!(old.admin(0).put_route("orders", "10s").status, 200);

    schedule(&mut old.nodes[0], folder, "1s");
    until_true("the node is ready again", || old.admin(0).is_ready());
    wait_for_backup_with(&old.nodes[0], folder, &key, " 1 admin tokens");
    old.admin(0).must(
        "POST",
        "/v1/tokens",
        &json!({"label": "ci", "role": "admin"}),
    );
    wait_for_backup_with(&old.nodes[0], folder, &key, " 2 admin tokens");
    old.nodes[0].kill();
    let before = list_backups(folder, "");

    let mut new = Cluster::form(1);
    schedule(&mut new.nodes[0], folder, "1s");
    until_true("the new node is ready", || new.admin(0).is_ready());
    assert_eq!(
        list_backups(folder, ""),
        before,
        "an empty cluster writes no backup"
    );
    for _ in 0..2 {
        wait_for_two_backups(&new, folder, "");
    }
    // Around midnight, the last backup of the day before stays too.
    until_true("the new node keeps only two of its own", || {
        (2..=3).contains(&(list_backups(folder, "").len() - before.len()))
    });
    assert!(before.iter().all(|file| file.exists()));
}

/// The nodes share a folder. The backups of one node show that the other
/// has had the time to write one.
#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn neither_a_restart_nor_a_removed_node_adds_a_backup() {
    let mut cluster = Cluster::form_named(2, BTreeMap::new(), None);
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path();
    let first = "node1-";
    let second = "node2-";
    assert_eq!(cluster.admin(0).put_route("orders", "10s").status, 200);
    schedule(&mut cluster.nodes[1], folder, "1s");
    schedule(&mut cluster.nodes[0], folder, "24h");
    let only = until("the first node has a backup", || {
        list_backups(folder, first).pop()
    });

    schedule(&mut cluster.nodes[0], folder, "24h");
    until("the restarted node has found its backup", || {
        let metrics = cluster
            .admin(0)
            .ask("GET", "/metrics", &Value::Null)
            .ok()?
            .body;
        let metrics = String::from_utf8(metrics).unwrap();
        let time = metrics
            .lines()
            .find_map(|line| line.strip_prefix("phalanx_backup_last_success_timestamp_seconds "))?;
        (time != "0").then_some(())
    });

    // With the long interval, a backup would take longer than two of the other node.
    for _ in 0..2 {
        wait_for_two_backups(&cluster, folder, second);
    }
    assert_eq!(list_backups(folder, first), [only]);

    schedule(&mut cluster.nodes[0], folder, "1s");
    until_true("the second node has left", || {
        let _ = cluster
            .admin(1)
            .ask("POST", "/v1/cluster/leave", &json!({}));
        cluster.admin(1).status()["removed"] == true
    });

    let newest_time = |prefix: &str| {
        let file = until("there is a backup", || list_backups(folder, prefix).pop());
        file.to_str()
            .unwrap()
            .rsplit('-')
            .nth(3)
            .unwrap()
            .to_owned()
    };
    wait_for_two_backups(&cluster, folder, first);

    let after_removal = newest_time(first);
    wait_for_two_backups(&cluster, folder, first);
    assert!(newest_time(second) <= after_removal);
}
