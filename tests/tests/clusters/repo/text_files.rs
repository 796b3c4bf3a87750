//! Finds product code that reads a text file, or handles a byte order mark, without
//! `base::text_file`.

use std::{collections::BTreeSet, fs, path::Path};

use super::{
    docs::{ROOT, find_files},
    urls::is_product,
};

const OWN_FILES: &str = "reads files that the binary has written itself";
const BODIES: &str = "reads the bodies of HTTP messages";

/// The files and folders that may do so, each with its reason.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("lib/base/src/text_file.rs", "is the decoder"),
    ("lib/base/src/secret.rs", "limits the size, then decodes"),
    ("ctl/src/command/secret.rs", "limits the size, then decodes"),
    ("ctl/src/input/pem.rs", "limits the size, then decodes"),
    ("ctl/src/input.rs", "reads one line: a secret, or an answer"),
    (
        "ctl/src/command/import/files.rs",
        "skips missing files, then decodes",
    ),
    ("model/files/src/local", "unpacks an archive, then decodes"),
    (
        "model/files/src/local.rs",
        "reads the binary files of a site",
    ),
    (
        "ctl/src/command/import.rs",
        "compares a file with its own output",
    ),
    ("ctl/src/command/login/code.rs", "reads from a terminal"),
    ("ctl/src/command/top/terminal.rs", "reads from a terminal"),
    (
        "node/src/cli/restore/decryption.rs",
        "reads a binary backup",
    ),
    (
        "lib/resolver/src/sources.rs",
        "reads the system's files as libc does",
    ),
    (
        "gateway/core/src/support/machine.rs",
        "reads the kernel's files",
    ),
    (
        "node/src/floating_ips/connections.rs",
        "reads the kernel's files",
    ),
    ("lib/journal", OWN_FILES),
    ("raft/src/storage", OWN_FILES),
    ("node/src/backup/folder.rs", OWN_FILES),
    ("node/src/cli/demo.rs", OWN_FILES),
    ("node/src/os", OWN_FILES),
    ("node/src/traffic/copies.rs", OWN_FILES),
    ("policies/auth/src/provider/fetcher/store.rs", OWN_FILES),
    ("gateway/core/src/message/decoding.rs", BODIES),
    ("policies/limits/src/usage.rs", BODIES),
    ("policies/waf/engine/src/body", BODIES),
];

const READS: [&str; 5] = [
    "fs::read",
    "fs::read_to_string",
    "io::read_to_string",
    "File::open",
    "stdin",
];
/// The spellings of the byte order mark, in lower case.
const MARKS: [&str; 3] = ["{feff}", r"\xef\xbb", "0xef, 0xbb"];
/// A line with one of these texts reads no user's file by itself.
const HARMLESS: [&str; 4] = ["text_file::", "\"/proc/", ".sync_all()", ".is_terminal()"];

fn calls(line: &str, function: &str) -> bool {
    line.match_indices(&format!("{function}("))
        .any(|(start, _)| {
            !line[..start].ends_with(|c: char| c.is_alphanumeric() || "._".contains(c))
        })
}

fn avoids_the_decoder(line: &str) -> bool {
    if line.trim_start().starts_with("//") || HARMLESS.iter().any(|text| line.contains(text)) {
        return false;
    }
    let lowercase = line.to_ascii_lowercase();
    READS.iter().any(|function| calls(line, function))
        || MARKS.iter().any(|mark| lowercase.contains(mark))
}

#[test]
fn product_code_reads_text_files_only_with_the_decoder() {
    let mut files = BTreeSet::new();
    find_files(Path::new(""), ".rs", &mut files).unwrap();
    files.retain(|file| is_product(file));

    let mut unused: BTreeSet<&str> = EXCEPTIONS.iter().map(|(path, _)| *path).collect();
    let mut report = Vec::new();
    for file in &files {
        let source = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        let mut lines = source
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"));
        let Some(line) = lines.find(|line| avoids_the_decoder(line)) else {
            continue;
        };
        if let Some((path, _)) = EXCEPTIONS.iter().find(|(path, _)| file.starts_with(path)) {
            unused.remove(path);
        } else {
            report.push(format!("{}: {}", file.display(), line.trim()));
        }
    }
    assert!(report.is_empty(), "use `base::text_file` in {report:#?}");
    assert!(unused.is_empty(), "delete the exceptions {unused:#?}");
}

#[test]
fn each_way_around_the_decoder_is_found() {
    for (line, is_found) in [
        ("std::fs::read_to_string(path)?", true),
        ("tokio::fs::read(path).await?", true),
        ("File::open(path)?", true),
        ("io::stdin().lines()", true),
        (r"text.strip_prefix('\u{FEFF}')", true),
        ("text_file::read_from(io::stdin())", false),
        ("LogFile::open(path)?", false),
        ("command.stdin(Stdio::null())", false),
        ("fs::read_dir(folder)?", false),
    ] {
        assert_eq!(avoids_the_decoder(line), is_found, "{line}");
    }
}
