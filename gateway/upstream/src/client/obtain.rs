//! Obtains a connection for an attempt: from the pool, or a new one within the upstream's limits.

use std::{pin::pin, rc::Rc, sync::Arc};

use gateway_core::{
    message::reason::Reason,
    support::timer::{self, CoarseInstant},
};

use super::{
    Destination,
    connect::{Offer, connect},
    failover::Failover,
};
use crate::connection::{
    breaker::{ConnectionPermit, Connections, WaitingGuard},
    http1::Http1Connection,
    http2_pool::{CONNECTIONS_MAX, Sharing, StreamSlot},
    pool::{Pool, Reservation, TargetConnection},
};

/// A connection for an attempt.
pub(crate) struct Obtained {
    pub(crate) connection: TargetConnection,
    /// True if the connection comes from the pool, so that the target may have just closed it.
    pub(crate) reused: bool,
}

impl Obtained {
    /// An idle connection from the pool.
    pub(crate) fn idle(connection: Http1Connection) -> Self {
        Self {
            connection: TargetConnection::Http1(connection),
            reused: true,
        }
    }

    /// A stream on an open connection. With `fresh`, a failure on it gets no free retry.
    fn stream(slot: StreamSlot, fresh: bool) -> Self {
        Self {
            connection: TargetConnection::Http2(slot),
            reused: !fresh,
        }
    }

    /// A connection that was opened for this attempt.
    fn opened(connection: TargetConnection) -> Self {
        Self {
            connection,
            reused: false,
        }
    }
}

/// Returns an HTTP/1.1 connection to this target for requests with this reservation. If the
/// upstream's limit is reached, waits until `ends_at` for a permit or an idle connection. With
/// `fresh`, it never uses an idle connection.
pub(crate) async fn http1(
    to: Destination<'_>,
    failover: &Failover,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    fresh: bool,
    ends_at: Option<CoarseInstant>,
) -> Result<Obtained, Reason> {
    let permit = match &to.upstream.connections {
        None => None,
        Some(connections) => {
            let reuse = if fresh {
                Reuse::Never
            } else {
                Reuse::Idle(reservation.as_deref())
            };
            match Box::pin(acquire(to, connections, pool, reuse, ends_at)).await? {
                Acquired::Idle(idle) => return Ok(Obtained::idle(idle)),
                Acquired::Permit(permit) => Some(permit),
            }
        }
    };
    let connection = connect(to, failover, pool, reservation, permit, Offer::Http1).await?;
    Ok(Obtained::opened(connection))
}

/// Returns a connection to a target that may use HTTP/2: a free one, or else a new one. Unless
/// [`may_spread`] allows that, the request shares one. With `fresh`, it uses no idle
/// HTTP/1.1 connection. If the upstream limits connections, waits for a permit until `ends_at`.
pub(crate) async fn http2(
    to: Destination<'_>,
    failover: &Failover,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    sharing: Sharing,
    fresh: bool,
    ends_at: Option<CoarseInstant>,
) -> Result<Obtained, Reason> {
    let connections = &pool.http2;
    let reserved = reservation.as_deref();
    let streams_max = to.upstream.transport.http2.streams_max as usize;
    let gives_up_at = timer::after(to.upstream.spec.timeout.connect_max());
    loop {
        if let Some(slot) = connections.take_free(reserved, sharing) {
            return Ok(Obtained::stream(slot, fresh));
        }
        let must_share = sharing != Sharing::Never && !may_spread(to, connections.count_usable());
        if must_share && let Some(slot) = connections.take_least_busy(reserved, sharing) {
            return Ok(Obtained::stream(slot, fresh));
        }
        if !fresh && let Some(idle) = pool.take(reserved) {
            return Ok(Obtained::idle(idle));
        }
        // HTTP/1.1 connections can't be shared, so there is no use in waiting for another
        // request's.
        if connections.speaks_http1.get() {
            let connection = open(to, failover, pool, reservation, sharing, ends_at).await?;
            return Ok(Obtained::opened(connection));
        }

        let pending = match sharing {
            _ if must_share => connections.find_pending(reserved, None, streams_max),
            Sharing::Grpc => connections.find_pending(reserved, Some(sharing), streams_max),
            Sharing::AtLimit | Sharing::Never => None,
        };
        let Some(opening) = pending else {
            break;
        };
        match opening.wait().await {
            // The request that opened the connection may only have left for another target.
            Err(Reason::ConnectTimeout) if failover.stays() && timer::now() < gives_up_at => {}
            waited => waited?,
        }
    }

    let guard = connections.begin_opening(reserved, sharing);
    let opened = open(to, failover, pool, reservation.clone(), sharing, ends_at).await;
    // If only this request has timed out, don't fail the other waiting requests.
    let is_late = ends_at.is_some_and(|ends_at| timer::now() >= ends_at);
    let shared_failure = match &opened {
        Err(reason) if !is_late => Some(*reason),
        _ => None,
    };
    guard.end(shared_failure);

    // A node without file descriptors can still share a connection.
    if matches!(opened, Err(Reason::OutOfSockets))
        && connections.count_usable() > 0
        && let Some(slot) = connections.take_least_busy(reserved, sharing)
    {
        return Ok(Obtained::stream(slot, fresh));
    }
    opened.map(Obtained::opened)
}

