//! The data directory, with its lock and the admin socket. It contains secrets of the cluster, so
//! only the node's user may enter it.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

use anyhow::{Context, bail};
use tokio::net::UnixListener;

/// The name of the admin socket in the data directory.
pub(crate) const SOCKET_FILE: &str = "admin.sock";
/// The name prefix of directories with the data of a removed member.
pub(crate) const OLD_DIR_PREFIX: &str = "removed-";

/// The files and directories that contain secrets. Copying may have loosened their permissions.
const SECRET_FILES: [&str; 5] = ["identity.json", "forming.json", "log", "snapshots", "store"];
/// The permission bits of all users except the owner.
const NON_OWNER_BITS: u32 = 0o077;
/// The owner's permission bits, with the setuid, setgid and sticky bits.
const OWNER_BITS: u32 = 0o7700;
/// The sticky bit, which world-writable directories such as `/tmp` have.
const STICKY: u32 = 0o1000;

/// Creates a directory for secrets if it is missing, and hides it from other users and from Git.
///
/// # Errors
/// Fails if the directory can't be created or read.
pub(crate) fn make_private(folder: &Path) -> io::Result<()> {
    restrict_to_owner(folder)?;
    // A node must also start with a full disk.
    if let Err(error) = base::file::hide_from_git(folder) {
        tracing::warn!(
            folder = %folder.display(),
            %error,
            "can't write .gitignore into the data directory"
        );
    }
    Ok(())
}

/// Creates a private directory, or restricts an existing one to the node's user.
///
/// `/` and directories like `/tmp` are left unchanged, with a warning. The node's files in them are
/// still private.
fn restrict_to_owner(folder: &Path) -> io::Result<()> {
    let mode = match fs::metadata(folder) {
        Ok(metadata) => metadata.permissions().mode(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return DirBuilder::new().recursive(true).mode(0o700).create(folder);
        }
        Err(error) => return Err(error),
    };
    if mode & NON_OWNER_BITS == 0 {
        return Ok(());
    }

    let is_shared = mode & STICKY != 0 || fs::canonicalize(folder)?.parent().is_none();
    let restricted = if is_shared {
        Err(io::Error::other("all users of this machine need it"))
    } else {
        fs::set_permissions(folder, Permissions::from_mode(mode & OWNER_BITS))
    };
    let is_empty = fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none());
    match restricted {
        // Nothing was exposed yet, as in a new volume of Docker.
        Ok(()) if is_empty => {}
        Ok(()) => {
            tracing::warn!(
                folder = %folder.display(),
                "closed the data directory: other users could enter it"
            )
        }
        Err(error) => tracing::warn!(
            folder = %folder.display(),
            %error,
            "other users can enter the data directory: give the node its own directory, with mode \
             0700"
        ),
    }

    // Restrict the files too, because another process may already have the directory open, or
    // restricting the directory may have failed.
    for name in SECRET_FILES {
        restrict_recursively(&folder.join(name));
    }
    Ok(())
}

/// Recursively removes the group and other permissions from a path. Skips files that other users
/// own.
fn restrict_recursively(path: &Path) {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return;
    };
    if metadata.is_symlink() {
        return;
    }

    let mode = metadata.permissions().mode();
    if mode & NON_OWNER_BITS != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode & OWNER_BITS))
    {
        tracing::warn!(path = %path.display(), %error, "other users may be able to read this");
    }

    if metadata.is_dir()
        && let Ok(entries) = fs::read_dir(path)
    {
        for entry in entries.flatten() {
            restrict_recursively(&entry.path());
        }
    }
}

/// Locks the data directory. Creates it if it is missing, and makes it private.
///
/// # Errors
/// Fails if another process uses the directory, or the directory can't be used.
pub(crate) fn lock(data: &Path) -> anyhow::Result<fs::File> {
    let action = || format!("use the data directory {}", data.display());
    make_private(data).with_context(action)?;
    let file = fs::File::create(data.join("lock")).with_context(action)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => {
            bail!("{} is in use by another gwnode", data.display())
        }
        Err(fs::TryLockError::Error(error)) => Err(error).with_context(action),
    }
}

/// Opens the local socket for the admin API.
pub(crate) fn listen(path: &Path) -> anyhow::Result<UnixListener> {
    let action = || format!("listen on {}", path.display());
    // Remove the stale socket of a killed process. Holding the lock proves that it no longer runs.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path).with_context(action)?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).with_context(action)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    fn folder(mode: u32) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        dir
    }

    #[test]
    fn an_existing_folder_and_its_files_are_closed() {
        let dir = folder(0o755);
        fs::create_dir(dir.path().join("log")).unwrap();
        let file = dir.path().join("log/1");
        fs::write(&file, "hush").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        make_private(dir.path()).unwrap();
        assert_eq!(
            (mode(dir.path()), mode(&dir.path().join("log")), mode(&file)),
            (0o700, 0o700, 0o600)
        );
        let new = dir.path().join("a/b");
        make_private(&new).unwrap();
        assert_eq!(mode(&new), 0o700);
    }

    #[test]
    fn a_folder_of_all_users_stays_open_and_the_files_are_private() {
        let dir = folder(0o1777);
        let file = dir.path().join("identity.json");
        fs::write(&file, "hush").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        make_private(dir.path()).unwrap();
        assert_eq!((mode(dir.path()), mode(&file)), (0o1777, 0o600));
    }

    #[test]
    fn git_ignores_new_and_existing_folders_unless_they_have_their_own_rules() {
        let dir = folder(0o700);
        for data in [dir.path().to_owned(), dir.path().join("new")] {
            let rules = data.join(".gitignore");
            make_private(&data).unwrap();
            assert_eq!(fs::read_to_string(&rules).unwrap(), "*\n");

            fs::write(&rules, "own").unwrap();
            make_private(&data).unwrap();
            assert_eq!(fs::read_to_string(&rules).unwrap(), "own");
        }
    }
}
