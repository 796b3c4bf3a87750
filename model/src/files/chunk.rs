//! Chunks, the unit in which files are stored and sent, and their digests.

use std::{fmt, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest as _, Sha256};

use super::{Holder, ListError};
use crate::inline_schema::inline_schema;

/// The size of each chunk of a file but the last. It is part of the stored format.
pub const CHUNK_BYTES: usize = 512 << 10;

/// A SHA-256 digest. Its text has 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(#[serde(with = "crate::hexadecimal")] pub [u8; 32]);

impl Digest {
    /// The lower bound of a range of digests.
    pub(super) const MIN: Self = Self([0; 32]);
    /// The upper bound of a range of digests.
    pub(super) const MAX: Self = Self([u8::MAX; 32]);

    /// Hashes these bytes.
    pub fn new(data: &[u8]) -> Self {
        Self(Sha256::digest(data).into())
    }

    /// Parses the text of a digest.
    pub fn parse(text: &str) -> Option<Self> {
        base::hex::decode_array(text).map(Self)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base::hex::encode(&self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

inline_schema!(Digest, "Digest", {
    "type": "string",
    "pattern": "^[0-9a-f]{64}$",
    "x-text": "plain",
});

/// Bytes with their digest. In JSON, a chunk is its bytes in base64. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Chunk {
    digest: Digest,
    data: Arc<[u8]>,
}

impl Chunk {
    /// Hashes the bytes of a chunk.
    pub fn new(data: impl Into<Arc<[u8]>>) -> Self {
        let data = data.into();
        let digest = Digest::new(&data);
        Self { digest, data }
    }

    /// Splits the contents of a file. An empty file has no chunk.
    pub fn split(contents: &[u8]) -> Vec<Self> {
        contents.chunks(CHUNK_BYTES).map(Self::new).collect()
    }

    /// Returns the digest of the bytes.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the bytes.
    pub fn data(&self) -> &Arc<[u8]> {
        &self.data
    }
}

// The bytes are left out, because they are large.
impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({})", self.digest)
    }
}

impl Serialize for Chunk {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.data))
    }
}

impl<'de> Deserialize<'de> for Chunk {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let data = STANDARD
            .decode(String::deserialize(from)?)
            .map_err(|_| de::Error::custom("must be base64"))?;
        if data.len() > CHUNK_BYTES {
            return Err(de::Error::custom("may have at most 512 KiB"));
        }
        Ok(Self::new(data))
    }
}

inline_schema!(Chunk, "Chunk", {
    "type": "string",
    "contentEncoding": "base64",
});

/// The chunks on a node's disk.
pub trait ReadChunks: Send + Sync {
    /// Reads a chunk, and verifies its digest. Blocks the thread.
    ///
    /// # Errors
    /// [`ReadError::Chunk`] if it is missing or damaged.
    fn read(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError>;
}

/// Why the files of a version can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The owner has no such version.
    #[error("the cluster has no files with this digest")]
    Unknown,
    /// A chunk is not on this node's disk, or is damaged.
    #[error("chunk {digest} can't be read on this node: {reason}")]
    Chunk {
        /// The digest of the chunk.
        digest: Digest,
        /// The error of the operating system, or the kind of damage.
        reason: String,
    },
    /// The list of the files is not valid.
    #[error(transparent)]
    List(#[from] ListError),
    /// The files of a schema or a rule set are too large.
    #[error("the files may have at most {} MiB in all", super::TEXTS_BYTES_MAX >> 20)]
    TooLarge,
    /// This file of a schema or a rule set is not text.
    #[error("{0} is not UTF-8")]
    NotText(String),
    /// The files of an address list don't have its format.
    #[error(
        "the files are no address list: that is one file networks.txt with a network in each \
         line, and at most a million lines"
    )]
    NotNetworks,
    /// Files in the packed form are damaged.
    #[error("can't be unpacked: {0}")]
    Packed(String),
}
