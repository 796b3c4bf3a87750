//! The node on this machine.

use std::{
    io::ErrorKind,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
};

/// The data directory of a node that runs as a service.
const SERVICE_DIR: &str = "/var/lib/phalanx";
/// The default data directory of `gwnode`.
const DEFAULT_DATA_DIR: &str = "./phalanx-data";

/// Returns the data directory from `PHALANX_DATA`, which containers set.
fn from_environment() -> Option<PathBuf> {
    std::env::var_os("PHALANX_DATA")
        .filter(|data| !data.is_empty())
        .map(PathBuf::from)
}

/// Returns the most likely data directory of the node on this machine.
pub(crate) fn data_dir() -> PathBuf {
    if let Some(directory) = from_environment() {
        return directory;
    }
    if !Path::new(DEFAULT_DATA_DIR).exists() && Path::new(SERVICE_DIR).exists() {
        return SERVICE_DIR.into();
    }
    DEFAULT_DATA_DIR.into()
}

/// Returns the path of the admin socket of a node that runs as a service or in a container.
fn socket_path() -> PathBuf {
    from_environment()
        .unwrap_or_else(|| SERVICE_DIR.into())
        .join("admin.sock")
}

/// True if this user has no access to the admin socket of the local node, or to its directory.
pub(crate) fn is_socket_denied() -> bool {
    UnixStream::connect(socket_path())
        .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Returns the admin socket of the local node, if this user can connect. Never searches the working
/// directory, because another user could have put a socket there.
pub(crate) fn socket() -> Option<PathBuf> {
    let socket = socket_path();
    UnixStream::connect(&socket).is_ok().then_some(socket)
}
