//! `gwctl` accepts each command that `doctor` can suggest.

use std::{collections::BTreeSet, fs, path::Path};

use phalanx_tests::{advice::find_commands, gwctl::Gwctl};

use super::docs::{ROOT, find_files};

/// The exit code of a valid command that reaches no node.
const UNAVAILABLE: i32 = 5;

/// Returns a source file as one line, so that no command is split. Leaves out the module's
/// comment, inline comments and the tests.
fn read_as_line(path: &Path) -> String {
    let source = fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let lines: Vec<&str> = source
        .lines()
        .map(str::trim)
        .take_while(|line| *line != "mod tests {")
        .map(|line| line.trim_start_matches("/// ").trim_end_matches('\\'))
        .filter(|line| !line.starts_with("//"))
        .collect();
    lines.join(" ")
}

/// Replaces a placeholder with a valid value.
fn fill_in(word: &str) -> &str {
    match word {
        "{kind}" => "policy",
        "{files}" => "site",
        "PATH" => concat!(env!("CARGO_MANIFEST_DIR"), "/src"),
        "URL" => "http://a.example/",
        _ if word.starts_with('{') => "1",
        _ => word,
    }
}

#[test]
fn gwctl_accepts_the_commands_that_doctor_suggests() {
    let mut files = BTreeSet::new();
    for folder in ["ctl", "gateway", "node", "policies"] {
        find_files(Path::new(folder), ".rs", &mut files).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let socket = dir.path().join("missing.sock").display().to_string();

    let mut checked = 0;
    for path in files {
        // `doctor` also shows the help text of a reason.
        let has_reasons = path.ends_with("src/reasons.rs") || path.ends_with("message/reason.rs");
        let has_problems = path.starts_with("node/src/doctor")
            || path.ends_with("src/rollout/canary.rs")
            || path.ends_with("src/command/doctor.rs");
        if !has_reasons && !has_problems {
            continue;
        }

        let text = read_as_line(&path);
        for command in find_commands(&text) {
            let words: Vec<&str> = command.into_iter().map(fill_in).collect();
            let line = words.join(" ");
            let ran = gwctl.run(&format!("--socket {socket} {line}"));
            // A help text knows no request, so it may name a command without its arguments.
            let is_only_named = has_reasons && ran.err.contains("arguments were not provided");
            assert!(
                ran.code == UNAVAILABLE || is_only_named,
                "{}: gwctl {line}: {}",
                path.display(),
                ran.err
            );
            checked += 1;
        }
    }
    assert!(checked > 50, "only {checked} commands were found");
}
