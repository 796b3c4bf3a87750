//! Shares `connections_max` among client networks.
//!
//! Any network can take the *open part* of the limit. The rest is a *reserve* for networks with few
//! connections. When the open part is full, idle connections make room for new ones.
//!
//! A worker can only close its own connections. If it has no idle one, the newcomer uses the
//! reserve, and the other workers refill the reserve at their next tick.
//!
//! Closing needs no lock. Idle connections are ranked by their idle time, multiplied by the
//! connections of their network, so that a flood displaces itself. Networks have no fixed share,
//! because it would limit a NAT, or a load balancer that is not a trusted proxy.
//!
//! The open part is seven eighths. When it is full:
//!
//! 1. Idle connections make room, including unfinished handshakes and heads.
//! 2. New connections of networks that already have many are closed at once.
//! 3. Busy connections close last, and only in a network with more than a quarter of all
//!    connections. Trusted proxies are exempt.

use std::{
    cell::{Cell, Ref, RefCell},
    collections::HashMap,
    net::IpAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use base::budget::{Permit, ResourceBudget};
use gateway_core::client::connection::Connection;
use tokio::task::AbortHandle;

/// The reserve is `connections_max` divided by this number.
const RESERVE_DIVISOR: usize = 8;
/// A connection is not closed until it was idle for this time, divided by the number of connections
/// of its network. So a flood makes room quickly, and a single client can finish its handshake.
const GRACE: Duration = Duration::from_secs(5);
/// The shortest grace period, in which the worker reads a request that has already arrived.
const GRACE_MIN: Duration = Duration::from_millis(100);
/// The reserve is low if more than its size divided by this number is in use. That is less than one
/// network can get of it.
const LOW_DIVISOR: usize = 16;
/// Busy connections are closed after the reserve was low for this many ticks in a row. By then, all
/// workers have closed their idle connections.
const LOW_TICKS_MAX: u32 = 20;
/// A network only loses busy connections while it has more than `connections_max` divided by this
/// number.
const BUSY_SHARE_DIVISOR: usize = 4;

/// Creates the budget of connections that all workers share.
pub(super) fn budget(connections_max: usize) -> Arc<ResourceBudget> {
    let reserve = connections_max / RESERVE_DIVISOR;
    ResourceBudget::with_reserve(connections_max, connections_max, reserve)
}

/// An open client connection.
pub(super) struct OpenConnection {
    pub(super) connection: Rc<Connection>,
    pub(super) permit: Permit,
    /// The task that serves the connection.
    pub(super) task: AbortHandle,
}

impl OpenConnection {
    /// Returns the number of connections of the client's network. A trusted proxy carries many
    /// clients, so each of its connections counts by itself.
    fn network_connections(&self) -> usize {
        self.permit.held_by_network()
    }

    /// Returns the idle time, multiplied by the connections of the network. The highest rank is
    /// closed first. Returns `None` if the connection is busy or in its grace period.
    fn idle_rank(&self) -> Option<Duration> {
        let idle_time = self.connection.time_without_work()?;
        let count = u32::try_from(self.network_connections()).unwrap_or(u32::MAX);
        let rank = idle_time.saturating_mul(count);
        (idle_time >= GRACE_MIN && rank >= GRACE).then_some(rank)
    }
}

type OpenConnections = HashMap<u64, OpenConnection, ahash::RandomState>;

/// The open client connections of a worker.
pub(super) struct Connections {
    budget: Arc<ResourceBudget>,
    open: RefCell<OpenConnections>,
    /// The ranks and ids of the idle connections, with the highest rank at the end. They are
    /// collected on demand, at most once for each tick.
    idle: RefCell<Option<Vec<(Duration, u64)>>>,
    /// For how many ticks in a row the reserve was low.
    low_ticks: Cell<u32>,
    /// The number of connections that were closed to make room since the last tick.
    closed: Cell<u64>,
}

impl Connections {
    pub(super) fn new(budget: Arc<ResourceBudget>) -> Self {
        Self {
            budget,
            open: RefCell::default(),
            idle: RefCell::default(),
            low_ticks: Cell::new(0),
            closed: Cell::new(0),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Returns the open connections by id. None can be added or removed until the result is dropped.
    pub(super) fn open(&self) -> Ref<'_, OpenConnections> {
        self.open.borrow()
    }

    /// Returns the permit for a new connection, and closes idle connections if that is necessary.
    /// `client` is `None` for a trusted proxy.
    pub(super) fn acquire(&self, client: Option<IpAddr>) -> Option<Permit> {
        let mut permit = self.budget.empty_permit(client);
        while !permit.grow(1) {
            if !self.close_idle() {
                return None;
            }
        }
        Some(permit)
    }

    pub(super) fn insert(&self, id: u64, open: OpenConnection) {
        self.open.borrow_mut().insert(id, open);
    }

    /// Forgets a connection, and releases its permit.
    pub(super) fn remove(&self, id: u64) {
        self.open.borrow_mut().remove(&id);
    }

    /// True if the open part is full.
    pub(super) fn is_crowded(&self) -> bool {
        self.free() <= self.budget.reserve()
    }

    /// Refills the reserve. Returns the number of connections that were closed to make room since
    /// the last tick.
    pub(super) fn tick(&self) -> u64 {
        self.idle.replace(None);
        while self.free() < self.budget.reserve() {
            if !self.close_idle() {
                break;
            }
        }

        if self.free() < self.budget.reserve() - self.budget.reserve() / LOW_DIVISOR {
            self.low_ticks.update(|ticks| ticks + 1);
        } else {
            self.low_ticks.set(0);
        }
        if self.low_ticks.get() == LOW_TICKS_MAX {
            self.low_ticks.set(0);
            self.close_busy();
        }
        self.closed.take()
    }

    fn free(&self) -> usize {
        self.budget.max().saturating_sub(self.budget.used())
    }

    /// Closes the idle connection with the highest rank. Returns `false` if there is none.
    fn close_idle(&self) -> bool {
        let mut idle = self.idle.borrow_mut();
        let idle = idle.get_or_insert_with(|| self.collect_idle());
        while let Some((_, id)) = idle.pop() {
            // The connection may have got a request in the meantime.
            if self.close_if(id, |open| open.idle_rank().is_some()) {
                return true;
            }
        }
        false
    }

    fn collect_idle(&self) -> Vec<(Duration, u64)> {
        let mut idle = Vec::new();
        for (id, open) in self.open.borrow().iter() {
            if let Some(rank) = open.idle_rank() {
                idle.push((rank, *id));
            }
        }
        idle.sort_unstable();
        idle
    }

    /// Closes the newest connections of networks that have too many, until the reserve is full.
    fn close_busy(&self) {
        let share = self.budget.max() / BUSY_SHARE_DIVISOR;
        let mut ids: Vec<u64> = self.open.borrow().keys().copied().collect();
        ids.sort_unstable();
        while self.free() < self.budget.reserve()
            && let Some(id) = ids.pop()
        {
            self.close_if(id, |open| open.network_connections() > share);
        }
    }

    /// Closes a connection and releases its permit, if it is still open and meets the condition.
    /// Returns `true` if it was closed.
    fn close_if(&self, id: u64, condition: impl FnOnce(&OpenConnection) -> bool) -> bool {
        let mut all = self.open.borrow_mut();
        let Some(open) = all.get(&id) else {
            return false;
        };
        if !condition(open) {
            return false;
        }

        open.connection.end_now();
        // Tunnels and TCP routes only end with their task.
        open.task.abort();
        all.remove(&id);
        self.closed.update(|count| count + 1);
        true
    }
}
