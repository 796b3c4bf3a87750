//! Serves a client connection with the client's HTTP version.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use gateway_core::{
    client::{connection::Connection, watched::Watched},
    message::{
        error::ErrorResponse,
        h1::{self, io::Io},
        reason::Reason,
    },
    observe::{Outcome, record::ExchangeRecord, traffic::Verdict},
    support::{limits::Limit, socket::Socket},
};
use http::HeaderMap;
use tokio::net::TcpStream;

use super::{
    handshake::{self, HandshakeStart},
    http1, http2,
};
use crate::proxy::services::Services;

/// Serves a connection until it ends. Detects HTTP/2 without TLS if the settings permit it.
pub(crate) async fn serve(services: Rc<Services>, stream: TcpStream, connection: Rc<Connection>) {
    if services.settings.options.http2_plain {
        let detecting = Box::pin(connection.unless_ended(http2::has_preface(&stream)));
        let timeout = services.settings.limits.header_timeout;
        let Some(detected) = services.deadlines.within(timeout, detecting).await else {
            services.metrics.count_limit(Limit::HeaderTimeout);
            return;
        };
        // The connection had to end, or reading has failed.
        let Some(Ok(is_http2)) = detected else { return };
        if is_http2 {
            let io = Io::Layered(Box::new(Watched::new(stream, connection.watch.clone())));
            return Box::pin(http2::serve(&services, io, &connection)).await;
        }
    }
    http1::serve(&services, Io::Tcp(Socket::new(stream)), &connection).await;
}

/// Serves a TLS connection until it ends.
pub(crate) async fn serve_tls(
    services: Rc<Services>,
    stream: TcpStream,
    connection: Rc<Connection>,
) {
    let start = HandshakeStart::New(Watched::new(stream, connection.watch.clone()));
    let timeout = services.settings.limits.handshake_timeout;
    serve_handshake(services, start, timeout, connection).await;
}

/// Like [`serve_tls`], for a handshake that may already have started.
pub(crate) async fn serve_handshake(
    services: Rc<Services>,
    start: HandshakeStart,
    time_left: Duration,
    connection: Rc<Connection>,
) {
    // Boxed, so that the memory for the handshake is freed after it.
    let accepted = Box::pin(handshake::accept(&services, start, time_left, &connection)).await;
    let Some(accepted) = accepted else { return };

    let io = Io::Layered(accepted.stream);
    if accepted.http2 {
        Box::pin(http2::serve(&services, io, &connection)).await;
    } else {
        http1::serve(&services, io, &connection).await;
    }
}

/// Counts and logs a request head that can't be parsed, and returns the error response.
pub(super) fn refuse_head(
    connection: &Connection,
    services: &Services,
    error: h1::ParseError,
) -> Bytes {
    let error = ErrorResponse::from_head(error);
    services.metrics.count_invalid_head(error.status);
    services.metrics.count_refusal(error.reason);

    let id = services.ids.create();
    let compiled = services.compiled_config();
    let mut record = ExchangeRecord::default();
    services.summary_buffers.begin(
        &mut record.summary,
        &id,
        connection.peer.ip(),
        compiled.revision(),
    );
    record.summary.verdict = Verdict::Refused;
    if error.reason == Reason::Invalid {
        record.summary.set_cause(error.text());
    }
    if services.records_all(&compiled) {
        services.add_details(&mut record, &compiled, connection, &HeaderMap::new());
    }

    let outcome = Outcome {
        status: error.status,
        reason: Some(error.reason),
        ..Outcome::default()
    };
    services.end_record(&mut record, &outcome, Duration::ZERO);
    error.message(&id)
}
