//! The policies for rate limits, quotas, concurrency and body sizes.

#![warn(clippy::too_many_lines)]

mod body_limit;
mod concurrency;
pub mod fuzzing;
mod partition;
mod rate_limit;
mod reasons;
mod refused;
mod reservation;
mod scope;
mod usage;

use base::clock::Timestamp;
use policy::{Catalog, Exchange};

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog
        .with::<body_limit::BodyLimit>()
        .with::<rate_limit::RateLimit>()
        .with::<rate_limit::QuotaType>()
        .with::<concurrency::Concurrency>()
}

/// Returns the time at which a limit counts a request. That is after all waits, so that a client
/// can't choose an earlier time by sending its body slowly.
fn decision_time(exchange: &Exchange<'_>) -> Timestamp {
    exchange.resumed_at.unwrap_or(exchange.now)
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
