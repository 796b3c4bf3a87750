//! Removes the remains of clusters whose processes have ended.

use std::{
    collections::BTreeSet,
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};

use crate::docker::docker;

/// Prefix of the names of all compose projects. The process id and a number follow.
const PREFIX: &str = "phalanx-test-";

/// Waits until stdin is closed. Then removes everything in the compose project `$1`, and its folder
/// `$2`.
const REMOVE: &str = r#"
cat >/dev/null
of="label=com.docker.compose.project=$1"
docker ps -aq --filter "$of" | xargs -r docker rm -fv
docker network ls -q --filter "$of" | xargs -r docker network rm
docker volume ls -q --filter "$of" | xargs -r docker volume rm
rm -rf "$2"
"#;

/// Returns an unused project name.
pub fn name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    format!(
        "{PREFIX}{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

/// The folder of a project.
pub fn dir(project: &str) -> PathBuf {
    std::env::temp_dir().join(project)
}

fn remove(project: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", REMOVE, "sh", project])
        .arg(dir(project))
        .stdout(Stdio::null());
    command
}

/// Removes a project when it is dropped, or when this process ends, even by SIGKILL.
pub struct Cleanup {
    child: Child,
    stdin: Option<ChildStdin>,
}

impl Cleanup {
    /// Starts the process that removes this project.
    pub fn new(project: &str) -> Self {
        // A separate process group does not receive Ctrl-C.
        let child = remove(project)
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn();
        let mut child = child.unwrap_or_else(|error| panic!("run sh: {error}"));
        let stdin = child.stdin.take();
        Self { child, stdin }
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        drop(self.stdin.take());
        let removed = self.child.wait();
        if !removed.as_ref().is_ok_and(|status| status.success()) {
            eprintln!("removing the containers of a cluster failed: {removed:?}");
        }
    }
}

/// Removes the projects whose processes have ended, and returns their names.
pub fn sweep() -> BTreeSet<String> {
    let label = "label=com.docker.compose.project";
    let format = r#"{{.Label "com.docker.compose.project"}}"#;
    let lists = [&["ps", "-a"][..], &["network", "ls"], &["volume", "ls"]];
    let listed =
        lists.map(|list| docker(&[list, &["--filter", label, "--format", format]].concat()));
    let names = listed
        .iter()
        .flat_map(|list| list.lines())
        .map(str::to_owned)
        .chain(folders());
    let left: BTreeSet<String> = names
        .filter(|name| process_id(name).is_some_and(|pid| !runs(pid)))
        .collect();
    for project in &left {
        // This fails if the cleanup of the project is removing it at the same time.
        let _: io::Result<_> = remove(project)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status();
    }
    left
}

/// The names of all files in the folder for temporary files.
fn folders() -> Vec<String> {
    let entries = std::fs::read_dir(std::env::temp_dir())
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Returns the process id in the name of a project, or `None` if it is not such a name.
fn process_id(name: &str) -> Option<u32> {
    let (pid, number) = name.strip_prefix(PREFIX)?.split_once('-')?;
    number.parse::<u32>().ok()?;
    pid.parse().ok()
}

fn runs(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_name_contains_the_process_id() {
        assert_eq!(process_id(&name()), Some(std::process::id()));
        assert!(runs(std::process::id()));
        for other in [
            "phalanx-other-1-1",
            "phalanx-test-",
            "phalanx-test-1",
            "phalanx-test-1-x",
        ] {
            assert_eq!(process_id(other), None, "{other}");
        }
    }
}
