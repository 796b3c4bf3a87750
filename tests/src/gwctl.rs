//! Runs `gwctl` with a context file of its own.

use std::{
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::{Cluster, cluster::gwnode};

/// Runs `gwctl` with a context file of its own.
pub struct Gwctl {
    program: PathBuf,
    /// The context file.
    pub contexts: PathBuf,
}

/// The exit code and output of gwctl.
#[derive(Debug)]
pub struct GwctlOutput {
    /// The exit code.
    pub code: i32,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

impl Gwctl {
    /// Uses the context file in this folder.
    pub fn new(dir: &Path) -> Self {
        Self {
            program: gwnode().with_file_name("gwctl"),
            contexts: dir.join("contexts.toml"),
        }
    }

    /// Writes a context file with this token and all nodes of the cluster into the folder.
    pub fn with_token(dir: &Path, cluster: &Cluster, token: &str) -> Self {
        let addresses: Value = cluster
            .nodes
            .iter()
            .map(|node| node.admin_tls.to_string())
            .collect();
        let ca = &cluster.formed["ca_certificate"];
        let file = format!(
            "current = \"test\"\n[contexts.test]\naddresses = {addresses}\ntoken = \"{token}\"\n\
             ca = {ca}\n"
        );

        let gwctl = Self::new(dir);
        std::fs::write(&gwctl.contexts, file).expect("write the contexts");
        let private = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(&gwctl.contexts, private).expect("make them private");
        gwctl
    }

    /// Returns a `gwctl` command with these arguments, without settings from the environment of the
    /// test.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(line.split_whitespace())
            .env("PHALANX_CONTEXT", &self.contexts);
        for name in [
            "PHALANX_ADDRESS",
            "PHALANX_TOKEN",
            "PHALANX_CA",
            "PHALANX_JOIN_TOKEN",
            "COLUMNS",
            "SUDO_USER",
        ] {
            command.env_remove(name);
        }
        command
    }

    /// Runs `gwctl` with empty standard input.
    pub fn run(&self, line: &str) -> GwctlOutput {
        self.feed(line, "")
    }

    /// Runs `gwctl` with this standard input.
    pub fn feed(&self, line: &str, input: &str) -> GwctlOutput {
        Self::finish(self.command(line), input)
    }

    /// Runs `gwctl` with this command as the editor of the user.
    pub fn edit(&self, line: &str, editor: &str) -> GwctlOutput {
        let mut command = self.command(line);
        command.env("VISUAL", "").env("EDITOR", editor);
        Self::finish(command, "")
    }

    /// Runs a [command](Self::command) with this standard input.
    pub fn finish(mut command: Command, input: &str) -> GwctlOutput {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let mut child = command.spawn().expect("gwctl runs");
        // A command that needs no input may end before it is written.
        let _ = child
            .stdin
            .take()
            .expect("it is piped")
            .write_all(input.as_bytes());
        let output = child.wait_with_output().expect("gwctl ends");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the output is UTF-8");
        GwctlOutput {
            code: output.status.code().expect("no signal ended it"),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn must(&self, line: &str) -> String {
        let ran = self.run(line);
        assert_eq!(ran.code, 0, "{line}: {}{}", ran.out, ran.err);
        ran.out
    }

    /// Runs a command that must end with this exit code and an error message that contains `why`.
    pub fn fails(&self, line: &str, code: i32, why: &str) {
        let ran = self.run(line);
        assert_eq!(ran.code, code, "{line}: {}{}", ran.out, ran.err);
        assert!(ran.err.contains(why), "{line}: {}", ran.err);
    }

    /// Runs a command that must succeed, and returns its output as JSON.
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.must(&format!("{line} -o json"))).expect("it is JSON")
    }
}

/// Forms a cluster with one node, and returns it with a `gwctl` whose current context is that
/// cluster.
pub fn formed(dir: &Path) -> (Cluster, Gwctl) {
    let cluster = Cluster::form(1);
    let token = cluster.formed["admin_token"].as_str().expect("a token");
    let gwctl = Gwctl::with_token(dir, &cluster, token);
    (cluster, gwctl)
}
