//! Runs the commands of the README and of `docs/start` in a shell, as a reader would. Only
//! addresses and printed credentials are replaced.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use phalanx_tests::{Admin, gwnode, node::free_port, until, until_true};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::doc_examples::{ROOT, blocks};

/// The commands that build Phalanx, or need other software.
const SKIPPED: [&str; 4] = ["cargo ", "export PATH=", "docker ", "openssl "];

/// The machines of a reader.
struct Reader {
    /// Texts of the pages, and their replacements.
    replacements: Vec<(String, String)>,
    /// The process of `gwnode serve`.
    serve: Option<Child>,
    /// The other processes that keep running.
    others: Vec<Child>,
    /// The working directory on the first machine.
    dir: TempDir,
}

impl Reader {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let certified = rcgen::generate_simple_self_signed(["api.example".to_owned()]).unwrap();
        fs::write(dir.path().join("fullchain.pem"), certified.cert.pem()).unwrap();
        fs::write(
            dir.path().join("privkey.pem"),
            certified.signing_key.serialize_pem(),
        )
        .unwrap();
        fs::write(
            dir.path().join(".curlrc"),
            "write-out = \"status %{http_code}\"\n",
        )
        .unwrap();

        let mut reader = Self {
            replacements: Vec::new(),
            serve: None,
            others: Vec::new(),
            dir,
        };
        fs::create_dir(reader.second_dir()).unwrap();

        // This one comes first, because other replacements can begin with the same text.
        let origin = free_port().to_string();
        reader.replace("127.0.0.1:3000", &origin);
        reader.replace("10.0.0.1:3000", &origin);
        for host in ["10.0.0.1", "10.0.0.2"] {
            for port in [7000, 8080, 9000] {
                reader.replace(&format!("{host}:{port}"), &free_port().to_string());
            }
        }

