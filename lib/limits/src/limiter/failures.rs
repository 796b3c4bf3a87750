//! Counts failed requests, for bans. An arriving request only [looks](Limiter::standing) at its
//! key, and is [charged](Limiter::count_failure) once it has failed.
//!
//! The [rule](crate::Rule::counts_failures) says that a key counts failures, so a node that knows
//! the key only from its peers treats it in the same way:
//!
//! - Each failure is pushed at once. Otherwise a guesser would get further attempts at each node.
//! - An excess creates no debt. It comes from requests that were under way together.
//! - Entries expire without a jitter, which would ban a client that is below its limit.
//! - Snapshots have the name of the key, so that an admin can lift the ban after a restart.
//!
//! Why not a hold that a success refunds: it would refuse good requests that come together, and
//! cause pushes. Why not [`Limiter::acquire`] with the cost 0: it adds a key for each visitor, and
//! still admits at exactly the limit.
//!
//! After a node was killed, `gwctl limits` may find a ban only once its client has tried again.

use super::Limiter;
use crate::{Request, Shortage, Timestamp, log::Kind};

/// The state of a key that counts failures. The default describes a key without failures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standing {
    /// The sum of the costs of the failures that still count, as far as this node knows.
    pub used: u64,
    /// Set if another failure would not fit into the limit.
    pub shortage: Option<Shortage>,
    /// True if the key is in the table, and has no name yet: see [`Limiter::set_name`].
    pub needs_name: bool,
}

impl Limiter {
    /// Returns whether a failure of this request would fit into its limit. Counts nothing, adds no
    /// key to the table, and causes no push.
    pub fn standing(&self, request: Request, now: Timestamp) -> Standing {
        let mut shard = self.table.lock(request.key);
        let Some(counter) = shard.counters.get_mut(&request.key) else {
            return Standing::default();
        };

        let context = self.context(now);
        counter.refresh(request.key, request.rule, context);
        Standing {
            used: counter.used(),
            shortage: counter.shortage(request.cost, context),
            needs_name: counter.name.is_none(),
        }
    }

    /// Charges a failed request, even above the limit. Returns true if the key has no name yet.
    pub fn count_failure(&self, request: Request, now: Timestamp) -> bool {
        let context = self.context(now);
        self.update_refreshed(request, context, |counter| {
            counter.admit(request, Kind::Charge, context).needs_name
        })
    }

    /// Notes for reports that a request was refused for its [standing](Self::standing). That does
    /// not prolong the ban.
    pub fn count_refusal(&self, request: Request) {
        let mut shard = self.table.lock(request.key);
        if let Some(counter) = shard.counters.get_mut(&request.key) {
            counter.count_refusal(request.cost);
        }
    }
}
