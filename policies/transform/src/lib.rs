//! The policies that validate, transform and transcode messages.

#![warn(clippy::too_many_lines)]

mod reasons;
mod refusals;
mod schemas;
mod soap;
mod transcode;
mod transform;
mod validate;

use policy::Catalog;

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog
        .with::<validate::Validate>()
        .with::<transform::Transform>()
        .with::<soap::Soap>()
        .with::<transcode::Transcode>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
