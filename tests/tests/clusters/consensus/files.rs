//! No acknowledged file is lost by a restart, a join, a restore or the death of the leader.

mod full_disk;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use phalanx_tests::{
    Cluster, Node,
    folders::{is_served, list_files, noise, write_file},
    gwctl::Gwctl,
    gwnode, http,
    member::is_whole,
    until_true,
};
use serde_json::{Value, json};

const HOST: &str = "docs.example";
const SECRET: &str = "contents-that-no-file-may-reveal";

/// Prepends the node's socket to the arguments of `gwctl`.
fn on_socket(node: &Node, line: &str) -> String {
    format!("--socket {} {line}", node.admin.socket().display())
}

fn site_set(node: &Node, folder: &Path) -> String {
    on_socket(node, &format!("site set docs {}", folder.display()))
}

/// Uploads the folder, and serves it for [`HOST`].
fn publish(gwctl: &Gwctl, node: &Node, folder: &Path) {
    gwctl.must(&site_set(node, folder));
    let route = format!("route add docs --host {HOST} --site docs --wait all");
    gwctl.must(&on_socket(node, &route));
}

fn wait_until_served(node: &Node, folder: &Path) {
    until_true("the node serves all files", || {
        is_served(folder, node.proxy, HOST)
    });
}

/// Returns the files below a folder that contain [`SECRET`].
fn revealing(folder: &Path) -> Vec<PathBuf> {
    let mut files = list_files(folder);
    files.retain(|file| {
        let contents = fs::read(file).unwrap_or_default();
        String::from_utf8_lossy(&contents).contains(SECRET)
    });
    files
}

/// Overwrites the node's chunks that contain [`SECRET`].
fn damage_secret(node: &Node) {
    let chunks = revealing(&node.data.join("files"));
    assert!(!chunks.is_empty());
    for chunk in chunks {
        fs::write(chunk, "damaged").unwrap();
    }
}

/// Kills all nodes, and checks that the last one serves the folder without a quorum.
fn check_restart_alone(cluster: &mut Cluster, folder: &Path) {
    for node in &mut cluster.nodes {
        node.kill();
    }
    let node = cluster.nodes.last_mut().unwrap();
    node.start();
    wait_until_served(node, folder);
}

#[test]
fn files_are_encrypted_and_survive_a_restore_a_join_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let folder = dir.path().join("public");
    write_file(&folder.join("index.html"), SECRET);
    write_file(&folder.join("empty.txt"), "");
    write_file(&folder.join("media/two-chunks.bin"), noise(1, 600 << 10));

    let key = dir.path().join("key");
    write_file(&key, "1".repeat(64));
    let with_key = BTreeMap::from([(
        "PHALANX_DATA_KEY_FILE".to_owned(),
        key.display().to_string(),
    )]);
    let first = Cluster::form_of(gwnode(), with_key.clone(), 1);
    publish(&gwctl, &first.nodes[0], &folder);
    wait_until_served(&first.nodes[0], &folder);
    assert_eq!(revealing(&first.nodes[0].data), Vec::<PathBuf>::new());

    let backup = dir.path().join("backup");
    let command = format!("cluster backup --no-encryption {}", backup.display());
    gwctl.must(&on_socket(&first.nodes[0], &command));
    drop(first);
    let mut cluster = Cluster::restored(&backup);
    until_true("the restored node leads", || cluster.admin(0).is_ready());
    wait_until_served(&cluster.nodes[0], &folder);
    let plain = revealing(&cluster.nodes[0].data.join("files"));
    assert!(!plain.is_empty(), "a node without a key has plain files");

    // A restored node has a snapshot, and sends it to each node that joins.
    cluster.environment = with_key;
    cluster.join();
    wait_until_served(&cluster.nodes[1], &folder);
    check_restart_alone(&mut cluster, &folder);
    assert_eq!(revealing(&cluster.nodes[1].data), Vec::<PathBuf>::new());
}

