//! Clusters of real processes, scenarios, and the promises that a cluster must keep.
//!
//! [`Cluster`] starts `gwnode` processes on free ports, and can kill, stop, restart and isolate
//! them. [`until_true`] waits for a condition. [`Load`] sends requests continuously and records
//! every failure.

pub mod admin;
pub mod advice;
mod balancer;
pub mod bill;
mod bill_reader;
pub mod cluster;
pub mod dns;
pub mod docker;
pub mod floating;
pub mod folders;
pub mod gwctl;
pub mod history;
pub mod http;
pub mod identity_provider;
pub mod invariant;
pub mod keys;
pub mod leftovers;
pub mod limits;
pub mod links;
pub mod load;
pub mod member;
pub mod namespace;
pub mod node;
pub mod origin;
pub mod preload;
pub mod rng;
pub mod scenario;
pub mod schema;
pub mod watch;
pub mod written;

use std::time::{Duration, Instant};

pub use admin::Admin;
pub use cluster::{Cluster, gwnode};
pub use identity_provider::IdentityProvider;
pub use keys::Keys;
pub use load::Load;
pub use member::Member;
pub use node::Node;
pub use origin::Origin;
pub use preload::Preload;
pub use watch::Watch;
pub use written::{Writers, Written};

/// How far a restore raises revisions and node ids (docs/design/consensus.md#restores).
const EPOCH_STRIDE: u64 = 1_000_000_000;

/// How long a test waits for a condition before it fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value, and returns that value. `what` describes the condition
/// in the error message.
pub fn until<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    try_until(condition)
        .unwrap_or_else(|| panic!("timed out after {PATIENCE:?} while waiting until {what}"))
}

/// Waits until `condition` is true. `what` describes the condition in the error message.
pub fn until_true(what: &str, mut condition: impl FnMut() -> bool) {
    until(what, || condition().then_some(()));
}

/// Like [`until_true`], but returns `false` after the timeout.
pub fn try_until_true(mut condition: impl FnMut() -> bool) -> bool {
    try_until(|| condition().then_some(())).is_some()
}

/// Like [`until`], but returns `None` after the timeout.
pub fn try_until<T>(mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let value = condition();
        if value.is_some() || begun.elapsed() >= PATIENCE {
            return value;
        }
        // Most conditions ask a node, so frequent polling would take the CPU from the nodes.
        let backoff =
            (begun.elapsed() / 10).clamp(Duration::from_millis(5), Duration::from_millis(200));
        std::thread::park_timeout(backoff);
    }
}
