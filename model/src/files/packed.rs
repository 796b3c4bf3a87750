//! The form of schemas and rule sets below [`FILES_LEVEL`](super::FILES_LEVEL): the object itself
//! has a JSON map from names to texts, compressed with Zstandard, in base64.
//!
//! Such an object has no history, and no export has it. Logs and backups can contain this form, so
//! it stays readable. The leader replaces it once the level is raised.

use std::io::Read;

use base64::{Engine, engine::general_purpose::STANDARD};

use super::{PolicyFiles, ReadError, TEXTS_BYTES_MAX, Texts};
use crate::Kind;

/// The compression level. It is high, because files are packed once and sent to every node.
const LEVEL: i32 = 15;

/// True if the canonical JSON of an object has the packed form.
pub fn is_packed(kind: Kind, doc: &[u8]) -> bool {
    matches!(kind, Kind::Schema | Kind::RuleSet) && doc.starts_with(br#"{"packed":"#)
}

fn damaged(error: impl ToString) -> ReadError {
    ReadError::Packed(error.to_string())
}

impl PolicyFiles {
    /// Returns an object with these files in the packed form.
    ///
    /// # Errors
    /// The files are too large.
    pub fn pack(texts: &Texts) -> Result<Self, ReadError> {
        let json = serde_json::to_vec(texts).map_err(damaged)?;
        if json.len() > TEXTS_BYTES_MAX {
            return Err(ReadError::TooLarge);
        }
        let packed = zstd::bulk::compress(&json, LEVEL).map_err(damaged)?;
        Ok(Self {
            packed: Some(STANDARD.encode(packed)),
            ..Self::default()
        })
    }
}

pub(super) fn unpack(packed: &str) -> Result<Texts, ReadError> {
    let packed = STANDARD.decode(packed).map_err(damaged)?;
    let unpacking = zstd::stream::read::Decoder::new(&*packed).map_err(damaged)?;

    // One byte more than allowed reveals an excess, without decompressing all of it.
    let mut json = Vec::new();
    let mut limited = unpacking.take(TEXTS_BYTES_MAX as u64 + 1);
    limited.read_to_end(&mut json).map_err(damaged)?;
    if json.len() > TEXTS_BYTES_MAX {
        return Err(ReadError::TooLarge);
    }
    serde_json::from_slice(&json).map_err(damaged)
}
