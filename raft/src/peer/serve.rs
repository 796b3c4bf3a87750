//! The peer port: TLS, then HTTP/2.
//!
//! Anyone can connect to this port, because a node that joins has no certificate yet. Connections
//! of callers that are not members are limited in number, duration and bytes read, and never
//! displace the connections of members. [`crate::peer::authorize`] decides which calls a caller may
//! make.
//!
//! The listener collects ended handshakes before it accepts new connections. Otherwise a flood
//! would pile them up outside all limits. When a member is removed, its connections are closed.

use std::{io, net::SocketAddr, os::fd::AsRawFd, sync::Arc, time::Duration};

use base::{address::network, connection_limiter::ConnectionLimiter};
use http::Request;
use hyper::server::conn::http2;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use model::NodeId;
use panics::Operation;
use tokio::{
    io::{Join, join},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    task::{AbortHandle, JoinError, JoinSet},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::peer::{
    authorize::Authorized,
    dial::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES},
    directory::{PeerCertificate, PeerConnection, PeerStatus},
    handshakes::{Direction, HandshakeLimiter},
    peers::PeerTls,
    preauth_limit::{LimitedReader, PreauthLimit},
};

/// The time limit for the TLS handshake and for asking the other members about an unknown node.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many evicted connections may still be closing when file descriptors run out.
const CLOSING_MAX: i32 = 20;
/// Maximum number of connections per member. Two are in use, and the others may be half-open.
const MEMBER_CONNECTIONS_MAX: usize = 8;
/// Maximum number of connections of unauthenticated callers. `cargo xtask bench security` measures
/// their memory.
const PREAUTH_CONNECTIONS_MAX: usize = 24;
/// Maximum duration of an unauthenticated connection. Joining takes up to 15 s.
const PREAUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the calls of a removed node may take to finish, such as the call that removes it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls in progress may take to finish at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after the listener has failed to accept a connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// The interval and the timeout of HTTP/2 pings.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The HTTP/2 limits for members.
const MEMBER_HEADER_BYTES_MAX: u32 = 16 << 10;
const MEMBER_STREAMS_MAX: u32 = 200;

/// The HTTP/2 limits for unauthenticated callers.
const PREAUTH_STREAMS_MAX: u32 = 4;
const PREAUTH_STREAM_WINDOW_BYTES: u32 = 16 << 10;
/// The smallest possible window, because HTTP/2 starts with this one.
const PREAUTH_CONNECTION_WINDOW_BYTES: u32 = 65_535;
/// Small, because a repeated header costs the sender one byte, and this node about a hundred.
const PREAUTH_HEADER_BYTES_MAX: u32 = 1 << 10;

/// A connection after its handshake.
struct AcceptedConnection {
    stream: TlsStream<Join<LimitedReader<OwnedReadHalf>, OwnedWriteHalf>>,
    preauth_limit: PreauthLimit,
    connection: PeerConnection,
    /// The member on the other side, if it is one.
    member: Option<NodeId>,
}

