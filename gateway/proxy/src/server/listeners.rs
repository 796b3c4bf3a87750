//! Binds the listeners. Each worker has its own socket for each address.

use std::net::{SocketAddr, TcpListener};

use gateway_core::{message::error::Error, support::socket::KEEPALIVE};
use model::Name;
use socket2::{Domain, Protocol, Socket, Type};

use crate::settings::Settings;

/// The listen backlog of each worker's socket.
pub(super) const BACKLOG: i32 = 4096;

/// What a listener accepts.
#[derive(Debug, Clone)]
pub(crate) enum ListenerKind {
    Plain,
    Tls,
    /// A listener that only has TCP routes, with its name.
    Tcp(Name),
}

/// The listeners of one worker.
pub(crate) type Listeners = Vec<(TcpListener, ListenerKind)>;

/// The addresses of the listeners. They have a real port even if the settings have port 0.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) plain: SocketAddr,
    pub(crate) tls: Option<SocketAddr>,
    pub(crate) tcp: Vec<(Name, SocketAddr)>,
}

/// Binds all listeners for `count` workers.
pub(super) fn bind(
    settings: &Settings,
    count: usize,
) -> Result<(Addresses, Vec<Listeners>), Error> {
    let mut workers: Vec<Listeners> = (0..count).map(|_| Vec::new()).collect();
    let mut bind = |wanted, kind| bind_all(wanted, &kind, &mut workers);
    let plain = bind(settings.listen, ListenerKind::Plain)?;
    let tls = settings
        .listen_tls
        .map(|wanted| bind(wanted, ListenerKind::Tls))
        .transpose()?;
    let mut tcp = Vec::new();
    for (name, wanted) in &settings.listen_tcp {
        let address = bind(*wanted, ListenerKind::Tcp(name.clone()))?;
        tcp.push((name.clone(), address));
    }
    Ok((Addresses { plain, tls, tcp }, workers))
}

/// Fails if another process uses the address. Listeners with `SO_REUSEPORT` would silently share it
/// with another gateway.
fn check_unused(address: SocketAddr) -> std::io::Result<()> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

/// Gives each worker a listener on the same address. Returns the address, which has a real port
/// even if `wanted` has port 0.
fn bind_all(
    wanted: SocketAddr,
    kind: &ListenerKind,
    workers: &mut [Listeners],
) -> Result<SocketAddr, Error> {
    let listen_error = |error| Error::Listen {
        address: wanted,
        error,
    };
    check_unused(wanted).map_err(listen_error)?;
    let mut address = wanted;
    for listeners in workers {
        let listener = bind_listener(address).map_err(listen_error)?;
        // With port 0, the other workers must bind the port that the first one got.
        address = listener.local_addr().map_err(listen_error)?;
        listeners.push((listener, kind.clone()));
    }
    Ok(address)
}

/// Binds a listener that shares its address with others. The kernel distributes connections among
/// them.
fn bind_listener(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;

    // Accepted connections inherit these options on Linux. Keepalive detects dead clients during
    // tunnels and slow responses.
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    // Otherwise small responses would be delayed until the client has acknowledged earlier data.
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn accepted_connections_have_nodelay_and_keepalive() {
        let listener = bind_listener(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let accepted = socket2::SockRef::from(&accepted);
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(
            accepted.tcp_keepalive_time().unwrap(),
            Duration::from_secs(60)
        );
    }
}
