//! The data key, which encrypts the data directory (docs/design/consensus.md#encryption-at-rest).
//!
//! This is envelope encryption: a random key encrypts the files, and the data key only wraps that
//! key, in [`FILE`]. So a rotation of the data key rewrites one small file.
//!
//! A process unwraps the key before it touches any other file. The first start stores the wrapped
//! key, deletes the store, replaces the files by encrypted copies, and then marks the key as
//! complete. Small files without secrets, such as `address.json`, are encrypted when they are next
//! written.
//!
//! The wrapped key has a checksum, and encrypted files begin with a marker. So a wrong key, a
//! damaged key file and a missing one each have their own error, and none looks like damaged data.
//!
//! A node exits with code 78 for each of these errors. Code 2 means that the file with the data key
//! is unreadable, has no key, or is in the data directory.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::Context;
use base::{
    file::{sync_parent, write_atomically},
    hex,
    secret::{self, Form},
};
use journal::{
    DataDir, SystemFiles,
    encryption::{self, Cipher, KEY_BYTES},
};
use raft::Storage;

use super::data_dir::OLD_DIR_PREFIX;
use super::stored_file::UNREADABLE;
use crate::tokens;

/// The file in the data directory with the wrapped key.
pub(crate) const FILE: &str = "wrapped-key";
/// The entries of a data directory that the first start with a key rewrites, with their temporary
/// and unreadable files. The store is rebuilt. No other entry can have a secret.
const REWRITTEN: [&str; 15] = [
    "identity.json",
    "forming.json",
    "joining.json",
    "move.json",
    "crashes",
    "dns-answers",
    "recent-answers",
    "notifications",
    "counts",
    "quota-backlog",
    // No node reads this file, but a data directory of 0.3.0 has it.
    "rate-limits",
    "log",
    "snapshots",
    "files",
    "gateway/spools",
];

/// The keys in a key file: the current one, and during a rotation the previous one.
#[derive(Debug, Clone)]
pub(crate) struct DataKey {
    file: PathBuf,
    current: Cipher,
    previous: Option<Cipher>,
}

/// The data directory is encrypted, and can't be opened. Its data is not damaged.
#[derive(Debug, thiserror::Error)]
#[error("{} is encrypted, {reason}. Nothing was changed", data.display())]
pub(crate) struct Locked {
    data: PathBuf,
    reason: String,
}

/// A data directory that is open for reading.
#[derive(Debug)]
pub(crate) struct Unlocked {
    pub(crate) data: DataDir,
    /// True if [`encrypt`] was interrupted. Then the log and the snapshot can't be read yet.
    pub(crate) is_partly_encrypted: bool,
}

/// The content of [`FILE`]: the key that encrypts the files, and one byte for `is_complete`.
struct WrappedKey {
    key: [u8; KEY_BYTES],
    /// False until all files are encrypted.
    is_complete: bool,
}

/// The data key that wraps the stored key of a directory.
enum WrappedBy {
    CurrentKey,
    PreviousKey,
}

impl DataKey {
    /// Reads a key file. The error never contains a part of it.
    pub(crate) fn read(file: PathBuf) -> Result<Self, String> {
        let text = secret::read_file(&file, Form::Text)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        let parse =
            |line: &str| hex::decode_array(&line.to_ascii_lowercase()).map(|key| Cipher::new(&key));
        let keys: Option<Vec<Cipher>> = text.split_whitespace().map(parse).collect();
        match keys.as_deref() {
            Some([current, previous @ ..]) if previous.len() <= 1 => Ok(Self {
                file,
                current: current.clone(),
                previous: previous.first().cloned(),
            }),
            _ => Err(format!(
                "{}: must have one or two lines of 64 hexadecimal digits, as from `openssl rand \
                 -hex 32`",
                file.display()
            )),
        }
    }

    /// True if the key file, or a link to it, is in this directory.
    pub(crate) fn is_inside(&self, data: &Path) -> bool {
        // Check the file, which follows a link, and its parent, which is where a link itself lies.
        self.file
            .ancestors()
            .take(2)
            .any(|path| is_inside(path, data))
    }
}

/// True if `path` exists, and leads into the directory `data`.
pub(crate) fn is_inside(path: &Path, data: &Path) -> bool {
    let Ok(path) = fs::canonicalize(path) else {
        return false;
    };
    fs::canonicalize(data).is_ok_and(|data| path.starts_with(data))
}

impl WrappedKey {
    fn decrypt(cipher: &Cipher, message: &[u8]) -> Option<Self> {
        let plain = cipher.decrypt(FILE.as_bytes(), message)?;
        let (key, rest) = plain.split_first_chunk::<KEY_BYTES>()?;
        Some(Self {
            key: *key,
            is_complete: rest.first() == Some(&1),
        })
    }

