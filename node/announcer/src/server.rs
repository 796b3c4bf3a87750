//! The socket for the node, and the session with it. The announcer serves one node at a time.

use std::{
    convert::Infallible,
    fs::{self, Permissions},
    io::{self, ErrorKind},
    net::Ipv4Addr,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use base::cidr::Cidr;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::{
    net::UnixListener,
    time::{Instant, sleep_until},
};

use crate::{
    host::Host,
    link, netlink,
    protocol::{Channel, Request, TIMEOUT, TIMEOUT_MAX, network_namespace},
};

/// Why the announcer has ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A capability is missing.
    #[error(
        "the announcer needs the capability {0} ({1}). Use the unit phalanx-announcer, run it as \
         root, or give its container the capabilities NET_ADMIN and NET_RAW"
    )]
    Capability(&'static str, io::Error),
    /// The socket for the node does not work.
    #[error("can't listen on {0}: {1}")]
    Listen(PathBuf, io::Error),
    /// The node's container was restarted, and has a new network namespace. The announcer exits,
    /// so that it is restarted in that namespace.
    #[error(
        "the node runs in another network namespace. Start the announcer in the namespace of the \
         node"
    )]
    Namespace,
}

/// Serves nodes on the Unix socket at `path`. It only adds addresses in the `allowed` networks.
/// Dropping the future removes them.
///
/// # Errors
/// Only returns with an error.
pub async fn run(path: &Path, allowed: &[Cidr]) -> Result<Infallible, Error> {
    link::arp_socket().map_err(|error| Error::Capability("CAP_NET_RAW", error))?;
    // This removes nothing, because no interface has the index 0. But the kernel checks the
    // capability before the index.
    netlink::remove(0, Ipv4Addr::UNSPECIFIED.into())
        .map_err(|error| Error::Capability("CAP_NET_ADMIN", error))?;

    let listen_error = |error| Error::Listen(path.to_owned(), error);
    let listener = listen(path)
        .and_then(|socket| UnixListener::from_std(socket.into()))
        .map_err(listen_error)?;
    tracing::info!(socket = %path.display(), "waiting for the node");

    loop {
        let (socket, _) = listener.accept().await.map_err(listen_error)?;
        match serve(Channel::new(socket), Host::new(allowed)).await {
            Ok(fatal) => return Err(fatal),
            Err(error) => tracing::info!(reason = %error, "the node is gone"),
        }
    }
}

/// Binds the socket for its owner and group. It replaces the socket of an announcer that has ended.
fn listen(path: &Path) -> io::Result<Socket> {
    if let Some(folder) = path.parent()
        && !folder.as_os_str().is_empty()
        && !folder.exists()
    {
        fs::create_dir(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    }

    let address = SockAddr::unix(path)?;
    remove_stale_socket(path, &address)?;

    let socket = new_socket()?;
    socket.bind(&address)?;
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    socket.listen(1)?;
    Ok(socket)
}

fn new_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None)
}

/// Removes the socket file at `path` if no process listens on it. Fails if the path is in use.
fn remove_stale_socket(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(file) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !file.file_type().is_socket() {
        return Err(io::Error::other("it exists, and is no socket"));
    }
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error),
        _ => Err(io::Error::other("another process listens there")),
    }
}

/// Serves a node until its connection fails or is silent. Returns `Ok` with an error that must end
/// the announcer.
async fn serve(mut channel: Channel, mut host: Host<'_>) -> io::Result<Error> {
    let mut timeout = TIMEOUT;
    let mut deadline = Instant::now() + TIMEOUT;
    loop {
        let (request, listeners) = tokio::select! {
            biased;
            () = sleep_until(deadline) => return Err(timeout_error(timeout)),
            received = channel.receive() => received?,
            conflicts = host.next_conflicts() => {
                channel.send(&conflicts, &[])?;
                continue;
            }
        };

        // If this process was paused, the request is stale, and another node has the addresses.
        if Instant::now() >= deadline {
            return Err(timeout_error(timeout));
        }
        if let Request::Update(update) = &request {
            timeout = update.timeout.clamp(TIMEOUT, TIMEOUT_MAX);
        }
        deadline = Instant::now() + timeout;

        match request {
            Request::Hello { namespace } if is_foreign_namespace(namespace) => {
                return Ok(Error::Namespace);
            }
            Request::Hello { .. } => tracing::info!("the node has connected"),
            Request::Update(update) => channel.send(&host.update(&update)?, &[])?,
            Request::DropSyns(addresses) => host.drop_syns(&addresses, listeners),
        }
    }
}

fn timeout_error(timeout: Duration) -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("no request for {timeout:?}"))
}

/// True if the node is known to run in another network namespace than this process.
fn is_foreign_namespace(node_namespace: Option<u64>) -> bool {
    match (node_namespace, network_namespace()) {
        (Some(node), Some(own)) => node != own,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stale_socket_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/socket");
        let file = folder.path().join("file");
        let first = listen(&path).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o660
        );
        assert_eq!(
            listen(&path).unwrap_err().to_string(),
            "another process listens there"
        );

        drop(first);
        listen(&path).unwrap();
        fs::write(&file, "data").unwrap();
        assert!(listen(&file).is_err() && file.is_file());
    }
}
