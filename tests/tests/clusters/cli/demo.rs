//! `gwnode demo`. It has fixed ports, so it runs in a network namespace of its own.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command},
};

use phalanx_tests::{gwnode, until, until_true};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// A running demo. Ends with the test.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        // After SIGKILL, its nodes would keep running.
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ = self.0.wait();
        }
    }
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn the_demo_feeds_its_canary_and_reverts_the_guarded_change_that_it_prints() {
    let dir = tempfile::tempdir().unwrap();
    let contexts = dir.path().join("contexts.toml");
    let printed = dir.path().join("printed");
    let mut start = Command::new("unshare");
    start.args([
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        r#"ip link set lo up && exec "$0" demo"#,
    ]);
    start
        .arg(gwnode())
        .env("PHALANX_CONTEXT", &contexts)
        .stdout(File::create(&printed).unwrap());

    let mut demo = Demo(start.spawn().unwrap());
    let text = until("the demo prints its commands", || {
        assert_eq!(demo.0.try_wait().unwrap(), None, "the demo has ended");
        fs::read_to_string(&printed)
            .ok()
            .filter(|text| text.contains("Ctrl-C ends it"))
    });
    let pid = demo.0.id().to_string();
    let run = |program: &Path, words: &[&str]| {
        let mut enter = Command::new("nsenter");
        enter.args([
            "--target",
            &pid,
            "--user",
            "--net",
            "--preserve-credentials",
        ]);
        enter
            .arg(program)
            .args(words)
            .env("PHALANX_CONTEXT", &contexts)
            .output()
            .unwrap()
    };
    let gwctl = |words: &[&str]| {
        let output = run(
            &gwnode().with_file_name("gwctl"),
            &[words, &["-o", "json"]].concat(),
        );
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()
    };
    until("the guard has a baseline", || {
        (gwctl(&["traffic", "--route", "orders"])["total"]["requests"].as_u64()? >= 100)
            .then_some(())
    });
    until_true("both sides of the canary get requests", || {
        let status = gwctl(&["rollout", "status"]);
        let has_requests = |side: &str| status["canaries"][0][side]["requests"].as_u64() > Some(0);
        has_requests("stable") && has_requests("canary")
    });

    let guarded = text.lines().find(|line| line.contains("--guard")).unwrap();
    let output = run(Path::new("sh"), &["-c", guarded]);
    assert_eq!(output.status.code(), Some(9), "{output:?}");
    assert_ne!(
        gwctl(&["rollout", "status"])["canaries"][0]["state"],
        "failed"
    );
}
