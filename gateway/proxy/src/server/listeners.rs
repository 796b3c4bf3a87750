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
    pub(crate) plain: Vec<SocketAddr>,
    pub(crate) tls: Vec<SocketAddr>,
    pub(crate) tcp: Vec<(Name, SocketAddr)>,
}

/// Binds all listeners for `count` workers.
pub(super) fn bind(
    settings: &Settings,
    count: usize,
) -> Result<(Addresses, Vec<Listeners>), Error> {
    let mut workers: Vec<Listeners> = (0..count).map(|_| Vec::new()).collect();
    let mut bind = |wanted, kind| {
        let is_v6_only = has_ipv4_twin(wanted, settings);
        bind_all(wanted, is_v6_only, &kind, &mut workers)
    };

    let mut plain = Vec::new();
    for wanted in &settings.listen {
        plain.push(bind(*wanted, ListenerKind::Plain)?);
    }
    let mut tls = Vec::new();
    for wanted in &settings.listen_tls {
        tls.push(bind(*wanted, ListenerKind::Tls)?);
    }
    let mut tcp = Vec::new();
    for (name, wanted) in &settings.listen_tcp {
        let address = bind(*wanted, ListenerKind::Tcp(name.clone()))?;
        tcp.push((name.clone(), address));
    }
    Ok((Addresses { plain, tls, tcp }, workers))
}

/// True for `[::]` if an IPv4 address in the settings has the same port. `[::]` usually accepts
/// IPv4 too, so the two could not both be bound.
fn has_ipv4_twin(address: SocketAddr, settings: &Settings) -> bool {
    if !address.is_ipv6() || !address.ip().is_unspecified() || address.port() == 0 {
        return false;
    }
    let tcp = settings.listen_tcp.iter().map(|(_, other)| other);
    let mut all = settings
        .listen
        .iter()
        .chain(&settings.listen_tls)
        .chain(tcp);
    all.any(|other| other.is_ipv4() && other.port() == address.port())
}

fn new_socket(address: SocketAddr, is_v6_only: bool) -> std::io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    if is_v6_only {
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

/// Fails if another process uses the address. Listeners with `SO_REUSEPORT` would silently share it
/// with another gateway.
fn check_unused(address: SocketAddr, is_v6_only: bool) -> std::io::Result<()> {
    let socket = new_socket(address, is_v6_only)?;
    socket.bind(&address.into())
}

/// Gives each worker a listener on the same address. Returns the address, which has a real port
/// even if `wanted` has port 0.
fn bind_all(
    wanted: SocketAddr,
    is_v6_only: bool,
    kind: &ListenerKind,
    workers: &mut [Listeners],
) -> Result<SocketAddr, Error> {
    let listen_error = |error| Error::Listen {
        address: wanted,
        error,
    };
    check_unused(wanted, is_v6_only).map_err(listen_error)?;
    let mut address = wanted;
    for listeners in workers {
        let listener = bind_listener(address, is_v6_only).map_err(listen_error)?;
        // With port 0, the other workers must bind the port that the first one got.
        address = listener.local_addr().map_err(listen_error)?;
        listeners.push((listener, kind.clone()));
    }
    Ok(address)
}

/// Binds a listener that shares its address with others. The kernel distributes connections among
/// them.
fn bind_listener(address: SocketAddr, is_v6_only: bool) -> std::io::Result<TcpListener> {
    let socket = new_socket(address, is_v6_only)?;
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
    fn the_ipv6_wildcard_leaves_ipv4_to_another_address_with_its_port() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mut settings = Settings::new(address("0.0.0.0:80"));
        settings.listen_tls = vec![address("127.0.0.1:0")];
        for (text, expected) in [
            ("[::]:80", true),
            ("[::]:443", false),
            ("[::]:0", false),
            ("0.0.0.0:80", false),
        ] {
            assert_eq!(has_ipv4_twin(address(text), &settings), expected, "{text}");
        }
    }

    #[test]
    fn accepted_connections_have_nodelay_and_keepalive() {
        let listener = bind_listener(SocketAddr::from(([127, 0, 0, 1], 0)), false).unwrap();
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
