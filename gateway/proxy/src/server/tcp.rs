//! TCP routes: forwards connections without reading their contents. Routes are selected by the
//! listener and the server name in the TLS handshake (SNI).
//!
//! - If no route of a listener has hosts, the gateway connects without reading, because the server
//!   may speak first, as in MySQL and SMTP.
//! - Otherwise a silent client is disconnected after `handshake_timeout`. It gets no fallback
//!   route: a protocol that works after ten seconds would hide the error until production.
//! - rustls reads the whole ClientHello, which post-quantum keys spread over several packets, and
//!   nothing after it. So the gateway can forward these bytes, or continue the handshake itself.
//!   With a TCP route on `proxy-tls`, this buffering makes each handshake there slightly more
//!   expensive.
//! - Only a refused or late connection is a failure of the target. Clients could provoke later
//!   resets, and get all targets ejected.
//! - A reset is passed on as a reset, so that it doesn't look like a normal end. The exception is a
//!   side that had finished sending, because a reset could destroy its complete data.
//! - `idle_timeout` is an hour by default, because database connections are often quiet.
//!   Half-closed connections get only 5 minutes, so that they don't pile up.
//!
//! A TCP route is its own kind of object, because paths, headers and policies don't apply to a
//! connection. It names listeners, and each node has their addresses, so a listener can exist on
//! only some nodes.
//!
//! Routing by host may refuse TLS 1.1 and older, and can't read the encrypted name of ECH. STARTTLS
//! needs a separate listener.
//!
//! If a route can't connect to any target, the node logs a warning, at most once in 10 s for each
//! reason.

pub(crate) mod explain;
pub(crate) mod hello;
mod session;

use std::{pin::pin, rc::Rc, sync::Arc, time::Duration};

use gateway_core::{
    client::{connection::Connection, watched::Watched},
    message::reason::Reason,
    observe::{failures::log_tcp_failure, metrics::End},
    support::{limits::Limit, timer},
};
use gateway_routes::tcp::{self, CompiledTcpRoute, ConnectionSlot};
use model::{Name, tcp_route::PROXY_TLS};
use rustls::server::Accepted;
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_rustls::server::StartHandshake;
use upstream::forward::stream;

use crate::{
    proxy::{
        owned_streams::unless_revoked,
        relay::{Preamble, Relay},
        services::Services,
    },
    server::{connection, handshake::HandshakeStart},
};
use hello::{HelloError, Reader};
pub(crate) use session::TcpSession;

/// The answer to a TLS client whose server name has no route: a fatal alert `unrecognized_name`
/// (RFC 6066, section 3, RFC 8446, section 6).
///
/// The bytes are: record type alert, version 3.3, length 2, level fatal, and the alert's number.
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

/// The route for a connection, and the bytes that were read from it so far.
type Routed = (Arc<CompiledTcpRoute>, Vec<u8>);

/// Serves a connection of a listener that only has TCP routes, until the connection ends.
pub(crate) async fn serve(
    services: Rc<Services>,
    mut stream: TcpStream,
    connection: Rc<Connection>,
    listener: Name,
) {
    let mut session = TcpSession::begin(&services, &connection, listener);
    // Boxed, so that the memory for reading the ClientHello is freed after it.
    let routed = Box::pin(find_route(&mut session, &mut stream)).await;
    if let Some((route, buffered)) = routed {
        forward(session, stream, route, buffered).await;
    }
}

/// Finds the route for a connection, by its server name if the routes of the listener need it.
async fn find_route(session: &mut TcpSession, stream: &mut TcpStream) -> Option<Routed> {
    let services = session.services.clone();
    let connection = session.connection.clone();
    match services
        .compiled_config()
        .tcp
        .for_listener(session.listener.as_str())
    {
        None => {
            session.end = End::NoRoute;
            return None;
        }
        Some(routes) if !routes.reads_hello() => {
            return routes.any().cloned().map(|route| (route, Vec::new()));
        }
        Some(_) => {}
    }

    let mut reader = Reader::default();
    let reading = Box::pin(connection.unless_ended(reader.read(stream)));
    let timeout = services.settings.limits.handshake_timeout;
    let Some(finished) = services.deadlines.within(timeout, reading).await else {
        services.metrics.count_limit(Limit::HandshakeTimeout);
        session.end = End::HelloTimeout;
        return None;
    };
    let Some(hello) = finished else {
        session.end = End::Cut;
        return None;
    };

    // The config may have changed while the ClientHello was read.
    let compiled = services.compiled_config();
    let routes = compiled.tcp.for_listener(session.listener.as_str());
    match hello {
        Ok(accepted) => {
            session.sni = server_name(&accepted);
            if let Some(route) = routes.and_then(|routes| routes.for_host(session.sni.as_deref())) {
                return Some((route.clone(), reader.into_bytes()));
            }
            session.end = End::NoRoute;
            send_alert(stream, &UNRECOGNIZED_NAME).await;
        }
        Err(HelloError::Closed) => session.end = End::Gone,
        Err(error) => {
            tracing::debug!(
                peer = %connection.peer,
                %error,
                "can't read the ClientHello of a client"
            );
            // A route for any host also takes clients that don't use TLS.
            if let Some(route) = routes.and_then(|routes| routes.any()) {
                return Some((route.clone(), reader.into_bytes()));
            }
            if let HelloError::Invalid(_, alert) = error {
                send_alert(stream, &alert).await;
            }
            session.end = End::BadHello;
        }
    }
    None
}

