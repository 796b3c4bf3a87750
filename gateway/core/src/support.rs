//! Building blocks that are independent of HTTP: time, address ranges, counters and
//! limits.

pub mod addresses;
pub mod budget;
pub mod cancellations;
pub(crate) mod client_lag;
pub mod delivery;
pub mod freshness;
pub mod held_resource;
pub mod helper;
pub mod limits;
mod machine;
pub mod memory;
pub mod pages;
pub mod rate_limits;
pub mod request_budget;
pub mod socket;
pub mod task;
pub mod timer;
pub mod violations;

use ahash::RandomState;
use imbl::{GenericHashMap, shared_ptr::DefaultSharedPtr};

/// The log target for debug events that say why a request was not handled as configured, such as a
/// failed expression. `gwctl route try` shows them. Put the cause into a field `error`.
pub const DIAGNOSTIC: &str = "diagnostic";

/// A hash map that shares structure with its clones, hashed with a random key.
pub type Map<K, V> = GenericHashMap<K, V, RandomState, DefaultSharedPtr>;