/// True if a worker with this many HTTP/2 connections to the target may open another one, although
/// it could share one. They keep their permits while they are idle. So all workers together use only
/// half of `limits.connections` for that, and each worker still gets a connection to each target.
fn may_spread(to: Destination<'_>, open_count: usize) -> bool {
    if open_count >= CONNECTIONS_MAX {
        return false;
    }
    let Some(limited) = &to.upstream.connections else {
        return true;
    };
    let limit = to.upstream.spec.limits.connections as usize;
    let pools = to.client.worker_count * to.upstream.endpoints.all().len();
    open_count < limit / 2 / pools.max(1) && limited.has_free_permit()
}

/// Opens a connection. An HTTP/2 connection can also be used by other requests.
async fn open(
    to: Destination<'_>,
    failover: &Failover,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    sharing: Sharing,
    ends_at: Option<CoarseInstant>,
) -> Result<TargetConnection, Reason> {
    let permit = permit(to, pool, ends_at).await?;
    let connection = connect(to, failover, pool, reservation, permit, Offer::All).await?;
    pool.http2.add(&connection, sharing);
    Ok(connection)
}

/// Returns a permit for a new connection, if the upstream limits them. Waits until `ends_at`.
pub(crate) async fn permit(
    to: Destination<'_>,
    pool: &Pool,
    ends_at: Option<CoarseInstant>,
) -> Result<Option<Rc<ConnectionPermit>>, Reason> {
    let Some(connections) = &to.upstream.connections else {
        return Ok(None);
    };
    match acquire(to, connections, pool, Reuse::Never, ends_at).await? {
        Acquired::Permit(permit) => Ok(Some(permit)),
        // This can't happen with `Reuse::Never`.
        Acquired::Idle(_) => Err(Reason::Overflow),
    }
}

/// Whether a request that waits for a permit may take an idle connection instead.
#[derive(Clone, Copy)]
enum Reuse<'r> {
    Never,
    /// It may take a connection with this reservation.
    Idle(Option<&'r Reservation>),
}

impl Reuse<'_> {
    fn is_allowed(self) -> bool {
        matches!(self, Self::Idle(_))
    }
}

/// The result of waiting at the upstream's limit of connections.
enum Acquired {
    Idle(Http1Connection),
    Permit(Rc<ConnectionPermit>),
}

/// Waits for a permit or, if `reuse` allows it, for an idle connection. Running
/// out of time is [`Reason::Overflow`], because no target is responsible for it.
async fn acquire(
    to: Destination<'_>,
    connections: &Arc<Connections>,
    pool: &Pool,
    reuse: Reuse<'_>,
    ends_at: Option<CoarseInstant>,
) -> Result<Acquired, Reason> {
    if let Some(permit) = connections.try_acquire() {
        return Ok(Acquired::Permit(permit));
    }

    let spec = &to.upstream.spec;
    let pool_waiters = reuse.is_allowed().then_some(&pool.waiting);
    let _waiting = WaitingGuard::begin(connections, pool_waiters, spec.limits.pending)
        .ok_or(Reason::Overflow)?;
    close_idle_connection(to);

    let waiting = async {
        let mut acquiring = pin!(connections.acquire());
        loop {
            tokio::select! {
                biased;
                permit = acquiring.as_mut() => return permit.map(Acquired::Permit),
                () = pool.returned.notified(), if reuse.is_allowed() => {
                    if let Reuse::Idle(reservation) = reuse
                        && let Some(connection) = pool.take(reservation)
                    {
                        return Some(Acquired::Idle(connection));
                    }
                    // The connection has a different reservation. Close it to free its permit.
                    close_idle_connection(to);
                }
            }
        }
    };

    let connect_ends_at = timer::after(spec.timeout.connect_max());
    let until = ends_at.map_or(connect_ends_at, |ends_at| ends_at.min(connect_ends_at));
    let acquired = to.client.deadlines.until(Some(until), pin!(waiting)).await;
    acquired.flatten().ok_or(Reason::Overflow)
}

/// Closes an idle connection of this worker to any target of the upstream: preferably one without a
/// reservation, else the reserved connection that has been idle for longest.
fn close_idle_connection(to: Destination<'_>) {
    let pools = || {
        to.upstream
            .endpoints
            .all()
            .iter()
            .map(move |target| Destination { target, ..to }.pool())
    };

    let idle = pools()
        .find_map(|pool| pool.take(None))
        .or_else(|| pools().find_map(|pool| pool.take_oldest_reserved()));
    if let Some(connection) = idle {
        drop(connection);
        return;
    }

    for pool in pools() {
        let is_closed = pool.http2.close_idle(|reservation| reservation.is_some());
        if is_closed {
            return;
        }
    }
}