/// Serves the peer port until `shutdown`. File descriptors from `descriptors_end` on are reserved
/// for storage.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: &PeerTls,
    services: Authorized,
    descriptors_end: i32,
    shutdown: CancellationToken,
) {
    let mut config = (*tls.server).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));

    let mut handshakes = JoinSet::<io::Result<AcceptedConnection>>::new();
    let member_ips = &services.authenticator().directory.ips;
    let mut handshake_limiter = HandshakeLimiter::new(member_ips.clone());

    let mut connections = JoinSet::<()>::new();
    let mut member_limiter =
        ConnectionLimiter::new(usize::MAX, MEMBER_CONNECTIONS_MAX, AbortHandle::abort);
    let mut preauth_limiter = ConnectionLimiter::new(
        PREAUTH_CONNECTIONS_MAX,
        PREAUTH_CONNECTIONS_MAX,
        AbortHandle::abort,
    );

    loop {
        tokio::select! {
            // Accept new connections last. Otherwise finished tasks would pile up in a flood, and
            // delay the completed handshakes of members.
            biased;
            () = shutdown.cancelled() => break,
            Some(ended) = connections.join_next_with_id() => {
                member_limiter.remove(|task| task.id() == task_id(&ended));
                preauth_limiter.remove(|task| task.id() == task_id(&ended));
            }
            Some(ended) = handshakes.join_next_with_id() => {
                handshake_limiter.remove(task_id(&ended));
                let Some(accepted) = completed_handshake(ended) else { continue };

                let member = accepted.member;
                let ip = accepted.connection.address.ip();
                let serving = serve_connection(accepted, services.clone(), shutdown.clone());
                let task = connections.spawn(panics::contain(Operation::Connection, serving));
                match member {
                    Some(member) => {
                        member_ips.record(member, Direction::Incoming, ip);
                        member_limiter.add(member, task);
                    }
                    None => preauth_limiter.add(network(ip), task),
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((tcp, address)) => {
                    // The kernel assigns the lowest free descriptor, so a high number means that
                    // only the descriptors that are reserved for storage are left.
                    if tcp.as_raw_fd() >= descriptors_end {
                        handshake_limiter.displace();
                        preauth_limiter.evict();
                        // Evicted connections close asynchronously, so allow some headroom.
                        if tcp.as_raw_fd() >= descriptors_end.saturating_add(CLOSING_MAX) {
                            continue;
                        }
                    }
                    let handshake = accept(tcp, address, acceptor.clone(), services.clone());
                    let task = handshakes.spawn(handshake);
                    handshake_limiter.add(address.ip(), task);
                }
                Err(error) => {
                    // Most likely the process has too many open files: some may be closed before
                    // the next attempt.
                    tracing::warn!(%error, "a connection to the peer port was not accepted");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }

    drop(handshakes);
    let finished = async { while connections.join_next().await.is_some() {} };
    // Calls that have not finished by then are aborted.
    let _ = timeout(STOP_TIMEOUT, finished).await;
}

/// Returns the connection of a handshake task, unless the task has failed or was aborted.
fn completed_handshake(
    ended: Result<(tokio::task::Id, io::Result<AcceptedConnection>), JoinError>,
) -> Option<AcceptedConnection> {
    let (_, handshake) = ended.ok()?;
    match handshake {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            tracing::debug!(%error, "a connection to the peer port failed in its handshake");
            None
        }
    }
}

fn task_id<T>(ended: &Result<(tokio::task::Id, T), JoinError>) -> tokio::task::Id {
    match ended {
        Ok((id, _)) => *id,
        Err(error) => error.id(),
    }
}

/// Does the TLS handshake, and finds out whether the peer is a member.
async fn accept(
    tcp: TcpStream,
    address: SocketAddr,
    tls: TlsAcceptor,
    services: Authorized,
) -> io::Result<AcceptedConnection> {
    tcp.set_nodelay(true)?;
    let authenticator = services.authenticator();
    let preauth_limit = PreauthLimit::default();
    let (reader, writer) = tcp.into_split();
    let accepting = async {
        let stream = tls.accept(join(preauth_limit.wrap(reader), writer)).await?;
        let (_, session) = stream.get_ref();
        let certificate = PeerCertificate::from_session(session, &authenticator.cluster_id);
        let member = match &certificate {
            Some(certificate) => match authenticator.authenticate(certificate).await {
                PeerStatus::Member | PeerStatus::RaftOnly => Some(certificate.node_id),
                PeerStatus::Removed(reason) | PeerStatus::Impostor(reason) => {
                    services.report_refusal(address.ip(), &reason);
                    None
                }
                // This may be a new member.
                PeerStatus::Unknown => None,
            },
            None => None,
        };
        Ok(AcceptedConnection {
            stream,
            preauth_limit,
            connection: PeerConnection {
                address,
                certificate,
            },
            member,
        })
    };

    let caught = timeout(HANDSHAKE_TIMEOUT, panics::catch_future(accepting))
        .await
        .map_err(io::Error::other)?;
    caught.unwrap_or_else(|panic| {
        panic.report(Operation::Connection);
        Err(io::Error::other("the handshake has panicked"))
    })
}

async fn serve_connection(
    accepted: AcceptedConnection,
    services: Authorized,
    shutdown: CancellationToken,
) {
    let AcceptedConnection {
        stream,
        preauth_limit,
        connection,
        member,
    } = accepted;
    let mut server = http2::Builder::new(TokioExecutor::new());
    server
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);

    let lifetime = if member.is_some() {
        preauth_limit.lift();
        server
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(MEMBER_HEADER_BYTES_MAX)
            .max_concurrent_streams(MEMBER_STREAMS_MAX);
        Duration::MAX
    } else {
        server
            .initial_stream_window_size(PREAUTH_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(PREAUTH_CONNECTION_WINDOW_BYTES)
            .max_header_list_size(PREAUTH_HEADER_BYTES_MAX)
            .max_concurrent_streams(PREAUTH_STREAMS_MAX);
        PREAUTH_TIMEOUT
    };

    let directory = services.authenticator().directory.clone();
    // `None` for an unauthenticated caller, whose connection ends with its lifetime instead.
    let certificate = member.and(connection.certificate.clone());
    let service = tower::service_fn(move |mut request: Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(connection.clone());
        request.extensions_mut().insert(preauth_limit.clone());
        services.clone().oneshot(request)
    });

    let serving = server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
    tokio::pin!(serving);
    tokio::select! {
        // Ignore connection errors, which the caller sees too.
        _ = timeout(lifetime, &mut serving) => return,
        () = shutdown.cancelled() => {}
        // The connection has the limits of a member, so a removed node must not keep it.
        Some(()) = async { directory.wait_for_removal(certificate.as_ref()?).await } => {}
    }

    serving.as_mut().graceful_shutdown();
    let _ = timeout(CLOSE_TIMEOUT, serving).await;
}
