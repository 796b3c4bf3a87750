//! This build works with the data that each release in `tests/releases` wrote.

mod commits;
mod files;
mod interface;
mod kinds;
mod packed;
mod pem;
mod removed;
mod schemas;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::{Node, Preload, gwctl::Gwctl, gwnode, http, until_true};
use serde_json::Value;
use tempfile::TempDir;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");
/// The lowest feature level of a running cluster. A node raises older data to it.
const BASE_LEVEL: u64 = 3;

fn archive_path(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.tar.gz.base64"))
}

/// Unpacks an archive into a temporary directory, whose name begins with the name of `folder`.
fn unpack(folder: &Path, name: &str) -> TempDir {
    let dir = TempDir::with_prefix(folder.file_name().unwrap()).unwrap();
    let text = fs::read_to_string(archive_path(folder, name)).unwrap();
    let archive = STANDARD.decode(text.lines().collect::<String>()).unwrap();
    fs::write(dir.path().join("archive"), archive).unwrap();
    let tar = Command::new("tar")
        .args(["-xzf", "archive"])
        .current_dir(dir.path())
        .status();
    assert!(
        tar.unwrap().success(),
        "can't unpack {name} of {}",
        folder.display()
    );
    dir
}

/// Unpacks the archive with this name of each release that has one.
fn unpack_all(name: &str) -> Vec<TempDir> {
    let entries = fs::read_dir(RELEASES).unwrap();
    let releases: Vec<PathBuf> = entries
        .map(|entry| entry.unwrap().path())
        .filter(|release| archive_path(release, name).exists())
        .collect();
    assert!(!releases.is_empty(), "no release has the archive {name}");
    releases
        .iter()
        .map(|release| unpack(release, name))
        .collect()
}

fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// A node for the recorded cluster of a release. Its addresses differ from the recorded ones.
struct Recorded {
    node: Node,
    gwctl: Gwctl,
    expected: Value,
    dir: TempDir,
}

impl Recorded {
    /// Creates a node with the data directory `dir/data`. Its clock is set to a minute after the
    /// recording, so that no statistics or quotas have expired.
    fn new(dir: TempDir, data: &str) -> Self {
        let expected = read_json(&dir.path().join("expected.json"));
        let mut node = Node::new(&gwnode(), dir.path().join(data), None);
        let now_s = i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
        let ahead_s = expected["at_s"].as_i64().unwrap() + 60 - now_s;
        Preload::build(dir.path()).load(&mut node, ahead_s.min(0));
        Self {
            node,
            gwctl: Gwctl::new(dir.path()),
            expected,
            dir,
        }
    }

    /// Creates a node whose data directory is restored from the backup in `dir`.
    fn restore(dir: TempDir) -> Self {
        let recorded = Self::new(dir, "restored");
        let node = &recorded.node;
        let restored = Command::new(&node.program)
            .args(["restore", "backup", "--data", "restored"])
            .args([
                "--peer",
                &node.peer.to_string(),
                "--admin",
                &node.admin_tls.to_string(),
            ])
            .envs(&node.environment)
            .current_dir(recorded.dir.path())
            .output()
            .unwrap();
        assert!(
            restored.status.success(),
            "{}",
            String::from_utf8_lossy(&restored.stderr)
        );
        recorded
    }

    fn start(&mut self) {
        self.node.start();
        until_true("the node is ready", || self.node.admin.is_ready());
        until_true("the cluster has the base level", || {
            self.node.admin.status()["feature_level"].as_u64() >= Some(BASE_LEVEL)
        });
    }

    /// Prepends the node's socket to the arguments of `gwctl`.
    fn on_socket(&self, line: &str) -> String {
        format!("--socket {} {line}", self.node.admin.socket().display())
    }

    fn check(mut self) {
        self.start();
        self.check_records();
        // With the real clock, the node's certificate has expired if the release is old.
        self.node.kill();
        self.node.environment.clear();
        self.start();
        self.check_config();
        self.check_api_key();
        self.check_password();
        self.check_admin_token();
        assert_eq!(self.node.admin.put_route("new", "30s").status, 200);
        assert_eq!(self.closed_objects(), Vec::<String>::new());

        self.node.stop();
        kinds::check_recorded(&self.node.data);
    }

    fn check_usage(&self) {
        let line = self.on_socket("usage --consumer acme");
        until_true("the quota has the recorded usage", || {
            self.gwctl.json(&line)["items"][0]["used"] == self.expected["requests"]
        });
    }

