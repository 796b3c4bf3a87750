//! Obtains a connection for an attempt: from the pool, or a new one within the upstream's limits.

use std::{pin::pin, rc::Rc, sync::Arc};

use gateway_core::{
    message::reason::Reason,
    support::timer::{self, CoarseInstant},
};

use super::{
    Destination,
    connect::{Offer, connect},
};
use crate::connection::{
    breaker::{ConnectionPermit, Connections, WaitingGuard},
    http1::Http1Connection,
    pool::{Pool, Reservation, TargetConnection},
};

/// Returns an HTTP/1.1 connection to this target for requests with this reservation, and `true` if
/// it was idle before. If the upstream's limit is reached, waits until `ends_at` for a permit or an
/// idle connection. With `fresh`, it never uses an idle connection.
pub(crate) async fn http1(
    to: Destination<'_>,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    fresh: bool,
    ends_at: Option<CoarseInstant>,
) -> Result<(TargetConnection, bool), Reason> {
    let permit = match &to.upstream.connections {
        None => None,
        Some(connections) => {
            let idle = if fresh {
                None
            } else {
                Some(reservation.as_deref())
            };
            match Box::pin(acquire(to, connections, pool, idle, ends_at)).await? {
                Acquired::Idle(idle) => return Ok((TargetConnection::Http1(idle), true)),
                Acquired::Permit(permit) => Some(permit),
            }
        }
    };
    Ok((
        connect(to, pool, reservation, permit, Offer::Http1).await?,
        false,
    ))
}

/// Returns a connection to a target that may use HTTP/2, and `true` if it was open before. In this
/// order: a stream on an open connection, an idle HTTP/1.1 connection unless `fresh`, a connection
/// that is being opened, or a new one. If the upstream limits connections, waits for a permit until
/// `ends_at`.
pub(crate) async fn http2(
    to: Destination<'_>,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    fresh: bool,
    ends_at: Option<CoarseInstant>,
) -> Result<(TargetConnection, bool), Reason> {
    let connections = &pool.http2;
    let limit = to.upstream.transport.http2.streams_max as usize;
    loop {
        let has_permit = to
            .upstream
            .connections
            .as_ref()
            .is_none_or(|limited| limited.has_spare_permits());
        if let Some(slot) = connections.take(reservation.as_deref(), has_permit) {
            return Ok((TargetConnection::Http2(slot), !fresh));
        }
        if !fresh && let Some(idle) = pool.take(reservation.as_deref()) {
            return Ok((TargetConnection::Http1(idle), true));
        }
        if connections.speaks_http1.get() {
            let connection = open(to, pool, reservation, ends_at).await?;
            return Ok((connection, false));
        }

        let Some(opening) = connections.opening(reservation.as_deref(), limit) else {
            let guard = connections.open(reservation.as_deref());
            let opened = open(to, pool, reservation, ends_at).await;
            // If only this request has timed out, don't fail the other waiting requests.
            let is_late = ends_at.is_some_and(|ends_at| timer::now() >= ends_at);
            guard.end(opened.as_ref().err().copied().filter(|_| !is_late));
            return opened.map(|connection| (connection, false));
        };
        opening.wait().await?;
    }
}

/// Opens a connection. An HTTP/2 connection can also be used by other requests.
async fn open(
    to: Destination<'_>,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    ends_at: Option<CoarseInstant>,
) -> Result<TargetConnection, Reason> {
    let permit = permit(to, pool, ends_at).await?;
    let connection = connect(to, pool, reservation, permit, Offer::All).await?;
    pool.http2.add(&connection);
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
    match acquire(to, connections, pool, None, ends_at).await? {
        Acquired::Permit(permit) => Ok(Some(permit)),
        Acquired::Idle(_) => Err(Reason::Overflow),
    }
}

enum Acquired {
    Idle(Http1Connection),
    Permit(Rc<ConnectionPermit>),
}

/// Waits for a permit or, if `idle` is set, for an idle connection with this reservation. Running
/// out of time is [`Reason::Overflow`], because no target is responsible for it.
async fn acquire(
    to: Destination<'_>,
    connections: &Arc<Connections>,
    pool: &Pool,
    idle: Option<Option<&Reservation>>,
    ends_at: Option<CoarseInstant>,
) -> Result<Acquired, Reason> {
    if let Some(permit) = connections.try_acquire() {
        return Ok(Acquired::Permit(permit));
    }
    let spec = &to.upstream.spec;
    let here = idle.map(|_| &pool.waiting);
    let _waiting =
        WaitingGuard::begin(connections, here, spec.limits.pending).ok_or(Reason::Overflow)?;
    make_room(to);

    let waiting = async {
        let mut acquiring = pin!(connections.acquire());
        loop {
            tokio::select! {
                biased;
                permit = acquiring.as_mut() => return permit.map(Acquired::Permit),
                () = pool.returned.notified(), if idle.is_some() => {
                    if let Some(connection) = pool.take(idle.flatten()) {
                        return Some(Acquired::Idle(connection));
                    }
                    // The connection has a different reservation. Close it to free its permit.
                    make_room(to);
                }
            }
        }
    };
    let connect_ends_at = timer::after(spec.timeout.connect);
    let until = ends_at.map_or(connect_ends_at, |ends_at| ends_at.min(connect_ends_at));
    let acquired = to.client.deadlines.until(Some(until), pin!(waiting)).await;
    acquired.flatten().ok_or(Reason::Overflow)
}

/// Closes an idle connection of this worker to any target of the upstream: preferably one without a
/// reservation, else the reserved connection that has been idle for longest.
fn make_room(to: Destination<'_>) {
    let pools = || {
        to.upstream
            .endpoints
            .all()
            .iter()
            .map(move |target| Destination { target, ..to }.pool())
    };
    let unreserved = pools().find_map(|pool| pool.take(None));
    if unreserved.is_none()
        && pools()
            .find_map(|pool| pool.take_oldest_reserved())
            .is_none()
    {
        let _ = pools().any(|pool| pool.http2.close_idle(|reservation| reservation.is_some()));
    }
}
