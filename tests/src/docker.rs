//! Runs docker and docker-compose.

use std::{
    path::Path,
    process::{Command, Output},
    sync::LazyLock,
};

use crate::gwctl::GwctlOutput;

/// Runs a command until it ends.
fn run(command: &mut Command) -> Output {
    command
        .output()
        .unwrap_or_else(|error| panic!("run {command:?}: {error}"))
}

/// Runs a command that must succeed, and returns its output.
pub fn must(command: &mut Command) -> String {
    try_run(command).unwrap_or_else(|why| panic!("{why}"))
}

/// Runs a command, and returns its output.
///
/// # Errors
///
/// If the command fails, returns a message with its exit status and its standard error.
pub fn try_run(command: &mut Command) -> Result<String, String> {
    let output = run(command);
    let errors = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("{command:?}: {}\n{errors}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs a docker command that must succeed, and returns its output.
pub fn docker(words: &[&str]) -> String {
    must(Command::new("docker").args(words))
}

/// Returns the process id of a container on this machine, or `None` if it is not running.
pub fn pid(container: &str) -> Option<u32> {
    docker(&["inspect", "-f", "{{.State.Pid}}", container])
        .parse()
        .ok()
        .filter(|pid| *pid != 0)
}

/// Runs `gwctl` in this container.
pub fn gwctl(container: &str, words: &[&str]) -> GwctlOutput {
    let mut command = Command::new("docker");
    command.args(["exec", container, "/gwctl"]).args(words);
    let Output {
        status,
        stdout,
        stderr,
    } = run(&mut command);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    GwctlOutput {
        code: status.code().unwrap_or(-1),
        out: text(&stdout),
        err: text(&stderr),
    }
}

/// Returns a docker-compose command for this project of `docker-compose.cluster.yml`. `overrides`
/// is a second compose file. The command is `docker compose` if Docker has this plugin.
pub fn compose(project: &str, overrides: Option<&Path>) -> Command {
    static HAS_PLUGIN: LazyLock<bool> =
        LazyLock::new(|| try_run(Command::new("docker").args(["compose", "version"])).is_ok());
    let mut command = Command::new(if *HAS_PLUGIN {
        "docker"
    } else {
        "docker-compose"
    });
    command.args(HAS_PLUGIN.then_some("compose"));

    // Version 1 is written in Python, and fails with the newer `requests` that the SDKs bring.
    command.env_remove("PYTHONPATH");
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    command.args(["-f", "docker-compose.cluster.yml"]);
    if let Some(file) = overrides {
        command.arg("-f").arg(file);
    }
    command.args(["-p", project]);
    command
}
