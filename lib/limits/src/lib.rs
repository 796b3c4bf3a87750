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
//! | `usage`, `consumers` | reports for the admin API |
//! | `gradient` | adaptive concurrency limits, which each node finds alone |
//!
//! The design has these reasons:
//!
//! - One log serves all limits. Rate limits, quotas and concurrency limits differ only in when an
//!   entry ends. Entries merge in any order (`lib/limits/src/log.rs`).
//! - Receivers ask for lost pushes. Repeating counts on a timer would cost as much for an idle key
//!   as for a busy one.
//! - The table has shards with locks. A key takes 24 bytes for each entry, and eviction can be fair
//!   to policies. A lock-free table needs fixed slots for every peer of every key.
//!
//! Why not shares of the limit, with estimates for the peers: every wrong estimate refuses a client
//! within its limit.
//!
//! Why not a weighted window or a token bucket: the window assumes evenly spread requests, and
//! refuses clients that send batches. The bucket admits almost twice the limit within one window.
//!
//! Why not chitchat: it visits all keys in every round, and copies them all after any change. It
//! fills datagrams of 64 KiB, and has one lifetime for all keys. Our check of its messages would
//! also have to accept deletions and resets. So it carries only the metadata of members.

mod consumers;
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
pub use limiter::{Limiter, Settings, Standing, Waiter};
pub use node::{NodeBoot, ShortNodeId};
pub use pusher::{Datagram, Lag, Peers, Pusher, RESERVATION_ROUND_TIMEOUT, Totals};
pub use rule::{Key, Period, PolicyId, Request, Rule, Scope, Timeframe};
pub use snapshot::{KeyDebt, Reader, Snapshot};
pub use store::{BootCount, StoredUsage, UnstoredUsage, UsageStore};
pub use table::Evictions;
pub use usage::Usage;
pub use wire::Malformed;
