//! Binds the listeners. Each worker has its own socket for each address.

use std::net::SocketAddr;

use gateway_core::{message::error::Error, support::socket::KEEPALIVE};
use model::Name;
use socket2::{Domain, Protocol, Socket, Type};

use crate::settings::Settings;

/// The listen backlog of each worker's socket.
const BACKLOG: i32 = 4096;

/// The listeners of one worker.
#[derive(Debug)]
pub(crate) struct Listeners {
    pub(crate) plain: std::net::TcpListener,
    pub(crate) tls: Option<std::net::TcpListener>,
    /// Listeners that only have TCP routes, by name.
    pub(crate) tcp: Vec<(Name, std::net::TcpListener)>,
}

/// The addresses of the listeners. They have a real port even if the settings have port 0.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) plain: SocketAddr,
    pub(crate) tls: Option<SocketAddr>,
    pub(crate) tcp: Vec<(Name, SocketAddr)>,
}

/// Binds all listeners for `count` workers.
pub(super) fn bind(settings: &Settings, count: usize) -> Result<(Addresses, Vec<Listeners>), Error> {
    let (address, plain) = bind_listeners(settings.listen, count)?;
    let tls = settings.listen_tls.map(|address| bind_listeners(address, count));
    let (address_tls, tls) = tls.transpose()?.unzip();
    let mut tls = tls.into_iter().flatten();
    let listeners = plain.into_iter().map(|plain| Listeners { plain, tls: tls.next(), tcp: Vec::new() });
    let mut listeners: Vec<_> = listeners.collect();
    let mut addresses = Addresses { plain: address, tls: address_tls, tcp: Vec::new() };
    for (name, address) in &settings.listen_tcp {
        let (address, tcp) = bind_listeners(*address, count)?;
        listeners.iter_mut().zip(tcp).for_each(|(all, one)| all.tcp.push((name.clone(), one)));
        addresses.tcp.push((name.clone(), address));
    }
    Ok((addresses, listeners))
}

/// Returns a second descriptor for each socket.
pub(super) fn duplicate(all: &[Listeners]) -> std::io::Result<Vec<std::net::TcpListener>> {
    let sockets = all
        .iter()
        .flat_map(|one| [&one.plain].into_iter().chain(&one.tls).chain(one.tcp.iter().map(|(_, tcp)| tcp)));
    sockets.map(std::net::TcpListener::try_clone).collect()
}

/// Fails if another process uses the address. Listeners with `SO_REUSEPORT` would silently share it
/// with another gateway.
fn check_unused(address: SocketAddr) -> std::io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

/// Binds `count` listeners to the same address. Returns the address, which has a real port even if
/// `wanted` has port 0.
fn bind_listeners(
    wanted: SocketAddr,
    count: usize,
) -> Result<(SocketAddr, Vec<std::net::TcpListener>), Error> {
    let listen_error = |error| Error::Listen { address: wanted, error };
    check_unused(wanted).map_err(listen_error)?;
    let first = bind_listener(wanted).map_err(listen_error)?;
    let address = first.local_addr().map_err(listen_error)?;
    let mut all = vec![first];
    for _ in 1..count {
        all.push(bind_listener(address).map_err(listen_error)?);
    }
    Ok((address, all))
}

/// Binds a listener that shares its address with others. The kernel distributes connections among
/// them.
fn bind_listener(address: SocketAddr) -> std::io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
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
        assert_eq!(accepted.tcp_keepalive_time().unwrap(), Duration::from_secs(60));
    }
}
