//! Serves HTTP/2 connections of clients (RFC 9113).
//!
//! Floods are limited by [`Allowance`]s: useful requests earn credit, and useless ones spend it.
//! One allowance is for cancelled requests, and one for header blocks that open no stream.
//!
//! A request above `http2_streams_max` gets `REFUSED_STREAM`. A slow request ends alone, with
//! `RST_STREAM`, and the others continue.
//!
//! A head that decodes to more than 4 times `head_bytes_max` ends the connection.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use gateway_core::{
    client::{connection::Connection, linger::Linger},
    message::{
        h1::io::Io,
        http2::{self, Chunk, Inboxes, PREFACE, Transport},
    },
    support::{cancellations::Allowance, limits::Limits, timer},
};
use h2::{Reason, server};
use tokio::net::TcpStream;

use super::stream;
use crate::proxy::services::Services;

/// The maximum allowance for heads that h2 itself resets, because they are malformed or above the
/// limit of streams. A new connection has a quarter of it.
const LOST_HEADS_MAX: u64 = 4_096;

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
pub(crate) async fn serve(services: &Rc<Services>, io: Io, connection: &Rc<Connection>) {
    services.metrics.http2_connections_total.add(1);
    connection.watch.linger.enable(Linger::SHORT);
    let limits = &services.settings.limits;
    let allowance = &connection.streams.allowance;
    // A client could get a fresh allowance by reconnecting, so its address is charged too.
    let is_busy = services.count_for_address(connection, 1);
    allowance.reset(limits.http2.resets_max.into(), is_busy, timer::now());

    let transport = Transport::for_client(io);
    let mut handshake = builder(limits).handshake(transport.clone());
    let handshaking = drive(&transport, connection, |cx| {
        Pin::new(&mut handshake).poll(cx)
    });
    let Some(Some(Ok(mut h2))) = connection.unless_ended(handshaking).await else {
        return;
    };

    let pings = limits
        .http2
        .ping_interval
        .and_then(|interval| Some((h2.ping_pong()?, interval)));
    let head_allowance = Allowance::default();
    head_allowance.reset(LOST_HEADS_MAX, false, timer::now());

    let mut server = Server {
        services,
        connection,
        transport: &transport,
        inboxes: transport.inboxes(),
        head_allowance,
        extra_heads: 0,
        h2,
        is_finishing: false,
    };
    let result = tokio::select! {
        biased;
        result = drive(&transport, connection, |cx| server.poll(cx)) => result,
        () = transport.watch_with_pings(pings, limits.http2.ping_timeout, || true) => None,
    };
    drop(server);

    let Some(result) = result else { return };
    if let Err(error) = result {
        tracing::debug!(peer = %connection.peer, %error, "a client's connection ended early");
        if is_flood(&error) && connection.streams.begin_refusing() {
            services.metrics.http2_floods.add(1);
        }
    }
    drive(&transport, connection, |cx| transport.poll_close(cx)).await;
}

/// Runs `poll` together with the transport's reads and writes, until it is ready. Returns `None` if
/// the connection fails or must end at once.
async fn drive<T>(
    transport: &Transport,
    connection: &Connection,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    poll_fn(|cx| {
        if connection.must_end() {
            return Poll::Ready(None);
        }
        connection.wake_on_end(cx.waker());
        let polled = transport.poll_turn(cx, &mut poll);
        connection.watch.wait_for_head(transport.is_in_head());
        polled.map(Result::ok)
    })
    .await
}

/// A connection after its preface.
struct Server<'a> {
    services: &'a Rc<Services>,
    connection: &'a Rc<Connection>,
    transport: &'a Transport,
    inboxes: Inboxes,
    /// The number of heads that may still fail to open a stream.
    head_allowance: Allowance,
    /// The number of header blocks that have begun to arrive, and have opened no stream.
    extra_heads: usize,
    h2: server::Connection<Transport, Chunk>,
    /// True if GOAWAY was sent.
    is_finishing: bool,
}

impl Server<'_> {
    /// Accepts streams. Ready when the connection has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        let connection = self.connection;
        if connection.streams.is_refusing() {
            connection.finish();
        }

        // A new connection is not closed before its first request.
        let is_ending =
            connection.is_finishing() || (connection.is_ending_soon() && connection.is_used());
        if is_ending && !self.is_finishing {
            self.is_finishing = true;
            self.h2.graceful_shutdown();
        }
        if connection.streams.is_refusing() && connection.streams.is_empty() {
            // A graceful shutdown waits for an answer, which an attacker never sends. The last
            // frames of responses are written first.
            if let Poll::Ready(closed) = self.h2.poll_closed(cx) {
                return Poll::Ready(closed);
            }
            self.h2.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        }

        let mut opened = 0;
        while let Poll::Ready(accepted) = self.h2.poll_accept(cx) {
            let Some(accepted) = accepted else {
                return Poll::Ready(Ok(()));
            };
            stream::accept(self.services, connection, &self.inboxes, accepted?);
            opened += 1;
            // The loop below charges every header block. A valid request may have two: its head and
            // its trailers.
            self.head_allowance.earn();
            self.head_allowance.earn();
        }

        let heads = self.transport.take_heads();
        self.extra_heads = (self.extra_heads + heads).saturating_sub(opened);
        if self.extra_heads > 0 {
            // These may be trailers, which can take a hundred times their size in the queue of h2.
            // h2 may decode them in any later turn, so the count is never reset.
            self.inboxes.fill();
        }

        for _ in 0..heads {
            if !self.head_allowance.spend(timer::now()) {
                stream::end_flood(self.services, connection);
                break;
            }
        }
        Poll::Pending
    }
}

/// Returns the settings of h2. docs/reference/tls.md lists the limits.
fn builder(limits: &Limits) -> server::Builder {
    let http2 = &limits.http2;
    let mut server = server::Builder::new();
    server.max_concurrent_streams(http2.streams_max);
    server.max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX));
    server.initial_window_size(http2.stream_window_bytes);
    server.initial_connection_window_size(http2::connection_window(
        http2.stream_window_bytes,
        http2.streams_max,
    ));
    server.max_frame_size(http2.frame_bytes_max);
    server.enable_connect_protocol();

    // Each of these limits would end all streams. The transport and the allowance replace them.
    server.max_local_error_reset_streams(None);
    server.max_pending_accept_reset_streams(usize::MAX);
    server.data_frame_budget(usize::MAX);
    server
}

/// True if h2 has closed the connection because of excessive CONTINUATION frames or empty frames
/// (RFC 9113, section 10.5).
fn is_flood(error: &h2::Error) -> bool {
    !error.is_remote() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM)
}
