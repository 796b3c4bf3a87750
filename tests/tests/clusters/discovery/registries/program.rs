//! Runs a server, such as etcd, for the duration of a test.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
};

/// A running program. Dropping this kills it.
pub(super) struct Program {
    child: Child,
    log: PathBuf,
}

impl Program {
    /// Starts a program from `PATH` in this folder, which also gets its log.
    pub(super) fn start(folder: &Path, name: &str, options: &[&str]) -> Self {
        let log = folder.join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        let mut command = Command::new(name);
        command
            .args(options)
            .current_dir(folder)
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        Self {
            child: command
                .spawn()
                .unwrap_or_else(|error| panic!("can't run {name}: {error}")),
            log,
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(5)..];
            eprintln!("--- the end of {}\n{}", self.log.display(), last.join("\n"));
        }
    }
}
