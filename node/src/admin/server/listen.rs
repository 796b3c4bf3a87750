//! The listeners of the admin API, and the connections on them.
//!
//! They only speak HTTP/1.1. With HTTP/2, a few bytes from an attacker can take megabytes of
//! memory: a connection has many requests, and a repeated header costs the sender only one byte.
//! The peer port limits all bytes of an unauthenticated connection instead. That does not fit
//! health checks, which keep their connection open. So a proxy in front of the admin port must use
//! HTTP/1.1, and a browser needs a few more round trips to load the console.
//!
//! A connection has one request at a time and small buffers, and is closed if the client reads
//! nothing for 60 s. But rustls buffers up to 64 KiB of a handshake message, and the kernel has
//! buffers too. So unauthenticated clients can take several times more memory here than on the peer
//! port. `cargo xtask bench security` measures each form of attack, but no combination.

use std::{convert::Infallible, io, net::SocketAddr, os::fd::AsRawFd, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use panics::{Operation, contain};
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Origin, STOP_GRACE, connections::Connections, reply::Body};
use crate::os::descriptors::Descriptors;

/// The maximum number of concurrent connections to the local socket. Further ones wait.
const SOCKET_CONNECTIONS_MAX: usize = 64;
/// How long such a connection waits before the idle ones are closed. The newest of them has this
/// time to send its first request.
const SOCKET_WAIT: Duration = Duration::from_millis(250);
/// The time limit for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may wait for the complete head of a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a connection's buffers for requests and for encrypted responses. The head of a
/// request must fit into its buffer.
const BUFFER_BYTES_MAX: usize = 16 << 10;
/// The maximum number of unsent bytes that the kernel queues for a connection.
const UNSENT_BYTES_MAX: u32 = 16 << 10;
/// The backoff after a connection could not be accepted, for example because there are no file
/// descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Answers the requests that arrive at a listener.
pub(crate) trait Api: Send + Sync + 'static {
    /// The file descriptors that the listener may use.
    fn descriptors(&self) -> &Descriptors;

    /// Returns the response to a request.
    fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        origin: &Origin,
    ) -> BoxFuture<'_, Response<Body>>;
}

/// A connection to either listener. As a trait object, it needs one copy of hyper.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Serves the local socket until `stop` is cancelled.
pub(crate) async fn serve_socket(
    api: Arc<dyn Api>,
    listener: UnixListener,
    stop: CancellationToken,
) {
    let slots = Arc::new(Semaphore::new(SOCKET_CONNECTIONS_MAX));
    let mut crowded = CancellationToken::new();
    let connections = TaskTracker::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let acquiring = acquire_slot(slots.clone(), &mut crowded);
        let Some(Some(slot)) = stop.run_until_cancelled(acquiring).await else {
            break;
        };

        let api = api.clone();
        let stop = stop.clone();
        let crowded = crowded.clone();
        connections.spawn(contain(Operation::Connection, async move {
            serve(api, Box::new(stream), Origin::Socket, stop, crowded).await;
            drop(slot);
        }));
    }
    finish(connections).await;
}

/// Waits for a slot of the local socket. If that takes too long, cancels and replaces `crowded`.
async fn acquire_slot(
    slots: Arc<Semaphore>,
    crowded: &mut CancellationToken,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(slot) = timeout(SOCKET_WAIT, slots.clone().acquire_owned()).await {
        return slot.ok();
    }
    std::mem::take(crowded).cancel();
    slots.acquire_owned().await.ok()
}

/// Serves the TLS listener until `stop` is cancelled.
pub(crate) async fn serve_tls(
    api: Arc<dyn Api>,
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    stop: CancellationToken,
) {
    let acceptor = TlsAcceptor::from(tls);
    let limiter = Arc::new(Connections::new());
    let connections = TaskTracker::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };

        // The kernel assigns the lowest free descriptor, so its number shows how many are in use.
        // The remaining ones are reserved for storage and peer connections.
        if stream.as_raw_fd() >= api.descriptors().peer_end {
            continue;
        }
        if let Err(error) = limit_unsent(&stream) {
            tracing::debug!(%from, %error, "the options of an admin connection can't be set");
        }

        let api = api.clone();
        let acceptor = acceptor.clone();
        let stop = stop.clone();
        let is_full = stream.as_raw_fd() >= api.descriptors().admin_end;
        let permit = Arc::new(limiter.admit(from.ip(), is_full));
        connections.spawn(contain(Operation::Connection, async move {
            let origin = Origin::Network {
                address: from.ip(),
                permit: permit.clone(),
            };
            let serving = async {
                if let Some(stream) = handshake(&acceptor, stream, from).await {
                    // This port makes room by eviction.
                    let never_crowded = CancellationToken::new();
                    serve(api, Box::new(stream), origin, stop, never_crowded).await;
                }
            };
            tokio::select! {
                () = serving => {}
                () = permit.evicted() => tracing::debug!(
                    %from,
                    "closed an admin connection for a newer one"
                ),
            }
        }));
    }
    finish(connections).await;
}

