//! A data directory together with its cipher.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    Cipher,
    file::{EncryptedFile, MAGIC, Tail},
    layer,
};
use crate::files::{Files, Sequential, SystemFiles};

/// A node's data directory or a subdirectory, with the cipher for its files.
///
/// Code that may store a secret takes this type instead of a path, so its callers can't forget the
/// cipher.
#[derive(Debug, Clone)]
pub struct DataDir {
    path: PathBuf,
    cipher: Option<Cipher>,
}

impl DataDir {
    /// Returns a directory whose files are encrypted with `cipher`.
    #[must_use]
    pub fn encrypted(path: impl Into<PathBuf>, cipher: Cipher) -> Self {
        Self {
            path: path.into(),
            cipher: Some(cipher),
        }
    }

    /// Returns a directory whose files are not encrypted.
    #[must_use]
    pub fn plain(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            cipher: None,
        }
    }

    /// The path of the directory. Direct access to its files bypasses the encryption.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The cipher, or `None` for a plain directory.
    #[must_use]
    pub fn cipher(&self) -> Option<&Cipher> {
        self.cipher.as_ref()
    }

    /// Returns a subdirectory with the same cipher. Does not create it.
    #[must_use]
    pub fn subdirectory(&self, name: &str) -> Self {
        Self {
            path: self.path.join(name),
            cipher: self.cipher.clone(),
        }
    }

    /// Returns the real file system, encrypted with the cipher of this directory.
    #[must_use]
    pub fn files(&self) -> Arc<dyn Files> {
        layer(Arc::new(SystemFiles), self.cipher.clone())
    }

    /// Returns the bytes to store for a small file: `content`, encrypted if there is a cipher.
    ///
    /// # Errors
    /// If the content is too large for a file.
    pub fn encode(&self, content: &[u8]) -> io::Result<Vec<u8>> {
        let Some(cipher) = &self.cipher else {
            return Ok(content.to_vec());
        };
        let (stored, _extents) = Tail::default().encode(cipher, content, 0)?;
        Ok(stored)
    }

    /// Reads the content of a small file, which may be encrypted. The content needs its own
    /// checksum, because damage shortens it.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let path = self.path.join(name);
        let stored = fs::read(&path)?;
        let cipher = match &self.cipher {
            Some(cipher) if stored.starts_with(MAGIC) => cipher.clone(),
            _ => return Ok(stored),
        };

        let file = EncryptedFile::open(Arc::new(File::open(&path)?), cipher)?;
        let mut content = Vec::new();
        Sequential::new(Arc::new(file)).read_to_end(&mut content)?;
        Ok(content)
    }
}
