//! Opens connections to targets: TCP, the PROXY protocol, TLS, and the choice between HTTP/1.1 and
//! HTTP/2.

use std::{future::poll_fn, io, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use futures::FutureExt;
use gateway_core::{
    message::{
        h1::{self, io::Io},
        http2::Transport,
        reason::Reason,
    },
    support::socket::{KEEPALIVE, Socket, read_ahead::ReadAhead},
    tls::unsupported::Unsupported,
};
use panics::Operation;
use rustix::io::Errno;
use rustls::{AlertDescription, CertificateError, InvalidMessage};
use socket2::SockRef;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::TlsConnector;

use super::{
    Client, Destination,
    failover::{ConnectWait, Failover, Step},
};
use crate::{
    connection::{
        breaker::ConnectionPermit,
        http1::Http1Connection,
        http2,
        http2_pool::{Http2Connection, Sharing},
        http2_window::StreamWindow,
        peer_settings::PeerSettings,
        pool::{Pool, Reservation, TargetConnection},
        proxy_header,
        transport::{self, Protocols, Sni},
    },
    endpoint::{health, outcomes::ConnectFailure},
    retry::FailureKind,
};

/// How long a target may take to read the end of an HTTP/2 connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connection to a target could not be opened or used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// The target refused the connection.
    #[error(transparent)]
    Refused(io::Error),
    /// The gateway itself lacks file descriptors, ports or memory.
    #[error("the gateway can't open another connection: {0}")]
    Exhausted(io::Error),
    /// The connection or its handshakes took too long, or another target was faster.
    #[error("it did not accept the connection in time")]
    Timeout,
    /// The target's certificate is not valid for it.
    #[error("its certificate is not accepted: {0}{hint}", hint = hint(.0))]
    Untrusted(CertificateError),
    /// The target's certificate can't be verified at all.
    #[error("its certificate {0}")]
    Unsupported(Unsupported),
    /// The TLS handshake failed for another reason.
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
    /// Neither the target's address nor the request's host is a valid name for TLS.
    #[error("its name is not valid for TLS: set `tls.sni` in the upstream")]
    NoServerName,
    /// The HTTP/2 handshake failed.
    #[error("the HTTP/2 handshake failed: {0}")]
    Http(h2::Error),
    /// The upstream requires HTTP/2, but the target did not choose it.
    #[error("it does not choose HTTP/2 by ALPN")]
    NoHttp2,
    /// The target speaks only HTTP/2, but the upstream's `protocol` offers only HTTP/1.1.
    #[error("it does not speak HTTP/1.1: set `protocol: http2` in the upstream")]
    NoHttp1,
    /// The target answered the TLS handshake in another protocol.
    #[error("it does not speak TLS: remove `tls` from the upstream, or correct the port")]
    NoTls,
    /// The target answered plain HTTP with TLS.
    #[error("it speaks TLS: add `tls: {{}}` to the upstream")]
    ExpectsTls,
    /// Like [`Self::NoTls`], on the port of a health check.
    #[error("it does not speak TLS: set `health.active.plaintext: true`, or correct the port")]
    CheckedPortHasNoTls,
    /// Like [`Self::ExpectsTls`], on the port of a health check.
    #[error("it speaks TLS: a check needs `tls` in the upstream, and no `health.active.plaintext`")]
    CheckedPortExpectsTls,
    /// A registry or a lease gives the port of HTTPS, but the upstream has no `tls`.
    #[error("it has port 443: add `tls: {{}}` to the upstream, or `plaintext: true`")]
    HttpsPort,
}

/// Returns advice for the operator about a rejected certificate.
fn hint(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::UnknownIssuer | CertificateError::Other(_) => {
            ". If it is the right one, add it or its authority to `tls.ca` of the upstream"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            ". If it is the right one, set `tls.sni` or `tls.names` of the upstream to a name \
             that it has"
        }
        _ => "",
    }
}

