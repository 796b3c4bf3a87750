//! Serves HTTP/2 connections of clients (RFC 9113).

use std::{convert::Infallible, error::Error, io, rc::Rc, task::Poll};

use futures::FutureExt;
use gateway_core::{
    client::{connection::Connection, incoming::Incoming, linger::Linger},
    support::{cancellations::Allowance, limits::Limits, task, timer},
};
use h2::Reason;
use hyper::{server::conn::http2 as server, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use panics::Operation;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use crate::proxy::{self, services::Services, stream::OpenStream};

/// Runs the tasks of a connection's streams on the worker's thread.
#[derive(Clone)]
struct Spawner(Rc<Connection>);

impl<F> hyper::rt::Executor<F> for Spawner
where
    F: Future + 'static,
    F::Output: 'static,
{
    fn execute(&self, future: F) {
        self.0.streams.set_task(task::spawn(Operation::Connection, future).abort_handle());
    }
}

/// The first bytes of every HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// True if the connection starts with the preface of HTTP/2. The bytes stay in the socket.
pub(crate) async fn has_preface(stream: &TcpStream) -> io::Result<bool> {
    let mut peeked = [0; PREFACE.len()];
    loop {
        let count = stream.peek(&mut peeked).await?;
        if count == 0 || count == PREFACE.len() || !PREFACE.starts_with(&peeked[..count]) {
            return Ok(peeked[..count] == *PREFACE);
        }
        // Too few bytes to decide. Peeking again would return at once with the same bytes, so wait.
        tokio::time::sleep(timer::TICK).await;
    }
}

/// Serves a connection until it ends.
pub(crate) async fn serve<S>(services: &Rc<Services>, io: S, connection: &Rc<Connection>)
where
    S: AsyncRead + AsyncWrite + Unpin + 'static,
{
    services.metrics.http2_connections_total.add(1);
    connection.watch.linger.enable(Linger::SHORT_MS);
    let (resets_max, is_busy) =
        (services.settings.limits.http2.resets_max.into(), services.count_for_address(connection, 1));
    connection.streams.allowance.reset(resets_max, is_busy, timer::now_ms());
    let service = {
        let (services, connection) = (services.clone(), connection.clone());
        service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let stream = OpenStream::open(&services, &connection);
            let (head, body) = request.into_parts();
            let (services, connection, body) = (services.clone(), connection.clone(), Incoming::H2(body));
            let handling = async move {
                if connection.streams.allowance.may_be_cancelled() {
                    // If the client has already cancelled the request, hyper drops it here, before
                    // a target has worked on it.
                    tokio::task::yield_now().await;
                }
                proxy::handle(&services, &connection, Box::new(head), body, Some(stream)).await
            };
            // Boxed, because hyper moves the future several times before it spawns a task.
            Box::pin(handling).map(Ok::<_, Infallible>)
        })
    };
    let mut server = server(&services.settings.limits, Spawner(connection.clone()));
    let cancelled_at_once_max = Allowance::initial(resets_max, is_busy);
    server.max_pending_accept_reset_streams(usize::try_from(cancelled_at_once_max).unwrap_or(usize::MAX));
    let mut serving = std::pin::pin!(server.serve_connection(TokioIo::new(io), service));
    let mut finishing = false;
    let served = std::future::poll_fn(|cx| {
        if connection.must_end() {
            return Poll::Ready(Ok(()));
        }
        // A new connection is not closed before its first request.
        let is_ending = connection.is_finishing() || connection.is_ending_soon() && connection.is_used();
        if is_ending && !std::mem::replace(&mut finishing, true) {
            serving.as_mut().graceful_shutdown();
        }
        let polled = serving.as_mut().poll(cx);
        if polled.is_pending() {
            connection.wake_on_end(cx.waker());
        }
        polled
    })
    .await;
    if let Err(error) = &served {
        tracing::debug!(peer = %connection.peer, %error, "a client's connection ended early");
    }
    // Streams that end from now on do not count as cancelled by the client.
    let is_first = connection.end_now();
    if is_first && served.is_err_and(|error| is_flood(&error)) {
        services.count_for_address(connection, cancelled_at_once_max);
        services.metrics.http2_floods.add(1);
    }
}

fn server(limits: &Limits, spawner: Spawner) -> server::Builder<Spawner> {
    let http2 = &limits.http2;
    let mut server = server::Builder::new(spawner);
    server.max_concurrent_streams(http2.streams_max);
    server.max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX));
    server.initial_stream_window_size(http2.stream_window_bytes);
    server.initial_connection_window_size(http2.connection_window_bytes);
    server.max_send_buf_size(http2.send_bytes_max);
    server.max_frame_size(http2.frame_bytes_max);
    if let Some(interval) = http2.ping_interval {
        server.timer(TokioTimer::new()).keep_alive_interval(interval).keep_alive_timeout(http2.ping_timeout);
    }
    server.enable_connect_protocol();
    server
}

/// True if the connection was closed because the client sent excessive resets, CONTINUATION frames
/// or small frames (RFC 9113, section 10.5).
fn is_flood(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|error| !error.is_remote() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM))
}