#[test]
fn a_damaged_chunk_is_never_served_and_comes_back_from_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("public");
    write_file(&folder.join("secret.bin"), SECRET);
    let cluster = Cluster::form(3);
    publish(&Gwctl::new(dir.path()), &cluster.nodes[0], &folder);

    let node = &cluster.nodes[1];
    let [chunk] = &revealing(&node.data.join("files"))[..] else {
        panic!("one chunk has the contents");
    };
    fs::write(chunk, SECRET.to_uppercase()).unwrap();
    let answer = http::get(node.proxy, "/secret.bin", &[("host", HOST)]).unwrap();
    assert_eq!(answer.status, 503);
    wait_until_served(node, &folder);
}

#[test]
fn a_site_with_a_damaged_list_reopens_after_the_repair() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let folder = dir.path().join("public");
    write_file(&folder.join("index.html"), "home");
    let cluster = Cluster::form(3);
    let leader = cluster.leader();
    publish(&gwctl, &cluster.nodes[leader], &folder);

    let node = &cluster.nodes[cluster.others(leader)[0]];
    for chunk in list_files(&node.data.join("files")) {
        fs::write(chunk, "damaged").unwrap();
    }
    // This change makes each node read the list again.
    let command = site_set(&cluster.nodes[leader], &folder);
    gwctl.must(&format!("{command} --fallback /index.html"));
    until_true("the node serves the fallback", || {
        let headers = [("host", HOST), ("accept", "text/html")];
        http::get(node.proxy, "/cart", &headers).is_ok_and(|answer| answer.status == 200)
    });
}

/// Returns the problem that the doctor has found in the files of the site.
fn find_damage(node: &Node) -> Option<Value> {
    let report = node.admin.must("GET", "/v1/problems", &Value::Null);
    let mut problems = report["problems"].as_array().unwrap().iter();
    let found = problems.find(|found| found["problem"] == "FilesDamaged")?;
    assert_eq!(found["subject"], "sites.docs");
    Some(found.clone())
}

#[test]
fn a_lost_chunk_stops_no_backup_is_reported_after_a_join_and_is_healed_by_an_upload() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let folder = dir.path().join("public");
    write_file(&folder.join("index.html"), "home");
    write_file(&folder.join("secret.bin"), SECRET);
    let first = Cluster::form(1);
    publish(&gwctl, &first.nodes[0], &folder);
    damage_secret(&first.nodes[0]);

    let backup = dir.path().join("backup");
    let command = format!("cluster backup --no-encryption {}", backup.display());
    let ran = gwctl.run(&on_socket(&first.nodes[0], &command));
    assert!(ran.code == 0 && ran.err.contains("damaged"), "{ran:?}");
    drop(first);

    let mut check = Command::new(gwnode());
    let checked = check.args(["restore", "--check"]).arg(&backup).output();
    let checked = checked.unwrap();
    let error = String::from_utf8_lossy(&checked.stderr);
    assert!(
        !checked.status.success() && error.contains("was damaged before this backup"),
        "{error}"
    );

    // No request reads the chunk, so both nodes must notice by themselves that they lack it.
    let mut cluster = Cluster::restored(&backup);
    until_true("the restored node leads", || cluster.admin(0).is_ready());
    cluster.join();
    until_true("both nodes report the site", || {
        let found = find_damage(&cluster.nodes[0]);
        found.is_some_and(|found| found["nodes"].as_array().unwrap().len() == 2)
    });

    gwctl.must(&site_set(&cluster.nodes[0], &folder));
    until_true("the problem is gone", || {
        find_damage(&cluster.nodes[0]).is_none()
    });
    for node in &cluster.nodes {
        wait_until_served(node, &folder);
    }
}

#[test]
fn a_damaged_chunk_is_still_reported_after_a_restart_and_is_healed_by_an_upload() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let folder = dir.path().join("public");
    write_file(&folder.join("secret.bin"), SECRET);
    let mut first = Cluster::form(1);
    publish(&gwctl, &first.nodes[0], &folder);
    first.nodes[0].stop();

    // The log of a restored node has no chunks, so no replay can heal them.
    let mut cluster = Cluster::restored(&first.nodes[0].data);
    let node = &mut cluster.nodes[0];
    until_true("the restored node leads", || node.admin.is_ready());
    damage_secret(node);
    let answer = http::get(node.proxy, "/secret.bin", &[("host", HOST)]).unwrap();
    assert_eq!(answer.status, 503);
    until_true("the site is reported", || find_damage(node).is_some());

    node.kill();
    node.start();
    until_true("the site is reported again", || {
        node.admin.is_ready() && find_damage(node).is_some()
    });
    gwctl.must(&site_set(node, &folder));
    until_true("the problem is gone", || find_damage(node).is_none());
    wait_until_served(node, &folder);
}