/// The protocols that are offered to a target by ALPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offer {
    /// All that the upstream permits.
    All,
    /// Only HTTP/1.1, for features that HTTP/2 lacks.
    Http1,
}

impl ConnectError {
    /// The reasons that label `phalanx_upstream_connect_failures_total`.
    pub(crate) const REASONS: [Reason; 6] = [
        Reason::ConnectRefused,
        Reason::ConnectTimeout,
        Reason::TargetCertificate,
        Reason::TargetTls,
        Reason::WrongProtocol,
        Reason::OutOfSockets,
    ];

    /// Returns the reason for the error response, if no retry succeeds.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Refused(_) => Reason::ConnectRefused,
            Self::Timeout => Reason::ConnectTimeout,
            Self::Untrusted(_) | Self::Unsupported(_) => Reason::TargetCertificate,
            Self::Tls(_) | Self::NoServerName => Reason::TargetTls,
            Self::Http(_)
            | Self::NoHttp2
            | Self::NoHttp1
            | Self::NoTls
            | Self::ExpectsTls
            | Self::CheckedPortHasNoTls
            | Self::CheckedPortExpectsTls
            | Self::HttpsPort => Reason::WrongProtocol,
            Self::Exhausted(_) => Reason::OutOfSockets,
        }
    }

    /// The error for a target that answers in another protocol than HTTP/1.1, if the upstream can
    /// be configured to use that protocol.
    pub(crate) fn from_response(error: h1::ParseError) -> Option<Self> {
        match error {
            h1::ParseError::Http2 => Some(Self::NoHttp1),
            h1::ParseError::Tls => Some(Self::ExpectsTls),
            _ => None,
        }
    }

    /// Returns the error in the form that the target's health report shows.
    fn to_failure(&self) -> ConnectFailure {
        let is_expired = matches!(
            self,
            Self::Untrusted(CertificateError::Expired | CertificateError::ExpiredContext { .. })
        );
        let text = match self {
            _ if is_expired => "the target's certificate has expired".to_owned(),
            // An error of the HTTP proxy has a message of its own.
            Self::Refused(error) if error.get_ref().is_none() => error.kind().to_string(),
            _ => self.to_string(),
        };
        ConnectFailure {
            reason: self.reason(),
            is_expired,
            text,
        }
    }

    /// Classifies an error of the TLS handshake. tokio-rustls wraps the cause in an I/O error.
    fn from_handshake(error: io::Error) -> Self {
        let tls_error = error
            .get_ref()
            .and_then(|error| error.downcast_ref::<rustls::Error>());
        if let Some(cause) = tls_error.and_then(Unsupported::in_error) {
            return Self::Unsupported(cause);
        }
        match tls_error {
            Some(rustls::Error::InvalidCertificate(error)) => Self::Untrusted(error.clone()),
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
                Self::NoHttp1
            }
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::NoTls,
            _ => Self::Tls(error),
        }
    }
}

/// Opens a connection to this target, for requests with this reservation. The connection holds
/// `permit` until it is closed. Failures are logged and counted here.
pub(crate) async fn connect(
    to: Destination<'_>,
    failover: &Failover,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    permit: Option<Rc<ConnectionPermit>>,
    offer: Offer,
) -> Result<TargetConnection, Reason> {
    let reserved = reservation.clone();
    let wait = ConnectWait::begin(to, failover, |other| accepts(other, reserved.clone()));
    // Boxed, because these futures are large and connections are opened rarely.
    let opened = wait.finish(Step::FirstAnswer, Box::pin(open_tcp(to))).await;
    let stream = or_report(to, pool, opened)?;

    let handshakes = Box::pin(handshake(to, stream, pool, reservation, permit, offer));
    let connected = wait.finish(Step::Handshake, handshakes).await;
    let connection = or_report(to, pool, connected)?;
    to.target.state.outcomes.record_connection();
    to.client.counts.connections.add(1);
    Ok(connection)
}

