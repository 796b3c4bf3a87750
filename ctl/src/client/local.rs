//! The node on this machine.

use std::path::{Path, PathBuf};

/// The data folder of a node that runs as a service.
const OF_SERVICE: &str = "/var/lib/phalanx";
/// The data folder of a node that somebody started without settings.
const DEFAULT: &str = "./phalanx-data";

/// The data folder that the environment names, as in containers.
fn of_environment() -> Option<PathBuf> {
    std::env::var_os("PHALANX_DATA").filter(|data| !data.is_empty()).map(PathBuf::from)
}

/// Where the data folder of the node on this machine most likely is.
pub(crate) fn data() -> PathBuf {
    let exists = |folder: &&str| Path::new(folder).exists();
    of_environment()
        .unwrap_or_else(|| [DEFAULT, OF_SERVICE].into_iter().find(exists).unwrap_or(DEFAULT).into())
}

/// The admin socket of the node on this machine, if this user can use it. Never looks into the current
/// folder, because another user could have put a socket there.
pub(crate) fn socket() -> Option<PathBuf> {
    let socket = of_environment().unwrap_or_else(|| OF_SERVICE.into()).join("admin.sock");
    std::os::unix::net::UnixStream::connect(&socket).is_ok().then_some(socket)
}
