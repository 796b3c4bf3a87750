//! Building blocks that are independent of HTTP: time, address ranges, counters and
//! limits.

pub(crate) mod addresses;
pub(crate) mod budget;
pub(crate) mod cancellations;
pub(crate) mod cidr;
pub(crate) mod client_lag;
pub(crate) mod guard;
pub(crate) mod helper;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod packed;
pub(crate) mod rate_limits;
pub(crate) mod socket;
pub(crate) mod stripes;
pub(crate) mod task;
pub(crate) mod timer;
pub(crate) mod violations;

use ahash::RandomState;
use imbl::{GenericHashMap, shared_ptr::DefaultSharedPtr};

/// A hash map that shares structure with its clones, hashed with a random key.
pub(crate) type Map<K, V> = GenericHashMap<K, V, RandomState, DefaultSharedPtr>;