/// True if the target completes a connection with this reservation, which is then closed. The
/// caller must limit the time.
pub(crate) async fn accepts(to: Destination<'_>, reservation: Option<Box<Reservation>>) -> bool {
    let Ok(stream) = open_tcp(to).await else {
        return false;
    };
    let pool = to.pool();
    let handshakes = Box::pin(handshake(to, stream, &pool, reservation, None, Offer::All));
    let has_accepted = handshakes.await.is_ok();
    if has_accepted {
        to.target.state.outcomes.record_connection();
    }
    has_accepted
}

/// Opens a TCP connection to this target, and sends nothing on it. Failures are logged and counted
/// here.
pub(crate) async fn connect_tcp(
    to: Destination<'_>,
    failover: &Failover,
    pool: &Pool,
) -> Result<TcpStream, Reason> {
    let wait = ConnectWait::begin(to, failover, |other| {
        open_tcp(other).map(|opened| opened.is_ok())
    });
    let opened = wait.finish(Step::FirstAnswer, Box::pin(open_tcp(to))).await;
    let stream = or_report(to, pool, opened)?;
    to.target.state.outcomes.record_connection();
    to.client.counts.connections.add(1);
    Ok(stream)
}

/// Like [`connect_tcp`], but also does the TLS handshake if the upstream uses TLS.
pub(crate) async fn connect_raw(to: Destination<'_>, failover: &Failover) -> Result<Io, Reason> {
    let wait = ConnectWait::begin(to, failover, |other| {
        Box::pin(open_raw(other)).map(|opened| opened.is_ok())
    });
    let opened = wait.finish(Step::FirstAnswer, Box::pin(open_raw(to))).await;
    or_report(to, &to.pool(), opened)
}

/// Opens a connection that does not carry HTTP, without a time limit.
async fn open_raw(to: Destination<'_>) -> Result<Io, ConnectError> {
    let stream = Socket::new(open_tcp(to).await?);
    let Some(tls) = &to.upstream.transport.tls else {
        return Ok(Io::Tcp(stream));
    };

    let name = match &tls.sni {
        Sni::Name(name) => Some(name.clone()),
        // There is no request whose host could be used.
        Sni::Target | Sni::Host => transport::server_name(&to.target.authority),
    };
    // This connection does not carry HTTP, so it offers no protocol.
    let mut config = (*tls.config).clone();
    config.alpn_protocols.clear();

    let connector = TlsConnector::from(Arc::new(config));
    let name = name.ok_or(ConnectError::NoServerName)?;
    let stream = connector
        .connect(name, ReadAhead::new(stream))
        .await
        .map_err(ConnectError::from_handshake)?;
    Ok(Io::Layered(Box::new(stream)))
}

/// True if the target's host neither accepts nor refuses a connection within `timeout.connect`.
pub(crate) async fn is_unreachable(to: Destination<'_>) -> bool {
    let timeout = to.upstream.spec.timeout.connect;
    let opening = Box::pin(open_tcp(to));
    match to.client.deadlines.within(timeout, opening).await {
        None => true,
        Some(Err(ConnectError::Refused(error))) => {
            matches!(
                error.kind(),
                io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable
            )
        }
        Some(_) => false,
    }
}

/// Returns the result of a step of a connection, or reports its failure. `None` is a timeout.
fn or_report<T>(
    to: Destination<'_>,
    pool: &Pool,
    result: Option<Result<T, ConnectError>>,
) -> Result<T, Reason> {
    let error = match result {
        Some(Ok(value)) => return Ok(value),
        Some(Err(error)) => error,
        None => ConnectError::Timeout,
    };
    report(to, pool, &error);
    Err(error.reason())
}

/// Shows operators that a target is silent while a request still waits for it. Most clients leave
/// before that wait ends. The target may only be busy, so it is not ejected.
pub(super) fn report_silence(to: Destination<'_>) {
    let state = &to.target.state;
    let failure = Arc::new(ConnectError::Timeout.to_failure());
    state.outcomes.connect_failure.store(Some(failure));
    if to.upstream.failures.has_failure(FailureKind::Connect) {
        let rule = &to.upstream.spec.health.passive;
        health::record_failure(state, rule, FailureKind::Connect.description(), || false);
    }
}

