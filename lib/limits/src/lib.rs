//! Cluster-wide rate limits without a central store. Each node decides alone whether to admit a
//! request, from its own counter and the counters that its peers last sent.
//!
//! The algorithm is called countdown push (docs/inside/rate-limits.md). Each node estimates how
//! much of a limit remains and takes a share of it that is proportional to its admission rate. It
//! pushes its counter to the peers once it has admitted an eighth of its part of the remainder
//! since its last push. So nodes rarely send anything while most of a limit is left, and hear from
//! each other within milliseconds when little is left.
//!
//! This crate has no clock and does no IO. The caller passes in the time, carries each [`Record`]
//! to the other nodes, and calls [`Pusher::poll`] at the time that the previous call returned. In
//! production, `node` sends the records as encrypted datagrams; `tests` sends them over a simulated
//! network.
//!
//! Small limits are exact: a log has the time of each request that still counts. See
//! [`Rule::is_small`]. Larger limits have a timeline, which says in which thirtieth of a window the
//! requests were admitted.
//!
//! Requests whose cost can be a large part of the limit use [`Limiter::reserve`], which may wait for the
//! peers.
//!
//! Limits with windows shorter than 100 ms are enforced, but not precisely: a push takes too long.
//!
//! [`Limiter::acquire`] is the hot path: one table lookup and one atomic update. The module `share`
//! contains the arithmetic alone.

mod gauge;
mod gradient;
mod limiter;
mod log;
mod record;
mod rule;
mod share;
mod sketch;
mod slot;
mod sync_block;
mod table;
mod time;
mod timeline;
mod usage;
pub mod wire;

pub use gauge::pusher::{GaugePusher, GaugeRecord};
pub use gauge::{Acquired, ConcurrencyLimit, GaugeUsage, Gauges, Permit};
pub use gradient::{Bounds, Gradient};
pub use limiter::escrow::Waiter;
pub use limiter::pusher::{Pusher, ReplicatedUsage, WindowTotals};
pub use limiter::{Decision, Limiter, Settings};
pub use record::{Query, Record, Reply};
pub use rule::{Rule, Scope};
pub use usage::{LongWindow, PeerCount, PeriodUsage, Usage};

/// The maximum time for which a node uses the same ceiling for a key, in microseconds.
pub const EPOCH_MAX_US: u64 = 5_000;
/// The average time between two pushes of the same key, in microseconds.
pub const PUSH_INTERVAL_US: u64 = 12_000;
/// The time after which a node sends its counters again, in case datagrams were lost, in
/// microseconds.
pub const RESEND_INTERVAL_US: u64 = 200_000;
/// The time between two measurements of request rates, in microseconds.
pub const RATE_INTERVAL_US: u64 = 50_000;
/// The time after which a rate that a peer reported is ignored, in microseconds.
pub const RATE_TTL_US: u64 = 3 * RESEND_INTERVAL_US + 20_000;
/// The time after which an exchange for [`Limiter::reserve`] ends without the peers that have not replied,
/// in microseconds. A request waits for at most two exchanges.
pub const EXCHANGE_TIMEOUT_US: u64 = 250_000;