        let proxy = reader.translate("10.0.0.1:8080");
        let tls_port = free_port().port();
        reader.replace("127.0.0.1:8080", &proxy);
        reader.replace("api.example:8443", &format!("api.example:{tls_port}"));
        reader.replace("0.0.0.0:8443", &format!("127.0.0.1:{tls_port}"));
        reader
    }

    /// The working directory on the second machine.
    fn second_dir(&self) -> PathBuf {
        self.dir.path().join("second")
    }

    fn second_node(&self) -> Admin {
        Admin::at(&self.second_dir().join("phalanx-data"))
    }

    /// Replaces `from` in all later commands, instead of an earlier replacement.
    fn replace(&mut self, from: &str, to: &str) {
        self.replacements.retain(|(known, _)| known != from);
        self.replacements.push((from.to_owned(), to.to_owned()));
    }

    fn translate(&self, text: &str) -> String {
        self.replacements
            .iter()
            .fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    fn shell(&self, line: &str) -> Command {
        let path = format!(
            "{}:{}",
            gwnode().parent().unwrap().display(),
            env::var("PATH").unwrap()
        );
        let mut shell = Command::new("sh");
        let is_on_second = [
            "gwnode run ",
            "gwctl cluster join ",
            "# on the second machine",
        ]
        .iter()
        .any(|part| line.contains(part));
        let dir = if is_on_second {
            self.second_dir()
        } else {
            self.dir.path().to_owned()
        };
        shell.current_dir(&dir);
        shell
            .arg("-c")
            .arg(self.translate(line))
            .stdin(Stdio::null());
        shell
            .env("PATH", path)
            .env("HOME", self.dir.path())
            .env("no_proxy", "*");
        shell
            .env("CURL_HOME", self.dir.path())
            .env("PHALANX_CONTEXT", dir.join("contexts.toml"));
        shell
    }

    /// Starts a process on a machine. The ports that the pages leave at their defaults are
    /// replaced.
    fn spawn(&self, line: &str, host: &str) -> Child {
        let mut shell = self.shell(&format!("exec {line}"));
        for (variable, port) in [
            ("PHALANX_PEER", 7000),
            ("PHALANX_PROXY", 8080),
            ("PHALANX_ADMIN", 9000),
        ] {
            shell.env(variable, self.translate(&format!("{host}:{port}")));
        }
        shell.env("PHALANX_WORKERS", "1").spawn().unwrap()
    }

    /// Starts the first node, or restarts it with other flags.
    fn start_first_node(&mut self, line: &str) {
        if let Some(mut running) = self.serve.take() {
            kill_process(Pid::from_child(&running), Signal::INT).unwrap();
            running.wait().unwrap();
        }
        // A comment would hide the redirection.
        let line = line.split_once(" # ").map_or(line, |(command, _)| command);
        let log = self.dir.path().join("serve.log");
        fs::write(&log, "").unwrap();
        self.serve = Some(self.spawn(&format!("{line} > serve.log 2>&1"), "10.0.0.1"));
        until("the node serves the file", || {
            fs::read_to_string(&log)
                .ok()?
                .contains("Listening on")
                .then_some(())
        });
    }

    fn start_second_node(&mut self, line: &str) {
        self.replace("0.0.0.0:8443", &free_port().to_string());
        self.others.push(self.spawn(line, "10.0.0.2"));
        let admin = self.second_node();
        until("the node responds", || {
            admin.ask("GET", "/healthz", &Value::Null).ok()
        });
    }

    /// Repeats a request until it gets the status in the line's comment, or else 200.
    fn request(&self, line: &str) {
        let comment = line
            .split_once(" # ")
            .and_then(|(_, comment)| comment.get(..3)?.parse::<u16>().ok());
        let expected = format!("status {}", comment.unwrap_or(200));
        until_true(&format!("`{line}` gets {expected}"), || {
            self.shell(line)
                .output()
                .unwrap()
                .stdout
                .ends_with(expected.as_bytes())
        });
    }

    /// Runs a command that must succeed, and remembers the credentials that it prints.
    fn run(&mut self, line: &str) {
        let output = self.shell(line).output().unwrap();
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{line}: {printed}");
        for (prefix, placeholder) in [("gwj1", "gwj1…"), ("gw_live_", "KEY")] {
            if let Some(credential) = printed
                .split_whitespace()
                .find(|word| word.starts_with(prefix))
            {
                self.replace(placeholder, credential);
            }
        }
    }

    fn follow(&mut self, page: &str) {
        let page = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let file = self.dir.path().join("gateway.yaml");
        for block in blocks(&page) {
            if block.language == "yaml" {
                fs::write(&file, self.translate(&block.text)).unwrap();
            } else if block.language == "yaml,part" {
                fs::write(&file, fs::read_to_string(&file).unwrap() + &block.text).unwrap();
            } else if block.language == "sh" && !block.text.contains("docker compose") {
                for line in block.text.replace("\\\n", " ").lines() {
                    match line {
                        _ if SKIPPED.iter().any(|skipped| line.starts_with(skipped)) => {}
                        _ if line.starts_with("gwnode serve ") => self.start_first_node(line),
                        _ if line.starts_with("gwnode run ") => self.start_second_node(line),
                        _ if line.starts_with("gwnode origin ") => {
                            self.others.push(self.spawn(line, "10.0.0.1"))
                        }
                        _ if line.starts_with("curl ") => self.request(line),
                        _ => self.run(line),
                    }
                }
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        for process in self.serve.iter_mut().chain(&mut self.others) {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn the_commands_of_the_first_steps_work() {
    let mut reader = Reader::new();
    for page in ["serve", "protect", "cluster", "config"] {
        reader.follow(&format!("docs/start/{page}.md"));
    }
    assert!(reader.second_node().has_route("orders"));
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn the_commands_of_the_readme_work() {
    let mut reader = Reader::new();
    reader.follow("README.md");
    reader.request("curl http://10.0.0.2:8080/orders/7 # 401");
    reader.request("curl -H 'x-api-key: KEY' http://10.0.0.2:8080/orders/7");
    reader.request("curl http://10.0.0.2:8080/users");

    let mut first = reader.serve.take().unwrap();
    first.kill().unwrap();
    first.wait().unwrap();
    reader.run("gwctl route get users");
    reader.run("gwctl route get users # on the second machine");
}
