//! The recorded data has every kind of file that a node writes. Otherwise no test would notice that
//! a later build can't read it.
//!
//! Every later release must read these files (docs/reference/compatibility.md#stored-files):
//!
//! - `log/`, `snapshots/`: the config, keys, secrets, history, quota usage and members.
//! - `files/`: the files of the config.
//! - `high-water`: the position that the log must have reached, to detect lost writes.
//! - `identity.json`: the node's id, certificate and private key.
//! - `wrapped-key`: the key of an encrypted data directory.
//! - `address.json`: the address that the node advertises.
//! - `forming.json`, `joining.json`, `move.json`, `removed.json`: an unfinished `cluster init`,
//!   join, move to a restored cluster, or rejoin.
//! - `served.json`, `served-save.json`: the objects that came from the files of `gwnode serve`.
//! - `quota-backlog`: the quota usage that the node could not commit before it stopped.
//! - `traffic/`: the traffic statistics. `open-minute` has the copied requests of a killed node.
//! - `gateway/spools/`: the log records that a sink has not confirmed yet.
//!
//! A release may discard these caches:
//!
//! - `store/`, `store-boot`: the applied state, for a fast start. The node rebuilds it from the
//!   log.
//! - `counts`, which was `rate-limits` before 0.4.0: the counts of rate limits at the last
//!   shutdown. The node asks the other members, or its limits start again.
//! - `dns-answers`, `recent-answers`: the addresses from the DNS and from registries. The node asks
//!   the DNS, the registry or the other members.
//! - `gateway/keys/`: the key sets of identity providers.
//! - `notifications`: the notifications that webhooks have received.
//! - `crashes`: when nodes have crashed. Without it, reports may not say that a crash has lost
//!   counts.
//! - `former-members.json`: the addresses of the members when this node was removed. Without it,
//!   the node rejoins only through the addresses in its settings.
//! - `boot.json`: the time of the last start. Without it, the node uses its clock.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use phalanx_tests::folders::list_files;

use super::unpack_all;

const ADVICE: &str = "record them as tests/releases/README.md describes";

/// The folders with the code that names the entries of a data directory.
const SOURCES: [&str; 3] = ["node/src", "raft/src", "lib/journal/src"];

/// The names in these sources that belong to no stored file.
const NOT_STORED: [&str; 3] = ["admin.sock", "greeter.proto", "simulated/log"];

/// Returns the kinds of the files in a data directory. A kind is a path with `*` for a number or a
/// digest, such as `log/*.log`.
fn list_kinds(data: &Path) -> BTreeSet<PathBuf> {
    let mut kinds = BTreeSet::new();
    for file in list_files(data) {
        let mut kind = file.strip_prefix(data).unwrap().to_owned();
        let stem = file.file_stem().unwrap().to_str().unwrap();
        if kind.starts_with("store") {
            // sled chooses the names of these files.
            kind = PathBuf::from("store");
        } else if stem.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
            kind.set_file_name("*");
            kind.set_extension(file.extension().unwrap_or_default());
        }
        kinds.insert(kind);
    }
    kinds
}

fn list_recorded_kinds() -> BTreeSet<PathBuf> {
    let mut kinds = BTreeSet::new();
    for archive in ["cluster", "files"].into_iter().flat_map(unpack_all) {
        for entry in fs::read_dir(archive.path()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                kinds.extend(list_kinds(&path));
            }
        }
    }
    kinds
}

/// Checks that the recorded data has each kind of file in this data directory. This also fails for
/// a file that the node has renamed to `NAME.unreadable`.
pub(super) fn check_recorded(data: &Path) {
    let missing = &list_kinds(data) - &list_recorded_kinds();
    assert!(
        missing.is_empty(),
        "no release has the files {missing:?} of {}: {ADVICE}",
        data.display()
    );
}

/// Returns the name if the line declares a constant for a file or a folder.
fn declared_name(line: &str) -> Option<&str> {
    let (_, declaration) = line.split_once("const ")?;
    let (constant, definition) = declaration.split_once(':')?;
    let words = ["FILE", "DIR", "FOLDER"];
    if !words.iter().any(|word| constant.ends_with(word)) {
        return None;
    }
    definition.split('"').nth(1)
}

/// This also finds a file that a node only writes for a feature that no recorded config uses.
#[test]
fn each_file_that_the_code_declares_is_recorded() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut names = BTreeSet::new();
    for folder in SOURCES {
        for file in list_files(&root.join(folder)) {
            let code = fs::read_to_string(file).unwrap_or_default();
            names.extend(code.lines().filter_map(declared_name).map(str::to_owned));
        }
    }
    assert!(names.contains("identity.json"), "{names:?}");

    let recorded = list_recorded_kinds();
    let parts: Vec<_> = recorded.iter().flat_map(|kind| kind.iter()).collect();
    names.retain(|name| !NOT_STORED.contains(&name.as_str()));
    names.retain(|name| !parts.iter().any(|part| *part == name.as_str()));
    assert!(
        names.is_empty(),
        "no release has the files {names:?}: {ADVICE}"
    );
}
