//! The replicated progress of ACME orders, which a new leader continues.
//!
//! There are two kinds of delay. A backoff follows a failed attempt, and belongs to one order. A
//! wait is a delay that the authority has asked for, for example because of a rate limit.

use std::{collections::BTreeMap, time::Duration};

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Name;

/// The longest wait that an authority can ask for. The rate limits of Let's Encrypt
/// count a week.
pub const WAIT_MAX: Duration = Duration::from_hours(7 * 24);
/// How far a wait may exceed [`WAIT_MAX`] before it counts as the result of a wrong clock.
const CLOCK_TOLERANCE: Duration = Duration::from_hours(24);

/// The unfinished orders of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Orders {
    /// The orders that were requested or have begun, by the name of their certificate.
    pub pending: BTreeMap<Name, Order>,
    /// The end of each wait, in seconds since the Unix epoch. The key is a digest of the authority
    /// and of the requests that must wait. So a wait outlasts the certificate that has caused it.
    pub waits: BTreeMap<String, u64>,
}

/// The attempts to replace one certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Order {
    /// The fingerprint of the certificate to replace.
    pub leaf: String,
    /// True if an admin has requested the order.
    pub is_requested: bool,
    /// A digest of the hosts and the ACME settings that the attempts have used.
    pub settings: String,
    /// The number of attempts that have begun.
    pub attempts: usize,
    /// True if the next attempt uses the challenge TLS-ALPN-01 instead of HTTP-01.
    pub uses_tls: bool,
    /// The end of the backoff, in seconds since the Unix epoch.
    pub retry_at_s: u64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
}

/// A change of the [`Orders`]. Each can be applied twice without harm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderChange {
    /// Order a certificate now. This ends its backoff, but no wait.
    Request {
        /// The name of the certificate.
        name: Name,
        /// The fingerprint of the certificate to replace.
        leaf: String,
    },
    /// Record an attempt. The order stays marked as requested if it replaces the same certificate.
    Put {
        /// The name of the certificate.
        name: Name,
        /// The order after the attempt has begun or failed.
        order: Order,
    },
    /// Delete an order that is no longer needed, unless it has changed in the meantime.
    Delete {
        /// The name of the certificate.
        name: Name,
        /// The expected order.
        order: Order,
    },
    /// Start or extend a wait.
    Wait {
        /// The key in [`Orders::waits`].
        key: String,
        /// The end of the wait, in seconds since the Unix epoch.
        until_s: u64,
    },
}

impl Orders {
    /// Applies a change that was proposed at this time.
    pub fn apply(&mut self, change: &OrderChange, proposed_at: Timestamp) {
        match change {
            OrderChange::Request { name, leaf } => {
                let order = Order {
                    leaf: leaf.clone(),
                    is_requested: true,
                    ..Order::default()
                };
                self.pending.insert(name.clone(), order);
            }
            OrderChange::Put { name, order } => {
                let old = self.pending.get(name);
                let is_requested =
                    old.is_some_and(|old| old.is_requested && old.leaf == order.leaf);
                let order = Order {
                    is_requested,
                    ..order.clone()
                };
                self.pending.insert(name.clone(), order);
            }
            OrderChange::Delete { name, order } => {
                if self.pending.get(name) == Some(order) {
                    self.pending.remove(name);
                }
            }
            OrderChange::Wait { key, until_s } => {
                self.waits
                    .retain(|_, until_s| !time_left(*until_s, proposed_at).is_zero());
                let end_s = self.waits.entry(key.clone()).or_default();
                *end_s = (*end_s).max(*until_s);
            }
        }
    }

    /// Returns the rest of a wait in whole seconds, or zero.
    pub fn remaining_wait(&self, key: &str, now: Timestamp) -> Duration {
        self.waits
            .get(key)
            .map_or(Duration::ZERO, |until_s| time_left(*until_s, now))
    }
}

/// Returns the time until a wait ends.
///
/// A wait that ends much too late was recorded under a wrong clock, and must not stop renewals.
fn time_left(until_s: u64, now: Timestamp) -> Duration {
    let left = Duration::from_secs(until_s.saturating_sub(now.as_secs()));
    if left > WAIT_MAX + CLOCK_TOLERANCE {
        Duration::ZERO
    } else {
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_never_shortened_and_ends_by_itself() {
        let mut orders = Orders::default();
        let wait = |key: &str, until_s| OrderChange::Wait {
            key: key.to_owned(),
            until_s,
        };
        orders.apply(&wait("a", 100), Timestamp::EPOCH);
        orders.apply(&wait("a", 50), Timestamp::EPOCH);
        orders.apply(
            &wait("wrong clock", 2 * WAIT_MAX.as_secs()),
            Timestamp::EPOCH,
        );
        assert_eq!(
            ["a", "b", "wrong clock"].map(|key| orders
                .remaining_wait(key, Timestamp::from_secs(10))
                .as_secs()),
            [90, 0, 0]
        );
        orders.apply(&wait("b", 200), Timestamp::from_secs(100));
        assert_eq!(orders.waits, BTreeMap::from([("b".to_owned(), 200)]));
    }

    #[test]
    fn a_request_survives_concurrent_changes_of_the_leader() {
        let mut orders = Orders::default();
        let name = Name::new("a").unwrap();
        let attempt = |leaf: &str| Order {
            leaf: leaf.to_owned(),
            attempts: 1,
            ..Order::default()
        };
        orders.apply(
            &OrderChange::Request {
                name: name.clone(),
                leaf: "old".to_owned(),
            },
            Timestamp::EPOCH,
        );
        orders.apply(
            &OrderChange::Put {
                name: name.clone(),
                order: attempt("old"),
            },
            Timestamp::EPOCH,
        );
        orders.apply(
            &OrderChange::Delete {
                name: name.clone(),
                order: attempt("old"),
            },
            Timestamp::EPOCH,
        );
        assert!(orders.pending[&name].is_requested);

        orders.apply(
            &OrderChange::Put {
                name: name.clone(),
                order: attempt("new"),
            },
            Timestamp::EPOCH,
        );
        orders.apply(
            &OrderChange::Delete {
                name,
                order: attempt("new"),
            },
            Timestamp::EPOCH,
        );
        assert_eq!(orders, Orders::default());
    }
}
