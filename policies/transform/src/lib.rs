//! The policies that validate, transform and transcode messages.
//!
//! Bodies reach a parser only within these limits, where `max` is the field of the policy or
//! composition:
//!
//! - `validate` (`serde_json`, `jsonschema`): a value takes 16 bytes. A check has 2,000,000 steps
//!   and 32 for each byte, 1 MiB of stack, and 2 MiB of errors. A form has at most 10,000 fields
//!   and 16 levels.
//! - `transcode` (own JSON and Protobuf, `serde_json`): it builds no tree, and reads about 4 values
//!   for each byte of `max`. Its levels also count across `Any`.
//! - `transform`, `soap` and compositions (own JSON and CEL, `regex`): 128 levels, and about 0.2 s.
//!   A mapping has 16 times `max` of memory, and an expression of a composition 10 times. Clients
//!   can't supply patterns.
//! - XML and forms in `transform` and `soap` (`roxmltree`, `form_urlencoded`) count towards the
//!   memory of the mapping. XML has at most 512 namespaces.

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