    fn store(&self, data: &Path, key: &DataKey) -> io::Result<()> {
        let plain = [&self.key[..], &[u8::from(self.is_complete)][..]].concat();
        let message = key.current.encrypt(FILE.as_bytes(), &plain);
        // The checksum tells damage from a wrong key.
        write_atomically(&data.join(FILE), &journal::seal(FILE.as_bytes(), &message))
    }
}

/// Returns the key of an encrypted directory, or `None` for a plain directory.
fn unwrap_key(
    data: &Path,
    key: Option<&DataKey>,
) -> anyhow::Result<Option<(WrappedKey, WrappedBy)>> {
    let locked = |reason: String| Locked {
        data: data.to_owned(),
        reason,
    };
    let wrapped_key_error = |state: &str| {
        locked(format!(
            "but its file {FILE} is {state}. Put back a copy of that file, or move the directory \
             away and join as a new node"
        ))
    };

    let record = match fs::read(data.join(FILE)) {
        Ok(record) => record,
        Err(error) if is_absent(&error) && has_encrypted_file(data) => {
            return Err(wrapped_key_error("missing").into());
        }
        Err(error) if is_absent(&error) => return Ok(None),
        Err(error) => {
            return Err(error)
                .with_context(|| format!("use the data directory {}", data.display()));
        }
    };
    let message =
        journal::open(FILE.as_bytes(), &record).map_err(|_| wrapped_key_error("damaged"))?;
    let key = key.ok_or_else(|| {
        locked("and needs its data key: give it with --data-key-file FILE".to_owned())
    })?;

    if let Some(wrapped) = WrappedKey::decrypt(&key.current, message) {
        return Ok(Some((wrapped, WrappedBy::CurrentKey)));
    }
    if let Some(previous) = &key.previous
        && let Some(wrapped) = WrappedKey::decrypt(previous, message)
    {
        return Ok(Some((wrapped, WrappedBy::PreviousKey)));
    }

    let reason = format!(
        "but not with the data key in {}. Give the right key. For a rotation, put the old key in \
         the second line",
        key.file.display()
    );
    Err(locked(reason).into())
}

/// Opens a data directory for reading, which may be encrypted. Changes nothing. To write files,
/// use the result of [`encrypt`].
///
/// # Errors
/// [`Locked`] if the key is missing or wrong.
pub(crate) fn unlock(data: &Path, key: Option<&DataKey>) -> anyhow::Result<Unlocked> {
    Ok(match unwrap_key(data, key)? {
        Some((wrapped, _)) => Unlocked {
            data: DataDir::encrypted(data, Cipher::new(&wrapped.key)),
            is_partly_encrypted: !wrapped.is_complete,
        },
        None => Unlocked {
            data: DataDir::plain(data),
            is_partly_encrypted: false,
        },
    })
}

/// Prepares a data directory for use. The caller must hold its lock file. With a key, encrypts the
/// files that are still plain, and finishes a rotation. After a crash, the next call continues.
///
/// # Errors
/// [`Locked`] if the key is missing or wrong. Also fails if the disk does.
pub(crate) fn encrypt(data: &Path, key: Option<&DataKey>) -> anyhow::Result<DataDir> {
    let stored = unwrap_key(data, key)?;
    let Some(key) = key else {
        // Without a key, `unwrap_key` has refused an encrypted directory.
        return Ok(DataDir::plain(data));
    };

    let error_context = || format!("encrypt the data directory {}", data.display());
    let is_current = matches!(stored, Some((_, WrappedBy::CurrentKey)));
    let mut wrapped = match stored {
        Some((wrapped, _)) => wrapped,
        None => WrappedKey {
            key: tokens::random(),
            is_complete: false,
        },
    };
    if is_current {
        // An earlier process may have been killed before the name of the file was durable.
        sync_parent(&data.join(FILE)).with_context(error_context)?;
    } else {
        // The directory is still plain, or the data key was rotated.
        wrapped.store(data, key).with_context(error_context)?;
    }

    let cipher = Cipher::new(&wrapped.key);
    if !wrapped.is_complete {
        rewrite(data, &cipher).with_context(error_context)?;
        wrapped.is_complete = true;
        wrapped.store(data, key).with_context(error_context)?;
        tracing::info!(folder = %data.display(), "encrypted the data directory");
    }
    Ok(DataDir::encrypted(data, cipher))
}

