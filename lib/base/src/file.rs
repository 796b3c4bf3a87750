//! Durable writes of small files.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// The name of the file that [`hide_from_git`] writes.
pub const GITIGNORE: &str = ".gitignore";

/// Replaces a file, so that it has either its old or its new content after a crash. Only its owner
/// can read the new file. Concurrent writers of one path need a lock, because they share
/// `PATH.tmp`.
///
/// # Errors
/// The error of the operating system.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file = create_private(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_parent(path)
}

/// Creates an empty file that only its owner can read. An existing file is removed first, because
/// it would keep its owner and permissions.
///
/// # Errors
/// The error of the operating system.
pub fn create_private(path: &Path) -> io::Result<File> {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// Keeps `git add` from staging a directory with secrets. Existing rules are left unchanged.
///
/// # Errors
/// The error of the operating system.
pub fn hide_from_git(directory: &Path) -> io::Result<()> {
    let path = directory.join(GITIGNORE);
    // A crash or a full disk can leave an empty file.
    if fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
        return Ok(());
    }
    create_private(&path)?.write_all(b"*\n")
}

/// Syncs the directory that contains `path`, so that a rename or removal of `path` is durable.
///
/// # Errors
/// The error of the operating system.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_new_file_is_private_even_if_an_earlier_attempt_left_a_public_one() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["a.json", "a.json.tmp"] {
            fs::write(directory.path().join(name), "old").unwrap();
            fs::set_permissions(
                directory.path().join(name),
                PermissionsExt::from_mode(0o644),
            )
            .unwrap();
        }

        let path = directory.path().join("a.json");
        write_atomically(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