/// Counts and logs an error. If an operator must act, it is logged as a warning, but not more often
/// than [`Pool::warnings`] permits.
pub(crate) fn report(to: Destination<'_>, pool: &Pool, error: &ConnectError) {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    let check_port = target.other_port;
    let error = match (error, check_port) {
        (ConnectError::NoTls, Some(_)) => &ConnectError::CheckedPortHasNoTls,
        (ConnectError::ExpectsTls, Some(_)) => &ConnectError::CheckedPortExpectsTls,
        _ => error,
    };
    client.counts.count_connect_failure(error);
    let is_fault_of_target = !matches!(error, ConnectError::Exhausted(_));
    if is_fault_of_target {
        upstream.suspect_address(target);
        upstream.drop_if_held(target);
        let failure = Arc::new(error.to_failure());
        target.state.outcomes.connect_failure.store(Some(failure));
    }

    let upstream = &upstream.name;
    let target = &target.label;
    let needs_operator = !matches!(error, ConnectError::Refused(_) | ConnectError::Timeout);
    // A check on another port warns by itself, with its port, when the target becomes unhealthy.
    if needs_operator && check_port.is_none() && pool.warnings.admit() {
        tracing::warn!(%upstream, %target, %error, "can't connect to a target");
    } else {
        tracing::debug!(%upstream, %target, check_port, %error, "can't connect to a target");
    }
}

/// Does the handshakes of a new connection, without a time limit.
async fn handshake(
    to: Destination<'_>,
    mut stream: TcpStream,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    permit: Option<Rc<ConnectionPermit>>,
    offer: Offer,
) -> Result<TargetConnection, ConnectError> {
    let Destination {
        upstream, target, ..
    } = to;
    if upstream.lacks_tls_for(target) {
        return Err(ConnectError::HttpsPort);
    }

    let addresses = reservation
        .as_ref()
        .and_then(|reservation| reservation.client);
    if let Some(version) = upstream.transport.proxy_protocol
        && let Some((source, destination)) = addresses
    {
        let header = proxy_header::header(version, source, destination);
        stream
            .write_all(&header)
            .await
            .map_err(ConnectError::Refused)?;
    }

    let stream = Socket::new(stream);
    let only_http2 = to.protocols() == Protocols::Http2;
    let keep_alive = upstream.spec.timeout.keep_alive;
    let Some(tls) = to.tls() else {
        return if only_http2 {
            begin_http2(to, Io::Tcp(stream), pool, reservation, permit).await
        } else {
            let connection = Http1Connection::new(Io::Tcp(stream), reservation, permit, keep_alive);
            Ok(TargetConnection::Http1(connection))
        };
    };

    let name = match &tls.sni {
        Sni::Name(name) => Some(name.clone()),
        Sni::Target => transport::server_name(&target.authority),
        Sni::Host => reservation
            .as_ref()
            .and_then(|reserved| transport::server_name(reserved.host.as_deref()?)),
    };
    let name = name.ok_or(ConnectError::NoServerName)?;
    let config = match offer {
        Offer::Http1 => &tls.http1,
        Offer::All => &tls.config,
    };
    let connecting = TlsConnector::from(config.clone()).connect(name, ReadAhead::new(stream));
    let stream = connecting.await.map_err(ConnectError::from_handshake)?;

    let (_, session) = stream.get_ref();
    match session.alpn_protocol() {
        Some(transport::HTTP2) => {
            begin_http2(to, Io::Layered(Box::new(stream)), pool, reservation, permit).await
        }
        _ if only_http2 => Err(ConnectError::NoHttp2),
        _ => {
            let io = Io::Layered(Box::new(stream));
            let connection = Http1Connection::new(io, reservation, permit, keep_alive);
            Ok(TargetConnection::Http1(connection))
        }
    }
}

