//! Policy `cache`: stores responses of targets, and answers requests with them. The crate
//! `cache_engine` has the rules of HTTP for that.
//!
//! The modules, from top to bottom:
//!
//! - `policy_type`: builds policies, and connects the cache to the node.
//! - `admin`, `serve`: the admin operations, and the requests of clients.
//! - `spec`: the config of a policy.
//! - `node`: the cache that all policies of a node share, and its metrics.
//! - `store`: stored responses, and responses that are being fetched.
//! - `key`, `purges`: how requests and purges identify a response.

#![warn(clippy::too_many_lines)]

mod admin;
mod key;
mod node;
mod policy_type;
mod purges;
mod serve;
mod spec;
mod store;

use policy::Catalog;

pub use self::{
    admin::explain::ExplainUrlError,
    node::NodeCache,
    purges::{
        Mark, PurgeKind, Purges,
        address::{PageAddress, ParseAddressError, PrefixError},
    },
};

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    catalog.with::<policy_type::CachePolicy>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
