//! Runs nodes with a wrong clock or a slow or full disk, by preloading a library.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::node::Node;

/// The library built from `preload.c`.
pub struct Preload {
    library: PathBuf,
    sync_file: PathBuf,
    full_file: PathBuf,
}

impl Preload {
    /// Compiles the library into this folder.
    pub fn build(folder: &Path) -> Self {
        let library = folder.join("preload.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/preload.c");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
            .arg(&library)
            .arg(source)
            .arg("-ldl");
        assert!(
            cc.status().expect("cc runs").success(),
            "{source} does not compile"
        );

        Self {
            library,
            sync_file: folder.join("sync-ms"),
            full_file: folder.join("full"),
        }
    }

    /// Returns the value for `LD_PRELOAD`. A program with it aborts if it calls `getaddrinfo`.
    pub fn library(&self) -> String {
        self.library.display().to_string()
    }

    /// Loads the library into a node at its next start, and sets its clock this many seconds ahead.
    pub fn load(&self, node: &mut Node, clock_ahead_s: i64) {
        self.set_clock(node, clock_ahead_s);
        let clock_file = self.clock_file(node);
        let mut set = |name: &str, value: String| {
            node.environment.insert(name.to_owned(), value);
        };
        set("LD_PRELOAD", self.library());
        set("PHALANX_TEST_CLOCK_FILE", clock_file.display().to_string());
        set(
            "PHALANX_TEST_SYNC_FILE",
            self.sync_file.display().to_string(),
        );
        set(
            "PHALANX_TEST_FULL_FILE",
            self.full_file.display().to_string(),
        );
    }

    /// Sets the system clock of one of these nodes this many seconds ahead, with immediate effect.
    pub fn set_clock(&self, node: &Node, ahead_s: i64) {
        let file = self.clock_file(node);
        let new = self.library.with_file_name("new-clock");
        let written =
            std::fs::write(&new, ahead_s.to_string()).and_then(|()| std::fs::rename(new, file));
        written.expect("the file can be written");
    }

    fn clock_file(&self, node: &Node) -> PathBuf {
        self.library
            .with_file_name(format!("clock-{}", node.proxy.port()))
    }

    /// Makes the disk of these nodes full or usable again, with immediate effect.
    pub fn set_full(&self, is_full: bool) {
        let set = if is_full {
            std::fs::write(&self.full_file, "")
        } else {
            std::fs::remove_file(&self.full_file)
        };
        set.expect("the file can be written");
    }

    /// Makes every sync of these nodes take this long, with immediate effect.
    pub fn set_sync_time(&self, time: Duration) {
        std::fs::write(&self.sync_file, time.as_millis().to_string())
            .expect("the file can be written");
    }
}
