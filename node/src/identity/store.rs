//! Small secret files with JSON and a checksum. Only the owner can read them, and they are replaced
//! atomically. With a data key, they are encrypted.

use std::{fs, io::ErrorKind, path::Path};

use base::file::{sync_parent, write_atomically};
use journal::DataDir;
use model::{NodeId, cluster::Secret};
use raft::PublicKeys;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::Error;

/// The length of a [`checksum_line`].
const CHECKSUM_LINE_BYTES: usize = 10;

/// The identity file.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) node_id: NodeId,
    pub(super) cluster_id: String,
    pub(super) epoch: u64,
    pub(super) key_pem: Secret<String>,
    pub(super) certificate_pem: String,
    pub(super) ca_pem: String,
    /// See [`super::NodeIdentity::members`].
    #[serde(default)]
    pub(super) members: PublicKeys,
}

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read<T: DeserializeOwned>(data: &DataDir, name: &str) -> Result<Option<T>, Error> {
    let file = data.path().join(name);
    let text = match data.read(name) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(Error::File { file, source });
        }
    };

    // JSON alone does not detect damage: with a flipped bit, the file could name another node or
    // cluster.
    let Some(json) = strip_checksum(&text) else {
        let reason = "the checksum in its last line does not match the rest".to_owned();
        return Err(Error::Corrupt { file, reason });
    };
    serde_json::from_slice(json)
        .map(Some)
        .map_err(|error| Error::Corrupt {
            file,
            reason: error.to_string(),
        })
}

/// Returns the JSON of a file, if its checksum is correct.
fn strip_checksum(text: &[u8]) -> Option<&[u8]> {
    let (json, checksum) = text.split_at(text.len().checked_sub(CHECKSUM_LINE_BYTES)?);
    (checksum == checksum_line(json).as_bytes()).then_some(json)
}

/// The last line of a file, with the CRC-32 of everything before it.
fn checksum_line(json: &[u8]) -> String {
    format!("\n{:08x}\n", crc32fast::hash(json))
}

/// Replaces the file durably. Only its owner can read it.
pub(crate) fn write<T: Serialize>(data: &DataDir, name: &str, value: &T) -> Result<(), Error> {
    let mut text =
        serde_json::to_vec_pretty(value).map_err(|error| Error::Certificate(error.to_string()))?;
    text.extend_from_slice(checksum_line(&text).as_bytes());

    let file = data.path().join(name);
    data.encode(&text)
        .and_then(|stored| write_atomically(&file, &stored))
        .map_err(|source| Error::File { file, source })
}

/// Removes the file durably, if it exists.
pub(crate) fn remove(file: &Path) -> Result<(), Error> {
    let removed = match fs::remove_file(file) {
        Ok(()) => sync_parent(file),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(|source| Error::File {
        file: file.to_owned(),
        source,
    })
}
