//! Ends a worker's connections to a floating IP that moves to another node.

use std::{cell::RefCell, collections::HashMap, net::IpAddr, rc::Rc, time::Duration};

use base::handover::HandoverStep;
use gateway_core::{client::connection::Connection, support::timer};
use tokio::{sync::watch, task::AbortHandle};

use crate::settings::Handovers;

/// During a handover, a connection is closed after it was idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(1);

struct TrackedConnection {
    local: IpAddr,
    connection: Rc<Connection>,
    /// Tunnels and TCP routes only end with their task.
    task: AbortHandle,
    /// True if the connection was accepted during a handover. It may be in a slow handshake.
    is_new: bool,
}

impl TrackedConnection {
    fn apply(&self, step: &HandoverStep, idle_max: Duration) {
        let connection = &self.connection;
        let is_idle = connection.is_idle_for(idle_max);
        match step {
            // An idle connection would count as a long request, and postpone the handover.
            HandoverStep::Notify if is_idle && !self.is_new => connection.finish(),
            HandoverStep::Drain if is_idle => connection.finish(),
            HandoverStep::Notify | HandoverStep::Drain => connection.end_soon(),
            HandoverStep::Close => {
                connection.end_now();
                self.task.abort();
            }
        }
    }
}

/// The connections of a worker with their local addresses.
pub(super) struct LocalConnections {
    handovers: watch::Receiver<Handovers>,
    tracked: RefCell<HashMap<u64, TrackedConnection, ahash::RandomState>>,
}

impl LocalConnections {
    pub(super) fn new(handovers: watch::Receiver<Handovers>) -> Self {
        Self {
            handovers,
            tracked: RefCell::default(),
        }
    }

    /// Tracks a new connection, which `task` serves.
    pub(super) fn insert(&self, id: u64, connection: Rc<Connection>, task: AbortHandle) {
        let Some(local) = connection.local.map(|local| local.ip().to_canonical()) else {
            return;
        };
        let is_new = self.handovers.borrow().contains_key(&local);
        if is_new {
            connection.end_soon();
        }

        let tracked = TrackedConnection {
            local,
            connection,
            task,
            is_new,
        };
        self.tracked.borrow_mut().insert(id, tracked);
    }

    pub(super) fn remove(&self, id: u64) {
        self.tracked.borrow_mut().remove(&id);
    }

    /// Applies the step of each handover to its connections. Never returns.
    pub(super) async fn follow(&self) {
        let mut handovers = self.handovers.clone();
        loop {
            let steps = handovers.borrow_and_update().clone();
            timer::refresh();
            for tracked in self.tracked.borrow().values() {
                if let Some(step) = steps.get(&tracked.local) {
                    tracked.apply(step, IDLE_MAX);
                }
            }

            // Connections become idle over time, so they are checked at each tick.
            let is_leaving = steps.values().any(|step| *step != HandoverStep::Close);
            tokio::select! {
                Ok(()) = handovers.changed() => {}
                () = tokio::time::sleep(timer::TICK), if is_leaving => {}
                else => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn the_first_step_closes_only_idle_connections_from_before_the_handover() {
        let address = IpAddr::from([192, 0, 2, 1]);
        let mut tasks = JoinSet::new();
        for (step, is_new, has_request, is_closed) in [
            (HandoverStep::Notify, false, false, true),
            (HandoverStep::Notify, false, true, false),
            (HandoverStep::Notify, true, false, false),
            (HandoverStep::Drain, true, false, true),
            (HandoverStep::Drain, true, true, false),
        ] {
            let connection = Rc::new(Connection::new((address, 1).into(), false, 0, false));
            if has_request {
                connection.begin_exchange();
            }
            let tracked = TrackedConnection {
                local: address,
                connection: connection.clone(),
                task: tasks.spawn(std::future::pending::<()>()),
                is_new,
            };

            tracked.apply(&step, Duration::ZERO);
            let case = format!("{step:?}, new: {is_new}, request: {has_request}");
            assert_eq!(connection.is_finishing(), is_closed, "{case}");
            assert!(connection.is_ending_soon(), "{case}");
        }
    }
}
