//! The policies for rate limits, quotas, concurrency and body sizes.

#![warn(clippy::too_many_lines)]

mod body_limit;
mod concurrency;
pub mod fuzzing;
mod partition;
mod rate_limit;
mod reasons;
mod refused;
mod scope;
mod usage;

use policy::Catalog;

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog
        .with::<body_limit::BodyLimit>()
        .with::<rate_limit::RateLimit>()
        .with::<rate_limit::QuotaType>()
        .with::<concurrency::Concurrency>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