/// True if the operating system ran out of a resource, which is not the target's fault.
fn is_exhausted(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(
        errno,
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::ADDRNOTAVAIL)
    )
}

/// Creates a socket for this address. If file descriptors run out, idle upstream connections are
/// closed first.
async fn create_socket(client: &Client, address: SocketAddr) -> io::Result<TcpSocket> {
    loop {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        };
        match socket {
            Ok(socket) if client.admit_socket(&socket) => return Ok(socket),
            Ok(_) => return Err(Errno::MFILE.into()),
            Err(error) if is_exhausted(&error) && client.free_descriptor() => {
                // An HTTP/2 connection is closed by its own task.
                tokio::task::yield_now().await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Opens a TCP connection to the target, directly or through the node's HTTP proxy.
async fn open_tcp(to: Destination<'_>) -> Result<TcpStream, ConnectError> {
    let opening = async {
        let stream = match &to.target.tunnel {
            None => {
                let mut address = to.target.address;
                if let Some(port) = to.target.other_port {
                    address.set_port(port);
                }
                let socket = create_socket(to.client, address).await?;
                socket.connect(address).await?
            }
            Some(connector) => Box::pin(connector.connect(&to.target.authority, true)).await?,
        };
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        Ok(stream)
    };
    opening.await.map_err(|error: io::Error| {
        if is_exhausted(&error) {
            ConnectError::Exhausted(error)
        } else {
            ConnectError::Refused(error)
        }
    })
}

/// Does the HTTP/2 handshake, and spawns the task that drives the connection.
async fn begin_http2(
    Destination {
        client, upstream, ..
    }: Destination<'_>,
    io: Io,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    permit: Option<Rc<ConnectionPermit>>,
) -> Result<TargetConnection, ConnectError> {
    let spec = &upstream.transport.http2;
    let settings = PeerSettings::unknown(pool.http2.streams_max.clone(), spec.streams_max as usize);
    let transport = Transport::for_target(io);
    // The handshake only writes into the transport's buffer, so the preface leaves with the first
    // request.
    let handshake = http2::builder(&client.limits, spec).handshake(transport.clone());
    let (sender, mut driver) = handshake.await.map_err(ConnectError::Http)?;

    let keep_alive = upstream.spec.timeout.keep_alive;
    let window = StreamWindow::new(spec);
    let connection = Http2Connection::new(
        sender,
        transport.inboxes(),
        window.clone(),
        settings.clone(),
        reservation,
        keep_alive,
    );

    let open_streams = connection.streams();
    let ping_timeout = spec.ping_timeout;
    let pings = if spec.ping_interval.is_zero() {
        None
    } else {
        driver
            .ping_pong()
            .map(|ping_pong| (ping_pong, spec.ping_interval))
    };

    let task_settings = settings.clone();
    let running = async move {
        // The permit is released when this task ends.
        let _permit = permit;
        let serving = poll_fn(|cx| {
            let polled =
                transport.poll_turn(cx, |cx| window.poll_connection(&mut driver, &transport, cx));
            task_settings.update(driver.max_concurrent_send_streams());
            polled
        });
        let is_busy = || open_streams.get() > 0;
        let ended = tokio::select! {
            biased;
            ended = serving => ended,
            () = transport.watch_with_pings(pings, ping_timeout, is_busy) => return,
        };

        tracing::trace!(?ended, "an HTTP/2 connection to a target has ended");
        drop(driver);
        task_settings.end();
        // If the target stops reading, the socket is closed without the last frames.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, poll_fn(|cx| transport.poll_close(cx))).await;
    };

    // Requests that wait for the settings must also wake up after a panic or a failed ping.
    let task = panics::contain(Operation::Connection, running).map(move |()| settings.end());
    tokio::task::spawn_local(task);
    Ok(TargetConnection::Http2(
        connection.reserve_stream(Sharing::default()),
    ))
}