/// Encrypts all files with secrets. Deletes the store instead, because it can be rebuilt.
fn rewrite(data: &Path, cipher: &Cipher) -> anyhow::Result<()> {
    for folder in data_dirs(data)? {
        Storage::delete_store(&folder)?;
    }
    for file in secret_files(data)? {
        encryption::rewrite(&SystemFiles, cipher, &file)
            .with_context(|| file.display().to_string())?;
    }
    Ok(())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// True if any file with secrets is encrypted. Unreadable files count as plain.
fn has_encrypted_file(data: &Path) -> bool {
    let is_encrypted =
        |path: &PathBuf| File::open(path).and_then(|file| encryption::is_encrypted(&file));
    secret_files(data)
        .unwrap_or_default()
        .iter()
        .any(|path| is_encrypted(path).unwrap_or(false))
}

/// Returns the data directory, and its directories with the data of removed members.
fn data_dirs(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut folders = vec![data.to_owned()];
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with(OLD_DIR_PREFIX) && entry.path().is_dir() {
            folders.push(entry.path());
        }
    }
    Ok(folders)
}

/// Lists all files in or below the entries of [`REWRITTEN`].
fn secret_files(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut pending = Vec::new();
    for folder in data_dirs(data)? {
        for name in REWRITTEN {
            pending.push(folder.join(name));
            pending.push(folder.join(format!("{name}.tmp")));
            pending.push(folder.join(format!("{name}.{UNREADABLE}")));
        }
    }

    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else if path.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl DataKey {
        /// Leaves a directory as a crash at the start of its encryption does.
        pub(crate) fn begin_encryption(&self, data: &Path) {
            let wrapped = WrappedKey {
                key: [7; KEY_BYTES],
                is_complete: false,
            };
            wrapped.store(data, self).unwrap();
        }
    }

    fn key_file(folder: &Path, text: &str) -> Result<DataKey, String> {
        fs::write(folder.join("key"), text).unwrap();
        DataKey::read(folder.join("key"))
    }

    #[test]
    fn a_key_file_has_one_or_two_keys_and_is_found_through_links() {
        let dir = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        let key = "aB".repeat(32);
        for bad in [
            String::new(),
            "abab".to_owned(),
            format!("{key}\n{key}\n{key}"),
            format!("{key}\nabab"),
        ] {
            assert!(!key_file(dir.path(), &bad).unwrap_err().contains("abab"));
        }
        assert!(
            !key_file(dir.path(), &format!("{key}\r\n{key}\r\n"))
                .unwrap()
                .is_inside(data.path())
        );
        assert!(key_file(data.path(), &key).unwrap().is_inside(data.path()));

        std::os::unix::fs::symlink(data.path().join("key"), dir.path().join("link")).unwrap();
        assert!(
            DataKey::read(dir.path().join("link"))
                .unwrap()
                .is_inside(data.path())
        );
    }

    #[test]
    fn an_interrupted_rewrite_continues_and_covers_old_data_and_temporary_files() {
        let keys = tempfile::tempdir().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let key = key_file(keys.path(), &"ab".repeat(32)).unwrap();
        let data = dir.path();
        let names = [
            "identity.json",
            "move.json.tmp",
            "log/1",
            "removed-7/log/1",
            "gateway/spools/a/1",
        ];
        let stores = ["store/db", "removed-7/store/db"];
        for path in names.iter().chain(&stores).map(|name| data.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "a secret").unwrap();
        }

        // The copy of this file can't be created.
        fs::create_dir(data.join("log/1.encrypting")).unwrap();
        assert!(!encrypt(data, Some(&key)).unwrap_err().is::<Locked>());
        assert!(unlock(data, Some(&key)).unwrap().is_partly_encrypted);
        assert!(unlock(data, None).unwrap_err().is::<Locked>());

        fs::remove_dir(data.join("log/1.encrypting")).unwrap();
        let encrypted = encrypt(data, Some(&key)).unwrap();
        let unlocked = unlock(data, Some(&key)).unwrap();
        assert!(!unlocked.is_partly_encrypted);
        for name in names {
            let path = data.join(name);
            assert!(!String::from_utf8_lossy(&fs::read(&path).unwrap()).contains("secret"));
            assert_eq!(encrypted.read(name).unwrap(), b"a secret");
            assert_eq!(unlocked.data.read(name).unwrap(), b"a secret");
        }
        assert!(stores.iter().all(|name| !data.join(name).exists()));

        fs::write(data.join(FILE), "damaged").unwrap();
        assert!(
            encrypt(data, Some(&key))
                .unwrap_err()
                .to_string()
                .contains("is damaged")
        );

        fs::remove_file(data.join(FILE)).unwrap();
        for key in [None, Some(&key)] {
            assert!(
                encrypt(data, key)
                    .unwrap_err()
                    .to_string()
                    .contains("is missing")
            );
        }
    }
}
