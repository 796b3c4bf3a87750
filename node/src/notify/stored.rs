//! Keeps the ledger in the data directory, so that it survives a restart of all nodes.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use base::file::write_atomically;

use super::ledger::Ledger;

/// The name of the file in the data directory.
const FILE: &str = "notifications";

/// Reads the stored ledger. A missing or damaged file counts as empty.
pub(super) fn load(data: &Path) -> Ledger {
    let read = || -> anyhow::Result<Ledger> {
        match std::fs::read(data.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Ledger::default()),
            sealed => Ok(serde_json::from_slice(journal::open(FILE.as_bytes(), &sealed?)?)?),
        }
    };
    read().unwrap_or_else(|error| {
        tracing::warn!(%error, "can't read the stored notifications; they are ignored");
        Ledger::default()
    })
}

pub(super) fn save(data: &Path, ledger: &Ledger) -> io::Result<()> {
    write_atomically(&data.join(FILE), &journal::seal(FILE.as_bytes(), &serde_json::to_vec(ledger)?))
}
