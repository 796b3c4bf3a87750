//! Runs `gwctl` against a scripted node, and checks exactly which requests it sends.
//!
//! A transcript has one paragraph for each case. Each line begins with a keyword:
//!
//! | line | meaning |
//! |---|---|
//! | `# TEXT` | the claim of this case, and of the next cases without one |
//! | `$ ARGUMENTS` | the command |
//! | `stdin TEXT`, `terminal TEXT` | the input, from a file or typed on a terminal |
//! | more `stdin` lines | further lines of that file |
//! | `screen` | standard output is a terminal |
//! | `> REQUEST` | the next request: its method, target, preconditions and body |
//! | `> … zstd BODY` | a request whose body is compressed |
//! | `< NAME` | its response from `responses.txt`, or `truncated` |
//! | `exit CODE` | the exit code, by default 0 |
//! | `prints TEXT` | a part of the output |
//! | `contexts SUMMARY` | the contexts afterwards, by default those of `contexts.toml` |
//! | `creates PREFIX` | the start of the name of a new file, by default none |
//!
//! `@FILE`, `@PART` and `@ROOT` stand for the digests of the chunks of a site with only `a.html`.
//! `%FILE`, `%PART` and `%ROOT` stand for their bytes in Base64.

mod node;

use std::{
    fs::{self, File},
    io::{Seek, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

use base::contexts::Contexts;
use model::files::FileList;

/// The files with which each case begins.
const FILES: [(&str, &str); 3] = [
    ("contexts.toml", include_str!("contexts.toml")),
    ("ca.pem", include_str!("ca.pem")),
    ("a.html", "hi"),
];

/// A paragraph of a transcript.
struct Case<'a>(&'a str);

impl Case<'_> {
    /// Returns the rest of each line that begins with this keyword.
    fn all(&self, keyword: &str) -> Vec<&str> {
        self.0
            .lines()
            .map(|line| line.split_once(' ').unwrap_or((line, "")))
            .filter(|(first, _)| *first == keyword)
            .map(|(_, rest)| rest)
            .collect()
    }

    fn get(&self, keyword: &str) -> Option<&str> {
        self.all(keyword).first().copied()
    }

    fn open_input(&self) -> std::io::Result<File> {
        if let Some(typed) = self.get("terminal") {
            // A new pseudoterminal echoes its input, so gwctl reads this line from it.
            let mut terminal = open_terminal()?;
            terminal.write_all(format!("{typed}\n").as_bytes())?;
            return Ok(terminal);
        }

        let mut file = tempfile::tempfile()?;
        file.write_all(self.all("stdin").join("\n").as_bytes())?;
        file.rewind()?;
        Ok(file)
    }

    fn run_gwctl(&self, dir: &Path) -> std::io::Result<Output> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_gwctl"));
        for name in [
            "PHALANX_ADDRESS",
            "PHALANX_TOKEN",
            "PHALANX_CA",
            "PHALANX_DATA",
            "SUDO_USER",
        ] {
            command.env_remove(name);
        }
        if self.get("screen").is_some() {
            command.stdout(open_terminal()?);
        }
        command
            .args(self.get("$").unwrap_or_default().split(' '))
            .current_dir(dir)
            .env("PHALANX_CONTEXT", dir.join("contexts.toml"))
            .env("TMPDIR", dir)
            .env("VISUAL", "sed -i s/old/new/")
            .stdin(self.open_input()?)
            .output()
    }

    fn check(&self) {
        let folder = tempfile::tempdir().expect("create a folder");
        let dir = folder.path();
        for (name, text) in FILES {
            fs::write(dir.join(name), text).expect("write a file");
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600))
                .expect("make it private");
        }
        let old_contexts = summarize_contexts(dir);

        let expected = self.all(">");
        let socket = dir.join("admin.sock");
        let (output, requests) =
            node::serve_during(&socket, &expected, &self.all("<"), || self.run_gwctl(dir));
        let output = output.expect("gwctl runs");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");

        let report = format!("\n{}\n\ngwctl has printed:\n{printed}", self.0);
        assert_eq!(requests, expected, "{report}");
        let exit = self.get("exit").unwrap_or("0").parse::<i32>().ok();
        assert_eq!(output.status.code(), exit, "{report}");
        for text in self.all("prints") {
            assert!(printed.contains(text), "{report}");
        }

        let contexts = self.get("contexts").unwrap_or(&old_contexts);
        assert_eq!(summarize_contexts(dir), contexts, "{report}");
        let created = list_new_files(dir);
        let prefixes = self.all("creates");
        assert_eq!(created.len(), prefixes.len(), "{created:?}{report}");
        for (name, prefix) in created.iter().zip(prefixes) {
            assert!(name.starts_with(prefix), "{name}{report}");
        }
    }
}

