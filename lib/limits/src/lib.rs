//! Rate limits, quotas and concurrency limits that all nodes of a cluster count together, without
//! a central store (docs/inside/rate-limits.md).
//!
//! Each node has a sliding log for each key, with its own requests and the requests that its peers
//! have reported. It refuses a request only if this log has no room. So a node that has missed
//! reports admits too much, and never too little.
//!
//! This crate has no clock and does no IO. Workers call [`Limiter::acquire`], [`Limiter::hold`] or
//! [`Limiter::reserve`]. One task owns the [`Pusher`], and carries its datagrams to the other
//! nodes.
//!
//! | module | topic |
//! |---|---|
//! | `log`, `counter` | the requests of one key, and the decisions about it |
//! | `table` | all keys, and which ones are evicted |
//! | `limiter` | the interface for workers |
//! | `pusher`, `wire` | the datagrams: pushes, repairs, and reservation rounds |
//! | `store`, `snapshot` | the counts that outlive a process |
//! | `usage` | reports for the admin API |
//! | `gradient` | adaptive concurrency limits, which each node finds alone |

mod counter;
mod gradient;
mod limiter;
mod log;
mod node;
mod pusher;
mod rule;
mod snapshot;
mod store;
mod table;
mod usage;
mod wire;

pub use base::clock::Timestamp;
pub use counter::{Admission, Decision, KeyName, LimitName, Receipt, Shortage};
pub use gradient::{Bounds, Gradient};
pub use limiter::{Limiter, Settings, Waiter};
pub use node::{NodeBoot, ShortNodeId};
pub use pusher::{Datagram, Lag, Peers, Pusher, RESERVATION_ROUND_TIMEOUT, Totals};
pub use rule::{Key, Period, PolicyId, Request, Rule, Scope, Timeframe};
pub use snapshot::{KeyDebt, Reader, Snapshot};
pub use store::{BootCount, StoredUsage, UnstoredUsage, UsageStore};
pub use table::Evictions;
pub use usage::Usage;
pub use wire::Malformed;
