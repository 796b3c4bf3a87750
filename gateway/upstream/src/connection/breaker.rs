//! Circuit breaking: limits the connections to an upstream, and the requests that wait for one.

use std::{
    cell::Cell,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use gateway_core::{message::reason::Reason, support::timer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    http1::Http1Connection,
    pool::{Pool, Reservation, TargetConnection},
};
use crate::{
    attempt::Destination,
    client::{
        Client,
        connect::{Offer, connect},
    },
    compiled::CompiledUpstream,
};

/// The connections to an upstream that limits them.
#[derive(Debug)]
pub(crate) struct Connections {
    limit: u32,
    free: Arc<Semaphore>,
    /// Permits for protecting idle, authenticated connections from waiting requests. At most half
    /// of all connections are protected, so that other clients still get one.
    unprotected: Arc<Semaphore>,
    /// The number of requests on all workers that wait for a connection.
    waiting: AtomicU32,
}

/// The permit for one connection to an upstream. Dropping it releases it.
#[derive(Debug)]
pub struct ConnectionPermit {
    connections: Arc<Connections>,
    _permit: OwnedSemaphorePermit,
}

impl Connections {
    /// Returns the connections for this limit, or `None` if it is 0. An unchanged limit keeps the
    /// existing connections.
    pub(crate) fn new(limit: u32, old: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        if limit == 0 {
            return None;
        }
        if let Some(old) = old.filter(|old| old.limit == limit) {
            return Some(old.clone());
        }
        let places =
            |count: u32| Arc::new(Semaphore::new(usize::try_from(count).unwrap_or(Semaphore::MAX_PERMITS)));
        let (free, unprotected) = (places(limit), places(limit / 2));
        Some(Arc::new(Self { limit, free, unprotected, waiting: AtomicU32::new(0) }))
    }

    /// True if requests wait for a connection.
    pub(crate) fn has_waiting_requests(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    fn permit(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Rc<ConnectionPermit> {
        Rc::new(ConnectionPermit { connections: self.clone(), _permit: permit })
    }
}

impl ConnectionPermit {
    /// True if more requests wait for a connection than the `waiting_here`, which can use this one.
    pub(crate) fn is_needed_elsewhere(&self, waiting_here: u32) -> bool {
        self.connections.waiting.load(Relaxed) > waiting_here
    }

    /// Protects the login on an idle connection until the permit is dropped. `None` if half of the
    /// connections are protected already.
    pub(crate) fn protect_login(&self) -> Option<OwnedSemaphorePermit> {
        self.connections.unprotected.clone().try_acquire_owned().ok()
    }
}

/// Counts a request that waits for a connection.
struct Waiting<'a> {
    connections: &'a Connections,
    /// The number of waiting requests of this worker that could use an idle connection to the
    /// target.
    here: Option<&'a Cell<u32>>,
}

impl<'a> Waiting<'a> {
    /// Returns `None` if `limits.pending` is reached.
    fn begin(connections: &'a Connections, here: Option<&'a Cell<u32>>, pending_max: u32) -> Option<Self> {
        let more = |waiting| (waiting < pending_max).then_some(waiting + 1);
        connections.waiting.fetch_update(Relaxed, Relaxed, more).ok()?;
        here.into_iter().for_each(|here| here.set(here.get() + 1));
        Some(Self { connections, here })
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.connections.waiting.fetch_sub(1, Relaxed);
        self.here.into_iter().for_each(|here| here.set(here.get() - 1));
    }
}

/// Returns an HTTP/1.1 connection to this target for requests with this reservation, and `true` if
/// it was idle before. If the upstream's limit is reached, waits until `end_ms` for a permit or an
/// idle connection. With `fresh`, it never uses an idle connection.
pub(crate) async fn obtain(
    to: Destination<'_>,
    pool: &Pool,
    reservation: Option<Box<Reservation>>,
    fresh: bool,
    end_ms: Option<u64>,
) -> Result<(TargetConnection, bool), Reason> {
    let Destination { client, upstream, .. } = to;
    let permit = match &upstream.connections {
        None => None,
        Some(connections) => {
            let idle = if fresh { None } else { Some(reservation.as_deref()) };
            match Box::pin(connections.acquire(client, upstream, pool, idle, end_ms)).await? {
                Acquired::Idle(link) => return Ok((TargetConnection::Http1(link), true)),
                Acquired::Permit(permit) => Some(permit),
            }
        }
    };
    let wire = connect(to, pool, reservation, permit, Offer::Http1).await?;
    Ok((wire, false))
}

/// Returns a permit for a new connection, if the upstream limits them. Waits for it until `end_ms`.
pub(crate) async fn acquire_permit(
    client: &Rc<Client>,
    upstream: &CompiledUpstream,
    pool: &Pool,
    end_ms: Option<u64>,
) -> Result<Option<Rc<ConnectionPermit>>, Reason> {
    let Some(connections) = &upstream.connections else { return Ok(None) };
    match connections.acquire(client, upstream, pool, None, end_ms).await? {
        Acquired::Permit(permit) => Ok(Some(permit)),
        Acquired::Idle(_) => Err(Reason::Overflow),
    }
}

/// Closes an idle connection of this worker to the upstream: preferably one without a reservation,
/// else the reserved connection that has been idle for longest.
fn make_room(client: &Client, upstream: &CompiledUpstream) {
    let all = upstream.endpoints.all().iter();
    let pools = || all.clone().map(|one| client.pools.get(one.state.id, upstream.transport.id));
    let unreserved = pools().find_map(|pool| pool.take(None));
    if unreserved.is_none() && pools().find_map(|pool| pool.take_oldest_reserved()).is_none() {
        let _ = pools().any(|pool| pool.http2.close_idle(|reservation| reservation.is_some()));
    }
}

enum Acquired {
    Idle(Http1Connection),
    Permit(Rc<ConnectionPermit>),
}

impl Connections {
    /// Waits for a permit or, if `idle` is set, for an idle connection with this reservation.
    /// Running out of time is [`Reason::Overflow`], because no target is responsible for it.
    async fn acquire(
        self: &Arc<Self>,
        client: &Rc<Client>,
        upstream: &CompiledUpstream,
        pool: &Pool,
        idle: Option<Option<&Reservation>>,
        end_ms: Option<u64>,
    ) -> Result<Acquired, Reason> {
        if let Ok(permit) = self.free.clone().try_acquire_owned() {
            return Ok(Acquired::Permit(self.permit(permit)));
        }
        let pending_max = upstream.spec.limits.pending;
        let _waiting =
            Waiting::begin(self, idle.map(|_| &pool.waiting), pending_max).ok_or(Reason::Overflow)?;
        make_room(client, upstream);
        let waiting = self.wait(client, upstream, pool, idle);
        let limit_ms = timer::now_ms().saturating_add(timer::millis(upstream.spec.timeout.connect));
        let until_ms = end_ms.map_or(limit_ms, |end_ms| end_ms.min(limit_ms));
        let acquired = client.deadlines.until(Some(until_ms), pin!(waiting)).await;
        acquired.flatten().ok_or(Reason::Overflow)
    }

    async fn wait(
        self: &Arc<Self>,
        client: &Client,
        upstream: &CompiledUpstream,
        pool: &Pool,
        idle: Option<Option<&Reservation>>,
    ) -> Option<Acquired> {
        let mut place = pin!(self.free.clone().acquire_owned());
        loop {
            tokio::select! {
                biased;
                permit = place.as_mut() => return Some(Acquired::Permit(self.permit(permit.ok()?))),
                () = pool.returned.notified(), if idle.is_some() => {
                    if let Some(link) = pool.take(idle.flatten()) {
                        return Some(Acquired::Idle(link));
                    }
                    // The connection has another reservation. Close it to free its permit.
                    make_room(client, upstream);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::Name;

    use super::*;
    use crate::{compiled::CompileContext, names::Names};

    fn upstream(text: &str, old: Option<&CompiledUpstream>) -> CompiledUpstream {
        let spec = Arc::new(serde_json::from_str(text).unwrap());
        let context = CompileContext::new(Names::new().0, None);
        CompiledUpstream::compile(&Name::new("u").unwrap(), &spec, old, &context, |_| None).unwrap()
    }

    #[test]
    fn changes_of_other_settings_keep_the_connection_permits() {
        let text = r#"{"targets":[{"address":"a:1"}],"limits":{"connections":1}}"#;
        let old = upstream(text, None);
        let connections = old.connections.clone().unwrap();
        let permit = connections.free.clone().try_acquire_owned().unwrap();
        let permit = connections.permit(permit);
        let same = upstream(&text.replace("a:1", "b:1"), Some(&old)).connections.unwrap();
        assert!(same.free.clone().try_acquire_owned().is_err());
        let more = upstream(&text.replace("\"connections\":1", "\"connections\":2"), Some(&old));
        assert!(more.connections.unwrap().free.clone().try_acquire_owned().is_ok());
        assert!(!permit.is_needed_elsewhere(0));
        let here = Cell::new(0);
        let waiting = Waiting::begin(&connections, Some(&here), 1).unwrap();
        assert!(
            permit.is_needed_elsewhere(0)
                && !permit.is_needed_elsewhere(1)
                && here.get() == 1
                && connections.has_waiting_requests()
        );
        assert!(Waiting::begin(&connections, Some(&here), 1).is_none());
        drop(waiting);
        assert!(!permit.is_needed_elsewhere(0) && !connections.has_waiting_requests());
        let connections =
            upstream(&text.replace("\"connections\":1", "\"connections\":4"), None).connections.unwrap();
        let permit_of_four = connections.permit(connections.free.clone().try_acquire_owned().unwrap());
        let protected = [(); 3].map(|()| permit_of_four.protect_login());
        assert_eq!(protected.map(|permit| permit.is_some()), [true, true, false], "half of the places");
        drop(permit);
        assert!(same.free.clone().try_acquire_owned().is_ok());
    }
}