#[test]
fn serve_heals_a_damaged_chunk_from_its_folder() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("public");
    write_file(&folder.join("secret.bin"), SECRET);
    let file = dir.path().join("gateway.yaml");
    let text = "version: 1\nsites: {docs: {from: public}}\nroutes: {docs: {site: docs}}\n";
    write_file(&file, text);

    let mut node = Node::new(&gwnode(), dir.path().join("data"), None);
    node.subcommand = vec!["serve".to_owned(), format!("--file={}", file.display())];
    let contexts = Gwctl::new(dir.path()).contexts.display().to_string();
    node.environment
        .insert("PHALANX_CONTEXT".to_owned(), contexts);
    node.start();
    until_true("the node is ready", || node.admin.is_ready());

    damage_secret(&node);
    wait_until_served(&node, &folder);
    until_true("the chunk is replaced", || {
        !revealing(&node.data.join("files")).is_empty()
    });
}

/// Begins to upload the folder through the leader, and kills the leader when some chunks have
/// arrived.
fn kill_in_upload(gwctl: &Gwctl, leader: &mut Node, folder: &Path) {
    let chunks = leader.data.join("files");
    let count_before = list_files(&chunks).len();
    let mut upload = gwctl
        .command(&site_set(leader, folder))
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    until_true("the upload has begun", || {
        list_files(&chunks).len() >= count_before + 4
    });
    leader.kill();
    assert!(!upload.wait().unwrap().success());
}

fn wait_until_whole(cluster: &Cluster) {
    until_true("the cluster tolerates a failure", || {
        cluster.nodes.iter().all(|node| {
            let status = node.admin.status();
            is_whole(&status, 3) && status["tolerates"] == 1
        })
    });
}

/// Replaces one of three nodes by a node with an empty disk.
fn replace(cluster: &mut Cluster, index: usize) {
    let other = cluster.others(index)[0];
    cluster
        .admin(index)
        .must("POST", "/v1/cluster/leave", &json!({}));
    until_true("the cluster has two members", || {
        is_whole(&cluster.admin(other).status(), 2)
    });

    let created = cluster
        .admin(other)
        .must("POST", "/v1/cluster/tokens", &json!({}));
    let address = cluster.nodes[other].peer.to_string();
    let join = json!({"address": address, "token": created["token"]});
    let node = &mut cluster.nodes[index];
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
    node.start();
    node.admin.must("POST", "/v1/cluster/join", &join);
    wait_until_whole(cluster);
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn files_survive_a_killed_leader_and_the_replacement_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let old = dir.path().join("old");
    write_file(&old.join("index.html"), "old");
    let new = dir.path().join("new");
    write_file(&new.join("index.html"), "new");
    // After 32 MiB of entries, a node takes a snapshot and purges its log.
    write_file(&new.join("video.bin"), noise(1, 34 << 20));

    let mut cluster = Cluster::form(3);
    publish(&gwctl, &cluster.nodes[0], &old);
    let killed = cluster.leader();
    kill_in_upload(&gwctl, &mut cluster.nodes[killed], &new);

    let survivor = &cluster.nodes[cluster.leader_among(&cluster.others(killed))];
    assert!(is_served(&old, survivor.proxy, HOST));
    let released = gwctl.json(&site_set(survivor, &new));
    cluster.nodes[killed].start();
    wait_until_served(&cluster.nodes[killed], &new);
    until_true("each node has a snapshot", || {
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| node.data.join("snapshots/current").exists())
    });

    wait_until_whole(&cluster);
    for index in 0..3 {
        replace(&mut cluster, index);
    }
    wait_until_served(&cluster.nodes[2], &new);

    // The new nodes also have the version that only a revert needs.
    let revert = format!("revert {} --yes --wait all", released["revision"]);
    gwctl.must(&on_socket(&cluster.nodes[1], &revert));
    wait_until_served(&cluster.nodes[1], &old);
    check_restart_alone(&mut cluster, &old);
}