/// Serves a connection of the TLS listener until it ends. A matching TCP route forwards it;
/// otherwise the gateway terminates TLS.
pub(crate) async fn serve_tls(
    services: Rc<Services>,
    stream: TcpStream,
    connection: Rc<Connection>,
) {
    match Box::pin(decide_tls(&services, stream, &connection)).await {
        Some(TlsDecision::Forward(session, stream, (route, buffered))) => {
            forward(session, stream, route, buffered).await
        }
        Some(TlsDecision::Terminate(start, time_left)) => {
            Box::pin(connection::serve_handshake(
                services, start, time_left, connection,
            ))
            .await;
        }
        None => {}
    }
}

/// The two ways to serve a connection of the TLS listener.
enum TlsDecision {
    /// A TCP route forwards it.
    Forward(TcpSession, TcpStream, Routed),
    /// The gateway terminates TLS. The handshake has this much time left.
    Terminate(HandshakeStart, Duration),
}

/// Reads the ClientHello, and decides by its server name. Returns `None` if reading fails.
async fn decide_tls(
    services: &Rc<Services>,
    mut stream: TcpStream,
    connection: &Rc<Connection>,
) -> Option<TlsDecision> {
    let began_at = timer::now();
    let timeout = services.settings.limits.handshake_timeout;
    let mut reader = Reader::default();
    let reading = Box::pin(connection.unless_ended(reader.read(&mut stream)));
    let Some(finished) = services.deadlines.within(timeout, reading).await else {
        services.metrics.count_limit(Limit::HandshakeTimeout);
        tracing::debug!(peer = %connection.peer, "a TLS handshake took too long");
        return None;
    };
    let accepted = match finished? {
        Ok(accepted) => accepted,
        Err(error) => {
            services.metrics.tls_handshake_failures.add(1);
            tracing::debug!(peer = %connection.peer, %error, "a TLS handshake failed");
            if let HelloError::Invalid(_, alert) = error {
                send_alert(&mut stream, &alert).await;
            }
            return None;
        }
    };

    let host = server_name(&accepted);
    let compiled = services.compiled_config();
    let route = compiled
        .tcp
        .for_tls(host.as_deref(), &compiled.certificates, &compiled.router);
    let Some(route) = route.cloned() else {
        let stream = Watched::new(stream, connection.watch.clone());
        let start = Box::new(StartHandshake::from_parts(accepted, stream));
        let time_left = timeout.saturating_sub(timer::now().since(began_at));
        return Some(TlsDecision::Terminate(
            HandshakeStart::Hello(start),
            time_left,
        ));
    };

    let listener = Name::new(PROXY_TLS).ok()?;
    let mut session = TcpSession::begin(services, connection, listener);
    session.sni = host;
    let routed = (route, reader.into_bytes());
    Some(TlsDecision::Forward(session, stream, routed))
}

/// Returns the normalised server name (SNI) that the client requests.
fn server_name(accepted: &Accepted) -> Option<String> {
    accepted
        .client_hello()
        .server_name()
        .map(tcp::normalise_host)
}

/// Sends a TLS alert and closes the connection.
async fn send_alert(stream: &mut TcpStream, alert: &[u8]) {
    if !alert.is_empty() {
        // Never blocks: a new connection has room for a few bytes.
        let _ = stream.write_all(alert).await;
        let _ = stream.shutdown().await;
    }
}

/// Forwards a connection by this route until it ends. `buffered` was already read from the client.
async fn forward(
    mut session: TcpSession,
    client: TcpStream,
    route: Arc<CompiledTcpRoute>,
    buffered: Vec<u8>,
) {
    let services = session.services.clone();
    let connection = session.connection.clone();
    // The limits for HTTP requests do not apply.
    connection.watch.become_tunnel();
    session.set_route(&route);

    let watched = services.watch_connection(&connection);
    if watched.is_revoked() {
        session.end = End::Blocked;
        return;
    }

    // A limit of 0 means no limit.
    let max = route.spec.connections_max;
    let slot = if max == 0 {
        None
    } else {
        ConnectionSlot::acquire(&route.state, max)
    };
    if max > 0 && slot.is_none() {
        session.end = End::Limited;
        return;
    }

    let upstream = {
        let compiled = services.compiled_config();
        route
            .to
            .pick(services.next_turn())
            .and_then(|name| compiled.upstream(name))
            .cloned()
    };
    let Some(upstream) = upstream else {
        session.end = End::Unconnected;
        return;
    };

    let upstream = if upstream.is_resolving {
        services.wait_until_resolved(upstream).await
    } else {
        upstream
    };
    let target_stream = Box::pin(stream::open(
        &services.client,
        upstream,
        &connection,
        &client,
        &mut session.record,
    ))
    .await;
    let target_stream = match target_stream {
        Ok(target_stream) => target_stream,
        Err(reason) => {
            let record = &session.record;
            log_tcp_failure(
                reason,
                &route.name,
                record.upstream.as_ref(),
                record.target.as_deref(),
            );
            session.end = match reason {
                Reason::Overflow => End::Overflow,
                _ => End::Unconnected,
            };
            return;
        }
    };

    let stream::TargetStream {
        stream: target,
        proxy_header: mut first_bytes,
        load,
        permit,
    } = target_stream;
    // These guards count the connection until it ends.
    let _in_use = (slot, load, permit);

    let client_bytes = buffered.len();
    first_bytes.extend_from_slice(&buffered);
    drop(buffered);

    let mut relay = Relay::new(
        client,
        target,
        Preamble {
            bytes: first_bytes,
            client_bytes,
        },
        route.spec.idle_timeout,
    );
    drop(route);
    let end = {
        let running = pin!(relay.run(&services, |relay| session.record_bytes(relay.bytes())));
        unless_revoked(Some(watched), running).await
    };
    session.end = end.unwrap_or(End::Blocked);
}