fn open_terminal() -> std::io::Result<File> {
    File::options().read(true).write(true).open("/dev/ptmx")
}

/// Lists the name, the start of the CA and the addresses of each context. `*` marks the current one.
fn summarize_contexts(dir: &Path) -> String {
    let stored = Contexts::load(&dir.join("contexts.toml")).expect("the contexts are valid");
    if let Some(current) = &stored.current {
        assert!(stored.contexts.contains_key(current), "{current} is gone");
    }

    let mut summaries = Vec::new();
    for (name, context) in &stored.contexts {
        let is_current = stored.current.as_ref() == Some(name);
        let mark = if is_current { "*" } else { "" };
        let ca = context.ca.lines().nth(1).unwrap_or_default();
        let addresses = context.addresses.join(" ");
        summaries.push(format!("{mark}{name} {ca:.4} {addresses}"));
    }
    summaries.join("; ")
}

fn list_new_files(dir: &Path) -> Vec<String> {
    let known = [
        "a.html",
        "admin.sock",
        "ca.pem",
        "contexts.lock",
        "contexts.toml",
    ];
    fs::read_dir(dir)
        .expect("list the folder")
        .map(|entry| entry.expect("read the folder").file_name())
        .map(|name| name.to_string_lossy().into_owned())
        .filter(|name| !known.contains(&name.as_str()))
        .collect()
}

/// Replaces the names of chunks with their digests and bytes.
fn fill_in_chunks(text: &str) -> String {
    let (_, chunks) = FileList::chunks_of([("a.html", &b"hi"[..])]).expect("a valid list");
    let mut text = text.to_owned();
    for (name, chunk) in ["FILE", "PART", "ROOT"].into_iter().zip(chunks) {
        let json = serde_json::to_string(&chunk).expect("a chunk is JSON");
        text = text.replace(&format!("@{name}"), &chunk.digest().to_string());
        text = text.replace(&format!("%{name}"), json.trim_matches('"'));
    }
    text
}

fn check(transcript: &str) {
    for paragraph in fill_in_chunks(transcript).split("\n\n") {
        Case(paragraph).check();
    }
}

#[test]
fn a_change_is_only_undone_as_the_user_has_confirmed() {
    check(include_str!("undo.txt"));
}

#[test]
fn a_document_only_prunes_on_request_and_a_plan_never_writes() {
    check(include_str!("apply.txt"));
}

#[test]
fn deletions_rotations_purges_and_resets_affect_only_the_named_objects() {
    check(include_str!("delete.txt"));
}

#[test]
fn no_object_protection_or_file_is_overwritten_by_accident() {
    check(include_str!("overwrite.txt"));
}

#[test]
fn commands_for_a_cluster_change_only_its_members_and_contexts() {
    check(include_str!("cluster.txt"));
}

#[test]
fn a_switch_names_its_clients_and_its_end() {
    check(include_str!("switches.txt"));
}

#[test]
fn files_are_checked_before_their_upload_and_after_their_download() {
    check(include_str!("files.txt"));
}

#[test]
fn an_import_is_one_request_and_a_bad_row_makes_it_a_dry_run() {
    check(include_str!("import.txt"));
}
