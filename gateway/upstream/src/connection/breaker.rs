//! Circuit breaking: limits the connections to an upstream, and the requests that wait for one.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The connections to an upstream that limits them.
#[derive(Debug)]
pub(crate) struct Connections {
    limit: u32,
    free: Arc<Semaphore>,
    /// Permits for protecting idle, authenticated connections from waiting requests. At most half
    /// of all connections are protected, so that other clients still get one.
    login_protections: Arc<Semaphore>,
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

        let semaphore = |permits: u32| {
            let permits = usize::try_from(permits).unwrap_or(Semaphore::MAX_PERMITS);
            Arc::new(Semaphore::new(permits))
        };
        Some(Arc::new(Self {
            limit,
            free: semaphore(limit),
            login_protections: semaphore(limit / 2),
            waiting: AtomicU32::new(0),
        }))
    }

    /// True if requests wait for a connection.
    pub(crate) fn has_waiting_requests(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    pub(crate) fn has_free_permit(&self) -> bool {
        self.free.available_permits() > 0
    }

    /// Returns a permit for a new connection, if one is free.
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<Rc<ConnectionPermit>> {
        let permit = self.free.clone().try_acquire_owned().ok()?;
        Some(self.permit(permit))
    }

    /// Waits for a permit for a new connection.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Option<Rc<ConnectionPermit>> {
        let permit = self.free.clone().acquire_owned().await.ok()?;
        Some(self.permit(permit))
    }

    fn permit(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Rc<ConnectionPermit> {
        Rc::new(ConnectionPermit {
            connections: self.clone(),
            _permit: permit,
        })
    }
}

impl ConnectionPermit {
    /// True if requests that can't use this connection are waiting for one. `waiting_here` is the
    /// number of waiting requests that can use it.
    pub(crate) fn is_needed_elsewhere(&self, waiting_here: u32) -> bool {
        self.connections.waiting.load(Relaxed) > waiting_here
    }

    /// Protects an idle, authenticated connection from eviction until the permit is dropped.
    /// Returns `None` if half of the connections are already protected.
    pub(crate) fn protect_login(&self) -> Option<OwnedSemaphorePermit> {
        self.connections
            .login_protections
            .clone()
            .try_acquire_owned()
            .ok()
    }
}

/// Counts a request that waits for a connection.
pub(crate) struct WaitingGuard<'a> {
    connections: &'a Connections,
    /// The number of waiting requests of this worker that could use an idle connection to the
    /// target.
    pool_waiters: Option<&'a Cell<u32>>,
}

impl<'a> WaitingGuard<'a> {
    /// Returns `None` if `limits.pending` is reached.
    pub(crate) fn begin(
        connections: &'a Connections,
        pool_waiters: Option<&'a Cell<u32>>,
        pending_max: u32,
    ) -> Option<Self> {
        let increment = |waiting| (waiting < pending_max).then_some(waiting + 1);
        connections
            .waiting
            .try_update(Relaxed, Relaxed, increment)
            .ok()?;
        if let Some(waiters) = pool_waiters {
            waiters.update(|count| count + 1);
        }
        Some(Self {
            connections,
            pool_waiters,
        })
    }
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.connections.waiting.fetch_sub(1, Relaxed);
        if let Some(waiters) = self.pool_waiters {
            waiters.update(|count| count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::Name;

    use super::*;
    use crate::{
        compiled::{CompileContext, CompiledUpstream},
        sources::Sources,
    };

    fn upstream(text: &str, old: Option<&CompiledUpstream>) -> CompiledUpstream {
        let spec = Arc::new(serde_json::from_str(text).unwrap());
        let context = CompileContext::new(Sources::new().0, None);
        CompiledUpstream::compile(&Name::new("u").unwrap(), &spec, old, &context, |_| None).unwrap()
    }

    #[test]
    fn changes_of_other_settings_keep_the_connection_permits() {
        let text = r#"{"targets":[{"address":"a:1"}],"limits":{"connections":1}}"#;
        let old = upstream(text, None);
        let connections = old.connections.clone().unwrap();
        let permit = connections.free.clone().try_acquire_owned().unwrap();
        let permit = connections.permit(permit);
        let same = upstream(&text.replace("a:1", "b:1"), Some(&old))
            .connections
            .unwrap();
        assert!(same.free.clone().try_acquire_owned().is_err());

        let more = upstream(
            &text.replace("\"connections\":1", "\"connections\":2"),
            Some(&old),
        );
        assert!(
            more.connections
                .unwrap()
                .free
                .clone()
                .try_acquire_owned()
                .is_ok()
        );
        assert!(!permit.is_needed_elsewhere(0));

        let here = Cell::new(0);
        let waiting = WaitingGuard::begin(&connections, Some(&here), 1).unwrap();
        assert!(
            permit.is_needed_elsewhere(0)
                && !permit.is_needed_elsewhere(1)
                && here.get() == 1
                && connections.has_waiting_requests()
        );
        assert!(WaitingGuard::begin(&connections, Some(&here), 1).is_none());

        drop(waiting);
        assert!(!permit.is_needed_elsewhere(0) && !connections.has_waiting_requests());
        let connections = upstream(
            &text.replace("\"connections\":1", "\"connections\":4"),
            None,
        )
        .connections
        .unwrap();
        let permit_of_four =
            connections.permit(connections.free.clone().try_acquire_owned().unwrap());
        let protected = [(); 3].map(|()| permit_of_four.protect_login());
        assert_eq!(
            protected.map(|permit| permit.is_some()),
            [true, true, false],
            "half of the permits"
        );
        drop(permit);
        assert!(same.free.clone().try_acquire_owned().is_ok());
    }
}
