//! Opens TCP connections to an upstream for TCP routes. Targets are chosen and retried like those
//! of requests.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use gateway_core::{
    client::connection::Connection,
    message::{h1::io::Io, reason::Reason},
};
use http::HeaderMap;
use model::Name;
use tokio::net::TcpStream;

use crate::{
    attempt::outcome::{count_connect_timeout, count_failure},
    balance::{Choice, Load},
    client::{Client, Destination, connect, failover::Failover, obtain},
    compiled::{CompiledUpstream, affinity::Affinity},
    connection::{breaker::ConnectionPermit, proxy_header},
    endpoint::health,
    retry::{self, FailureKind},
};

/// The upstream, the target and the attempts of a connection, for the access log.
#[derive(Debug, Default)]
pub struct ConnectionRecord {
    /// The upstream that the route chose.
    pub upstream: Option<Name>,
    /// The last target that was tried.
    pub target: Option<Box<str>>,
    /// The number of attempts to connect.
    pub attempts: u32,
    /// How long the last attempt took.
    pub took: Option<Duration>,
}

/// An open connection to a target.
pub struct TargetStream {
    /// The socket, on which nothing was sent yet.
    pub stream: TcpStream,
    /// The header of the PROXY protocol, to be sent first. Empty if the upstream does not use it.
    pub proxy_header: Vec<u8>,
    /// Counts the connection at its target.
    pub load: Load,
    /// The permit, if the upstream limits its connections.
    pub permit: Option<Rc<ConnectionPermit>>,
}

/// Opens a connection to a target of this upstream, for this client connection.
///
/// # Errors
/// The upstream has no target or has reached its limits, or the last attempt has failed.
pub async fn open(
    client: &Rc<Client>,
    upstream: Arc<CompiledUpstream>,
    connection: &Connection,
    socket: &TcpStream,
    record: &mut ConnectionRecord,
) -> Result<TargetStream, Reason> {
    let stats = client.stats(&upstream);
    stats.requests.add(1);
    record.upstream = Some(upstream.name.clone());

    // A TCP connection can only be hashed by the client's address.
    let address = || connection.peer.ip();
    let affinity = upstream
        .affinity
        .as_ref()
        .map(|rules| rules.read(&HeaderMap::new(), None, address));
    let mut choice = Choice::with_affinity(&upstream, affinity.unwrap_or_default());
    let failover = Failover::new(choice.affinity());

    let mut retries = 0;
    loop {
        let has_retries_left = retries < upstream.spec.retry.attempts;
        let can_move = has_retries_left && upstream.retry.allows_failure(FailureKind::Connect);
        let found = failover.begin_attempt(can_move);
        let target = choice.take_or_pick(found).ok_or(Reason::NoTarget)?.endpoint;
        stats.attempts.add(1);
        record.attempts += 1;
        record.target = Some(target.label.clone());

        let began = Instant::now();
        let to = Destination {
            client,
            upstream: &upstream,
            target,
        };
        let connected = attempt(to, &failover).await;
        record.took = Some(began.elapsed());

        let reason = match connected {
            Ok(mut stream) => {
                health::record_success(&target.state, &upstream.spec.health.passive);
                stream.proxy_header = encode_proxy_header(&upstream, connection, socket);
                return Ok(stream);
            }
            Err(Reason::Overflow) => {
                stats.overflows.add(1);
                return Err(Reason::Overflow);
            }
            Err(reason) => reason,
        };

        let kind = FailureKind::from_reason(reason);
        if reason == Reason::ConnectTimeout {
            count_connect_timeout(to, began.elapsed());
        } else {
            count_failure(to, kind);
        }
        if !has_retries_left || !upstream.retry.allows_failure(kind) || failover.has_expired() {
            return Err(reason);
        }
        client.counts.retries.add(1);
        stats.count_retry(kind);

        // Another target can be tried at once. The same target needs a backoff.
        if !choice.has_untried() {
            tokio::time::sleep(retry::backoff(&upstream.spec.retry.backoff, retries)).await;
        }
        retries += 1;
    }
}

/// Opens a connection to a target of this upstream for data of the gateway itself, over TLS if the
/// upstream uses it. Tries each target once.
///
/// # Errors
/// The upstream has no target, or no target accepts the connection. The last failure is returned.
pub async fn open_for_gateway(
    client: &Rc<Client>,
    upstream: &CompiledUpstream,
) -> Result<Io, Reason> {
    let mut choice = Choice::with_affinity(upstream, Affinity::default());
    let failover = Failover::default();
    loop {
        let found = failover.begin_attempt(true);
        let target = choice.take_or_pick(found).ok_or(Reason::NoTarget)?.endpoint;
        let to = Destination {
            client,
            upstream,
            target,
        };
        match connect::connect_raw(to, &failover).await {
            Err(_) if choice.has_untried() && !failover.has_expired() => {}
            connected => return connected,
        }
    }
}

/// Connects to one target. The caller adds the PROXY header.
async fn attempt(to: Destination<'_>, failover: &Failover) -> Result<TargetStream, Reason> {
    let pool = to.pool();
    let mut load = Load::begin(&to.upstream.spec.balance, to.target);
    let permit = obtain::permit(to, &pool, None).await?;
    match connect::connect_tcp(to, failover, &pool).await {
        Ok(stream) => {
            load.record_response();
            Ok(TargetStream {
                stream,
                proxy_header: Vec::new(),
                load,
                permit,
            })
        }
        Err(reason) => {
            let kind = FailureKind::from_reason(reason);
            if kind.is_target_fault() {
                load.record_failure();
            }
            Err(reason)
        }
    }
}

/// Returns the header of the PROXY protocol, if the upstream uses it.
fn encode_proxy_header(
    upstream: &CompiledUpstream,
    connection: &Connection,
    socket: &TcpStream,
) -> Vec<u8> {
    let local = connection.local.or_else(|| socket.local_addr().ok());
    match (upstream.transport.proxy_protocol, local) {
        (Some(version), Some(local)) => proxy_header::header(version, connection.peer, local),
        _ => Vec::new(),
    }
}