/// Completes the TLS handshake within its time limit. Logs a failure.
async fn handshake(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    from: SocketAddr,
) -> Option<tokio_rustls::server::TlsStream<TcpStream>> {
    let accepting =
        acceptor.accept_with(stream, |tls| tls.set_buffer_limit(Some(BUFFER_BYTES_MAX)));
    match timeout(HANDSHAKE_TIMEOUT, accepting).await {
        Ok(Ok(stream)) => Some(stream),
        Ok(Err(error)) => {
            tracing::debug!(%from, %error, "a TLS handshake on the admin port failed");
            None
        }
        Err(_) => {
            tracing::debug!(%from, "a TLS handshake on the admin port took too long");
            None
        }
    }
}

/// Limits how much unsent data the kernel buffers for a stalled client, and for how long. Otherwise
/// each connection could hold megabytes, even after it is closed.
fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.set_tcp_user_timeout(Some(IDLE_TIMEOUT))
}

/// Waits for the connections to end. They have seen the stop signal too, and have a time limit.
async fn finish(connections: TaskTracker) {
    connections.close();
    connections.wait().await;
}

/// Serves a connection. Once `crowded` is cancelled, it is closed as soon as it has no request.
async fn serve(
    api: Arc<dyn Api>,
    stream: Box<dyn Stream>,
    origin: Origin,
    stop: CancellationToken,
    crowded: CancellationToken,
) {
    let service = service_fn(|request| {
        api.clone()
            .answer(request, &origin)
            .map(Ok::<_, Infallible>)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(BUFFER_BYTES_MAX)
        .max_header_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let mut is_closing = false;
    loop {
        tokio::select! {
            // A request that has arrived is read before the connection counts as idle.
            biased;
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "an admin connection ended early");
                }
                return;
            }
            () = stop.cancelled() => break,
            () = crowded.cancelled(), if !is_closing => {}
        }
        connection.as_mut().graceful_shutdown();
        is_closing = true;
    }

    connection.as_mut().graceful_shutdown();
    // Requests are answered with an error after one grace period. The second one is for sending it.
    let _ = timeout(STOP_GRACE * 2, connection).await;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        net::UnixStream,
    };

    use super::*;
    use crate::admin::server::reply;

    /// Answers each request with an empty body. Except for `/now`, that takes twice the idle
    /// timeout.
    struct Slow;

    impl Api for Slow {
        fn descriptors(&self) -> &Descriptors {
            &Descriptors {
                proxy_end: 0,
                admin_end: 0,
                peer_end: 0,
                clients_max: 0,
            }
        }

        fn answer(
            self: Arc<Self>,
            request: Request<Incoming>,
            _: &Origin,
        ) -> BoxFuture<'_, Response<Body>> {
            let is_slow = request.uri().path() != "/now";
            Box::pin(async move {
                if is_slow {
                    tokio::time::sleep(IDLE_TIMEOUT * 2).await;
                }
                Response::new(reply::full_body(Bytes::new()))
            })
        }
    }

    #[tokio::test]
    async fn the_kernel_keeps_little_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (server, _) = listener.accept().await.unwrap();
        limit_unsent(&server).unwrap();
        server.writable().await.unwrap();
        let sent: usize =
            std::iter::from_fn(|| server.try_write(&[0; BUFFER_BYTES_MAX]).ok()).sum();
        // This includes the client's own buffer.
        assert!(sent < 512 << 10, "{sent} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_is_closed_but_a_slow_request_is_answered() {
        for (sent, responses) in [
            ("", 0),
            ("GET / HTTP/1.1\r\n", 0),
            ("GET / HTTP/1.1\r\n\r\n", 1),
        ] {
            let (mut client, server) = duplex(1_024);
            let mut received = String::new();
            tokio::spawn(serve(
                Arc::new(Slow),
                Box::new(server),
                Origin::Socket,
                CancellationToken::new(),
                CancellationToken::new(),
            ));
            client.write_all(sent.as_bytes()).await.unwrap();

            let closed = timeout(IDLE_TIMEOUT * 4, client.read_to_string(&mut received)).await;
            assert!(
                closed.is_ok(),
                "the connection is still open after {sent:?}"
            );
            assert_eq!(received.matches("200 OK").count(), responses, "{sent:?}");
        }
    }

    #[tokio::test]
    async fn idle_connections_to_the_local_socket_make_room() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        tokio::spawn(serve_socket(
            Arc::new(Slow),
            listener,
            CancellationToken::new(),
        ));

        let mut pool = Vec::new();
        for _ in 0..SOCKET_CONNECTIONS_MAX {
            pool.push(UnixStream::connect(&path).await.unwrap());
        }
        let mut client = UnixStream::connect(&path).await.unwrap();
        client
            .write_all(b"GET /now HTTP/1.1\r\n\r\n")
            .await
            .unwrap();

        let mut status = [0; 12];
        let answered = timeout(IDLE_TIMEOUT / 2, client.read_exact(&mut status)).await;
        answered.unwrap().unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        assert_eq!(pool[0].read(&mut status).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_must_make_room_finishes_its_request() {
        let (mut client, server) = duplex(1_024);
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let crowded = CancellationToken::new();
        crowded.cancel();
        let stop = CancellationToken::new();
        tokio::spawn(serve(
            Arc::new(Slow),
            Box::new(server),
            Origin::Socket,
            stop,
            crowded,
        ));

        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert!(received.contains("200 OK"), "{received}");
        assert!(received.contains("connection: close"), "{received}");
    }
}