    /// Checks the quota usage, the traffic statistics and the history of the config.
    fn check_records(&self) {
        self.check_usage();

        let read = |line: &str| self.gwctl.json(&self.on_socket(line));
        let requests = &self.expected["requests"];
        until_true("the statistics have the recorded requests", || {
            read("traffic --route orders --since 1d")["total"]["requests"] == *requests
        });

        let history = read("history");
        let changes = history["items"].as_array().unwrap();
        assert!(
            changes.iter().any(|change| change["message"] == "served"),
            "{history}"
        );
    }

    /// Checks that the config is unchanged, and that this build still accepts it as a document.
    fn check_config(&self) {
        let exported = self.gwctl.json(&self.on_socket("export"));
        let recorded = &self.expected["config"];
        for (kind, objects) in recorded.as_object().unwrap() {
            assert_eq!(exported[kind], *objects, "{kind}");
        }
        self.check_plan_is_empty(recorded);
    }

    fn check_plan_is_empty(&self, document: &Value) {
        let line = self.on_socket("plan --exit-code -f -");
        let plan = self.gwctl.feed(&line, &document.to_string());
        assert_eq!(plan.code, 0, "{plan:?}");
    }

    /// Returns the sorted paths of the objects that the doctor reports as not served.
    fn closed_objects(&self) -> Vec<String> {
        let report = self.node.admin.must("GET", "/v1/problems", &Value::Null);
        let problems = report["problems"].as_array().unwrap();
        let mut subjects: Vec<String> = problems
            .iter()
            .filter(|found| found["problem"] == "ConfigStuck" && found["severity"] == "critical")
            .map(|found| found["subject"].as_str().unwrap_or_default().to_owned())
            .collect();
        subjects.sort();
        subjects
    }

    /// Checks that the route with this path admits only requests with this header.
    fn check_credential(&self, path: &str, header: (&str, &str)) {
        let proxy = self.node.proxy;
        assert_eq!(http::get(proxy, path, &[header]).unwrap().status, 200);
        assert_eq!(http::get(proxy, path, &[]).unwrap().status, 401);
    }

    fn check_api_key(&self) {
        let key = self.expected["key"].as_str().unwrap();
        self.check_credential("/orders", ("x-api-key", key));
    }

    /// Checks a password that is in a secret.
    fn check_password(&self) {
        let basic = format!("Basic {}", STANDARD.encode("ana:open-sesame"));
        self.check_credential("/staff", ("authorization", basic.as_str()));
    }

    /// Checks the admin token, the cluster's CA and a stored certificate.
    fn check_admin_token(&self) {
        let text = |name: &str| self.expected[name].as_str().unwrap();
        let ca = self.dir.path().join("ca.pem");
        fs::write(&ca, text("ca")).unwrap();
        let address = self.node.admin_tls;
        let token = text("token");
        let line = format!(
            "--address {address} --token {token} --ca {} certificate list",
            ca.display()
        );
        until_true("the admin token can list the certificate", || {
            self.gwctl.run(&line).out.contains("CN=a1")
        });
    }
}

#[test]
fn a_node_starts_from_the_data_directory_of_each_release() {
    for dir in unpack_all("cluster") {
        Recorded::new(dir, "data").check();
    }
}

#[test]
fn a_node_starts_from_the_encrypted_data_directory_of_each_release() {
    let mut releases = unpack_all("cluster");
    // Version 0.1.0 had no encryption.
    releases.retain(|dir| dir.path().join("data-key").exists());
    assert!(!releases.is_empty(), "no release has a data key");

    for dir in releases {
        let key = dir.path().join("data-key").display().to_string();
        let mut recorded = Recorded::new(dir, "encrypted");
        recorded
            .node
            .subcommand
            .extend(["--data-key-file".to_owned(), key]);
        recorded.check();
    }
}

#[test]
fn the_backup_of_each_release_can_be_restored() {
    for dir in unpack_all("cluster") {
        Recorded::restore(dir).check();
    }
}

#[test]
fn the_quota_usage_of_each_release_survives_rotations_of_the_secrets() {
    for dir in unpack_all("cluster") {
        let mut recorded = Recorded::restore(dir);
        recorded.start();
        recorded.check_records();

        let node = &recorded.node;
        let key = recorded.expected["key"].as_str().unwrap();
        let requests = recorded.expected["requests"].as_u64().unwrap();
        for round in 1..=2 {
            node.admin
                .must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
            // The node installs the new secrets with this route at the latest.
            assert_eq!(
                node.admin.put_route(&format!("new-{round}"), "30s").status,
                200
            );
            let answer = http::get(node.proxy, "/orders", &[("x-api-key", key)]).unwrap();
            assert_eq!(answer.status, 200);

            until_true("the request is added to the recorded usage", || {
                let usage = recorded
                    .gwctl
                    .json(&recorded.on_socket("usage --consumer acme"));
                usage["items"][0]["used"] == requests + round
            });
        }
    }
}
